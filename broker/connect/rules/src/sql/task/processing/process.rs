//! What one input record does to a partition, and the rows that a state produces.

use ottla_connect::data::{RawHeader, RawRecord};
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::base::job::Counts;
use ottla_sql::engine::{Event, Format, Lookups, Origin, Output, Timing};
use ottla_sql::plan::{Plan, Stage, WindowKind};
use ottla_sql::value::DataError;

use super::outbox::Outbox;
use super::partition::Partition;
use super::quality::Quality;
use super::repeats::Repeats;
use crate::sql::decode::{RecordDecoder, Rejection};
use crate::sql::fault::Fault;
use crate::sql::task::cluster::{Outgoing, Sink};
use crate::sql::task::formats::ledger::Ledger;
use crate::sql::task::progress::unless_max;
use crate::sql::task::setup::Setup;
use crate::sql::task::time::chain;

/// How far a producer's clock may be ahead of the worker's.
pub const MAX_SKEW_MS: i64 = 5000;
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

/// Processes the records of one round.
pub struct Processor<'a> {
    pub setup: &'a Setup,
    pub decoder: &'a mut RecordDecoder,
    pub lookups: &'a Lookups,
    pub counts: &'a mut Counts,
    pub sink: &'a mut dyn Sink,
    pub outbox: &'a mut Option<Outbox>,
    /// See [`Marks::closed`](crate::sql::task::formats::marks::Marks::closed).
    pub closed: &'a [i64],
    /// The time before which all partitions of the job have written their rows.
    pub completed: i64,
    /// Set while a record waits for its schema.
    pub waiting: &'a mut Option<ConnectError>,
    /// The number of events since the states were last settled.
    pub unsettled: &'a mut usize,
    pub quality: &'a mut Quality,
    pub repeats: &'a Repeats,
    /// Empty between calls.
    pub outputs: Vec<Output>,
    pub now: i64,
}

/// A record's time and event. A tombstone has neither.
pub type Reading = Result<(Option<i64>, Option<Event>), Rejection>;

impl Processor<'_> {
    fn origin(&self, index: i32, record: &RawRecord) -> Origin {
        // The timestamp is part of an alert's id, which must not depend on when the record is read.
        let missing = if self.decoder.needs_timestamp {
            self.now
        } else {
            -1
        };
        Origin {
            partition: index,
            offset: record.offset,
            timestamp: record.timestamp.unwrap_or(missing),
        }
    }

    /// The event time, or the current time for a record that has neither a time column nor a timestamp.
    fn time_or_now(&self, time: i64) -> i64 {
        match time {
            -1 if self.setup.config.rule.plan().time.is_none() => self.now,
            time => time,
        }
    }

    /// The Kafka timestamp, which gives a backlog the order that it had live, and then the event time.
    pub fn order_of(&mut self, index: i32, record: &RawRecord) -> (i64, i64) {
        let row = self.decoder.decode(record, 0).ok().flatten();
        let time = row.and_then(|row| {
            self.setup
                .config
                .rule
                .time_of(&row, self.origin(index, record))
                .ok()
        });
        // A record without a usable timestamp directly follows the one before it.
        let timestamp = record.timestamp.filter(|ms| *ms <= self.now + MAX_SKEW_MS);
        (timestamp.unwrap_or(i64::MIN), time.unwrap_or(i64::MIN))
    }

    /// `None` if the record waits for its schema. `is_new`: the rule has not read it before.
    pub fn read(
        &mut self,
        partition: &mut Partition,
        record: &RawRecord,
        is_new: bool,
    ) -> Option<Reading> {
        *self.waiting = None;
        let (index, (input, _)) = (
            partition.index,
            self.setup.config.rule.locate(partition.index),
        );
        Some(match self.decoder.decode(record, input) {
            Ok(Some(row)) => {
                if is_new && record.value.is_some() {
                    self.quality.columns[input].count(record.partition, &row, self.now);
                }
                let read =
                    partition
                        .input
                        .read(row, self.origin(index, record), self.now, self.lookups);
                read.map(|(time, event)| (Some(self.time_or_now(time)), event))
                    .map_err(Rejection::from)
            }
            Ok(None) => Ok((None, None)),
            Err(rejection) if rejection.is_transient() => {
                *self.waiting = Some(rejection.error);
                return None;
            }
            Err(rejection) => Err(rejection),
        })
    }

    /// Returns `false` if the record waits for its schema, or for the state to advance.
    pub fn input(&mut self, partition: &mut Partition, record: &RawRecord) -> Result<bool, Halt> {
        let is_new = record.offset >= partition.progress.position.replay_until();
        let Some(reading) = self.read(partition, record, is_new) else {
            return Ok(false);
        };
        partition.move_to(record.offset);
        partition.activity.is_drained = false;
        let (time, outcome) = match reading {
            Ok((time, Some(event))) => {
                self.check_key(partition, record, &event)?;
                if self.outbox.is_none() && event.time() < partition.watermark() {
                    partition
                        .state
                        .observe([(partition.index, partition.watermark())]);
                    if !self.settle_before(partition, event.time())? {
                        return Ok(false);
                    }
                }
                (
                    time,
                    self.route(partition, record, event)?
                        .map_err(Rejection::from),
                )
            }
            Ok((time, None)) => {
                self.counts.filtered += u64::from(is_new);
                (time, Ok(true))
            }
            Err(rejection) => (None, Err(rejection)),
        };
        self.emit(partition)?;
        let progress = &mut partition.progress;
        if is_new {
            let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len) as u64;
            self.counts.records += 1;
            self.quality.records += 1;
            self.counts.bytes += length(record.key.as_deref()) + length(record.value.as_deref());
            match outcome {
                Ok(true) => {}
                Ok(false) => self.late(&mut progress.late, record)?,
                Err(rejection) => self.reject(&mut progress.skipped, rejection, record.clone())?,
            }
        }
        let timestamp = record.timestamp.unwrap_or(self.now);
        let upstream = progress.time.clock.senders.observe(record, self.now);
        // A table's tombstone has only a Kafka timestamp, which can be far ahead of the times of its rows.
        let is_tombstone = record.value.is_none()
            && self
                .setup
                .config
                .rule
                .input(partition.index)
                .reads_tombstones();
        if !is_tombstone
            && time.is_some_and(|time| {
                progress
                    .time
                    .clock
                    .observe(time, timestamp, upstream, self.now)
            })
        {
            partition.activity.wake(record.offset, self.now);
        }
        progress.position.observe(timestamp);
        partition.move_to(record.offset + 1);
        Ok(true)
    }

    /// Stops before the first record that shows that a key's records can be in several partitions.
    fn check_key(
        &mut self,
        partition: &mut Partition,
        record: &RawRecord,
        event: &Event,
    ) -> Result<(), Halt> {
        let input = &self.setup.topics.input;
        let is_checked = self.outbox.is_none() && input.partitions > 1;
        let Some(field) = self.setup.config.key_field.as_ref().filter(|_| is_checked) else {
            return Ok(());
        };
        let known = partition.progress.partitioners;
        let key = record
            .key
            .as_deref()
            .filter(|key| self.decoder.key_equals(key, event.key()));
        let cause = match key.map(|key| known.explaining(key, partition.index, input.partitions)) {
            Some(Some(partitioners)) => {
                partition.progress.partitioners = partitioners;
                return Ok(());
            }
            Some(None) => format!("was not partitioned by {}", known.names()),
            None => format!("does not have the value of {field} as its key"),
        };
        (partition.is_spread, partition.is_dirty) = (true, true);
        Err(Halt::AfterCommit(Fault::Repartition(format!(
            "the record at offset {} of {}-{} {cause}",
            record.offset, input.name, partition.index
        ))))
    }

    /// The inner result is that of [`Processor::apply`].
    fn route(
        &mut self,
        partition: &mut Partition,
        record: &RawRecord,
        event: Event,
    ) -> Result<Result<bool, DataError>, Fault> {
        let (config, time, watermark) = (&self.setup.config, event.time(), partition.watermark());
        let (rule, progress) = (&config.rule, &mut partition.progress);
        if progress.time.lead().is_none() && rule.is_stateful() && LIKE_SECONDS.contains(&time) {
            tracing::warn!(
                "{}: event times are in early 1970. If they are seconds, set sql.time.unit=seconds",
                self.setup.handler.connector
            );
        }
        if rule.waits_for_watermark() {
            progress.time.extend_horizon(rule, &event, self.now);
        }
        let timestamp = record.timestamp.unwrap_or(self.now);
        progress
            .time
            .observe_lead(self.time_or_now(time).saturating_sub(timestamp));
        let (is_replayed, closed) = (progress.is_replaying(), self.closed(event.origin()));
        if time < watermark && !is_replayed {
            let lateness_ms = rule.settings().lateness_ms;
            progress.time.clock.note_delay(time, lateness_ms, self.now);
        }
        let Some(outbox) = self.outbox else {
            return Ok(self.apply(partition, event, is_replayed, !is_replayed));
        };
        // Readers of format 1 fail on such an event.
        if (time < watermark || (time < closed && !is_replayed)) && rule.format() == Format::V1 {
            return Ok(Ok(false));
        }
        // No state is ahead of this partition, except when the partition was added.
        let mut safe_from = watermark
            .max(closed)
            .max(progress.handover.added_at.unwrap_or(i64::MIN));
        if is_replayed {
            // The watermark was higher on the first reading, if the partition was at its end.
            safe_from = safe_from.max(timestamp.saturating_sub(rule.settings().lateness_ms));
        } else {
            safe_from = safe_from.max(progress.handover.highest_floor);
        }
        let may_be_late = time < safe_from && config.late_topic.is_some();
        outbox.push(self.sink, partition, &event, may_be_late.then_some(record))?;
        Ok(Ok(true))
    }

    fn closed(&self, origin: Origin) -> i64 {
        self.closed
            .get(origin.partition as usize)
            .copied()
            .unwrap_or(i64::MIN)
    }

    /// Gives an event to the state. Returns `false` if it is late. `is_new`: no earlier epoch has read its record.
    pub fn apply(
        &mut self,
        partition: &mut Partition,
        event: Event,
        is_replayed: bool,
        is_new: bool,
    ) -> Result<bool, DataError> {
        *self.unsettled += 1;
        self.quality.events += u64::from(!is_replayed);
        let (rule, progress) = (&self.setup.config.rule, &mut partition.progress);
        let is_replayed = partition
            .emitted
            .receive(self.setup, progress, &event, is_replayed);
        let (time, closed) = (event.time(), self.closed(event.origin()));
        // An edit to `in-order` makes a queued row wait for the watermark.
        if self.outbox.is_some() && !rule.has_windows() && rule.format() > Format::V1 {
            progress.time.extend_horizon(rule, &event, self.now);
        }
        if rule.has_windows() && !progress.written.admits(rule, &event, is_replayed, self.now) {
            return Ok(false);
        }
        // A state that was rebuilt or moved does not know yet which results are final.
        let interrupted = progress.ledger.as_ref().and_then(Ledger::interrupted_at);
        // The state that had this key can have been ahead of the one that the replay continues from.
        let ledger = progress.ledger.as_ref();
        let highest = ledger.filter(|it| is_new && it.pending.is_some());
        let passed = interrupted.max(highest.and_then(|it| it.checks_until));
        let written = (progress.written.emitted().max(closed)).max(passed.unwrap_or(i64::MIN));
        partition.state.set_written(progress.written.suppressed());
        if !is_replayed
            && (partition.state.watermark() < written || progress.repartition.loading().is_some())
        {
            let grace = if rule.waits_for_watermark() {
                0
            } else {
                rule.grace_ms()
            };
            if rule.completion(time).0.saturating_add(grace) <= written {
                // A window that is written in part would get a second row for this key.
                let mut outlets = partition.emitted.outline.outlets().iter();
                let reopens = interrupted.is_some()
                    && outlets.any(|outlet| outlet.subject != 0)
                    && !rule.input(event.origin().partition).reads_tombstones();
                if !reopens {
                    (partition.state).offer_late(event, self.lookups, &mut self.outputs)?;
                }
                return Ok(false);
            }
        }
        let timing = match self.outbox {
            _ if is_replayed && progress.rebuild.is_history(time, closed) => Timing::Replayed,
            Some(_) => Timing::Queued,
            None => Timing::Now,
        };
        (partition.state).offer(event, timing, self.lookups, &mut self.outputs)
    }

    /// One slice of [`Processor::settle`].
    pub fn settle_slice(&mut self, partition: &mut Partition) -> Result<(), Fault> {
        self.count_delayed(partition)?;
        if self.outbox.is_none() {
            partition
                .state
                .observe([(partition.index, partition.watermark())]);
        }
        let (state, progress) = (&mut partition.state, &mut partition.progress);
        let is_loading = match self.outbox {
            Some(_) => progress.repartition.loading().is_some(),
            None => progress.is_replaying(),
        };
        let is_moving = self.outbox.is_some() && progress.rebuild.epoch().moves_state();
        state.set_replaying(is_loading && !is_moving);
        if !is_loading {
            progress.rebuild.finish();
        }
        let waiting = state.waiting();
        state.set_written(progress.written.suppressed());
        let failures = state
            .try_settle(self.lookups, &mut self.outputs)
            .map_err(|outage| Fault::Retry(outage.to_string()))?;
        partition.is_dirty |= state.waiting() != waiting || !failures.is_empty();
        if !self.setup.config.rule.has_windows()
            || state.watermark() > progress.written.suppressed()
        {
            for failure in failures {
                self.reject_derived(&mut progress.skipped, failure.origin, failure.error)?;
            }
        }
        let watermark = Some(state.settled_watermark())
            .filter(|at| !is_loading && *at >= progress.written.emitted());
        let advancing_to = state.is_advancing().then(|| state.watermark());
        let memory_ms = self.setup.config.rule.session_memory_ms();
        // A rebuild from the settled watermark needs the sessions that earlier slices have closed.
        let passed = watermark.filter(|_| advancing_to.is_none());
        progress
            .sessions
            .observe(unless_max(state.sessions_since()), passed, memory_ms);
        progress.written.complete(state.completed());
        self.emit(partition)?;
        let has_no_state = !partition.has_state || !self.setup.config.rule.is_stateful();
        if watermark.is_some() || (has_no_state && !is_loading) {
            let floor = partition.floor();
            partition.emitted.settle(
                self.setup,
                partition.index,
                &mut partition.progress,
                floor,
                advancing_to,
            );
        }
        Ok(())
    }

    #[inline]
    pub fn emit(&mut self, partition: &mut Partition) -> Result<(), Fault> {
        if self.outputs.is_empty() {
            return Ok(());
        }
        let config = &self.setup.config;
        let delay = closing_delay(config.rule.plan());
        let written = partition.progress.written.suppressed();
        for output in std::mem::take(&mut self.outputs) {
            let is_replayed = output.window.is_some()
                && output.time.saturating_add(delay) <= written.max(self.closed(output.origin));
            if !partition
                .emitted
                .admit(self.setup, &partition.progress, &output, is_replayed)
            {
                continue;
            }
            let time = self.time_or_now(output.time);
            let topic = &config.rule.targets()[config.rule.sink_of(&output)];
            let row = Outgoing {
                topic,
                partition: None,
                key: output.key.as_deref().map(str::as_bytes),
                value: Some(&output.json),
                headers: &[
                    chain::header(self.setup, topic, time, self.completed),
                    RawHeader {
                        key: crate::sql::TOPIC_ID_HEADER.to_owned(),
                        value: Some(
                            self.setup
                                .locate(output.origin.partition)
                                .0
                                .id
                                .clone()
                                .into(),
                        ),
                    },
                ],
            };
            // Without a timestamp, a new record has the id of the lost one at its offset.
            let is_identified = output.window.is_some() || output.origin.timestamp >= 0;
            if !(is_identified
                && partition.progress.overlap.is_some()
                && self.repeats.contains(&row))
            {
                self.sink.send(row)?;
                self.counts.sent += 1;
            }
            partition.is_dirty = true;
        }
        Ok(())
    }
}
