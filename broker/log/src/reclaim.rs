//! Frees the disk space of deleted batches, on a thread of its own. See docs/internals/decisions/0006-disk-space.md.
//!
//! A deletion only writes a tombstone. A *sweep* compacts the SST files of one column family, after which RocksDB
//! removes the blob files that nothing refers to and knows the garbage in the others. *Relocation* (`relocate.rs`)
//! empties blob files that are partly dead. `policy.rs` decides when either is worth its cost, and `erase.rs` forces
//! both within the erasure time.

mod erase;
mod leaked;
mod policy;
mod relocate;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant, SystemTime};

use ottla_base::Backoff;
use ottla_proto::limits::{
    DAMAGED_COMPACTION_RETRY_MS, RECLAIM_BYTES, RECLAIM_LOOK_MS, RECLAIM_REST_MS,
    RECLAIM_RETRY_DOUBLINGS, RECLAIM_RETRY_MS, RECLAIM_SLACK_BYTES, SPACE_CHECK_MS,
};

pub(crate) use self::erase::Deadline;
use self::erase::Erasure;
use self::policy::{BlobFile, Usage};
use self::relocate::blob_files;
use crate::compact::{Compactor, Way, stretch_cost};
use crate::freed::Freed;
use crate::health::{Health, Pressure};
use crate::keys;
use crate::lifetime::Class;
use crate::listener::Compactions;
use crate::memtables::FLUSHES_PER_FULL_FLUSH;
use crate::options::StoreOptions;
use crate::rocks::Database;
use crate::writer::Job;

/// How long to wait after so many consecutive failures.
pub(crate) fn retry(failures: u32) -> Duration {
    let first = Duration::from_millis(RECLAIM_RETRY_MS);
    Backoff::new(first, first * (1 << RECLAIM_RETRY_DOUBLINGS)).delay_after(failures)
}

pub(crate) struct Reclaimer {
    db: Arc<Database>,
    compactor: Compactor,
    health: Arc<Health>,
    freed: Arc<Freed>,
    queue: Sender<Job>,
    log_ahead_bytes: u64,
    memtable_bytes: u64,
    erasure: Erasure,
    /// Consecutive failed sweeps of a family, and when the last one ended.
    failures: BTreeMap<Class, (u32, Instant)>,
    /// Families in which corruption keeps relocation from freeing anything, until a sweep completes.
    blocked: BTreeSet<Class>,
    /// Blob files that corruption keeps on the disk, and when to try again. `None`: the live batches have been copied.
    stuck: BTreeMap<u64, Option<Instant>>,
    /// Relocation starts above the allowance and continues until well below it.
    is_draining: bool,
    /// Whether a sweep ran since the last rest.
    has_swept: bool,
    /// Whether a search for leaked blob files is due.
    may_have_leaked: bool,
    /// When, and under which pressure, no file was worth relocating. Listing the files is too slow for every pass.
    found_nothing: Option<(Instant, Pressure)>,
    /// By family: a RocksDB superversion number, and the blob and garbage bytes in it. Summing them visits every blob
    /// file under the database mutex.
    blob_sizes: RefCell<BTreeMap<Class, (u64, u64, u64)>>,
}

impl Reclaimer {
    pub(crate) fn new(
        db: Arc<Database>,
        compactions: Arc<Compactions>,
        health: Arc<Health>,
        freed: Arc<Freed>,
        queue: Sender<Job>,
        options: &StoreOptions,
    ) -> Reclaimer {
        Reclaimer {
            compactor: Compactor::new(db.clone(), compactions),
            erasure: Erasure::load(&db, options.erasure_time),
            db,
            health,
            freed,
            queue,
            log_ahead_bytes: options.log_ahead_bytes(),
            memtable_bytes: options.memory.memtable_bytes as u64,
            failures: BTreeMap::new(),
            blocked: BTreeSet::new(),
            stuck: BTreeMap::new(),
            is_draining: false,
            has_swept: false,
            may_have_leaked: false,
            found_nothing: None,
            blob_sizes: RefCell::default(),
        }
    }

    pub(crate) fn erasure_deadline(&self) -> Arc<Deadline> {
        self.erasure.deadline.clone()
    }

    pub(crate) fn run(mut self) {
        let look = Duration::from_millis(RECLAIM_LOOK_MS);
        // Until then RocksDB has its default, and merges the upper levels into the last one.
        self.fit_levels();
        self.rest(look, Pressure::None);
        while !self.freed.is_closing() {
            let (began, pressure) = (Instant::now(), self.health.pressure());
            let has_more = !self.is_hindered() && {
                self.compactor.fit_pieces();
                self.fit_levels();
                let has_more = self.pass(pressure);
                self.erase(SystemTime::now()) || has_more
            };
            if !has_more {
                // A client that deletes little by little must not keep a full disk busy.
                let longest = Duration::from_millis(RECLAIM_REST_MS);
                self.rest(began.elapsed().clamp(look, longest), pressure);
                // The logs may have grown by more than was freed, or taken the room that relocation needs.
                let is_full = self.health.pressure() == Pressure::Full && !self.is_hindered();
                if std::mem::take(&mut self.has_swept) && is_full {
                    self.shrink_logs();
                    self.found_nothing = None;
                }
            }
        }
    }

    fn fit_levels(&mut self) {
        let mut total = 0;
        for class in self.db.classes() {
            let stored = self.usage(class).total();
            self.compactor
                .fit_level(class.name(), self.memtable_bytes, stored);
            total += stored;
        }
        let flushed = FLUSHES_PER_FULL_FLUSH * self.memtable_bytes;
        self.compactor.fit_level(keys::INDEX, flushed, total);
    }

    /// Ends early when disk pressure rises above `pressure`, or when much is deleted.
    fn rest(&self, time: Duration, pressure: Pressure) {
        let (began, tick) = (Instant::now(), Duration::from_millis(SPACE_CHECK_MS));
        while !self.freed.sleep(tick) {
            if began.elapsed() >= time || self.health.pressure() > pressure {
                break;
            }
        }
    }

    fn usage(&self, class: Class) -> Usage {
        let read = |property| self.db.property(class.name(), property);
        let (freed, waited) = self.freed.of(class);
        let version = read("rocksdb.current-super-version-number");
        let mut sizes = self.blob_sizes.borrow_mut();
        let (blobs, garbage) = match sizes.get(&class) {
            Some(&(known, blobs, garbage)) if known == version => (blobs, garbage),
            _ => (
                read("rocksdb.live-blob-file-size"),
                read("rocksdb.live-blob-file-garbage-size"),
            ),
        };
        sizes.insert(class, (version, blobs, garbage));
        Usage {
            class,
            sorted: self.db.sorted_bytes(class.name()),
            blobs,
            blob_files: read("rocksdb.num-blob-files"),
            garbage,
            freed,
            waited,
        }
    }

    /// Sweeps the families that are due and relocates one step. True if there may be more to relocate.
    pub(crate) fn pass(&mut self, pressure: Pressure) -> bool {
        let classes = self.db.classes().into_iter();
        let mut usages: Vec<_> = classes.map(|class| self.usage(class)).collect();
        let (dead, allowed) = policy::dead_and_allowed(&usages);
        let mut must_flush = pressure == Pressure::Full;
        for usage in &mut usages {
            let class = usage.class;
            if self.is_backing_off(class, pressure) {
                continue;
            }
            if usage.needs_sweep(dead > allowed, pressure) {
                // A write-ahead log stays while any memtable holds one of its rows, and on a full disk nothing else
                // flushes them. Failures arrive through the listener.
                if std::mem::take(&mut must_flush)
                    && let Err(error) = self.db.flush()
                {
                    tracing::debug!(%error, "failed to flush the memtables");
                }
                self.sweep(class, Way::Needed);
                // What was deleted meanwhile needs another sweep, not relocation.
                *usage = Usage {
                    freed: 0,
                    ..self.usage(class)
                };
            } else if usage.has_waited() {
                let least_bytes = 4 * stretch_cost(usage.sorted);
                self.give_back_stretches(class, least_bytes.max(RECLAIM_BYTES));
            }
        }
        self.may_have_leaked = self.may_have_leaked && !leaked::remove(&self.db);
        match self.plan(&usages, pressure) {
            Some((class, files)) => self.relocate(class, &files),
            None => false,
        }
    }

    fn is_backing_off(&self, class: Class, pressure: Pressure) -> bool {
        self.failures.get(&class).is_some_and(|(failures, at)| {
            let is_full = pressure == Pressure::Full;
            at.elapsed() < retry(if is_full { 1 } else { *failures })
        })
    }

    /// The relocation step that frees the most for what it writes.
    fn plan(&mut self, usages: &[Usage], pressure: Pressure) -> Option<(Class, Vec<BlobFile>)> {
        let (dead, allowed) = policy::dead_and_allowed(usages);
        self.is_draining |= dead > allowed;
        let wants_space = self.is_draining || pressure > Pressure::None;
        let pause = Duration::from_millis(RECLAIM_REST_MS);
        let is_recent = |(at, then): (Instant, Pressure)| at.elapsed() < pause && pressure <= then;
        if self.found_nothing.is_some_and(is_recent) {
            return None;
        }
        // The slack stays under pressure: it holds the files that are about to expire whole.
        let tolerated = match pressure {
            Pressure::None => allowed - allowed / 4,
            _ => (allowed - allowed / 4).min(RECLAIM_SLACK_BYTES),
        };
        let goal_bytes = dead.saturating_sub(tolerated);
        let step = |usage: &Usage| {
            let has_garbage = wants_space && usage.garbage > 0;
            if !has_garbage && !usage.has_tiny_files() {
                return None;
            }
            let all = self.movable(usage.class, blob_files(&self.db, usage.class));
            let mut files = match has_garbage {
                true => policy::worthwhile(all.clone(), goal_bytes, pressure),
                false => Vec::new(),
            };
            if files.is_empty() && usage.has_tiny_files() && pressure == Pressure::None {
                let tiny: Vec<_> = all.into_iter().filter(BlobFile::is_tiny).collect();
                if tiny.len() > 1 {
                    files = tiny;
                }
            }
            let files = policy::step(files, usage.sorted, self.room_bytes());
            let gain = policy::gain(&files, usage.sorted);
            (!files.is_empty()).then_some((gain, usage.class, files))
        };
        let best = usages.iter().filter_map(step);
        let best = best.max_by(|a, b| a.0.total_cmp(&b.0));
        if best.is_none() {
            self.is_draining = false;
            self.found_nothing = Some((Instant::now(), pressure));
        }
        best.map(|(_, class, files)| (class, files))
    }

    /// Leaves out the files that corruption keeps on the disk.
    fn movable(&self, class: Class, mut files: Vec<BlobFile>) -> Vec<BlobFile> {
        let (is_blocked, now) = (self.blocked.contains(&class), Instant::now());
        let is_due = |retry_at: &Option<Instant>| retry_at.is_some_and(|at| now >= at);
        files.retain(|file| !is_blocked && self.stuck.get(&file.number).is_none_or(is_due));
        files
    }

    /// Rewrites the live batches of these files and sweeps their family. False if the store's state prevented it.
    fn relocate(&mut self, class: Class, files: &[BlobFile]) -> bool {
        let (mut emptied, mut is_finished) = (BTreeSet::new(), true);
        for file in files {
            match self.live_batches(class, file) {
                Ok(batches) => {
                    is_finished = file.live() <= self.room_bytes() && self.rewrite(class, &batches);
                    if !is_finished {
                        break;
                    }
                    emptied.insert(file.number);
                }
                // A compaction may have removed the file since it was listed.
                Err(_)
                    if !blob_files(&self.db, class)
                        .iter()
                        .any(|f| f.number == file.number) => {}
                Err(error) => {
                    self.health.note_damage(&error);
                    let pause = Duration::from_millis(DAMAGED_COMPACTION_RETRY_MS);
                    self.stuck.insert(file.number, Some(Instant::now() + pause));
                }
            }
        }
        if emptied.is_empty() {
            return is_finished;
        }
        let is_whole = self.sweep(class, Way::Needed);
        if self.is_hindered() {
            return false;
        }
        let mut left = blob_files(&self.db, class);
        left.retain(|file| emptied.contains(&file.number));
        if !is_whole && left.len() == emptied.len() {
            self.blocked.insert(class);
        }
        self.stuck.extend(left.iter().map(|f| (f.number, None)));
        true
    }

    /// Compacts the dead key ranges of at least this size, without the rest of the family.
    fn give_back_stretches(&self, class: Class, least_bytes: u64) {
        // A range with corruption waits for a sweep.
        for stretch in self.freed.take_stretches(class, least_bytes) {
            let keys = (Some(stretch.from.to_vec()), Some(stretch.to.to_vec()));
            let compact = |name: &&str| self.compactor.range(name, &keys, Way::Needed);
            if [class.name(), keys::INDEX].iter().all(compact) {
                self.freed.gave_back(class, stretch.bytes);
                let freed_bytes = stretch.bytes;
                tracing::info!(
                    freed_bytes,
                    "reclaimed disk space from one range of deleted records"
                );
            }
        }
    }

    /// Compacts a family. False if some of it could not be; what was not freed then stays due.
    fn sweep(&mut self, class: Class, way: Way) -> bool {
        self.freed.take_stretches(class, 0);
        let (started, before) = (Instant::now(), self.usage(class));
        let is_whole = self.compact(class.name(), way);
        // All families share the index, so a sweep of a small one must not rewrite the index of a large one.
        if before.freed > 0 && self.db.sorted_bytes(keys::INDEX) <= before.total() / 64 + (1 << 20)
        {
            self.compact(keys::INDEX, Way::Needed);
        }
        (self.found_nothing, self.has_swept) = (None, true);
        self.may_have_leaked = true;
        let after = self.usage(class);
        let shrunk_bytes = before.total().saturating_sub(after.total());
        if self.is_hindered() || (!is_whole && shrunk_bytes == 0) {
            let failures = self.failures.get(&class).map_or(0, |(count, _)| *count);
            self.failures
                .insert(class, (failures.saturating_add(1), Instant::now()));
            metrics::counter!("ottla_log_reclaim_failed_passes_total").increment(1);
            tracing::warn!(
                family = class.name(),
                freed_bytes = before.freed,
                "failed to reclaim disk space from deleted records; will retry"
            );
            return false;
        }
        self.failures.remove(&class);
        if is_whole {
            self.blocked.remove(&class);
        }
        let freed_bytes = match is_whole {
            true => before.freed,
            false => shrunk_bytes.min(before.freed),
        };
        self.freed.gave_back(class, freed_bytes);
        metrics::counter!("ottla_log_reclaim_passes_total").increment(1);
        tracing::info!(
            family = class.name(),
            freed_bytes,
            sorted_bytes_before = before.sorted,
            sorted_bytes_after = after.sorted,
            blob_bytes_before = before.blobs,
            blob_bytes_after = after.blobs,
            garbage_bytes = after.garbage,
            is_whole,
            elapsed_ms = started.elapsed().as_millis() as u64,
            "reclaimed disk space from deleted records"
        );
        is_whole
    }

    /// Compacts the SST files of a column family. False if some of them could not be.
    fn compact(&self, name: &str, way: Way) -> bool {
        if self.is_hindered() {
            return false;
        }
        let is_whole = self.compactor.all(name, way);
        if !is_whole && !self.is_hindered() {
            tracing::warn!(
                name,
                "RocksDB compaction hit corrupt data; compacting the intact ranges separately"
            );
            self.compactor.around_damage(name);
        }
        is_whole && !self.is_hindered()
    }

    /// Whether the store's state, rather than corruption, prevents compactions and writes.
    fn is_hindered(&self) -> bool {
        self.health.failure().is_some() || self.health.has_no_space() || self.freed.is_closing()
    }
}
