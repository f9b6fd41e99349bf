//! A store that records its pending reads and writes in a [`DiskHealth`].

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use ottla_log::{
    BatchRead, IndexRow, Lifetime, Op, StateKey, Store, StoreError, Table, Tag, Trouble, Write,
};
use ottla_proto::ids::{GroupId, PartitionId};
use ottla_proto::limits::BATCH_OVERHEAD_BYTES;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::disk::DiskHealth;

type Result<T> = std::result::Result<T, StoreError>;

pub(crate) struct MonitoredStore {
    pub inner: Arc<dyn Store>,
    pub disk: Arc<DiskHealth>,
}

/// Counts a write as pending until it is dropped.
struct PendingWrite {
    disk: Arc<DiskHealth>,
    bytes: usize,
    /// Zero unless it appends log entries. Snapshots and repairs have their own limits, and must not block producers.
    entry_bytes: usize,
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        let disk = &self.disk;
        disk.completed_bytes.fetch_add(self.bytes as u64, SeqCst);
        disk.completed.fetch_add(1, SeqCst);
        let before = disk.unwritten_bytes.fetch_sub(self.entry_bytes, SeqCst);
        if (before - self.entry_bytes..before).contains(&disk.max_unwritten_bytes) {
            disk.room.notify_waiters();
        }
    }
}

struct PendingRead<'a>(&'a DiskHealth, u64);

impl Drop for PendingRead<'_> {
    fn drop(&mut self) {
        self.0.reads().remove(&self.1);
    }
}

impl MonitoredStore {
    fn begin_write(&self, ops: &[Op]) -> PendingWrite {
        let size = |op: &Op| match op {
            Op::PutBatch { body: data, .. } | Op::PutRaft { row: data, .. } => {
                data.len() + BATCH_OVERHEAD_BYTES
            }
            _ => 0,
        };
        let bytes = ops.iter().map(size).sum();
        let has_entries = ops.iter().rev().any(|op| matches!(op, Op::PutRaft { .. }));
        let entry_bytes = if has_entries { bytes } else { 0 };
        self.disk.submitted.fetch_add(1, SeqCst);
        self.disk.unwritten_bytes.fetch_add(entry_bytes, SeqCst);
        PendingWrite {
            disk: self.disk.clone(),
            bytes,
            entry_bytes,
        }
    }

    fn read<T>(&self, read: impl FnOnce(&dyn Store) -> T) -> T {
        let pending = PendingRead(&self.disk, self.disk.started_reads.fetch_add(1, SeqCst));
        self.disk.reads().insert(pending.1);
        read(&*self.inner)
    }
}

#[deny(clippy::missing_trait_methods)]
impl Store for MonitoredStore {
    fn submit(&self, Write { ops, sync, done }: Write) {
        let pending = self.begin_write(&ops);
        let done = Box::new(move |result| {
            drop(pending);
            done(result);
        });
        self.inner.submit(Write { ops, sync, done });
    }

    fn write(&self, ops: Vec<Op>) -> Result<()> {
        let _pending = self.begin_write(&ops);
        self.inner.write(ops)
    }

    fn expect_lifetimes(&self, lifetimes: Vec<(PartitionId, Option<Lifetime>)>) {
        self.inner.expect_lifetimes(lifetimes);
    }

    fn admit_small(&self) -> Result<()> {
        self.inner.admit_small()
    }

    fn admit(&self, bytes: usize) -> Result<()> {
        self.inner.admit(bytes)
    }

    fn room_bytes(&self) -> Option<u64> {
        self.inner.room_bytes()
    }

    fn losses(&self) -> u64 {
        self.inner.losses()
    }

    fn accepts_loss(&self) -> bool {
        self.inner.accepts_loss()
    }

    fn trouble(&self) -> Option<Trouble> {
        self.inner.trouble()
    }

    fn take_unreadable(&self, wanted: &dyn Fn(PartitionId) -> bool) -> Vec<(PartitionId, i64)> {
        self.inner.take_unreadable(wanted)
    }

    fn raft_rows(&self, id: GroupId, from: u64, to: u64, max: usize) -> Result<Vec<(u64, Bytes)>> {
        let read = || self.read(|store| store.raft_rows(id, from, to, max));
        // Replication looks up single entries on the reactor, which a hung read must not stop.
        match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(read),
            _ => read(),
        }
    }

    fn last_raft_row(&self, id: GroupId) -> Result<Option<(u64, Bytes)>> {
        self.read(|store| store.last_raft_row(id))
    }

    fn batches(&self, id: PartitionId, from: i64, to: i64, max: usize) -> Result<Vec<Bytes>> {
        self.read(|store| store.batches(id, from, to, max))
    }

    fn batches_of(&self, reads: &[BatchRead], max: usize) -> Vec<Option<Result<Vec<Bytes>>>> {
        self.read(|store| store.batches_of(reads, max))
    }

    fn evict_cached_batches(&self) {
        self.inner.evict_cached_batches();
    }

    fn index_at(&self, id: PartitionId, offset: i64) -> Result<Option<IndexRow>> {
        self.read(|store| store.index_at(id, offset))
    }

    fn index_rows(&self, id: PartitionId, from: i64, max: usize) -> Result<Vec<IndexRow>> {
        self.read(|store| store.index_rows(id, from, max))
    }

    fn state(&self, key: StateKey) -> Result<Option<Bytes>> {
        self.read(|store| store.state(key))
    }

    fn states(&self, tag: Tag, id: GroupId) -> Result<Vec<(u64, Bytes)>> {
        self.read(|store| store.states(tag, id))
    }

    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.read(|store| store.row(table, key))
    }

    fn rows(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.read(|store| store.rows(table, from, to, max))
    }
}
