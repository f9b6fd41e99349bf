//! Committed offsets that this replica lacks, because the sender of its snapshot could not read them.
//!
//! A gap behaves like corrupt data: reads of it fail, and `tasks/repair.rs` fills it from another replica. A partition
//! has at most one. Its bounds are two [`Tag::Tombstones`] rows under ids that no partition has, so they are checked and
//! deleted with the group's other rows of that tag.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, RwLock};

use bytes::Bytes;
use ottla_log::{Op, StateKey, Store, StoreError, Tag};
use ottla_proto::ids::{GroupId, PartitionId};

use crate::format::tombstones::{decode, put_tombstones_end, tombstones_end};

const START_ROW: u64 = 1 << 61;
const END_ROW: u64 = 1 << 62;

pub(crate) struct Gaps {
    group: GroupId,
    ranges: RwLock<BTreeMap<PartitionId, Range<i64>>>,
    /// Whether all nodes understand a snapshot with gaps.
    pub may_send: AtomicBool,
    /// Where the last snapshot that could not leave a gap met unreadable data.
    pub blocked_at: Mutex<Option<(PartitionId, i64)>>,
}

impl Gaps {
    /// Blocks on the disk.
    pub fn read(group: GroupId, store: &dyn Store) -> Result<Gaps, StoreError> {
        let mut ranges = BTreeMap::new();
        for (id, end) in store.states(Tag::Tombstones, group)? {
            if id & END_ROW != 0 {
                let id = id & !END_ROW;
                let start = tombstones_end(store, group, PartitionId(id | START_ROW))?;
                ranges.insert(PartitionId(id), start..decode(&end)?);
            }
        }
        Ok(Gaps {
            group,
            ranges: RwLock::new(ranges),
            may_send: AtomicBool::new(false),
            blocked_at: Mutex::default(),
        })
    }

    pub fn get(&self, partition: PartitionId) -> Option<Range<i64>> {
        self.ranges
            .read()
            .expect("never poisoned")
            .get(&partition)
            .cloned()
    }

    pub fn partitions(&self) -> Vec<PartitionId> {
        self.ranges
            .read()
            .expect("never poisoned")
            .keys()
            .copied()
            .collect()
    }

    /// The writes that store a gap. An empty range removes it.
    pub fn ops(&self, partition: PartitionId, gap: &Range<i64>) -> [Op; 2] {
        [(START_ROW, gap.start), (END_ROW, gap.end)].map(|(row, offset)| {
            let id = PartitionId(partition.0 | row);
            match gap.is_empty() {
                true => Op::DeleteState {
                    key: StateKey::tombstones(self.group, id),
                },
                false => put_tombstones_end(self.group, id, offset),
            }
        })
    }

    /// Makes readers see what [`Gaps::ops`] stores.
    pub fn set(&self, partition: PartitionId, gap: Range<i64>) {
        let mut ranges = self.ranges.write().expect("never poisoned");
        match gap.is_empty() {
            true => ranges.remove(&partition),
            false => ranges.insert(partition, gap),
        };
    }

    /// The partition's gap after a snapshot that left out `omitted`; `None` if it does not change.
    pub fn after_snapshot(
        &self,
        partition: PartitionId,
        omitted: Option<Range<i64>>,
        replace: bool,
    ) -> Option<Range<i64>> {
        match (self.get(partition), omitted) {
            (Some(old), Some(new)) if !replace => Some(old.start..new.end),
            (Some(_), None) if replace => Some(0..0),
            (_, omitted) => omitted,
        }
    }

    /// The first of `offsets` that lies in a gap, or their end.
    pub fn readable_end(&self, partition: PartitionId, offsets: Range<i64>) -> i64 {
        let gap = self.get(partition).filter(|gap| offsets.start < gap.end);
        gap.map_or(offsets.end, |gap| {
            gap.start.max(offsets.start).min(offsets.end)
        })
    }

    /// Calls `read` with the readable end of `offsets`. Fails where a reader would take a gap for compacted offsets.
    pub fn read_before(
        &self,
        partition: PartitionId,
        offsets: Range<i64>,
        read: impl FnOnce(i64) -> Result<Vec<Bytes>, StoreError>,
    ) -> Result<Vec<Bytes>, StoreError> {
        let end = self.readable_end(partition, offsets.clone());
        let batches = read(end)?;
        match batches.is_empty() && end < offsets.end {
            true => Err(missing(partition, end)),
            false => Ok(batches),
        }
    }
}

pub(crate) fn missing(partition: PartitionId, offset: i64) -> StoreError {
    StoreError::Healing(format!("partition {partition} awaits repair from offset {offset}").into())
}
