//! Recovers from a crash during the creation of a database.
//!
//! RocksDB writes `CURRENT` before its first write-ahead log, and refuses to open a database that has no such log.

use std::path::Path;
use std::{fs, io};

use crate::durable;
use crate::keys;
use crate::open::has_data_files;
use crate::rocks::Db;

/// Whether the directory has neither data files nor a record of a sync. Opening it may then create a new database,
/// which deletes the files that an unfinished restore adds later.
pub fn has_no_data(path: &Path) -> bool {
    let mark = durable::read(path).map(|mark| mark.ok().flatten().unwrap_or_default());
    mark.is_ok_and(|mark| mark.syncs == 0) && !has_data_files(path)
}

/// Makes RocksDB create the database again. The state column family is created before the first write, so a database
/// without it has never held data.
pub(crate) fn discard_if_interrupted(path: &Path) -> io::Result<()> {
    if !has_no_data(path) {
        return Ok(());
    }
    let families = Db::list_cf(&rocksdb::Options::default(), path);
    if families.is_ok_and(|names| names.iter().all(|name| name != keys::STATE)) {
        tracing::info!("the creation of the database was interrupted; creating it again");
        fs::remove_file(path.join("CURRENT"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::open::log_files;
    use crate::{RocksStore, StoreError, StoreOptions};
    use ottla_proto::memory::MemoryShares;

    fn open(path: &Path) -> Result<(), StoreError> {
        RocksStore::open(path, &StoreOptions::new(MemoryShares::of(256 << 20))).map(drop)
    }

    #[test]
    fn an_interrupted_creation_is_completed() {
        for has_log in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path();
            drop(Db::open_default(path).unwrap());
            for (_, log) in log_files(path).into_iter().filter(|_| !has_log) {
                fs::remove_file(log).unwrap();
            }
            open(path).expect("the first start");
            open(path).expect("the second start");
        }
    }

    #[test]
    fn a_used_database_with_only_its_manifest_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        open(path).unwrap();
        for name in crate::open::names(path) {
            if name != "CURRENT" && !name.starts_with("MANIFEST") {
                fs::remove_file(path.join(name)).unwrap();
            }
        }
        assert!(matches!(open(path), Err(StoreError::Lost(_))));
        assert!(path.join("CURRENT").exists());
    }
}
