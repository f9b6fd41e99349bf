//! Reads a partition's aborted index.

use std::ops::Range;

use ottla_log::StoreError;

use crate::format::aborted_rows;
use crate::group::Group;
use crate::model::transactions::AbortedTransaction;
use crate::off_reactor;
use crate::partition::Partition;

impl Group {
    /// The aborted transactions that overlap `offsets`, by first offset. Call it after the batches were read. It reads
    /// the disk only if a marker at or after the start of `offsets` has left the tail cache.
    ///
    /// # Errors
    /// The index cannot be read, or these offsets were deleted meanwhile. A retry gets the new log start offset.
    /// [`StoreError::Healing`] before [`Group::repair_end`], where the index may be incomplete.
    pub async fn aborted_transactions(
        &self,
        partition: &Partition,
        offsets: Range<i64>,
    ) -> Result<Vec<AbortedTransaction>, StoreError> {
        if offsets.is_empty() {
            return Ok(Vec::new());
        }
        let from = offsets.start;
        let mut found = match partition.cached_aborts(&offsets) {
            Some(found) => found,
            None => self.stored_aborts(partition, offsets).await?,
        };
        // Checked after the read, during which a repair may have begun.
        self.check_repaired(partition, from)?;
        found.sort_unstable_by_key(|row| row.first_offset);
        Ok(found)
    }

    async fn stored_aborts(
        &self,
        partition: &Partition,
        offsets: Range<i64>,
    ) -> Result<Vec<AbortedTransaction>, StoreError> {
        let (id, from, life) = (partition.id, offsets.start, partition.life());
        let end = partition.with_state(|state| state.transactions.aborted_end);
        self.log.wait_until_stored().await?;
        let store = self.log.store.clone();
        let read = move || aborted_rows::overlapping(&*store, id, offsets, end);
        let found = off_reactor(read).await?;
        let is_gone = from < partition.reclaimed().offset || partition.with_state(|s| s.removed);
        match is_gone || partition.life() != life {
            true => Err(StoreError::Io(
                format!("offset {from} of partition {id} was deleted or replaced during the read")
                    .into(),
            )),
            false => Ok(found),
        }
    }
}
