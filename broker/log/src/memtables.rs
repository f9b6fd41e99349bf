//! Keeps the memtables of all column families with batches within the memory share of one.
//!
//! RocksDB limits each family separately. Its `WriteBufferManager` could limit their sum, but would also change when a
//! single busy family flushes, and its stall cannot be ended on a full disk.
//!
//! Directly written batches take no memtable space, but a start loads them into memtables. They count as if they did.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_proto::memory::MemoryShares;
use rocksdb::FlushOptions;

use crate::health::Health;
use crate::lifetime::Class;
use crate::rocks::Database;

/// Each flush starts a write-ahead log. With direct write they stay too small to reach RocksDB's limit on their size, so
/// all column families are flushed after this many, which releases the logs.
pub(crate) const FLUSHES_PER_FULL_FLUSH: u64 = 4;

pub(crate) struct Memtables {
    memtable_bytes: u64,
    unchecked_bytes: u64,
    /// Bytes written directly since the last flush that was started here.
    direct_bytes: BTreeMap<Class, u64>,
    direct_flushes: u64,
}

impl Memtables {
    pub(crate) fn new(memory: &MemoryShares) -> Memtables {
        Memtables {
            memtable_bytes: memory.memtable_bytes as u64,
            unchecked_bytes: 0,
            direct_bytes: BTreeMap::new(),
            direct_flushes: 0,
        }
    }

    pub(crate) fn wrote_directly(&mut self, class: Class, bytes: usize) {
        *self.direct_bytes.entry(class).or_default() += bytes as u64;
    }

    /// Starts a flush of every family that has directly written batches.
    pub(crate) fn flush_all_direct(&mut self, db: &Database) {
        self.direct_bytes
            .retain(|class, _| !start_flush(db, class.name()));
    }

    fn flush_direct(&mut self, db: &Database) {
        if self.direct_bytes.values().sum::<u64>() < self.memtable_bytes {
            return;
        }
        self.direct_flushes += 1;
        if self.direct_flushes.is_multiple_of(FLUSHES_PER_FULL_FLUSH) {
            self.direct_bytes.clear();
            for name in db.inner.cf_names() {
                start_flush(db, &name);
            }
        } else if let Some((class, bytes)) = self
            .direct_bytes
            .iter_mut()
            .max_by_key(|(_, bytes)| **bytes)
        {
            *bytes = 0;
            start_flush(db, class.name());
        }
    }

    /// Called by the writer after a write. Flushes the fullest memtable when the active ones together exceed the size of
    /// one, and blocks while flushes lag too far behind.
    pub(crate) fn wrote(&mut self, bytes: usize, db: &Database, health: &Health) {
        self.flush_direct(db);
        self.unchecked_bytes += bytes as u64;
        if self.unchecked_bytes < self.memtable_bytes / 8 {
            return;
        }
        self.unchecked_bytes = 0;
        let classes = db.classes();
        let sizes = |property| {
            let names = classes.iter().map(|class| class.name());
            names.map(move |name| (db.property(name, property), name))
        };
        let sum = |property| sizes(property).map(|(bytes, _)| bytes).sum::<u64>();
        let (active, all) = (
            "rocksdb.cur-size-active-mem-table",
            "rocksdb.cur-size-all-mem-tables",
        );
        // The margin lets a single busy family reach its own limit first.
        if sum(active) > self.memtable_bytes + self.memtable_bytes / 4
            && let Some((_, name)) = sizes(active).max()
            && !start_flush(db, name)
        {
            return;
        }
        while sum(all) > self.memtable_bytes * MemoryShares::MEMTABLES as u64
            && sum("rocksdb.num-running-flushes") > 0
            && health.failure().is_none()
            && !health.has_no_space()
        {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

fn start_flush(db: &Database, name: &str) -> bool {
    let mut options = FlushOptions::default();
    options.set_wait(false);
    options.set_allow_write_stall(true);
    let started = db.inner.flush_cf_opt(&db.family(name), &options);
    started
        .inspect_err(|error| tracing::debug!(%error, name, "failed to start a flush"))
        .is_ok()
}
