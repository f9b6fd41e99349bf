//! The open database: its column families and their properties.

use std::sync::Arc;

use rocksdb::{BoundColumnFamily, DBWithThreadMode, FlushOptions, LiveFile, MultiThreaded};

use crate::direct::OpenFiles;
use crate::keys::{self, StateKey};
use crate::lifetime::Class;
use crate::options::Families;
use crate::routes::Routes;

pub(crate) type Db = DBWithThreadMode<MultiThreaded>;

pub(crate) struct Database {
    pub(crate) files: OpenFiles,
    pub(crate) inner: Db,
    pub(crate) families: Families,
    pub(crate) routes: Routes,
}

pub(crate) fn family<'a>(db: &'a Db, name: &str) -> Arc<BoundColumnFamily<'a>> {
    db.cf_handle(name)
        .expect("every column family was opened with the database")
}

/// The column families that hold batches.
pub(crate) fn classes(db: &Db) -> Vec<Class> {
    Class::among(&db.cf_names())
}

/// An integer property of a column family, 0 if it is unavailable.
pub(crate) fn property(db: &Db, name: &str, property: &str) -> u64 {
    let value = db.property_int_value_cf(&family(db, name), property);
    value.ok().flatten().unwrap_or(0)
}

/// A row of the node that is a number, 0 where there is none.
pub(crate) fn number(db: &Db, key: StateKey) -> Result<u64, rocksdb::Error> {
    let row = db.get_cf(&family(db, keys::STATE), key.encode())?;
    let number = row.and_then(|row| Some(u64::from_be_bytes(row.try_into().ok()?)));
    Ok(number.unwrap_or(0))
}

impl Database {
    pub(crate) fn family(&self, name: &str) -> Arc<BoundColumnFamily<'_>> {
        family(&self.inner, name)
    }
    pub(crate) fn raft(&self) -> Arc<BoundColumnFamily<'_>> {
        self.family(keys::RAFT)
    }
    pub(crate) fn index(&self) -> Arc<BoundColumnFamily<'_>> {
        self.family(keys::INDEX)
    }
    pub(crate) fn state(&self) -> Arc<BoundColumnFamily<'_>> {
        self.family(keys::STATE)
    }
    pub(crate) fn tables(&self) -> Arc<BoundColumnFamily<'_>> {
        self.family(keys::TABLES)
    }

    pub(crate) fn classes(&self) -> Vec<Class> {
        classes(&self.inner)
    }

    pub(crate) fn property(&self, name: &str, which: &str) -> u64 {
        property(&self.inner, name, which)
    }

    /// A property's sum over all column families.
    pub(super) fn sum(&self, which: &str) -> u64 {
        let names = self.inner.cf_names();
        names.iter().map(|name| self.property(name, which)).sum()
    }

    pub(crate) fn sorted_bytes(&self, name: &str) -> u64 {
        self.property(name, "rocksdb.live-sst-files-size")
    }

    /// Bytes that are in memtables and not in files yet.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.sum("rocksdb.cur-size-all-mem-tables")
    }

    /// The sorted files of a column family's last level; none while all of them are in level 0.
    pub(crate) fn last_level(&self, name: &str) -> Vec<LiveFile> {
        self.levels(name).0
    }

    /// Those between level 0 and the last one.
    pub(crate) fn above_last_level(&self, name: &str) -> Vec<LiveFile> {
        self.levels(name).1
    }

    fn levels(&self, name: &str) -> (Vec<LiveFile>, Vec<LiveFile>) {
        let mut files = self.inner.live_files().unwrap_or_default();
        files.retain(|file| file.column_family_name == name && file.level > 0);
        let last = files.iter().map(|file| file.level).max();
        files.into_iter().partition(|file| Some(file.level) == last)
    }

    /// Writes all memtables to files, and waits for that.
    pub(crate) fn flush(&self) -> Result<(), rocksdb::Error> {
        let names = self.inner.cf_names();
        let families: Vec<_> = names.iter().map(|name| self.family(name)).collect();
        let families: Vec<_> = families.iter().collect();
        self.inner
            .flush_cfs_opt(&families, &FlushOptions::default())
    }
}
