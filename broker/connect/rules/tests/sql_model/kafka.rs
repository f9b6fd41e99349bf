//! Topics, transactions and group offsets in memory, with a virtual clock.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_client::murmur2_partition;
use ottla_connect::data::{RawRecord, TimestampType};
use ottla_connect_rules::sql::task::{Outgoing, Topic};
use ottla_tests::random::Random;
use serde_json::Value;

const TRANSACTION_TIMEOUT_MS: i64 = 30_000;

#[derive(Default)]
pub struct Log {
    /// By offset. Markers, and aborted or compacted records, are `None`.
    pub records: Vec<Option<RawRecord>>,
    pub start: i64,
    /// Where a failover has cut it.
    pub fork: Option<i64>,
    /// By offset, what retention and compaction have taken from an input.
    pub removed: BTreeMap<i64, RawRecord>,
    /// The offsets of each producer's records that have no marker yet.
    open: BTreeMap<usize, Vec<usize>>,
}

impl Log {
    pub fn end(&self) -> i64 {
        self.records.len() as i64
    }

    pub fn stable_end(&self) -> i64 {
        self.open
            .values()
            .map(|offsets| offsets[0] as i64)
            .fold(self.end(), i64::min)
    }

    /// Loses the records from a stable offset on, and aborts the transaction that is open there.
    pub fn cut(&mut self, fork: i64, is_transactional: bool) {
        self.records.truncate(fork as usize);
        let open = self
            .records
            .iter_mut()
            .rev()
            .take_while(|it| is_transactional && it.is_some());
        open.for_each(|record| *record = None);
        (self.fork, self.start) = (Some(fork), self.start.min(fork));
    }

    pub fn committed(&self) -> impl Iterator<Item = &RawRecord> {
        self.records[..self.stable_end() as usize].iter().flatten()
    }

    /// Removes the tombstones and the replaced records below a stable offset. `key` gives the part of a key that counts.
    pub fn compact(&mut self, below: i64, key: fn(&[u8]) -> &[u8]) -> Vec<RawRecord> {
        let mut seen = BTreeSet::new();
        let mut is_obsolete = |record: &mut RawRecord| {
            !seen.insert(key(record.key.as_deref().unwrap()).to_vec()) || record.value.is_none()
        };
        let slots = self.records[..below as usize].iter_mut().rev();
        slots
            .filter_map(|slot| slot.take_if(&mut is_obsolete))
            .collect()
    }

    /// Removes the first records, as far as they are below a stable offset and before a time.
    pub fn expire(&mut self, below: i64, before: i64) -> Vec<RawRecord> {
        let kept = self.committed().find(|it| it.timestamp >= Some(before));
        let end = kept.map_or(below, |record| record.offset.min(below));
        let slots = self.records[..end as usize].iter_mut();
        let expired = Vec::from_iter(slots.filter_map(Option::take));
        self.start = expired.last().map_or(self.start, |it| it.offset + 1);
        expired
    }
}

/// A transactional producer in one epoch.
#[derive(Default)]
struct Producer {
    id: String,
    is_fenced: bool,
    began: i64,
    logs: Vec<usize>,
}

/// The partitions of a transaction learn of its end at different times.
struct Marker {
    due: i64,
    producer: usize,
    log: usize,
    commits: bool,
}

pub struct Kafka {
    pub now: i64,
    pub random: Random,
    pub logs: Vec<Log>,
    /// Indexes of `logs`. The first is also the topic's id.
    pub topics: BTreeMap<String, Vec<usize>>,
    /// By group and log.
    pub offsets: BTreeMap<(String, usize), (i64, String)>,
    /// When a task last committed.
    pub committed_at: i64,
    pub commits: usize,
    pub transaction_timeout_ms: i64,
    /// What the driver has done and seen, for history.py.
    pub journal: Vec<Value>,
    producers: Vec<Producer>,
    markers: Vec<Marker>,
}

impl Kafka {
    pub fn new(seed: u64, now: i64) -> Kafka {
        Kafka {
            now,
            random: Random::new(seed),
            logs: Vec::new(),
            topics: BTreeMap::new(),
            offsets: BTreeMap::new(),
            committed_at: now,
            commits: 0,
            transaction_timeout_ms: TRANSACTION_TIMEOUT_MS,
            journal: Vec::new(),
            producers: Vec::new(),
            markers: Vec::new(),
        }
    }

    pub fn below(&mut self, end: i64) -> i64 {
        self.random.below(end as u64) as i64
    }

    /// A random time within the next `millis`.
    pub fn within(&mut self, millis: i64) -> i64 {
        self.now + 1 + self.below(millis)
    }

    pub fn advance(&mut self, time: i64) {
        self.now = time;
        for index in 0..self.producers.len() {
            let producer = &self.producers[index];
            if !producer.logs.is_empty() && time - producer.began > self.transaction_timeout_ms {
                self.fence(&producer.id.clone());
            }
        }
        self.write_markers(|marker| marker.due <= time);
    }

    pub fn describe(&self, name: &str) -> Option<Topic> {
        let logs = self.topics.get(name)?;
        Some(Topic {
            name: name.to_owned(),
            id: logs[0].to_string(),
            partitions: logs.len() as i32,
        })
    }

    /// Creates the topic, or the partitions that it lacks.
    pub fn grow(&mut self, name: &str, partitions: i32) -> Topic {
        let logs = self.topics.entry(name.to_owned()).or_default();
        while logs.len() < partitions as usize {
            logs.push(self.logs.len());
            self.logs.push(Log::default());
        }
        self.describe(name).unwrap()
    }

    pub fn find(&self, topic: &str, partition: i32) -> usize {
        self.topics[topic][partition as usize]
    }

    pub fn fence(&mut self, id: &str) {
        if let Some(index) = self
            .producers
            .iter()
            .rposition(|producer| producer.id == id)
        {
            self.producers[index].is_fenced = true;
            self.end_transaction(index, false);
        }
    }

    pub fn start_producer(&mut self, id: String) -> usize {
        self.fence(&id);
        self.producers.push(Producer {
            id,
            ..Producer::default()
        });
        self.producers.len() - 1
    }

    pub fn is_fenced(&self, producer: usize) -> bool {
        self.producers[producer].is_fenced
    }

    /// `producer` is `None` outside a transaction.
    pub fn append(
        &mut self,
        producer: Option<usize>,
        record: Outgoing<'_>,
        timestamp: Option<i64>,
    ) {
        let count = self.topics[record.topic].len() as i32;
        let partition = record
            .partition
            .or_else(|| Some(murmur2_partition(record.key?, count)));
        let partition = partition.unwrap_or_else(|| self.below(count.into()) as i32);
        let index = self.find(record.topic, partition);
        self.write_markers(|marker| Some(marker.producer) == producer);
        let log = &mut self.logs[index];
        if let Some(producer) = producer {
            log.open
                .entry(producer)
                .or_default()
                .push(log.records.len());
            let producer = &mut self.producers[producer];
            if producer.logs.is_empty() {
                producer.began = self.now;
            }
            if !producer.logs.contains(&index) {
                producer.logs.push(index);
            }
        }
        log.records.push(Some(RawRecord {
            topic: record.topic.into(),
            partition,
            offset: log.end(),
            timestamp: timestamp.or(Some(self.now)),
            timestamp_type: TimestampType::CreateTime,
            key: record.key.map(Bytes::copy_from_slice),
            value: record.value.map(Bytes::copy_from_slice),
            headers: record.headers.to_vec(),
        }));
    }

    pub fn end_transaction(&mut self, producer: usize, commits: bool) {
        for log in std::mem::take(&mut self.producers[producer].logs) {
            let due = self.within(50);
            self.markers.push(Marker {
                due,
                producer,
                log,
                commits,
            });
        }
    }

    fn write_markers(&mut self, is_due: impl Fn(&Marker) -> bool) {
        for marker in self.markers.extract_if(.., |marker| is_due(marker)) {
            let log = &mut self.logs[marker.log];
            for offset in log.open.remove(&marker.producer).unwrap() {
                log.records[offset].take_if(|_| !marker.commits);
            }
            log.records.push(None);
        }
    }
}
