//! Transactions within one partition (KIP-98, KIP-890): which are open, and which batches and markers are accepted.
//!
//! Open transactions are part of the partition's state. Aborted ones are rows beside the batches
//! (`format/aborted_rows.rs`), because each replica compacts by itself.

use std::collections::BTreeMap;

use ottla_log::{BatchFacts, BatchKind};

use crate::model::command::{BatchMeta, Outcome, ProducerMeta};
use crate::model::producers::LastMarker;
use crate::model::state::{EntryContext, PartitionState};

/// What a batch means for its producer's transaction. Requires `ottla.version` 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionMeta {
    /// A client's records. Without a guard, the transaction was not verified.
    Records(Option<Guard>),
    /// A coordinator's own records. They have no sequence numbers and are never refused.
    CoordinatorRecords,
    Marker(MarkerMeta),
    /// A copied abort marker, with its row of the aborted index.
    CopiedAbort(AbortedTransaction),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkerMeta {
    pub committed: bool,
    pub coordinator_epoch: i32,
    /// KIP-890 v2: the marker's producer epoch is above that of the transaction's records.
    pub bumps_epoch: bool,
    /// A coordinator has checked it and applied it to its own state, so it is never refused.
    pub is_exempt: bool,
}

/// A partition as it was before a batch's transaction was verified with the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Guard {
    /// The producer has an open transaction here, in this epoch, so no verification is needed.
    pub is_ongoing: bool,
    /// Set by the caller for KIP-890 v2, where every transaction starts at sequence 0: a producer that the partition
    /// does not know cannot start elsewhere.
    pub is_v2: bool,
    /// A marker at or after this offset may have ended the transaction that was verified.
    pub(crate) high_watermark: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    pub first_offset: i64,
    /// Of its last batch.
    pub producer_epoch: i16,
    /// Time of the entry with its first batch.
    pub started_ms: i64,
}

/// One row of the aborted index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    pub producer_id: i64,
    pub first_offset: i64,
    pub marker_offset: i64,
    /// The last stable offset after the marker. No transaction that ends later begins before it.
    pub stable_offset: i64,
}

/// A partition's open transactions, and where its aborted ones end. Accepts any input, because the doctor uses it too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    open: BTreeMap<i64, OpenTransaction>,
    /// The producer of each open transaction, by first offset.
    by_offset: BTreeMap<i64, i64>,
    /// The offset after the last marker that aborted records; 0 if there was none.
    pub aborted_end: i64,
}

impl TransactionMeta {
    /// As far as a stored batch tells.
    pub fn of(facts: &BatchFacts) -> Option<TransactionMeta> {
        match facts.kind {
            BatchKind::Plain => None,
            BatchKind::Transactional if facts.base_sequence < 0 => {
                Some(TransactionMeta::CoordinatorRecords)
            }
            BatchKind::Transactional => Some(TransactionMeta::Records(None)),
            BatchKind::Marker {
                committed,
                coordinator_epoch,
            } => Some(TransactionMeta::Marker(MarkerMeta {
                committed,
                coordinator_epoch,
                bumps_epoch: false,
                is_exempt: false,
            })),
        }
    }
}

impl Transactions {
    pub fn get(&self, producer_id: i64) -> Option<&OpenTransaction> {
        self.open.get(&producer_id)
    }

    /// The open transactions, by producer id.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (i64, &OpenTransaction)> {
        self.open.iter().map(|(id, open)| (*id, open))
    }

    /// The open transaction that holds back the last stable offset.
    pub fn oldest(&self) -> Option<&OpenTransaction> {
        self.get(*self.by_offset.values().next()?)
    }

    pub(crate) fn is_ongoing(&self, producer_id: i64, producer_epoch: i16) -> bool {
        self.get(producer_id)
            .is_some_and(|open| open.producer_epoch == producer_epoch)
    }

    /// Opens a transaction, or continues the one that the producer has open.
    pub(crate) fn open(&mut self, producer_id: i64, new: OpenTransaction) {
        let open = self.open.entry(producer_id).or_insert_with(|| {
            self.by_offset.insert(new.first_offset, producer_id);
            new
        });
        open.producer_epoch = open.producer_epoch.max(new.producer_epoch);
    }

    pub(crate) fn forget_open(&mut self) {
        self.open.clear();
        self.by_offset.clear();
    }

    /// The row that an abort marker of this producer would get. `None` if it has no open transaction.
    pub(crate) fn abort_row(
        &self,
        producer_id: i64,
        marker_offset: i64,
    ) -> Option<AbortedTransaction> {
        let first_offset = self.get(producer_id)?.first_offset;
        let other = self.by_offset.keys().find(|first| **first != first_offset);
        Some(AbortedTransaction {
            producer_id,
            first_offset,
            marker_offset,
            stable_offset: other.copied().unwrap_or(marker_offset.saturating_add(1)),
        })
    }

    fn track(
        &mut self,
        (producer_id, producer_epoch): (i64, i16),
        transaction: &TransactionMeta,
        offset: i64,
        time_ms: i64,
    ) {
        let TransactionMeta::Marker(marker) = transaction else {
            let new = OpenTransaction {
                first_offset: offset,
                producer_epoch,
                started_ms: time_ms,
            };
            return self.open(producer_id, new);
        };
        if let Some(ended) = self.open.remove(&producer_id) {
            self.by_offset.remove(&ended.first_offset);
            if !marker.committed {
                self.aborted_end = self.aborted_end.max(offset.saturating_add(1));
            }
        }
    }

    /// Takes in a command's batch that was appended at `offset`.
    pub(crate) fn append(&mut self, meta: &BatchMeta, offset: i64, time_ms: i64) {
        if let (Some(producer), Some(transaction)) = (&meta.producer, &meta.transaction) {
            self.track((producer.id, producer.epoch), transaction, offset, time_ms);
        }
    }

    /// Takes in the next stored batch. Returns the row that it should have in the aborted index.
    pub fn replay(&mut self, facts: &BatchFacts) -> Option<AbortedTransaction> {
        let transaction = TransactionMeta::of(facts)?;
        let row = match transaction {
            TransactionMeta::Marker(marker) if !marker.committed => {
                self.abort_row(facts.producer_id, facts.base_offset)
            }
            _ => None,
        };
        let producer = (facts.producer_id, facts.producer_epoch);
        let (offset, time_ms) = (facts.base_offset, facts.max_timestamp_ms);
        self.track(producer, &transaction, offset, time_ms);
        row
    }
}

impl PartitionState {
    /// The first offset of the oldest open transaction, or the log end offset.
    pub fn last_stable_offset(&self) -> i64 {
        let first = self.transactions.by_offset.keys().next();
        first.map_or(self.log_end_offset, |f| self.log_start_offset.max(*f))
    }

    /// The row of the aborted index that this batch gets if it is appended next, at `offset`.
    pub fn aborted_by(&self, meta: &BatchMeta, offset: i64) -> Option<AbortedTransaction> {
        match meta.transaction? {
            TransactionMeta::Marker(marker) if !marker.committed => {
                self.transactions.abort_row(meta.producer?.id, offset)
            }
            TransactionMeta::CopiedAbort(row) => Some(row),
            _ => None,
        }
    }

    /// A producer with an open transaction does not expire.
    pub(super) fn expiration_ms(&self, producer_id: i64, context: &EntryContext) -> i64 {
        match self.transactions.get(producer_id) {
            Some(_) => i64::MAX,
            None => context.producer_expiration_ms,
        }
    }

    /// Why a producer's batch is not appended; `None` if it is.
    pub(super) fn check_producer(
        &self,
        producer: &ProducerMeta,
        transaction: Option<&TransactionMeta>,
        context: &EntryContext,
    ) -> Option<Outcome> {
        let (now_ms, expiration_ms) = (context.time_ms, self.expiration_ms(producer.id, context));
        let is_open = self.transactions.get(producer.id).is_some();
        let sequence = || self.producers.check(producer, now_ms, expiration_ms);
        let known = || self.producers.unexpired(producer.id, now_ms, expiration_ms);
        match transaction {
            None => sequence().or(is_open.then_some(Outcome::InvalidTransactionState)),
            Some(TransactionMeta::Records(guard)) => match sequence() {
                decided
                @ Some(Outcome::InvalidProducerEpoch { .. } | Outcome::Duplicate { .. }) => decided,
                _ if guard.is_some_and(|guard| self.is_overtaken(producer, &guard)) => {
                    Some(Outcome::InvalidTransactionState)
                }
                _ if guard.is_some_and(|guard| guard.is_v2) && known().is_none() => {
                    let expected = 0;
                    (producer.base_sequence != expected)
                        .then_some(Outcome::OutOfOrderSequence { expected })
                }
                // The batch makes the producers stored ones, which have no limit.
                Some(Outcome::TooManyProducers) => None,
                other => other,
            },
            Some(TransactionMeta::Marker(marker)) if !marker.is_exempt => {
                let state = known()?;
                // A v2 marker with the current epoch is a retry, or belongs to the transaction before the open one.
                // At the highest epoch it cannot be higher.
                let is_late = marker.bumps_epoch && is_open && state.epoch != i16::MAX;
                if producer.epoch < state.epoch || (producer.epoch == state.epoch && is_late) {
                    let current = state.epoch;
                    return Some(Outcome::InvalidProducerEpoch { current });
                }
                let current = state.last_marker?.coordinator_epoch;
                (marker.coordinator_epoch < current)
                    .then_some(Outcome::CoordinatorFenced { current })
            }
            Some(_) => None,
        }
    }

    /// Whether the transaction that a batch was verified for may have ended. A v2 marker does not count: it fences the
    /// transaction's epoch, and the next transaction's first batch often waits for it.
    fn is_overtaken(&self, producer: &ProducerMeta, guard: &Guard) -> bool {
        let marker = self.producers.get(producer.id).and_then(|s| s.last_marker);
        let is_new = |m: LastMarker| m.offset >= guard.high_watermark && !m.bumped_epoch;
        marker.is_some_and(is_new)
            || (guard.is_ongoing && !self.transactions.is_ongoing(producer.id, producer.epoch))
    }
}

#[cfg(test)]
mod tests;
