//! Limits of storage: writing, retention, compaction, disk space and repair.

use super::Limit;

pub(super) static REACHABLE: &[&Limit] = &[];

/// Bytes the writer thread gives to RocksDB at a time: what stays in the cache while it is copied.
pub const WRITE_BATCH_BYTES: usize = 1 << 20;
/// Bytes the writer thread makes durable with one fsync, at most.
pub const SYNC_BYTES: usize = 8 << 20;
/// A partition's sparse index has about one row per this many bytes of its log.
pub const INDEX_INTERVAL_BYTES: u64 = 64 << 10;
/// Bytes of rows, or of batches, read at a time where what is stored is examined after a loss.
pub const MEND_READ_BYTES: usize = 1 << 20;
/// Compaction threads, whatever `log.cleaner.threads` says.
pub const CLEANER_THREADS: u32 = 64;
/// Deleted record bytes from which on their disk space is given back at once.
pub const RECLAIM_BYTES: u64 = 32 << 20;
/// Dead bytes that data files may hold in addition to their share of the live bytes.
pub const RECLAIM_SLACK_BYTES: u64 = 128 << 20;
/// Fewer deleted bytes wait this long for more.
pub const RECLAIM_WAIT_MS: u64 = 60_000;
/// How often it is looked whether deleted bytes are enough.
pub const RECLAIM_LOOK_MS: u64 = 1000;
/// The longest rest between two reclaim passes.
pub const RECLAIM_REST_MS: u64 = 10_000;
/// How often a replica deletes the batches below its log start offsets, at least.
pub const RECLAIM_TRIMMED_MS: u64 = 5000;
/// The default of `ottla.storage.erasure.ms`: 30 days.
pub const ERASURE_MS: u64 = 30 * 86_400_000;
/// A pass that failed is tried again after this long, and then after twice as long, so many times.
pub const RECLAIM_RETRY_MS: u64 = 5000;
pub const RECLAIM_RETRY_DOUBLINGS: u32 = 7;
/// Stretches of deleted batches that are remembered, so that the space of large ones need not wait for the rest.
pub const DEAD_STRETCHES: usize = 65_536;
/// Partitions that retention looks at in one step, and trims with one entry per group.
pub const RETENTION_STEP_PARTITIONS: usize = 512;
/// A record that is past `retention.ms` goes alone, without the rest of its interval of the index, once it is late by one
/// part in so many, or by `segment.ms` if that is less: so often, and not at each look, a slow partition is trimmed.
pub const RETENTION_LATE_ONE_IN: u64 = 10;
/// Places of a compacted partition at which it is noted how much is left behind them.
pub const SIZE_POINTS: usize = 128;
/// Record bytes that compaction reads at a time.
pub const CLEANER_READ_BYTES: usize = 1 << 20;
/// What compaction writes at a time: little, so that no acknowledgement waits for much of it.
pub const CLEANER_WRITE_BYTES: usize = 256 << 10;
/// Operations in one of these writes.
pub const CLEANER_WRITE_OPS: usize = 1024;
/// Neighbouring batches that are deleted as a range, which costs every read of the partition a little.
pub const CLEANER_RANGE_BATCHES: usize = 16;
/// Compaction rests this many times as long as it works.
pub const CLEANER_REST_FACTOR: u32 = 3;
/// Stretches of a partition for which it is noted when they were compacted.
pub const CLEANER_MARKS: usize = 64;
/// A partition that could not be compacted is tried again after this long, and where it was for damage after
/// this long.
pub const CLEANER_RETRY_MS: u64 = 15_000;
pub const CLEANER_DAMAGE_RETRY_MS: u64 = 600_000;
/// How often a node samples its pending disk operations, reports them to its peers, and probes the disk with a sync.
pub const DISK_SAMPLE_MS: u32 = 100;
pub const DISK_REPORT_MS: u32 = 500;
pub const DISK_PROBE_MS: u32 = 1000;
/// A disk that makes no progress for this long is hung.
pub const DISK_HUNG_MS: u32 = 5000;
/// A disk is slow if stalls of this length fill most of the window, unless it writes at least at this rate.
pub const DISK_SLOW_MS: u32 = 1000;
pub const DISK_WINDOW_MS: u32 = 10_000;
pub const DISK_BUSY_BYTES_PER_S: u64 = 16 << 20;
/// A peer is faster if all its stalls of the recent period were shorter by this factor.
pub const DISK_RECENT_MS: u32 = 3000;
pub const DISK_SLOW_FACTOR: u32 = 4;
/// How long a disk must work before its node returns to service. Each relapse doubles it, up to the maximum.
pub const DISK_PROBATION_MS: u32 = 10_000;
pub const DISK_PROBATION_MAX_MS: u32 = 320_000;
/// After a stall of this length even a node that stays in service rejects Raft messages, which openraft would queue.
pub const DISK_UNRESPONSIVE_MS: u64 = 60_000;
/// A stall of this length ends a shutdown.
pub const DISK_SHUTDOWN_MS: u64 = 10_000;
/// How often free disk space is measured.
pub const SPACE_CHECK_MS: u64 = 100;
/// Least and most of the volume that `ottla.disk.reserve.bytes` keeps free by default, and its share.
pub const DISK_RESERVE_BYTES_MIN: u64 = 64 << 20;
pub const DISK_RESERVE_BYTES_MAX: u64 = 4 << 30;
pub const DISK_RESERVE_PERCENT: u64 = 5;
/// A file that is given up when the disk is full all the same.
pub const BALLAST_BYTES_MAX: u64 = 64 << 20;
/// Free space beyond the memtables with which writing goes on after the disk was full.
pub const SPACE_TO_RESUME_BYTES: u64 = 16 << 20;
/// A resume that failed is tried again after this long.
pub const RESUME_RETRY_MS: u64 = 1000;
/// How often the file that says how far the store is synced is itself synced.
pub const DURABLE_SYNC_MS: u64 = 1000;
/// Places of damaged data that are logged once each; more are only counted.
pub const DAMAGES_REMEMBERED: usize = 1000;
/// Compactions that met damaged data are tried again after this long.
pub const DAMAGED_COMPACTION_RETRY_MS: u64 = 600_000;
/// Threads of `ottla doctor`.
pub const DOCTOR_THREADS: usize = 4;
/// What `ottla doctor` may use for the tables and memtables of the folder it checks.
pub const DOCTOR_MEMORY_BYTES: u64 = 256 << 20;
/// Findings of `ottla doctor` that are told, altogether and of one partition; more are counted.
pub const DOCTOR_FINDINGS: usize = 1000;
pub const DOCTOR_FINDINGS_PER_PARTITION: usize = 20;
/// Partitions up to which `ottla doctor` lists each.
pub const DOCTOR_TABLE_ROWS: usize = 40;
/// Bytes that `ottla doctor --salvage` writes at a time.
pub const SALVAGE_WRITE_BYTES: usize = 4 << 20;
/// Places of one partition where reading is tried again after damage.
pub const DOCTOR_RETRIES_PER_PARTITION: usize = 10_000;
/// How often a replica looks whether reads met damage, and when it tries again what could not be healed.
pub const HEAL_LOOK_MS: u64 = 200;
pub const HEAL_RETRY_MS: u64 = 4000;
/// For how long a replica that has asked for data in the place of damaged data is handed no leadership: longer
/// than until it asks again.
pub const HEAL_SUSPECT_MS: u64 = 10_000;
/// Between two tries of a leader with damaged data to have another one lead.
pub const HEAL_HANDOVER_PAUSE_MS: u64 = 10_000;
/// How fast everything that is stored is read to find damage, and how often that begins at most.
pub const SCRUB_BYTES_PER_SECOND: u64 = 8 << 20;
pub const SCRUB_READ_BYTES: usize = 1 << 20;
pub const SCRUB_EVERY_MS: u64 = 86_400_000;
