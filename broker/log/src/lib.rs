//! The broker's storage: one RocksDB, one writer thread, one fsync for many partitions at a time.
//!
//! [`Store`] is the narrow door: ordered writes with a completion, and plain reads. [`RocksStore`]
//! is the real one; [`MemoryStore`] serves unit tests and simulations. Neither knows Raft, Kafka's
//! protocol or what a record means: a batch is opaque bytes behind a 16-byte head.
//!
//! Invariants:
//! 1. Writes become durable in the order they were submitted; `done` is called in that order.
//! 2. `done(Ok)` means synced to disk: it survives a power loss.
//! 3. A write's operations are atomic.
//! 4. Acknowledged data that is missing after a crash is noticed at the start (`durable.rs`).
//! 5. What a read returns has passed a checksum; what does not pass is an error.

mod batch;
mod blob;
mod compact;
mod creation;
mod dead;
mod direct;
mod durable;
mod freed;
mod health;
mod inherited;
mod keys;
mod lifetime;
mod listener;
mod loss;
mod memory;
mod memtables;
mod open;
mod options;
mod orphans;
mod page_cache;
mod placement;
mod probe;
mod read;
mod reclaim;
mod rocks;
mod routes;
mod space;
mod store;
mod syncer;
#[cfg(test)]
mod table_tests;
mod unreadable;
pub mod verify;
mod wal;
mod writer;

pub use batch::{
    BatchFacts, BatchKind, abort_marker, batch_max_timestamp, batch_span, has_lost_records,
    lost_batch,
};
pub use creation::has_no_data;
pub use durable::missing_sync_marker;
pub use health::{FAILURE_KINDS, Trouble};
pub use keys::{StateKey, Table, Tag, aborted_key};
pub use lifetime::Lifetime;
pub use memory::MemoryStore;
pub use options::StoreOptions;
pub use rocks::{RocksStore, StoreStats};
pub use store::{BATCH_HEAD_BYTES, BatchRead, Done, IndexRow, Op, Store, StoreError, Write};
