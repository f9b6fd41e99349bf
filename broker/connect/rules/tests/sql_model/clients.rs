//! A task's clients of the in-memory Kafka.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use ottla_connect::data::RawRecord;
use ottla_connect_rules::sql::task::{
    At, Cluster, EpochEnd, Fault, GroupOffset, History, Outgoing, Sink, Source,
};
use serde_json::{Value, json};

use crate::kafka::Kafka;

/// The leader epoch after a failover. Before it, it is 0.
const FAILOVER_EPOCH: i32 = 4096 + 65_536;

#[derive(Clone)]
pub struct Client {
    pub kafka: Rc<RefCell<Kafka>>,
    /// The most offsets in one fetch of a partition, and the longest time until the next.
    pub fetch_records: i64,
    pub fetch_ms: i64,
    /// The longest time between two rounds of a task.
    pub round_ms: i64,
    /// Whether sessions and commits are printed.
    pub traces: bool,
    /// Replaces `Disk::slices`.
    pub slices: Option<(usize, usize)>,
    pub history: Option<Rc<History>>,
}

impl Client {
    pub fn note(&self, mut entry: Value) {
        self.trace(format_args!("notes {entry}"));
        entry["at"] = self.now().into();
        self.kafka.borrow_mut().journal.push(entry);
    }

    /// Reports one of `EFFECTS` in oracle.py.
    pub fn count(&self, effect: &str) {
        self.note(json!({"did": effect}));
    }

    pub fn trace(&self, line: std::fmt::Arguments<'_>) {
        if self.traces {
            println!("{} {line}", self.now());
        }
    }
}

impl Cluster for Client {
    fn now(&self) -> i64 {
        self.kafka.borrow().now
    }

    fn partitions(&self, topic: &str) -> Result<i32, Fault> {
        Ok(self.kafka.borrow().topics.get(topic).map_or(0, Vec::len) as i32)
    }

    fn offsets(
        &self,
        topic: &str,
        partitions: &[i32],
        at: At,
        _: Duration,
    ) -> Result<HashMap<i32, i64>, Fault> {
        let kafka = self.kafka.borrow();
        let found = partitions.iter().filter_map(|&index| {
            let log = &kafka.logs[kafka.find(topic, index)];
            let mut records = log.records.iter().flatten();
            let offset = match at {
                At::Start => log.start,
                At::End => log.end(),
                At::Stable => log.stable_end(),
                At::Time(time) => {
                    records
                        .find(|record| record.timestamp >= Some(time))?
                        .offset
                }
            };
            Some((index, offset))
        });
        Ok(found.collect())
    }

    fn committed(
        &self,
        group: &str,
        topic: &str,
        partitions: i32,
        _: bool,
    ) -> Result<Vec<(i64, String)>, Fault> {
        let kafka = self.kafka.borrow();
        let found = (0..partitions).map(|index| {
            kafka
                .offsets
                .get(&(group.to_owned(), kafka.find(topic, index)))
        });
        Ok(found
            .map(|offset| offset.cloned().unwrap_or((-1, String::new())))
            .collect())
    }

    fn epoch_ends(
        &self,
        topic: &str,
        epochs: &[(i32, Option<i32>)],
    ) -> Result<HashMap<i32, EpochEnd>, Fault> {
        let kafka = self.kafka.borrow();
        let ends = epochs.iter().map(|&(index, epoch)| {
            let log = &kafka.logs[kafka.find(topic, index)];
            let current = log.fork.map_or(0, |_| FAILOVER_EPOCH);
            let end = log.fork.filter(|_| epoch == Some(0)).unwrap_or(log.end());
            (index, EpochEnd { current, end })
        });
        Ok(ends.collect())
    }

    fn first_hole(
        &self,
        topic: &str,
        partition: i32,
        offsets: Range<i64>,
    ) -> Result<Option<i64>, Fault> {
        let kafka = self.kafka.borrow();
        let log = &kafka.logs[kafka.find(topic, partition)];
        let mut holes = log.removed.range(log.start..).map(|(offset, _)| *offset);
        Ok(holes.find(|offset| offsets.contains(offset)))
    }

    fn history(&self) -> Option<&History> {
        self.history.as_deref()
    }

    fn read(&self, starts: &[(&str, i32, i64)]) -> Result<Box<dyn Source>, Fault> {
        let mut kafka = self.kafka.borrow_mut();
        let cursors = starts.iter().map(|&(topic, partition, start)| Cursor {
            topic: topic.to_owned(),
            partition,
            log: kafka.find(topic, partition),
            start,
            position: start,
            fetched: start,
            end: -1,
            fetch_at: kafka.within(self.fetch_ms),
            fetch_records: 1 + kafka.below(self.fetch_records),
            is_paused: false,
        });
        Ok(Box::new(Consumer {
            client: self.clone(),
            cursors: cursors.collect(),
            empty_polls: (0, 0),
        }))
    }
}

struct Cursor {
    topic: String,
    partition: i32,
    log: usize,
    start: i64,
    position: i64,
    fetched: i64,
    end: i64,
    fetch_at: i64,
    fetch_records: i64,
    is_paused: bool,
}

struct Consumer {
    client: Client,
    cursors: Vec<Cursor>,
    /// A time, and the number of polls at that time without a record.
    empty_polls: (i64, u32),
}

impl Consumer {
    fn find(&self, topic: &str, partition: i32) -> usize {
        let found = self
            .cursors
            .iter()
            .position(|cursor| cursor.partition == partition && cursor.topic == topic);
        found.expect("an assigned partition")
    }
}

impl Source for Consumer {
    fn poll(&mut self, _: Duration) -> Result<Option<RawRecord>, Fault> {
        let kafka = &mut *self.client.kafka.borrow_mut();
        if self.empty_polls.0 != kafka.now {
            self.empty_polls = (kafka.now, 0);
        }
        // The clock stands still during a round, so a task that blocks gets its fetches at once.
        let is_blocked = self.empty_polls.1 > 0;
        for cursor in self.cursors.iter_mut().filter(|cursor| !cursor.is_paused) {
            if is_blocked || cursor.fetch_at <= kafka.now {
                let log = &kafka.logs[cursor.log];
                assert!(
                    cursor.position >= log.start,
                    "the task reads deleted records"
                );
                cursor.end = log.end();
                cursor.fetched = log.stable_end().min(cursor.position + cursor.fetch_records);
                cursor.fetch_at = kafka.within(self.client.fetch_ms);
            }
            while cursor.position < cursor.fetched {
                cursor.position += 1;
                if let Some(record) = &kafka.logs[cursor.log].records[cursor.position as usize - 1]
                {
                    return Ok(Some(record.clone()));
                }
            }
        }
        self.empty_polls.1 += 1;
        assert!(self.empty_polls.1 < 10_000, "the task hangs in a poll");
        Ok(None)
    }

    fn positions(&self, topic: &str) -> Vec<(i32, i64)> {
        let read = self
            .cursors
            .iter()
            .filter(|cursor| cursor.position > cursor.start && cursor.topic == topic);
        read.map(|cursor| (cursor.partition, cursor.position))
            .collect()
    }

    fn fetched_end(&self, topic: &str, partition: i32) -> i64 {
        self.cursors[self.find(topic, partition)].end
    }

    fn set_paused(&mut self, topic: &str, partition: i32, paused: bool) -> Result<(), Fault> {
        let index = self.find(topic, partition);
        self.cursors[index].is_paused = paused;
        Ok(())
    }
}

/// When a task's process is killed.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Kill {
    #[default]
    Never,
    AfterSends(i64),
    BeforeCommit,
    /// The commit succeeds, and the task does not learn of it.
    AfterCommit,
    Done,
}

pub struct Writer {
    pub client: Client,
    pub producer: usize,
    pub group: String,
    /// Cleared when the group removes the member.
    pub is_member: Rc<Cell<bool>>,
    pub kill: Rc<Cell<Kill>>,
}

impl Writer {
    fn survive(&self, point: Kill) -> Result<(), Fault> {
        if self.kill.get() == point {
            self.kill.set(Kill::Done);
            return Err(Fault::Retry("killed".to_owned()));
        }
        match self.client.kafka.borrow().is_fenced(self.producer) {
            true => Err(Fault::Retry("fenced".to_owned())),
            false => Ok(()),
        }
    }
}

impl Sink for Writer {
    fn send(&mut self, record: Outgoing<'_>) -> Result<(), Fault> {
        self.survive(Kill::AfterSends(0))?;
        if let Kill::AfterSends(left) = self.kill.get() {
            self.kill.set(Kill::AfterSends(left - 1));
        }
        if self.client.traces
            && let Some(json @ [b'{', ..]) = record.value
        {
            let (topic, json) = (record.topic, String::from_utf8_lossy(json));
            self.client
                .trace(format_args!("sends {topic} {:?} {json}", record.partition));
        }
        self.client
            .kafka
            .borrow_mut()
            .append(Some(self.producer), record, None);
        Ok(())
    }

    fn commit(&mut self, offsets: &[GroupOffset<'_>]) -> Result<(), Fault> {
        self.survive(Kill::BeforeCommit)?;
        if !offsets.is_empty() && !self.is_member.get() {
            return Err(Fault::Retry("the generation is stale".to_owned()));
        }
        for GroupOffset {
            topic,
            partition,
            offset,
            metadata,
        } in offsets
        {
            self.client.trace(format_args!(
                "commits {topic}-{partition} {offset} {metadata}"
            ));
            let mut kafka = self.client.kafka.borrow_mut();
            let key = (self.group.clone(), kafka.find(topic, *partition));
            kafka.offsets.insert(key, (*offset, metadata.clone()));
            kafka.committed_at = kafka.now;
            kafka.commits += 1;
        }
        self.client
            .kafka
            .borrow_mut()
            .end_transaction(self.producer, true);
        self.survive(Kill::AfterCommit)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if self.kill.get() != Kill::Done {
            self.client
                .kafka
                .borrow_mut()
                .end_transaction(self.producer, false);
        }
    }
}
