//! Reads ranges of a topic outside any consumer group.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_connect::data::RawRecord;
use ottla_connect_sdk::base::error::WorkerError;
use ottla_connect_sdk::clients::client::{Consumer, KafkaConfig};
use ottla_connect_sdk::clients::native;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::{Message, Offset, TopicPartitionList};

const ASK_WAIT: Duration = Duration::from_secs(30);
const POLL_WAIT: Duration = Duration::from_millis(500);
/// Without a record for so long, the brokers are away.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Errors after which the consumer makes no progress, or has skipped records.
const FATAL: [RDKafkaErrorCode; 5] = [
    RDKafkaErrorCode::AutoOffsetReset,
    RDKafkaErrorCode::BadCompression,
    RDKafkaErrorCode::BadMessage,
    RDKafkaErrorCode::NotImplemented,
    RDKafkaErrorCode::TopicAuthorizationFailed,
];

/// Offsets, by partition.
pub type Ranges = BTreeMap<i32, Range<i64>>;

pub struct Reader {
    config: KafkaConfig,
    /// For requests other than fetches.
    client: Consumer,
    group: String,
}

fn failed(topic: &str, error: impl std::fmt::Display) -> WorkerError {
    WorkerError::Client(format!("{topic}: {error}"))
}

impl Reader {
    /// It never joins `group`, and commits nothing.
    pub fn new(mut config: KafkaConfig, group: &str) -> Result<Reader, WorkerError> {
        config
            .set("group.id", group)
            .set("enable.auto.commit", "false")
            .set("enable.partition.eof", "true")
            .set("auto.offset.reset", "error")
            .remove("group.instance.id");
        Ok(Reader {
            client: config.consumer().map_err(|e| failed(group, e))?,
            config,
            group: group.to_owned(),
        })
    }

    /// The group's offset in the first partition of the topic, or 0.
    pub fn committed(&self, topic: &str) -> Result<i64, WorkerError> {
        let mut list = TopicPartitionList::new();
        list.add_partition(topic, 0);
        let committed = self.client.committed_offsets(list, ASK_WAIT);
        let committed = committed.map_err(|e| failed(&self.group, e))?;
        let offset = committed.elements().first().map(|e| e.offset());
        Ok(match offset {
            Some(Offset::Offset(offset)) => offset,
            _ => 0,
        })
    }

    /// What the topic has now. Empty if it does not exist.
    pub fn bounds(&self, topic: &str) -> Result<Ranges, WorkerError> {
        let metadata = self.client.fetch_metadata(Some(topic), ASK_WAIT);
        let metadata = metadata.map_err(|e| failed(topic, e))?;
        let mut bounds = Ranges::new();
        for partition in metadata.topics().iter().flat_map(|t| t.partitions()) {
            let marks = self
                .client
                .fetch_watermarks(topic, partition.id(), ASK_WAIT);
            let (low, high) = marks.map_err(|e| failed(topic, e))?;
            bounds.insert(partition.id(), low..high);
        }
        Ok(bounds)
    }

    /// The offset of the first record that is not older than this time, if there is one.
    pub fn offset_at(
        &self,
        topic: &str,
        partition: i32,
        time_ms: i64,
    ) -> Result<Option<i64>, WorkerError> {
        let wrong = |e: KafkaError| failed(topic, e);
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(topic, partition, Offset::Offset(time_ms))
            .map_err(wrong)?;
        let found = self.client.offsets_for_times(list, ASK_WAIT);
        let found = found.map_err(wrong)?;
        let elements = found.elements();
        let element = elements.first();
        let element = element.ok_or_else(|| failed(topic, "no offset for a time"))?;
        element.error().map_err(wrong)?;
        Ok(match element.offset() {
            Offset::Offset(offset) => Some(offset),
            _ => None,
        })
    }

    /// The topic from its beginning to the end that it has now.
    pub fn read_all(
        &self,
        topic: &str,
        each: impl FnMut(RawRecord) -> Result<(), WorkerError>,
    ) -> Result<(), WorkerError> {
        self.read(topic, self.bounds(topic)?, each)
    }

    /// Fails if records of these ranges are deleted before they are read.
    pub fn read(
        &self,
        topic: &str,
        mut ranges: Ranges,
        mut each: impl FnMut(RawRecord) -> Result<(), WorkerError>,
    ) -> Result<(), WorkerError> {
        ranges.retain(|_, range| !range.is_empty());
        if ranges.is_empty() {
            return Ok(());
        }
        let wrong = |e: KafkaError| failed(topic, e);
        let mut list = TopicPartitionList::new();
        for (partition, range) in &ranges {
            list.add_partition_offset(topic, *partition, Offset::Offset(range.start))
                .map_err(wrong)?;
        }
        // An end-of-partition event names no topic, so each read has its own consumer.
        let consumer = self.config.consumer().map_err(wrong)?;
        consumer.assign(&list).map_err(wrong)?;
        let name: Arc<str> = topic.into();
        let mut heard = Instant::now();
        while !ranges.is_empty() {
            match consumer.poll(POLL_WAIT) {
                Some(Ok(message)) => {
                    let (partition, offset) = (message.partition(), message.offset());
                    let end = ranges.get(&partition).map_or(0, |range| range.end);
                    if offset < end {
                        each(native::record(&message, name.clone()))?;
                        heard = Instant::now();
                    }
                    if offset + 1 >= end {
                        ranges.remove(&partition);
                    }
                }
                // What is before the end may have no record: it was compacted away, or is a transaction's marker.
                Some(Err(KafkaError::PartitionEOF(partition))) => {
                    ranges.remove(&partition);
                }
                Some(Err(error)) => match error.rdkafka_error_code() {
                    Some(code) if FATAL.contains(&code) => return Err(wrong(error)),
                    _ => tracing::warn!("{topic}: {error}"),
                },
                None => {}
            }
            if !ranges.is_empty() && heard.elapsed() >= SILENCE_MAX {
                return Err(failed(topic, "timed out waiting for the brokers"));
            }
        }
        Ok(())
    }
}
