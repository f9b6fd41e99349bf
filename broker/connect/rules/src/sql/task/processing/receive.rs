//! What one record of the repartition topic does to a partition.

use ottla_connect::data::RawRecord;
use ottla_sql::engine::Event;

use super::partition::Partition;
use super::process::{Halt, Processor};
use crate::sql::fault::Fault;
use crate::sql::task::formats::checkpoint::Epoch;
use crate::sql::task::formats::repartition::{self, Batch, Item, damaged, new_events};

/// Stops if another task has begun a later epoch, so that this partition joins it.
pub fn check_epoch(
    partition: &mut Partition,
    other: Epoch,
    expected_layout: u64,
) -> Result<(), Halt> {
    let own = partition.progress.rebuild.epoch();
    if other == own || other.lineage != own.lineage || other.number < own.number {
        return Ok(());
    }
    // A task with another statement must in turn follow this one, until it is replaced.
    let is_foreign = other.layout != expected_layout || other.number == own.number;
    partition
        .progress
        .rebuild
        .want_epoch(other.number.saturating_add(is_foreign.into()));
    partition.is_dirty = true;
    Err(Halt::AfterCommit(Fault::Retry(
        "another task has begun to rebuild the state".to_owned(),
    )))
}

impl Processor<'_> {
    /// Returns `false` if the record waits for the state to advance.
    pub fn repartitioned(
        &mut self,
        partition: &mut Partition,
        record: &RawRecord,
    ) -> Result<bool, Halt> {
        let batch = repartition::read(record)?;
        if !self.settle_before_batch(partition, &batch)? {
            return Ok(false);
        }
        if batch.epoch == partition.progress.rebuild.epoch() {
            self.receive(partition, record, &batch)?;
        } else {
            check_epoch(partition, batch.epoch, self.setup.layout())?;
            partition
                .progress
                .repartition
                .skip(batch.epoch.number, new_events(&batch));
            if let Some(ledger) = &mut partition.progress.ledger {
                ledger.skip(self.setup, &batch);
            }
        }
        let events = batch
            .items
            .iter()
            .filter(|it| !matches!(it, Item::Original(_)));
        let first = partition
            .progress
            .repartition
            .next()
            .unwrap_or(record.offset);
        partition
            .inflow
            .receive(events.count(), record.offset + 1 - first);
        partition.progress.repartition.seek(record.offset + 1);
        partition.is_dirty = true;
        Ok(true)
    }

    fn receive_event(
        &mut self,
        partition: &mut Partition,
        record: &RawRecord,
        event: Event,
        is_replayed: bool,
        is_new: bool,
        original: Option<&[u8]>,
    ) -> Result<(), Fault> {
        let origin = event.origin();
        match self.apply(partition, event, is_replayed, is_new) {
            Ok(false) if !is_replayed => {
                let mut late = self.setup.placeholder(origin, "the record is late");
                if let Some(bytes) = original {
                    repartition::decode_original(bytes, &mut late)
                        .map_err(|cause| damaged(record, cause))?;
                }
                self.late(&mut partition.progress.late, &late)?;
            }
            Err(error) if !is_replayed => {
                self.reject_derived(&mut partition.progress.skipped, origin, error)?
            }
            _ => {}
        }
        Ok(())
    }

    fn receive(
        &mut self,
        partition: &mut Partition,
        record: &RawRecord,
        batch: &Batch<'_>,
    ) -> Result<(), Fault> {
        let (mut original, mut behind) = (None, Vec::new());
        let is_in_order = self.setup.config.rule.waits_for_watermark();
        for item in &batch.items {
            let (bytes, is_resent) = match *item {
                Item::Event(bytes) => (bytes, false),
                Item::Replayed(bytes) => (bytes, true),
                Item::Original(bytes) => {
                    original = Some(bytes);
                    continue;
                }
                Item::Moved(bytes) => {
                    partition
                        .state
                        .import(bytes)
                        .map_err(|cause| damaged(record, cause))?;
                    continue;
                }
            };
            let event = Event::decode_any(bytes).map_err(|cause| damaged(record, cause))?;
            let (origin, original) = (event.origin(), original.take());
            let is_resent = is_resent || origin.offset < batch.replay_until;
            let is_replayed = partition.progress.repartition.receive(origin, is_resent);
            let is_replayed = (partition.progress.ledger.as_mut())
                .and_then(|ledger| ledger.receive(self.setup, &event, is_resent))
                .unwrap_or(is_replayed);
            match is_in_order && event.time() < partition.state.watermark() {
                true => behind.push((event, is_replayed, !is_resent, original)),
                false => {
                    self.receive_event(partition, record, event, is_replayed, !is_resent, original)?
                }
            }
        }
        // The state takes these at once. A sender that resumes has spread them over partitions, which lose their order.
        behind.sort_by_key(|(event, ..)| event.time());
        for (event, is_replayed, is_new, original) in behind {
            self.receive_event(partition, record, event, is_replayed, is_new, original)?;
        }
        let progress = &mut partition.progress;
        progress.time.raise_horizon(batch.horizon);
        for upstream in &batch.upstreams {
            if let Some(frontier) = partition.frontiers.get_mut(*upstream as usize) {
                *frontier = Some(batch.progress.frontier);
            }
            if !batch.progress.is_loading {
                progress
                    .repartition
                    .finish_loading(*upstream, batch.replay_until != 0);
            }
        }
        partition.state.observe(
            batch
                .upstreams
                .iter()
                .map(|upstream| (*upstream, batch.progress.watermark)),
        );
        self.emit(partition)
    }
}
