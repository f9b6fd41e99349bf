//! Removes deleted data from every file within the erasure time.
//!
//! A *round* erases everything that was deleted before it began. Rounds begin half the erasure time apart, which leaves
//! the other half to finish. The start time of the last complete round is stored, so restarts do not postpone the next.
//!
//! 1. Flush all memtables and empty the obsolete write-ahead logs, which RocksDB would keep for recycling.
//! 2. Rewrite the SST files of every column family that may hold deleted data.
//! 3. Relocate the blob files that contain garbage, one step per call.
//! 4. Replace the manifest, which records the first and last key of former SST files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;

use super::relocate::blob_files;
use super::{Reclaimer, leaked, policy, retry};
use crate::compact::Way;
use crate::keys::{self, Table};
use crate::lifetime::Class;
use crate::open::{ACCEPTED, DAMAGED, log_files, names};
use crate::options::manifest_limits;
use crate::rocks::Database;
use crate::store::{Op, Write};
use crate::writer::Job;

/// In [`Table::Maintenance`]: the time before which all deletions are erased, in ms since the epoch, u64.
const ERASED_UNTIL: &[u8] = b"erased-until";

fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}

/// When erasure becomes overdue. The space monitor reports it, because a compaction may block the reclaimer for long.
pub(crate) struct Deadline(AtomicU64);

impl Deadline {
    pub(crate) fn is_overdue(&self) -> bool {
        unix_ms(SystemTime::now()) > self.0.load(Ordering::Relaxed)
    }
}

pub(crate) struct Erasure {
    within_ms: u64,
    erased_until_ms: Option<u64>,
    pub deadline: Arc<Deadline>,
    /// Families that the next round must cover, or that the current one does.
    classes: BTreeSet<Class>,
    round: Option<Round>,
    failures: u32,
    retry_at: Option<Instant>,
    /// Directories of write-ahead logs that a start saved for inspection, and when.
    saved_logs: Vec<(PathBuf, u64)>,
}

struct Round {
    began_ms: u64,
    /// Blob files that contain garbage.
    files: BTreeMap<Class, BTreeSet<u64>>,
    is_complete: bool,
}

impl Erasure {
    pub(crate) fn load(db: &Database, within: Duration) -> Erasure {
        let key = keys::row(Table::Maintenance, ERASED_UNTIL);
        let number = |row: Vec<u8>| row.try_into().map_or(0, u64::from_be_bytes);
        let stored = db.inner.get_cf(&db.tables(), key);
        let mut erasure = Erasure {
            within_ms: u64::try_from(within.as_millis()).unwrap_or(u64::MAX),
            erased_until_ms: None,
            deadline: Arc::new(Deadline(AtomicU64::new(u64::MAX))),
            classes: BTreeSet::new(),
            round: None,
            failures: 0,
            retry_at: None,
            saved_logs: saved_logs(db.inner.path()),
        };
        // An unreadable row makes a round due.
        if let Some(ms) = stored.map_or(Some(0), |row| row.map(number)) {
            erasure.advance(ms);
        }
        erasure
    }

    pub(super) fn advance(&mut self, erased_until_ms: u64) {
        self.erased_until_ms = Some(erased_until_ms);
        let deadline = erased_until_ms.saturating_add(self.within_ms);
        self.deadline.0.store(deadline, Ordering::Relaxed);
    }

    fn remove_saved_logs(&mut self, now_ms: u64) {
        let is_due =
            |(_, saved_ms): &mut (_, u64)| now_ms.abs_diff(*saved_ms) >= self.within_ms / 2;
        for (path, _) in self.saved_logs.extract_if(.., is_due) {
            let folder = path.display();
            match fs::remove_dir_all(&path) {
                Ok(()) => tracing::info!(%folder, "erased saved write-ahead logs"),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::error!(%folder, %error, "failed to erase saved write-ahead logs; delete the directory")
                }
            }
        }
    }
}

fn saved_logs(path: &Path) -> Vec<(PathBuf, u64)> {
    let saved = names(path).into_iter();
    let saved = saved.filter(|name| name == DAMAGED || name.starts_with(ACCEPTED));
    let with_time = |name: String| {
        let modified = fs::metadata(path.join(&name)).and_then(|m| m.modified());
        Some((path.join(name), unix_ms(modified.ok()?)))
    };
    saved.filter_map(with_time).collect()
}

impl Reclaimer {
    /// Does the next piece of erasure work, if any is due. True if more follows.
    pub(crate) fn erase(&mut self, now: SystemTime) -> bool {
        let now_ms = unix_ms(now);
        self.erasure.remove_saved_logs(now_ms);
        let Some(erased_until_ms) = self.erasure.erased_until_ms else {
            // A new directory, or one from a release without erasure: the time counts from now.
            if self.store_erased_until(now_ms) {
                self.erasure.advance(now_ms);
            }
            return false;
        };
        // A clock that was set back must not postpone erasure.
        let is_due = now_ms.abs_diff(erased_until_ms) >= self.erasure.within_ms / 2
            && self.erasure.retry_at.is_none_or(|at| Instant::now() >= at);
        let mut round = match self.erasure.round.take() {
            Some(round) => round,
            None if is_due => self.begin_round(now_ms, erased_until_ms),
            None => return false,
        };
        if self.continue_round(&mut round) {
            self.erasure.round = Some(round);
            return true;
        }
        self.end_round(&round, erased_until_ms);
        false
    }

    /// Frees the space of the write-ahead logs that are kept for recycling.
    pub(super) fn shrink_logs(&self) {
        let emptied = self.erasure.erased_until_ms.map(|ms| self.empty_logs(ms));
        if let Some(Err(error)) = emptied {
            tracing::debug!(%error, "failed to empty the old write-ahead logs");
        }
    }

    fn begin_round(&mut self, began_ms: u64, erased_until_ms: u64) -> Round {
        self.erasure.classes.extend(self.freed.take_unerased());
        let emptied = self.empty_logs(erased_until_ms);
        if let Err(error) = &emptied {
            tracing::warn!(%error, "failed to erase the old write-ahead logs");
        }
        let mut is_complete = emptied.is_ok();
        for name in keys::ALL.into_iter().filter(|name| *name != keys::LOG) {
            is_complete &= self.compact(name, Way::Everything);
        }
        let mut files = BTreeMap::new();
        for class in self.erasure.classes.clone() {
            is_complete &= self.sweep(class, Way::Everything);
            let found = blob_files(&self.db, class).into_iter();
            let found = found.filter(|file| file.garbage > 0);
            files.insert(class, found.map(|file| file.number).collect());
        }
        Round {
            began_ms,
            files,
            is_complete,
        }
    }

    /// Relocates one step of the round's files. False if none is left that can be.
    fn continue_round(&mut self, round: &mut Round) -> bool {
        while let Some(entry) = round.files.first_entry() {
            let class = *entry.key();
            let mut files = blob_files(&self.db, class);
            files.retain(|file| entry.get().contains(&file.number));
            let is_done = files.is_empty();
            let files = self.movable(class, files);
            let step = policy::step(files, self.usage(class).sorted, self.room_bytes());
            if !step.is_empty() && self.relocate(class, &step) {
                return true;
            }
            round.is_complete &= is_done;
            entry.remove();
        }
        false
    }

    fn end_round(&mut self, round: &Round, erased_until_ms: u64) {
        let is_replaced = self.replace_manifest(erased_until_ms);
        self.may_have_leaked = !leaked::remove(&self.db);
        if round.is_complete && is_replaced && self.store_erased_until(round.began_ms) {
            self.erasure.advance(round.began_ms);
            self.erasure.classes.clear();
            (self.erasure.failures, self.erasure.retry_at) = (0, None);
            tracing::info!(
                deleted_before_ms = round.began_ms,
                "erased deleted data from all files"
            );
        } else if !self.freed.is_closing() {
            let pause = Duration::from_millis(self.erasure.within_ms / 64);
            let pause = pause.max(retry(self.erasure.failures));
            self.erasure.failures = self.erasure.failures.saturating_add(1);
            self.erasure.retry_at = Instant::now().checked_add(pause);
            tracing::warn!(
                "failed to erase all deleted data because of corrupt files or too little disk space; will retry"
            );
        }
    }

    fn store_erased_until(&self, ms: u64) -> bool {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let write = Write {
            ops: vec![Op::PutRow {
                table: Table::Maintenance,
                key: Bytes::from_static(ERASED_UNTIL),
                value: Bytes::copy_from_slice(&ms.to_be_bytes()),
            }],
            // Losing it only repeats a round.
            sync: false,
            done: Box::new(move |result| drop(sender.send(result))),
        };
        let job = Job::Write(write, Instant::now());
        self.queue.send(job).is_ok() && matches!(receiver.recv(), Ok(Ok(())))
    }

    /// Flushes all memtables. The write makes RocksDB start a new log and edit the manifest even if it is idle.
    fn write_and_flush(&self, erased_until_ms: u64) -> io::Result<()> {
        if !self.store_erased_until(erased_until_ms) {
            return Err(io::Error::other("storage rejects writes"));
        }
        self.db.flush().map_err(io::Error::other)
    }

    /// RocksDB recycles no log while file deletions are disabled. The flush therefore continues in a new file, and the
    /// obsolete logs can be truncated without racing with their reuse.
    fn empty_logs(&self, erased_until_ms: u64) -> io::Result<()> {
        let db = &self.db.inner;
        db.disable_file_deletions().map_err(io::Error::other)?;
        let newest = log_files(db.path()).last().map_or(0, |(number, _)| *number);
        let emptied = self.write_and_flush(erased_until_ms).and_then(|()| {
            let needed = db.property_int_value("rocksdb.min-log-number-to-keep");
            let needed = needed.ok().flatten().unwrap_or(0);
            if needed <= newest {
                return Err(io::Error::other("a flushed log is still in use"));
            }
            let logs = log_files(db.path()).into_iter();
            logs.filter(|(number, _)| *number < needed)
                .try_for_each(|(_, path)| truncate(&path))
        });
        db.enable_file_deletions().map_err(io::Error::other)?;
        emptied
    }

    fn replace_manifest(&self, erased_until_ms: u64) -> bool {
        let db = &self.db.inner;
        let limit = |is_tiny| {
            let limits = manifest_limits(is_tiny);
            let limits = limits.each_ref().map(|(key, value)| (*key, value.as_str()));
            db.set_db_options(&limits).is_ok()
        };
        let is_replaced = limit(true) && self.write_and_flush(erased_until_ms).is_ok();
        limit(false) && is_replaced
    }
}

fn truncate(path: &Path) -> io::Result<()> {
    match File::options().write(true).truncate(true).open(path) {
        Ok(file) => file.sync_all(),
        // RocksDB had already decided to delete it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
