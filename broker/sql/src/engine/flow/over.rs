//! OVER calls, evaluated in time order.

use super::item::{Item, Out, take_count};
use super::keyed::{Logic, lazy_timer};
use crate::engine::StateError;
use crate::engine::changelog::PENDING;
use crate::engine::frames::{Calls, Entry, History, NO_ROW, expiry};
use crate::engine::header::Retention;
use crate::engine::keys::release_room;
use crate::engine::packed::Packed;
use crate::plan::flow::Frames;
use crate::value::binary::{put_bytes, put_signed, put_unsigned, take_bytes, take_signed};
use crate::value::{DataError, Row};

#[derive(Debug)]
pub(super) struct Over {
    plan: Frames,
    /// The position of a row's first stored value.
    first: usize,
    calls: Calls,
    retention: Retention,
    scratch: Vec<u8>,
}

#[derive(Debug, Default)]
pub(super) struct Events {
    history: History,
    /// The memory of the entries' values.
    heap: usize,
}

impl Over {
    pub fn new(plan: &Frames, keys: usize) -> Over {
        Over {
            plan: plan.clone(),
            first: 1 + keys,
            calls: Calls::new(&plan.over),
            retention: Retention {
                range: plan.history.millis,
                rows: plan.history.rows,
                ttl: plan.ttl,
            },
            scratch: Vec::new(),
        }
    }

    fn push(&mut self, events: &mut Events, time: i64, values: Packed) {
        events.heap += values.heap_size();
        let entry = Entry {
            time,
            rank: 0,
            location: PENDING,
            row: NO_ROW,
            values,
        };
        let (history, calls) = (&mut events.history, &mut self.calls);
        history.insert(history.entries.len(), entry, &calls.groups, &mut calls.work);
    }

    fn answer(
        &mut self,
        history: &mut History,
        position: usize,
        mut row: Row,
    ) -> Result<Row, DataError> {
        let ttl = self.plan.ttl;
        self.calls.answer(history, position, ttl, true, &mut row)?;
        for (gather, index, frame) in &self.plan.gathers {
            let entries = history
                .entries
                .range(history.frame(position, *frame, ttl, true))
                .inspect(|_| self.calls.work.operations += 1);
            row.push(gather.result(
                entries.map(|entry| entry.values.values().nth(*index).unwrap_or_default()),
            )?);
        }
        Ok(row)
    }
}

impl Logic for Over {
    type Value = Events;

    fn add(&mut self, events: &mut Events, items: &mut [Item], _: i64, out: &mut Out) -> bool {
        let first = events.history.entries.len();
        for item in &*items {
            let stored = &item.row[self.first..][..self.plan.over.stored.len()];
            let values = Packed::from_values(stored, &mut self.scratch);
            self.push(events, item.time, values);
        }
        for (position, item) in (first..).zip(items) {
            let row = self.answer(&mut events.history, position, std::mem::take(&mut item.row));
            out.push(item.tag, item.time, row);
        }
        true
    }

    fn expire(&mut self, events: &mut Events, clock: i64, _: &mut Out) {
        let history = &mut events.history;
        while expiry(history, self.retention).is_some_and(|(time, _)| time <= clock) {
            events.heap -= history
                .remove(0, &self.calls.groups, &mut self.calls.work)
                .values
                .heap_size();
            release_room(&mut history.entries);
        }
    }

    fn timer(&self, events: &Events) -> Option<i64> {
        let (time, retention) = expiry(&events.history, self.retention)?;
        lazy_timer(time, retention)
    }

    fn is_empty(events: &Events) -> bool {
        events.history.entries.is_empty()
    }

    fn heap_size(events: &Events) -> usize {
        events.heap + events.history.heap_size()
    }

    fn entries(events: &Events) -> usize {
        events.history.entries.len()
    }

    fn operations(&self) -> u64 {
        self.calls.work.operations
    }

    fn encode(&self, events: &Events, out: &mut Vec<u8>) {
        put_unsigned(out, events.history.entries.len() as u64);
        for entry in &events.history.entries {
            put_signed(out, entry.time);
            put_bytes(out, &entry.values);
        }
    }

    fn decode(&mut self, input: &mut &[u8]) -> Result<Events, StateError> {
        let mut events = Events::default();
        for _ in 0..take_count(input)? {
            let time = take_signed(input)?;
            let values = Packed::checked(take_bytes(input)?, self.plan.over.stored.len())?;
            self.push(&mut events, time, values);
        }
        Ok(events)
    }
}
