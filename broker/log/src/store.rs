//! The door to storage: what can be written and read, and nothing about how.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_proto::ids::{GroupId, PartitionId};

use crate::health::Trouble;
use crate::keys::{StateKey, Table};
use crate::lifetime::Lifetime;

/// The part of a record batch that the broker sets: base offset i64, length i32, leader epoch i32.
/// It lies outside the batch's CRC (KIP-98).
pub const BATCH_HEAD_BYTES: usize = 16;

#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    #[error("storage failed: {0}")]
    Io(Arc<str>),
    #[error("{what} is corrupt: {detail}")]
    Damaged { what: String, detail: String },
    /// Damaged here; other replicas have it.
    #[error("{0}; other replicas hold this data")]
    Healing(Arc<str>),
    /// There is too little space for it now; later there may be.
    #[error("the disk is full: new records are refused until space is available")]
    DiskFull,
    /// A write or sync failed: none is taken until the process is started again.
    #[error("storage rejects writes after an earlier failure: {0}")]
    Failed(Arc<str>),
    /// Acknowledged data is not there any more. The message says what an operator can do.
    #[error("{0}")]
    Lost(String),
    #[error("storage is closed")]
    Closed,
}

impl StoreError {
    /// Whether stored data is damaged, so that a retry cannot succeed.
    pub fn is_corruption(&self) -> bool {
        match self {
            StoreError::Damaged { .. } => true,
            StoreError::Io(text) => is_corruption(text),
            _ => false,
        }
    }
}

/// RocksDB's C API returns a status as text only.
pub(crate) fn is_corruption(status: &str) -> bool {
    status.starts_with("Corruption")
}

impl From<StoreError> for std::io::Error {
    fn from(error: StoreError) -> std::io::Error {
        std::io::Error::other(error)
    }
}

/// A row of the sparse index of one partition: about one in `INDEX_INTERVAL_BYTES` of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexRow {
    pub base_offset: i64,
    /// Highest record timestamp from the log start offset, as it was then, up to and with this batch, ms.
    /// Mostly it rises from row to row; it falls where the record that had it was deleted.
    pub max_timestamp_ms: i64,
    /// Highest record timestamp from the row before up to and with this batch, ms; of the row's own batch
    /// that one tells.
    pub interval_timestamp_ms: i64,
    /// Bytes of the partition's log before this batch, since its first record ever.
    pub position_bytes: u64,
}

#[derive(Clone, Debug)]
pub enum Op {
    PutRaft {
        group: GroupId,
        index: u64,
        row: Bytes,
    },
    /// Raft rows `from..to`.
    DeleteRaft {
        group: GroupId,
        from: u64,
        to: u64,
    },
    /// One batch: `head` is its first 16 bytes, `body` the rest.
    PutBatch {
        partition: PartitionId,
        base_offset: i64,
        head: Bytes,
        body: Bytes,
    },
    PutIndex {
        partition: PartitionId,
        row: IndexRow,
    },
    /// Batches with base offsets `from..to`, about `bytes` of them, with their rows in the index and in [`Table::Aborted`].
    DeleteBatches {
        partition: PartitionId,
        from: i64,
        to: i64,
        bytes: u64,
    },
    /// Another batch in the place of the one at `base_offset`, which took `freed_bytes` more.
    ReplaceBatch {
        partition: PartitionId,
        base_offset: i64,
        batch: Bytes,
        freed_bytes: u64,
    },
    /// One batch of `bytes`. Its index row stays; for many in a row see [`Op::DeleteBatches`].
    DeleteBatch {
        partition: PartitionId,
        base_offset: i64,
        bytes: u64,
    },
    DeleteIndex {
        partition: PartitionId,
        base_offset: i64,
    },
    PutState {
        key: StateKey,
        value: Bytes,
    },
    DeleteState {
        key: StateKey,
    },
    PutRow {
        table: Table,
        key: Bytes,
        value: Bytes,
    },
    DeleteRow {
        table: Table,
        key: Bytes,
    },
    /// Rows with keys `from..to`.
    DeleteRows {
        table: Table,
        from: Bytes,
        to: Bytes,
    },
}

impl Op {
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Op::PutRaft { row, .. } => row.len(),
            Op::PutBatch { body, .. } => BATCH_HEAD_BYTES + body.len(),
            Op::ReplaceBatch { batch, .. } => batch.len(),
            Op::PutState { value, .. } => value.len(),
            Op::PutRow { key, value, .. } => key.len() + value.len(),
            _ => 32,
        }
    }
}

/// One partition's part of [`Store::batches_of`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BatchRead {
    pub partition: PartitionId,
    pub offsets: Range<i64>,
    pub max_bytes: usize,
}

impl BatchRead {
    pub fn new(partition: PartitionId, offsets: Range<i64>, max_bytes: usize) -> BatchRead {
        BatchRead {
            partition,
            offsets,
            max_bytes,
        }
    }
}

pub(crate) type Batches = Result<Vec<Bytes>, StoreError>;

/// Called once, from one of the store's threads, with the outcome of a write. Must be quick.
pub type Done = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// An atomic set of operations.
pub struct Write {
    pub ops: Vec<Op>,
    /// False only for what may be lost without harm; it still keeps its place in the order.
    pub sync: bool,
    pub done: Done,
}

/// Ordered durable writes, and reads of what was written. Reads block: call them off the reactor.
pub trait Store: Send + Sync + 'static {
    /// Queues a write. Reads may see it any time from now on; it is durable when `done` says so.
    fn submit(&self, write: Write);

    /// Submits and waits. For start-up, votes and shutdown; not for the hot path.
    fn write(&self, ops: Vec<Op>) -> Result<(), StoreError> {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let done = Box::new(move |result| drop(sender.send(result)));
        self.submit(Write {
            ops,
            sync: true,
            done,
        });
        receiver.recv().map_err(|_| StoreError::Closed)?
    }

    /// Says how long the batches written to these partitions from now on are expected to live; `None` withdraws that.
    /// It affects only which batches share a file, and is not remembered across restarts.
    fn expect_lifetimes(&self, _lifetimes: Vec<(PartitionId, Option<Lifetime>)>) {}

    /// Asks for leave to write little, as committed offsets are, or what compaction keeps. What frees space need not ask.
    fn admit_small(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Asks for room for `bytes` of new records.
    fn admit(&self, _bytes: usize) -> Result<(), StoreError> {
        Ok(())
    }

    /// The bytes that can still be stored before new records are refused. `None` if no limit is known. Does not block.
    fn room_bytes(&self) -> Option<u64> {
        None
    }

    /// How often an operator accepted that acknowledged data is lost.
    fn losses(&self) -> u64 {
        0
    }

    /// Whether the operator accepts it at this start.
    fn accepts_loss(&self) -> bool {
        false
    }

    /// Why not every write is taken now.
    fn trouble(&self) -> Option<Trouble> {
        None
    }

    /// Places where a read of batches failed since the last call, in partitions that are `wanted`: of each the
    /// first one, an offset in or before the first batch that could not be read.
    fn take_unreadable(&self, _wanted: &dyn Fn(PartitionId) -> bool) -> Vec<(PartitionId, i64)> {
        Vec::new()
    }

    /// Raft rows from `from` up to (not with) `to`, at least one if there is one, then up to `max_bytes`.
    fn raft_rows(
        &self,
        group: GroupId,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> Result<Vec<(u64, Bytes)>, StoreError>;

    /// The last raft row of a group.
    fn last_raft_row(&self, group: GroupId) -> Result<Option<(u64, Bytes)>, StoreError>;

    /// Whole batches from the one that holds `offset` (or the next one after it), with base offsets
    /// below `end_offset`. The first is returned whatever its size, more while they fit `max_bytes` and another one as
    /// large as the last would.
    fn batches(
        &self,
        partition: PartitionId,
        offset: i64,
        end_offset: i64,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, StoreError>;

    /// [`Store::batches`] for several partitions, which a store can read in the order of its files. Each read is also
    /// limited to what the earlier ones have left of `max_bytes`. The results can end early, but never before
    /// the first. Once a batch is found, a read whose first batch exceeds its own limit gets `None`.
    fn batches_of(
        &self,
        reads: &[BatchRead],
        max_bytes: usize,
    ) -> Vec<Option<Result<Vec<Bytes>, StoreError>>> {
        let (mut results, mut left) = (Vec::new(), max_bytes);
        for read in reads {
            let Range { start, end } = read.offsets;
            let result = self.batches(read.partition, start, end, read.max_bytes.min(left));
            let bytes: usize = result.iter().flatten().map(Bytes::len).sum();
            if left < max_bytes && bytes > read.max_bytes {
                results.push(None);
                continue;
            }
            left = left.saturating_sub(bytes);
            results.push(Some(result));
            if left == 0 {
                break;
            }
        }
        results
    }

    /// Makes later reads verify the files again. Ottla's own stores cache no batches, so they need not implement it.
    fn evict_cached_batches(&self) {}

    /// The last index row at or below `offset`.
    fn index_at(&self, partition: PartitionId, offset: i64)
    -> Result<Option<IndexRow>, StoreError>;

    /// Index rows from base offset `from` on, at most `max_rows`.
    fn index_rows(
        &self,
        partition: PartitionId,
        from: i64,
        max_rows: usize,
    ) -> Result<Vec<IndexRow>, StoreError>;

    fn state(&self, key: StateKey) -> Result<Option<Bytes>, StoreError>;

    /// All `state` rows of a tag and group, by id.
    fn states(&self, tag: crate::Tag, group: GroupId) -> Result<Vec<(u64, Bytes)>, StoreError>;

    /// One row of a table. The default, for stores without tables, returns an error.
    fn row(&self, table: Table, _key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Err(unsupported("row", table))
    }

    /// Keys and values of the rows `from..to`, in key order: at least one if there is one, then up to `max_bytes`.
    /// The default, for stores without tables, returns an error.
    fn rows(
        &self,
        table: Table,
        _from: &[u8],
        _to: &[u8],
        _max_bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        Err(unsupported("rows", table))
    }
}

fn unsupported(method: &str, table: Table) -> StoreError {
    let text = format!("cannot read table {table:?}: Store::{method} is not implemented");
    StoreError::Io(text.into())
}

/// Collects the result of [`Store::rows`].
pub(crate) fn take_rows(
    rows: impl Iterator<Item = Result<(Bytes, Bytes), StoreError>>,
    max_bytes: usize,
) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    for row in rows {
        let (key, value) = row?;
        bytes += key.len() + value.len();
        if !taken.is_empty() && bytes > max_bytes {
            break;
        }
        taken.push((key, value));
    }
    Ok(taken)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Tag;

    type Rows = Result<Vec<(u64, Bytes)>, StoreError>;

    /// An empty store with exactly the methods that release 0.1.0 requires. Do not add any.
    struct Released;

    impl Store for Released {
        fn submit(&self, write: Write) {
            (write.done)(Err(StoreError::Closed));
        }
        fn raft_rows(&self, _: GroupId, _: u64, _: u64, _: usize) -> Rows {
            Ok(Vec::new())
        }
        fn last_raft_row(&self, _: GroupId) -> Result<Option<(u64, Bytes)>, StoreError> {
            Ok(None)
        }
        fn batches(
            &self,
            _: PartitionId,
            _: i64,
            _: i64,
            _: usize,
        ) -> Result<Vec<Bytes>, StoreError> {
            Ok(Vec::new())
        }
        fn index_at(&self, _: PartitionId, _: i64) -> Result<Option<IndexRow>, StoreError> {
            Ok(None)
        }
        fn index_rows(
            &self,
            _: PartitionId,
            _: i64,
            _: usize,
        ) -> Result<Vec<IndexRow>, StoreError> {
            Ok(Vec::new())
        }
        fn state(&self, _: StateKey) -> Result<Option<Bytes>, StoreError> {
            Ok(None)
        }
        fn states(&self, _: Tag, _: GroupId) -> Rows {
            Ok(Vec::new())
        }
    }

    #[test]
    fn a_store_of_the_first_release_compiles_and_fails_table_reads() {
        let row = Released.row(Table::Aborted, b"a").unwrap_err();
        assert!(row.to_string().contains("Aborted: Store::row is not"));
        let rows = Released.rows(Table::Aborted, b"a", b"b", 1).unwrap_err();
        assert!(rows.to_string().contains("Aborted: Store::rows is not"));
    }
}
