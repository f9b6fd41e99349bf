//! CreateTopics, and with it the automatic creation of topics (KIP-4, KIP-464, KIP-525).
use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::config::{self, ConfigError, ServerConfig};
use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::{
    PARTITIONS_PER_BROKER, PARTITIONS_PER_CLUSTER, PARTITIONS_PER_REQUEST,
    PARTITIONS_PER_SMALL_CLUSTER, PARTITIONS_PER_TOPIC,
};
use ottla_proto::metadata::{
    CLUSTER_METADATA_TOPIC, ConfigMap, Image, MetadataRecord, OTTLA_VERSION, RESTORE_KEY,
    TIERED_STORAGE_VERSION, pin_records, records,
};
use thiserror::Error;
use uuid::Uuid;

use crate::Decision;
use crate::alter_configs::config_record;
use crate::assignment::{self, AssignmentError};
use crate::placement::{PlacementError, Placer, even_factor_note};
use crate::topic_name::{self, NameError};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CreateTopics {
    pub topics: Vec<NewTopic>,
    pub validate_only: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewTopic {
    pub name: String,
    /// -1: the default, or as many as there are assignments.
    pub num_partitions: i32,
    /// -1: the default, or as in the assignments.
    pub replication_factor: i16,
    /// Partition index and replicas, preferred leader first; empty leaves placement to the
    /// controller.
    pub assignments: Vec<(i32, Vec<NodeId>)>,
    pub configs: Vec<(String, Option<String>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreatedTopic {
    pub topic_id: Uuid,
    pub num_partitions: i32,
    pub replication_factor: i16,
    /// Its explicit configs.
    pub configs: ConfigMap,
    /// For the user's eyes, where something is not as it was asked for.
    pub note: Option<String>,
}

/// By topic name, once each, in the order of the request.
pub type Reply = Vec<(String, Result<CreatedTopic, CreateTopicError>)>;

#[derive(Clone, Debug, Error, PartialEq)]
pub enum CreateTopicError {
    /// INVALID_TOPIC_EXCEPTION
    #[error(transparent)]
    Name(#[from] NameError),
    /// TOPIC_AUTHORIZATION_FAILED
    #[error("Topic {CLUSTER_METADATA_TOPIC} is internal and cannot be created")]
    Prohibited,
    /// TOPIC_ALREADY_EXISTS
    #[error("Topic '{0}' already exists.")]
    Exists(String),
    /// INVALID_REQUEST
    #[error("Duplicate topic name.")]
    Duplicate,
    /// INVALID_REQUEST
    #[error("With manual partition assignments, num_partitions and replication_factor must be -1")]
    CountsWithAssignments,
    /// INVALID_PARTITIONS
    #[error("Number of partitions must be at least 1, or -1 for the default, not {0}")]
    NoPartitions(i32),
    /// INVALID_PARTITIONS
    #[error("Number of partitions {0} is more than {PARTITIONS_PER_TOPIC}, a topic's maximum")]
    TooManyPartitions(usize),
    /// POLICY_VIOLATION
    #[error("The request creates more than {PARTITIONS_PER_REQUEST} partitions: split it")]
    RequestTooLarge,
    /// POLICY_VIOLATION
    #[error(
        "The cluster would have too many partitions: the limit is {PARTITIONS_PER_BROKER} per broker, at least \
         {PARTITIONS_PER_SMALL_CLUSTER} and at most {PARTITIONS_PER_CLUSTER}"
    )]
    ClusterFull,
    /// INVALID_REPLICA_ASSIGNMENT
    #[error(transparent)]
    Assignment(#[from] AssignmentError),
    /// INVALID_REPLICATION_FACTOR, and POLICY_VIOLATION for too many groups
    #[error(transparent)]
    Placement(#[from] PlacementError),
    /// INVALID_CONFIG, or INVALID_REQUEST if [`ConfigError::is_invalid_request`]
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// The least `segment.bytes` that every release reads; `offsets.topic.segment.bytes` may be smaller.
const SEGMENT_BYTES_MIN: u64 = 1 << 20;

/// What a topic gets that is made because a client asked about it, or because a coordinator needs
/// its own. The latter's partition counts and configs are those of `server.properties`.
pub fn auto_topic(server: &ServerConfig, name: &str) -> NewTopic {
    let set = |key: &str, value: &str| (key.to_owned(), Some(value.to_owned()));
    // A coordinator's load replays the uncompacted end of its partition, which `segment.bytes` bounds.
    let compacted = |segment_bytes: u64| {
        let segment_bytes = segment_bytes.max(SEGMENT_BYTES_MIN).to_string();
        vec![
            set("cleanup.policy", "compact"),
            set("compression.type", "producer"),
            set("segment.bytes", &segment_bytes),
        ]
    };
    let (offsets, transactions) = (&server.offsets, &server.transactions);
    let share = &server.groups.share;
    let (num_partitions, replication_factor, configs) = match name {
        "__consumer_offsets" => (
            offsets.num_partitions,
            offsets.replication_factor,
            compacted(offsets.segment_bytes),
        ),
        "__transaction_state" => {
            let mut configs = compacted(transactions.segment_bytes);
            let min_insync_replicas = transactions.min_insync_replicas.to_string();
            configs.push(set("min.insync.replicas", &min_insync_replicas));
            (
                transactions.num_partitions,
                transactions.replication_factor,
                configs,
            )
        }
        "__share_group_state" => (
            share.num_partitions,
            share.replication_factor,
            compacted(share.segment_bytes),
        ),
        // One partition each for changes, logins and refusals.
        ottla_proto::metadata::AUDIT_TOPIC => {
            let retention = |key: &str| {
                let value = server.values().get(&format!("ottla.security.audit.{key}"));
                set(key, value.expect("it has a default").trim())
            };
            let configs = vec![
                set("cleanup.policy", "delete"),
                retention("retention.ms"),
                retention("retention.bytes"),
            ];
            (3, offsets.replication_factor, configs)
        }
        _ => (-1, -1, Vec::new()),
    };
    NewTopic {
        name: name.to_owned(),
        num_partitions,
        replication_factor,
        assignments: Vec::new(),
        configs,
    }
}

/// `new_topic_id` draws an id that no topic has or had.
pub fn decide(
    image: &Image,
    server: &ServerConfig,
    request: &CreateTopics,
    new_topic_id: &mut dyn FnMut() -> Uuid,
) -> Decision<Reply> {
    decide_avoiding(image, server, request, new_topic_id, BTreeSet::new())
}

/// As [`decide`], with no new partition in the `oversized` groups.
pub(crate) fn decide_avoiding(
    image: &Image,
    server: &ServerConfig,
    request: &CreateTopics,
    new_topic_id: &mut dyn FnMut() -> Uuid,
    oversized: BTreeSet<GroupId>,
) -> Decision<Reply> {
    let mut creation = Creation::new(image, server, oversized);
    let mut names = BTreeMap::new();
    for topic in &request.topics {
        *names.entry(topic.name.as_str()).or_insert(0) += 1;
    }
    let mut reply: Reply = Vec::with_capacity(names.len());
    for topic in &request.topics {
        let result = match names.remove(topic.name.as_str()) {
            None => continue,
            Some(1) => creation.create(topic, new_topic_id),
            Some(_) => Err(CreateTopicError::Duplicate),
        };
        reply.push((topic.name.clone(), result));
    }
    if request.validate_only {
        // Notes are logged as warnings about a topic that now exists.
        for topic in reply
            .iter_mut()
            .filter_map(|(_, result)| result.as_mut().ok())
        {
            topic.note = None;
        }
        return Decision::reply(reply);
    }
    let mut records = creation.placer.into_new_groups();
    records.append(&mut creation.records);
    Decision { records, reply }
}

/// What the topics of one request have taken so far.
struct Creation<'a> {
    image: &'a Image,
    server: &'a ServerConfig,
    placer: Placer,
    next_partition_id: u64,
    partitions: usize,
    /// New names, by what must differ between any two.
    normalized: BTreeMap<String, &'a str>,
    /// The ids of restored and mirrored topics.
    restored: BTreeSet<Uuid>,
    records: Vec<MetadataRecord>,
}

/// Where a new topic's partitions go.
struct Layout {
    groups: Vec<GroupId>,
    replication_factor: usize,
    note: Option<String>,
}

impl<'a> Creation<'a> {
    fn new(image: &'a Image, server: &'a ServerConfig, oversized: BTreeSet<GroupId>) -> Self {
        Creation {
            image,
            server,
            placer: Placer::new(image).avoiding(oversized),
            next_partition_id: image.next_partition_id().0,
            partitions: 0,
            normalized: BTreeMap::new(),
            restored: BTreeSet::new(),
            records: Vec::new(),
        }
    }

    fn create(
        &mut self,
        topic: &'a NewTopic,
        new_topic_id: &mut dyn FnMut() -> Uuid,
    ) -> Result<CreatedTopic, CreateTopicError> {
        match topic.configs.iter().find(|(key, _)| key == RESTORE_KEY) {
            Some((_, source)) => self.restore(topic, source.as_deref().unwrap_or_default()),
            None => self.create_with(topic, &topic.configs, 0, new_topic_id),
        }
    }

    fn create_with(
        &mut self,
        topic: &'a NewTopic,
        configs: &[(String, Option<String>)],
        epoch_base: i32,
        new_topic_id: &mut dyn FnMut() -> Uuid,
    ) -> Result<CreatedTopic, CreateTopicError> {
        self.check_name(&topic.name)?;
        let configs = config::replace(configs, config::Scope::Topic)?;
        config::validate_topic_configs(self.server, &configs)?;
        let level = self.image.feature(OTTLA_VERSION);
        config::check_feature_level(level, config::Scope::Topic, &configs)?;
        let level = self.image.feature(TIERED_STORAGE_VERSION);
        config::validate_tiering(self.server, level, &Default::default(), &configs)?;
        let layout = match topic.assignments.is_empty() {
            true => self.automatic(topic)?,
            false => self.manual(topic)?,
        };
        self.normalized
            .insert(topic_name::normalized(&topic.name), &topic.name);
        let topic_id = new_topic_id();
        let first = self.next_partition_id;
        self.records.push(MetadataRecord::Topic(records::Topic {
            name: topic.name.clone(),
            topic_id: Some(topic_id.into()),
        }));
        self.push_partitions(topic_id, 0, &layout.groups, epoch_base);
        if !topic.assignments.is_empty() && self.image.stores_pins() {
            let ids = (first..self.next_partition_id).map(PartitionId);
            self.records
                .extend(pin_records(records::PinState::Pinned, ids));
        }
        let set = |(key, value): (&String, &String)| {
            config_record(
                records::ConfigResource::Topic,
                &topic.name,
                key,
                Some(value),
            )
        };
        self.records.extend(configs.iter().map(set));
        let pairs = configs.iter().map(|(k, v)| (k.as_str(), v.as_str()));
        let ineffective = config::ineffective_line(config::Scope::Topic, pairs);
        let notes = layout.note.into_iter().chain(ineffective);
        Ok(CreatedTopic {
            topic_id,
            num_partitions: i32::try_from(layout.groups.len()).expect("bounded per topic"),
            replication_factor: i16::try_from(layout.replication_factor).expect("at most 5"),
            configs,
            note: notes.reduce(|first, second| format!("{first}; {second}")),
        })
    }

    fn check_name(&self, name: &str) -> Result<(), CreateTopicError> {
        topic_name::check(name)?;
        if name == CLUSTER_METADATA_TOPIC {
            return Err(CreateTopicError::Prohibited);
        }
        if self.image.topic(name).is_some() {
            return Err(CreateTopicError::Exists(name.to_owned()));
        }
        let of_request = self.normalized.get(&topic_name::normalized(name));
        match of_request
            .copied()
            .or_else(|| topic_name::colliding(self.image, name))
        {
            Some(other) => Err(NameError::Collides(other.to_owned()).into()),
            None => Ok(()),
        }
    }

    fn automatic(&mut self, topic: &NewTopic) -> Result<Layout, CreateTopicError> {
        let defaults = &self.server.topic_creation;
        let asked = match topic.num_partitions {
            -1 => defaults.num_partitions,
            asked => asked,
        };
        let count = usize::try_from(asked).ok().filter(|count| *count > 0);
        let count = count.ok_or(CreateTopicError::NoPartitions(asked))?;
        self.check_room(count)?;
        let factor = self
            .placer
            .replication_factor(match topic.replication_factor {
                -1 => defaults.replication_factor,
                asked => asked,
            })?;
        Ok(Layout {
            groups: self.placer.place(factor.members, count, &[])?,
            replication_factor: factor.members,
            note: factor.note,
        })
    }

    fn manual(&mut self, topic: &NewTopic) -> Result<Layout, CreateTopicError> {
        if topic.num_partitions != -1 || topic.replication_factor != -1 {
            return Err(CreateTopicError::CountsWithAssignments);
        }
        let count = topic.assignments.len();
        self.check_room(count)?;
        let mut by_index: Vec<_> = topic.assignments.iter().collect();
        by_index.sort_by_key(|(index, _)| *index);
        let indexes: BTreeSet<_> = by_index.iter().map(|(index, _)| *index).collect();
        let last = i32::try_from(count - 1).expect("bounded per topic");
        if !indexes.into_iter().eq(0..=last) || by_index[count - 1].0 != last {
            let found = by_index
                .iter()
                .take(100)
                .map(|(index, _)| index.to_string());
            return Err(CreateTopicError::Assignment(AssignmentError::Indexes {
                found: found.collect::<Vec<_>>().join(", "),
                expected: format!("0 to {last}"),
            }));
        }
        let replication_factor = by_index[0].1.len();
        for (index, replicas) in &by_index {
            assignment::check(self.image, *index, replicas, replication_factor)?;
        }
        let before = self.placer.clone();
        let placed = by_index
            .iter()
            .map(|(_, replicas)| self.placer.place_on(replicas, false));
        let groups = placed.collect();
        Ok(Layout {
            groups: self.all_or_none(before, groups)?,
            replication_factor,
            note: even_factor_note(replication_factor),
        })
    }

    /// A topic that is not made leaves no group behind.
    fn all_or_none<T>(
        &mut self,
        before: Placer,
        placed: Result<T, PlacementError>,
    ) -> Result<T, CreateTopicError> {
        if placed.is_err() {
            self.placer = before;
        }
        Ok(placed?)
    }

    fn check_room(&self, count: usize) -> Result<(), CreateTopicError> {
        if count > PARTITIONS_PER_TOPIC {
            return Err(CreateTopicError::TooManyPartitions(count));
        }
        if self.partitions + count > PARTITIONS_PER_REQUEST {
            return Err(CreateTopicError::RequestTooLarge);
        }
        if self.image.partition_count() + self.partitions + count > self.placer.partition_limit() {
            return Err(CreateTopicError::ClusterFull);
        }
        Ok(())
    }

    fn push_partitions(&mut self, id: Uuid, first: i32, groups: &[GroupId], epoch_base: i32) {
        for (index, group) in (first..).zip(groups) {
            self.records
                .push(MetadataRecord::Partition(records::Partition {
                    topic_id: Some(id.into()),
                    index,
                    partition_id: self.next_partition_id,
                    group_id: group.0,
                    epoch_base,
                }));
            self.next_partition_id += 1;
        }
        self.partitions += groups.len();
    }
}

pub(crate) fn partition_record(
    topic_id: Uuid,
    index: i32,
    partition: PartitionId,
    group: GroupId,
) -> MetadataRecord {
    MetadataRecord::Partition(records::Partition {
        topic_id: Some(topic_id.into()),
        index,
        partition_id: partition.0,
        group_id: group.0,
        epoch_base: 0,
    })
}

pub(crate) mod mirror;
mod restore;
#[cfg(test)]
mod tests;
