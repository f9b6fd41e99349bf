//! What the coordinator reads from the cluster's metadata.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::{AssignedTopic, Assignment, Partition, by_topic};
use crate::{TopicPartitions, streams};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicInfo {
    pub id: Uuid,
    pub partitions: i32,
}

/// The settings that one group can override.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    pub session_timeout_ms: i32,
    pub heartbeat_interval_ms: i32,
    /// The shortest time between two target assignments.
    pub assignment_interval_ms: i32,
}

/// The current topics and group configs. They may change between any two calls.
pub trait Catalog: Send {
    /// Changes whenever a topic does.
    fn version(&self) -> i64;
    fn topic(&self, name: &str) -> Option<TopicInfo>;
    fn topic_name(&self, id: Uuid) -> Option<String>;
    fn topics_matching(&self, matches: &dyn Fn(&str) -> bool) -> BTreeSet<String>;
    fn timing(&self, group_id: &str, is_share: bool) -> Timing;

    fn streams_settings(&self, _group_id: &str) -> streams::Settings {
        streams::Settings::default()
    }
}

impl dyn Catalog {
    pub(crate) fn partitions(&self, name: &str) -> Option<i32> {
        Some(self.topic(name)?.partitions)
    }

    /// Leaves out deleted topics.
    pub(crate) fn named<'a>(
        &self,
        partitions: impl IntoIterator<Item = &'a Partition>,
    ) -> Vec<AssignedTopic> {
        let named = |(id, partitions)| {
            Some(AssignedTopic {
                id,
                name: self.topic_name(id)?,
                partitions,
            })
        };
        by_topic(partitions).into_iter().filter_map(named).collect()
    }

    /// Leaves out partitions that do not exist.
    pub(crate) fn identified(&self, topics: &[TopicPartitions]) -> Assignment {
        let mut assignment = Assignment::new();
        for topic in topics {
            if let Some(TopicInfo { id, partitions }) = self.topic(&topic.name) {
                let indexes = topic.partitions.iter();
                let existing = indexes.filter(|index| (0..partitions).contains(index));
                assignment.extend(existing.map(|index| (id, *index)));
            }
        }
        assignment
    }
}

/// The catalog of a shard that was given none, with Kafka's default settings.
pub(crate) struct NoTopics;

impl Catalog for NoTopics {
    fn version(&self) -> i64 {
        0
    }

    fn topic(&self, _: &str) -> Option<TopicInfo> {
        None
    }

    fn topic_name(&self, _: Uuid) -> Option<String> {
        None
    }

    fn topics_matching(&self, _: &dyn Fn(&str) -> bool) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn timing(&self, _: &str, _: bool) -> Timing {
        Timing {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
        }
    }
}
