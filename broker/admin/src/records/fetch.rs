//! One Fetch request to one leader, and the records in its response.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use ottla_client::Batches;
use ottla_connect::data::{RawHeader, RawRecord, TimestampType};
use ottla_proto::limits::DECOMPRESSED_BATCH_BYTES;
use ottla_wire::batch::{self, BatchHeader};
use tokio::time::sleep;

use super::reader::Isolation;
use crate::metadata::topic_name;
use crate::{Cluster, Error, Result, check};

/// A response exceeds this only by its first batch.
const FETCH_BYTES: usize = 1 << 20;
/// About how much memory the records of one call take. A larger batch is read in several calls.
const CHUNK_BYTES: usize = 4 << 20;
const HEADERS_MAX: usize = 100_000;
const MAX_WAIT_MS: i32 = 500;
const MAX_THROTTLE_MS: i32 = 30_000;
/// The end of a partition that is followed.
pub(super) const NO_END: i64 = i64::MAX;

/// What remains to be read of a partition.
pub(super) struct Cursor {
    pub partition: i32,
    pub offsets: Range<i64>,
}

impl Cursor {
    /// Takes records from the next batch, which has `size` bytes.
    pub fn read(
        &mut self,
        topic: &Arc<str>,
        batches: &mut Batches,
        size: usize,
        keeps: &dyn Fn(i64, i64) -> bool,
    ) -> Result<Vec<RawRecord>> {
        let mut after = batches.clone();
        let (mut records, mut bytes, mut stopped_at) = (Vec::new(), 0, None);
        let next = after.read(size, DECOMPRESSED_BATCH_BYTES, |header, record| {
            if stopped_at.is_some()
                || !self.offsets.contains(&record.offset)
                || !keeps(header.producer_id, record.offset)
            {
                return;
            }
            if bytes >= CHUNK_BYTES || record.headers.len() > HEADERS_MAX {
                stopped_at = Some(record.offset);
                return;
            }
            bytes += record.raw.len() + size_of::<RawRecord>() * (1 + record.headers.len());
            records.push(self.copy(topic, header, record));
        });
        let next = next.map_err(|error| self.unreadable(topic, &error.to_string()))?;
        self.offsets.start = self.offsets.start.max(stopped_at.unwrap_or(next));
        if stopped_at.is_none() {
            *batches = after;
        } else if records.is_empty() {
            return Err(self.unreadable(
                topic,
                &format!("the record has more than {HEADERS_MAX} headers"),
            ));
        }
        Ok(records)
    }

    pub fn action(&self, topic: &str) -> String {
        format!(
            "read partition {} of topic {topic} at offset {}",
            self.partition, self.offsets.start
        )
    }

    fn unreadable(&self, topic: &str, reason: &str) -> Error {
        Error::unavailable(format!(
            "cannot {}: {reason}. Start at a later offset",
            self.action(topic)
        ))
    }

    fn copy(&self, topic: &Arc<str>, header: &BatchHeader, record: batch::RecordView) -> RawRecord {
        let headers = record.headers.map(|(key, value)| RawHeader {
            key: String::from_utf8_lossy(key).into_owned(),
            value: value.map(Bytes::copy_from_slice),
        });
        RawRecord {
            topic: topic.clone(),
            partition: self.partition,
            offset: record.offset,
            timestamp: (record.timestamp >= 0).then_some(record.timestamp),
            timestamp_type: match header.timestamp_type_is_log_append() {
                true => TimestampType::LogAppendTime,
                false => TimestampType::CreateTime,
            },
            key: record.key.map(Bytes::copy_from_slice),
            value: record.value.map(Bytes::copy_from_slice),
            headers: headers.collect(),
        }
    }
}

pub(super) struct Fetch {
    pub topic: Arc<str>,
    pub leader: String,
    pub isolation: Isolation,
    pub cursors: Vec<Cursor>,
    /// The largest batch so far. A partition that is allowed less may return only part of a batch.
    pub batch_bytes: usize,
}

impl Fetch {
    /// Returns a result for each cursor.
    pub async fn send(self, cluster: Cluster) -> (Fetch, Vec<Result<Batches>>) {
        let results = match cluster.call(&self.leader, 11..=11, &self.request()).await {
            Ok(response) => {
                if response.throttle_time_ms > 0 {
                    sleep(Duration::from_millis(
                        response.throttle_time_ms.min(MAX_THROTTLE_MS) as u64,
                    ))
                    .await;
                }
                self.results(&response)
            }
            Err(error) => vec![Err(error); self.cursors.len()],
        };
        (self, results)
    }

    fn request(&self) -> FetchRequest {
        let share = self
            .batch_bytes
            .clamp(FETCH_BYTES / self.cursors.len(), FETCH_BYTES);
        let partitions = self.cursors.iter().map(|cursor| {
            FetchPartition::default()
                .with_partition(cursor.partition)
                .with_fetch_offset(cursor.offsets.start)
                .with_partition_max_bytes(share as i32)
        });
        let topic = FetchTopic::default()
            .with_topic(topic_name(&self.topic))
            .with_partitions(partitions.collect());
        FetchRequest::default()
            .with_min_bytes(1)
            .with_max_wait_ms(MAX_WAIT_MS)
            .with_max_bytes(FETCH_BYTES as i32)
            .with_isolation_level((self.isolation == Isolation::Committed).into())
            .with_topics(vec![topic])
    }

    fn results(&self, response: &FetchResponse) -> Vec<Result<Batches>> {
        let partitions = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions);
        let partitions =
            partitions.map(|data| (data.partition_index, (data.error_code, Batches::of(data))));
        let mut partitions = BTreeMap::from_iter(partitions);
        let is_empty = partitions
            .values()
            .all(|(_, batches)| batches.next_size().is_none());
        let result = |cursor: &Cursor| {
            let missing = (response.error_code, Batches::default());
            let (code, batches) = partitions.remove(&cursor.partition).unwrap_or(missing);
            if code != 0 {
                check(&cursor.action(&self.topic), code, None)?;
            }
            // A new leader may not know yet that these offsets are committed.
            if is_empty && response.throttle_time_ms <= 0 && cursor.offsets.end != NO_END {
                let message = format!(
                    "cannot {}: the broker returns no records",
                    cursor.action(&self.topic)
                );
                return Err(Error::with_code(ResponseError::OffsetNotAvailable, message));
            }
            Ok(batches)
        };
        self.cursors.iter().map(result).collect()
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::batch::BatchBuilder;

    use super::*;

    #[test]
    fn a_large_batch_is_read_in_chunks_within_the_range() {
        let mut builder = BatchBuilder::new();
        for _ in 0..7 {
            builder.append(None, Some(&vec![0; CHUNK_BYTES / 2]), 0);
        }
        let mut batches = Batches::new(builder.build(), Vec::new());
        let mut cursor = Cursor {
            partition: 0,
            offsets: 1..6,
        };
        let mut chunks = Vec::new();
        while let Some(size) = batches.next_size() {
            let records = cursor
                .read(&"t".into(), &mut batches, size, &|_, _| true)
                .unwrap();
            chunks.push(Vec::from_iter(records.iter().map(|record| record.offset)));
        }
        assert_eq!(chunks, [vec![1, 2], vec![3, 4], vec![5]]);
        assert!(cursor.offsets.is_empty());
    }
}
