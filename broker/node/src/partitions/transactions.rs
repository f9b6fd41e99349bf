//! Transactions as one partition sees them.

use ottla_log::StoreError;
use ottla_proto::ids::PartitionId;
use ottla_proto::limits::LATE_TRANSACTION_GRACE_MS;
pub use ottla_raft::Guard;
use ottla_raft::{AppendError, Command, TransactionMeta};
use ottla_wire::batch::{BatchHeader, end_txn_marker};

use crate::base::append::{Checked, append_command};
use crate::partitions::topics::Replica;

/// The end of a producer's transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub committed: bool,
    pub coordinator_epoch: i32,
    /// KIP-890 v2: `producer_epoch` is above the epoch of the transaction's records.
    pub bumps_epoch: bool,
}

impl Replica {
    /// Read it before the transaction is verified with its coordinator, and pass it to [`guard_append`].
    pub async fn transaction_guard(
        &self,
        producer_id: i64,
        producer_epoch: i16,
    ) -> Result<Guard, AppendError> {
        self.terms().map_err(|_| AppendError::NotLeader)?;
        Ok(self
            .partition
            .transaction_guard(producer_id, producer_epoch))
    }

    /// It is not above a high watermark that is read afterwards.
    pub fn last_stable_offset(&self) -> i64 {
        self.partition.last_stable_offset()
    }

    /// Offsets between the last stable offset and the high watermark.
    pub fn last_stable_offset_lag(&self) -> i64 {
        let stable = self.last_stable_offset();
        (self.partition.bounds().high_watermark - stable).max(0)
    }

    /// Whether a transaction has been open for longer than its coordinator would allow: it is hanging.
    pub fn has_late_transaction(&self, now_ms: i64, max_timeout_ms: i64) -> bool {
        let oldest = self.partition.with_state(|s| {
            s.own_transactions()
                .next()
                .and(s.transactions.oldest().copied())
        });
        let late_ms = max_timeout_ms.saturating_add(LATE_TRANSACTION_GRACE_MS);
        oldest.is_some_and(|open| now_ms.saturating_sub(open.started_ms) > late_ms)
    }

    /// The producer id and first offset of each aborted transaction that overlaps `from_offset..to_offset`, by first
    /// offset. Call it after the batches were read.
    pub async fn aborted_transactions(
        &self,
        from_offset: i64,
        to_offset: i64,
    ) -> Result<Vec<(i64, i64)>, StoreError> {
        let found = self.aborted_rows(from_offset, to_offset).await?.into_iter();
        Ok(found
            .map(|row| (row.producer_id, row.first_offset))
            .collect())
    }
}

fn transaction_of(command: &mut Command) -> Option<&mut TransactionMeta> {
    match command {
        Command::Append { meta, .. } => meta.transaction.as_mut(),
        _ => None,
    }
}

/// Has a client's transactional batch refused if its transaction ended after the guard was read.
pub fn guard_append(command: &mut Command, guard: Guard) {
    if let Some(TransactionMeta::Records(slot)) = transaction_of(command) {
        *slot = Some(guard);
    }
}

/// The command that appends a marker. It needs no admission: a full disk must not leave a transaction open.
pub fn marker_command(partition: PartitionId, marker: &Marker, now_ms: i64) -> Checked {
    let (id, epoch) = (marker.producer_id, marker.producer_epoch);
    let batch = end_txn_marker(
        id,
        epoch,
        marker.coordinator_epoch,
        marker.committed,
        now_ms,
    );
    let header = BatchHeader::parse(&batch).expect("it was just built");
    let mut checked = append_command(partition, &batch, &header);
    if let Some(TransactionMeta::Marker(meta)) = transaction_of(&mut checked.command) {
        meta.bumps_epoch = marker.bumps_epoch;
    }
    checked
}

/// For a coordinator's own batch or marker, which it has applied already: the partition tracks it and never refuses it.
pub fn exempt_from_checks(command: &mut Command) {
    match transaction_of(command) {
        Some(TransactionMeta::Marker(marker)) => marker.is_exempt = true,
        Some(records @ TransactionMeta::Records(_)) => {
            *records = TransactionMeta::CoordinatorRecords
        }
        _ => {}
    }
}
