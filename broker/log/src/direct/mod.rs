//! Writes large batches once: straight to a blob file, with only a reference in the write-ahead log (WAL).
//!
//! RocksDB's `enable_blob_direct_write` is not crash-safe by itself. `files.rs` and `replay.rs` make it so; see
//! docs/internals/decisions/0040-direct-write.md.

mod ffi;
mod files;
mod flushers;
mod pace;
mod queue;
mod replay;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use rocksdb::{WriteBatch, WriteOptions};

pub(crate) use files::{CLOSING, Files, OpenFiles};
pub(crate) use replay::{Replay, Restored, varint};

use crate::options::BLOB_BYTES_MIN;
use crate::store::{BATCH_HEAD_BYTES, Op};
use crate::verify::looks_like_footer;

/// For less, writing twice takes less time than syncing a second file.
const WRITE_BYTES_MIN: usize = 32 << 10;
/// Smaller batches are left to the flush, which sorts them by partition, so that reading them takes fewer disk accesses.
const MEAN_BATCH_BYTES_MIN: usize = 4 << 10;

/// Where a write puts the values that are large enough for a blob file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// It has none, or direct write is disabled.
    Default,
    BlobFile,
    Wal,
}

impl Destination {
    pub(crate) fn of<'a>(
        ops: impl Iterator<Item = &'a Op>,
        files: &Files,
        is_permitted: impl FnOnce() -> bool,
    ) -> Destination {
        let (mut count, mut bytes, mut is_ambiguous) = (0, 0, false);
        for (size, end) in ops.filter_map(blob) {
            count += 1;
            bytes += size;
            // RocksDB would take the file for finished, and refuse to read this batch while it is the last one.
            is_ambiguous |= looks_like_footer(end);
        }
        if count == 0 || !files.is_enabled() {
            return Destination::Default;
        }
        let is_large = bytes / count >= MEAN_BATCH_BYTES_MIN
            && (bytes >= WRITE_BYTES_MIN || files.is_holding());
        match is_large && !is_ambiguous && is_permitted() {
            true => Destination::BlobFile,
            false => Destination::Wal,
        }
    }

    /// Empties a batch for a write to this destination, and keeps its buffer if possible.
    ///
    /// RocksDB has no option per write, but it leaves a batch in the WAL if it contains a merge. This one is for a column
    /// family that does not exist, so writing and replaying skip it.
    pub(crate) fn reset(self, batch: &mut WriteBatch) {
        if self != Destination::Wal {
            return batch.clear();
        }
        if batch.rollback_to_save_point().is_err() {
            let mut merge = vec![0; replay::HEADER_BYTES - 4];
            merge.extend(1u32.to_le_bytes());
            merge.push(replay::MERGE);
            replay::put_varint(&mut merge, i32::MAX as u64);
            merge.extend([0, 0]);
            *batch = WriteBatch::from_data(&merge);
        }
        batch.set_save_point();
    }

    pub(crate) fn options(self) -> WriteOptions {
        let mut options = WriteOptions::default();
        options.set_ignore_missing_column_families(self == Destination::Wal);
        options
    }

    pub(crate) fn is_empty(self, batch: &WriteBatch) -> bool {
        batch.len() == usize::from(self == Destination::Wal)
    }
}

/// The size and the last part of an operation's value, if it is large enough for a blob file.
pub(crate) fn blob(op: &Op) -> Option<(usize, &[u8])> {
    let (size, end) = match op {
        Op::PutBatch { head, body, .. } => (head.len() + body.len(), body),
        Op::ReplaceBatch { batch, .. } => (batch.len(), batch),
        _ => return None,
    };
    (size >= BLOB_BYTES_MIN).then_some((size, end))
}

/// The same value without its head. RocksDB appends that to the blob file in one piece.
pub(crate) fn body(op: &Op) -> Option<Bytes> {
    blob(op)?;
    match op {
        Op::PutBatch { body, .. } => Some(body.clone()),
        Op::ReplaceBatch { batch, .. } => Some(batch.slice(BATCH_HEAD_BYTES..)),
        _ => None,
    }
}
