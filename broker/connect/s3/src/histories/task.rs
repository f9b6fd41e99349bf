//! The task loop, one round at a time. Each task has its own runtime with a paused clock, so a task that is not run
//! does nothing, as in a paused process, and one that is dropped is killed.

use std::sync::Arc;
use std::time::Duration;

use object_store::ObjectStore;
use ottla_connect::config::classes::Vendor;
use ottla_connect::error::ConnectError;
use ottla_connect::errors::Pipeline;
use ottla_connect::rotate::Commit;
use ottla_connect::sink::{Assigned, Passed, Report, SinkError, SinkTask, Source, TopicPartition};
use ottla_connect_sdk::sinks::context::Surroundings;
use rand::RngExt;
use tokio::runtime::Runtime;

use super::config::{self, Config};
use super::store::Unreliable;
use super::world::{Defect, World};
use crate::connector as s3;

/// The wall clock runs ten times as fast as the time of requests.
const ROUND_MS: i64 = 100;
const ROUND: Duration = Duration::from_millis(10);
const STOP_ROUNDS: i64 = 400;
pub const BAD_RECORD: &str = "Tolerance exceeded";

pub struct Task {
    pub config: Config,
    pub generation: u64,
    /// The next offset of each partition.
    pub positions: Vec<i64>,
    pub sink: Box<dyn SinkTask>,
    pipeline: Pipeline,
    /// A flush has reported a record that is not tolerated.
    has_bad_record: bool,
    runtime: Runtime,
}

pub fn partition(index: usize) -> TopicPartition {
    TopicPartition {
        topic: "t".into(),
        partition: index as i32,
    }
}

impl Task {
    pub fn start(world: &mut World, config: Config) -> Task {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().unwrap();
        let entered = runtime.enter();
        let (buckets, down) = (world.buckets.clone(), world.down.clone());
        let (seed, began): (u64, _) = (world.random.random(), tokio::time::Instant::now());
        let store = move |name: &str| -> Arc<dyn ObjectStore> {
            Arc::new(Unreliable {
                bucket: buckets.get(name).cloned().unwrap_or_default(),
                forbidden: !buckets.contains_key(name),
                down: down.clone(),
                seed,
                began,
            })
        };
        let (props, around) = (config.props(), Surroundings::of_test());
        let sink = s3::build_on(Vendor::Confluent, &props, store, around);
        drop(entered);
        world.generation += 1;
        Task {
            generation: world.generation,
            positions: Vec::new(),
            sink: sink.expect("a valid configuration"),
            pipeline: config::pipeline(&props),
            has_bad_record: false,
            config,
            runtime,
        }
    }

    /// Opens the partitions that it does not have yet.
    fn assign(&mut self, world: &mut World) -> Result<(), SinkError> {
        let mut assigned = Vec::new();
        for index in self.positions.len()..world.logs.len() {
            let log = &mut world.logs[index];
            let (offset, metadata) = (log.start, String::new());
            let mut committed = log
                .committed
                .get_or_insert(Commit { offset, metadata })
                .clone();
            let planned = log.plan().pop();
            if let (Some(last), Some(Defect::ForgetsPlans | Defect::SkipsPlans)) =
                (planned, world.defect)
            {
                committed.metadata.clear();
                if world.defect == Some(Defect::SkipsPlans) {
                    committed.offset = last.last + 1;
                }
            }
            self.positions.push(committed.offset);
            self.sink.identify(&partition(index), &world.source())?;
            assigned.push(Assigned {
                partition: partition(index),
                committed,
                cluster_id: world.source().cluster_id,
            });
        }
        match assigned.is_empty() {
            true => Ok(()),
            false => self.sink.open(assigned, world.now_ms),
        }
    }

    pub fn identify_all(&mut self, source: &Source) {
        for index in 0..self.positions.len() {
            self.sink.identify(&partition(index), source).unwrap();
        }
    }

    /// Returns whether all records were tolerated.
    fn read(&mut self, world: &mut World, index: usize) -> Result<bool, SinkError> {
        let (name, start) = (partition(index), world.logs[index].start);
        if self.positions[index] < start {
            self.positions[index] = start;
            self.sink.passed(&name, start, Passed::NoRecord)?;
        }
        for _ in 0..world.random.random_range(1..12) {
            let offset = self.positions[index];
            let Some(entry) = world.logs[index].entries.get(offset as usize).cloned() else {
                break;
            };
            self.positions[index] += 1;
            let planned = self.sink.planned_config(&entry.record);
            let tolerates =
                planned.map_or(self.config.tolerates(), |p| p["errors.tolerance"] == "all");
            let mut planned = planned.map(|props| config::pipeline(props));
            let pipeline = planned.as_mut().unwrap_or(&mut self.pipeline);
            let (written, bad) = match pipeline.process(entry.record) {
                Ok(Some(record)) => {
                    let null = record.value.value.is_null();
                    let bad = !self.sink.put(vec![record], world.now_ms)?.bad.is_empty();
                    (!null && !bad, bad)
                }
                Err(_) if !tolerates => (false, true),
                Ok(None) | Err(_) => {
                    self.sink.passed(&name, offset + 1, Passed::Skipped)?;
                    (false, false)
                }
            };
            if bad && !tolerates {
                return Ok(false);
            }
            world.fates[entry.number].may_be_absent |= !written;
        }
        Ok(true)
    }

    fn flush(&mut self, world: &mut World, deadline_ms: Option<i64>) -> Result<Report, SinkError> {
        self.runtime
            .block_on(async { tokio::time::sleep(ROUND).await });
        world.now_ms += ROUND_MS;
        let report = self.sink.flush(world.now_ms, deadline_ms)?;
        for bad in &report.bad {
            let entry =
                &world.logs[bad.record.partition as usize].entries[bad.record.offset as usize];
            world.fates[entry.number].may_be_absent |= self.config.tolerates();
            self.has_bad_record |= !self.config.tolerates();
        }
        let commits = self.sink.pre_commit(world.now_ms)?;
        // One commit in ten is lost, and the answer of another.
        let luck = world.random.random_range(0..10);
        if self.generation == world.generation && luck != 0 && !commits.is_empty() {
            world.commit(commits, &self.config);
            if luck != 1 {
                self.sink.committed(world.now_ms)?;
            }
        }
        Ok(report)
    }

    pub fn round(&mut self, world: &mut World) -> Result<(), SinkError> {
        if self.generation == world.generation {
            self.assign(world)?;
            for index in 0..self.positions.len() {
                if self.has_bad_record || !self.read(world, index)? {
                    self.drain(world)?;
                    return Err(SinkError::Fatal(ConnectError::data(BAD_RECORD)));
                }
            }
        }
        self.flush(world, None).map(|_| ())
    }

    pub fn drain(&mut self, world: &mut World) -> Result<(), SinkError> {
        let deadline_ms = world.now_ms + STOP_ROUNDS * ROUND_MS;
        while world.now_ms < deadline_ms {
            let report = self.flush(world, Some(deadline_ms))?;
            if !report.commit && report.wake_ms.is_none() {
                break;
            }
        }
        Ok(())
    }
}
