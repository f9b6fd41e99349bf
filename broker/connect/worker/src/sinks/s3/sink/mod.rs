//! The task of an S3 sink.
//!
//! | file | what |
//! | --- | --- |
//! | `place.rs` | a record's object, its name, its bytes |
//! | `room.rs` | what stays in memory, and what waits |
//! | `puts.rs` | objects and manifests on their way to the store |

mod place;
mod puts;
mod room;

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};

use ottla_connect::data::SinkRecord;
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::rotate::{Commit, ObjectId, Outputs, Plan, RotateError};
use ottla_connect::sink::{
    Assigned, BadRecord, Passed, Report, SinkError, SinkTask, TopicPartition,
};

use self::puts::Done;
use super::S3Config;
use super::audit::ChainState;
use super::buffer::Buffer;
use super::parquet::Table;
use super::schemas::Schemas;
use super::store::Bucket;
use crate::sinks::context::Surroundings;

/// An object that is not written yet.
struct Gathered {
    buffer: Buffer,
    table: Option<Arc<Table>>,
}

struct Open {
    outputs: Outputs,
    buffers: HashMap<ObjectId, Gathered>,
    /// What is committed, and what of that is being committed now.
    committed: Commit,
    asked: Option<(Commit, u64)>,
    /// Tells puts of an earlier assignment apart.
    epoch: u64,
    putting: usize,
    paused: bool,
    /// Where there are manifests.
    chain: Option<ChainState>,
}

pub struct S3Sink {
    config: S3Config,
    bucket: Bucket,
    around: Surroundings,
    open: HashMap<TopicPartition, Open>,
    done: (Sender<Done>, Receiver<Done>),
    putting: usize,
    epoch: u64,
    schemas: Schemas,
    line: Vec<u8>,
    /// There is too much in memory, and no room in the spool.
    cramped: bool,
}

fn fatal(message: impl ToString) -> SinkError {
    SinkError::Fatal(ConnectError::new(ErrorKind::Connect, message.to_string()))
}

/// What a record cannot be placed for, and what to do about it.
fn misplaced(partition: &TopicPartition, error: RotateError) -> SinkError {
    let name = format!("{}-{}", partition.topic, partition.partition);
    match error {
        RotateError::Order { offset, next } => fatal(format!(
            "{name} continues at offset {offset}, but {next} was expected: the topic was deleted and \
             recreated, or has lost records. New objects would have the names of old ones. Stop the \
             connector, reset its offsets (DELETE /connectors/NAME/offsets), give it another directory \
             (topics.dir, aws.s3.prefix), and resume it"
        )),
        other => fatal(format!("{name}: {other}")),
    }
}

impl S3Sink {
    pub fn new(config: S3Config, bucket: Bucket, around: Surroundings) -> S3Sink {
        S3Sink {
            schemas: Schemas::new(config.parquet.clone()),
            config,
            bucket,
            around,
            open: HashMap::new(),
            done: mpsc::channel(),
            putting: 0,
            epoch: 0,
            line: Vec::new(),
            cramped: false,
        }
    }

    /// What lies before the position goes into no object.
    fn step_over(
        &mut self,
        partition: &TopicPartition,
        position: i64,
        why: Passed,
    ) -> Result<(), SinkError> {
        let open = self.open.get_mut(partition).expect("it is open");
        let stepped = open.outputs.advance(position, why);
        stepped.map(|_| ()).map_err(|e| misplaced(partition, e))
    }

    /// Whether there is a plan to commit, or an end of one: both unlock work.
    fn is_urgent(&self) -> bool {
        self.open.values().any(|open| {
            let (commit, _) = open.outputs.commit();
            let unplanned = open.buffers.len() > open.outputs.open_count();
            commit != open.committed && (unplanned || commit.metadata != open.committed.metadata)
        })
    }
}

impl SinkTask for S3Sink {
    fn needs_every_record(&self) -> bool {
        self.config.audit.is_some()
    }

    fn open(&mut self, partitions: Vec<Assigned>, _now_ms: i64) -> Result<(), SinkError> {
        for Assigned {
            partition,
            committed,
            cluster_id,
        } in partitions
        {
            let wrong = |e: &dyn Display| {
                fatal(format!("{}-{}: {e}", partition.topic, partition.partition))
            };
            let plan = Plan::decode(committed.offset, &committed.metadata);
            let plan = plan.map_err(|e| wrong(&e))?;
            let (policy, stable) = (self.config.policy.clone(), self.config.naming.is_stable());
            if plan.chain.is_some() && !policy.chained {
                tracing::warn!(
                    "{}-{}: the manifest chain ends at offset {} because ottla.audit.enable is no longer set",
                    partition.topic,
                    partition.partition,
                    committed.offset
                );
            }
            let outputs = Outputs::restore(policy, stable, committed.offset, plan);
            let chain = self.config.audit.as_ref().map(|a| a.new_chain(cluster_id));
            self.epoch += 1;
            let open = Open {
                outputs: outputs.map_err(|e| wrong(&e))?,
                chain: chain.transpose().map_err(|e| wrong(&e))?,
                buffers: HashMap::new(),
                committed,
                asked: None,
                epoch: self.epoch,
                putting: 0,
                paused: false,
            };
            self.open.insert(partition, open);
        }
        Ok(())
    }

    fn put(&mut self, records: Vec<SinkRecord>, now_ms: i64) -> Result<Report, SinkError> {
        let mut report = Report::default();
        for record in records {
            let partition = TopicPartition::of(&record.original);
            if !self.open.contains_key(&partition) {
                continue;
            }
            let next = record.original.offset + 1;
            match self.place(&partition, &record, now_ms) {
                Ok(Some((output, schema))) => {
                    self.take(&partition, &record, &output, schema, now_ms)?;
                }
                Ok(None) => self.step_over(&partition, next, Passed::Skipped)?,
                Err(error) => {
                    self.step_over(&partition, next, self.config.bad)?;
                    report.bad.push(BadRecord {
                        record: record.original.clone(),
                        error,
                    });
                }
            }
        }
        self.spool()?;
        self.pressure(&mut report);
        Ok(report)
    }

    fn passed(
        &mut self,
        partition: &TopicPartition,
        position: i64,
        why: Passed,
    ) -> Result<(), SinkError> {
        match self.open.get_mut(partition) {
            Some(open) => match open.outputs.advance(position, why) {
                Ok(_) | Err(RotateError::Order { .. }) => Ok(()),
                Err(error) => Err(misplaced(partition, error)),
            },
            None => Ok(()),
        }
    }

    fn flush(&mut self, now_ms: i64, deadline_ms: Option<i64>) -> Result<Report, SinkError> {
        let mut report = Report::default();
        self.collect_done(&mut report)?;
        if deadline_ms.is_none() {
            if self.cramped {
                self.spool()?;
            }
            for open in self.open.values_mut() {
                open.outputs.tick(now_ms);
            }
        }
        self.start_puts()?;
        report.commit = self.is_urgent();
        let clocks = self.open.values().filter_map(|o| o.outputs.deadline_ms());
        report.wake_ms = match (self.putting, deadline_ms) {
            (0, Some(_)) => None,
            (0, None) => clocks.min(),
            _ => Some(now_ms + 5),
        };
        self.pressure(&mut report);
        Ok(report)
    }

    fn pre_commit(&mut self, _now_ms: i64) -> Result<Vec<(TopicPartition, Commit)>, SinkError> {
        let mut commits = Vec::new();
        for (partition, open) in &mut self.open {
            let (commit, version) = open.outputs.commit();
            open.asked = None;
            if commit != open.committed {
                open.asked = Some((commit.clone(), version));
                commits.push((partition.clone(), commit));
            }
        }
        Ok(commits)
    }

    fn committed(&mut self, _now_ms: i64) -> Result<(), SinkError> {
        for open in self.open.values_mut() {
            if let Some((commit, version)) = open.asked.take() {
                open.committed = commit;
                open.outputs.durable(version);
            }
        }
        self.start_puts()
    }

    fn close(&mut self, partitions: &[TopicPartition]) -> Result<(), SinkError> {
        for partition in partitions {
            self.open.remove(partition);
        }
        Ok(())
    }

    fn stop(&mut self) {
        self.open.clear();
    }
}

#[cfg(test)]
mod tests {
    use ottla_connect::config::Props;
    use ottla_connect::config::classes::Vendor;
    use ottla_connect::data::{RawRecord, SchemaAndValue, TimestampType, Value};

    use super::*;

    #[tokio::test]
    async fn who_reads_a_topic_that_was_made_again_is_told_what_to_do() {
        let keys = [
            ("name", "archive"),
            ("connector.class", "io.confluent.connect.s3.S3SinkConnector"),
            ("topics", "t"),
            ("s3.bucket.name", "bucket"),
            ("format.class", "JsonFormat"),
            ("flush.size", "9"),
            ("aws.access.key.id", "x"),
            ("aws.secret.access.key", "y"),
        ];
        let keys = keys.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let around = Surroundings::of_test();
        let sink = crate::sinks::s3::build(Vendor::Confluent, &Props::from_iter(keys), around);
        let mut sink = sink.expect("good keys");
        let raw = Arc::new(RawRecord {
            topic: "t".into(),
            partition: 0,
            offset: 0,
            timestamp: None,
            timestamp_type: TimestampType::NoTimestamp,
            key: None,
            value: None,
            headers: Vec::new(),
        });
        let assigned = Assigned {
            partition: TopicPartition::of(&raw),
            committed: Commit {
                offset: 5000,
                metadata: String::new(),
            },
            cluster_id: None,
        };
        sink.open(vec![assigned], 0).expect("it opens");
        let value = SchemaAndValue::schemaless(Value::String("x".into()));
        let record = SinkRecord::new(raw, SchemaAndValue::NULL, value, vec![]);
        let error = sink
            .put(vec![record], 0)
            .expect_err("another offset")
            .to_string();
        for part in ["t-0 continues at offset 0, but 5000", "recreated", "DELETE"] {
            assert!(error.contains(part), "{error}");
        }
    }
}
