//! The state of one partition.

use std::collections::BTreeMap;

use super::changelog::{Changelog, StoredSegment};
use super::header::{Header, RecordKey, Retention};
use super::output::{Emitter, Subject};
use super::over::Histories;
use super::windows::Windows;
use super::{Change, Event, Failure, Lookups, Output, Rule, StateError};
use crate::plan::Stage;
use crate::value::{DataError, Datum};

#[derive(Debug)]
enum Content {
    Stateless,
    Over(Histories),
    Windows(Windows),
}

impl Content {
    fn new(rule: &Rule) -> Content {
        match &rule.plan().stage {
            None => Content::Stateless,
            Some(Stage::Over(over)) => Content::Over(Histories::new(rule, over)),
            Some(Stage::Window(window)) => Content::Windows(Windows::new(window)),
        }
    }
}

/// Runs a rule's stage, and the steps after it, for the keys of one partition.
///
/// The rows do not depend on how often `advance` and `take_changes` are called, nor on restores.
#[derive(Debug)]
pub struct State {
    rule: Rule,
    content: Content,
    log: Changelog,
    upstreams: BTreeMap<i32, i64>,
    watermark: i64,
    /// The header that is in the changelog.
    header: Vec<u8>,
    silent: bool,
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
        }
    }

    /// Processes an event. After an error the state is as it was before, unless the rule skips bad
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
        let emitter = &mut Emitter {
            rule: &self.rule,
            lookups,
            output: (!self.silent).then_some(output),
        };
        match &mut self.content {
            Content::Stateless => {
                let subject = Subject {
                    group: &[],
                    window: None,
                    time: event.time,
                    origin: event.origin,
                };
                emitter.emit(event.values, subject)
            }
            Content::Over(over) => over.process(event, self.watermark, &mut self.log, emitter),
            Content::Windows(windows) => {
                windows.process(&event, &mut self.log);
                Ok(())
            }
        }
    }

    /// Takes the watermark of an upstream partition, after the events that preceded it. The state's
    /// watermark is the least of them; it closes windows and expires events. A watermark that goes
    /// back, or that is of another partition, is ignored.
    pub fn advance(
        &mut self,
        upstream: i32,
        watermark: i64,
        lookups: &Lookups,
        output: &mut Vec<Output>,
    ) -> Vec<Failure> {
        let Some(known) = self.upstreams.get_mut(&upstream) else {
            return Vec::new();
        };
        let previous = std::mem::replace(known, watermark.max(*known));
        if previous > self.watermark || watermark <= previous {
            return Vec::new();
        }
        self.update(lookups, output)
    }

    /// Closes every window, at the end of a finite input.
    pub fn finish(&mut self, lookups: &Lookups, output: &mut Vec<Output>) -> Vec<Failure> {
        self.upstreams
            .values_mut()
            .for_each(|known| *known = i64::MAX);
        self.update(lookups, output)
    }

    fn least_watermark(&self) -> i64 {
        self.upstreams.values().copied().min().unwrap_or(i64::MAX)
    }

    fn update(&mut self, lookups: &Lookups, output: &mut Vec<Output>) -> Vec<Failure> {
        self.watermark = self.least_watermark();
        match &mut self.content {
            Content::Stateless => {}
            Content::Over(over) => over.expire(self.watermark, &mut self.log),
            Content::Windows(windows) => {
                let emitter = &mut Emitter {
                    rule: &self.rule,
                    lookups,
                    output: (!self.silent).then_some(output),
                };
                return windows.close(self.watermark, &mut self.log, emitter);
            }
        }
        Vec::new()
    }

    /// While this is set, the state changes as usual and emits nothing.
    pub fn set_silent(&mut self, silent: bool) {
        self.silent = silent;
    }

    /// The changelog records since the last call. They must be written atomically and in order.
    pub fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = match &mut self.content {
            Content::Stateless => return Vec::new(),
            Content::Over(over) => self.log.take(over),
            Content::Windows(windows) => self.log.take(windows),
        };
        let header = Header {
            state_id: self.rule.plan().state_id.clone().into_bytes(),
            retention: Retention::of(&self.rule),
            records: self.log.records(),
            upstreams: self.upstreams.clone(),
        };
        let header = header.encode();
        if header != self.header {
            self.header.clone_from(&header);
            changes.push(Change {
                key: RecordKey::Header.encode(),
                value: Some(header),
            });
        }
        changes
    }

    /// Forgets all events and watermarks. The next `take_changes` deletes their records.
    pub fn discard(&mut self) {
        self.content = Content::new(&self.rule);
        self.log.clear();
        self.upstreams
            .values_mut()
            .for_each(|known| *known = i64::MIN);
        self.watermark = i64::MIN;
    }

    pub fn watermark(&self) -> i64 {
        self.watermark
    }

    /// The memory that the state takes.
    pub fn bytes(&self) -> usize {
        match &self.content {
            Content::Stateless => 0,
            Content::Over(over) => over.bytes() + self.log.bytes(),
            Content::Windows(windows) => windows.bytes() + self.log.bytes(),
        }
    }

    pub fn keys(&self) -> usize {
        match &self.content {
            Content::Stateless => 0,
            Content::Over(over) => over.keys(),
            Content::Windows(windows) => windows.keys(),
        }
    }

    /// The number of stored events or panes.
    pub fn entries(&self) -> usize {
        match &self.content {
            Content::Stateless => 0,
            Content::Over(over) => over.entries(),
            Content::Windows(windows) => windows.entries(),
        }
    }

    /// How often an entry was read, moved, written or expired: a measure of cost without a clock.
    pub fn operations(&self) -> u64 {
        match &self.content {
            Content::Stateless => 0,
            Content::Over(over) => over.operations(),
            Content::Windows(windows) => windows.operations(),
        }
    }

    /// Schedules the deletion of a record that is of no use to this rule.
    pub(super) fn delete_record(&mut self, id: u64, part: u32) {
        self.log.delete_record(id, part);
    }

    /// Fills an empty state from segments, oldest first.
    pub(super) fn load(
        &mut self,
        header: Header,
        segments: impl Iterator<Item = Result<StoredSegment, StateError>>,
    ) -> Result<(), StateError> {
        self.header = header.encode();
        self.upstreams = header.upstreams;
        self.watermark = self.least_watermark();
        self.log = Changelog::resumed();
        let log = &mut self.log;
        for segment in segments {
            let StoredSegment { id, parts, bytes } = segment?;
            let location = log.adopt(id, parts);
            let input = &mut bytes.as_slice();
            loop {
                match &mut self.content {
                    Content::Stateless => return Err(StateError::OtherRule),
                    Content::Over(over) => over.load(input, location, log)?,
                    Content::Windows(windows) => windows.load(input, location, log)?,
                }
                if input.is_empty() {
                    break;
                }
            }
            log.seal(location);
        }
        match &mut self.content {
            Content::Stateless => {}
            Content::Over(over) => over.loaded(self.watermark, log)?,
            Content::Windows(windows) => windows.loaded(self.watermark, log),
        }
        Ok(())
    }
}
