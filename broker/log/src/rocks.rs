//! The real store: RocksDB behind [`Store`].

mod database;

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, channel, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Instant;

use bytes::Bytes;
use ottla_base::supervisor;
use ottla_proto::ids::{GroupId, PartitionId};
use rocksdb::{BoundColumnFamily, Direction, IteratorMode, ReadOptions};

pub(crate) use self::database::{Database, Db, classes, family, number, property};
use crate::freed::Freed;
use crate::health::{Health, Trouble};
use crate::keys::{self, StateKey, Table, Tag};
use crate::lifetime::Lifetime;
use crate::listener::{Compactions, Listener};
use crate::open::{self, Opened};
use crate::options::StoreOptions;
use crate::read;
use crate::reclaim::Reclaimer;
use crate::routes::{RouteMap, Routes};
use crate::space::Monitor;
use crate::store::{
    BatchRead, Batches, IndexRow, Store, StoreError, Write, is_corruption, take_rows,
};
use crate::syncer::Syncer;
use crate::unreadable::Unreadable;
use crate::writer::{Job, Writer};

type KeyValue = (Box<[u8]>, Box<[u8]>);

/// RocksDB with its writer thread, and one that gives disk space back. Dropping it waits until all
/// submitted writes are on disk.
pub struct RocksStore {
    pub(crate) db: Arc<Database>,
    health: Arc<Health>,
    queue: Option<Sender<Job>>,
    freed: Arc<Freed>,
    #[cfg(test)]
    pub(crate) compactions: Arc<Compactions>,
    /// Ends the space monitor when it is dropped.
    monitoring: Option<Sender<()>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    unreadable: Unreadable,
    path: PathBuf,
    losses: u64,
    accepts_loss: bool,
}

/// Sizes for metrics and DescribeLogDirs.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreStats {
    pub disk_bytes: u64,
    pub memtable_bytes: u64,
    pub block_cache_bytes: u64,
}

impl RocksStore {
    /// Opens or creates the database in `path`. The folder must be on a local file system.
    pub fn open(path: &Path, options: &StoreOptions) -> Result<RocksStore, StoreError> {
        RocksStore::open_after_losses(path, options, 0)
    }

    /// Like [`RocksStore::open`]. If a loss is accepted, [`Store::losses`] exceeds `known_losses`, even if the stored
    /// count is part of the loss.
    pub fn open_after_losses(
        path: &Path,
        options: &StoreOptions,
        known_losses: u64,
    ) -> Result<RocksStore, StoreError> {
        let health = Arc::new(Health::new(path));
        let compactions = Arc::new(Compactions::default());
        let Opened {
            db,
            files,
            families,
            durable,
            syncs,
            losses,
        } = open::open(path, options, known_losses, &health, |database| {
            database.add_event_listener(Listener {
                health: health.clone(),
                compactions: compactions.clone(),
            });
        })?;
        let freed = Arc::new(Freed::load(&db)?);
        let db = Arc::new(Database {
            routes: Routes::new(RouteMap::load(&db)?),
            files,
            inner: db,
            families,
        });
        let durable = Arc::new(durable);
        let syncer = Syncer::new(db.files.0.clone(), health.clone(), durable.clone());
        // A writer far ahead would delay each sync until all of its blob data is written.
        let ((rounds, unwritten), (written, unsynced)) = (sync_channel(1), channel());
        let blobs = syncer.clone();
        let writer = Writer::new(
            db.clone(),
            health.clone(),
            syncer.clone(),
            rounds,
            syncs,
            freed.clone(),
            &options.memory,
        );
        let (queue, writes) = channel();
        let reclaimer = Reclaimer::new(
            db.clone(),
            compactions.clone(),
            health.clone(),
            freed.clone(),
            queue.clone(),
            options,
        );
        let monitor = Monitor {
            path: path.to_owned(),
            db: db.clone(),
            health: health.clone(),
            durable,
            reserve_bytes: options.disk_reserve_bytes,
            log_ahead_bytes: options.log_ahead_bytes(),
            compactions: compactions.clone(),
            erasure: reclaimer.erasure_deadline(),
        };
        let (monitoring, stop) = channel();
        let threads = [
            spawn("log-writer", move || writer.run(writes))?,
            spawn("log-blobs", move || blobs.write(unwritten, written))?,
            spawn("log-sync", move || syncer.run(unsynced))?,
            spawn("log-space", move || monitor.run(stop))?,
            spawn("log-reclaim", move || reclaimer.run())?,
        ];
        Ok(RocksStore {
            db,
            health,
            queue: Some(queue),
            freed,
            #[cfg(test)]
            compactions,
            monitoring: Some(monitoring),
            threads: Mutex::new(threads.into()),
            unreadable: Unreadable::default(),
            path: path.to_owned(),
            losses,
            accepts_loss: options.accept_loss,
        })
    }

    /// Stores batches in a column family per expected lifetime ([`Store::expect_lifetimes`]) from the time at which
    /// `is_permitted` first returns true. Direct write starts then, too. Release 0.1.0 supports neither.
    pub fn separate_lifetimes_when(&self, is_permitted: impl Fn() -> bool + Send + 'static) {
        self.send(Job::Permit(Box::new(is_permitted)));
    }

    /// From now on, evicts written records from the page cache once this many bytes of newer ones are in it.
    pub fn limit_page_cache(&self, bytes: u64) {
        self.db.files.page_cache.limit(bytes);
    }

    fn send(&self, job: Job) {
        let refused = match &self.queue {
            Some(queue) => queue.send(job).err().map(|refused| refused.0),
            None => Some(job),
        };
        if let Some(Job::Write(write, _)) = refused {
            (write.done)(Err(StoreError::Closed));
        }
    }

    /// Ends the reclaimer thread, so that a test decides when to reclaim.
    #[cfg(test)]
    pub(crate) fn stop_reclaimer(&self) {
        self.freed.set_closing(true);
        let reclaimer = self.threads.lock().unwrap().pop();
        reclaimer.unwrap().join().unwrap();
        self.freed.set_closing(false);
    }

    /// A second reclaimer, which a test drives itself. It must be dropped before the store.
    #[cfg(test)]
    pub(crate) fn reclaimer(&self, options: &StoreOptions) -> Reclaimer {
        Reclaimer::new(
            self.db.clone(),
            self.compactions.clone(),
            self.health.clone(),
            self.freed.clone(),
            self.queue.clone().expect("it is open"),
            options,
        )
    }

    /// Writes that wait for space on a full disk fail from now on, so that the process can end.
    pub fn stop_waiting(&self) {
        self.health.stop_waiting();
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn stats(&self) -> StoreStats {
        let sum = |property| self.db.sum(property);
        StoreStats {
            disk_bytes: sum("rocksdb.total-sst-files-size") + sum("rocksdb.live-blob-file-size"),
            memtable_bytes: sum("rocksdb.size-all-mem-tables"),
            block_cache_bytes: self.db.families.cache.get_usage() as u64,
        }
    }

    /// An error of a read: damage, or a disk that does not give back what it holds.
    fn unreadable(&self, error: rocksdb::Error) -> StoreError {
        self.health.note_damage(error.as_ref());
        io(error)
    }

    fn unreadable_batch(&self, partition: PartitionId, error: String, from: i64) -> StoreError {
        let what = format!("partition {partition}, from offset {from}: {error}");
        // Too many connections say nothing about the disk.
        if error.contains("Too many open files") {
            return StoreError::Io(what.into());
        }
        self.unreadable.note(partition, from);
        if self.health.note_damage(&what) {
            self.send(Job::FlushDirect);
        }
        match is_corruption(&error) {
            true => damaged("a batch", what),
            false => StoreError::Io(what.into()),
        }
    }

    fn scan<'a>(
        &'a self,
        family: &Arc<BoundColumnFamily<'a>>,
        from: &[u8],
        to: Vec<u8>,
    ) -> impl Iterator<Item = Result<KeyValue, StoreError>> + 'a {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(to);
        let mode = IteratorMode::From(from, Direction::Forward);
        self.db
            .inner
            .iterator_cf_opt(family, options, mode)
            .map(|item| item.map_err(|e| self.unreadable(e)))
    }

    /// The last row of `family` at or below `key` that shares its first 8 bytes.
    fn at_or_below<'a>(
        &'a self,
        family: &Arc<BoundColumnFamily<'a>>,
        key: &[u8],
    ) -> Result<Option<Box<[u8]>>, StoreError> {
        let mut options = ReadOptions::default();
        let mut lower = key[..8].to_vec();
        lower.extend_from_slice(&[0; 8]);
        options.set_iterate_lower_bound(lower);
        let mut rows = self.db.inner.raw_iterator_cf_opt(family, options);
        rows.seek_for_prev(key);
        rows.status().map_err(|e| self.unreadable(e))?;
        Ok(rows.key().map(Box::from))
    }
}

impl Drop for RocksStore {
    fn drop(&mut self) {
        self.health.stop_waiting();
        self.queue = None;
        self.freed.set_closing(true);
        // A pass under way would be waited for: it goes on after the next start.
        self.db.inner.disable_manual_compaction();
        self.monitoring = None;
        for thread in self.threads.get_mut().into_iter().flat_map(|t| t.drain(..)) {
            let _ = thread.join();
        }
    }
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, StoreError> {
    std::thread::Builder::new()
        .name(name.into())
        .spawn(supervisor::thread(work))
        .map_err(|e| StoreError::Io(e.to_string().into()))
}

/// An error of a read. A checksum that does not fit is damage; what it is of, RocksDB says: mostly
/// the file and the offset in it.
pub(crate) fn io(error: rocksdb::Error) -> StoreError {
    match error.kind() {
        rocksdb::ErrorKind::Corruption => damaged("the database", error),
        _ => StoreError::Io(error.to_string().into()),
    }
}

pub(crate) fn damaged(what: &str, detail: impl std::fmt::Display) -> StoreError {
    StoreError::Damaged {
        what: what.to_owned(),
        detail: detail.to_string(),
    }
}

pub(crate) fn index_row(key: &[u8], value: &[u8]) -> Result<IndexRow, StoreError> {
    let bad = || {
        damaged(
            "an index row",
            format!("key {key:02x?}, {} bytes", value.len()),
        )
    };
    let (_, base_offset) = keys::batch_offset(key).ok_or_else(bad)?;
    let (fields, rest) = value.as_chunks::<8>();
    let (max_timestamp, position, interval) = match (fields, rest) {
        // Rows of earlier builds do not tell it.
        ([max_timestamp, position], []) => (max_timestamp, position, max_timestamp),
        ([max_timestamp, position, interval], []) => (max_timestamp, position, interval),
        _ => return Err(bad()),
    };
    Ok(IndexRow {
        base_offset,
        max_timestamp_ms: i64::from_be_bytes(*max_timestamp),
        interval_timestamp_ms: i64::from_be_bytes(*interval),
        position_bytes: u64::from_be_bytes(*position),
    })
}

impl Store for RocksStore {
    fn submit(&self, write: Write) {
        self.send(Job::Write(write, Instant::now()));
    }

    fn expect_lifetimes(&self, lifetimes: Vec<(PartitionId, Option<Lifetime>)>) {
        self.send(Job::Expect(lifetimes));
    }

    fn admit(&self, bytes: usize) -> Result<(), StoreError> {
        self.health.admit(bytes)
    }

    fn room_bytes(&self) -> Option<u64> {
        self.health.room_bytes()
    }

    fn admit_small(&self) -> Result<(), StoreError> {
        self.health.admit_small()
    }

    fn trouble(&self) -> Option<Trouble> {
        self.health.trouble()
    }

    fn losses(&self) -> u64 {
        self.losses
    }

    fn accepts_loss(&self) -> bool {
        self.accepts_loss
    }

    fn take_unreadable(&self, wanted: &dyn Fn(PartitionId) -> bool) -> Vec<(PartitionId, i64)> {
        self.unreadable.take(wanted)
    }

    fn raft_rows(
        &self,
        group: GroupId,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> Result<Vec<(u64, Bytes)>, StoreError> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        let family = self.db.raft();
        for item in self.scan(
            &family,
            &keys::raft(group, from),
            keys::raft(group, to).to_vec(),
        ) {
            let (key, row) = item?;
            let (_, index) = keys::raft_index(&key)
                .ok_or_else(|| damaged("a raft key", format!("{key:02x?}")))?;
            if !rows.is_empty() && bytes + row.len() > max_bytes {
                break;
            }
            bytes += row.len();
            rows.push((index, Bytes::from(row)));
        }
        Ok(rows)
    }

    fn last_raft_row(&self, group: GroupId) -> Result<Option<(u64, Bytes)>, StoreError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(keys::raft(group, 0).to_vec());
        let mut rows = self.db.inner.raw_iterator_cf_opt(&self.db.raft(), options);
        rows.seek_for_prev(keys::raft(group, u64::MAX));
        rows.status().map_err(|e| self.unreadable(e))?;
        let Some((key, row)) = rows.item() else {
            return Ok(None);
        };
        let (_, index) =
            keys::raft_index(key).ok_or_else(|| damaged("a raft key", format!("{key:02x?}")))?;
        Ok(Some((index, Bytes::copy_from_slice(row))))
    }

    fn batches(
        &self,
        partition: PartitionId,
        offset: i64,
        end_offset: i64,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        let read = BatchRead::new(partition, offset..end_offset, max_bytes);
        let first = self.batches_of(&[read], max_bytes).remove(0);
        first.expect("the first read is never skipped")
    }

    fn batches_of(&self, reads: &[BatchRead], max_bytes: usize) -> Vec<Option<Batches>> {
        let failed = |partition, error, from| self.unreadable_batch(partition, error, from);
        read::batches(&self.db, reads, max_bytes, &failed)
    }

    fn index_at(
        &self,
        partition: PartitionId,
        offset: i64,
    ) -> Result<Option<IndexRow>, StoreError> {
        let family = self.db.index();
        let Some(key) = self.at_or_below(&family, &keys::batch(partition, offset))? else {
            return Ok(None);
        };
        let value = self
            .db
            .inner
            .get_pinned_cf(&family, &key)
            .map_err(|e| self.unreadable(e))?;
        value.map(|v| index_row(&key, &v)).transpose()
    }

    fn index_rows(
        &self,
        partition: PartitionId,
        from: i64,
        max_rows: usize,
    ) -> Result<Vec<IndexRow>, StoreError> {
        let family = self.db.index();
        let to = keys::batch(partition, i64::MAX).to_vec();
        let rows = self
            .scan(&family, &keys::batch(partition, from), to)
            .take(max_rows);
        rows.map(|item| item.and_then(|(key, value)| index_row(&key, &value)))
            .collect()
    }

    fn state(&self, key: StateKey) -> Result<Option<Bytes>, StoreError> {
        let value = self
            .db
            .inner
            .get_cf(&self.db.state(), key.encode())
            .map_err(|e| self.unreadable(e))?;
        Ok(value.map(Bytes::from))
    }

    fn states(&self, tag: Tag, group: GroupId) -> Result<Vec<(u64, Bytes)>, StoreError> {
        let from = StateKey { tag, group, id: 0 }.encode();
        let mut to = StateKey {
            tag,
            group,
            id: u64::MAX,
        }
        .encode()
        .to_vec();
        to.push(0);
        let family = self.db.state();
        self.scan(&family, &from, to)
            .map(|item| {
                let (key, value) = item?;
                let key = StateKey::decode(&key)
                    .ok_or_else(|| damaged("a state key", format!("{key:02x?}")))?;
                Ok((key.id, Bytes::from(value)))
            })
            .collect()
    }

    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self
            .db
            .inner
            .get_cf(&self.db.tables(), keys::row(table, key));
        Ok(value.map_err(|e| self.unreadable(e))?.map(Bytes::from))
    }

    fn rows(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        max_bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let family = self.db.tables();
        let rows = self.scan(
            &family,
            &keys::row(table, from),
            keys::row(table, to.max(from)),
        );
        let rows =
            rows.map(|row| row.map(|(key, value)| (Bytes::from(key).slice(1..), value.into())));
        take_rows(rows, max_bytes)
    }
}

#[cfg(test)]
pub(crate) mod tests;
