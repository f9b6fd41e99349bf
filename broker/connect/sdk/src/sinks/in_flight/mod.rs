//! What sinks that send requests have in common: batches on their way, and up to where everything is written.
//!
//! A batch is filled, waits, is sent, and is written. Offsets are committed behind the first one that is not
//! written, so that what a crash leaves on its way is read again.

pub mod content;
mod lease;
mod lineage;
mod task;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::panic::AssertUnwindSafe;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, Sender};

use futures_util::FutureExt;
use ottla_connect::data::RawRecord;
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::rotate::Commit;
use ottla_connect::sink::{Assigned, Report, SinkError, Source, TopicPartition};
use tokio::task::AbortHandle;

pub use self::lease::{Lease, Permit};
pub use self::lineage::Lineage;
pub use self::task::{Destination, Identity, Outcome, RequestSink};
pub use crate::clients::mark::Reuse;
use crate::sinks::context::Surroundings;

/// While requests are on their way, their end is looked for this often.
const LOOK_MS: i64 = 2;
/// A record's memory beside its bytes.
const RECORD_BYTES: usize = 200;

/// How much waits.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Batches on their way at a time.
    pub in_flight: usize,
    /// Above these nothing more is taken until half of it is written.
    pub buffered_records: usize,
    pub buffered_bytes: usize,
}

struct Open {
    lineage: Lineage,
    /// All offsets below have been put or passed.
    position: i64,
    committed: Commit,
    /// Whether the lineage has been committed since the partition was opened.
    is_marked: bool,
    asked: Option<Commit>,
    /// Batches with its records, in their order, with the first offset in each; `true` once written.
    batches: VecDeque<(u64, i64, bool)>,
    /// The lowest offset that the sink still holds outside of a batch.
    retained: Option<i64>,
    paused: bool,
}

impl Open {
    /// Where reading goes on: nothing below is needed any more.
    fn safe(&self) -> i64 {
        let front = self.batches.front();
        let first = front.map_or(self.position, |(_, first, _)| *first);
        self.retained.map_or(first, |retained| retained.min(first))
    }

    fn written(&mut self, batch: u64) {
        for (id, _, done) in &mut self.batches {
            *done |= *id == batch;
        }
        while self.batches.front().is_some_and(|(.., done)| *done) {
            self.batches.pop_front();
        }
    }
}

/// What is held of records.
#[derive(Clone, Copy, Default)]
struct Held {
    records: usize,
    bytes: usize,
}

struct Sent {
    abort: AbortHandle,
    held: Held,
}

type Done<O> = (u64, Result<O, ConnectError>);

/// Batches `B`, of which each ends with an `O`.
pub struct Outbox<B, O> {
    limits: Limits,
    around: Surroundings,
    open: HashMap<TopicPartition, Open>,
    /// The number of the batch that is being filled; those before it wait, are sent, or are written.
    number: u64,
    filling: Held,
    waiting: VecDeque<(u64, B, Held)>,
    sent: BTreeMap<u64, Sent>,
    done: (Sender<Done<O>>, Receiver<Done<O>>),
    all: Held,
    /// Records that the sink still has to send outside of these batches.
    backlog: Held,
    /// Of the partitions that are about to be opened.
    sources: HashMap<TopicPartition, Source>,
    pub lease: Lease,
    /// For [`Lineage::with_settings`].
    pub settings: Option<u32>,
}

/// A panic would otherwise leave the task waiting for the request forever.
pub async fn without_panic<O>(
    request: impl Future<Output = Result<O, ConnectError>>,
) -> Result<O, ConnectError> {
    let outcome = AssertUnwindSafe(request).catch_unwind().await;
    outcome.unwrap_or_else(|panic| Err(panic_error(&*panic)))
}

/// The failure of a task in which something has panicked.
pub fn panic_error(panic: &(dyn std::any::Any + Send)) -> ConnectError {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    let message = format!("internal error: {}", text.unwrap_or("a panic"));
    ConnectError::new(ErrorKind::Connect, message)
}

impl<B, O: Send + 'static> Outbox<B, O> {
    pub fn new(limits: Limits, around: Surroundings) -> Outbox<B, O> {
        Outbox {
            limits,
            around,
            open: HashMap::new(),
            number: 0,
            filling: Held::default(),
            waiting: VecDeque::new(),
            sent: BTreeMap::new(),
            done: mpsc::channel(),
            all: Held::default(),
            backlog: Held::default(),
            sources: HashMap::new(),
            lease: Lease::default(),
            settings: None,
        }
    }

    pub fn identify(&mut self, partition: &TopicPartition, source: &Source) {
        self.sources.insert(partition.clone(), source.clone());
    }

    /// A partition that is open already was truncated. Its batches in flight are still completed.
    pub fn open(&mut self, partitions: Vec<Assigned>) {
        // Ids depend on the lineage, so it is committed before anything is sent.
        self.lease.suspend();
        for Assigned {
            partition,
            committed,
            ..
        } in partitions
        {
            let source = self.sources.remove(&partition).unwrap_or_default();
            let before = self.open.remove(&partition);
            let lineage = Lineage::open(&committed, source, before.as_ref().map(|o| &o.lineage))
                .with_settings(self.settings);
            let mut open = Open {
                lineage,
                position: committed.offset,
                committed,
                is_marked: false,
                asked: None,
                batches: VecDeque::new(),
                retained: None,
                paused: false,
            };
            if let Some(before) = before {
                (open.batches, open.retained, open.paused) =
                    (before.batches, before.retained, before.paused);
                for (_, first, _) in &mut open.batches {
                    *first = open.position.min(*first);
                }
            }
            self.open.insert(partition, open);
        }
    }

    /// The lineage of the record's partition, and the offset below which all its records have been put.
    pub fn lineage(&mut self, record: &RawRecord) -> Option<(&mut Lineage, i64)> {
        let open = self.open.get_mut(&TopicPartition::of(record))?;
        Some((&mut open.lineage, open.position))
    }

    /// The number of offsets from the first record that is not written up to the last one that was put.
    pub fn undelivered(&self, partition: &TopicPartition) -> u64 {
        let open = self.open.get(partition);
        open.map_or(0, |open| (open.position - open.safe()).max(0) as u64)
    }

    /// Whether the record's topic-partition is this task's.
    pub fn has(&self, record: &RawRecord) -> bool {
        self.open.contains_key(&TopicPartition::of(record))
    }

    /// The record is in the batch that is being filled, with so many bytes besides its own.
    pub fn hold(&mut self, record: &RawRecord, bytes: usize) {
        let bytes = bytes + record.size_bytes() + RECORD_BYTES;
        for held in [&mut self.filling, &mut self.all] {
            held.records += 1;
            held.bytes += bytes;
        }
        self.around.held_bytes.fetch_add(bytes, Ordering::Relaxed);
        let number = self.number;
        let Some(open) = self.open.get_mut(&TopicPartition::of(record)) else {
            return;
        };
        if open.batches.back().is_none_or(|(id, ..)| *id != number) {
            open.batches.push_back((number, record.offset, false));
        }
    }

    /// All below this offset was put or needs no putting.
    pub fn pass(&mut self, partition: &TopicPartition, position: i64) {
        if let Some(open) = self.open.get_mut(partition) {
            open.position = position;
        }
    }

    /// The batch with all that was held since the last one is full.
    pub fn close(&mut self, batch: B) {
        let held = std::mem::take(&mut self.filling);
        self.waiting.push_back((self.number, batch, held));
        self.number += 1;
    }

    /// Whether a batch would be sent at once. While none can, more records make a better one.
    pub fn can_send(&self) -> bool {
        self.waiting.is_empty() && self.sent.len() < self.limits.in_flight
    }

    /// Sends as many of the waiting batches as may be on their way.
    pub fn send<F>(&mut self, carry: impl Fn(B, Permit) -> F)
    where
        F: Future<Output = Result<O, ConnectError>> + Send + 'static,
    {
        while self.sent.len() < self.limits.in_flight
            && let Some((number, batch, held)) = self.waiting.pop_front()
        {
            let carried = without_panic(carry(batch, self.lease.permit()));
            let sender = self.done.0.clone();
            let task = self.around.runtime.spawn(async move {
                // A task that has ended does not ask any more.
                let _ = sender.send((number, carried.await));
            });
            let abort = task.abort_handle();
            self.sent.insert(number, Sent { abort, held });
        }
    }

    /// The ends of batches that were sent.
    pub fn collect(&mut self) -> Result<Vec<O>, SinkError> {
        let mut ended = Vec::new();
        while let Ok((number, outcome)) = self.done.1.try_recv() {
            let Some(sent) = self.sent.remove(&number) else {
                continue;
            };
            self.release(sent.held);
            ended.push(outcome.map_err(SinkError::Fatal)?);
            for open in self.open.values_mut() {
                open.written(number);
            }
        }
        Ok(ended)
    }

    /// When to look for ends.
    pub fn wake_ms(&self, now_ms: i64) -> Option<i64> {
        self.is_busy().then_some(now_ms + LOOK_MS)
    }

    pub fn is_busy(&self) -> bool {
        !self.sent.is_empty() || !self.waiting.is_empty() || self.backlog.records > 0
    }

    pub fn set_backlog(&mut self, records: usize, bytes: usize) {
        self.backlog = Held { records, bytes };
    }

    fn needs_lease(&self) -> bool {
        self.is_busy() && self.lease.needs_renewal()
    }

    /// Keeps the committed offsets at or below these records, and no longer below those of the previous call.
    pub fn retain<'a>(&mut self, records: impl Iterator<Item = &'a RawRecord>) {
        self.open.values_mut().for_each(|open| open.retained = None);
        for record in records {
            if let Some(open) = self.open.get_mut(&TopicPartition::of(record)) {
                open.retained = Some(record.offset.min(open.retained.unwrap_or(i64::MAX)));
            }
        }
    }

    /// With too much waiting, nothing more is taken until half of it is written. Also asks for the commit that
    /// renews the lease.
    pub fn pressure(&mut self, report: &mut Report) {
        report.commit |= self.needs_lease();
        let (limits, mut all) = (&self.limits, self.all);
        all.records += self.backlog.records;
        all.bytes += self.backlog.bytes;
        let crowded = self.around.held_bytes.load(Ordering::Relaxed) > self.around.memory_bytes;
        let full = all.records >= limits.buffered_records
            || all.bytes >= limits.buffered_bytes
            || crowded && all.records > 0;
        let free = all.records <= limits.buffered_records / 2
            && all.bytes <= limits.buffered_bytes / 2
            && (!crowded || all.records == 0);
        for (partition, open) in &mut self.open {
            if full && !open.paused {
                open.paused = true;
                report.pause.push(partition.clone());
            } else if free && open.paused {
                open.paused = false;
                report.resume.push(partition.clone());
            }
        }
    }

    pub fn pre_commit(&mut self) -> Vec<(TopicPartition, Commit)> {
        let mut commits = Vec::new();
        let renew = self.needs_lease();
        self.lease.ask();
        for (partition, open) in &mut self.open {
            let offset = open.safe();
            open.asked = None;
            if renew || !open.is_marked || offset != open.committed.offset {
                let metadata = open.lineage.metadata(offset);
                let commit = Commit { offset, metadata };
                open.asked = Some(commit.clone());
                commits.push((partition.clone(), commit));
            }
        }
        commits
    }

    pub fn committed(&mut self) {
        self.lease.grant();
        for open in self.open.values_mut() {
            if let Some(commit) = open.asked.take() {
                open.committed = commit;
                open.is_marked = true;
            }
        }
    }

    /// Forgets topic-partitions: others write their records from here on. What waits loses them by `retain`, and
    /// requests with nothing else are broken off. The caller does the same with the batch that is being filled; if
    /// that has nothing else either, the answer is true, and it is forgotten here.
    pub fn close_partitions(
        &mut self,
        partitions: &[TopicPartition],
        retain: impl Fn(&mut B, &dyn Fn(&RawRecord) -> bool),
    ) -> bool {
        self.lease.revoke(partitions);
        for partition in partitions {
            self.open.remove(partition);
        }
        let batches = self.open.values().flat_map(|open| &open.batches);
        let needed: HashSet<u64> = batches.map(|(number, ..)| *number).collect();
        let mut freed = Vec::new();
        self.sent.retain(|number, sent| {
            let needed = needed.contains(number);
            if !needed {
                sent.abort.abort();
                freed.push(sent.held);
            }
            needed
        });
        let open = &self.open;
        self.waiting.retain_mut(|(number, batch, held)| {
            let needed = needed.contains(number);
            match needed {
                true => retain(batch, &|record| {
                    open.contains_key(&TopicPartition::of(record))
                }),
                false => freed.push(*held),
            }
            needed
        });
        let empty = !needed.contains(&self.number);
        if empty {
            freed.push(std::mem::take(&mut self.filling));
        }
        freed.into_iter().for_each(|held| self.release(held));
        empty
    }
}

impl<B, O> Outbox<B, O> {
    fn release(&mut self, held: Held) {
        self.all.records -= held.records;
        self.all.bytes -= held.bytes;
        let total = &self.around.held_bytes;
        total.fetch_sub(held.bytes, Ordering::Relaxed);
    }

    /// Forgets everything; what is on its way is broken off.
    pub fn stop(&mut self) {
        for sent in self.sent.values() {
            sent.abort.abort();
        }
        self.sent.clear();
        self.waiting.clear();
        self.filling = Held::default();
        self.release(self.all);
        self.open.clear();
    }
}

impl<B, O> Drop for Outbox<B, O> {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests;
