//! A topic from its beginning to the end that it has now.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use ottla_connect::data::RawRecord;
use ottla_connect_sdk::base::error::WorkerError;
use ottla_connect_sdk::clients::client::KafkaConfig;
use ottla_connect_sdk::clients::native;
use rdkafka::consumer::Consumer;
use rdkafka::error::KafkaError;
use rdkafka::{Message, Offset, TopicPartitionList};

const ASK_WAIT: Duration = Duration::from_secs(30);
const POLL_WAIT: Duration = Duration::from_millis(500);
/// Without a record for so long, the brokers are away.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub fn read_all(
    mut config: KafkaConfig,
    topic: &str,
    mut each: impl FnMut(RawRecord) -> Result<(), String>,
) -> Result<(), WorkerError> {
    // The group is a name only: partitions are assigned by hand, and nothing is committed.
    config
        .set("group.id", format!("ottla-read-{topic}"))
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true");
    let wrong = |e: KafkaError| WorkerError::Client(format!("{topic}: {e}"));
    let consumer = config.consumer().map_err(wrong)?;
    let metadata = consumer.fetch_metadata(Some(topic), ASK_WAIT);
    let metadata = metadata.map_err(wrong)?;
    let partitions = metadata.topics().iter().flat_map(|t| t.partitions());
    let mut ends = HashMap::new();
    let mut list = TopicPartitionList::new();
    for partition in partitions.map(|p| p.id()) {
        let marks = consumer.fetch_watermarks(topic, partition, ASK_WAIT);
        let (low, high) = marks.map_err(wrong)?;
        if low < high {
            ends.insert(partition, high);
            let added = list.add_partition_offset(topic, partition, Offset::Offset(low));
            added.map_err(wrong)?;
        }
    }
    consumer.assign(&list).map_err(wrong)?;
    let mut heard = Instant::now();
    while !ends.is_empty() {
        match consumer.poll(POLL_WAIT) {
            None if heard.elapsed() < SILENCE_MAX => continue,
            None => {
                return Err(WorkerError::Client(format!(
                    "{topic}: timed out waiting for the brokers"
                )));
            }
            Some(Ok(message)) => {
                let record = native::record(&message, message.topic().into());
                let (partition, offset) = (record.partition, record.offset);
                let Some(end) = ends.get(&partition).copied() else {
                    continue;
                };
                if offset < end {
                    each(record).map_err(WorkerError::Other)?;
                }
                if offset + 1 >= end {
                    ends.remove(&partition);
                }
            }
            // What is before the end may have no record: it was compacted away, or is a transaction's marker.
            Some(Err(KafkaError::PartitionEOF(partition))) => {
                ends.remove(&partition);
            }
            Some(Err(error)) => tracing::warn!("{topic}: {error}"),
        }
        heard = Instant::now();
    }
    Ok(())
}
