//! Checkpoints: one atomic write of what has changed at the high watermarks.

use ottla_log::{Op, StateKey, StoreError, Tag, Write};
use tokio::sync::oneshot;

use crate::format::rows::{self, Checkpoint};
use crate::log::{Applied, GroupLog, lock};

/// A checkpoint that is on its way to the disk.
pub(crate) struct PendingCheckpoint(oneshot::Receiver<Result<Checkpoint, StoreError>>);

impl PendingCheckpoint {
    pub(crate) async fn stored(&mut self) -> Result<Checkpoint, StoreError> {
        (&mut self.0).await.map_err(|_| StoreError::Closed)?
    }
}

impl GroupLog {
    pub(crate) fn stored_checkpoint(&self) -> Checkpoint {
        lock(&self.stored_checkpoint).clone()
    }

    /// For callers other than the state machine's task, which installs snapshots itself. A checkpoint of the old state
    /// would overwrite the snapshot's.
    pub(crate) fn checkpoint_unless_installing(&self) -> Option<PendingCheckpoint> {
        // The borrow delays an installation until this checkpoint is submitted.
        let installing = self.installing.borrow();
        installing.is_none().then(|| self.checkpoint())
    }

    /// Brings the checkpoint on disk to what is applied now.
    pub(crate) fn checkpoint(&self) -> PendingCheckpoint {
        // Submitted under the lock: each checkpoint holds only changes, so they must be written in order.
        let mut applied = lock(&self.applied);
        if applied.is_sealed {
            return PendingCheckpoint(oneshot::channel().1);
        }
        let ops = self.checkpoint_ops(&mut applied);
        let (checkpoint, stored) = (applied.checkpoint.clone(), self.stored_checkpoint.clone());
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result: Result<(), StoreError>| {
            if result.is_ok() {
                *lock(&stored) = checkpoint.clone();
            }
            drop(sender.send(result.map(|()| checkpoint)));
        });
        let sync = true;
        self.store.submit(Write { ops, sync, done });
        PendingCheckpoint(receiver)
    }

    fn checkpoint_ops(&self, applied: &mut Applied) -> Vec<Op> {
        let mut ops = vec![Op::PutState {
            key: StateKey::group(Tag::Checkpoint, self.id),
            value: rows::encode_checkpoint(&applied.checkpoint),
        }];
        if std::mem::take(&mut applied.removed) {
            let partitions = self.partitions.read().expect("never poisoned");
            ops.push(Op::PutState {
                key: StateKey::group(Tag::Removed, self.id),
                value: rows::encode_removed(&partitions.removed),
            });
        }
        let producer_rows = self.producer_rows();
        for id in applied.dirty.drain() {
            let (partition, key) = (self.partition(id), StateKey::partition(self.id, id));
            match partition.with_state(|s| (!s.removed).then(|| rows::encode_partition(s))) {
                Some(value) => {
                    ops.push(Op::PutState { key, value });
                    partition.flush_producers(producer_rows, &mut ops);
                }
                None => ops.extend([Op::DeleteState { key }, producer_rows.delete_partition(id)]),
            }
        }
        ops
    }
}
