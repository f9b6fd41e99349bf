//! The state of a window aggregation: a list of panes for each key.

use std::collections::VecDeque;
use std::ops::Range;

use super::load_entries;
use super::pane::{Form, Pane, accumulators, merge};
use crate::engine::changelog::{Changelog, Place, Store, StoredSegment};
use crate::engine::header::Header;
use crate::engine::interface::{Commit, Context, Engine, Exporter, Segments};
use crate::engine::keys::{Keys, make_room, release_room};
use crate::engine::output::{Emitter, Subject};
use crate::engine::packed::allocation;
use crate::engine::shape::Shape;
use crate::engine::{Event, Failure, Rule, StateError, Timing};
use crate::expr::aggregate::Accumulator;
use crate::plan::Window;
use crate::value::{DataError, Datum};

type Panes = VecDeque<Pane>;

impl Shape {
    /// The panes that events from `first` to `last` belong to. If there is none, the empty range is
    /// where a new one goes.
    fn touched(self, panes: &Panes, first: i64, last: i64) -> Range<usize> {
        let (first, last) = match self {
            Shape::Hop { slide, .. } => {
                let end = self.closes(first);
                (end.saturating_sub(slide), end - 1)
            }
            Shape::Session { gap } => (first.saturating_sub(gap), last.saturating_add(gap)),
        };
        panes.partition_point(|pane| pane.last.0 < first)
            ..panes.partition_point(|pane| pane.first <= last)
    }
}

#[derive(Debug)]
pub(super) struct Windows {
    window: Window,
    shape: Shape,
    keys: Keys<Panes>,
    scratch: Vec<u8>,
    operations: u64,
    entries: usize,
    heap: usize,
    /// No pane starts before this time. It is made exact when `operations` reaches `recount_at`.
    oldest: i64,
    recount_at: u64,
}

impl Windows {
    pub fn new(window: &Window) -> Windows {
        Windows {
            window: window.clone(),
            shape: Shape::of(window.kind),
            keys: Keys::default(),
            scratch: Vec::new(),
            operations: 0,
            entries: 0,
            heap: 0,
            oldest: i64::MAX,
            recount_at: 0,
        }
    }

    /// Adds an event to its open windows, and returns whether all of them are open. If the event is
    /// behind the watermark, `settle` must have been called with it.
    fn process(&mut self, event: &Event, watermark: i64, log: &mut Changelog) -> bool {
        self.operations += 1;
        let (shape, time) = (self.shape, event.time);
        if time < watermark && shape.expires(time) <= watermark {
            // It can still extend an open session.
            let slot = self.keys.find(&event.key);
            if slot.is_none_or(|slot| shape.touched(self.keys.get(slot).1, time, time).is_empty()) {
                return false;
            }
        }
        let slot = self.keys.slot(&event.key);
        let range = (self.shape).touched(self.keys.get(slot).1, event.time, event.time);
        if range.is_empty() {
            let pane = Pane::new(&self.window, event.time, event.origin);
            log.changed(pane.place(slot));
            self.insert(slot, range.start, pane);
        }
        // An event can close the gap between two sessions.
        let next = (range.len() > 1).then(|| self.remove(slot, range.start + 1));
        let pane = &mut self.keys.get(slot).1[range.start];
        self.heap -= pane.heap_size();
        pane.touch(slot, log);
        if let Some(next) = next {
            pane.absorb(next, log);
        }
        let at = (event.time, event.origin);
        pane.add(&self.window, at, &event.values, &mut self.scratch);
        self.heap += pane.heap_size();
        self.oldest = self.oldest.min(time);
        let last = pane.last.0;
        self.keys.schedule(slot, shape.closes_next(last, watermark));
        time >= watermark || shape.closes(last) > watermark
    }

    /// Reads a pane, and finds its key's slot and the panes that it overlaps.
    fn decode(&mut self, input: &mut &[u8]) -> Result<(Form, u32, Range<usize>, Pane), StateError> {
        let (form, key, pane) = Pane::decode(&self.window, input)?;
        let (shape, first, last) = (self.shape, pane.first, pane.last.0);
        if first > last || matches!(shape, Shape::Hop { .. } if last >= shape.closes(first)) {
            return Err(StateError::damaged("a window has invalid bounds"));
        }
        let slot = self.keys.slot(key);
        let range = shape.touched(self.keys.get(slot).1, first, last);
        Ok((form, slot, range, pane))
    }

    fn insert(&mut self, slot: u32, position: usize, pane: Pane) {
        let panes = self.keys.get(slot).1;
        self.heap -= allocation::<Pane>(panes.capacity());
        make_room(panes);
        self.heap += allocation::<Pane>(panes.capacity()) + pane.heap_size();
        self.entries += 1;
        self.oldest = self.oldest.min(pane.first);
        panes.insert(position, pane);
    }

    fn remove(&mut self, slot: u32, position: usize) -> Pane {
        let panes = self.keys.get(slot).1;
        let pane = panes.remove(position).expect("the pane exists");
        self.heap -= allocation::<Pane>(panes.capacity()) + pane.heap_size();
        release_room(panes);
        self.heap += allocation::<Pane>(panes.capacity());
        self.entries -= 1;
        pane
    }

    /// Emits the window of a key that closes at the deadline. A session may have grown beyond it.
    fn emit(&mut self, slot: u32, deadline: i64, emitter: &mut Emitter) -> Result<(), Failure> {
        let (shape, window) = (self.shape, &self.window);
        let (group, panes) = self.keys.get(slot);
        let count = panes.partition_point(|pane| shape.closes(pane.last.0) <= deadline);
        let Some(latest) = panes.range(..count).next_back() else {
            return Ok(());
        };
        let (start, end) = match shape {
            Shape::Hop { size, .. } => (deadline.saturating_sub(size), deadline),
            Shape::Session { .. } => (latest.first, deadline - 1),
        };
        let merged = (count > 1).then(|| {
            let mut merged = accumulators(window);
            for pane in panes.range(..count) {
                merge(&mut merged, &pane.accumulators);
            }
            merged
        });
        self.operations += count as u64;
        let mut row = vec![Datum::Timestamp(start), Datum::Timestamp(end)];
        row.extend(latest.key.values());
        let origin = latest.last.1;
        let subject = Subject {
            group,
            window: Some((start, end)),
            time: end - 1,
            origin,
        };
        push_results(
            window,
            merged.as_ref().unwrap_or(&latest.accumulators),
            &mut row,
        )
        .and_then(|()| emitter.emit(row, subject).map(drop))
        .map_err(|error| Failure {
            origin,
            error: error.within(format_args!(
                "the window ending at {}",
                Datum::Timestamp(end)
            )),
        })
    }

    /// Removes a key's panes whose windows are all closed, and sets its timer to its next window.
    fn trim(&mut self, slot: u32, watermark: i64, log: &mut Changelog) {
        let shape = self.shape;
        while let Some(pane) = self.keys.get(slot).1.front() {
            if shape.expires(pane.last.0) > watermark {
                let next = shape.closes_next(pane.last.0, watermark);
                return self.keys.schedule(slot, next);
            }
            self.remove(slot, 0).release(log);
        }
        self.keys.remove(slot);
    }

    /// Reads one entry of a segment. It replaces or extends the earlier versions of its pane.
    fn load_pane(
        &mut self,
        input: &mut &[u8],
        location: u32,
        log: &mut Changelog,
    ) -> Result<(), StateError> {
        self.operations += 1;
        let before = input.len();
        let (form, slot, range, mut pane) = self.decode(input)?;
        log.hold(location, pane.place(slot));
        if form != Form::Delta {
            for _ in range.clone() {
                self.remove(slot, range.start).release(log);
            }
        } else if !range.is_empty() {
            // An event behind the watermark can have extended the session to one that had closed.
            for _ in 1..range.len() {
                self.remove(slot, range.start).release(log);
            }
            let delta = std::mem::replace(&mut pane, self.remove(slot, range.start));
            pane.apply(delta)?;
        } else {
            return Err(StateError::damaged("a window's delta has no snapshot"));
        }
        pane.stored(&self.window, form, location, before - input.len());
        self.insert(slot, range.start, pane);
        Ok(())
    }
}

impl Engine for Windows {
    fn add(&mut self, event: Event, _: Timing, context: &mut Context) -> Result<bool, DataError> {
        Ok(self.process(&event, context.watermark, context.log))
    }

    /// Emits the windows that the watermark closes, ordered by their end and then by key.
    fn settle(&mut self, context: &mut Context) {
        while let Some((deadline, mut slots)) = self.keys.take_due(context.watermark) {
            self.keys.sort(&mut slots);
            for slot in slots {
                self.operations += 1;
                if context.emitter.output.is_some() {
                    let emitted = self.emit(slot, deadline, &mut context.emitter);
                    context.failures.extend(emitted.err());
                }
                self.trim(slot, deadline, context.log);
            }
        }
    }

    fn reset(&mut self, _: &Rule, _: bool) {
        *self = Windows::new(&self.window);
    }

    fn take_changes(&mut self, log: &mut Changelog) -> Option<Commit> {
        Some(Commit::from(log.take(self)))
    }

    fn load(
        &mut self,
        _: &Header,
        watermark: i64,
        entries: &mut Segments,
        rows: Vec<StoredSegment>,
        log: &mut Changelog,
    ) -> Result<(), StateError> {
        if !rows.is_empty() {
            return Err(StateError::damaged("a window's changelog has rows of OVER"));
        }
        load_entries(entries, log, |input, location, log| {
            self.load_pane(input, location, log)
        })?;
        // This removes the panes whose windows were already emitted.
        for slot in self.keys.slots() {
            self.trim(slot, watermark, log);
        }
        Ok(())
    }

    fn export(&mut self, send: &mut Exporter) {
        for slot in self.keys.slots() {
            let (key, panes) = self.keys.get(slot);
            for pane in panes {
                self.scratch.clear();
                pane.encode(Form::Small, key, &pane.accumulators, &mut self.scratch);
                if !send(key, &self.scratch) {
                    return;
                }
            }
        }
    }

    fn import(
        &mut self,
        mut item: &[u8],
        watermark: i64,
        log: &mut Changelog,
    ) -> Result<(), StateError> {
        let (_, slot, range, mut pane) = self.decode(&mut item)?;
        for _ in range.clone() {
            pane.absorb(self.remove(slot, range.start), log);
        }
        log.changed(pane.place(slot));
        self.insert(slot, range.start, pane);
        self.trim(slot, watermark, log);
        Ok(())
    }

    fn has_pending_output(&self) -> bool {
        self.keys.len() > 0
    }

    fn sessions_since(&mut self) -> i64 {
        if self.entries == 0 || matches!(self.shape, Shape::Hop { .. }) {
            return i64::MAX;
        }
        if self.operations >= self.recount_at {
            let slots = self.keys.slots();
            self.recount_at = self.operations + slots.len() as u64;
            let firsts = slots.filter_map(|slot| Some(self.keys.get(slot).1.front()?.first));
            self.oldest = firsts.fold(i64::MAX, i64::min);
        }
        self.oldest
    }

    fn bytes(&self) -> usize {
        self.heap + self.keys.bytes() + self.scratch.capacity()
    }

    fn keys(&self) -> usize {
        self.keys.len()
    }

    fn entries(&self) -> usize {
        self.entries
    }

    fn operations(&self) -> u64 {
        self.operations
    }
}

fn push_results(
    window: &Window,
    accumulators: &[Accumulator],
    row: &mut Vec<Datum>,
) -> Result<(), DataError> {
    for (call, accumulator) in window.aggregates.iter().zip(accumulators) {
        row.push(call.aggregate.result(accumulator)?);
    }
    Ok(())
}

impl Store for Windows {
    fn places(&mut self) -> Vec<Place> {
        let mut places = Vec::with_capacity(self.entries);
        for slot in self.keys.slots() {
            places.extend(self.keys.get(slot).1.iter().map(|pane| pane.place(slot)));
        }
        places
    }

    fn write(&mut self, place: Place, from: u32, log: &mut Changelog) {
        self.operations += 1;
        let (key, panes) = self.keys.get(place.slot);
        let position = panes.partition_point(|pane| pane.last.0 < place.time);
        if let Some(pane) = panes.get_mut(position)
            && pane.location == from
        {
            self.heap -= pane.heap_size();
            pane.write(&self.window, key, place.slot, log);
            self.heap += pane.heap_size();
        }
    }
}
