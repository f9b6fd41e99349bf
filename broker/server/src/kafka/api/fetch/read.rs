//! Reads the partitions of a fetch. Reads from disk share one memory quota; when it is short, a response has fewer
//! records, or none. Only the leader reports an offset beyond the log's end as out of range: see [`offset_error`].

use std::ops::Range;

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use ottla_log::StoreError;
use ottla_node::base::memory_quota::FetchRoom;
use ottla_node::partitions::remote::ColdRead;
use ottla_node::partitions::topics::Replica;
use ottla_proto::limits::FETCH_READ_BYTES;
use ottla_wire::fetch;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::Fetch;
use super::committed::{Lookup, list_aborted};
use crate::kafka::api::errors::{Refusal, negative_size};
use crate::kafka::api::fetch_role::{Role, Roles, offset_error, other_leader};
use crate::kafka::api::fetch_sessions::{Position, Wanted};

/// One partition of a response.
pub(super) struct Answer {
    pub at: Position,
    pub wanted: Wanted,
    pub partition: fetch::Partition,
}

/// The reads from disk of one fetch.
#[derive(Default)]
struct ColdReads {
    reads: Vec<ColdRead>,
    /// The index of each read's answer.
    answers: Vec<usize>,
    /// What they may read together.
    bytes: usize,
    /// What the request allows the first batch. It can exceed `bytes`, so that a short quota stops no consumer.
    first_batch_bytes: usize,
}

impl Fetch<'_> {
    /// Reads up to each partition's limit, and up to `max_bytes` in total. The first batch of the first partition that
    /// has one is returned whatever its size (KIP-74). As in Kafka, a negative limit fails the first read under it.
    pub(super) async fn read(
        &self,
        max_bytes: usize,
        mut is_negative: bool,
    ) -> (Vec<Answer>, Option<OwnedSemaphorePermit>) {
        let mut answers = self.changed();
        let mut left = max_bytes;
        let max_on_disk = self.services.fetch_room.fetch_bytes();
        let mut none_yet = true;
        let (mut cold, mut lookups) = (ColdReads::default(), Vec::new());
        for (i, answer) in answers.iter_mut().enumerate() {
            let (offset, limit) = (answer.wanted.offset, answer.wanted.max_bytes());
            let (partition, budget) = (&mut answer.partition, limit.min(left));
            let Some(end) = self.readable_end(offset, partition) else {
                continue;
            };
            if std::mem::take(&mut is_negative) || answer.wanted.has_negative_limit() {
                partition.error_code = negative_size().code;
                continue;
            }
            // A partition without a budget can still get what the reads from disk leave of theirs.
            if budget == 0 && !none_yet && (limit == 0 || cold.reads.is_empty()) {
                continue;
            }
            let replica = self.replica(answer.at.topic, partition.index);
            let replica = replica.expect("the partition has no error");
            match replica.is_readable(offset) {
                Ok(true) => {}
                // A later response has these records.
                Ok(false) => continue,
                Err(error) => {
                    partition.error_code = Refusal::from(error).code;
                    continue;
                }
            }
            if self.read_committed {
                lookups.push(Lookup::before_read(i, replica));
            }
            let first_batch_bytes = if none_yet { usize::MAX } else { budget };
            let cached = (first_batch_bytes > 0)
                .then(|| replica.partition.read_cached(offset, end, budget))
                .flatten();
            if let Some(records) = cached {
                partition.records = fitting(records, first_batch_bytes);
                left = left.saturating_sub(size(&partition.records));
                none_yet &= partition.records.is_empty();
                continue;
            }
            if cold.reads.is_empty() {
                cold.first_batch_bytes = first_batch_bytes;
            }
            let reserved = budget.min(FETCH_READ_BYTES).min(max_on_disk - cold.bytes);
            (left, cold.bytes, none_yet) = (left - reserved, cold.bytes + reserved, false);
            cold.answers.push(i);
            cold.reads.push(ColdRead {
                replica: replica.clone(),
                offsets: offset..end,
                max_bytes: limit.min(FETCH_READ_BYTES),
            });
        }
        let mut permit = None;
        if !cold.reads.is_empty() {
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
        let bounds = replica.partition.visible_bounds();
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
    pub(super) fn readable_end(&self, offset: i64, partition: &fetch::Partition) -> Option<i64> {
        let end = match self.read_committed {
            true => partition.last_stable_offset,
            false => partition.high_watermark,
        };
        let is_served = partition.error_code == 0 && partition.preferred_read_replica < 0;
        (is_served && offset < end).then_some(end)
    }

    /// Reads from disk as much as the quota allows. What a partition does not use is left to the next ones. Returns the
    /// part of the quota that the records hold.
    async fn read_disk(
        &self,
        cold: ColdReads,
        answers: &mut [Answer],
    ) -> Option<OwnedSemaphorePermit> {
        let room = &self.services.fetch_room;
        let mut permit = room.reserve(cold.bytes.max(1), self.deadline).await?;
        let (mut left, mut held, mut next) = (permit.num_permits(), 0, 0);
        while left > 0 && next < cold.reads.len() {
            for result in ColdRead::some_of(&cold.reads[next..], left).await {
                let (read, answer) = (&cold.reads[next], cold.answers[next]);
                let partition = &mut answers[answer].partition;
                next += 1;
                let records = result.unwrap_or_else(|error| {
                    partition.error_code = Refusal::from(error).code;
                    Vec::new()
                });
                // A batch that is discarded counts too, so that a fetch reads few of them.
                let (bytes, budget) = (size(&records), read.max_bytes.min(left));
                left = left.saturating_sub(bytes);
                if bytes > budget && (held > 0 || bytes > cold.first_batch_bytes) {
                    continue;
                }
                if bytes <= permit.num_permits() {
                    (partition.records, held) = (records, held + bytes);
                    continue;
                }
                drop(permit);
                let offsets = read.offsets.clone();
                let charged = charge_batch(room, &read.replica, offsets, records, self.deadline);
                let charged = charged.await.unwrap_or_else(|error| {
                    partition.error_code = Refusal::from(error).code;
                    None
                });
                let (records, permit) = charged?;
                partition.records = records;
                return Some(permit);
            }
        }
        permit.split(held)
    }
}

/// Takes quota for the first batch of `offsets`, which was larger than its reservation. The caller must hold no quota. If
/// there is none now, the batch is dropped and read again after a wait in line, so that smaller reads cannot starve it.
pub(in crate::kafka::api) async fn charge_batch(
    room: &FetchRoom,
    replica: &Replica,
    offsets: Range<i64>,
    batch: Vec<Bytes>,
    deadline: Instant,
) -> Result<Option<(Vec<Bytes>, OwnedSemaphorePermit)>, StoreError> {
    let bytes = size(&batch);
    if let Some(permit) = room.try_charge(bytes) {
        return Ok(Some((batch, permit)));
    }
    drop(batch);
    let Some(permit) = room.reserve_whole(bytes, deadline).await else {
        return Ok(None);
    };
    let again = replica.read_cold(offsets.start, offsets.end, 1).await?;
    Ok((size(&again) <= bytes).then_some((again, permit)))
}

pub(super) fn size(records: &[Bytes]) -> usize {
    records.iter().map(Bytes::len).sum()
}

/// A read returns its first batch whatever the size.
fn fitting(records: Vec<Bytes>, max_bytes: usize) -> Vec<Bytes> {
    if size(&records) > max_bytes {
        Vec::new()
    } else {
        records
    }
}
