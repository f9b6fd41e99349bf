//! Starting without acknowledged data, where the operator accepts that: with
//! `ottla.storage.accept.loss`.
//!
//! Whether anything is lost is found out before the database is opened for writing, by replaying its
//! logs into memory only. If so, all of their records that are whole are taken, also those behind the
//! damage, and flushed: the damaged logs are then needed no more, and the next start is an ordinary
//! one. What was taken may have holes, which the owners of the rows close, each once: the number of
//! accepted losses ([`Tag::Losses`]) tells them. A file marks the time between the opening and the
//! moment at which that number is on disk.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rocksdb::{WriteBatch, WriteOptions};

use crate::direct::Replay;
use crate::durable::Durable;
use crate::inherited;
use crate::keys::{self, StateKey, Tag};
use crate::options::{self, Families, StoreOptions};
use crate::rocks::{Db, family, number};
use crate::store::{StoreError, is_corruption};

const ANNOUNCED: &str = "loss-accepted";

fn io(error: impl std::fmt::Display) -> StoreError {
    StoreError::Io(error.to_string().into())
}

/// How many syncs the database knows of.
pub(crate) fn syncs(db: &Db) -> Result<u64, StoreError> {
    number(db, StateKey::node(Tag::Synced)).map_err(io)
}

/// How many losses were accepted.
pub(crate) fn count(db: &Db) -> Result<u64, StoreError> {
    number(db, StateKey::node(Tag::Losses)).map_err(io)
}

/// What keeps the logs from bringing all that was synced. Changes nothing.
pub(crate) fn find(path: &Path, options: &StoreOptions, synced: u64) -> Option<String> {
    if !path.join("CURRENT").exists() {
        return None;
    }
    let open = || -> Result<Option<String>, String> {
        let mut database = options::database(options);
        database.create_if_missing(false);
        database.create_missing_column_families(false);
        // Tables are not what is asked for here.
        database
            .set_open_files_async(true)
            .map_err(|e| e.to_string())?;
        let families = Families::new(path, options).descriptors(path, true);
        let open =
            |database: &_| Db::open_cf_descriptors_read_only(database, path, families, false);
        let (db, _) = Replay::run(path, database, false, open)?;
        let found = syncs(&db).map_err(|e| e.to_string())?;
        let missing = (found < synced).then(|| missing_syncs(found, synced));
        Ok(inherited::find_loss(&db).or(missing))
    };
    open().unwrap_or_else(|error| is_about_logs(&error).then_some(error))
}

pub(crate) fn missing_syncs(found: u64, synced: u64) -> String {
    format!("the write-ahead logs end at sync {found}, but {synced} syncs had completed")
}

/// Whether RocksDB found its write-ahead logs wanting.
pub(crate) fn is_about_logs(error: &str) -> bool {
    let words = ["beyond the point of corruption", "WAL", "wal", ".log"];
    is_corruption(error) && words.iter().any(|word| error.contains(word))
}

/// Whether a start that accepted a loss ended before the loss was counted.
pub(crate) fn is_announced(path: &Path) -> bool {
    path.join(ANNOUNCED).exists()
}

pub(crate) fn announce(path: &Path) -> io::Result<()> {
    File::create(path.join(ANNOUNCED))?.sync_all()?;
    File::open(path)?.sync_all()
}

/// Counts an accepted loss durably, and returns the new count.
///
/// The loss may include the previous count, so the new one also exceeds `known_losses`. The write counts as a sync:
/// otherwise its corruption could pass for a torn write, and the accepted loss would be forgotten.
pub(crate) fn record(
    db: &Db,
    path: &Path,
    durable: &Durable,
    known_losses: u64,
) -> Result<u64, StoreError> {
    let losses = count(db)?.max(known_losses).saturating_add(1);
    let syncs = syncs(db)? + 1;
    let (state, mut batch) = (family(db, keys::STATE), WriteBatch::default());
    for (tag, value) in [(Tag::Losses, losses), (Tag::Synced, syncs)] {
        batch.put_cf(&state, StateKey::node(tag).encode(), value.to_be_bytes());
    }
    let mut options = WriteOptions::default();
    options.set_sync(true);
    db.write_opt(&batch, &options).map_err(io)?;
    durable.reset_syncs(syncs).map_err(io)?;
    fs::remove_file(path.join(ANNOUNCED)).map_err(io)?;
    Ok(losses)
}

#[cfg(test)]
mod tests {
    use ottla_proto::ids::GroupId;
    use ottla_proto::memory::{MIN_MEMORY_BYTES, MemoryShares};

    use super::*;
    use crate::open::log_files;
    use crate::{Op, RocksStore, Store, wal};

    fn open(path: &Path, accept_loss: bool, known: u64) -> Result<RocksStore, StoreError> {
        let options = StoreOptions {
            accept_loss,
            ..StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES))
        };
        RocksStore::open_after_losses(path, &options, known)
    }

    fn write_and_close(store: RocksStore) {
        for index in 0..10 {
            let (group, row) = (GroupId(1), vec![7; 1000].into());
            store
                .write(vec![Op::PutRaft { group, index, row }])
                .unwrap();
        }
    }

    /// Changes the written part of the newest WAL.
    fn corrupt(path: &Path, change: fn(&mut Vec<u8>)) {
        let (number, log) = log_files(path).pop().unwrap();
        let mut bytes = fs::read(&log).unwrap();
        bytes.truncate(wal::scan(&log, Some(number)).unwrap().whole_bytes as usize);
        change(&mut bytes);
        fs::write(log, bytes).unwrap();
    }

    #[test]
    fn every_loss_raises_the_count_wherever_it_is() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let changes: [fn(&mut Vec<u8>); 6] = [
            |log| log[5000] ^= 1,
            |log| log[30] ^= 1,
            |log| log[4] ^= 1,
            |log| log[..4096].fill(0),
            |log| log.truncate(5000),
            Vec::clear,
        ];
        write_and_close(open(path, false, 0).unwrap());
        for (known, change) in (0..).zip(changes) {
            corrupt(path, change);
            let store = open(path, true, known).unwrap();
            assert_eq!(store.losses(), known + 1);
            write_and_close(store);
        }
        assert_eq!(open(path, true, 6).unwrap().losses(), 6);
    }

    #[test]
    fn losing_only_the_count_is_a_loss() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        write_and_close(open(path, false, 0).unwrap());
        corrupt(path, |log| log.truncate(5000));
        // Without the store's threads, as after a crash at this point.
        announce(path).unwrap();
        let options = StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES));
        let health = crate::health::Health::new(path).into();
        drop(crate::open::open(path, &options, 0, &health, |_| {}).unwrap());
        corrupt(path, |log| log[30] ^= 1);
        assert!(matches!(open(path, false, 0), Err(StoreError::Lost(_))));
        assert_eq!(open(path, true, 0).unwrap().losses(), 1);
    }

    #[test]
    fn an_interrupted_acceptance_resumes_above_the_known_count() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        write_and_close(open(path, false, 0).unwrap());
        corrupt(path, Vec::clear);
        announce(path).unwrap();
        for _ in 0..2 {
            assert_eq!(open(path, false, 2).unwrap().losses(), 3);
        }
    }
}
