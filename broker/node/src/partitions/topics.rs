//! Topics and partitions as this broker serves them: the metadata image joined with the replication
//! groups that hold the data, and each topic's configuration in force.

use std::collections::HashMap;
use std::sync::{Arc, RwLock};

use ottla_log::{Lifetime, Store};
use ottla_proto::config::{self, ServerConfig, TopicCompression, TopicConfig, TopicTiering};
use ottla_proto::ids::PartitionId;
use ottla_proto::metadata::records::{Mirror, MirrorState};
use ottla_proto::metadata::{Image, TIERED_STORAGE_VERSION, Topic, is_internal_topic};
use ottla_raft::{Group, Groups, MirrorMode, Partition};
use tokio::sync::watch;
use uuid::Uuid;

use crate::base::counters::TopicCounts;
use crate::metadata::replicas::newest_leader;
use crate::partitions::deletions::Deletions;
use crate::partitions::holds::Holds;
use crate::partitions::inspection::Inspector;
use crate::partitions::remote::RemoteReader;

/// Why a partition can't be served here and now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailable {
    UnknownTopic,
    UnknownTopicId,
    UnknownPartition,
    /// The partition is meant to be here, and it or its replication group could not be loaded from this disk.
    Offline,
    NotLeader,
    /// The client knows an older leader epoch (KIP-320).
    FencedEpoch,
    /// The client knows a newer leader epoch than this broker.
    UnknownEpoch,
}

/// A partition with the group that replicates it.
#[derive(Clone)]
pub struct Replica {
    pub group: Arc<Group>,
    pub partition: Arc<Partition>,
    pub(crate) reader: RemoteReader,
}

impl Replica {
    /// The leader epoch, if this broker leads the partition and the client's view of it (-1: none) fits.
    pub fn lead(&self, client_epoch: i32) -> Result<i32, Unavailable> {
        let (term, base) = self.terms()?;
        let epoch = term + base;
        match client_epoch {
            -1 => Ok(epoch),
            e if e < epoch => Err(Unavailable::FencedEpoch),
            e if e > epoch => Err(Unavailable::UnknownEpoch),
            _ => Ok(epoch),
        }
    }

    /// The group's leader epoch, if this broker leads the partition, and what the partition's has on top.
    pub fn terms(&self) -> Result<(i32, i32), Unavailable> {
        let term = self.group.leader_epoch().ok_or(Unavailable::NotLeader)?;
        Ok((term, self.epoch_base()?))
    }

    /// Whether a follower's view of who leads fits the client's (-1: none).
    pub fn follow(&self, image: &Image, client_epoch: i32) -> Result<(), Unavailable> {
        let group = image.group(self.group.id).ok_or(Unavailable::NotLeader)?;
        let (_, epoch) = newest_leader(group, self.group.heard_leader());
        let epoch = epoch + self.epoch_base()?;
        match client_epoch {
            -1 => Ok(()),
            e if e < epoch => Err(Unavailable::FencedEpoch),
            e if e > epoch => Err(Unavailable::UnknownEpoch),
            _ => Ok(()),
        }
    }

    /// What the partition's leader epochs have on top of the group's terms, unless it is on its way to another group.
    pub fn epoch_base(&self) -> Result<i32, Unavailable> {
        self.partition.epoch_base().ok_or(Unavailable::NotLeader)
    }
}

pub struct ServedTopic {
    /// As the metadata image has it: name, id, partitions.
    pub topic: Arc<Topic>,
    pub config: Arc<TopicConfig>,
    pub tiering: TopicTiering,
    has_local_retention: bool,
    /// `None`: batches are stored as they arrive.
    pub compression: Option<TopicCompression>,
    pub(crate) max_decompressed_message_bytes: u32,
    /// Lives as long as the topic, whatever its configuration becomes.
    pub counts: Arc<TopicCounts>,
    /// Whether any of its partitions has a recovery in the metadata.
    pub is_recovered: bool,
    /// Set if the topic has been part of a link.
    pub mirror: Option<Arc<Mirror>>,
    /// The replicas that are not served until they are rebuilt from their objects, with the indexes of their partitions.
    pub held: Vec<(i32, Replica)>,
    /// By partition: its replica here, or why there is none.
    replicas: Vec<Result<Replica, Unavailable>>,
}

/// The position that the partitions of a linked topic are to reach.
pub(crate) fn position(mirror: &Mirror) -> (u32, MirrorMode) {
    let mode = match mirror.state() {
        MirrorState::ReadOnly => MirrorMode::ReadOnly,
        MirrorState::Following => MirrorMode::Following,
        MirrorState::Writable => MirrorMode::Writable,
    };
    (mirror.generation, mode)
}

impl ServedTopic {
    /// The link that keeps clients from changing the partition. The metadata or the log, whichever is further, decides.
    ///
    /// # Errors
    /// The partition is about to become writable.
    pub fn mirroring_link(&self, replica: &Replica) -> Result<Option<&str>, Unavailable> {
        let Some(mirror) = &self.mirror else {
            return Ok(None);
        };
        let applied = replica
            .partition
            .with_state(|state| state.mirror().map(|m| m.position()));
        match (applied, position(mirror)) {
            (Some(applied), wanted) if applied >= wanted && applied.1 == MirrorMode::Writable => {
                Ok(None)
            }
            (applied, wanted) if applied > Some(wanted) || wanted.1 == MirrorMode::Writable => {
                Err(Unavailable::NotLeader)
            }
            _ => Ok(Some(&mirror.link)),
        }
    }

    pub fn replica(&self, index: i32) -> Result<&Replica, Unavailable> {
        let index = usize::try_from(index).map_err(|_| Unavailable::UnknownPartition)?;
        let replica = self.replicas.get(index);
        replica
            .ok_or(Unavailable::UnknownPartition)?
            .as_ref()
            .map_err(|why| *why)
    }

    /// Of the topic, wherever their replicas are.
    pub fn partitions(&self) -> i32 {
        self.replicas.len() as i32
    }

    /// The replicas that are here, with the indexes of their partitions.
    pub fn replicas(&self) -> impl Iterator<Item = (i32, &Replica)> {
        let replicas = (0..).zip(&self.replicas);
        replicas.filter_map(|(index, replica)| Some((index, replica.as_ref().ok()?)))
    }

    fn local_partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.replicas().map(|(_, replica)| replica.partition.id)
    }

    /// How long the records of each local partition are expected to live.
    fn lifetimes(&self) -> impl Iterator<Item = (PartitionId, Option<Lifetime>)> {
        let config = &self.config;
        let local = self.tiering.local_retention;
        let limits = match self.has_local_retention {
            true => (local.bytes, local.ms),
            false => (config.retention_bytes, config.retention_ms),
        };
        let lifetime = match limits {
            _ if config.cleanup_compact => Lifetime::Compacted,
            (Some(bytes), _) if config.cleanup_delete => Lifetime::Bytes(bytes),
            (_, Some(ms)) if config.cleanup_delete => Lifetime::Ms(ms),
            _ => Lifetime::Unlimited,
        };
        self.local_partitions().map(move |id| (id, Some(lifetime)))
    }
}

#[derive(Default)]
struct View {
    /// The image that the maps were last brought to.
    image: Image,
    by_name: HashMap<Arc<str>, Arc<ServedTopic>>,
    by_id: HashMap<Uuid, Arc<ServedTopic>>,
    cleaner: Option<config::Cleaner>,
    /// Receives the lifetimes of the partitions that change.
    store: Option<Arc<dyn Store>>,
}

pub struct Topics {
    groups: Arc<Groups>,
    clock: ottla_raft::Clock,
    view: RwLock<View>,
    /// Told after each new view.
    changes: watch::Sender<()>,
    pub inspector: Inspector,
    pub remote_reader: RemoteReader,
    pub holds: Holds,
    pub(crate) deletions: Deletions,
    /// Of all topics, also those that are gone.
    pub counts: TopicCounts,
}

impl Topics {
    pub fn new(groups: Arc<Groups>, clock: ottla_raft::Clock, decompressed_bytes: usize) -> Topics {
        Topics {
            groups,
            clock,
            view: RwLock::default(),
            changes: watch::Sender::new(()),
            inspector: Inspector::new(decompressed_bytes),
            remote_reader: RemoteReader::default(),
            holds: Holds::default(),
            deletions: Deletions::default(),
            counts: TopicCounts::default(),
        }
    }

    pub fn groups(&self) -> &Groups {
        &self.groups
    }

    pub fn now_ms(&self) -> i64 {
        (self.clock)()
    }

    pub fn by_name(&self, name: &str) -> Result<Arc<ServedTopic>, Unavailable> {
        self.view
            .read()
            .expect("never poisoned")
            .by_name
            .get(name)
            .cloned()
            .ok_or(Unavailable::UnknownTopic)
    }

    pub fn by_id(&self, id: Uuid) -> Result<Arc<ServedTopic>, Unavailable> {
        self.view
            .read()
            .expect("never poisoned")
            .by_id
            .get(&id)
            .cloned()
            .ok_or(Unavailable::UnknownTopicId)
    }

    pub fn all(&self) -> Vec<Arc<ServedTopic>> {
        self.view
            .read()
            .expect("never poisoned")
            .by_name
            .values()
            .cloned()
            .collect()
    }

    /// Brings the view to an image. Returns the topics that are gone, whose data is to be removed.
    /// Unchanged topics cost nothing. `reconfigure`: the broker's configuration is another;
    /// `regrouped`: groups have been started or stopped here.
    pub fn update(
        &self,
        image: &Image,
        config: &ServerConfig,
        reconfigure: bool,
        regrouped: bool,
    ) -> Vec<Arc<ServedTopic>> {
        let old = self.view.read().expect("never poisoned");
        let changed: Vec<_> = match reconfigure || regrouped {
            true => image.topics().collect(),
            false => image.topics_differing_from(&old.image).collect(),
        };
        let serve = |topic: &Arc<Topic>| {
            Arc::new(self.serve(topic, old.by_id.get(&topic.id), image, config))
        };
        let served: Vec<_> = changed.into_iter().map(serve).collect();
        let replaced = old.image.topics_differing_from(image);
        let gone: Vec<_> = replaced
            .filter(|topic| image.topic_by_id(topic.id).is_none())
            .map(|topic| old.by_id[&topic.id].clone())
            .collect();
        drop(old);

        let mut view = self.view.write().expect("never poisoned");
        if let Some(store) = &view.store {
            // Later entries replace earlier ones, which withdraws the lifetimes of the partitions that have left.
            let before = served.iter().filter_map(|t| view.by_id.get(&t.topic.id));
            let before = before.chain(&gone).flat_map(|t| t.local_partitions());
            let now = served.iter().flat_map(|t| t.lifetimes());
            let lifetimes: HashMap<_, _> = before.map(|id| (id, None)).chain(now).collect();
            if !lifetimes.is_empty() {
                store.expect_lifetimes(lifetimes.into_iter().collect());
            }
        }
        for served in &gone {
            view.by_name.remove(&served.topic.name);
            view.by_id.remove(&served.topic.id);
        }
        for served in served {
            view.by_name
                .insert(served.topic.name.clone(), served.clone());
            view.by_id.insert(served.topic.id, served);
        }
        view.image = image.clone();
        view.cleaner = Some(config.cleaner.clone());
        drop(view);
        self.changes.send_replace(());
        gone
    }

    /// Tells the store how long the records of each partition are expected to live, now and after every change.
    pub fn report_lifetimes_to(&self, store: Arc<dyn Store>) {
        let mut view = self.view.write().expect("never poisoned");
        store.expect_lifetimes(view.by_id.values().flat_map(|t| t.lifetimes()).collect());
        view.store = Some(store);
    }

    /// The compaction settings, dynamic configs included; `None` before the first update.
    pub fn cleaner_settings(&self) -> Option<config::Cleaner> {
        self.view.read().expect("never poisoned").cleaner.clone()
    }

    /// Changes with what is served. Who looks after subscribing misses nothing.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn serve(
        &self,
        topic: &Arc<Topic>,
        before: Option<&Arc<ServedTopic>>,
        image: &Image,
        config: &ServerConfig,
    ) -> ServedTopic {
        let effective = config::topic_config(config, image.topic_configs(&topic.name)).unwrap_or_else(|error| {
            // Validated before it was committed; an older release may not know a key.
            tracing::error!(topic = %topic.name, %error, "invalid topic configuration; using the defaults");
            config::topic_config(config, &Default::default()).expect("the defaults are valid")
        });
        let is_meant = |id| {
            let group = image.group(id);
            group.is_some_and(|g| g.members.contains(&config.node_id))
        };
        let replica = |partition: &ottla_proto::metadata::Partition| {
            let group = self.groups.get(partition.group);
            let group = group.ok_or_else(|| match is_meant(partition.group) {
                true => Unavailable::Offline,
                false => Unavailable::NotLeader,
            })?;
            let partition = group.try_partition(partition.id).map_err(|error| {
                tracing::error!(
                    topic = %topic.name, partition_id = %partition.id, %error,
                    "failed to rebuild partition state from stored batches; the partition stays offline. \
                     Check the data directory with `ottla doctor`, then restart the broker or delete the topic"
                );
                Unavailable::Offline
            })?;
            let reader = self.remote_reader.clone();
            Ok(Replica {
                partition,
                group,
                reader,
            })
        };
        let mut replicas: Vec<_> = topic.partitions.iter().map(replica).collect();
        let mut held = Vec::new();
        for (index, replica) in (0..).zip(&mut replicas) {
            if replica.is_ok()
                && image.awaits_rebuild(topic.id, index)
                && !is_internal_topic(&topic.name)
            {
                let replica = std::mem::replace(replica, Err(Unavailable::NotLeader));
                held.extend(replica.map(|replica| (index, replica)));
            }
        }
        let offline = |replica: &&Result<Replica, Unavailable>| {
            replica
                .as_ref()
                .is_err_and(|why| *why == Unavailable::Offline)
        };
        let offline = replicas.iter().filter(offline).count();
        if offline > 0 {
            tracing::error!(topic = %topic.name, partitions = offline, "partitions are offline on this broker; see the errors above");
        }
        let tiering = config::topic_tiering(config, image.topic_configs(&topic.name));
        ServedTopic {
            topic: topic.clone(),
            config: Arc::new(effective),
            tiering,
            has_local_retention: tiering.is_enabled
                && !tiering.is_copy_disabled
                && ottla_tier::is_enabled(config)
                && image.feature(TIERED_STORAGE_VERSION) >= 1,
            compression: config::topic_compression(config, image.topic_configs(&topic.name)),
            max_decompressed_message_bytes: config::max_decompressed_message_bytes(
                config,
                image.topic_configs(&topic.name),
            ),
            counts: before.map(|t| t.counts.clone()).unwrap_or_default(),
            is_recovered: (0..replicas.len() as i32)
                .any(|index| !image.recoveries(topic.id, index).is_empty()),
            mirror: image.mirror(topic.id).cloned(),
            held,
            replicas,
        }
    }
}
