//! Finding corrupt batches, and tracking the replicas that report them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use ottla_log::{StoreError, batch_span};
use ottla_proto::ids::{NodeId, PartitionId};
use ottla_proto::limits::HEAL_SUSPECT_MS;
use tokio::time::Instant;

use crate::group::Group;
use crate::log::{gaps, lock};
use crate::partition::Partition;
use crate::transport::node_of;

/// An error that is about the data, and not about the store.
pub(crate) fn unreadable(error: StoreError) -> Result<(), StoreError> {
    match error {
        StoreError::Damaged { .. } | StoreError::Io(_) => Ok(()),
        other => Err(other),
    }
}

impl Group {
    /// Reads what is stored from `offset` on, only to find damage, which heals by itself where there are other
    /// replicas; the offset behind it and how many bytes it was, `None` at the end. Blocks on the disk.
    pub fn examine(
        &self,
        partition: &Partition,
        offset: i64,
        max_bytes: usize,
    ) -> Result<Option<(i64, usize)>, StoreError> {
        let (store, id) = (self.log.store(), partition.id);
        let bounds = partition.bounds();
        let next = offset.max(bounds.log_start_offset);
        if next >= bounds.high_watermark {
            return Ok(None);
        }
        match store.batches(id, next, bounds.high_watermark, max_bytes) {
            Ok(found) => {
                let last = found.last().and_then(|batch| batch_span(batch));
                let bytes = found.iter().map(Bytes::len).sum();
                Ok(last.map(|(_, last)| (last + 1, bytes)))
            }
            // The index leads behind it.
            Err(error) => {
                unreadable(error)?;
                let behind = store.index_rows(id, next + 1, 1)?;
                Ok(behind.first().map(|row| (row.base_offset, 0)))
            }
        }
    }

    /// The partitions in which this replica has found corrupt data that is not repaired yet.
    pub fn corrupt_partitions(&self) -> Vec<PartitionId> {
        lock(&self.corrupt).clone()
    }

    /// Empties the store's batch cache, which all groups share, so that it hides no corruption from [`Group::examine`].
    pub fn evict_cached_batches(&self) {
        self.log.store().evict_cached_batches();
    }

    /// The offset before which an unfinished repair may have left aborted records without their marker; 0 if there is
    /// no such repair.
    pub fn repair_end(&self, partition: &Partition) -> i64 {
        let gap_end = self.log.gaps.get(partition.id).map_or(0, |gap| gap.end);
        self.log.repairs.end(partition.id).max(gap_end)
    }

    /// Fails with [`StoreError::Healing`] if `offset` is before [`Group::repair_end`].
    pub fn check_repaired(&self, partition: &Partition, offset: i64) -> Result<(), StoreError> {
        match self.log.gaps.get(partition.id) {
            Some(gap) if offset < gap.end => Err(gaps::missing(partition.id, gap.start)),
            _ => self.log.repairs.check(partition.id, offset),
        }
    }

    /// Lets snapshots for voters leave out data that this replica cannot read. Requires `ottla.version` 2.
    pub fn allow_snapshot_gaps(&self) {
        self.log.gaps.may_send.store(true, Ordering::Relaxed);
    }

    /// The partition and offset from which this replica could not read the data for a new member.
    pub fn copy_blocked_at(&self) -> Option<(PartitionId, i64)> {
        *lock(&self.log.gaps.blocked_at)
    }

    /// Whether the replica on that node has recently asked this one for data to repair itself with.
    pub fn is_repairing(&self, node: NodeId) -> bool {
        let suspects = self.suspects.lock().expect("never poisoned");
        let mut of_node = suspects.iter().filter(|(id, _)| node_of(**id) == node);
        of_node.any(|(_, at)| at.elapsed() < Duration::from_millis(HEAL_SUSPECT_MS))
    }

    /// Notes that another replica's data is damaged.
    pub(crate) fn suspect(&self, replica: u64) {
        let mut suspects = self.suspects.lock().expect("never poisoned");
        suspects.insert(replica, Instant::now());
    }

    /// Whether a replica has lately said that its data is damaged.
    pub(crate) fn is_suspect(&self, replica: u64) -> bool {
        let since = self
            .suspects
            .lock()
            .expect("never poisoned")
            .get(&replica)
            .copied();
        since.is_some_and(|at| at.elapsed() < Duration::from_millis(HEAL_SUSPECT_MS))
    }
}
