//! A partition as this replica serves it: its state, its recent batches, and who waits for more.
//! Hot path: every produce passes [`Partition::stage`] and `commit`, every fetch `read_cached`.

mod cached;
pub mod producer_cache;
pub mod producer_memory;
mod remote;
pub mod sizes;
mod tail_cache;
mod transactions;
mod waiter;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicI32, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_proto::ids::{GroupId, PartitionId};
use ottla_proto::limits::PARTITION_PULL_SILENCE_MS;
use tokio::time::Instant;

use crate::model::command::Command;
use crate::model::state::PartitionState;
use crate::model::step::producers_of;
use crate::model::transactions::AbortedTransaction;
use crate::partition::cached::CachedBatch;
use crate::partition::producer_cache::ProducerCache;
use crate::partition::producer_memory::{Footprint, ProducerAccount};
use crate::partition::sizes::{Cut, Sizes, Sizing};
pub(crate) use crate::partition::tail_cache::{CachedAt, TailCache};
use crate::partition::transactions::RecentAborts;
pub use crate::partition::waiter::Waiter;

#[derive(Default)]
struct Inner {
    /// At the end of the log: decides what comes next.
    tail: PartitionState,
    /// At the high watermark: what clients see.
    applied: PartitionState,
    producer_cache: ProducerCache,
    /// A contiguous run of batches that ends at the log end; may be empty.
    cache: VecDeque<CachedBatch>,
    /// When a reader last looked into the cache.
    read: Option<Instant>,
    recent_aborts: RecentAborts,
    /// The last run of offsets that this process has applied outside any transaction.
    plain: Range<i64>,
    waiters: Vec<Arc<Waiter>>,
    reclaimed: Reclaimed,
    /// The group has deleted what lies before it, as far as this replica was told ahead of its log.
    deleted_before: i64,
    compacted: Sizing,
    /// When its copy in another group has last asked for more.
    pulled: Option<Instant>,
}

impl Inner {
    /// The last batch stays: a log that once had records is not without any.
    fn log_start_offset(&self) -> i64 {
        let deleted = self.deleted_before.min(self.applied.log_end_offset - 1);
        self.applied.log_start_offset.max(deleted)
    }
}

/// How far rows before the log start offset are deleted. Not durable: after a start nobody knows, and
/// deleting again is harmless.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reclaimed {
    /// The log start offset at that time.
    pub log_start_offset: i64,
    /// Rows before it are deleted; a batch that holds the log start offset stays whole.
    pub offset: i64,
}

/// What clients may see of a partition at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub log_start_offset: i64,
    pub high_watermark: i64,
}

pub struct Partition {
    pub id: PartitionId,
    pub group: GroupId,
    log_start_offset: AtomicI64,
    remote_start_offset: AtomicI64,
    high_watermark: AtomicI64,
    last_stable_offset: AtomicI64,
    /// See [`Partition::epoch_base`]; negative where it is not served.
    epoch_base: AtomicI32,
    inner: Mutex<Inner>,
    producers: Arc<ProducerAccount>,
    /// The number of its data's life, which no other data of this process has.
    life: Mutex<u64>,
}

/// What [`Partition::epoch_base`] is with this state at the high watermark.
fn epoch_base(state: &PartitionState) -> i32 {
    match state.is_served() && !state.removed {
        true => state.epoch_base(),
        false => -1,
    }
}

/// The life of a replica whose data is no longer its own. Nothing is written in it.
const RETIRED: u64 = u64::MAX;

fn next_life() -> u64 {
    static LIVES: AtomicU64 = AtomicU64::new(0);
    LIVES.fetch_add(1, Ordering::Relaxed)
}

impl Drop for Partition {
    fn drop(&mut self) {
        let held = self.inner().producers();
        self.producers.changed(held, Footprint::default());
    }
}

impl Partition {
    pub(crate) fn new(
        id: PartitionId,
        group: GroupId,
        state: PartitionState,
        producers: Arc<ProducerAccount>,
    ) -> Partition {
        let inner = Inner {
            tail: state.clone(),
            applied: state,
            ..Default::default()
        };
        producers.changed(Footprint::default(), inner.producers());
        Partition {
            id,
            group,
            log_start_offset: AtomicI64::new(inner.applied.log_start_offset),
            remote_start_offset: AtomicI64::new(remote::start_offset(&inner.applied)),
            high_watermark: AtomicI64::new(inner.applied.log_end_offset),
            last_stable_offset: AtomicI64::new(inner.applied.last_stable_offset()),
            epoch_base: AtomicI32::new(epoch_base(&inner.applied)),
            inner: Mutex::new(inner),
            life: Mutex::new(next_life()),
            producers,
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner
            .lock()
            .expect("no code panics while it holds a partition")
    }

    fn current_life(&self) -> MutexGuard<'_, u64> {
        self.life
            .lock()
            .expect("no code panics while it holds a partition's life")
    }

    /// Another number once the data was replaced by a snapshot, or has left this node. Who reads it and
    /// writes what follows from that asks first, and writes by [`Partition::unless_replaced`].
    pub fn life(&self) -> u64 {
        *self.current_life()
    }

    /// Runs what hands a write to the store, unless the data was replaced since `life`; false then.
    /// A snapshot that replaces it waits, and is written after.
    pub fn unless_replaced(&self, life: u64, submit: impl FnOnce()) -> bool {
        let now = self.current_life();
        let same = *now == life && life != RETIRED;
        if same {
            submit();
        }
        same
    }

    /// Runs what hands the store other data in the place of what is there, unless that was replaced since
    /// `life`; the number of the new life. What compaction has left is to be looked up anew.
    pub(crate) fn replace(&self, life: u64, submit: impl FnOnce()) -> Option<u64> {
        let mut now = self.current_life();
        if *now != life || life == RETIRED {
            return None;
        }
        *now = next_life();
        submit();
        let mut inner = self.inner();
        inner.compacted.forget();
        inner.recent_aborts = RecentAborts::default();
        Some(*now)
    }

    /// Whoever has read the data before must not write any more.
    pub(crate) fn begin_life(&self) {
        *self.current_life() = next_life();
    }

    pub(crate) fn retire(&self) {
        *self.current_life() = RETIRED;
    }

    /// What the partition's leader epochs have on top of its group's terms. `None` while it is not served from here: it
    /// is released to another group, or a copy that is not complete.
    pub fn epoch_base(&self) -> Option<i32> {
        let base = self.epoch_base.load(Ordering::Acquire);
        (base >= 0).then_some(base)
    }

    /// Its copy in another group asks for more: compaction is to take out no tombstone that the copy needs.
    pub(crate) fn pulled(&self) {
        self.inner().pulled = Some(Instant::now());
    }

    /// Whether the partition is being copied to another group, as far as this replica knows.
    pub fn is_pulled(&self) -> bool {
        let wait = Duration::from_millis(PARTITION_PULL_SILENCE_MS);
        self.inner().pulled.is_some_and(|at| at.elapsed() < wait)
    }

    pub fn bounds(&self) -> Bounds {
        // Start before end: a trim between the two loads can only make the range look larger.
        let log_start_offset = self.log_start_offset.load(Ordering::Acquire);
        Bounds {
            log_start_offset,
            high_watermark: self.high_watermark.load(Ordering::Acquire),
        }
    }

    /// The end of this replica's log, including records that it has not applied yet.
    pub fn log_end_offset(&self) -> i64 {
        self.inner().tail.log_end_offset
    }

    /// [`PartitionState::epoch_end`] at the end of the log. A follower may have served records that its leader has
    /// committed but not applied yet, and their readers must not conclude that the log was truncated.
    pub fn epoch_end(&self, epoch: i32, current_epoch: i32) -> Option<(i32, i64)> {
        self.inner().tail.epoch_end(epoch, current_epoch)
    }

    /// Looks at the state at the high watermark.
    pub fn with_state<T>(&self, look: impl FnOnce(&PartitionState) -> T) -> T {
        look(&self.inner().applied)
    }

    /// The state at the end of the log, to decide the next command by.
    pub(crate) fn stage<T>(&self, change: impl FnOnce(&mut PartitionState) -> T) -> T {
        self.change(|inner| change(&mut inner.tail))
    }

    /// Makes a change that may affect the memory of producers.
    fn change<T>(&self, change: impl FnOnce(&mut Inner) -> T) -> T {
        let mut inner = self.inner();
        let before = inner.producers();
        let done = change(&mut inner);
        self.producers.changed(before, inner.producers());
        done
    }

    /// Whether the producer has written at the end of the log and is in memory. `Group::knows_producer` also finds the
    /// others.
    pub fn knows_producer(&self, id: i64) -> bool {
        self.inner().tail.producers.get(id).is_some()
    }

    /// Takes a committed step into the visible state. Whoever waits is to be woken by [`Partition::wake`] once all of
    /// the entry is visible. `step` is the command, and the index of its entry. `change` returns what it aborted.
    pub(crate) fn commit(
        &self,
        step: (&Command, u64),
        change: impl FnOnce(&mut PartitionState) -> Option<AbortedTransaction>,
    ) {
        let (command, index) = step;
        let mut guard = self.inner();
        let inner = &mut *guard;
        let before = inner.producers();
        let was_stored = inner.applied.producers.is_stored();
        if was_stored {
            inner.note_changes(command, &self.producers.memory);
        }
        let aborted_end = inner.applied.transactions.aborted_end;
        let log_end = inner.applied.log_end_offset;
        let aborted = change(&mut inner.applied);
        inner.note_plain(command, log_end);
        if inner.applied.transactions.aborted_end != aborted_end {
            inner.note_abort(aborted_end, aborted);
        }
        if inner.applied.removed {
            inner.producer_cache = ProducerCache::default();
        } else if !was_stored && inner.applied.producers.is_stored() {
            inner.note_stored(index);
        }
        self.producers.changed(before, inner.producers());
        for id in producers_of(command) {
            inner.applied.producers.share(id, &inner.tail.producers);
        }
        self.publish(inner);
    }

    /// Updates what is read without the lock.
    fn publish(&self, inner: &Inner) {
        let (state, start) = (&inner.applied, inner.log_start_offset());
        let stable = state.last_stable_offset().max(start);
        self.remote_start_offset
            .store(remote::start_offset(state), Ordering::Release);
        self.log_start_offset.store(start, Ordering::Release);
        self.high_watermark
            .store(state.log_end_offset, Ordering::Release);
        self.last_stable_offset.store(stable, Ordering::Release);
        self.epoch_base.store(epoch_base(state), Ordering::Release);
    }

    /// Hides what the group has deleted before `offset`, although this replica's log does not say so yet; false if
    /// that is nothing new.
    pub(crate) fn skip_to(&self, offset: i64) -> bool {
        let mut inner = self.inner();
        let before = inner.log_start_offset();
        inner.deleted_before = inner.deleted_before.max(offset);
        let start = inner.log_start_offset();
        self.publish(&inner);
        inner.waiters.iter().for_each(|w| w.0.notify_one());
        start > before
    }

    /// Back to the high watermark: what was appended beyond it is being cut off.
    pub(crate) fn rewind(&self) {
        let mut inner = self.inner();
        let before = inner.producers();
        inner.tail = inner.applied.clone();
        self.producers.changed(before, inner.producers());
        let end = inner.tail.log_end_offset;
        while inner.cache.back().is_some_and(|b| b.base_offset >= end) {
            inner.cache.pop_back();
        }
    }

    /// Takes the state that a snapshot brought, and wakes who waits. `renewed`: what compaction has left
    /// of the data is not what was known.
    pub(crate) fn install(&self, state: PartitionState, renewed: bool) {
        let mut inner = self.inner();
        let before = inner.producers();
        inner.cache.clear();
        inner.recent_aborts = RecentAborts::default();
        inner.producer_cache = ProducerCache::default();
        // Rows before the new log start offset are looked for anew.
        inner.reclaimed = Reclaimed::default();
        if renewed {
            inner.compacted.forget();
        }
        inner.tail = state.clone();
        inner.applied = state;
        self.publish(&inner);
        self.producers.changed(before, inner.producers());
        inner.waiters.iter().for_each(|w| w.0.notify_one());
    }

    /// Log end offset at the end of the log, which may lie above the high watermark.
    pub(crate) fn tail_end(&self) -> i64 {
        self.inner().tail.log_end_offset
    }

    pub(crate) fn reclaimed(&self) -> Reclaimed {
        self.inner().reclaimed
    }

    /// Whether rows before the log start offset may still be there.
    pub fn needs_reclaim(&self) -> bool {
        self.reclaimed().log_start_offset < self.bounds().log_start_offset
    }

    /// Notes which rows are deleted, and how many bytes they were, as the index tells.
    pub(crate) fn note_reclaimed(&self, reclaimed: Reclaimed, position_bytes: u64) {
        let mut inner = self.inner();
        inner.reclaimed = reclaimed;
        inner.tail.start_position_bytes = position_bytes;
        inner.applied.start_position_bytes = position_bytes;
    }

    /// A pass begins to compact: until its end nobody knows what is left.
    pub fn compaction_begins(&self) {
        self.inner().compacted.begin();
    }

    /// The pass over the data of `life` is over; without `sizes` it was not through.
    pub fn compaction_ended(&self, life: u64, mut sizes: Option<Sizes>) {
        if !self.unless_replaced(life, || self.inner().compacted.end(sizes.take())) {
            self.inner().compacted.end(None);
        }
    }

    /// Whether it is known what compaction has left of the log. After a start the disk has to tell.
    pub fn knows_sizes(&self) -> bool {
        self.inner().compacted.is_known()
    }

    /// Goes up whenever a pass begins and ends, and with data that is replaced: what was read of the disk
    /// before may have gone.
    pub fn compactions(&self) -> (u64, u64) {
        (self.life(), self.inner().compacted.changes())
    }

    /// What compaction has left, as far as it is known.
    pub fn sizes(&self) -> Option<Sizes> {
        let inner = self.inner();
        let known = inner.compacted.is_known();
        known.then(|| inner.compacted.sizes.clone())
    }

    /// Has the disk tell what compaction has left, if nobody knows. What it tells counts only if no pass
    /// has begun meanwhile.
    pub fn learn_sizes<E>(&self, look: impl FnOnce() -> Result<Sizes, E>) -> Result<(), E> {
        let Some(number) = self.inner().compacted.look() else {
            return Ok(());
        };
        let sizes = look()?;
        self.inner().compacted.learn(number, sizes);
        Ok(())
    }

    /// Bytes from the log start offset to the high watermark, to the grain of the index.
    pub fn size_bytes(&self) -> u64 {
        let inner = self.inner();
        let (state, sizes) = (&inner.applied, &inner.compacted.sizes);
        let start = state.start_position_bytes.max(sizes.end_position_bytes);
        sizes.bytes_from(state.log_start_offset) + state.position_bytes.saturating_sub(start)
    }

    /// Bytes that are left between two batches, each given by its offset and the bytes ever appended before it.
    pub(crate) fn bytes_between(&self, from: (i64, u64), to: (i64, u64)) -> u64 {
        let inner = self.inner();
        let sizes = &inner.compacted.sizes;
        let compacted = sizes
            .bytes_from(from.0)
            .saturating_sub(sizes.bytes_from(to.0));
        let whole = |(_, position): (i64, u64)| position.max(sizes.end_position_bytes);
        compacted + whole(to).saturating_sub(whole(from))
    }

    /// Where to cut the log so that `bytes` remain up to the high watermark; `None` if there are not so
    /// many, or nobody knows how many there are.
    pub(crate) fn cut_before_last(&self, bytes: u64) -> Option<Cut> {
        let inner = self.inner();
        let known = inner.compacted.is_known();
        let position = inner.applied.position_bytes;
        known
            .then(|| inner.compacted.sizes.cut(position, bytes))
            .flatten()
    }
}

#[cfg(test)]
mod tests;
