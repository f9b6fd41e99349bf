//! The partitions of a Raft group on this replica, each created when it is first named.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_log::{StoreError, Write};
use ottla_proto::ids::PartitionId;

use crate::log::{GroupLog, loss_recovery};
use crate::model::command::Command;
use crate::model::state::PartitionState;
use crate::model::step::partition_of;
use crate::partition::Partition;

impl GroupLog {
    /// The partition, created if the log has not seen it.
    ///
    /// # Errors
    /// Its state was lost and its stored batches cannot be read. Starting it empty would reuse their offsets.
    pub(crate) fn try_partition(&self, id: PartitionId) -> Result<Arc<Partition>, StoreError> {
        self.partition_or(id, || self.new_partition(id))
    }

    /// As [`GroupLog::try_partition`]; after an error, a detached partition that serves nothing.
    pub(crate) fn partition(&self, id: PartitionId) -> Arc<Partition> {
        let found = self.try_partition(id);
        found.unwrap_or_else(|_| self.detached(id, PartitionState::gone()))
    }

    /// The partition that a command acts on. An offline partition accepts only its removal.
    pub(super) fn partition_for(&self, command: &Command) -> Result<Arc<Partition>, StoreError> {
        let id = partition_of(command);
        match self.try_partition(id) {
            Err(_) if matches!(command, Command::Remove { .. }) => {
                let partition = self.detached(id, PartitionState::new());
                let mut partitions = self.partitions.write().expect("never poisoned");
                partitions.offline.remove(&id);
                partitions.live.insert(id, partition.clone());
                Ok(partition)
            }
            found => found,
        }
    }

    /// A snapshot would omit such a partition, and its receiver would start it empty.
    pub(crate) fn has_offline_partition(&self) -> bool {
        !self
            .partitions
            .read()
            .expect("never poisoned")
            .offline
            .is_empty()
    }

    fn detached(&self, id: PartitionId, state: PartitionState) -> Arc<Partition> {
        Arc::new(Partition::new(id, self.id, state, self.producers.clone()))
    }

    pub(super) fn partition_or(
        &self,
        id: PartitionId,
        state: impl FnOnce() -> Result<PartitionState, StoreError>,
    ) -> Result<Arc<Partition>, StoreError> {
        let known = self.partitions.read().expect("never poisoned");
        if let Some(found) = known.live.get(&id) {
            return Ok(found.clone());
        }
        drop(known);
        let mut partitions = self.partitions.write().expect("never poisoned");
        if let Some(found) = partitions.live.get(&id) {
            return Ok(found.clone());
        }
        if partitions.removed.contains(id.0) {
            return Ok(self.detached(id, PartitionState::gone()));
        }
        if let Some(error) = partitions.offline.get(&id) {
            return Err(error.clone());
        }
        let state = state().inspect_err(|error| drop(partitions.offline.insert(id, error.clone())));
        let partition = self.detached(id, state?);
        partitions.live.insert(id, partition.clone());
        Ok(partition)
    }

    /// The state of a partition that no row knows: empty, unless its rows are among what was lost.
    fn new_partition(&self, id: PartitionId) -> Result<PartitionState, StoreError> {
        // With others, what is stored and not known is of a snapshot that is being received.
        if self.store.losses() == 0 || !self.is_alone.load(Ordering::Acquire) {
            return Ok(PartitionState::new());
        }
        let (state, ops) = loss_recovery::unknown_partition(self.id, id, &*self.store)?;
        if !ops.is_empty() {
            self.store.submit(Write {
                ops,
                sync: true,
                done: Box::new(|_| ()),
            });
        }
        Ok(state)
    }

    /// Whether the log or a caller has named the partition, and it is not removed.
    pub(crate) fn has_partition(&self, id: PartitionId) -> bool {
        let partitions = self.partitions.read().expect("never poisoned");
        partitions.live.contains_key(&id)
    }

    pub(crate) fn partition_ids(&self) -> Vec<PartitionId> {
        let partitions = self.partitions.read().expect("never poisoned");
        partitions
            .live
            .keys()
            .chain(partitions.offline.keys())
            .copied()
            .collect()
    }

    /// Every partition that is not removed.
    pub(crate) fn partitions(&self) -> Vec<Arc<Partition>> {
        let partitions = self.partitions.read().expect("never poisoned");
        partitions.live.values().cloned().collect()
    }
}
