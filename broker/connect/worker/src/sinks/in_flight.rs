//! What sinks that send requests have in common: batches on their way, and up to where everything is written.
//!
//! A batch is filled, waits, is sent, and is written. Offsets are committed behind the first one that is not
//! written, so that what a crash leaves on its way is read again.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, Sender};

use ottla_connect::data::RawRecord;
use ottla_connect::error::ConnectError;
use ottla_connect::rotate::Commit;
use ottla_connect::sink::{Assigned, Report, SinkError, TopicPartition};
use tokio::task::AbortHandle;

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
    /// All offsets below have been put or passed.
    position: i64,
    committed: Commit,
    asked: Option<Commit>,
    /// Batches with its records, in their order, with the first offset in each; `true` once written.
    batches: VecDeque<(u64, i64, bool)>,
    paused: bool,
}

impl Open {
    /// Where reading goes on: nothing below is needed any more.
    fn safe(&self) -> i64 {
        self.batches
            .front()
            .map_or(self.position, |(_, first, _)| *first)
    }

    /// The next record has this offset. One that was there before is of another topic with the same name: offsets have
    /// begun anew, and what is still on its way must not hold the place where reading goes on above it.
    fn comes(&mut self, offset: i64) {
        if offset < self.position {
            self.position = offset;
            for (_, first, _) in &mut self.batches {
                *first = offset.min(*first);
            }
        }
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
        }
    }

    pub fn open(&mut self, partitions: Vec<Assigned>) {
        for assigned in partitions {
            let open = Open {
                position: assigned.committed.offset,
                committed: assigned.committed,
                asked: None,
                batches: VecDeque::new(),
                paused: false,
            };
            self.open.insert(assigned.partition, open);
        }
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
        open.comes(record.offset);
        if open.batches.back().is_none_or(|(id, ..)| *id != number) {
            open.batches.push_back((number, record.offset, false));
        }
    }

    /// All below this offset was put or needs no putting.
    pub fn pass(&mut self, partition: &TopicPartition, position: i64) {
        if let Some(open) = self.open.get_mut(partition) {
            open.comes(position);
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
    pub fn send<F>(&mut self, carry: impl Fn(B) -> F)
    where
        F: Future<Output = Result<O, ConnectError>> + Send + 'static,
    {
        while self.sent.len() < self.limits.in_flight
            && let Some((number, batch, held)) = self.waiting.pop_front()
        {
            let (carried, sender) = (carry(batch), self.done.0.clone());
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
        let busy = !self.sent.is_empty() || !self.waiting.is_empty();
        busy.then_some(now_ms + LOOK_MS)
    }

    /// With too much waiting, nothing more is taken until half of it is written.
    pub fn pressure(&mut self, report: &mut Report) {
        let (limits, all) = (&self.limits, self.all);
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
        for (partition, open) in &mut self.open {
            let commit = Commit {
                offset: open.safe(),
                metadata: String::new(),
            };
            open.asked = None;
            if commit != open.committed {
                open.asked = Some(commit.clone());
                commits.push((partition.clone(), commit));
            }
        }
        commits
    }

    pub fn committed(&mut self) {
        for open in self.open.values_mut() {
            if let Some(commit) = open.asked.take() {
                open.committed = commit;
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
mod tests {
    use ottla_connect::data::TimestampType;
    use tokio::sync::oneshot;

    use super::*;

    type Test = Outbox<oneshot::Receiver<()>, ()>;

    fn record(offset: i64) -> RawRecord {
        RawRecord {
            topic: "t".into(),
            partition: 0,
            offset,
            timestamp: None,
            timestamp_type: TimestampType::NoTimestamp,
            key: None,
            value: None,
            headers: Vec::new(),
        }
    }

    fn outbox() -> Test {
        let limits = Limits {
            in_flight: 2,
            buffered_records: 3,
            buffered_bytes: 1 << 20,
        };
        let mut outbox = Outbox::new(limits, Surroundings::of_test());
        outbox.open(vec![Assigned {
            partition: TopicPartition::of(&record(0)),
            committed: Commit {
                offset: 10,
                metadata: String::new(),
            },
            cluster_id: None,
        }]);
        outbox
    }

    fn send(outbox: &mut Test) {
        outbox.send(|written| async move {
            written.await.expect("the test says so");
            Ok(())
        });
    }

    /// The offset to commit, once so many more batches have ended.
    async fn after(outbox: &mut Test, ends: usize) -> Option<i64> {
        let mut seen = 0;
        while seen < ends {
            tokio::task::yield_now().await;
            seen += outbox.collect().expect("nothing fails").len();
        }
        let commit = outbox.pre_commit().pop().map(|(_, commit)| commit.offset);
        outbox.committed();
        commit
    }

    #[tokio::test]
    async fn offsets_stay_behind_the_first_batch_that_is_not_written() {
        let mut outbox = outbox();
        let mut written = Vec::new();
        for offset in 10..13 {
            outbox.hold(&record(offset), 0);
            outbox.pass(&TopicPartition::of(&record(offset)), offset + 1);
            let (end, waits) = oneshot::channel();
            outbox.close(waits);
            written.push(end);
        }
        let mut report = Report::default();
        outbox.pressure(&mut report);
        assert_eq!(report.pause.len(), 1);
        send(&mut outbox);
        // The third waits for one of the others.
        assert!(!outbox.can_send());
        written.remove(1).send(()).expect("it is on its way");
        assert_eq!(after(&mut outbox, 1).await, None);
        send(&mut outbox);
        written.remove(0).send(()).expect("it is on its way");
        assert_eq!(after(&mut outbox, 1).await, Some(12));
        outbox.pressure(&mut report);
        assert_eq!(report.resume.len(), 1);
        written.remove(0).send(()).expect("it is on its way");
        assert_eq!(after(&mut outbox, 1).await, Some(13));
        assert!(outbox.can_send() && outbox.wake_ms(0).is_none());
        assert_eq!(outbox.around.held_bytes.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn a_topic_that_was_made_again_begins_anew() {
        let mut outbox = outbox();
        let mut written = Vec::new();
        for offset in [10, 0, 1] {
            outbox.hold(&record(offset), 0);
            outbox.pass(&TopicPartition::of(&record(offset)), offset + 1);
            let (end, waits) = oneshot::channel();
            outbox.close(waits);
            written.push(end);
        }
        send(&mut outbox);
        // The first is on its way still: nothing above the new beginning may be committed for it.
        written.remove(1).send(()).expect("it is on its way");
        assert_eq!(after(&mut outbox, 1).await, Some(0));
        send(&mut outbox);
        written.remove(0).send(()).expect("it is on its way");
        written.remove(0).send(()).expect("it is on its way");
        assert_eq!(after(&mut outbox, 2).await, Some(2));
    }

    /// Batches of what two topic-partitions have, the first of `t-0` alone.
    #[tokio::test]
    async fn what_is_somebody_elses_by_now_is_not_written() {
        let mut outbox: Outbox<(Vec<RawRecord>, oneshot::Receiver<()>), ()> =
            Outbox::new(outbox().limits, Surroundings::of_test());
        let of = |topic: &str, offset| RawRecord {
            topic: topic.into(),
            ..record(offset)
        };
        let assigned = ["t", "u"].map(|topic| Assigned {
            partition: TopicPartition::of(&of(topic, 0)),
            committed: Commit {
                offset: 0,
                metadata: String::new(),
            },
            cluster_id: None,
        });
        outbox.open(assigned.to_vec());
        outbox.limits.in_flight = 1;
        let mut ends = Vec::new();
        for records in [
            vec![of("t", 0)],
            vec![of("t", 1)],
            vec![of("t", 2), of("u", 0)],
        ] {
            for record in &records {
                outbox.hold(record, 0);
                outbox.pass(&TopicPartition::of(record), record.offset + 1);
            }
            let (end, waits) = oneshot::channel();
            outbox.close((records, waits));
            ends.push(end);
        }
        outbox.hold(&of("t", 3), 0);
        outbox.send(|(_, written)| async move {
            written.await.expect("the test says so");
            Ok(())
        });
        tokio::task::yield_now().await;
        let lost = [TopicPartition::of(&of("t", 0))];
        let empty = outbox.close_partitions(&lost, |(records, _), keep| records.retain(keep));
        assert!(empty, "what is being filled has nothing else");
        assert!(outbox.sent.is_empty());
        let waiting: Vec<_> = outbox.waiting.iter().map(|(_, (r, _), _)| r).collect();
        assert_eq!(waiting, [&vec![of("u", 0)]]);
        while !ends[0].is_closed() {
            tokio::task::yield_now().await;
        }
        outbox.stop();
        assert_eq!(outbox.around.held_bytes.load(Ordering::Relaxed), 0);
    }
}
