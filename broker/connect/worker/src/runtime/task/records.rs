//! The way of polled records into the sink: conversion, error handling and dead letters.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_connect::data::{RawRecord, SinkRecord};
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::errors::replay::Replayed;
use ottla_connect::errors::{
    Attempts, Decision, Failure, Pipeline, SINK_TASK_CLASS, Stage, tolerates_errors,
};
use ottla_connect::sink::{Passed, Report, TopicPartition};
use ottla_connect_sdk::base::problems::{RECORDS_DEAD_LETTERED, RECORDS_DROPPED};
use ottla_connect_sdk::base::record_errors::conceal;
use ottla_connect_sdk::base::secrets;
use ottla_connect_sdk::base::system::now_ms;

use super::run::Running;

enum Converted {
    Good(Box<SinkRecord>),
    Not(Passed),
}

type Processed = Result<Converted, Box<Failure>>;

/// Converts and transforms a record. This can be repeated.
fn process(
    pipeline: &mut Pipeline,
    replayed: Option<&mut Replayed>,
    raw: &Arc<RawRecord>,
) -> Result<Processed, ConnectError> {
    let processed = match replayed.map(|replayed| replayed.is_first(raw)) {
        None => pipeline.process(raw.clone()),
        Some(Ok(true)) => pipeline.process_again(raw.clone()),
        Some(Ok(false)) => return Ok(Ok(Converted::Not(Passed::Skipped))),
        Some(Err(error)) => return Err(ConnectError::new(ErrorKind::Connect, error.to_string())),
    };
    Ok(processed.map(|record| match record {
        Some(record) => Converted::Good(Box::new(record)),
        None => Converted::Not(Passed::Filtered),
    }))
}

impl Running<'_> {
    /// Converts and puts. Runs of good records go together; what lies between them is said in its place,
    /// so that a sink can account for every offset.
    pub(super) fn put_polled(&mut self) -> Result<(), ConnectError> {
        let mut good: Vec<SinkRecord> = Vec::new();
        self.polled_bytes = 0;
        let mut polled = std::mem::take(&mut self.polled).into_iter();
        while let Some((record, epoch)) = polled.next() {
            let (tp, offset) = (TopicPartition::of(&record), record.offset);
            let mut position = self.positions.get_mut(&tp);
            if position.as_ref().is_some_and(|p| p.is_ended_by(epoch)) {
                self.find_epoch_end(&tp, offset, epoch);
                position = self.positions.get_mut(&tp);
            }
            if position.as_ref().is_some_and(|p| p.next != offset) {
                self.put(&mut good)?;
                if !self.move_to(&tp, offset, epoch)? {
                    return Ok(());
                }
                position = self.positions.get_mut(&tp);
            }
            let Some(position) = position else {
                continue;
            };
            let record = Arc::new(record);
            let pipeline = self.pipelines.get(self.sink.planned_config(&record))?;
            let processed = process(pipeline, self.replayed.as_mut(), &record)?;
            if let Err(failure) = &processed
                && failure.awaits_schema()
            {
                self.wait_for_schema(failure.error.clone());
                self.polled.push((Arc::unwrap_or_clone(record), epoch));
                self.polled.extend(polled);
                self.polled_bytes = self.polled.iter().map(|(r, _)| r.size_bytes()).sum();
                break;
            }
            position.next = offset + 1;
            position.epoch = position.epoch.max(epoch);
            self.counts.records += 1;
            self.counts.bytes += record.size_bytes() as u64;
            if let Some(time_ms) = record.timestamp {
                position.delivered.read(offset, time_ms);
            }
            match self.settle(processed) {
                Ok(Converted::Good(record)) => good.push(*record),
                Ok(Converted::Not(why)) => {
                    self.counts.filtered += u64::from(why == Passed::Filtered);
                    self.put(&mut good)?;
                    self.pass(&tp, offset + 1, why)?;
                }
                Err(error) => {
                    if self.sink.drains_after_bad_record() && !self.unsafe_to_drain {
                        self.put(&mut good)?;
                    }
                    return Err(error);
                }
            }
        }
        self.put(&mut good)
    }

    pub(super) fn pass(
        &mut self,
        partition: &TopicPartition,
        position: i64,
        why: Passed,
    ) -> Result<(), ConnectError> {
        let passed = self.sink.passed(partition, position, why);
        passed.map_err(|e| self.sink_failed(e))
    }

    fn put(&mut self, records: &mut Vec<SinkRecord>) -> Result<(), ConnectError> {
        if records.is_empty() {
            return Ok(());
        }
        self.counts.sent += records.len() as u64;
        let report = self.sink.put(std::mem::take(records), now_ms());
        let report = report.map_err(|e| self.sink_failed(e))?;
        self.take(report)
    }

    /// Applies the error policy to a record that has failed.
    fn settle(&mut self, mut processed: Processed) -> Result<Converted, ConnectError> {
        let mut attempts = None;
        loop {
            let failure = match processed {
                Ok(converted) => return Ok(converted),
                Err(failure) => Failure {
                    error: secrets::hide_error(failure.error),
                    ..*failure
                },
            };
            let attempts = attempts.get_or_insert_with(|| Attempts::start(now_ms()));
            if let Some(why) = self.handle(&failure, attempts)? {
                return Ok(Converted::Not(why));
            }
            let planned = self.sink.planned_config(&failure.record);
            let pipeline = self.pipelines.get(planned)?;
            processed = process(pipeline, self.replayed.as_mut(), &failure.record)?;
        }
    }

    /// How the record is done with; `None`: it is to be tried again.
    fn handle(
        &mut self,
        failure: &Failure,
        attempts: &mut Attempts,
    ) -> Result<Option<Passed>, ConnectError> {
        let now = now_ms();
        self.counts.failures += 1;
        self.counts.last_error_ms = now as u64;
        let planned = self.sink.planned_config(&failure.record).map(|props| {
            let mut handler = self.handler.clone();
            handler.policy.tolerate = tolerates_errors(props);
            handler
        });
        let handler = planned.as_ref().unwrap_or(&self.handler);
        let decision = handler.decide(failure, attempts, now, rand::random());
        if !matches!(decision, Decision::Retry { .. }) {
            self.counts.errors += 1;
        }
        match conceal(&self.handler, failure, decision) {
            Decision::Retry { after_ms } => {
                self.retries.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(after_ms.max(0) as u64));
                Ok(None)
            }
            Decision::Skip { dead_letter, log } => {
                if let Some(line) = log {
                    tracing::error!("{line}");
                    self.counts.errors_logged += 1;
                }
                self.counts.skipped += 1;
                self.note_skipped(&failure.record);
                let (Some(mut letter), Some(queue)) = (dead_letter, &mut self.dead_letters) else {
                    return Ok(Some(Passed::Skipped));
                };
                // A replayed record carries the identity of its first failure.
                let position = self.positions.get(&TopicPartition::of(&failure.record));
                if let Some(position) = position.filter(|_| self.replayed.is_none())
                    && self.handler.policy.dead_letter_headers
                {
                    letter.identify(&position.source.fingerprint(&failure.record));
                }
                let sent = queue
                    .add(letter)
                    .inspect_err(|_| self.unsafe_to_drain = true);
                self.counts.dead_letters += sent?;
                Ok(Some(Passed::DeadLettered))
            }
            Decision::Fail { error, log } => {
                tracing::error!("{log}");
                self.counts.errors_logged += 1;
                self.met_bad_record = true;
                Err(error)
            }
        }
    }

    fn note_skipped(&self, record: &RawRecord) {
        let (kind, kept) = match &self.handler.policy.dead_letter_topic {
            Some(topic) => (RECORDS_DEAD_LETTERED, format!("written to topic {topic}")),
            None => (RECORDS_DROPPED, "not kept".to_owned()),
        };
        self.monitor.count(kind, 1, |count| {
            format!(
                "skipped bad records: {count}. The last was offset {} of {}-{}. They are {kept}",
                record.offset, record.topic, record.partition
            )
        });
    }

    /// The brokers have all dead letters after it: only then may offsets behind their records be committed.
    pub(super) fn finish_letters(&mut self) -> Result<(), ConnectError> {
        if let Some(queue) = &mut self.dead_letters {
            let sent = queue.finish().inspect_err(|_| self.unsafe_to_drain = true);
            self.counts.dead_letters += sent?;
        }
        Ok(())
    }

    pub(super) fn take(&mut self, report: Report) -> Result<(), ConnectError> {
        for bad in report.bad {
            let failure = Failure {
                stage: Stage::TaskPut,
                class: SINK_TASK_CLASS.to_owned(),
                error: secrets::hide_error(bad.error),
                record: bad.record,
            };
            let mut attempts = Attempts::start(now_ms());
            self.handle(&failure, &mut attempts)?;
        }
        for warning in self.sink.take_warnings() {
            self.warn(warning);
        }
        self.urgent |= report.commit;
        self.counts.duplicates_skipped += report.duplicates;
        self.counts.manifests += report.manifests;
        if !report.pause.is_empty() {
            let more = report
                .pause
                .into_iter()
                .filter(|tp| self.positions.contains_key(tp));
            let more: HashSet<_> = more.collect();
            self.consumer.pause(&more);
            self.held.extend(more);
        }
        if !report.resume.is_empty() {
            let freed = report.resume.into_iter().filter(|tp| self.held.remove(tp));
            let freed: HashSet<_> = freed.collect();
            if !self.is_consumer_paused() {
                self.consumer.resume(&freed);
            }
        }
        Ok(())
    }
}
