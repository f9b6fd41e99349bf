//! The rows to which shards evict idle state. They are a local cache of the log and never outlive their shard.
//!
//! Stale rows cannot be read: every load gets a key prefix that this process has not used before, and the rows of
//! earlier processes are deleted before the first write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use ottla_coordinator::Record;
use ottla_log::{Done, Op, Store, StoreError, Table, Write};
use ottla_proto::limits::COORDINATOR_PAGE_BYTES;
use ottla_raft::off_reactor;
use tokio::sync::{SetOnce, oneshot};

/// The rows of all shards of one kind.
pub struct RowTable {
    table: Table,
    store: SetOnce<Arc<dyn Store>>,
    next_prefix: AtomicU64,
}

impl RowTable {
    pub fn new(table: Table) -> Arc<RowTable> {
        Arc::new(RowTable {
            table,
            store: SetOnce::new(),
            next_prefix: AtomicU64::new(0),
        })
    }

    /// Deletes the rows of earlier processes. Evictions wait for this call, which is made once.
    pub async fn open(&self, store: Arc<dyn Store>) {
        let (table, reader) = (self.table, store.clone());
        let first = off_reactor(move || reader.rows(table, &key(0, &[]), &key(u64::MAX, &[]), 0));
        if !first.await.is_ok_and(|rows| rows.is_empty()) {
            self.delete(&*store, 0, u64::MAX);
        }
        assert!(self.store.set(store).is_ok(), "the table is opened once");
    }

    /// Empty rows for a new shard.
    pub fn create(self: &Arc<Self>) -> Arc<Rows> {
        Arc::new(Rows {
            owner: self.clone(),
            prefix: self.next_prefix.fetch_add(1, Ordering::Relaxed),
            is_written: AtomicBool::new(false),
        })
    }

    /// The outcome does not matter: writes are ordered, and after a failed one all later ones fail.
    fn delete(&self, store: &dyn Store, from_prefix: u64, to_prefix: u64) {
        let op = Op::DeleteRows {
            table: self.table,
            from: key(from_prefix, &[]),
            to: key(to_prefix, &[]),
        };
        submit(store, vec![op], Box::new(|_| ()));
    }
}

/// The rows of one loaded shard. They are deleted when it is dropped.
pub struct Rows {
    owner: Arc<RowTable>,
    prefix: u64,
    is_written: AtomicBool,
}

impl Rows {
    /// Blocks.
    pub fn get(&self, shard_key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let key = key(self.prefix, shard_key);
        self.store()?.row(self.owner.table, &key)
    }

    /// The next rows from `from` on; none at the end. Blocks.
    pub fn page(&self, from: &[u8]) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let (from, to) = (key(self.prefix, from), key(self.prefix + 1, &[]));
        let rows = (self.store()?).rows(self.owner.table, &from, &to, COORDINATOR_PAGE_BYTES)?;
        let unprefixed = |(key, row): (Bytes, Bytes)| (key.slice(size_of::<u64>()..), row);
        Ok(rows.into_iter().map(unprefixed).collect())
    }

    /// Puts and deletes rows. Returns once reads see the change.
    pub async fn write(self: Arc<Self>, changes: Vec<Record>) -> Result<(), StoreError> {
        let store = self.owner.store.wait().await;
        let op = |change: Record| {
            let (table, key) = (self.owner.table, key(self.prefix, &change.key));
            match change.value {
                Some(value) => Op::PutRow { table, key, value },
                None => Op::DeleteRow { table, key },
            }
        };
        let (sender, outcome) = oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        self.is_written.store(true, Ordering::Relaxed);
        submit(&**store, changes.into_iter().map(op).collect(), done);
        outcome.await.unwrap_or(Err(StoreError::Closed))
    }

    /// A shard reads only after it has written, so the table is open.
    fn store(&self) -> Result<&Arc<dyn Store>, StoreError> {
        self.owner.store.get().ok_or(StoreError::Closed)
    }
}

impl Drop for Rows {
    fn drop(&mut self) {
        if *self.is_written.get_mut()
            && let Ok(store) = self.store()
        {
            self.owner.delete(&**store, self.prefix, self.prefix + 1);
        }
    }
}

fn key(prefix: u64, shard_key: &[u8]) -> Bytes {
    [&prefix.to_be_bytes()[..], shard_key].concat().into()
}

/// Without a sync: no row is read after a crash.
fn submit(store: &dyn Store, ops: Vec<Op>, done: Done) {
    store.submit(Write {
        ops,
        sync: false,
        done,
    });
}
