//! Lag: the distance from a group's offsets to the high watermarks.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use ottla_base::problems::StartOffsets;
use serde::Serialize;

use super::committed::{self, Committed};
use super::{CONSUMER, SHARE};
use crate::offsets::{self, Offsets, Position};
use crate::{Cluster, ErrorKind, Result, Warnings, retry};

#[derive(Clone, Debug, Default, Serialize)]
pub struct Lag {
    /// The sum over the partitions. `None` if there are none, or if the lag of one is unknown. A share group's partitions
    /// count once they have a start offset.
    #[serde(rename = "lag")]
    pub total: Option<i64>,
    pub partitions: Vec<PartitionLag>,
    pub warnings: Warnings,
}

#[derive(Clone, Debug, Serialize)]
pub struct PartitionLag {
    pub topic: String,
    pub partition: i32,
    /// The committed offset, or a share group's start offset.
    pub offset: Option<i64>,
    pub end_offset: Option<i64>,
    /// Before a consumer group's first commit, it counts from where the member has started, or from the start of the log.
    pub lag: Option<i64>,
}

/// The lag of consumer groups, with requests batched per broker. An unknown group has no partitions.
pub async fn lags(cluster: &Cluster, groups: &[String]) -> Result<BTreeMap<String, Result<Lag>>> {
    let coordinators = retry(|| cluster.coordinators(groups)).await?;
    let mut found: Vec<(&str, Result<Committed>)> = Vec::new();
    let mut by_address: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, coordinator) in &coordinators {
        match coordinator {
            Ok(broker) => by_address.entry(&broker.address).or_default().push(name),
            Err(error) => found.push((name, Err(error.clone()))),
        }
    }
    let mut calls = Vec::new();
    for (address, names) in &by_address {
        calls.push(committed::read(cluster, address, CONSUMER, names));
    }
    for (mut results, names) in join_all(calls).await.into_iter().zip(by_address.values()) {
        found.extend(names.iter().map(|name| (*name, results.take(name))));
    }
    let readable: Vec<_> = found.iter().flat_map(|(_, committed)| committed).collect();
    let ends = EndOffsets::read(cluster, &readable, &[]).await?;
    let lags = found.into_iter().map(|(name, committed)| {
        (
            name.to_owned(),
            committed.map(|offsets| ends.lag(CONSUMER, &offsets, None)),
        )
    });
    Ok(lags.collect())
}

/// Where members have started before their first commit, by group.
pub(crate) type Started = BTreeMap<String, StartOffsets>;

pub(super) struct EndOffsets {
    ends: Offsets,
    /// Only of partitions in which a group has no offset.
    starts: Offsets,
}

impl EndOffsets {
    /// Reads each partition once, however many groups use it. Does not wait again for the `unreachable` brokers.
    pub async fn read(
        cluster: &Cluster,
        groups: &[&Committed],
        unreachable: &[i32],
    ) -> Result<EndOffsets> {
        let mut used: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
        let mut uncommitted = BTreeSet::new();
        for (topic, offsets) in groups.iter().copied().flatten() {
            used.entry(topic).or_default().extend(offsets.keys());
            for (number, offset) in offsets {
                uncommitted.extend(offset.is_none().then(|| (topic.clone(), *number)));
            }
        }
        let topics = Vec::from_iter(used.keys().copied());
        let metadata = cluster.metadata_of(&topics).await?;
        let mut partitions = Vec::new();
        for (topic, numbers) in used {
            partitions.extend(numbers.into_iter().map(|number| (topic.to_owned(), number)));
        }
        partitions.retain(|(topic, number)| {
            !metadata
                .leader(topic, *number)
                .is_ok_and(|leader| unreachable.contains(&leader.id))
        });
        let mut unstarted = partitions.clone();
        unstarted.retain(|partition| uncommitted.contains(partition));
        let (ends, starts) = tokio::join!(
            offsets::list(cluster, &metadata, &partitions, Position::End),
            offsets::list(cluster, &metadata, &unstarted, Position::Start),
        );
        Ok(EndOffsets { ends, starts })
    }

    /// `kind` is the group's type.
    pub fn lag(&self, kind: &str, committed: &Committed, started: Option<&StartOffsets>) -> Lag {
        let mut result = Lag::default();
        for (topic, offsets) in committed {
            for (&partition, &offset) in offsets {
                let key = (topic.clone(), partition);
                let end_offset = match self.ends.get(&key) {
                    // Offsets outlive a deleted topic for a while.
                    Some(Err(error)) if error.kind == ErrorKind::NotFound => continue,
                    end => end.and_then(|end| result.warnings.keep(end.clone())),
                };
                let start = self.starts.get(&key).filter(|_| kind != SHARE);
                let started = started.and_then(|topics| topics.get(topic)?.get(&partition));
                let next = offset.or_else(|| {
                    let start = result.warnings.keep(start?.clone())?;
                    Some(started.map_or(start, |started| start.max(*started)))
                });
                let lag = end_offset
                    .zip(next)
                    .map(|(end, offset)| end.saturating_sub(offset).max(0));
                result.partitions.push(PartitionLag {
                    topic: key.0,
                    partition,
                    offset,
                    end_offset,
                    lag,
                });
            }
        }
        let lags = result
            .partitions
            .iter()
            .filter(|p| p.offset.is_some() || kind != SHARE)
            .map(|p| p.lag);
        result.total = lags
            .reduce(|sum, lag| Some(sum?.saturating_add(lag?)))
            .flatten();
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Error;

    /// Each partition is an offset and an end offset. Logs start at 4.
    fn lag(kind: &str, partitions: &[(Option<i64>, Result<i64>)]) -> Lag {
        let numbered = || (0..).zip(partitions.iter().cloned());
        let ends = numbered().map(|(number, (_, end))| (("t".into(), number), end));
        let offsets = numbered().map(|(number, (offset, _))| (number, offset));
        let starts = numbered().map(|(number, _)| (("t".into(), number), Ok(4)));
        let (ends, starts) = (ends.collect(), starts.collect());
        EndOffsets { ends, starts }.lag(kind, &[("t".into(), offsets.collect())].into(), None)
    }

    #[test]
    fn the_total_covers_existing_partitions() {
        let deleted = Err(Error::not_found("deleted"));
        let partitions = [
            (Some(2), Ok(9)),
            (Some(50), Ok(9)),
            (None, Ok(9)),
            (Some(1), deleted),
        ];
        assert_eq!(lag(CONSUMER, &partitions).total, Some(12));
        assert_eq!(lag(SHARE, &partitions).total, Some(7));
        assert_eq!(lag(SHARE, &[(None, Ok(9))]).total, None);
    }

    #[test]
    fn an_unknown_end_offset_never_lowers_the_total() {
        let lag = lag(
            CONSUMER,
            &[(Some(2), Ok(9)), (Some(2), Err(Error::unavailable("down")))],
        );
        assert_eq!((lag.total, lag.partitions[0].lag), (None, Some(7)));
        assert_eq!(*lag.warnings, ["down"]);
    }

    #[test]
    fn before_the_first_commit_lag_counts_from_where_the_member_started() {
        let at = |offset| Offsets::from([(("t".to_owned(), 0), Ok(offset))]);
        let (ends, starts) = (at(9), at(4));
        let log = EndOffsets { ends, starts };
        for (offset, started, expected) in [(None, 7, 2), (None, 1, 5), (Some(5), 7, 4)] {
            let committed = Committed::from([("t".to_owned(), BTreeMap::from([(0, offset)]))]);
            let started = StartOffsets::from([("t".to_owned(), BTreeMap::from([(0, started)]))]);
            let lag = log.lag(CONSUMER, &committed, Some(&started));
            assert_eq!(lag.total, Some(expected), "{offset:?}, {started:?}");
        }
    }
}
