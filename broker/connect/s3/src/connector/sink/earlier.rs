//! A sink with an earlier configuration, which only finishes the plans that this configuration made.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_connect::config::Props;
use ottla_connect::data::SinkRecord;
use ottla_connect::sink::{Assigned, Passed, Report, SinkError, TopicPartition};

use super::{POLL_MS, S3Sink};
use crate::connector::buffer::Share;

/// What has arrived from beyond the end of a plan.
pub(super) enum Waiting {
    Record(Box<SinkRecord>),
    Passed(i64, Passed),
}

pub(super) struct Finishing {
    /// The offset after the plan.
    pub end: i64,
    /// The partition is paused as soon as this has an entry, so it has at most one poll of records.
    pub waiting: Vec<(Waiting, Share)>,
    is_paused: bool,
}

/// A partition whose plan is finished and committed.
pub(super) struct Finished {
    pub assigned: Assigned,
    pub waiting: Vec<(Waiting, Share)>,
}

pub(super) struct Earlier {
    pub props: Arc<Props>,
    pub sink: S3Sink,
    pub partitions: BTreeMap<TopicPartition, Finishing>,
    cluster_id: Option<String>,
}

impl Earlier {
    pub fn new(props: Props, sink: S3Sink) -> Earlier {
        Earlier {
            props: Arc::new(props),
            sink,
            partitions: BTreeMap::new(),
            cluster_id: None,
        }
    }

    pub fn open(&mut self, assigned: Assigned, end: i64, now_ms: i64) -> Result<(), SinkError> {
        let finishing = Finishing {
            end,
            waiting: Vec::new(),
            is_paused: false,
        };
        self.partitions
            .insert(assigned.partition.clone(), finishing);
        self.cluster_id.clone_from(&assigned.cluster_id);
        self.sink.open(vec![assigned], now_ms)
    }

    pub fn put(
        &mut self,
        name: &TopicPartition,
        record: SinkRecord,
        now_ms: i64,
    ) -> Result<Report, SinkError> {
        let (end, bytes) = (self.partitions[name].end, record.original.size_bytes());
        let report = if record.original.offset < end {
            self.sink.put(vec![record], now_ms)?
        } else {
            self.sink.passed(name, end, Passed::NoRecord)?;
            self.hold(name, Waiting::Record(record.into()), bytes);
            Report::default()
        };
        Ok(report)
    }

    pub fn passed(
        &mut self,
        name: &TopicPartition,
        position: i64,
        why: Passed,
    ) -> Result<(), SinkError> {
        let end = self.partitions[name].end;
        if position > end {
            self.hold(name, Waiting::Passed(position, why), 0);
        }
        self.sink.passed(name, position.min(end), why)
    }

    fn hold(&mut self, name: &TopicPartition, waiting: Waiting, bytes: usize) {
        let share = Share::new(self.sink.around.held_bytes.clone(), bytes);
        if let Some(finishing) = self.partitions.get_mut(name) {
            finishing.waiting.push((waiting, share));
        }
    }

    /// Pauses the partitions that are read to the end of their plans, and keeps them paused.
    pub fn pressure(&mut self, report: &mut Report) {
        for (name, finishing) in &mut self.partitions {
            if !finishing.waiting.is_empty() && !std::mem::replace(&mut finishing.is_paused, true) {
                report.pause.push(name.clone());
            }
        }
        let is_paused =
            |name: &TopicPartition| self.partitions.get(name).is_some_and(|f| f.is_paused);
        report.resume.retain(|name| !is_paused(name));
    }

    /// Takes out the partitions that are finished, once a checkpoint has the ends of their chains.
    pub fn take_finished(&mut self, report: &mut Report, now_ms: i64) -> Vec<Finished> {
        let finished = self.sink.open.iter().filter_map(|(name, partition)| {
            Some(Assigned {
                partition: name.clone(),
                committed: partition.idle_commit()?.clone(),
                cluster_id: self.cluster_id.clone(),
            })
        });
        let finished: Vec<_> = finished.collect();
        if finished.is_empty() {
            return Vec::new();
        }
        if self.sink.poll_auditor(true) || self.sink.failure.is_some() {
            report.wake_ms = Some(now_ms + POLL_MS);
            return Vec::new();
        }
        let take = |assigned: Assigned| {
            let waiting = self.close(&assigned.partition)?.waiting;
            Some(Finished { assigned, waiting })
        };
        finished.into_iter().filter_map(take).collect()
    }

    pub fn close(&mut self, name: &TopicPartition) -> Option<Finishing> {
        let finishing = self.partitions.remove(name)?;
        self.sink.forget(name);
        Some(finishing)
    }

    /// Adds the remedy to a failed request. No further change of the configuration affects a plan.
    pub fn explain(&self, error: SinkError) -> SinkError {
        let (SinkError::Fatal(mut error) | SinkError::Retriable(mut error)) = error;
        let stuck = self.sink.open.iter().find(|(_, partition)| partition.stuck);
        let has_remedy = self.sink.failure.as_ref().is_some_and(|f| f.has_remedy);
        if let Some((name, _)) = stuck.filter(|_| !has_remedy) {
            error.message = format!(
                "{}-{} has an unfinished upload to bucket {} that the previous configuration planned, and it failed. \
                 Remove the cause, or discard the plan: stop the connector, move the plan's objects that no manifest \
                 names out of the previous directory, set the offset to the committed value or after the last manifest \
                 (PATCH /connectors/NAME/offsets), and resume it. The cause: {}",
                name.topic, name.partition, self.sink.bucket.name, error.message
            );
        }
        SinkError::Fatal(error)
    }
}
