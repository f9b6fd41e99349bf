//! The local copies of rules' states. `docs/reference/rules.md` is their manual.
//!
//! | module | contents |
//! | --- | --- |
//! | `claim` | locked directories |
//! | `options`, `database` | one RocksDB for each rule, and the store of a partition |
//! | `directory` | what all rules of a worker share |
//! | `temporary` | the store of a backtest |

mod claim;
mod database;
mod directory;
mod options;
mod temporary;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_connect_sdk::base::job::SqlCounts;
use ottla_connect_sdk::base::problems::{Problem, STATE_DISK_FAILED, STATE_DISK_FULL, Severity};
use ottla_sql::engine::{Store, StoreError};

pub use self::claim::Membership;
use self::database::{Database, Partition, lock};
pub use self::directory::{DIR_KEY, Directory, FORMAT_KEY, KEYS, RESERVE_KEY};
pub(crate) use self::temporary::Temporary;
use super::task::Disk;

/// A task with a smaller copy does not wait for space, so that a large rule does not stop the small ones.
const SMALL_BYTES: u64 = 4 << 20;
/// How long the status mentions a corrupt copy.
const CORRUPTION_SHOWN: Duration = Duration::from_secs(3600);

/// The copies of one task. They outlive its sessions.
pub(super) struct Copies {
    pub directory: Arc<Directory>,
    pub cache_bytes: Cell<usize>,
    database: Arc<Database>,
    partitions: RefCell<BTreeMap<i32, Partition>>,
    /// Their size at the last [`Copies::measure`].
    bytes: Cell<u64>,
    /// Since then.
    discarded: Cell<u64>,
    open_error: Cell<Option<StoreError>>,
    corruption: RefCell<Option<(Instant, String)>>,
}

impl Copies {
    pub fn new(directory: Arc<Directory>, connector: &str) -> Copies {
        let database = directory.database(connector);
        database.add_user();
        Copies {
            directory,
            cache_bytes: Cell::new(0),
            database,
            partitions: RefCell::default(),
            bytes: Cell::new(0),
            discarded: Cell::new(0),
            open_error: Cell::new(None),
            corruption: RefCell::default(),
        }
    }

    /// The copies of the other partitions are removed after the cleanup delay, unless a task opens them.
    pub fn retain(&self, assigned: &[i32]) {
        self.partitions
            .borrow_mut()
            .retain(|index, _| assigned.contains(index));
    }

    pub fn measure(&self, counts: &mut SqlCounts) {
        let partitions = self.partitions.borrow();
        self.bytes.set(
            partitions
                .keys()
                .map(|index| self.database.bytes(*index))
                .sum(),
        );
        counts.disk_bytes = self.bytes.get();
        counts.disk_available_bytes = self.directory.available();
        counts.discarded_copies += self.discarded.take();
    }

    /// Whether the task must wait for space.
    pub fn is_full(&self) -> bool {
        self.bytes.get() > SMALL_BYTES && self.directory.available() == 0
    }

    pub fn space_problem(&self) -> Option<Problem> {
        let cause = self
            .directory
            .shortage()
            .filter(|_| self.bytes.get() > SMALL_BYTES)?;
        Some(match self.is_full() {
            true => STATE_DISK_FULL.because(format!("the task waits for disk space: {cause}")),
            false => STATE_DISK_FULL
                .because(cause)
                .with_severity(Severity::Warning),
        })
    }

    /// The problem of a disk that has refused an access since the last call.
    pub fn take_failure(&self) -> Option<Problem> {
        let partitions = self.partitions.borrow();
        let errors = Vec::from_iter(
            partitions
                .values()
                .filter_map(|it| lock(&it.tenancy.error).take()),
        );
        errors
            .into_iter()
            .chain(self.open_error.take())
            .find_map(|error| match error {
                StoreError::Full(cause) => Some(STATE_DISK_FULL.because(cause)),
                StoreError::Io(cause) => Some(STATE_DISK_FAILED.because(cause)),
                _ => None,
            })
    }

    pub fn warning(&self) -> Option<String> {
        let corruption = self.corruption.borrow();
        let (_, cause) = corruption
            .as_ref()
            .filter(|(at, _)| at.elapsed() < CORRUPTION_SHOWN)?;
        Some(format!(
            "the local copy of the state was corrupt, and is restored from the changelog. Check the disk: {cause}"
        ))
    }
}

impl Disk for Copies {
    fn open(&self, index: i32) -> Result<Box<dyn Store>, StoreError> {
        let store = self.database.store(index);
        let store = store.inspect_err(|error| self.open_error.set(Some(error.clone())))?;
        self.partitions.borrow_mut().insert(index, store.clone());
        Ok(Box::new(store))
    }

    fn discard(&self, index: i32, cause: &StoreError) {
        // After an error the whole database is gone, or another task has the partition, or the next restore finds the same.
        if let Some(partition) = self.partitions.borrow().get(&index) {
            let _ = partition.clear();
        }
        self.discarded.set(self.discarded.get() + 1);
        if let StoreError::Corrupt(cause) = cause {
            self.corruption
                .replace(Some((Instant::now(), cause.clone())));
        }
    }

    fn cache_bytes(&self) -> usize {
        self.cache_bytes.get()
    }
}

impl Drop for Copies {
    fn drop(&mut self) {
        self.database.remove_user();
    }
}
