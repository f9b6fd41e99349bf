//! What RocksDB's background work runs into: flushes, compactions, the manifest.
//!
//! RocksDB stops all writes where it cannot tell what a failure touched. Two cases are told apart
//! here. A full disk is waited out (`space.rs` resumes). Damage that a compaction only *reads*, or a
//! table that is opened, has lost nothing more by being found: that column family's compactions pause, writes
//! go on, and who reads the damaged range is told. Everything else is final.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use rocksdb::event_listener::{
    BackgroundErrorStatus, CompactionJobInfo, DBBackgroundErrorReason, DBCompactionReason,
    EventListener, MutableStatus,
};

use crate::direct::CLOSING;
use crate::health::Health;
use crate::store::is_corruption;

pub(crate) struct Listener {
    pub health: Arc<Health>,
    pub compactions: Arc<Compactions>,
}

/// Compactions that failed.
#[derive(Default)]
pub(crate) struct Compactions {
    /// For whatever reason, for who asked for them.
    failed: AtomicU64,
    /// Column families in which an automatic compaction found corruption. RocksDB would retry it every second.
    damaged: Mutex<BTreeSet<String>>,
    #[cfg(test)]
    pub read_keys: AtomicU64,
}

impl Compactions {
    pub(crate) fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    /// The column families that ran into corruption since the last call.
    pub(crate) fn take_damaged(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.damaged.lock().expect("never poisoned"))
    }

    fn note(&self, job: &CompactionJobInfo) {
        let is_automatic = job.compaction_reason() != DBCompactionReason::KManualCompaction;
        if !is_automatic {
            count_rewritten(job.total_output_bytes());
        }
        #[cfg(test)]
        (self.read_keys).fetch_add(job.input_records(), Ordering::Relaxed);
        let Err(error) = job.status() else { return };
        self.failed.fetch_add(1, Ordering::Relaxed);
        if is_automatic && is_of_a_read(error.as_ref()) {
            let name = job.cf_name().unwrap_or_default();
            let mut damaged = self.damaged.lock().expect("never poisoned");
            damaged.insert(String::from_utf8_lossy(&name).into_owned());
        }
    }
}

impl EventListener for Listener {
    fn on_background_error(&self, reason: DBBackgroundErrorReason, status: MutableStatus) {
        let Err(error) = status.result() else { return };
        let what = error.as_ref();
        if what.contains(CLOSING) {
            return;
        }
        let reads = matches!(
            reason,
            DBBackgroundErrorReason::KCompaction | DBBackgroundErrorReason::KAsyncFileOpen
        );
        if is_no_space(what) {
            self.health.ran_out_of_space(what);
            // RocksDB calls it final if the next log could not be begun. The current one is still
            // whole, and nothing was written: it can be waited out like any full disk.
            if matches!(reason, DBBackgroundErrorReason::KMemTable) {
                status.reset();
            }
        } else if reads && is_of_a_read(what) {
            self.health.note_damage(what);
            status.reset();
        } else {
            self.health.fail(kind(what), what);
        }
    }

    fn on_compaction_completed(&self, job: &CompactionJobInfo) {
        self.compactions.note(job);
    }

    /// RocksDB's own way looks every five seconds and wants a whole memtable free; the monitor
    /// looks often and knows how much is needed.
    fn on_error_recovery_begin(
        &self,
        _: DBBackgroundErrorReason,
        _: &BackgroundErrorStatus,
        automatic: &mut bool,
    ) {
        *automatic = false;
    }
}

/// Counts live bytes that were written again to free space or to erase deleted data.
pub(crate) fn count_rewritten(bytes: u64) {
    metrics::counter!("ottla_log_reclaim_rewritten_bytes_total").increment(bytes);
}

/// RocksDB's text for ENOSPC.
pub(crate) fn is_no_space(error: &str) -> bool {
    error.contains("No space left on device")
}

/// Damaged, unreadable or missing input, as against output that could not be written.
pub(crate) fn is_of_a_read(error: &str) -> bool {
    let reads = [
        "While pread offset",
        "While open a file for random read",
        "No such file or directory",
    ];
    is_corruption(error) || reads.iter().any(|text| error.contains(text))
}

/// What failed, for the metric.
pub(crate) fn kind(error: &str) -> &'static str {
    let syncs = ["While fdatasync", "While fsync", "While sync_file_range"];
    match error {
        e if is_corruption(e) => "damaged",
        e if syncs.iter().any(|text| e.contains(text)) => "sync",
        _ => "write",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_rocksdb_are_told_apart() {
        let full = "IO error: No space left on device: While appending to file: /d/000008.log: \
                    No space left on device";
        assert!(is_no_space(full) && !is_of_a_read(full));
        let sync = "IO error: While fdatasync: /sync/000008.log: Input/output error";
        assert_eq!((kind(sync), is_of_a_read(sync)), ("sync", false));
        let write = "IO error: While appending to file: /sync/000008.log: Input/output error";
        assert_eq!((kind(write), is_of_a_read(write)), ("write", false));
        let read = "IO error: While pread offset 5 len 9: /d/000009.sst: Input/output error";
        assert!(is_of_a_read(read));
        let bad = "Corruption: block checksum mismatch: stored = 1, computed = 2 in /d/000009.sst";
        assert_eq!((kind(bad), is_of_a_read(bad)), ("damaged", true));
    }
}
