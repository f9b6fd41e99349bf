//! Evicts blob files from the page cache as new ones are written.
//!
//! On a virtual machine, a write to memory that the guest has not used lately faults in the host and costs several times
//! the CPU of a write to a page that was just freed. See docs/internals/decisions/0054-page-cache.md.

use std::fs::{self, File};
use std::mem::take;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

/// Newer data stays whatever its size, for consumers that are slightly behind.
const KEPT_TIME: Duration = Duration::from_secs(3);
/// Limits the cost of a check if files are tiny. Older files are left to the kernel.
const TRACKED_FILES_MAX: usize = 10_000;

#[derive(Default)]
pub(crate) struct PageCache(Mutex<State>);

#[derive(Default)]
struct State {
    /// `None` leaves eviction to the kernel.
    limit_bytes: Option<u64>,
    /// The files that were written and not evicted, oldest first.
    files: Vec<PathBuf>,
    needs_check: bool,
}

impl PageCache {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no code panics under this lock")
    }

    pub(crate) fn limit(&self, bytes: u64) {
        self.state().limit_bytes = Some(bytes);
    }

    pub(crate) fn created(&self, path: &Path) {
        let mut state = self.state();
        if state.limit_bytes.is_some() {
            state.files.push(path.to_owned());
            state.needs_check = true;
        }
    }

    /// Evicts the files that the newer ones have pushed beyond the limit. Only one thread may call it.
    pub(crate) fn trim(&self, now: SystemTime) {
        for path in self.take_excess(now) {
            // A failure only leaves the pages to the kernel.
            if let Ok(file) = File::open(path) {
                let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
            }
        }
    }

    fn take_excess(&self, now: SystemTime) -> Vec<PathBuf> {
        let mut state = self.state();
        let (Some(limit_bytes), true) = (state.limit_bytes, take(&mut state.needs_check)) else {
            return Vec::new();
        };
        let files = take(&mut state.files);
        drop(state);
        let (mut kept, mut excess, mut newer_bytes) = (Vec::new(), Vec::new(), 0);
        let mut is_over_limit = false;
        for path in files.into_iter().rev().take(TRACKED_FILES_MAX) {
            let Ok(found) = fs::metadata(&path) else {
                continue;
            };
            let age = found.modified().map(|at| now.duration_since(at));
            let is_recent = age.is_ok_and(|age| match age {
                Ok(age) => age < KEPT_TIME,
                // The clock may have been set back.
                Err(ahead) => ahead.duration() < KEPT_TIME,
            });
            let is_excess = newer_bytes >= limit_bytes;
            newer_bytes += found.len();
            is_over_limit |= is_excess && is_recent;
            match is_excess && !is_recent {
                true => excess.push(path),
                false => kept.push(path),
            }
        }
        let mut state = self.state();
        state.files.splice(..0, kept.into_iter().rev());
        state.needs_check |= is_over_limit;
        excess
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_beyond_the_limit_are_evicted_once_when_they_are_old_enough() {
        let (directory, cache) = (tempfile::tempdir().unwrap(), PageCache::default());
        let now = SystemTime::now();
        let create = |name: &str| {
            let path = directory.path().join(name);
            let file = File::create(&path).unwrap();
            file.set_len(100).unwrap();
            file.set_modified(now).unwrap();
            cache.created(&path);
            path
        };
        create("without a limit");
        cache.limit(150);
        let paths = ["1", "2", "3", "4", "5"].map(create);
        fs::remove_file(&paths[3]).unwrap();
        assert!(cache.take_excess(now).is_empty());
        let later = now + KEPT_TIME;
        assert_eq!(cache.take_excess(later), [&*paths[1], &paths[0]]);
        assert!(cache.take_excess(later).is_empty());
        create("6");
        assert_eq!(cache.take_excess(later), [&*paths[2]]);
    }
}
