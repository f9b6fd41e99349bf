//! Where a connector starts in partitions that have no committed offset.
//!
//! `ottla.start.from` and `auto.offset.reset=latest` apply to the topics that exist when a connector first subscribes
//! to them. The offsets of all their partitions are committed together before the task joins the group. A partition
//! that later has no offset was added, created or re-created since, and is read from its start.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use ottla_client::Backoff;
use ottla_connect::config::Start;
use ottla_connect::sink::TopicPartition;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{Offset, TopicPartitionList};

use crate::clients::column_types;
use crate::clients::group_offsets::partition_of;
use crate::clients::mark::{MARK_PREFIX, UNSCOPED_IDS, has_unscoped_ids};

const ASK_WAIT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("could not determine the start offsets: {0}")]
    Client(#[from] KafkaError),
    #[error("ottla.start.from: {0}")]
    OutOfRange(String),
}

pub struct StartPolicy {
    /// `ottla.start.from`
    pub start: Option<Start>,
    /// `auto.offset.reset`
    pub reset: Reset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reset {
    Earliest,
    Latest,
    Fail,
}

impl Reset {
    pub fn of(value: &str) -> Option<Reset> {
        match value.to_ascii_lowercase().as_str() {
            "earliest" | "smallest" | "beginning" => Some(Reset::Earliest),
            "latest" | "largest" | "end" => Some(Reset::Latest),
            "none" | "error" => Some(Reset::Fail),
            _ => None,
        }
    }
}

/// Resolves a logical offset or a time for each partition, with one request per leader.
///
/// The client answers from its metadata cache, which may lack an added partition or name a former leader, and does not
/// retry. So a failure refreshes the cache, and is retried for up to `wait` while the topics exist.
pub fn list_offsets<'a, C: ConsumerContext>(
    consumer: &BaseConsumer<C>,
    partitions: impl Iterator<Item = &'a TopicPartition>,
    at: Offset,
    wait: Duration,
) -> KafkaResult<HashMap<TopicPartition, i64>> {
    let mut list = TopicPartitionList::new();
    let mut topics = HashSet::new();
    for tp in partitions {
        list.add_partition_offset(&tp.topic, tp.partition, at)?;
        topics.insert(&*tp.topic);
    }
    if list.count() == 0 {
        return Ok(HashMap::new());
    }
    let deadline = Instant::now() + wait;
    let left = || deadline.saturating_duration_since(Instant::now());
    let exists = |topic: &&str| {
        let metadata = consumer.fetch_metadata(Some(topic), left());
        metadata.is_ok_and(|found| found.topics().iter().any(|t| !t.partitions().is_empty()))
    };
    let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
    loop {
        let offsets = consumer.offsets_for_times(list.clone(), left());
        let offsets = offsets.and_then(|found| resolved(&found));
        let pause = backoff.next_delay();
        if offsets.is_ok() || left() <= pause || !topics.iter().all(exists) {
            return offsets;
        }
        std::thread::sleep(pause);
    }
}

fn resolved(found: &TopicPartitionList) -> KafkaResult<HashMap<TopicPartition, i64>> {
    let mut offsets = HashMap::new();
    for element in found.elements() {
        element.error()?;
        if let Offset::Offset(offset) = element.offset() {
            offsets.insert(partition_of(&element), offset);
        }
    }
    Ok(offsets)
}

impl StartPolicy {
    /// Whether a partition without an offset is an error.
    pub fn requires_offset(&self) -> bool {
        self.reset == Reset::Fail && matches!(self.start, None | Some(Start::Offsets(_)))
    }

    /// Commits the start offsets that differ from the start of the log, and returns those that it cannot commit.
    /// After the connector's first start, that concerns the topics that have no offset and for which `is_added` holds.
    pub fn apply<C: ConsumerContext>(
        &self,
        consumer: &BaseConsumer<C>,
        group: &str,
        topics: &[String],
        is_added: impl Fn(&str) -> bool,
        has_had_members: Option<bool>,
    ) -> Result<HashMap<TopicPartition, i64>, StartError> {
        let from_start = self.start.is_none() && self.reset != Reset::Latest;
        if from_start || matches!(self.start, Some(Start::Earliest)) {
            return Ok(HashMap::new());
        }
        let mut all = TopicPartitionList::new();
        for topic in topics {
            let metadata = consumer.fetch_metadata(Some(topic), ASK_WAIT)?;
            for partition in metadata.topics().iter().flat_map(|t| t.partitions()) {
                all.add_partition(topic, partition.id());
            }
        }
        if all.count() == 0 {
            return Ok(HashMap::new());
        }
        // With their metadata, which outlives a reset.
        let mut missing = HashMap::new();
        let mut begun = HashSet::new();
        for element in consumer.committed_offsets(all, ASK_WAIT)?.elements() {
            element.error()?;
            let tp = partition_of(&element);
            if matches!(element.offset(), Offset::Offset(_)) {
                begun.insert(tp.topic);
            } else {
                missing.insert(tp, element.metadata().to_owned());
            }
        }
        let first = !has_had_members.unwrap_or(!begun.is_empty());
        missing.retain(|tp, _| first || !begun.contains(&tp.topic) && is_added(&tp.topic));
        let offsets = self.offsets(consumer, &missing)?;
        if offsets.is_empty() {
            return Ok(offsets);
        }
        let mut list = TopicPartitionList::new();
        for (tp, offset) in &offsets {
            let mut element = list.add_partition(&tp.topic, tp.partition);
            element.set_offset(Offset::Offset(*offset))?;
            element.set_metadata(match missing[tp].as_str() {
                mark if mark.starts_with(MARK_PREFIX) => mark,
                other if has_unscoped_ids(other) => UNSCOPED_IDS,
                other => column_types::kept(other).unwrap_or(MARK_PREFIX),
            });
            if !first && *offset > 0 {
                tracing::warn!(
                    "{group}: {}-{} is new to the connector and starts at offset {offset}, as ottla.start.from or \
                     auto.offset.reset says. To deliver its earlier records, stop the connector and set the offset",
                    tp.topic,
                    tp.partition
                );
            }
        }
        use RDKafkaErrorCode::{IllegalGeneration, RebalanceInProgress, UnknownMemberId};
        match consumer.commit(&list, CommitMode::Sync) {
            Ok(()) => Ok(HashMap::new()),
            // The group has members. At a first start, they have committed these offsets already.
            Err(KafkaError::ConsumerCommit(
                IllegalGeneration | RebalanceInProgress | UnknownMemberId,
            )) => Ok(if first { HashMap::new() } else { offsets }),
            Err(error) => Err(error.into()),
        }
    }

    fn offsets<C: ConsumerContext>(
        &self,
        consumer: &BaseConsumer<C>,
        partitions: &HashMap<TopicPartition, String>,
    ) -> Result<HashMap<TopicPartition, i64>, StartError> {
        let list = |at| list_offsets(consumer, partitions.keys(), at, ASK_WAIT);
        let ends = list(Offset::End)?;
        let mut offsets = match &self.start {
            Some(Start::TimeMs(ms)) => {
                // The end, where no record is that recent.
                let mut offsets = ends;
                offsets.extend(list(Offset::Offset((*ms).max(0)))?);
                return Ok(offsets);
            }
            Some(Start::Latest) => return Ok(ends),
            _ if self.reset == Reset::Latest => ends.clone(),
            _ => HashMap::new(),
        };
        if let Some(Start::Offsets(given)) = &self.start {
            for (tp, low) in list(Offset::Beginning)? {
                let at = given.get(&(tp.topic.to_string(), tp.partition));
                let (Some(at), Some(high)) = (at, ends.get(&tp)) else {
                    continue;
                };
                if !(low..=*high).contains(at) {
                    return Err(StartError::OutOfRange(format!(
                        "{}-{} has offsets {low} to {high}; {at} is out of range",
                        tp.topic, tp.partition
                    )));
                }
                offsets.insert(tp, *at);
            }
        }
        Ok(offsets)
    }
}
