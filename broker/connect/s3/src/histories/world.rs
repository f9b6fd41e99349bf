//! The brokers and buckets, and the events of a history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use object_store::memory::InMemory;
use ottla_connect::data::{RawHeader, RawRecord, TimestampType};
use ottla_connect::rotate::Commit;
use ottla_connect::rotate::segments::{Metadata, PlannedSegment};
use ottla_connect::sink::{Replaced, Source, TopicPartition};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::config::{BUCKETS, Config, Folder};
use super::task::Task;

/// 2026-03-01T22:00:00Z. Records soon pass midnight in Berlin, and then in UTC.
const START_MS: i64 = 1_772_402_400_000;

/// A fault that the checks must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// A new task uploads planned records again, under its own configuration.
    ForgetsPlans,
    /// A new task takes planned records for uploaded.
    SkipsPlans,
    LosesManifests,
}

#[derive(Clone)]
pub struct Entry {
    /// Its index in [`World::fates`], and the field `n` of its value.
    pub number: usize,
    pub record: Arc<RawRecord>,
}

#[derive(Default)]
pub struct Log {
    /// By offset, including those that have expired.
    pub entries: Vec<Entry>,
    pub start: i64,
    pub committed: Option<Commit>,
    /// The configuration of the task that last added to the plan.
    pub planned_by: Option<Config>,
}

/// In how many objects a record may be.
#[derive(Default)]
pub struct Fate {
    /// It was filtered or tolerated, or deleted or skipped before it was committed.
    pub may_be_absent: bool,
    /// How often an operator asked for it again.
    pub repeats: usize,
}

pub struct World {
    pub random: StdRng,
    pub defect: Option<Defect>,
    pub now_ms: i64,
    pub notes: Vec<String>,
    pub remedies: BTreeMap<&'static str, u64>,
    pub violation: Option<String>,
    pub config: Config,
    pub directories: u32,
    pub task: Option<Task>,
    pub paused: Vec<Task>,
    pub generation: u64,
    pub logs: Vec<Log>,
    pub topic_id: u32,
    pub fates: Vec<Fate>,
    pub buckets: BTreeMap<String, Arc<InMemory>>,
    pub down: Arc<AtomicBool>,
    /// Folders in which a task has run with auditing, and without.
    pub audited: BTreeSet<Folder>,
    pub unaudited: BTreeSet<Folder>,
    /// The partitions for which a task with auditing has planned an upload to the folder.
    pub chained: BTreeSet<(Folder, usize)>,
    /// Folders into which an operator has put objects that no manifest names.
    pub spoiled: BTreeSet<Folder>,
}

impl Log {
    pub fn end(&self) -> i64 {
        self.entries.len() as i64
    }

    pub fn offset(&self) -> i64 {
        self.committed.as_ref().map_or(self.start, |c| c.offset)
    }

    pub fn plan(&self) -> Vec<PlannedSegment> {
        let metadata = self.committed.clone().map(|mut commit| {
            ottla_connect_sdk::clients::column_types::take(&mut commit.metadata);
            Metadata::decode(&commit).unwrap()
        });
        metadata.unwrap_or_default().segments
    }
}

impl World {
    pub fn new(seed: u64, defect: Option<Defect>) -> World {
        let mut random = StdRng::seed_from_u64(seed);
        let config = Config::draw(&mut random);
        World {
            random,
            defect,
            now_ms: START_MS,
            notes: vec![config.text()],
            remedies: BTreeMap::new(),
            violation: None,
            config,
            directories: 1000,
            task: None,
            paused: Vec::new(),
            generation: 0,
            logs: vec![Log::default()],
            topic_id: 0,
            fates: Vec::new(),
            buckets: BUCKETS.map(|name| (name.to_owned(), Arc::default())).into(),
            down: Arc::default(),
            audited: BTreeSet::new(),
            unaudited: BTreeSet::new(),
            chained: BTreeSet::new(),
            spoiled: BTreeSet::new(),
        }
    }

    pub fn note(&mut self, text: impl std::fmt::Display) {
        let state = |log: &Log| {
            let planned = log.plan().last().map(|segment| segment.last);
            format!(
                "{}..{} at {} plan {planned:?}",
                log.start,
                log.end(),
                log.offset()
            )
        };
        let states: Vec<_> = self.logs.iter().map(state).collect();
        self.notes.push(format!("[{}] {text}", states.join("; ")));
    }

    pub fn violate(&mut self, text: impl Into<String>) {
        let text = text.into();
        self.note(format!("WRONG: {text}"));
        self.violation.get_or_insert(text);
    }

    pub fn source(&self) -> Source {
        Source {
            cluster_id: Some("cluster".into()),
            topic_id: Some(format!("topic-{}", self.topic_id)),
            ..Source::default()
        }
    }

    pub fn commit(&mut self, commits: Vec<(TopicPartition, Commit)>, config: &Config) {
        for (partition, commit) in commits {
            let index = partition.partition as usize;
            let log = &mut self.logs[index];
            let before = log.plan();
            log.committed = Some(commit);
            if log.plan().iter().any(|segment| !before.contains(segment)) {
                log.planned_by = Some(config.clone());
                if config.is_audited() {
                    self.chained.insert((config.folder(), index));
                }
            }
        }
    }

    pub fn produce(&mut self) {
        let index = self.random.random_range(0..self.logs.len());
        for _ in 0..self.random.random_range(1..15) {
            let (number, log) = (self.fates.len(), &mut self.logs[index]);
            let late = i64::from(self.random.random_bool(0.1)) * 3_600_000;
            let time = START_MS + number as i64 * 180_000 - late;
            let regions = ["eu", "EU", "us", "https://a/b"];
            let (region, kind) = (regions[self.random.random_range(0..4)], number % 2);
            let value = match self.random.random_range(0..40) {
                0 => None,
                1 => Some("not JSON".into()),
                2 => Some(format!(r#"{{"n":{number}}}"#)),
                _ => Some(format!(
                    r#"{{"n":{number},"region":"{region}","kind":{kind},"time":{time}}}"#
                )),
            };
            let header = self.random.random_bool(0.15).then(|| RawHeader {
                key: "internal".into(),
                value: None,
            });
            let record = Arc::new(RawRecord {
                topic: "t".into(),
                partition: index as i32,
                offset: log.end(),
                timestamp: Some(time),
                timestamp_type: TimestampType::CreateTime,
                key: Some("k".into()),
                value: value.map(Into::into),
                headers: header.into_iter().collect(),
            });
            log.entries.push(Entry { number, record });
            self.fates.push(Fate::default());
        }
        self.note("produced");
    }

    pub fn change(&mut self) {
        self.config.change(&mut self.random);
        self.directories = self.directories.max(self.config.directory);
        self.note(format!("change to {}", self.config.text()));
    }

    pub fn start(&mut self, config: Config) -> Task {
        let folder = config.folder();
        if config.is_audited() {
            self.audited.insert(folder);
        } else {
            if self.audited.contains(&folder) {
                self.spoiled.insert(folder.clone());
            }
            self.unaudited.insert(folder);
        }
        Task::start(self, config)
    }

    /// Starts a task if there is none.
    pub fn run(&mut self, rounds: usize) {
        for _ in 0..rounds {
            let task = self.task.take();
            let mut task = task.unwrap_or_else(|| self.start(self.config.clone()));
            match task.round(self) {
                Ok(()) => self.task = Some(task),
                Err(error) => {
                    drop(task);
                    self.remedy(&error.to_string());
                }
            }
        }
    }

    pub fn kill(&mut self) {
        self.task = None;
        self.note("killed");
    }

    /// With a working bucket it must leave no plan but one that it had yet to rebuild.
    pub fn stop(&mut self) {
        let Some(mut task) = self.task.take() else {
            return;
        };
        let stopped = task
            .sink
            .finish(self.now_ms)
            .and_then(|()| task.drain(self));
        self.note(format!("stopped: {stopped:?}"));
        let read =
            |(log, position): (&Log, &i64)| log.plan().pop().is_some_and(|s| s.last < *position);
        let left = self.logs.iter().zip(&task.positions).any(read);
        if left && stopped.is_ok() && !self.down.load(Ordering::Relaxed) {
            self.violate("a clean stop left a plan");
        }
    }

    /// A paused worker runs for a while before it learns that it has lost its partitions.
    pub fn wake(&mut self) {
        for mut task in std::mem::take(&mut self.paused) {
            self.note("a paused worker wakes");
            self.generation += u64::from(task.generation == self.generation);
            let _ = (0..20).try_for_each(|_| task.round(self));
        }
    }

    /// Makes the connector continue at this offset, without its plan.
    pub fn set_offset(&mut self, index: usize, offset: i64) {
        let log = &mut self.logs[index];
        let committed = log.offset();
        let planned_end = log.plan().last().map(|segment| segment.last + 1);
        let uploaded_end = planned_end.unwrap_or(committed);
        for (at, entry) in (0..).zip(&log.entries) {
            let fate = &mut self.fates[entry.number];
            fate.may_be_absent |= (committed..offset).contains(&at);
            fate.repeats += usize::from((offset..uploaded_end).contains(&at));
        }
        let metadata = String::new();
        log.committed = Some(Commit { offset, metadata });
        let planned_by = planned_end.and(log.planned_by.as_ref());
        self.spoiled.extend(planned_by.map(Config::folder));
        if offset < uploaded_end {
            self.spoiled.extend(self.unaudited.clone());
        }
    }

    pub fn move_offsets(&mut self) {
        self.stop();
        let index = self.random.random_range(0..self.logs.len());
        let log = &self.logs[index];
        let offset = self.random.random_range(log.start..=log.end());
        self.set_offset(index, offset);
        self.note(format!("moved partition {index} to {offset}"));
    }

    pub fn add_partition(&mut self) {
        self.logs.push(Log::default());
        self.note("added a partition");
    }

    pub fn expire(&mut self) {
        let index = self.random.random_range(0..self.logs.len());
        let log = &mut self.logs[index];
        log.start = self.random.random_range(log.start..=log.end());
        let expired = log.entries.iter().take(log.start as usize);
        for entry in expired.skip(log.offset() as usize) {
            self.fates[entry.number].may_be_absent = true;
        }
        self.note("records expired");
    }

    /// The brokers delete the offsets with the topic. A running task is told, and fails.
    pub fn recreate_topic(&mut self) {
        self.note("recreate the topic");
        self.topic_id += 1;
        let running = self.task.take().filter(|task| !task.positions.is_empty());
        let mut failure = None;
        if let Some(mut task) = running {
            let replaced = Some(Replaced::Recreated);
            task.identify_all(&Source {
                replaced,
                ..self.source()
            });
            failure = task.drain(self).err();
            if failure.is_none() && !self.down.load(Ordering::Relaxed) {
                self.violate("the task did not fail");
            }
        }
        for index in 0..self.logs.len() {
            self.set_offset(index, self.logs[index].end());
            self.logs[index] = Log::default();
        }
        self.spoiled.extend(self.unaudited.clone());
        // An earlier failure is obsolete now.
        if let Some(error) = failure.filter(|_| self.random.random_bool(0.5))
            && error.to_string().contains("recreated")
        {
            self.remedy(&error.to_string());
        }
    }
}
