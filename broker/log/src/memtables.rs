//! Keeps the memtables of all column families with batches within the memory share of one.
//!
//! RocksDB limits each family separately. Its `WriteBufferManager` could limit their sum, but would also change when a
//! single busy family flushes, and its stall cannot be ended on a full disk.

use std::time::Duration;

use ottla_proto::memory::MemoryShares;
use rocksdb::FlushOptions;

use crate::health::Health;
use crate::rocks::Database;

pub(crate) struct Memtables {
    memtable_bytes: u64,
    unchecked_bytes: u64,
}

impl Memtables {
    pub(crate) fn new(memory: &MemoryShares) -> Memtables {
        Memtables {
            memtable_bytes: memory.memtable_bytes as u64,
            unchecked_bytes: 0,
        }
    }

    /// Called by the writer after a write. Flushes the fullest memtable when the active ones together exceed the size of
    /// one, and blocks while flushes lag too far behind.
    pub(crate) fn wrote(&mut self, bytes: usize, db: &Database, health: &Health) {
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
        {
            let mut options = FlushOptions::default();
            options.set_wait(false);
            options.set_allow_write_stall(true);
            if let Err(error) = db.inner.flush_cf_opt(&db.family(name), &options) {
                return tracing::debug!(%error, name, "failed to start a flush");
            }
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
