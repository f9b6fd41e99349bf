//! Cluster features (KIP-584): what this build supports and what a new cluster finalizes.

use super::record::MetadataRecord;
use super::records::ConfigResource;

/// One feature and the levels of it that this build supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureRange {
    pub name: &'static str,
    pub min_level: i16,
    pub max_level: i16,
    /// Finalized when a cluster is made; 0 leaves the feature off.
    pub bootstrap_level: i16,
}

/// Its levels are Kafka's, so that Kafka's tools can name them:
/// 25 is 4.0-IV3, whose client-visible behaviour this build follows.
pub const METADATA_VERSION: &str = "metadata.version";

/// Gates Ottla's own stored formats. It can only be raised, and only once every node supports the new level.
///
/// | level | effect |
/// | --- | --- |
/// | 0 | The formats of release 0.1.0, to which the cluster can be rolled back. |
/// | 1 | Data directory format 3. Every node speaks peer version 2, and reads the configs that `config/stored.rs` gates. Producers have rows, batches are stored by lifetime, and empty groups are removed. Transactions, share groups, group configs, ACLs, SCRAM credentials and client quotas are available. |
/// | 2 | Data directory format 4. SQL rules write state format 2. The metadata records recoveries and disconnected users, and can hold the voters. Replicas can store gaps. Raft groups are split. Streams groups are available. Share state can hold pending dead letters. |
/// | 3 | Data directory format 5. The metadata stores a pin for each partition. Cluster links are available. |
pub const OTTLA_VERSION: &str = "ottla.version";

/// KIP-890. Clients use the transaction protocol v2 from level 2 on. The classic protocol works at every level.
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// Level 1 enables the consumer group protocol (KIP-848).
pub const GROUP_VERSION: &str = "group.version";

/// Level 1 enables share groups (KIP-932), and level 2 their dead-letter queues (KIP-1191).
pub const SHARE_VERSION: &str = "share.version";

/// Level 1 enables streams groups (KIP-1071).
pub const STREAMS_VERSION: &str = "streams.version";

/// Level 1 lets topics use remote storage. Earlier releases accepted its keys without effect, so an upgraded cluster stays
/// at 0 until the operator raises it.
pub const TIERED_STORAGE_VERSION: &str = "tiered.storage.version";

/// A feature that is not listed is neither advertised nor can it be finalized.
pub const SUPPORTED_FEATURES: &[FeatureRange] = &[
    FeatureRange {
        name: METADATA_VERSION,
        min_level: 25,
        max_level: 25,
        bootstrap_level: 25,
    },
    FeatureRange {
        name: OTTLA_VERSION,
        min_level: 0,
        max_level: 3,
        bootstrap_level: 3,
    },
    FeatureRange {
        name: TRANSACTION_VERSION,
        min_level: 0,
        max_level: 2,
        bootstrap_level: 2,
    },
    FeatureRange {
        name: GROUP_VERSION,
        min_level: 0,
        max_level: 1,
        bootstrap_level: 1,
    },
    FeatureRange {
        name: SHARE_VERSION,
        min_level: 0,
        max_level: 2,
        bootstrap_level: 2,
    },
    FeatureRange {
        name: STREAMS_VERSION,
        min_level: 0,
        max_level: 1,
        bootstrap_level: 1,
    },
    FeatureRange {
        name: TIERED_STORAGE_VERSION,
        min_level: 0,
        max_level: 1,
        bootstrap_level: 1,
    },
];

/// The lowest level of [`OTTLA_VERSION`] at which the controller may write this record. A new kind of record needs a
/// new level, because a node stops at a record that it cannot read.
pub fn required_level(record: &MetadataRecord) -> i16 {
    use MetadataRecord::*;
    match record {
        // Release 0.1.0 replays this record, but keeps the group running and its rows on disk.
        Group(group) if group.removed => 1,
        Config(config) if config.resource_type() == ConfigResource::Group => 1,
        Config(config) if config.resource_type == super::extension::RESOURCE_TYPE => {
            super::extension::level(config)
        }
        Config(config)
            if config.resource_type() == ConfigResource::Broker
                && config.resource_name == super::QUORUM_RESOURCE =>
        {
            2
        }
        Acl(_) | ScramCredential(_) | ScramDecoyKey(_) | ClientQuota(_) => 1,
        Cluster(_) | RegisterBroker(_) | BrokerChange(_) | UnregisterBroker(_) | Group(_)
        | LeaderChange(_) | Topic(_) | Partition(_) | PartitionChange(_) | RemoveTopic(_)
        | Config(_) | ProducerIds(_) | Feature(_) | Counters(_) | PartitionMove(_) => 0,
    }
}
