//! Which records to read, and their offsets.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use ottla_connect::data::RawRecord;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::reader::Isolation;
use crate::metadata::Metadata;
use crate::offsets::{self, Position, TopicPartition};
use crate::{Cluster, Error, ErrorKind, Result};

const DEFAULT_RETRY_TIME: Duration = Duration::from_secs(5);

/// Offsets by partition.
pub(super) type Ranges = BTreeMap<i32, Range<i64>>;
type Located = BTreeMap<i32, Result<Range<i64>>>;

/// A place in each partition. One outside the committed records moves to their nearer end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Bound {
    #[default]
    Start,
    End,
    Offset(i64),
    /// A time in Unix milliseconds, which is compared with each record's timestamp. Timestamps can be out of order, so
    /// a read that ends at a time still scans to the end of the partition.
    Time(i64),
}

#[derive(Clone, Debug)]
pub struct Selection {
    pub topic: String,
    /// All if empty.
    pub partitions: Vec<i32>,
    pub start: Bound,
    /// Exclusive.
    pub end: Bound,
    /// How long an unavailable partition is retried.
    pub retry_time: Duration,
}

impl Selection {
    /// All records that the topic has now.
    pub fn all(topic: &str) -> Selection {
        Selection {
            topic: topic.to_owned(),
            partitions: Vec::new(),
            start: Bound::Start,
            end: Bound::End,
            retry_time: DEFAULT_RETRY_TIME,
        }
    }

    /// Whether the record's timestamp is within the bounds that are times.
    pub(super) fn is_in_time(&self, record: &RawRecord) -> bool {
        let is_early = matches!(self.start, Bound::Time(start) if record.timestamp < Some(start));
        let is_late =
            matches!(self.end, Bound::Time(end) if record.timestamp.is_none_or(|time| time >= end));
        !is_early && !is_late
    }

    /// The offsets of each partition, or why it is unavailable.
    pub(super) async fn locate(
        &self,
        cluster: &Cluster,
        isolation: Isolation,
    ) -> Result<(Metadata, Located)> {
        let deadline = Instant::now() + self.retry_time;
        let mut backoff = super::backoff();
        loop {
            let metadata = cluster.metadata_of(&[&self.topic]).await?;
            let located = self.locate_once(cluster, &metadata, isolation).await?;
            let is_retriable = |range: &Result<_>| range.as_ref().is_err_and(Error::is_retriable);
            if Instant::now() >= deadline || !located.values().any(is_retriable) {
                return Ok((metadata, located));
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn locate_once(
        &self,
        cluster: &Cluster,
        metadata: &Metadata,
        isolation: Isolation,
    ) -> Result<Located> {
        let mut numbers = self.partitions.clone();
        if numbers.is_empty() {
            numbers.extend(
                metadata
                    .topic(&self.topic)?
                    .partitions
                    .iter()
                    .map(|p| p.partition),
            );
        }
        numbers.sort_unstable();
        numbers.dedup();
        let mut partitions = Vec::new();
        for number in numbers {
            match metadata.leader(&self.topic, number) {
                Err(error) if error.kind != ErrorKind::Unavailable => return Err(error),
                _ => partitions.push((self.topic.clone(), number)),
            }
        }
        let list = |position| offsets::list(cluster, metadata, &partitions, position);
        let last = match isolation {
            Isolation::Committed => Position::LastStable,
            Isolation::Uncommitted => Position::End,
        };
        let end = match self.end {
            Bound::Time(_) => Bound::End,
            end => end,
        };
        let (first, last, starts, ends) = tokio::join!(
            list(Position::Start),
            list(last),
            self.start.offsets(cluster, metadata, &partitions),
            end.offsets(cluster, metadata, &partitions),
        );
        let range = |key: &TopicPartition| {
            let first = first[key].clone()?;
            let end = ends[key].clone()?.min(last[key].clone()?).max(first);
            Ok(starts[key].clone()?.clamp(first, end)..end)
        };
        Ok(partitions.iter().map(|key| (key.1, range(key))).collect())
    }
}

impl Bound {
    async fn offsets(
        self,
        cluster: &Cluster,
        metadata: &Metadata,
        partitions: &[TopicPartition],
    ) -> offsets::Offsets {
        let offset = match self {
            Bound::Start => 0,
            Bound::End => i64::MAX,
            Bound::Offset(offset) => offset,
            Bound::Time(time) => {
                return offsets::list(cluster, metadata, partitions, Position::Time(time)).await;
            }
        };
        partitions
            .iter()
            .map(|key| (key.clone(), Ok(offset)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::record;

    #[test]
    fn a_time_range_includes_its_start_and_excludes_its_end() {
        let times = [None, Some(9), Some(10), Some(19), Some(20)];
        for (start, end, expected) in [
            (Bound::Start, Bound::End, &times[..]),
            (Bound::Offset(10), Bound::Offset(20), &times[..]),
            (Bound::Time(10), Bound::End, &times[2..]),
            (Bound::Start, Bound::Time(20), &times[1..4]),
            (Bound::Time(10), Bound::Time(20), &times[2..4]),
        ] {
            let selection = Selection {
                start,
                end,
                ..Selection::all("t")
            };
            let found = times.into_iter().filter(|&timestamp| {
                selection.is_in_time(&RawRecord {
                    timestamp,
                    ..record(0, None, None)
                })
            });
            assert_eq!(Vec::from_iter(found), expected, "{start:?} to {end:?}");
        }
    }
}
