//! A topic, its committed offsets, and the task loop around a real sink.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use ottla_connect::config::Props;
use ottla_connect::config::classes::Vendor;
use ottla_connect::data::{RawRecord, SchemaAndValue, SinkRecord, TimestampType};
use ottla_connect::rotate::Commit;
use ottla_connect::sink::{Assigned, Passed, Replaced, SinkTask, Source, TopicPartition};
use ottla_connect_sdk::sinks::context::Surroundings;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::endpoint::Endpoint;
use crate::opensearch;
use crate::webhook;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sink {
    /// OpenSearch, with record keys as document ids.
    Keys,
    /// OpenSearch, with offsets as document ids.
    Offsets,
    Webhook,
}

/// Faults of release 0.1, which the checks must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// An offset alone identifies a record.
    IgnoresTopicIds,
    /// A worker that wakes from a pause still sends.
    KeepsLease,
    /// An added partition is read from its end.
    SkipsAddedPartitions,
}

pub struct Record {
    /// The document id that its offset gives it.
    pub id: String,
    pub key: String,
    pub is_tombstone: bool,
}

#[derive(Default)]
pub struct Partition {
    /// Numbers of records, by offset.
    pub log: Vec<usize>,
    pub start: usize,
    pub committed: usize,
    pub metadata: String,
    /// See [`Source::resumed`].
    pub resumed: bool,
    /// Set while the log is truncated below the committed offset.
    pub truncated: bool,
}

pub struct Task {
    pub number: usize,
    pub sink: Box<dyn SinkTask>,
    /// The next offset to read, by partition.
    pub positions: Vec<usize>,
    /// What its transform adds to each value.
    transform: u32,
}

pub struct World {
    pub random: StdRng,
    pub sink: Sink,
    pub defect: Option<Defect>,
    pub endpoint: Endpoint,
    pub props: Props,
    pub transform: u32,
    /// Every record that was produced, by number.
    pub records: Vec<Record>,
    pub partitions: Vec<Partition>,
    pub topic_id: u32,
    pub leader_epoch: i32,
    pub task: Option<Task>,
    tasks: usize,
    /// Records that were deleted or skipped before their offsets were committed.
    pub abandoned: BTreeSet<usize>,
    pub notes: Vec<String>,
}

pub fn topic_partition(index: usize) -> TopicPartition {
    TopicPartition {
        topic: "t".into(),
        partition: index as i32,
    }
}

impl World {
    pub async fn new(seed: u64, sink: Sink, defect: Option<Defect>) -> World {
        let props: &[_] = match sink {
            Sink::Keys => &[
                ("key.ignore", "false"),
                ("behavior.on.null.values", "delete"),
                ("linger.ms", "0"),
            ],
            Sink::Offsets => &[("key.ignore", "true"), ("linger.ms", "0")],
            Sink::Webhook => &[("http.authorization.type", "none")],
        };
        let props = props
            .iter()
            .chain(&[("retry.backoff.ms", "1"), ("max.retries", "100")]);
        World {
            random: StdRng::seed_from_u64(seed),
            sink,
            defect,
            endpoint: Endpoint::start().await,
            props: props.map(|(k, v)| (k.to_string(), v.to_string())).collect(),
            transform: 0,
            records: Vec::new(),
            partitions: vec![Partition::default()],
            topic_id: 0,
            leader_epoch: 0,
            task: None,
            tasks: 0,
            abandoned: BTreeSet::new(),
            notes: Vec::new(),
        }
    }

    pub fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }

    /// The records at these offsets will not be read, or not again.
    pub fn abandon(&mut self, index: usize, offsets: Range<usize>) {
        let log = self.partitions[index].log.iter();
        self.abandoned
            .extend(log.take(offsets.end).skip(offsets.start));
    }

    /// Starts a task unless one runs, and assigns it the partitions that it lacks.
    pub fn assign(&mut self, replaced: Option<Replaced>) {
        if self.task.is_none() {
            self.tasks += 1;
            let (mut props, around) = (self.props.clone(), Surroundings::of_test());
            let url = format!("{}/{}", self.endpoint.url, self.tasks);
            let sink = if self.sink == Sink::Webhook {
                props.insert("http.url".into(), format!("{url}/hook"));
                webhook::build(&props, around)
            } else {
                props.insert("connection.url".into(), url);
                opensearch::build(Vendor::Aiven, &props, around)
            };
            self.task = Some(Task {
                number: self.tasks,
                sink: sink.unwrap(),
                positions: Vec::new(),
                transform: self.transform,
            });
        }
        let task = self.task.as_mut().unwrap();
        for (index, partition) in self
            .partitions
            .iter_mut()
            .enumerate()
            .skip(task.positions.len())
        {
            let truncated = std::mem::take(&mut partition.truncated);
            let mut source = Source {
                topic_id: Some(self.topic_id.to_string()),
                leader_epoch: Some(self.leader_epoch),
                start_offset: Some(partition.start as i64),
                end_offset: Some(partition.log.len() as i64),
                intact_end: truncated.then_some(partition.committed as i64),
                resumed: partition.resumed && !truncated,
                replaced: truncated.then_some(Replaced::Truncated).or(replaced),
                cluster_id: None,
            };
            if self.defect == Some(Defect::IgnoresTopicIds) && self.topic_id > 0 {
                let end = i64::MAX;
                partition.metadata = format!("source1:0:{}:{end}:0:{end}:n", self.leader_epoch);
                source = Source {
                    topic_id: Some("0".into()),
                    leader_epoch: source.leader_epoch,
                    ..Source::default()
                };
            }
            let committed = Commit {
                offset: partition.committed as i64,
                metadata: partition.metadata.clone(),
            };
            let assigned = Assigned {
                partition: topic_partition(index),
                committed,
                cluster_id: None,
            };
            task.sink.identify(&assigned.partition, &source).unwrap();
            task.sink.open(vec![assigned], 0).unwrap();
            task.positions.push(partition.committed);
        }
    }

    /// Puts up to this many records of each partition.
    pub fn read(&mut self, count: usize) {
        self.assign(None);
        let task = self.task.as_mut().unwrap();
        for (index, (partition, position)) in
            self.partitions.iter().zip(&mut task.positions).enumerate()
        {
            if *position < partition.start {
                *position = partition.start;
                task.sink
                    .passed(&topic_partition(index), *position as i64, Passed::NoRecord)
                    .unwrap();
            }
            let unread = partition.log.iter().enumerate().skip(*position).take(count);
            let record = |(offset, number): (usize, &usize)| {
                let Record {
                    key, is_tombstone, ..
                } = &self.records[*number];
                let text = |transform| format!(r##"{{"n":"#{number}#","transform":{transform}}}"##);
                let raw = RawRecord {
                    topic: "t".into(),
                    partition: index as i32,
                    offset: offset as i64,
                    timestamp: Some(*number as i64),
                    timestamp_type: TimestampType::CreateTime,
                    key: Some(key.clone().into()),
                    value: (!is_tombstone).then(|| text(0).into()),
                    headers: Vec::new(),
                };
                let value = match is_tombstone {
                    true => SchemaAndValue::NULL,
                    false => SchemaAndValue::schemaless(text(task.transform).as_str().into()),
                };
                let key = SchemaAndValue::schemaless(key.as_str().into());
                SinkRecord::new(Arc::new(raw), key, value, Vec::new())
            };
            let records: Vec<_> = unread.map(record).collect();
            *position += records.len();
            assert!(task.sink.put(records, 0).unwrap().bad.is_empty());
        }
    }

    pub fn commit(&mut self) {
        let Some(task) = &mut self.task else { return };
        for (at, commit) in task.sink.pre_commit(0).unwrap() {
            let partition = &mut self.partitions[at.partition as usize];
            (partition.committed, partition.metadata) = (commit.offset as usize, commit.metadata);
            partition.resumed = true;
        }
        task.sink.committed(0).unwrap();
    }

    /// Lets the task work for this many turns of its loop, or until no request is in flight. It commits only when the
    /// sink asks for that.
    pub async fn work(&mut self, turns: usize) {
        for _ in 0..turns {
            let Some(task) = &mut self.task else { return };
            let report = task.sink.flush(0, None).unwrap();
            assert!(report.bad.is_empty());
            if report.commit {
                self.commit();
            }
            if report.wake_ms.is_none() {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    pub async fn catch_up(&mut self) {
        self.read(usize::MAX);
        self.work(usize::MAX).await;
        self.commit();
    }
}
