//! Committed entries whose write to this replica's store is still queued.
//!
//! A majority commits an entry, and that majority need not include this replica, even if it leads. The store can
//! therefore end before the high watermark. A reader must not take the missing offsets for compacted ones.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ottla_log::StoreError;
use ottla_proto::ids::PartitionId;

use crate::log::{GroupLog, lock};
use crate::model::command::{Command, Outcome};
use crate::model::step::{context, put_head};
use crate::model::types::{Entry, EntryPayload};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl GroupLog {
    /// The index after the last applied entry.
    fn applied_end(&self) -> u64 {
        let applied = lock(&self.applied).checkpoint.applied;
        applied.map_or(0, |id| id.index + 1)
    }

    /// Returns when the store has everything that is applied now.
    pub(crate) async fn wait_until_stored(&self) -> Result<(), StoreError> {
        let end = self.applied_end();
        while self.written.load(Ordering::Acquire) < end {
            if self.is_closed.load(Ordering::Acquire) {
                return Err(StoreError::Closed);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn queued_entries(&self) -> Vec<Entry> {
        let indexes = self.written.load(Ordering::Acquire)..self.applied_end();
        if indexes.is_empty() {
            return Vec::new();
        }
        let tail = lock(&self.tail);
        let is_queued = |entry: &&Entry| indexes.contains(&entry.log_id.index);
        tail.recent.iter().filter(is_queued).cloned().collect()
    }

    /// The offset before which the store has all that is left of a partition's committed batches.
    pub(crate) fn stored_end(&self, id: PartitionId) -> i64 {
        let first = self.first_batch(&self.queued_entries(), id, 0);
        first.map_or(i64::MAX, |(base_offset, _)| base_offset)
    }

    /// As [`Store::batches`](ottla_log::Store::batches), but empty only if these committed offsets have no batch. Blocks
    /// on the disk.
    pub(crate) fn committed_batches(
        &self,
        id: PartitionId,
        offset: i64,
        end_offset: i64,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        // Taken first: an entry that is written in between would be in neither place.
        let queued = self.queued_entries();
        let mut found = self.store.batches(id, offset, end_offset, max_bytes)?;
        if found.is_empty()
            && let Some((base_offset, parts)) = self.first_batch(&queued, id, offset)
            && base_offset.max(offset) < end_offset
        {
            found.push(Bytes::from(parts.concat()));
        }
        Ok(found)
    }

    /// The base offset, head and body of the first batch in `entries` that holds `offset` or follows it.
    fn first_batch(
        &self,
        entries: &[Entry],
        id: PartitionId,
        offset: i64,
    ) -> Option<(i64, [Bytes; 2])> {
        for entry in entries {
            let EntryPayload::Normal(payload) = &entry.payload else {
                continue;
            };
            for (command, outcome) in payload.0.commands.iter().zip(payload.0.outcomes()) {
                if let Command::Append { meta, body } = command
                    && let Outcome::Appended { base_offset } = *outcome
                    && meta.partition == id
                    && offset < base_offset + i64::from(meta.offsets)
                {
                    let (partition, context) = (self.partition(id), context(entry, &payload.0));
                    let epoch = partition.with_state(|state| state.batch_epoch(meta, &context));
                    let head = put_head(&mut BytesMut::new(), base_offset, meta, epoch);
                    return Some((base_offset, [head, body.clone()]));
                }
            }
        }
        None
    }
}
