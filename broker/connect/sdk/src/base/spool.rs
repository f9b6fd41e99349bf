//! Files for what of open objects does not fit in memory, in a folder of this worker alone.
//!
//! The folder `NAME` is its worker's for as long as somebody has `NAME.lock` locked. Process ids do not say so much: a
//! worker in a container has the same one at each start, and others beside it, too.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// Names begin so, that nothing else in the folder is taken for a worker's.
const PREFIX: &str = "worker-";

pub struct Spool {
    folder: PathBuf,
    lock_path: PathBuf,
    /// Unlocked when it is closed.
    _lock: Option<File>,
    bytes_max: u64,
    used: AtomicU64,
    next: AtomicU64,
}

impl Spool {
    /// Makes the folder in `dir`, and removes those of workers that are gone.
    pub fn begin(dir: &Path, bytes_max: u64) -> io::Result<Spool> {
        std::fs::create_dir_all(dir)?;
        remove_orphans(dir);
        loop {
            let name = format!("{PREFIX}{:016x}", rand::random::<u64>());
            let lock_path = dir.join(format!("{name}.lock"));
            let lock = File::create_new(&lock_path)?;
            // Another worker that begins may take it for an orphan's before it is locked.
            if lock.try_lock().is_err() || !lock_path.exists() {
                continue;
            }
            let folder = dir.join(name);
            std::fs::create_dir(&folder)?;
            return Ok(Spool {
                folder,
                lock_path,
                _lock: Some(lock),
                bytes_max,
                used: AtomicU64::new(0),
                next: AtomicU64::new(0),
            });
        }
    }

    /// A name that no file has.
    pub fn path(&self) -> PathBuf {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.folder.join(number.to_string())
    }

    /// Whether there is room for so many bytes more; then they are taken.
    pub fn take(&self, bytes: u64) -> bool {
        let fits = |used: u64| Some(used + bytes).filter(|used| *used <= self.bytes_max);
        let taken = self
            .used
            .try_update(Ordering::Relaxed, Ordering::Relaxed, fits);
        taken.is_ok()
    }

    pub fn give_back(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.folder);
        let _ = std::fs::remove_file(&self.lock_path);
    }
}

fn remove_orphans(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let folder = name.strip_suffix(".lock");
        if let Some(folder) = folder.filter(|f| f.starts_with(PREFIX)) {
            let free = File::open(&path).is_ok_and(|lock| {
                let free = lock.try_lock().is_ok();
                if free {
                    // While it is locked: nobody else removes a folder of the same name.
                    let _ = std::fs::remove_dir_all(dir.join(folder));
                    let _ = std::fs::remove_file(&path);
                }
                free
            });
            if free {
                tracing::info!(
                    "{}: removed spool files left by an earlier worker",
                    dir.display()
                );
            }
        } else if let Some(old) = name.strip_suffix(".spool") {
            // Of earlier releases: `PID-NUMBER.spool`, in no folder.
            let pid = old.split('-').next().unwrap_or_default();
            let own = pid == std::process::id().to_string();
            if own || !Path::new("/proc").join(pid).exists() {
                let _ = std::fs::remove_file(&path);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_worker_left_goes_and_what_another_has_stays() {
        let dir = tempfile::tempdir().unwrap();
        let names = || std::fs::read_dir(dir.path()).unwrap().count();
        let own = dir.path().join(format!("{}-0.spool", std::process::id()));
        std::fs::write(&own, "of a process with this one's id").unwrap();
        let first = Spool::begin(dir.path(), 10).unwrap();
        assert!(!own.exists());
        std::fs::write(first.path(), "x").unwrap();
        let mut killed = Spool::begin(dir.path(), 10).unwrap();
        std::fs::write(killed.path(), "x").unwrap();
        // As after a kill -9: the lock goes, the files stay.
        killed._lock = None;
        std::mem::forget(killed);
        assert_eq!(names(), 4);
        let third = Spool::begin(dir.path(), 10).unwrap();
        assert_eq!(names(), 4);
        assert!(first.folder.join("0").exists());
        drop((first, third));
        assert_eq!(names(), 0);
    }

    #[test]
    fn no_more_is_taken_than_there_is() {
        let dir = tempfile::tempdir().unwrap();
        let spool = Spool::begin(dir.path(), 10).unwrap();
        assert!(spool.take(6) && !spool.take(5) && spool.take(4));
        spool.give_back(6);
        assert!(spool.take(5));
    }
}
