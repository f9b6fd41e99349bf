//! The partitions that a repair has partly replaced (`tasks/repair.rs`).
//!
//! Replicas remove abort markers independently. Until such a repair ends, a partition can therefore have a
//! transaction's records from one replica and lack its marker like the other, which makes the records look committed.
//!
//! Each has a row with the offset before which that is possible. The row is a [`Tag::Tombstones`] row under the
//! partition's staging id, so it is checked and deleted with the group's other rows of that tag.

use std::collections::BTreeMap;
use std::sync::{RwLock, RwLockReadGuard};

use ottla_log::{Op, StateKey, Store, StoreError, Tag};
use ottla_proto::ids::{GroupId, PartitionId};

use crate::format::staged::{beside, staged_for};
use crate::format::tombstones::{decode, put_tombstones_end};

pub(crate) struct Repairs {
    group: GroupId,
    ends: RwLock<BTreeMap<PartitionId, i64>>,
}

impl Repairs {
    /// Blocks on the disk.
    pub fn read(group: GroupId, store: &dyn Store) -> Result<Repairs, StoreError> {
        let mut ends = BTreeMap::new();
        for (id, row) in store.states(Tag::Tombstones, group)? {
            if let Some(partition) = staged_for(PartitionId(id)) {
                ends.insert(partition, decode(&row)?);
            }
        }
        let ends = RwLock::new(ends);
        Ok(Repairs { group, ends })
    }

    fn ends(&self) -> RwLockReadGuard<'_, BTreeMap<PartitionId, i64>> {
        self.ends.read().expect("never poisoned")
    }

    /// The offset before which the partition may be inconsistent; 0 if it is not.
    pub fn end(&self, partition: PartitionId) -> i64 {
        self.ends().get(&partition).copied().unwrap_or(0)
    }

    /// Fails if the partition may be inconsistent from `offset` on.
    pub fn check(&self, partition: PartitionId, offset: i64) -> Result<(), StoreError> {
        if offset < self.end(partition) {
            let message = format!("partition {partition} is being repaired");
            return Err(StoreError::Healing(message.into()));
        }
        Ok(())
    }

    pub fn partitions(&self) -> Vec<PartitionId> {
        self.ends().keys().copied().collect()
    }

    /// Returns the write that must be durable before the first piece is replaced.
    pub fn begin(&self, partition: PartitionId, end: i64) -> Op {
        let mut ends = self.ends.write().expect("never poisoned");
        ends.insert(partition, end);
        put_tombstones_end(self.group, beside(partition), end)
    }

    /// The write that must precede [`Repairs::finish`].
    pub fn deletion(&self, partition: PartitionId) -> Op {
        let key = StateKey::tombstones(self.group, beside(partition));
        Op::DeleteState { key }
    }

    pub fn finish(&self, partition: PartitionId) {
        let mut ends = self.ends.write().expect("never poisoned");
        ends.remove(&partition);
    }
}
