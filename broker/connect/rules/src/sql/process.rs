//! What one input record or repartition record does to a partition, and the records that it produces.

use std::cmp::Ordering;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use ottla_connect::data::{RawHeader, RawRecord, TimestampType};
use ottla_connect::errors::{Attempts, Decision, ErrorHandler, Failure};
use ottla_connect_sdk::base::job::Counts;
use ottla_connect_sdk::base::secrets;
use ottla_sql::engine::{Accepted, Event, Lookups, Origin, Output, Rule};
use ottla_sql::plan::{Plan, Stage, WindowKind};
use ottla_sql::value::{DataError, Row};
use rdkafka::Message;
use rdkafka::message::BorrowedMessage;

use super::decode::{Decoding, RecordDecoder, Rejection};
use super::fault::Fault;
use super::keys::Config;
use super::partition::Partition;
use super::repartition::{Header, take_event};
use super::topics::Topics;
use super::writer::{Record, Writer, headers};

/// Event times that would be in this century if they were seconds.
const LIKE_SECONDS: std::ops::Range<i64> = 1_000_000_000..4_000_000_000;

/// Why processing stops.
pub enum Halt {
    /// The partition is consistent, so the work before this record is committed first.
    AfterCommit(Fault),
    Now(Fault),
}

impl From<Fault> for Halt {
    fn from(fault: Fault) -> Halt {
        Halt::Now(fault)
    }
}

/// How far the watermark must be beyond the time of a window's row to close it.
fn closing_delay(plan: &Plan) -> i64 {
    match &plan.stage {
        // An event exactly at a session's end still extends it.
        Some(Stage::Window(window)) if matches!(window.kind, WindowKind::Session { .. }) => 2,
        _ => 1,
    }
}

/// How far the horizon is beyond the newest event time.
pub fn horizon_lead(rule: &Rule) -> i64 {
    match rule.has_windows() {
        true => rule.plan().history.millis + 1,
        // For OVER, an idle partition only needs to keep up with the busiest one.
        false => -rule.settings().lateness_ms,
    }
}

/// An input record that the consumer or a buffer holds.
pub struct InputRecord<'a> {
    pub origin: Origin,
    pub key: Option<&'a [u8]>,
    pub value_bytes: usize,
    /// Copies the record, which is needed only if it is late or bad.
    pub raw: &'a dyn Fn() -> RawRecord,
}

/// Processes the records of one round.
pub struct Processor<'a> {
    pub config: &'a Config,
    pub topics: &'a Topics,
    pub handler: &'a ErrorHandler,
    pub decoder: &'a mut RecordDecoder,
    pub lookups: &'a Lookups,
    pub writer: &'a mut Writer,
    pub counts: &'a mut Counts,
    /// Empty between calls.
    pub outputs: Vec<Output>,
    pub now: i64,
}

impl Processor<'_> {
    pub fn input(
        &mut self,
        partition: &mut Partition,
        record: &InputRecord<'_>,
        row: Decoding,
    ) -> Result<(), Halt> {
        self.decoded(partition, record, row)?;
        if partition.is_outbox_full() {
            partition.send_events(self.writer, self.topics, true)?;
        }
        Ok(())
    }

    /// Returns the hash of the event's key if the event is now in the partition's outbox.
    pub fn decoded(
        &mut self,
        partition: &mut Partition,
        record: &InputRecord<'_>,
        row: Decoding,
    ) -> Result<Option<u64>, Halt> {
        let (origin, mut key_hash) = (record.origin, None);
        partition.move_to(origin.offset);
        let is_replay = partition.progress.is_replaying();
        let accepted = row.and_then(|row| self.accept(partition, record, row));
        let outcome = match accepted {
            Ok(Accepted::Event(event)) => {
                self.check_partitioner(partition, record)?;
                let hash = || BuildHasherDefault::<DefaultHasher>::new().hash_one(event.key());
                key_hash = partition.outbox.is_some().then(hash);
                self.route(partition, event, is_replay)
            }
            Ok(Accepted::Filtered) => {
                self.counts.filtered += u64::from(!is_replay);
                Ok(())
            }
            Ok(Accepted::Late) if is_replay => Ok(()),
            Ok(Accepted::Late) => {
                self.late((record.raw)())?;
                Ok(())
            }
            Err(rejection) => Err(rejection),
        };
        if !is_replay {
            self.counts.records += 1;
            self.counts.bytes += (record.key.map_or(0, <[u8]>::len) + record.value_bytes) as u64;
            if let Err(rejection) = outcome {
                self.reject(rejection, (record.raw)())?;
            }
        }
        partition.progress.newest = partition.progress.newest.max(origin.timestamp);
        partition.move_to(origin.offset + 1);
        self.emit(partition)?;
        Ok(key_hash)
    }

    fn checks_keys(&self) -> bool {
        self.config.key_field.is_some() && self.topics.input.partitions > 1
    }

    fn accept(
        &mut self,
        partition: &mut Partition,
        record: &InputRecord<'_>,
        row: Option<Row>,
    ) -> Result<Accepted, Rejection> {
        let Some(row) = row else {
            return Ok(Accepted::Filtered);
        };
        let accepted = partition
            .input
            .accept(row, record.origin, self.now, self.lookups)?;
        if let Accepted::Event(event) = &accepted
            && self.checks_keys()
            && !record
                .key
                .is_some_and(|key| self.decoder.key_equals(key, event.key()))
        {
            let field = self.config.key_field.as_deref().unwrap_or_default();
            return Err(DataError::new(format!(
                "the record key is not the value of {field}, although sql.key.field says so. \
                 Remove sql.key.field to repartition the input"
            ))
            .into());
        }
        Ok(accepted)
    }

    /// Fails the task regardless of `errors.tolerance`, because all of one producer's records are affected.
    fn check_partitioner(
        &self,
        partition: &mut Partition,
        record: &InputRecord<'_>,
    ) -> Result<(), Halt> {
        let Some(key) = record.key.filter(|_| self.checks_keys()) else {
            return Ok(());
        };
        let (input, index, known) = (
            &self.topics.input,
            partition.index,
            partition.progress.partitioners,
        );
        partition.progress.partitioners = known.explaining(key, index, input.partitions).ok_or_else(|| {
            Halt::AfterCommit(Fault::permanent(format!(
                "the record at offset {} of {}-{index} was not partitioned by {}. The producers use different or \
                 unknown partitioners, so a key's records may be in several partitions. Remove sql.key.field to \
                 repartition the input",
                record.origin.offset,
                input.name,
                known.names()
            )))
        })?;
        Ok(())
    }

    fn route(
        &mut self,
        partition: &mut Partition,
        event: Event,
        is_replay: bool,
    ) -> Result<(), Rejection> {
        let rule = &self.config.rule;
        let progress = &mut partition.progress;
        if progress.horizon == i64::MIN
            && rule.is_stateful()
            && LIKE_SECONDS.contains(&event.time())
        {
            tracing::warn!(
                "{}: event times are in early 1970. If they are seconds, set sql.time.unit=seconds",
                self.handler.connector
            );
        }
        let ahead = horizon_lead(rule);
        progress.horizon = progress.horizon.max(event.time().saturating_add(ahead));
        progress.lead = progress
            .lead
            .max(event.time().saturating_sub(event.origin().timestamp));
        match &mut partition.outbox {
            Some(outbox) => outbox.push(&event),
            None => self.apply(partition, event, is_replay)?,
        }
        Ok(())
    }

    fn apply(
        &mut self,
        partition: &mut Partition,
        event: Event,
        is_replay: bool,
    ) -> Result<(), DataError> {
        // Replayed windows are filtered by their end instead.
        partition
            .state
            .set_silent(is_replay && !self.config.rule.has_windows());
        partition
            .state
            .process(event, self.lookups, &mut self.outputs)
    }

    pub fn repartitioned(
        &mut self,
        partition: &mut Partition,
        message: &BorrowedMessage<'_>,
    ) -> Result<(), Halt> {
        let damaged = |cause: &str| {
            Fault::permanent(format!(
                "the record at offset {} of {}-{} cannot be read: {cause}. Stop the connector and delete that topic",
                message.offset(),
                message.topic(),
                message.partition()
            ))
        };
        let mut events = message.payload().unwrap_or_default();
        let header = Header::take(&mut events).ok_or_else(|| damaged("unknown format"))?;
        let progress = &mut partition.progress;
        partition.is_dirty = true;
        let (own, other, upstream) = (progress.epoch, header.epoch, header.upstream);
        let order = match other.lineage == own.lineage {
            true => other.number.cmp(&own.number),
            false => Ordering::Less,
        };
        match order {
            Ordering::Equal if other == own => {}
            Ordering::Less => {
                // The upstream partition sends these events again when it replays.
                if header.last >= header.replay_until && other.number >= progress.repartition_epoch
                {
                    let first = header.first.max(header.replay_until);
                    progress.unprocessed.entry(upstream).or_insert(first);
                }
                progress.repartition_next = Some(message.offset() + 1);
                return Ok(());
            }
            _ => {
                // A task with another statement must in turn follow this one, until it is replaced.
                let is_foreign = other.layout != own.layout;
                progress.wanted_epoch = Some(other.number.saturating_add(is_foreign.into()));
                let cause = "another task has begun to rebuild the state".to_owned();
                return Err(Halt::AfterCommit(Fault::Retry(cause)));
            }
        }
        progress.horizon = progress.horizon.max(header.horizon);
        let unprocessed = progress.unprocessed.get(&upstream).copied();
        let loud_from = header.replay_until.min(unprocessed.unwrap_or(i64::MAX));
        while !events.is_empty() {
            let event = take_event(&mut events).ok_or_else(|| damaged("it is truncated"))?;
            let event =
                Event::decode(&self.config.rule, event).map_err(|e| damaged(&e.to_string()))?;
            let origin = event.origin();
            let is_replay = origin.offset < loud_from;
            if let Err(error) = self.apply(partition, event, is_replay)
                && !is_replay
            {
                self.reject_derived(origin, error)?;
            }
            self.emit(partition)?;
        }
        if header.last.max(unprocessed.unwrap_or(-1)) >= header.replay_until {
            partition.progress.unprocessed.remove(&upstream);
        } else if header.last >= loud_from {
            partition
                .progress
                .unprocessed
                .insert(upstream, header.last + 1);
        }
        partition.progress.repartition_next = Some(message.offset() + 1);
        Ok(self.advance(partition, upstream, header.watermark)?)
    }

    /// Closes the windows that the partition's own input has passed. It must precede a commit.
    pub fn settle(&mut self, partition: &mut Partition) -> Result<(), Fault> {
        match partition.outbox {
            Some(_) => Ok(()),
            None => self.advance(partition, partition.index, partition.input.watermark()),
        }
    }

    fn advance(
        &mut self,
        partition: &mut Partition,
        upstream: i32,
        watermark: i64,
    ) -> Result<(), Fault> {
        let state = &mut partition.state;
        let failures = state.advance(upstream, watermark, self.lookups, &mut self.outputs);
        if state.watermark() > partition.progress.emitted {
            for failure in failures {
                partition.is_dirty = true;
                self.reject_derived(failure.origin, failure.error)?;
            }
        }
        self.emit(partition)
    }

    #[inline]
    fn emit(&mut self, partition: &mut Partition) -> Result<(), Fault> {
        if self.outputs.is_empty() {
            return Ok(());
        }
        let has_windows = self.config.rule.has_windows();
        let delay = closing_delay(self.config.rule.plan());
        for output in self.outputs.drain(..) {
            if has_windows && output.time.saturating_add(delay) <= partition.progress.emitted {
                continue;
            }
            let mut record = Record::to(&self.config.output).payload(&output.json);
            record.key = output.key.as_deref().map(str::as_bytes);
            self.writer.send(record)?;
            self.counts.sent += 1;
            partition.is_dirty = true;
        }
        Ok(())
    }

    fn late(&mut self, raw: RawRecord) -> Result<(), Fault> {
        let late = &mut self.counts.sql.get_or_insert_default().late;
        *late += 1;
        let (topic, partition, offset) = (&*raw.topic, raw.partition, raw.offset);
        if *late == 1 {
            tracing::warn!(
                "{}: the record at offset {offset} of {topic}-{partition} is late, so the statement does not see it. \
                 See sql.lateness.ms. Further late records are not logged",
                self.handler.connector
            );
        }
        let Some(late_topic) = &self.config.late_topic else {
            return Ok(());
        };
        let mut all = raw.headers;
        let source = [
            ("topic", topic.to_owned()),
            ("partition", partition.to_string()),
            ("offset", offset.to_string()),
        ];
        all.extend(source.map(|(name, value)| RawHeader {
            key: format!("__connect.late.{name}"),
            value: Some(value.into()),
        }));
        let mut record = Record::to(late_topic).headers(headers(&all));
        (record.key, record.payload) = (raw.key.as_deref(), raw.value.as_deref());
        self.writer.send(record)
    }

    /// Applies `errors.tolerance` to a window, or to an event whose record another task has read.
    fn reject_derived(&mut self, origin: Origin, error: DataError) -> Result<(), Fault> {
        let (topic, partition, offset) = (&self.config.input, origin.partition, origin.offset);
        let message = secrets::hide(&error.to_string()).into_owned();
        let value = serde_json::json!({"topic": topic, "partition": partition, "offset": offset, "error": message});
        let record = RawRecord {
            topic: topic.as_str().into(),
            partition,
            offset,
            timestamp: Some(origin.timestamp),
            timestamp_type: TimestampType::CreateTime,
            key: None,
            value: Some(value.to_string().into()),
            headers: Vec::new(),
        };
        let rejected = self.reject(error.into(), record);
        rejected.map_err(|(Halt::AfterCommit(fault) | Halt::Now(fault))| fault)
    }

    /// Applies `errors.tolerance` to a record.
    #[cold]
    fn reject(&mut self, rejection: Rejection, record: RawRecord) -> Result<(), Halt> {
        let place = format!(
            "{}-{} at offset {}",
            record.topic, record.partition, record.offset
        );
        let failure = Failure {
            stage: rejection.stage,
            class: rejection.class,
            error: secrets::hide_error(rejection.error),
            record: Arc::new(record),
        };
        self.counts.failures += 1;
        self.counts.errors += 1;
        self.counts.last_error_ms = self.now as u64;
        let mut attempts = Attempts::start(self.now);
        let (letter, log) = match self.handler.decide(&failure, &mut attempts, self.now, 0.0) {
            Decision::Skip { dead_letter, log } => (dead_letter, log),
            Decision::Retry { .. } => return Err(Fault::Retry(failure.error.to_string()).into()),
            Decision::Fail { mut error, log } => {
                tracing::error!("{log}");
                self.counts.errors_logged += 1;
                error.message = format!("{} for {place}", error.message);
                return Err(Halt::AfterCommit(Fault::Fail(error)));
            }
        };
        self.counts.skipped += 1;
        if let Some(line) = log {
            tracing::error!("{line}");
            self.counts.errors_logged += 1;
        }
        let Some(mut letter) = letter else {
            return Ok(());
        };
        // A timestamp that the topic refuses would abort every transaction.
        letter.drop_timestamp();
        let mut record = Record::to(&letter.topic).headers(headers(&letter.headers));
        (record.key, record.payload) = (letter.key.as_deref(), letter.value.as_deref());
        self.writer.send(record)?;
        self.counts.dead_letters += 1;
        Ok(())
    }
}
