//! Writes and syncs the write-ahead logs (WALs) and the directly written blob files on RocksDB's behalf.
//!
//! 1. A WAL record reaches its file only after all blob data written before it is synced, along with the blob file's
//!    name. Until then it is held in memory. A reference that does not resolve after a crash therefore means corruption.
//! 2. A full disk is waited out here. After any error RocksDB would drop the blob file, with its acknowledged batches.
//! 3. Any other error is final: RocksDB can create no file afterwards, so no flush can commit without the blob file.
//! 4. RocksDB cannot delete a blob file that a replayed WAL refers to.

use std::fs::{self, File};
use std::io;
use std::mem::take;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::Backoff;

use super::flushers::Flushers;
use super::pace::Pace;
use super::queue::{Queue, Run};
use super::replay::Restored;
use crate::health::Health;
use crate::listener::kind;
use crate::page_cache::PageCache;
use crate::space::give_up_ballast;

/// The error with which file creation is refused while the database closes.
pub(crate) const CLOSING: &str = "the database is closing";
const RETRY_FIRST: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// Shorter WALs grow with each write.
const PADDED_FROM_BYTES: u64 = 256 << 10;
/// A WAL is padded ahead of writes up to this size. For larger ones, writing twice would cost more than it saves.
const PADDED_WRITE_BYTES: usize = 32 << 10;
/// One padding is for this many writes, and spans at least two of RocksDB's blocks.
const WRITES_PER_PADDING: usize = 16;
const PADDING_BYTES_MIN: usize = 64 << 10;
/// RocksDB recognises padding only if enough of it follows the last record.
const MARGIN_BYTES: u64 = 4 << 10;
/// At any position, these bytes read as a record of an older log, like the rest of a recycled WAL. Replay would skip zeros,
/// and so could continue behind a torn write.
const LOG_PADDING: u8 = 5;

pub(super) struct Handle {
    pub file: File,
    pub path: PathBuf,
    pub is_blob: bool,
    /// The end of a WAL's padding, or of the older records in a recycled one.
    padded_bytes: AtomicU64,
}

/// Bytes for an offset of a WAL.
pub(super) struct Held(Arc<Handle>, u64, Vec<u8>);

impl Held {
    pub fn push(list: &mut Vec<Held>, file: &Arc<Handle>, offset: u64, data: &[u8]) {
        match list.last_mut() {
            Some(Held(last, _, bytes)) if Arc::ptr_eq(last, file) => bytes.extend_from_slice(data),
            _ => list.push(Held(file.clone(), offset, data.to_vec())),
        }
    }
}

#[derive(Default)]
struct Unsynced {
    blobs: Vec<Arc<Handle>>,
    logs: Vec<Arc<Handle>>,
    has_new_names: bool,
    held: Vec<Held>,
    /// Set from a write to a blob file until all records that were held for it are written.
    is_holding: bool,
}

pub(crate) struct Files {
    directory: PathBuf,
    /// If false, RocksDB writes all files itself, and only rule 4 applies.
    is_enabled: bool,
    health: Arc<Health>,
    pub(super) queue: Mutex<Queue>,
    /// Keeps the parts that are taken from the queue in order.
    writing: Mutex<()>,
    unsynced: Mutex<Unsynced>,
    /// The kernel reports a write-back error to only one caller, so the syncs of a file must not overlap.
    syncing: Mutex<Flushers>,
    error: OnceLock<String>,
    is_closing: AtomicBool,
    /// Set once the database is open.
    restored: OnceLock<Mutex<Restored>>,
    pub(crate) page_cache: PageCache,
    pub(super) pace: Pace,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics under this lock")
}

fn insert(files: &mut Vec<Arc<Handle>>, file: &Arc<Handle>) {
    if !files.iter().any(|known| Arc::ptr_eq(known, file)) {
        files.push(file.clone());
    }
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}

impl Files {
    pub(crate) fn new(directory: &Path, is_enabled: bool, health: Arc<Health>) -> Arc<Files> {
        Arc::new(Files {
            directory: directory.to_owned(),
            is_enabled,
            health,
            queue: Mutex::default(),
            writing: Mutex::default(),
            unsynced: Mutex::default(),
            syncing: Mutex::default(),
            error: OnceLock::new(),
            is_closing: AtomicBool::new(false),
            restored: OnceLock::new(),
            page_cache: PageCache::default(),
            pace: Pace::default(),
        })
    }

    pub(crate) fn install(self: &Arc<Self>, options: &mut rocksdb::Options) {
        options.set_env(&super::ffi::environment(self.clone()));
        if self.is_enabled {
            // Concurrent flushes of one column family would both register the older memtable's blob files.
            #[expect(deprecated, reason = "max_background_jobs cannot limit flushes alone")]
            {
                options.set_max_background_flushes(1);
                options.set_max_background_compactions(6);
            }
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Whether a sync of blob data is due or under way.
    pub(crate) fn is_holding(&self) -> bool {
        let is_queued = lock(&self.queue).is_active();
        is_queued || lock(&self.unsynced).is_holding
    }

    /// Ends the start-up, during which no blob file is deleted and a full disk is an error.
    pub(crate) fn opened(&self, restored: Restored) {
        self.restored.get_or_init(|| Mutex::new(restored));
    }

    /// Deletes the blob files of the last run once their batches are flushed.
    pub(crate) fn remove_restored(&self, oldest_needed_log: impl FnOnce() -> u64) {
        let Some(restored) = self.restored.get() else {
            return;
        };
        let newest_log = lock(restored).newest_log;
        if newest_log.is_none_or(|newest| newest >= oldest_needed_log()) {
            return;
        }
        let names = take(&mut *lock(restored)).files;
        for name in names {
            if let Err(error) = fs::remove_file(self.directory.join(&name)) {
                tracing::warn!(%error, file = name, "failed to remove an obsolete blob file; the next start removes it");
            }
        }
    }

    pub(crate) fn may_delete(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_unused = |restored: &Mutex<Restored>| !lock(restored).files.contains(&*name);
        !has_extension(path, "blob")
            || self.error.get().is_none() && self.restored.get().is_some_and(is_unused)
    }

    /// `None` if RocksDB writes this file itself.
    pub(super) fn create(
        &self,
        path: &Path,
        recycled: Option<&Path>,
        is_read_while_open: bool,
    ) -> Result<Option<Arc<Handle>>, String> {
        if !self.is_enabled {
            return Ok(None);
        }
        if self.is_closing.load(Ordering::Acquire) {
            return Err(CLOSING.to_owned());
        }
        self.check()?;
        if has_extension(path, "blob") {
            self.page_cache.created(path);
        }
        let is_blob = has_extension(path, "blob") && is_read_while_open;
        if !is_blob && !has_extension(path, "log") {
            return Ok(None);
        }
        if let Some(recycled) = recycled {
            self.with_space("While renaming a file to", path, || {
                fs::rename(recycled, path)
            })?;
        }
        let mut options = File::options();
        options
            .write(true)
            .create(true)
            .truncate(recycled.is_none());
        let file = self.with_space("While opening a file", path, || options.open(path))?;
        lock(&self.unsynced).has_new_names = true;
        let padded_bytes = file.metadata().map_or(0, |found| found.len()).into();
        let path = path.to_owned();
        Ok(Some(Arc::new(Handle {
            file,
            path,
            is_blob,
            padded_bytes,
        })))
    }

    /// See [`Queue::expect`].
    pub(crate) fn expect(&self, bodies: impl Iterator<Item = Bytes>) {
        lock(&self.queue).expect(bodies);
    }

    /// See [`Queue::read`].
    pub(crate) fn read_queued(&self, path: &Path, offset: u64, buffer: &mut [u8]) -> usize {
        lock(&self.queue).read(path, offset, buffer)
    }

    pub(super) fn append(
        &self,
        file: &Arc<Handle>,
        offset: u64,
        data: &[u8],
    ) -> Result<(), String> {
        self.check()?;
        let is_queued = lock(&self.queue).push(file, offset, data);
        match is_queued {
            true => Ok(()),
            false => self.append_to_log(file, offset, data),
        }
    }

    /// Writes the blob data that was appended before the call.
    pub(crate) fn write_queued(&self) -> Result<(), String> {
        let _alone = lock(&self.writing);
        loop {
            self.check()?;
            let (runs, records) = lock(&self.queue).take();
            runs.iter().try_for_each(|run| self.write_run(run))?;
            for Held(file, offset, bytes) in &records {
                self.append_to_log(file, *offset, bytes)?;
            }
            if lock(&self.queue).finish() {
                return Ok(());
            }
        }
    }

    fn write_run(&self, run: &Run) -> Result<(), String> {
        self.pace.wrote(run.bytes);
        self.with_space("While appending to file", &run.file.path, || run.write())?;
        let unsynced = &mut *lock(&self.unsynced);
        unsynced.is_holding = true;
        insert(&mut unsynced.blobs, &run.file);
        Ok(())
    }

    fn append_to_log(&self, file: &Arc<Handle>, offset: u64, data: &[u8]) -> Result<(), String> {
        let mut unsynced = lock(&self.unsynced);
        if unsynced.is_holding {
            Held::push(&mut unsynced.held, file, offset, data);
            return Ok(());
        }
        drop(unsynced);
        self.write_log(file, offset, data)
    }

    fn write_log(&self, file: &Arc<Handle>, offset: u64, data: &[u8]) -> Result<(), String> {
        self.pace.wrote(data.len());
        self.pad(file, offset, data.len())?;
        let write = || file.file.write_all_at(data, offset);
        self.with_space("While appending to file", &file.path, write)?;
        insert(&mut lock(&self.unsynced).logs, file);
        Ok(())
    }

    /// Extends a WAL ahead of a small write, so that most syncs need not allocate blocks or update its length.
    fn pad(&self, log: &Handle, offset: u64, bytes: usize) -> Result<(), String> {
        let end = offset + bytes as u64;
        let start = log.padded_bytes.load(Ordering::Relaxed).max(end);
        let is_worthwhile = bytes <= PADDED_WRITE_BYTES || start > end;
        if offset < PADDED_FROM_BYTES || start - end >= MARGIN_BYTES || !is_worthwhile {
            return Ok(());
        }
        let length = WRITES_PER_PADDING * bytes.min(PADDED_WRITE_BYTES);
        let padding = vec![LOG_PADDING; length.max(PADDING_BYTES_MIN)];
        let write = || log.file.write_all_at(&padding, start);
        self.with_space("While appending to file", &log.path, write)?;
        let padded = start + padding.len() as u64;
        log.padded_bytes.store(padded, Ordering::Relaxed);
        Ok(())
    }

    /// Makes everything durable that was appended to any file before the call. Appends may continue meanwhile.
    pub(super) fn sync(&self) -> Result<(), String> {
        self.write_queued()?;
        self.sync_written()
    }

    /// The same for what was appended before the last [`Files::write_queued`] that has returned.
    pub(crate) fn sync_written(&self) -> Result<(), String> {
        let flushers = &mut *lock(&self.syncing);
        self.check()?;
        let (blobs, mut held, has_new_names) = {
            let all = &mut *lock(&self.unsynced);
            (
                take(&mut all.blobs),
                take(&mut all.held),
                take(&mut all.has_new_names),
            )
        };
        self.sync_data(flushers, &blobs)?;
        if has_new_names {
            let synced = File::open(&self.directory).and_then(|directory| directory.sync_all());
            synced.map_err(|error| self.fail("While fsync", &self.directory, &error))?;
        }
        let logs = loop {
            for Held(file, offset, bytes) in &held {
                self.write_log(file, *offset, bytes)?;
            }
            let mut unsynced = lock(&self.unsynced);
            // Later records wait for the next sync only if there is new blob data.
            if unsynced.held.is_empty() || !unsynced.blobs.is_empty() {
                unsynced.is_holding = !unsynced.blobs.is_empty();
                break take(&mut unsynced.logs);
            }
            held = take(&mut unsynced.held);
        };
        self.sync_data(flushers, &logs)
    }

    fn sync_data(&self, flushers: &mut Flushers, files: &[Arc<Handle>]) -> Result<(), String> {
        let synced = flushers.sync(files);
        synced.map_err(|(file, error)| self.fail("While fdatasync", &file.path, &error))
    }

    pub(super) fn close(&self, file: &Handle, size: u64) -> Result<(), String> {
        self.write_queued()?;
        if file.padded_bytes.load(Ordering::Relaxed) <= size {
            return Ok(());
        }
        // If the next WAL is still empty after a flush, RocksDB takes padding or older records in this one for lost writes.
        self.with_space("While ftruncate", &file.path, || file.file.set_len(size))?;
        let _alone = lock(&self.syncing);
        let synced = file.file.sync_data();
        synced.map_err(|error| self.fail("While fdatasync", &file.path, &error))
    }

    fn check(&self) -> Result<(), String> {
        self.error.get().cloned().map_or(Ok(()), Err)
    }

    /// Retries while the disk is full. It cannot wait for the space monitor, whose flush would wait for this write.
    fn with_space<T>(
        &self,
        what: &str,
        path: &Path,
        attempt: impl Fn() -> io::Result<T>,
    ) -> Result<T, String> {
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        loop {
            let error = match attempt() {
                Ok(done) => return Ok(done),
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    describe(what, path, &error)
                }
                Err(error) => return Err(self.fail(what, path, &error)),
            };
            // The monitor may be blocked: RocksDB can hold its database mutex while it waits for this write.
            give_up_ballast(&self.directory);
            let pause = backoff.next_exact_delay();
            if self.restored.get().is_none() || !self.health.pause_for_space(&error, pause) {
                return Err(self.error.get_or_init(|| error).clone());
            }
        }
    }

    fn fail(&self, what: &str, path: &Path, error: &io::Error) -> String {
        let error = self.error.get_or_init(|| describe(what, path, error));
        self.health.fail(kind(error), error);
        error.clone()
    }
}

/// In RocksDB's wording, by which errors are classified.
fn describe(what: &str, path: &Path, error: &io::Error) -> String {
    format!("{what}: {}: {error}", path.display())
}

/// Must be dropped before its database. It prevents the flush that RocksDB forces on closing with direct write. That flush
/// would delay the shutdown, and after a refused start it would discard the WAL records behind the corruption.
pub(crate) struct OpenFiles(pub Arc<Files>);

impl std::ops::Deref for OpenFiles {
    type Target = Files;

    fn deref(&self) -> &Files {
        &self.0
    }
}

impl Drop for OpenFiles {
    fn drop(&mut self) {
        self.is_closing.store(true, Ordering::Release);
    }
}
