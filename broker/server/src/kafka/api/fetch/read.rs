//! Reads the partitions of a fetch. Reads from disk share one memory quota; when it is short, a response has fewer
//! records, or none. Only the leader reports an offset beyond the log's end as out of range: see [`offset_error`].

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use kafka_protocol::error::ResponseError;
use ottla_log::StoreError;
use ottla_node::partitions::topics::Replica;
use ottla_proto::limits::{COLD_READS_PER_FETCH, FETCH_READ_BYTES};
use ottla_wire::fetch;
use tokio::sync::OwnedSemaphorePermit;

use super::Fetch;
use super::committed::{Lookup, list_aborted};
use crate::kafka::api::errors::Refusal;
use crate::kafka::api::fetch_role::{Role, Roles, offset_error, other_leader};
use crate::kafka::api::fetch_sessions::{Position, Wanted};

/// One partition of a response.
pub(super) struct Answer {
    pub at: Position,
    pub wanted: Wanted,
    pub partition: fetch::Partition,
}

/// A read that has to go to the disk.
struct Cold {
    /// The index of its answer.
    answer: usize,
    replica: Replica,
    offset: i64,
    end: i64,
    budget: usize,
}

impl Cold {
    async fn read(self) -> (usize, usize, Result<Vec<Bytes>, StoreError>) {
        let result = self
            .replica
            .read_cold(self.offset, self.end, self.budget)
            .await;
        (self.answer, self.budget, result)
    }
}

impl Fetch<'_> {
    /// Reads up to each partition's limit, and up to `max_bytes` in total. The first batch of the first partition that
    /// has one is returned whatever its size (KIP-74).
    pub(super) async fn read(
        &self,
        max_bytes: usize,
    ) -> (Vec<Answer>, Option<OwnedSemaphorePermit>) {
        let mut answers = self.changed();
        let mut left = max_bytes;
        let mut left_on_disk = self.services.fetch_room.fetch_bytes();
        let mut none_yet = true;
        let (mut cold, mut lookups) = (Vec::new(), Vec::new());
        for (i, answer) in answers.iter_mut().enumerate() {
            let (offset, budget) = (answer.wanted.offset, answer.wanted.max_bytes().min(left));
            let partition = &mut answer.partition;
            let Some(end) = self.readable_end(offset, partition) else {
                continue;
            };
            if budget == 0 && !none_yet {
                continue;
            }
            let replica = self.replica(answer.at.topic, partition.index);
            let replica = replica.expect("the partition has no error");
            if self.read_committed {
                lookups.push(Lookup::before_read(i, replica));
            }
            match replica.partition.read_cached(offset, end, budget) {
                Some(records) => partition.records = fitting(records, budget, none_yet),
                None if left_on_disk == 0 => {}
                None => {
                    let budget = budget.min(FETCH_READ_BYTES).min(left_on_disk);
                    left = left.saturating_sub(budget);
                    left_on_disk -= budget;
                    cold.push(Cold {
                        answer: i,
                        replica: replica.clone(),
                        offset,
                        end,
                        budget,
                    });
                }
            }
            let bytes = size(&partition.records);
            left = left.saturating_sub(bytes);
            none_yet &= bytes == 0 && cold.is_empty();
        }
        let mut permit = None;
        if !cold.is_empty() {
            permit = self.read_disk(cold, &mut answers).await;
        }
        list_aborted(&self.services.fetch_room, lookups, &mut answers).await;
        (answers, permit)
    }

    /// The partitions that have data or a change to report, without records, in the order in which they are read.
    fn changed(&self) -> Vec<Answer> {
        let mut roles = self.roles();
        let mut answers = Vec::new();
        for (at, index, wanted) in self.set.partitions() {
            let partition = self.describe(&mut roles, at, index, wanted);
            let partition = partition.unwrap_or_else(|refusal| fetch::Partition {
                index,
                error_code: refusal.code,
                ..Default::default()
            });
            if wanted.must_send(&partition)
                || self.readable_end(wanted.offset, &partition).is_some()
            {
                answers.push(Answer {
                    at,
                    wanted: *wanted,
                    partition,
                });
            }
        }
        answers.sort_unstable_by_key(|answer| answer.wanted.turn);
        answers
    }

    /// The response for a partition, without records.
    fn describe(
        &self,
        roles: &mut Roles,
        at: Position,
        index: i32,
        wanted: &Wanted,
    ) -> Result<fetch::Partition, Refusal> {
        let replica = self.replica(at.topic, index)?;
        let role = roles.of(replica, index, wanted.leader_epoch)?;
        let bounds = replica.partition.bounds();
        let mut partition = fetch::Partition {
            index,
            high_watermark: bounds.high_watermark,
            // The two are not read atomically.
            last_stable_offset: replica.last_stable_offset().min(bounds.high_watermark),
            log_start_offset: bounds.log_start_offset,
            ..Default::default()
        };
        if let Some(error) = offset_error(role, replica, wanted.offset, bounds) {
            // Older librdkafka clients leave their preferred replica only when they are given another one.
            if error == ResponseError::NotLeaderOrFollower
                && let Some(leader) = other_leader(replica)
            {
                return Ok(fetch::Partition {
                    index,
                    preferred_read_replica: leader,
                    ..Default::default()
                });
            }
            partition.error_code = match replica.partition.with_state(|s| s.removed) {
                true => ResponseError::UnknownTopicOrPartition.code(),
                false => error.code(),
            };
        } else if let Role::Pointer(elsewhere) = role {
            partition.preferred_read_replica = elsewhere;
        } else if self.read_committed {
            partition.aborted_transactions = Some(Vec::new());
        }
        Ok(partition)
    }

    /// The offset at which a read from `offset` must stop. `None` if there is nothing to read.
    fn readable_end(&self, offset: i64, partition: &fetch::Partition) -> Option<i64> {
        let end = match self.read_committed {
            true => partition.last_stable_offset,
            false => partition.high_watermark,
        };
        let is_served = partition.error_code == 0 && partition.preferred_read_replica < 0;
        (is_served && offset < end).then_some(end)
    }

    /// Reads from disk as much as the quota allows. Returns the part of the quota that the records hold.
    async fn read_disk(
        &self,
        mut cold: Vec<Cold>,
        answers: &mut [Answer],
    ) -> Option<OwnedSemaphorePermit> {
        let room = &self.services.fetch_room;
        let wanted: usize = cold.iter().map(|c| c.budget.max(1)).sum();
        let mut permit = room.reserve(wanted, self.deadline).await?;
        let mut left = permit.num_permits();
        cold.retain_mut(|c| {
            let is_read = left > 0;
            c.budget = c.budget.min(left);
            left -= c.budget.max(1).min(left);
            is_read
        });
        let first = cold.first()?.answer;
        let mut done =
            stream::iter(cold.into_iter().map(Cold::read)).buffered(COLD_READS_PER_FETCH);
        let mut bytes = 0;
        while let Some((i, budget, result)) = done.next().await {
            let partition = &mut answers[i].partition;
            match result {
                Ok(records) => partition.records = fitting(records, budget, i == first),
                Err(error) => partition.error_code = Refusal::from(error).code,
            }
            bytes += size(&partition.records);
        }
        let spare = permit.num_permits().saturating_sub(bytes);
        drop(permit.split(spare));
        if bytes > permit.num_permits() {
            // A batch that is larger than what was asked for.
            match room.try_charge(bytes - permit.num_permits()) {
                Some(more) => permit.merge(more),
                None => {
                    answers.iter_mut().for_each(|a| a.partition.records.clear());
                    return None;
                }
            }
        }
        Some(permit)
    }
}

pub(super) fn size(records: &[Bytes]) -> usize {
    records.iter().map(Bytes::len).sum()
}

/// A single batch that exceeds the budget goes out only where nothing else has.
fn fitting(records: Vec<Bytes>, budget: usize, whatever_size: bool) -> Vec<Bytes> {
    if size(&records) > budget && !whatever_size {
        Vec::new()
    } else {
        records
    }
}
