//! RocksDB's settings. Those of logs and flushes were measured together: docs/internals/decisions/0032-short-logs-buffered-flushes.md.

use std::path::Path;
use std::time::Duration;

use ottla_proto::limits::{DISK_RESERVE_BYTES_MIN, ERASURE_MS};
use ottla_proto::memory::MemoryShares;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BlockBasedPinningTier, Cache, ColumnFamilyDescriptor,
    DBCompressionType, DBRecoveryMode, Options,
};

use crate::keys;
use crate::lifetime::Class;
use crate::rocks::Db;
use crate::space::{default_reserve, volume};

const MB: usize = 1 << 20;
/// From here on RocksDB begins another manifest, unless it would be as large: it is read at each start, and by the monitor
/// whenever it has changed.
const MANIFEST_BYTES: usize = 4 * MB;
/// RocksDB's default for how far the manifest may outgrow its live contents.
const MANIFEST_GROWTH_PERCENT: usize = 500;
/// RocksDB's diagnostic log, `LOG`, is rotated at this size.
const INFO_LOG_BYTES: usize = 4 * MB;
/// Slightly more than the largest memtable, so that a flush usually writes one file.
const BLOB_FILE_BYTES: u64 = 80 << 20;
/// Smaller batches are stored in SST files.
pub(crate) const BLOB_BYTES_MIN: usize = 512;
const FLUSH_PIECE_BYTES: u64 = 256 << 10;
/// Three of the largest memtables: so few write-ahead logs that each is used again, and soon. Syncing what overwrites a file
/// takes a third of the time of syncing what makes one grow.
const LOGS_BYTES_MAX: u64 = 3 * MemoryShares::MEMTABLE_BYTES_MAX as u64;
/// How fast the last memtable fills while flushes lag behind. Not slowed down, writers stood still for one or two seconds until
/// a flush was done; the default of 16 MB/s delays each megabyte by 62 ms.
const DELAYED_WRITE_BYTES_PER_S: u64 = 64 << 20;
/// Bytes that one compaction rewrites, as far as it can be divided.
pub(crate) const COMPACTION_BYTES: u64 = 256 << 20;

/// What an operator decides; everything else here is fixed.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    pub memory: MemoryShares,
    /// Disk space that new records leave free; by default a share of the volume.
    pub disk_reserve_bytes: Option<u64>,
    /// Starts although acknowledged data is missing.
    pub accept_loss: bool,
    /// Deleted data leaves every file within this time.
    pub erasure_time: Duration,
    /// Writes large batches straight to blob files, once the data directory's format permits it.
    pub direct_write: bool,
}

impl StoreOptions {
    /// The write-ahead logs together; then the oldest memtables are flushed. It is about what a start after a
    /// crash replays.
    fn logs_bytes(&self) -> u64 {
        (2 * self.unflushed_bytes_max()).min(LOGS_BYTES_MAX)
    }

    /// All memtables of records together.
    fn unflushed_bytes_max(&self) -> u64 {
        self.memory.memtable_bytes as u64 * MemoryShares::MEMTABLES as u64
    }

    /// The size of a column family's memtables.
    pub(crate) fn memtable_bytes(&self, name: &str) -> usize {
        match name {
            keys::TABLES => self.memory.small_memtable_bytes / 2,
            keys::RAFT | keys::INDEX | keys::STATE => self.memory.small_memtable_bytes,
            _ => self.memory.memtable_bytes,
        }
    }

    /// On a full disk a blob file is relocated within the reserve, so small volumes get small files.
    fn blob_file_bytes(&self, path: &Path) -> u64 {
        let total_bytes = volume(path).map_or(u64::MAX, |volume| volume.total_bytes);
        let reserve = self.disk_reserve_bytes;
        let reserve = reserve.unwrap_or_else(|| default_reserve(total_bytes));
        (reserve.max(DISK_RESERVE_BYTES_MIN) / 4).min(BLOB_FILE_BYTES)
    }

    /// What RocksDB allocates ahead for a write-ahead log, all at once: a memtable and a tenth.
    pub(crate) fn log_ahead_bytes(&self) -> u64 {
        (self.memory.memtable_bytes + self.memory.memtable_bytes / 10) as u64
    }

    pub fn new(memory: MemoryShares) -> StoreOptions {
        StoreOptions {
            memory,
            disk_reserve_bytes: None,
            accept_loss: false,
            erasure_time: Duration::from_millis(ERASURE_MS),
            direct_write: true,
        }
    }
}

pub(crate) fn database(options: &StoreOptions) -> Options {
    let mut db = Options::default();
    db.create_if_missing(true);
    db.create_missing_column_families(true);
    // A torn last write is normal after a crash and was never acknowledged; stop at it.
    db.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    db.set_max_total_wal_size(options.logs_bytes());
    db.set_recycle_log_file_num(4);
    // Each log names the one before it: a missing or cut one is noticed.
    db.set_track_and_verify_wals(true);
    db.set_wal_bytes_per_sync(MB as u64);
    // Flushes go through the page cache, so that the next piece is made while the disk takes the last one. They wait for
    // that one before they hand over another: each sync of the log queues behind what is under way.
    db.set_bytes_per_sync(FLUSH_PIECE_BYTES);
    db.set_strict_bytes_per_sync(true);
    db.set_writable_file_max_buffer_size(FLUSH_PIECE_BYTES);
    db.set_delayed_write_rate(DELAYED_WRITE_BYTES_PER_S);
    // There is one writer thread, so the concurrent memtable only costs.
    db.set_allow_concurrent_memtable_write(false);
    db.set_advise_random_on_open(false);
    // Two flushes at a time without direct write. One takes all memtables that wait, and frees none before it has written
    // all, which stops writers for up to two seconds.
    db.set_max_background_jobs(8);
    db.set_max_open_files(1024);
    db.set_keep_log_file_num(3);
    db.set_max_log_file_size(INFO_LOG_BYTES);
    db.set_max_manifest_file_size(MANIFEST_BYTES);
    // Start-up after a crash replays the WAL into memtables and serves; flushing comes later.
    db.set_avoid_flush_during_recovery(true);
    db.set_skip_stats_update_on_db_open(true);
    db.set_stats_dump_period_sec(0);
    db
}

/// The options that decide when RocksDB replaces the manifest. `is_tiny`: at every edit.
pub(crate) fn manifest_limits(is_tiny: bool) -> [(&'static str, String); 2] {
    let (bytes, percent) = match is_tiny {
        true => (1, 0),
        false => (MANIFEST_BYTES, MANIFEST_GROWTH_PERCENT),
    };
    [
        ("max_manifest_file_size", bytes.to_string()),
        ("max_manifest_space_amp_pct", percent.to_string()),
    ]
}

/// The options of the column families, which share the block cache.
pub(crate) struct Families {
    options: StoreOptions,
    pub(crate) cache: Cache,
    blob_file_bytes: u64,
    /// Safe only for a database that is opened with [`Files`](crate::direct::Files).
    pub is_direct: bool,
}

impl Families {
    pub(crate) fn new(path: &Path, options: &StoreOptions) -> Families {
        Families {
            options: options.clone(),
            cache: Cache::new_lru_cache(options.memory.block_cache_bytes),
            blob_file_bytes: options.blob_file_bytes(path),
            is_direct: false,
        }
    }

    /// All families of the database in `path`. `roomy`: memtables hold whatever the write-ahead logs hold, so that
    /// replaying flushes nothing.
    pub(crate) fn descriptors(&self, path: &Path, roomy: bool) -> Vec<ColumnFamilyDescriptor> {
        // If the manifest is unreadable, opening the database fails and reports why.
        let stored = Db::list_cf(&Options::default(), path).unwrap_or_default();
        let added = Class::among(&stored).into_iter().skip(1).map(Class::name);
        let describe = |name| {
            let mut options = self.of(name);
            if roomy {
                options.set_write_buffer_size(4 * self.options.unflushed_bytes_max() as usize);
            }
            ColumnFamilyDescriptor::new(name, options)
        };
        keys::ALL.into_iter().chain(added).map(describe).collect()
    }

    pub(crate) fn of(&self, name: &str) -> Options {
        let (mut family, mut block) = (Options::default(), BlockBasedOptions::default());
        family.set_compression_type(DBCompressionType::None);
        family.set_write_buffer_size(self.options.memtable_bytes(name));
        family.set_max_write_buffer_number(2);
        match name {
            keys::RAFT | keys::INDEX | keys::STATE => {}
            keys::TABLES => {
                // Most lookups in the tables are for new producers and groups, which have no row.
                block.set_bloom_filter(10.0, false);
                block.set_partition_filters(true);
            }
            _ => {
                family.set_enable_blob_files(true);
                family.set_min_blob_size(BLOB_BYTES_MIN as u64);
                family.set_enable_blob_direct_write(self.is_direct);
                family.set_blob_file_size(self.blob_file_bytes);
                family.set_blob_compression_type(DBCompressionType::None);
                // What a compaction needs of a disk that is nearly full before it gives anything back.
                family.set_max_compaction_bytes(COMPACTION_BYTES);
                family.set_max_write_buffer_number(MemoryShares::MEMTABLES);
                family.set_arena_block_size(MB);
            }
        }
        block.set_block_cache(&self.cache);
        block.set_format_version(5);
        // Small batches make many and large tables, whose indexes would lie outside of all bounds. They are cached in
        // pieces; only what finds the pieces stays.
        block.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        block.set_cache_index_and_filter_blocks(true);
        block.set_top_level_index_pinning_tier(BlockBasedPinningTier::All);
        family.set_block_based_table_factory(&block);
        family
    }
}

#[cfg(test)]
mod tests {
    use ottla_proto::memory::MIN_MEMORY_BYTES;

    use super::*;

    #[test]
    fn the_diagnostic_log_is_rotated_and_old_ones_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let options = database(&StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES)));
        let db = Db::open(&options, directory.path()).unwrap();
        // RocksDB logs the options that it refuses.
        let line = "x".repeat(16 << 10);
        for _ in 0..5 * INFO_LOG_BYTES / line.len() {
            db.set_options(&[("unknown", &line)]).unwrap_err();
        }
        let files = std::fs::read_dir(directory.path()).unwrap().flatten();
        let logs = files.filter(|file| file.file_name().to_string_lossy().starts_with("LOG"));
        let sizes: Vec<_> = logs
            .map(|file| file.metadata().unwrap().len() as usize)
            .collect();
        assert_eq!(sizes.len(), 3);
        assert!(
            sizes.iter().all(|size| *size < INFO_LOG_BYTES + MB),
            "{sizes:?}"
        );
    }
}
