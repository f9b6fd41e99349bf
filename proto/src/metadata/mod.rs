//! Cluster metadata: the records that the metadata quorum replicates, and the image they replay into.
//!
//! The quorum's log is `__cluster_metadata-0`, the one partition of replication group 0. Controllers
//! and brokers run the same [`replay_all`] over the same batches and so hold equal [`Image`]s at
//! equal offsets. Nothing else changes an image.
//!
//! - `record.rs`: a record's bytes.
//! - `image.rs`: the image and its look-ups; `replay.rs`: what each record does to it.
//! - `snapshot.rs`: the records that rebuild an image without its history.
//! - `follower.rs`: the log from where it begins, snapshots among its records.
//! - `extension.rs`: how the records from `ottla.version` 2 on are stored.
//! - `disconnects.rs`: orders to end a user's connections.
//! - `links.rs`: links to other clusters, and their topics.
//! - `pins.rs`: partitions that the balancer does not move.
//! - `recoveries.rs`: where the logs of recovered partitions ended.
//! - `rebuilds.rs`: which partitions wait for their objects, and which clusters wrote those.
//! - `restores.rs`: partitions that were created from objects in the bucket.
//! - `splits.rs`: groups that have been split in two.
//! - `security.rs`: ACLs, SCRAM credentials and client quotas.
//! - `shared_map.rs`: the map that makes an image cheap to derive from its predecessor.
//! - `features.rs`: the feature levels that this build knows.
mod disconnects;
mod extension;
mod features;
mod follower;
mod image;
mod links;
mod pins;
mod rebuilds;
mod record;
mod recoveries;
mod replay;
mod restores;
mod security;
mod shared_map;
mod snapshot;
mod splits;

pub use disconnects::DISCONNECT_MECHANISM;
pub use features::{
    FeatureRange, GROUP_VERSION, METADATA_VERSION, OTTLA_VERSION, SHARE_VERSION, STREAMS_VERSION,
    SUPPORTED_FEATURES, TIERED_STORAGE_VERSION, TRANSACTION_VERSION, required_level,
};
pub use follower::{Content, Follower, Part, content, snapshot_key};
pub use image::{
    AUDIT_TOPIC, Broker, CLUSTER_METADATA_TOPIC, ConfigMap, Group, Image, Listener, Partition,
    PartitionHome, QUORUM_RESOURCE, Topic, is_internal_topic,
};
#[doc(hidden)]
pub use links::{LINKS_LEVEL, is_link_secret};
pub use pins::{LIST_PINS_TAG, PIN_TAG, PINS_LEVEL, UNPIN_TAG, pin_records};
pub use rebuilds::{ANCESTORS_RESOURCE, Ancestor};
pub use record::{DecodeError, MetadataRecord, decode, encode, encoded_len, records};
pub use replay::{ReplayError, replay_all};
pub use restores::{RESTORE_KEY, RESTORE_LEVEL};
pub use security::{Acl, Acls, ClientQuotas, QuotaEntity, QuotaName, QuotaValues};
pub use shared_map::SharedMap;
pub use snapshot::{partition_move, restore, snapshot};
pub use splits::Split;

#[cfg(test)]
mod tests;
