//! The one writer thread. Hot path: every acknowledged byte goes through here once.
//!
//! It takes all writes that queued while the last sync ran and syncs once for them. Under load what is
//! synced together grows by itself; there is no timer. Within one sync, RocksDB is given a chunk at a
//! time that fits the processor's cache, because it copies each chunk three times (batch, WAL,
//! memtable); the batch's buffer is used again, so that it neither grows nor faults in anew.
//!
//! Large batches go straight to a blob file (`direct`). The threads of `syncer.rs` write, sync and acknowledge those, and
//! every write that follows while they are busy.

use std::collections::HashSet;
use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, SyncSender};
use std::time::Instant;

use bytes::Bytes;
use metrics::Counter;
use ottla_base::stages;
use ottla_proto::ids::PartitionId;
use ottla_proto::limits::{INDEX_INTERVAL_BYTES, SYNC_BYTES, WRITE_BATCH_BYTES};
use ottla_proto::memory::MemoryShares;
use rocksdb::{BoundColumnFamily, WriteBatch};

use crate::blob::{Key, Reader};
use crate::dead::Deletion;
use crate::direct::{self, Destination};
use crate::freed::Freed;
use crate::health::Health;
use crate::keys::{self, StateKey, Table, Tag};
use crate::lifetime::{Class, Lifetime};
use crate::listener::{count_rewritten, is_no_space, kind};
use crate::memtables::Memtables;
use crate::placement::{Permission, Placement};
use crate::probe::probe;
use crate::read;
use crate::rocks::{Database, index_row};
use crate::routes::{self, Segment};
use crate::store::{Done, Op, StoreError, Write};
use crate::syncer::{Round, Syncer};

pub(crate) enum Job {
    /// With the time at which it was queued.
    Write(Write, Instant),
    Expect(Vec<(PartitionId, Option<Lifetime>)>),
    Permit(Permission),
    Rewrite(Rewrite),
    /// A read found corruption. In an unflushed blob file it would refuse the next start, even after a repair.
    FlushDirect,
}

/// Writes the current values of these keys again, which moves them to a new blob file.
pub(crate) struct Rewrite {
    pub class: Class,
    pub keys: Vec<Key>,
    pub done: SyncSender<bool>,
}

pub(crate) struct Writer {
    db: Arc<Database>,
    health: Arc<Health>,
    syncer: Arc<Syncer>,
    rounds: SyncSender<Round>,
    /// Syncs so far; each writes its number.
    syncs: u64,
    batch: WriteBatch,
    destination: Destination,
    /// Those of the batches in `batch` that go straight to a blob file.
    bodies: Vec<Bytes>,
    /// The partitions of which `batch` has rows in [`Table::Aborted`].
    aborting: HashSet<PartitionId>,
    freed: Arc<Freed>,
    placement: Placement,
    memtables: Memtables,
    /// Set by the first failed write. The routes in memory may be ahead of the database from then on.
    failure: Option<StoreError>,
    written_bytes: Counter,
    direct_bytes: Counter,
}

impl Writer {
    pub(crate) fn new(
        db: Arc<Database>,
        health: Arc<Health>,
        syncer: Arc<Syncer>,
        rounds: SyncSender<Round>,
        syncs: u64,
        freed: Arc<Freed>,
        memory: &MemoryShares,
    ) -> Writer {
        Writer {
            db,
            health,
            syncer,
            rounds,
            syncs,
            batch: WriteBatch::default(),
            destination: Destination::Default,
            bodies: Vec::new(),
            aborting: HashSet::new(),
            freed,
            placement: Placement::default(),
            memtables: Memtables::new(memory),
            failure: None,
            written_bytes: metrics::counter!("ottla_log_write_bytes_total"),
            direct_bytes: metrics::counter!("ottla_log_direct_write_bytes_total"),
        }
    }

    /// Writes until the store is dropped.
    pub(crate) fn run(mut self, queue: Receiver<Job>) {
        let (mut writes, mut rewrites) = (Vec::new(), Vec::new());
        while let Ok(first) = queue.recv() {
            // The syncer gathers direct writes itself, and can start on the first while the next are written.
            let round_bytes = match self.destination {
                Destination::BlobFile => WRITE_BATCH_BYTES / 2,
                _ => SYNC_BYTES,
            };
            let mut bytes = 0;
            for job in std::iter::once(first).chain(queue.try_iter()) {
                match job {
                    Job::Write(write, queued) => {
                        if writes.is_empty() {
                            stages::WRITE_QUEUE.record(queued.elapsed());
                        }
                        bytes += write.ops.iter().map(Op::size_bytes).sum::<usize>();
                        writes.push(write);
                    }
                    Job::Expect(lifetimes) => self.placement.expect(lifetimes),
                    Job::Permit(permission) => self.placement.permit_when(permission),
                    // Set aside, so that it delays no acknowledgement.
                    Job::Rewrite(rewrite) => rewrites.push(rewrite),
                    Job::FlushDirect => self.memtables.flush_all_direct(&self.db),
                }
                if bytes >= round_bytes {
                    break;
                }
            }
            self.written_bytes.increment(bytes as u64);
            self.write(&mut writes);
            let began = Instant::now();
            self.memtables.wrote(bytes, &self.db, &self.health);
            stages::FLUSH.record(began.elapsed());
            rewrites.drain(..).for_each(|rewrite| self.rewrite(rewrite));
        }
        // What was given back since the last write need not be given back again.
        self.put_freed(&[]);
        let _ = self.commit(false);
    }

    /// Adds the rows that say how many deleted bytes are not given back, if they change.
    fn put_freed(&mut self, deletions: &[(Class, Deletion)]) {
        for (class, bytes) in self.freed.to_write(deletions) {
            let key = keys::freed(class).encode();
            self.batch
                .put_cf(&self.db.state(), key, bytes.to_be_bytes());
        }
    }

    /// Writes and removes `writes`, with one sync for all.
    fn write(&mut self, writes: &mut Vec<Write>) {
        let (mut deletions, now) = (Vec::new(), Instant::now());
        let ops = writes.iter().flat_map(|write| &write.ops);
        let destination = Destination::of(ops, &self.db.files, || self.placement.is_permitted(now));
        self.begin(destination);
        let is_direct = destination == Destination::BlobFile;
        // Later WAL records are held in memory until the blob file is synced, so that sync must come.
        let (mut waiting, mut chunk, mut sync) = (Vec::with_capacity(writes.len()), 0, is_direct);
        for write in writes.drain(..) {
            if chunk >= WRITE_BATCH_BYTES {
                // After an error the last commit fails too, and all writes of this round with it.
                let _ = self.commit(false);
                chunk = 0;
            }
            sync |= write.sync;
            self.place(&write.ops, now);
            for op in &write.ops {
                chunk += op.size_bytes();
                add(&self.db, &mut self.batch, op, &mut deletions);
                self.maintain_aborted(op);
            }
            if is_direct {
                self.count_direct(&write.ops);
                self.bodies
                    .extend(write.ops.iter().filter_map(direct::body));
            }
            waiting.push(write.done);
        }
        self.put_freed(&deletions);
        self.finish(waiting, sync, &deletions, now);
    }

    fn begin(&mut self, destination: Destination) {
        if self.destination != destination {
            self.destination = destination;
            destination.reset(&mut self.batch);
        }
    }

    fn count_direct(&mut self, ops: &[Op]) {
        let (routes, mut total) = (self.db.routes.read(), 0);
        for op in ops {
            if let Op::PutBatch {
                partition,
                base_offset,
                ..
            }
            | Op::ReplaceBatch {
                partition,
                base_offset,
                ..
            } = *op
                && let Some((bytes, _)) = direct::blob(op)
            {
                let class = routes.segment(partition, base_offset).class;
                self.memtables.wrote_directly(class, bytes);
                total += bytes as u64;
            }
        }
        self.direct_bytes.increment(total);
    }

    /// Commits the batch and acknowledges `waiting`, or leaves the sync and the acknowledgement to the syncer thread.
    fn finish(
        &mut self,
        waiting: Vec<Done>,
        sync: bool,
        deletions: &[(Class, Deletion)],
        taken: Instant,
    ) {
        if sync {
            self.syncs += 1;
            let key = StateKey::node(Tag::Synced).encode();
            self.batch
                .put_cf(&self.db.state(), key, self.syncs.to_be_bytes());
        }
        let is_deferred = self.destination == Destination::BlobFile
            || self.syncer.pending.load(Ordering::Acquire) > 0;
        let began = Instant::now();
        let result = self.commit(sync && !is_deferred);
        self.freed.add(deletions);
        let sync = (sync && result.is_ok()).then_some(self.syncs);
        let round = Round {
            waiting,
            sync,
            result,
            queued: taken,
        };
        if !is_deferred {
            // A write that RocksDB also syncs counts as a sync.
            stages::WRITE.record(sync.map_or_else(Instant::now, |_| began) - taken);
            return round
                .acknowledge(sync.map_or(Ok(()), |number| self.syncer.record(number, began)));
        }
        self.syncer.pending.fetch_add(1, Ordering::Relaxed);
        if let Err(refused) = self.rounds.send(round) {
            refused.0.acknowledge(Err(StoreError::Closed));
        }
    }

    /// Deletes rows of the aborted index with their batches. It looks first, so that partitions without such rows leave
    /// no range tombstones among the tables.
    fn maintain_aborted(&mut self, op: &Op) {
        match *op {
            Op::PutRow {
                table: Table::Aborted,
                ref key,
                ..
            } => self
                .aborting
                .extend(keys::batch_offset(key).map(|(partition, _)| partition)),
            Op::DeleteBatches {
                partition,
                from,
                to,
                ..
            } if from < to => {
                let (from, to) = (keys::aborted(partition, from), keys::aborted(partition, to));
                let mut rows = probe(&self.db, keys::TABLES, &from[..]..&to[..]);
                rows.seek(&from);
                if self.aborting.contains(&partition) || rows.valid() || rows.status().is_err() {
                    delete_range(&mut self.batch, &self.db.tables(), &from, &to);
                }
            }
            _ => {}
        }
    }

    /// Changes the routes of the partitions whose next batches belong in another column family. The new routes are
    /// stored atomically with those batches.
    fn place(&mut self, ops: &[Op], now: Instant) {
        let switches = self.placement.switches(&self.db, ops, now);
        if switches.is_empty() || self.commit(false).is_err() {
            return;
        }
        for switch in switches {
            if let Some(route) = switch.route(&self.db)
                && self.create_family(switch.class)
            {
                let (key, row) = (keys::route(switch.partition), routes::encode(&route));
                self.batch.put_cf(&self.db.state(), key, row);
                self.db.routes.set(switch.partition, route);
                self.placement.switched(switch.partition);
            }
        }
    }

    /// True if the family exists afterwards.
    fn create_family(&self, class: Class) -> bool {
        let (db, name) = (&self.db, class.name());
        if db.inner.cf_handle(name).is_some() {
            return true;
        }
        if self.health.trouble().is_some() {
            return false;
        }
        match db.inner.create_cf(name, &db.families.of(name)) {
            Ok(()) => return true,
            Err(error) if is_no_space(error.as_ref()) => {
                tracing::warn!(%error, name, "failed to create a column family")
            }
            Err(error) => drop(self.health.fail(kind(error.as_ref()), error.as_ref())),
        }
        false
    }

    /// Reports false if a value could not be read or written. It goes through the WAL, so that the flush sorts the batches.
    fn rewrite(&mut self, Rewrite { class, keys, done }: Rewrite) {
        let (db, began) = (self.db.clone(), Instant::now());
        self.begin(Destination::Wal);
        let (family, mut is_whole) = (db.family(class.name()), true);
        let mut reader = Reader::of(&db);
        for key in keys {
            match read::value(&db, &mut reader, (class, key), None) {
                Ok(Some(value)) => self.batch.put_cf(&family, key, value),
                Ok(None) => {}
                Err(_) => is_whole = false,
            }
        }
        let bytes = self.batch.size_in_bytes();
        count_rewritten(bytes as u64);
        let report: Done = Box::new(move |result| _ = done.send(is_whole && result.is_ok()));
        self.finish(vec![report], false, &[], began);
        self.memtables.wrote(bytes, &db, &self.health);
    }

    /// Writes the batch. A sync covers every write before it, too.
    ///
    /// On a full disk it waits for space and tries again: the failed write is not in the memtable, and
    /// RocksDB goes on in a new log after it has flushed all that is. Any other error is final.
    fn commit(&mut self, sync: bool) -> Result<(), StoreError> {
        let mut options = self.destination.options();
        options.set_sync(sync);
        if self.destination == Destination::BlobFile {
            self.db.files.expect(self.bodies.drain(..));
        }
        let result = loop {
            if let Some(failure) = self.health.failure().or_else(|| self.failure.clone()) {
                break Err(failure);
            }
            if self.destination.is_empty(&self.batch) {
                break Ok(());
            }
            match self.db.inner.write_opt(&self.batch, &options) {
                Ok(()) => break Ok(()),
                Err(error) if is_no_space(error.as_ref()) => {
                    self.health.ran_out_of_space(error.as_ref());
                    if let Err(gave_up) = self.health.wait_for_space() {
                        break Err(gave_up);
                    }
                }
                Err(error) => break Err(self.health.fail(kind(error.as_ref()), error.as_ref())),
            }
        };
        self.failure = result.clone().err();
        self.aborting.clear();
        if self.batch.size_in_bytes() > 4 * WRITE_BATCH_BYTES {
            self.batch = WriteBatch::default();
        }
        self.destination.reset(&mut self.batch);
        result
    }
}

/// An empty range is left out: RocksDB gives it no sequence number when it is written, but counts one when it replays
/// its log for a family that is flushed already, and then refuses the next log.
fn delete_range(
    batch: &mut WriteBatch,
    family: &Arc<BoundColumnFamily<'_>>,
    from: &[u8],
    to: &[u8],
) {
    if from < to {
        batch.delete_range_cf(family, from, to);
    }
}

/// Deletes a range of batches in each column family that holds a part of it. Each is charged with all of the bytes,
/// which at worst causes an early sweep.
fn delete_batches(
    db: &Database,
    batch: &mut WriteBatch,
    mut deletion: Deletion,
    deletions: &mut Vec<(Class, Deletion)>,
) {
    let partition = deletion.partition;
    let key = |offset| keys::batch(partition, offset);
    if deletion.bytes == 0 && deletion.to == i64::MAX {
        deletion.bytes = indexed_bytes(db, partition, deletion.from);
    }
    for &Segment { class, from, to } in db.routes.read().of(partition) {
        let (from, to) = (from.max(deletion.from), to.min(deletion.to));
        if from < to {
            delete_range(batch, &db.family(class.name()), &key(from), &key(to));
            deletions.push((
                class,
                Deletion {
                    from,
                    to,
                    ..deletion
                },
            ));
        }
    }
    delete_range(batch, &db.index(), &key(deletion.from), &key(deletion.to));
    if (deletion.from, deletion.to) == (0, i64::MAX) && db.routes.remove(partition) {
        batch.delete_cf(&db.state(), keys::route(partition));
    }
}

/// Estimates the size of a partition from `from` on, for callers that discard a replica without knowing it. Batches
/// that were deleted recently may count again.
fn indexed_bytes(db: &Database, partition: PartitionId, from: i64) -> u64 {
    let range = keys::batch(partition, from)..keys::batch(partition, i64::MAX);
    let mut rows = probe(db, keys::INDEX, range);
    let position = |row: Option<(&[u8], &[u8])>| {
        let (key, value) = row?;
        Some(index_row(key, value).ok()?.position_bytes)
    };
    rows.seek_to_first();
    let Some(first) = position(rows.item()) else {
        return 0;
    };
    rows.seek_to_last();
    let last = position(rows.item()).unwrap_or(first);
    last.saturating_sub(first) + INDEX_INTERVAL_BYTES
}

/// The only way into a `WriteBatch`. The two puts that copy payload take it in its parts, so that a
/// batch is copied once here (into the WAL's buffer form) and once by RocksDB into the memtable.
fn add(db: &Database, batch: &mut WriteBatch, op: &Op, deletions: &mut Vec<(Class, Deletion)>) {
    let class = |partition, offset| db.routes.read().segment(partition, offset).class;
    match op {
        Op::PutRaft { group, index, row } => {
            batch.put_cf(&db.raft(), keys::raft(*group, *index), row);
        }
        Op::DeleteRaft { group, from, to } => {
            let (from, to) = (keys::raft(*group, *from), keys::raft(*group, *to));
            delete_range(batch, &db.raft(), &from, &to);
        }
        Op::PutBatch {
            partition,
            base_offset,
            head,
            body,
        } => {
            let key = keys::batch(*partition, *base_offset);
            batch
                .put_cf_vectored(
                    &db.family(class(*partition, *base_offset).name()),
                    &[IoSlice::new(&key)],
                    &[IoSlice::new(head), IoSlice::new(body)],
                )
                .expect("a batch is far below RocksDB's 4 GiB value limit");
        }
        Op::PutIndex { partition, row } => {
            let mut value = [0; 24];
            value[..8].copy_from_slice(&row.max_timestamp_ms.to_be_bytes());
            value[8..16].copy_from_slice(&row.position_bytes.to_be_bytes());
            value[16..].copy_from_slice(&row.interval_timestamp_ms.to_be_bytes());
            batch.put_cf(&db.index(), keys::batch(*partition, row.base_offset), value);
        }
        &Op::DeleteBatches {
            partition,
            from,
            to,
            bytes,
        } => {
            let deletion = Deletion {
                partition,
                from,
                to,
                bytes,
            };
            delete_batches(db, batch, deletion, deletions);
        }
        Op::ReplaceBatch {
            partition,
            base_offset,
            batch: replacement,
            freed_bytes,
        } => {
            let class = class(*partition, *base_offset);
            let key = keys::batch(*partition, *base_offset);
            batch.put_cf(&db.family(class.name()), key, replacement);
            let old_bytes = freed_bytes.saturating_add(replacement.len() as u64);
            deletions.push((class, Deletion::single(*partition, old_bytes)));
        }
        &Op::DeleteBatch {
            partition,
            base_offset,
            bytes,
        } => {
            let class = class(partition, base_offset);
            let key = keys::batch(partition, base_offset);
            batch.delete_cf(&db.family(class.name()), key);
            deletions.push((class, Deletion::single(partition, bytes)));
        }
        Op::DeleteIndex {
            partition,
            base_offset,
        } => batch.delete_cf(&db.index(), keys::batch(*partition, *base_offset)),
        Op::PutState { key, value } => batch.put_cf(&db.state(), key.encode(), value),
        Op::DeleteState { key } => batch.delete_cf(&db.state(), key.encode()),
        Op::PutRow { table, key, value } => {
            batch.put_cf(&db.tables(), keys::row(*table, key), value)
        }
        Op::DeleteRow { table, key } => batch.delete_cf(&db.tables(), keys::row(*table, key)),
        Op::DeleteRows { table, from, to } => {
            let (from, to) = (keys::row(*table, from), keys::row(*table, to));
            delete_range(batch, &db.tables(), &from, &to);
        }
    }
}
