//! Appends the batches of one produce request. Hot path.
//!
//! [`Appender::enqueue`] checks a batch and adds it to the commands for its replication group. [`Appender::submit`]
//! fixes their order in the logs, and [`Submitted::wait`] waits until they are durable and visible.

mod completion;
mod copies;
mod first_batches;
mod lost_sequences;
mod sequence_gaps;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use ottla_log::StoreError;
use ottla_proto::ids::{GroupId, PartitionId};
use ottla_proto::limits::BATCH_OVERHEAD_BYTES;
use ottla_proto::metadata::OTTLA_VERSION;
use ottla_raft::{AppendError, AppendOrder, Command, Group, Partition};
use ottla_wire::batch::{BatchError, Rejection};
use tokio::sync::OwnedSemaphorePermit;

use self::completion::Proposal;
pub use self::completion::{Completed, Enqueued, Submitted};
use self::copies::copies_beyond_majority;
pub use self::first_batches::{BatchIdentity, FirstBatches};
pub use self::sequence_gaps::SequenceGaps;
use super::inspection::{Accepted, ReadError};
use super::topics::{Replica, ServedTopic, Topics, Unavailable};
use super::transactions::{Guard, guard_append};
use crate::metadata::Metadata;

/// What applies to all batches of a request.
pub struct Options {
    /// The size of the buffer that the batches are slices of.
    pub frame_bytes: usize,
    /// Recompression may not make a batch larger than this.
    pub max_batch_bytes: usize,
    /// Whether `min.insync.replicas` applies.
    pub acks_all: bool,
    pub allows_zstd: bool,
    /// How many invalid records the errors of all batches may list.
    pub max_record_errors: usize,
}

/// One partition's part of a request.
pub struct Batch {
    pub records: Bytes,
    /// Set if the producer is idempotent.
    pub identity: Option<BatchIdentity>,
    /// Set if the batch is transactional: its guard, and the partition on which that was read.
    pub transaction: Option<(PartitionId, Guard)>,
}

/// Why a batch is not acknowledged.
pub enum Error {
    Unavailable(Unavailable),
    NotEnoughReplicas,
    /// The topic is a mirror of this link.
    Mirrored(String),
    /// Validation found the batch or some of its records invalid.
    Rejected(Rejection),
    /// Too many large batches wait for validation.
    Busy,
    Recompression {
        codec: &'static str,
        error: BatchError,
    },
    Batch(BatchError),
    Store(StoreError),
    Append(AppendError),
    /// The batch may still be appended.
    TimedOut,
}

const NOT_LEADER: Error = Error::Unavailable(Unavailable::NotLeader);

/// Commands of one request for one group.
struct GroupAppend {
    group: Arc<Group>,
    /// In which all of them are to be written.
    order: AppendOrder,
    commands: Vec<Command>,
    bytes: usize,
    /// Replicas that have to have them, where that is more than a majority; else 0.
    copies: usize,
}

impl GroupAppend {
    /// Copies the records out of a frame of which much else would be kept with them.
    fn copy(&mut self) {
        for command in &mut self.commands {
            if let Command::Append { body, .. } = command {
                *body = Bytes::copy_from_slice(body);
            }
        }
    }

    /// What it holds in memory while it waits: its records and what stands around them.
    fn held_bytes(&self) -> usize {
        self.bytes + self.commands.len() * BATCH_OVERHEAD_BYTES
    }
}

/// Collects the batches of one request, by replication group.
pub struct Appender<'a> {
    topics: &'a Topics,
    metadata: &'a Metadata,
    /// Those of the request's connection.
    first_batches: &'a FirstBatches,
    options: Options,
    open: HashMap<GroupId, GroupAppend>,
    proposals: Vec<Proposal>,
    /// Calls of `propose` so far. A request needs more than one only if it exhausts the recompression quota.
    round: usize,
    /// The quota that the recompressed batches in `open` hold.
    quota: Vec<OwnedSemaphorePermit>,
    record_errors: usize,
}

impl<'a> Appender<'a> {
    pub fn new(
        topics: &'a Topics,
        metadata: &'a Metadata,
        first_batches: &'a FirstBatches,
        options: Options,
    ) -> Self {
        Appender {
            topics,
            metadata,
            first_batches,
            options,
            open: HashMap::new(),
            proposals: Vec::new(),
            round: 0,
            quota: Vec::new(),
            record_errors: 0,
        }
    }

    /// Whether any [`Error::Rejected`] has listed invalid records.
    pub fn has_record_errors(&self) -> bool {
        self.record_errors > 0
    }

    /// Checks a batch for a replica of `topic`. After an error, nothing of the batch is written.
    pub async fn enqueue(
        &mut self,
        topic: &ServedTopic,
        replica: &Replica,
        batch: Batch,
    ) -> Result<Enqueued, Error> {
        let Replica {
            group, partition, ..
        } = replica;
        if let Some(link) = topic.mirroring_link(replica).map_err(Error::Unavailable)? {
            // Only the leader is sure to have seen a promotion.
            replica.terms().map_err(Error::Unavailable)?;
            return Err(Error::Mirrored(link.to_owned()));
        }
        let forget_producer = match topic.is_recovered {
            true => lost_sequences::forget_producer(self.metadata, replica, &batch.records)
                .await
                .map_err(Error::Store)?,
            false => None,
        };
        let order = self
            .append_order(replica, &batch, forget_producer.is_some())
            .await?;
        let min_insync = topic.config.min_insync_replicas;
        let copies = match self.options.acks_all && min_insync > 1 {
            true => copies_beyond_majority(self.metadata, replica, min_insync)
                .ok_or(Error::NotEnoughReplicas)?,
            false => 0,
        };
        let mut accepted = self.validate(topic, batch.records).await?;
        self.recompress(topic, &mut accepted).await?;
        let mut checked = accepted.into_command(partition.id).map_err(Error::Batch)?;
        if let Some((_, guard)) = batch.transaction {
            guard_append(&mut checked.command, guard);
        }
        group.admit(checked.bytes).map_err(Error::Store)?;
        let store_producers = admit_producer(self.metadata, group, partition, batch.identity)
            .map_err(Error::Append)?;

        let append = self.open.entry(group.id).or_insert_with(|| GroupAppend {
            group: group.clone(),
            order,
            commands: Vec::new(),
            bytes: 0,
            copies: 0,
        });
        append.commands.extend(store_producers);
        append.commands.extend(forget_producer);
        append.commands.push(checked.command);
        append.bytes += checked.bytes;
        append.copies = append.copies.max(copies);
        if let Some(identity) = batch.identity.filter(BatchIdentity::is_first) {
            self.first_batches.place(identity, append.order);
        }
        Ok(Enqueued {
            proposal: (self.round, group.id),
            position: append.commands.len() - 1,
            topic_id: topic.topic.id,
            partition: partition.clone(),
            counts: topic.counts.clone(),
            bytes: checked.bytes,
            records: checked.records,
            log_append_time_ms: checked.log_append_time_ms,
            needs_copies: copies > 0,
        })
    }

    /// Once this returns, no later request can overtake the enqueued batches.
    pub async fn submit(mut self) -> Submitted {
        self.propose().await;
        Submitted {
            proposals: self.proposals,
            metadata: self.metadata.clone(),
        }
    }

    /// The group's order in which the batch must be written. A producer that the partition is about to forget
    /// counts as unknown, so that the batch overtakes no earlier one.
    async fn append_order(
        &self,
        replica: &Replica,
        batch: &Batch,
        forgets_producer: bool,
    ) -> Result<AppendOrder, Error> {
        let Replica {
            group, partition, ..
        } = replica;
        let mut terms = replica.terms();
        // After a refusal, the batches that a producer without idempotence has in flight would overtake this one.
        if terms.is_err() {
            group.wait_for_lease().await;
            terms = replica.terms();
        }
        let (current, _) = terms.map_err(Error::Unavailable)?;
        if group.is_deleted(partition.id) {
            return Err(NOT_LEADER);
        }
        // The partition was moved or recreated during the verification.
        if matches!(batch.transaction, Some((id, _)) if id != partition.id) {
            return Err(NOT_LEADER);
        }
        let open = self.open.get(&group.id);
        let order = open.map_or_else(|| group.append_order(current), |open| open.order);
        if let Some(identity) = batch.identity.filter(|identity| !identity.is_first()) {
            let is_known = group.knows_producer(partition, identity.producer_id);
            let is_known = is_known.await.map_err(Error::Store)?;
            // The producer's first batch may have been appended and acknowledged during that read.
            let knows = || {
                !forgets_producer && (is_known || partition.knows_producer(identity.producer_id))
            };
            if !self.first_batches.admit(identity, order, knows) {
                return Err(NOT_LEADER);
            }
        }
        Ok(order)
    }

    async fn validate(&mut self, topic: &ServedTopic, records: Bytes) -> Result<Accepted, Error> {
        let validated = self.topics.inspector.validate(
            &topic.config,
            records,
            self.options.frame_bytes,
            self.options.allows_zstd,
            self.options.max_record_errors - self.record_errors,
            self.topics.now_ms(),
        );
        let max_bytes = topic.max_decompressed_message_bytes;
        let validated = (validated.await).and_then(|batch| batch.with_records_up_to(max_bytes));
        validated.map_err(|error| match error {
            ReadError::Rejected(rejection) => {
                self.record_errors += rejection.records.listed.len();
                Error::Rejected(rejection)
            }
            ReadError::Busy => Error::Busy,
        })
    }

    /// Gives a batch the topic's codec, if it needs that. The result can be far larger than the request, so it takes
    /// quota; a request releases what it holds before it waits for more.
    async fn recompress(
        &mut self,
        topic: &ServedTopic,
        accepted: &mut Accepted,
    ) -> Result<(), Error> {
        let Some(target) = accepted.recompression(topic.compression) else {
            return Ok(());
        };
        let inspector = &self.topics.inspector;
        let max_bytes = (topic.config.max_message_bytes as usize).min(self.options.max_batch_bytes);
        let quota = match inspector.try_quota(accepted, max_bytes) {
            Some(quota) => quota,
            None => {
                self.propose().await;
                inspector.quota(accepted, max_bytes).await
            }
        };
        let codec = target.codec.name();
        let recompressed = inspector.recompress(accepted, target, max_bytes).await;
        recompressed.map_err(|error| Error::Recompression { codec, error })?;
        self.quota.push(quota);
        Ok(())
    }

    /// Waits for memory in the append queue, and passes the open commands to their groups.
    async fn propose(&mut self) {
        let accepted_bytes: usize = self.open.values().map(|append| append.bytes).sum();
        let frame_bytes = self.options.frame_bytes;
        let keeps_much_else = accepted_bytes < frame_bytes - frame_bytes / 8;
        for (id, mut append) in std::mem::take(&mut self.open) {
            if keeps_much_else {
                append.copy();
            }
            let permit = self.topics.groups().reserve(append.held_bytes()).await;
            let (group, copies) = (append.group, append.copies);
            let ticket =
                group.append_in_order(append.order, append.commands, append.bytes, Some(permit));
            self.proposals.push(Proposal {
                key: (self.round, id),
                group,
                ticket,
                copies,
            });
        }
        self.round += 1;
        self.quota.clear();
    }
}

/// From `ottla.version` 1 on, returns the command that lifts the limits on a partition's producers, if they still apply.
/// Being in the log, it takes effect at the same entry on every replica.
fn admit_producer(
    metadata: &Metadata,
    group: &Group,
    partition: &Partition,
    identity: Option<BatchIdentity>,
) -> Result<Option<Command>, AppendError> {
    let Some(identity) = identity.filter(|_| !partition.stores_producers()) else {
        return Ok(None);
    };
    match metadata.current().feature(OTTLA_VERSION) {
        ..=0 => group
            .admit_producer(partition, identity.producer_id)
            .map(|()| None),
        _ => Ok(Some(Command::StoreProducers {
            partition: partition.id,
        })),
    }
}
