//! The state of one partition.

mod stored;

use std::collections::BTreeMap;

use super::changelog::Changelog;
use super::flow::Runner;
use super::output::{Emitter, Subject};
use super::over::{Histories, Stores};
use super::rows::{Rows, Status};
use super::windows::Windows;
use super::{Event, Failure, Lookups, Origin, Output, Rule, StateError};
use crate::plan::Stage;
use crate::value::{DataError, Datum};

#[derive(Debug)]
enum Content {
    Stateless,
    Over(Histories),
    Windows(Windows),
    Flow(Runner),
}

impl Content {
    fn new(rule: &Rule) -> Content {
        match &rule.plan().stage {
            None => rule
                .flow()
                .map_or(Content::Stateless, |flow| Content::Flow(Runner::new(flow))),
            Some(Stage::Over(over)) => Content::Over(Histories::new(rule, over)),
            Some(Stage::Window(window)) => Content::Windows(Windows::new(window)),
        }
    }
}

/// When OVER evaluates an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Timing {
    /// As soon as the rule allows. On a busy key with disorder, that is the next [`State::settle`].
    Now,
    /// In time order with the other queued events, when [`State::set_frontier`] allows it.
    Queued,
    /// Without output, before all others. See [`State::set_replaying`].
    Replayed,
}

/// Runs a rule's stage, and the steps after it, for the keys of one partition.
///
/// `offer` takes events and `observe` watermarks. `settle` does the work that they have made due, and
/// must precede `take_changes`.
#[derive(Debug)]
pub struct State {
    rule: Rule,
    content: Content,
    log: Changelog,
    rows: Rows,
    upstreams: BTreeMap<i32, i64>,
    watermark: i64,
    /// The header that is in the changelog.
    header: Vec<u8>,
    silent: bool,
    frontier: i64,
    is_replaying: bool,
    /// The grace towards which the next `settle` moves.
    short_grace_ms: Option<i64>,
    id_scope: String,
    /// For the next `settle` to return.
    failures: Vec<Failure>,
}

impl State {
    /// An empty state without a changelog. `upstreams` are the input partitions that send it events.
    pub fn new(rule: &Rule, upstreams: &[i32]) -> State {
        State {
            rule: rule.clone(),
            content: Content::new(rule),
            log: Changelog::default(),
            upstreams: upstreams.iter().map(|&id| (id, i64::MIN)).collect(),
            watermark: i64::MIN,
            header: Vec::new(),
            silent: false,
            rows: Rows::new(rule),
            frontier: i64::MAX,
            is_replaying: false,
            short_grace_ms: None,
            id_scope: String::new(),
            failures: Vec::new(),
        }
    }

    /// Processes an event that is not behind the watermark. After an error the state is as it was before, unless the rule skips bad
    /// records: OVER then keeps an event if only its row has failed.
    pub fn process(
        &mut self,
        event: Event,
        lookups: &Lookups,
        output: &mut Vec<Output>,
    ) -> Result<(), DataError> {
        if event.layout != self.rule.layout() {
            return Err(DataError::new(StateError::OtherRule.to_string()));
        }
        if self.rule.is_stateful() && event.time < self.watermark {
            return Err(DataError::new(format!(
                "the event time {} is behind the watermark of the stored state",
                Datum::Timestamp(event.time)
            )));
        }
        self.add(event, Timing::Now, false, lookups, output)
            .map(drop)
    }

    /// Takes an event of any time. Returns `false` if it is late: one of its windows has closed, or OVER
    /// no longer has the state that it needs. Errors are as for `process`.
    pub fn offer(
        &mut self,
        event: Event,
        timing: Timing,
        lookups: &Lookups,
        output: &mut Vec<Output>,
    ) -> Result<bool, DataError> {
        (self.rule.check_width(&event)).map_err(|error| DataError::new(error.to_string()))?;
        let mut timing = timing;
        if let Content::Over(over) = &mut self.content
            && timing == Timing::Replayed
        {
            let (log, rows) = (&mut self.log, &mut self.rows);
            match rows.take_carried(event.origin) {
                Some(Status::WasWaiting) => timing = Timing::Queued,
                Some(status) => {
                    let id = rows.add(
                        &event,
                        if status == Status::WasOpen {
                            Status::Open
                        } else {
                            Status::Answered
                        },
                    );
                    over.restore(&event, id, &mut Stores { log, rows });
                    return Ok(true);
                }
                None => {}
            }
        }
        if event.time < self.watermark {
            // The verdict must not depend on when `settle` was last called.
            if self.rule.waits_for_watermark() || event.time < self.due_horizon() {
                self.failures = self.settle(lookups, output);
            }
            if let Content::Over(over) = &mut self.content
                && timing != Timing::Replayed
                && over.lacks_state_for(&event, &self.rows)
            {
                return Ok(false);
            }
        }
        self.add(event, timing, true, lookups, output)
    }

    fn add(
        &mut self,
        event: Event,
        timing: Timing,
        may_defer: bool,
        lookups: &Lookups,
        output: &mut Vec<Output>,
    ) -> Result<bool, DataError> {
        let is_replayed = timing == Timing::Replayed;
        let emitter = &mut Emitter {
            rule: &self.rule,
            lookups,
            id_scope: &self.id_scope,
            output: (!self.silent && !is_replayed).then_some(output),
        };
        let (log, rows) = (&mut self.log, &mut self.rows);
        let over = match &mut self.content {
            Content::Stateless => {
                let subject = Subject {
                    group: &[],
                    window: None,
                    time: event.time,
                    origin: event.origin,
                };
                return emitter.emit(event.values, subject).map(|_| true);
            }
            Content::Windows(windows) => return Ok(windows.process(&event, self.watermark, log)),
            Content::Flow(runner) => return runner.offer(event, is_replayed),
            Content::Over(over) => over,
        };
        let must_wait = event.layout != self.rule.layout() || (self.is_replaying && !is_replayed);
        if event.time < rows.horizon() {
            // Such a row cannot be stored.
            if must_wait {
                return Ok(false);
            }
        } else if must_wait
            || timing != Timing::Now
            || self.rule.waits_for_watermark()
            || (may_defer && rows.next_time(Status::Waiting).is_some())
        {
            rows.add(
                &event,
                if is_replayed {
                    Status::Replayed
                } else {
                    Status::Waiting
                },
            );
            return Ok(true);
        }
        let id = rows.add(&event, Status::Open);
        over.process(event, id, may_defer, &mut Stores { log, rows }, emitter)?;
        Ok(true)
    }

    /// Takes watermarks of upstream partitions, after the events that preceded them. The state's watermark
    /// is the least of all. None goes back, and a new partition starts at the state's watermark.
    pub fn observe(&mut self, watermarks: impl IntoIterator<Item = (i32, i64)>) {
        for (upstream, watermark) in watermarks {
            let known = self.upstreams.entry(upstream).or_insert(self.watermark);
            *known = watermark.max(*known);
        }
        self.watermark = self.least_watermark();
    }

    /// `observe` and `settle`. The watermark of an unknown partition is ignored.
    pub fn advance(
        &mut self,
        upstream: i32,
        watermark: i64,
        lookups: &Lookups,
        output: &mut Vec<Output>,
    ) -> Vec<Failure> {
        if let Some(known) = self.upstreams.get_mut(&upstream) {
            let previous = std::mem::replace(known, watermark.max(*known));
            if previous == self.watermark && watermark > previous {
                self.watermark = self.least_watermark();
            }
        }
        self.settle(lookups, output)
    }

    /// Completes every window and row, at the end of a finite input.
    pub fn finish(&mut self, lookups: &Lookups, output: &mut Vec<Output>) -> Vec<Failure> {
        self.upstreams
            .values_mut()
            .for_each(|known| *known = i64::MAX);
        self.watermark = i64::MAX;
        self.settle(lookups, output)
    }

    fn least_watermark(&self) -> i64 {
        self.upstreams.values().copied().min().unwrap_or(i64::MAX)
    }

    fn due_horizon(&self) -> i64 {
        match self.watermark {
            i64::MAX => i64::MAX,
            watermark => watermark.saturating_sub(self.rule.grace_ms()),
        }
    }

    /// Closes windows, evaluates the rows that are due or have changed, and expires events. OVER does
    /// nothing while it has [`State::stale`] rows.
    pub fn settle(&mut self, lookups: &Lookups, output: &mut Vec<Output>) -> Vec<Failure> {
        let mut failures = std::mem::take(&mut self.failures);
        let mut horizon = self.due_horizon().max(self.rows.horizon());
        if let Some(grace) = self.short_grace_ms.take() {
            horizon += self
                .watermark
                .saturating_sub(grace)
                .saturating_sub(horizon)
                .max(0)
                / 4;
        }
        let output = (!self.silent).then_some(output);
        let emitter = &mut Emitter {
            rule: &self.rule,
            lookups,
            id_scope: &self.id_scope,
            output: None,
        };
        let (log, rows) = (&mut self.log, &mut self.rows);
        match &mut self.content {
            Content::Windows(windows) => {
                emitter.output = output;
                failures.extend(windows.close(self.watermark, log, emitter));
            }
            Content::Flow(runner) => {
                emitter.output = output;
                failures.extend(runner.settle(self.watermark, emitter));
            }
            Content::Over(over) if rows.stale.is_empty() => {
                let stores = &mut Stores { log, rows };
                let due = match self.rule.waits_for_watermark() {
                    true => self.watermark,
                    false => self.watermark.max(self.frontier),
                };
                if self.is_replaying || stores.rows.next_time(Status::Replayed).is_some() {
                    let due = if self.is_replaying { due } else { i64::MAX };
                    // These failures were reported when the records were first read.
                    let repeated = &mut Vec::new();
                    over.release(Status::Replayed, due, stores, emitter, repeated);
                    match stores.rows.has_carried {
                        true => over.forget_changes(),
                        false => over.reevaluate(stores.rows, emitter, repeated),
                    }
                }
                if !self.is_replaying {
                    emitter.output = output;
                    over.release(Status::Waiting, due, stores, emitter, &mut failures);
                    over.reevaluate(stores.rows, emitter, &mut failures);
                }
                stores.rows.expire(horizon);
                over.expire(stores);
            }
            Content::Over(_) | Content::Stateless => {}
        }
        failures
    }

    /// On arrival, queued rows from this time on wait, because a backlog may hold earlier events.
    pub fn set_frontier(&mut self, frontier: i64) {
        self.frontier = frontier;
    }

    /// While this is set, more replayed events are to come, and OVER evaluates no others.
    pub fn set_replaying(&mut self, is_replaying: bool) {
        self.is_replaying = is_replaying;
    }

    /// Tells OVER that it lacks the events before this time.
    pub fn set_history_start(&mut self, time: i64) {
        if let Content::Over(over) = &mut self.content {
            over.expired = time.saturating_sub(1);
        }
    }

    /// Makes the ids of rows depend on this text, such as the id of the input topic, and on their records' timestamps.
    pub fn set_id_scope(&mut self, scope: &str) {
        scope.clone_into(&mut self.id_scope);
    }

    /// Makes the next `settle` free a part of the state that only events beyond this grace need.
    pub fn shed(&mut self, grace_ms: i64) {
        self.short_grace_ms = Some(grace_ms.max(0));
    }

    /// The number of rows that wait for their first evaluation.
    pub fn waiting(&self) -> usize {
        match &self.content {
            Content::Flow(runner) => runner.waiting(),
            _ => self.rows.queued(Status::Waiting).len(),
        }
    }

    /// Whether a later watermark can give rows without further events.
    pub fn has_pending_output(&self) -> bool {
        match &self.content {
            Content::Flow(runner) => runner.is_pending(),
            Content::Windows(windows) => windows.keys() > 0,
            _ => self.waiting() > 0,
        }
    }

    /// The time before which a settled state has written its rows.
    pub fn completed(&self) -> i64 {
        let delay = (self.rule.flow()).map_or(0, |flow| flow.delay().max(flow.output_delay));
        self.watermark
            .saturating_sub(delay)
            .min(self.first_waiting())
    }

    /// Tells a flow that is rebuilt which rows it must not write again: those that this watermark completes.
    pub fn set_written(&mut self, watermark: i64) {
        if let Content::Flow(runner) = &mut self.content {
            runner.written = watermark;
        }
    }

    /// Why a remote model has not answered. Rows are then missing, so the state and its output must be discarded.
    pub fn outage(&self) -> Option<&str> {
        match &self.content {
            Content::Flow(runner) => runner.outage.as_deref(),
            _ => None,
        }
    }

    /// The time of the first row of OVER that waits, or `i64::MAX`.
    pub fn first_waiting(&self) -> i64 {
        self.rows.next_time(Status::Waiting).unwrap_or(i64::MAX)
    }

    /// A time before which no open session starts, nor a flow's chain of repeats or matches, or `i64::MAX`.
    pub fn sessions_since(&mut self) -> i64 {
        match &mut self.content {
            Content::Windows(windows) => windows.sessions_since(),
            Content::Flow(runner) => runner.sessions_since(),
            _ => i64::MAX,
        }
    }

    /// The partitions and offsets, in order, of the rows that were read for a statement with other columns.
    pub fn stale(&self) -> impl Iterator<Item = (i32, i64)> {
        self.rows.stale.keys().copied()
    }

    /// Replaces a stale row with its record as the current statement reads it. Without that, the event
    /// only counts for other rows. Returns the origin if a row is thereby never evaluated.
    pub fn refresh(&mut self, record: (i32, i64), event: Option<Event>) -> Option<Origin> {
        let (id, stored) = (self.rows.stale.remove(&record)?, self.rule.stored_width()?);
        let (mut old, status) = (self.rows.get(id).event(), self.rows.get(id).status);
        let Some(mut new) = event.filter(|event| event.layout == self.rule.layout()) else {
            if status.is_open() {
                self.rows.set_status(id, Status::Lost);
            }
            return (status == Status::Waiting).then_some(old.origin);
        };
        // A lookup table may have changed since, so the key and the stored values stay as they were.
        new.values.truncate(new.values.len() - stored);
        new.values
            .extend(old.values.drain(old.values.len() - stored..));
        (old.layout, old.values) = (new.layout, new.values);
        self.rows.set_event(id, &old);
        None
    }

    /// Calls `send` with a key and an item for everything that a settled state holds. A flow's state never moves.
    pub fn export<E>(&mut self, send: impl FnMut(&[u8], &[u8]) -> Result<(), E>) -> Result<(), E> {
        match &mut self.content {
            Content::Stateless | Content::Flow(_) => Ok(()),
            Content::Over(over) => over.export(&self.rows, send),
            Content::Windows(windows) => windows.export(send),
        }
    }

    /// Adds an item that another state has exported. This state's watermark must not be ahead of that one's.
    pub fn import(&mut self, item: &[u8]) -> Result<(), StateError> {
        let (log, rows) = (&mut self.log, &mut self.rows);
        match &mut self.content {
            Content::Stateless | Content::Flow(_) => Err(StateError::OtherRule),
            Content::Over(over) => over.import(item, &mut Stores { log, rows }),
            Content::Windows(windows) => windows.import(item, self.watermark, log),
        }
    }

    pub fn upstreams(&self) -> impl ExactSizeIterator<Item = i32> {
        self.upstreams.keys().copied()
    }

    /// Like `discard`, with other upstream partitions. With `for_replay`, OVER remembers which rows it has written and
    /// which were waiting, and treats their replayed events accordingly.
    pub fn reset(&mut self, upstreams: &[i32], for_replay: bool) {
        self.content = Content::new(&self.rule);
        self.log.clear();
        match self.content {
            Content::Over(_) if for_replay => self.rows.carry(),
            _ => self.rows.clear(),
        }
        self.upstreams = upstreams.iter().map(|&id| (id, i64::MIN)).collect();
        self.watermark = i64::MIN;
    }

    /// While this is set, the state changes as usual and emits nothing.
    pub fn set_silent(&mut self, silent: bool) {
        self.silent = silent;
    }

    /// Forgets all events and watermarks. The next `take_changes` deletes their records.
    pub fn discard(&mut self) {
        self.reset(&Vec::from_iter(self.upstreams()), false);
    }

    pub fn watermark(&self) -> i64 {
        self.watermark
    }

    /// The memory that the state takes.
    pub fn bytes(&self) -> usize {
        match &self.content {
            Content::Stateless => 0,
            Content::Over(over) => over.bytes() + self.rows.bytes() + self.log.bytes(),
            Content::Windows(windows) => windows.bytes() + self.log.bytes(),
            Content::Flow(runner) => runner.bytes() + self.log.bytes(),
        }
    }

    /// The part of that memory which `take_changes` frees.
    pub fn unsaved_bytes(&self) -> usize {
        match &self.content {
            Content::Flow(runner) => runner.unsaved_bytes(),
            _ => 0,
        }
    }

    pub fn keys(&self) -> usize {
        match &self.content {
            Content::Stateless => 0,
            Content::Over(over) => over.keys(),
            Content::Windows(windows) => windows.keys(),
            Content::Flow(runner) => runner.keys(),
        }
    }

    /// The number of stored events or panes. A flow does not count them, nor its operations.
    pub fn entries(&self) -> usize {
        match &self.content {
            Content::Stateless | Content::Flow(_) => 0,
            Content::Over(over) => over.entries(),
            Content::Windows(windows) => windows.entries(),
        }
    }

    /// How often an entry was read, moved, written or expired: a measure of cost without a clock.
    pub fn operations(&self) -> u64 {
        match &self.content {
            Content::Stateless | Content::Flow(_) => 0,
            Content::Over(over) => over.operations(),
            Content::Windows(windows) => windows.operations(),
        }
    }
}
