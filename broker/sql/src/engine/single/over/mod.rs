//! The state of OVER calls: one history for each key, shared by all frames.

mod engine;
mod evaluate;
mod stored;

use std::collections::BTreeMap;

pub(super) use self::engine::OverEngine;
use self::evaluate::Changed;
use super::rows::Rows;
use crate::engine::changelog::{Changelog, PENDING};
use crate::engine::frames::{Calls, Entry, History, expiry};
use crate::engine::header::Retention;
use crate::engine::keys::{Keys, release_room};
use crate::engine::packed::Packed;
use crate::engine::{Event, Format, Rule};
use crate::plan::Over;

/// Expiry is rounded up to this fraction of the retention, so that many keys share a timer.
const TIMERS_PER_RETENTION: i64 = 256;

/// The parts of a state that change together with its histories.
pub(super) struct Stores<'a> {
    pub log: &'a mut Changelog,
    pub rows: &'a mut Rows,
}

#[derive(Debug)]
pub(super) struct Histories {
    over: Over,
    calls: Calls,
    retention: Retention,
    in_order: bool,
    /// Whether events with one time are ordered by their records instead of by arrival.
    orders_ties: bool,
    /// The latest time of an event that may be missing.
    expired: i64,
    keys: Keys<History>,
    /// By slot.
    changed: BTreeMap<u32, Changed>,
    scratch: Vec<u8>,
    entries: usize,
    heap: usize,
}

impl Histories {
    pub fn new(rule: &Rule, over: &Over) -> Histories {
        Histories {
            over: over.clone(),
            calls: Calls::new(over),
            retention: Retention::of(rule),
            in_order: rule.waits_for_watermark(),
            orders_ties: rule.format() >= Format::V2,
            expired: i64::MIN,
            keys: Keys::default(),
            changed: BTreeMap::new(),
            scratch: Vec::new(),
            entries: 0,
            heap: 0,
        }
    }

    fn insert_event(&mut self, event: &Event, row: u32, stores: &mut Stores) -> (u32, usize) {
        let stored = &event.values[event.values.len() - self.over.stored.len()..];
        let entry = Entry {
            time: event.time,
            rank: 0,
            location: PENDING,
            row,
            values: Packed::from_values(stored, &mut self.scratch),
        };
        self.insert(&event.key, entry, stores)
    }

    /// Returns the key's slot and the entry's position. `trim` must follow.
    fn insert(&mut self, key: &[u8], mut entry: Entry, stores: &mut Stores) -> (u32, usize) {
        let slot = self.keys.slot(key);
        let history = self.keys.get(slot).1;
        let tie = |entry: &Entry| Some(stores.rows.of(entry.time, entry.row)?.origin.order());
        let precedes = |other: &Entry| {
            other.time < entry.time
                || (other.time == entry.time && (!self.orders_ties || tie(other) <= tie(&entry)))
        };
        let position = match history.entries.back().is_none_or(precedes) {
            true => history.entries.len(),
            false => history.entries.partition_point(precedes),
        };
        entry.rank = history.rank_at(position, entry.time);
        stores.log.changed(entry.place(slot));
        self.heap += entry.values.heap_size();
        self.heap -= history.heap_size();
        self.entries += 1;
        history.insert(position, entry, &self.calls.groups, &mut self.calls.work);
        history.renumber(position + 1, slot, stores.log);
        self.heap += history.heap_size();
        (slot, position)
    }

    /// Removes an entry that is not in the changelog yet. `trim` must follow.
    fn remove_new(&mut self, slot: u32, position: usize, log: &mut Changelog) {
        let history = self.keys.get(slot).1;
        self.heap -= history.heap_size();
        let entry = history.remove(position, &self.calls.groups, &mut self.calls.work);
        self.heap += history.heap_size();
        self.heap -= entry.values.heap_size();
        self.entries -= 1;
        // The entries after it take back their ranks.
        let ties = history.entries.range_mut(position..);
        for tie in ties.take_while(|other| other.time == entry.time) {
            tie.set_rank(tie.rank.saturating_sub(1), slot, log);
        }
    }

    /// Entries expire up to this time. An event at the horizon can be placed before others with its time.
    fn expiry_time(&self, rows: &Rows) -> i64 {
        match rows.horizon() {
            i64::MAX => i64::MAX,
            horizon => horizon.saturating_sub(self.orders_ties.into()),
        }
    }

    /// Removes the entries that no event at or after the horizon can read.
    pub fn expire(&mut self, stores: &mut Stores) {
        while let Some((_, slots)) = self.keys.take_due(self.expiry_time(stores.rows)) {
            for slot in slots {
                self.calls.work.operations += 1;
                self.trim(slot, stores);
            }
        }
    }

    /// Removes a key's expired entries and sets its timer.
    fn trim(&mut self, slot: u32, stores: &mut Stores) {
        let now = self.expiry_time(stores.rows);
        let history = self.keys.get(slot).1;
        let mut due = expiry(history, self.retention);
        while due.is_some_and(|(time, _)| time <= now) {
            self.heap -= history.heap_size();
            let entry = history.remove(0, &self.calls.groups, &mut self.calls.work);
            release_room(&mut history.entries);
            self.heap += history.heap_size();
            stores.log.release(entry.location);
            self.heap -= entry.values.heap_size();
            self.entries -= 1;
            self.expired = self.expired.max(entry.time);
            due = expiry(history, self.retention);
        }
        let Some((time, retention)) = due else {
            self.heap -= history.heap_size();
            return self.keys.remove(slot);
        };
        let step = (retention / TIMERS_PER_RETENTION).max(1).ilog2();
        self.keys.schedule(slot, time | ((1 << step) - 1));
    }

    pub fn bytes(&self) -> usize {
        self.heap + self.keys.bytes() + self.scratch.capacity()
    }
}
