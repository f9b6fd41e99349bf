//! What a pass knows of transactions: which batches are aborted, and when a marker may go.
//!
//! As in Kafka (KIP-534), a marker whose records are all gone gets a delete horizon, `delete.retention.ms` ahead, and a
//! later pass removes it after that time. A reader that has seen the records can find their marker until then.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use ottla_log::{Store, StoreError, batch_span};
use ottla_proto::ids::PartitionId;
use ottla_raft::aborted_rows;
use ottla_wire::batch::BatchHeader;

/// The aborted transactions that overlap some batches: by producer id and marker offset, the first offset.
#[derive(Default)]
pub struct Aborted(BTreeMap<(i64, i64), i64>);

impl Aborted {
    /// For consecutive batches below the last stable offset. Reads the disk only if one of them is transactional.
    pub fn read(
        store: &dyn Store,
        partition: PartitionId,
        batches: &[Bytes],
    ) -> Result<Aborted, StoreError> {
        let is_transactional =
            |b: &&Bytes| BatchHeader::parse(b).is_ok_and(|h| h.is_transactional());
        let transactional = batches.iter().filter(is_transactional);
        let mut spans = transactional.filter_map(|batch| batch_span(batch));
        let Some(first) = spans.next() else {
            return Ok(Aborted::default());
        };
        let offsets = first.0..spans.next_back().unwrap_or(first).1.saturating_add(1);
        let rows = aborted_rows::overlapping(store, partition, offsets, i64::MAX)?.into_iter();
        let rows = rows.map(|row| ((row.producer_id, row.marker_offset), row.first_offset));
        Ok(Aborted(rows.collect()))
    }

    /// Whether the batch is a record batch or the marker of an aborted transaction.
    pub fn has(&self, header: &BatchHeader) -> bool {
        let (id, offset) = (header.producer_id, header.base_offset);
        let next = || self.0.range((id, offset)..=(id, i64::MAX)).next();
        header.is_transactional() && next().is_some_and(|(_, first)| *first <= offset)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerFate {
    Stays,
    /// Its records are gone now: it gets this delete horizon.
    Orphaned(i64),
    /// Until its delete horizon.
    Waits(i64),
    Goes,
}

/// The transactions whose records a sweep has passed and whose markers it has not: whether any of the records stay.
#[derive(Default)]
pub struct Unfinished(HashMap<i64, bool>);

impl Unfinished {
    pub fn records(&mut self, header: &BatchHeader, stay: bool) {
        if header.is_transactional() {
            *self.0.entry(header.producer_id).or_default() |= stay;
        }
    }

    pub fn marker(&mut self, header: &BatchHeader, now_ms: i64, retention_ms: u64) -> MarkerFate {
        let horizon_ms = header.has_delete_horizon().then_some(header.base_timestamp);
        let latest_ms = now_ms.saturating_add_unsigned(retention_ms);
        match (self.0.remove(&header.producer_id), horizon_ms) {
            (Some(true), _) => MarkerFate::Stays,
            (None, Some(horizon_ms)) if horizon_ms <= now_ms => MarkerFate::Goes,
            (None, Some(horizon_ms)) if horizon_ms <= latest_ms => MarkerFate::Waits(horizon_ms),
            // The wait starts again if a repair brought records back, or if the retention time was shortened.
            _ => MarkerFate::Orphaned(latest_ms),
        }
    }
}
