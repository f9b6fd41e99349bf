//! Finds where a fetcher continues, and whether the source still has what the mirror has (KIP-320).

use std::collections::BTreeMap;

use kafka_protocol::messages::OffsetForLeaderEpochRequest;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ottla_client::Connection;
use ottla_raft::PartitionState;
use tokio::time::Instant;

use super::fetcher::{Fetcher, Key, Step};
use crate::links::source::{
    EARLIEST, LATEST, TIMEOUT, by_topic, check, offsets_request, topic_name,
};

const RIGHT: &str = "Describe on the topic";

/// The epoch of the last mirrored batch, unless there is none to compare.
fn last_epoch(state: &PartitionState) -> Option<i32> {
    let epoch = state.epoch_at(state.log_end_offset - 1);
    (state.first_offset() < state.log_end_offset && epoch >= 0).then_some(epoch)
}

/// The first offset that the source may lack, given its answer for the mirror's last epoch and its current epoch.
fn divergence(
    state: &PartitionState,
    asked: i32,
    (epoch, end): (i32, i64),
    current: i32,
) -> Option<i64> {
    let after = |epoch: i32| {
        let later = state.epochs.iter().find(|start| start.epoch > epoch);
        later.map_or(state.log_end_offset, |start| start.start_offset)
    };
    let shared_end = match end {
        // It knows no such epoch. Either it keeps none, or it was restored to an earlier time.
        ..0 if asked <= current || current < 0 => return None,
        ..0 => after(current),
        end => end.min(after(epoch)),
    };
    (shared_end < state.log_end_offset).then_some(shared_end)
}

impl Fetcher {
    fn due(&self, step: Step) -> Vec<Key> {
        let now = Instant::now();
        let due = self
            .entries
            .iter()
            .filter(|(_, e)| e.step == step && e.retry_at <= now);
        due.map(|(key, _)| *key).collect()
    }

    pub(super) async fn validate(&mut self, connection: &mut Connection) -> Result<(), String> {
        let (mut asked, mut partitions) = (BTreeMap::new(), Vec::new());
        for key in self.due(Step::Validate) {
            let entry = self.entry(key);
            let mirrored = entry.mirrored.clone();
            let known = mirrored
                .replica
                .partition
                .with_state(|s| (s.log_end_offset, last_epoch(s)));
            entry.end = known.0;
            let Some(epoch) = known.1 else {
                entry.step = Step::Fetch(entry.end);
                continue;
            };
            let partition = OffsetForLeaderPartition::default()
                .with_partition(key.1)
                .with_current_leader_epoch(entry.source_epoch)
                .with_leader_epoch(epoch);
            partitions.push((mirrored.topic.clone(), partition));
            asked.insert((mirrored.topic.to_string(), key.1), (key, epoch));
        }
        if asked.is_empty() {
            return Ok(());
        }
        let topics = by_topic(partitions).into_iter().map(|(name, partitions)| {
            let topic = OffsetForLeaderTopic::default().with_topic(topic_name(&name));
            topic.with_partitions(partitions)
        });
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id((-1).into())
            .with_topics(topics.collect());
        let response = connection.call(3..=3, &request, TIMEOUT).await;
        for topic in response.map_err(|error| error.to_string())?.topics {
            for answer in topic.partitions {
                let Some((key, epoch)) = asked.remove(&(topic.topic.to_string(), answer.partition))
                else {
                    continue;
                };
                if let Err(why) = check(answer.error_code, RIGHT) {
                    self.retry(key, &why);
                    continue;
                }
                let (entry, found) = (self.entry(key), (answer.leader_epoch, answer.end_offset));
                let partition = &entry.mirrored.replica.partition;
                // An append with an unknown outcome can have committed meanwhile.
                let compare = |s: &PartitionState| {
                    (s.log_end_offset == entry.end)
                        .then(|| divergence(s, epoch, found, entry.source_epoch))
                };
                match partition.with_state(compare) {
                    None => {}
                    Some(None) => entry.step = Step::Fetch(entry.end),
                    Some(Some(offset)) => self.suspect_divergence(key, offset),
                }
            }
        }
        asked
            .into_values()
            .for_each(|(key, _)| self.retry(key, "the source has not answered for it"));
        Ok(())
    }

    /// After OFFSET_OUT_OF_RANGE, the source's log either starts after the mirror's end or ends before it.
    pub(super) async fn locate(&mut self, connection: &mut Connection) -> Result<(), String> {
        for timestamp in [EARLIEST, LATEST] {
            let keys = self.due(Step::Locate);
            let entries = keys.iter().map(|key| &self.entries[key]);
            let partitions =
                entries.map(|e| (&*e.mirrored.topic, e.mirrored.index, e.source_epoch));
            if keys.is_empty() {
                break;
            }
            let request = offsets_request(partitions, timestamp);
            let response = connection.call(5..=9, &request, TIMEOUT).await;
            for topic in response.map_err(|error| error.to_string())?.topics {
                for answer in topic.partitions {
                    let key = self.key_of(&topic.name, answer.partition_index);
                    let Some(key) = key.filter(|key| self.entries[key].step == Step::Locate) else {
                        continue;
                    };
                    let end = self.entries[&key].end;
                    match check(answer.error_code, RIGHT).map(|()| answer.offset) {
                        Err(why) => self.retry(key, &why),
                        Ok(start) if timestamp == EARLIEST && start > end => {
                            self.entry(key).step = Step::Fetch(start)
                        }
                        Ok(last) if timestamp == LATEST && (0..end).contains(&last) => {
                            self.suspect_divergence(key, last)
                        }
                        Ok(_) => {}
                    }
                }
            }
        }
        for key in self.due(Step::Locate) {
            self.retry(
                key,
                "the source refuses the offset at which the mirror ends",
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ottla_raft::EpochStart;

    use super::*;

    #[test]
    fn a_source_has_diverged_where_it_lacks_an_epoch_or_its_end() {
        let start = |(epoch, start_offset)| EpochStart {
            epoch,
            start_offset,
        };
        let state = PartitionState {
            log_end_offset: 30,
            epochs: [(1, 0), (4, 20)].map(start).into(),
            ..PartitionState::new()
        };
        assert_eq!(last_epoch(&state), Some(4));
        for (answer, current, expected) in [
            ((4, 30), 9, None),
            ((4, 50), 4, None),
            ((4, 25), 9, Some(25)),
            ((1, 15), 9, Some(15)),
            ((1, 40), 9, Some(20)),
            ((-1, -1), 2, Some(20)),
            ((-1, -1), 4, None),
        ] {
            assert_eq!(
                divergence(&state, 4, answer, current),
                expected,
                "{answer:?}"
            );
        }
    }
}
