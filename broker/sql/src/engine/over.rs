//! The state of OVER calls: one history for each key, shared by all frames.

use super::changelog::{Changelog, PENDING, Place, Store};
use super::error::narrow;
use super::event::take_time;
use super::frames::{Entry, Group, History, Work};
use super::header::Retention;
use super::keys::{Keys, make_room, release_room};
use super::output::{Emitter, Subject};
use super::packed::Packed;
use super::{Event, Rule, StateError};
use crate::plan::{Frame, Over, OverCall};
use crate::value::binary::{put_bytes, put_signed, put_unsigned, take_bytes, take_unsigned};
use crate::value::{DataError, Datum, Row};

/// Expiry is rounded up to this fraction of the retention, so that many keys share a timer.
const TIMERS_PER_RETENTION: i64 = 256;

#[derive(Debug)]
pub(super) struct Histories {
    over: Over,
    groups: Vec<Group>,
    retention: Retention,
    keys: Keys<History>,
    work: Work,
    scratch: Vec<u8>,
    results: Row,
    entries: usize,
    heap: usize,
}

impl Histories {
    pub fn new(rule: &Rule, over: &Over) -> Histories {
        Histories {
            over: over.clone(),
            groups: Group::all(over),
            retention: Retention::of(rule),
            keys: Keys::default(),
            work: Work::default(),
            scratch: Vec::new(),
            results: vec![Datum::Null; over.calls.len()],
            entries: 0,
            heap: 0,
        }
    }

    /// Answers an event and keeps it. See [`super::State::process`] for errors.
    pub fn process(
        &mut self,
        event: Event,
        watermark: i64,
        log: &mut Changelog,
        emitter: &mut Emitter,
    ) -> Result<(), DataError> {
        let (mut row, time) = (event.values, event.time);
        let width = row.len() - self.over.stored.len();
        let entry = Entry {
            time,
            rank: 0,
            location: PENDING,
            values: Packed::from_values(&row[width..], &mut self.scratch),
        };
        row.truncate(width);
        let slot = self.keys.slot(&event.key);
        let history = self.keys.get(slot).1;
        self.heap -= history.heap_size();
        let position = history.insert(entry, &self.groups, &mut self.work);
        let subject = Subject {
            group: &event.key,
            window: None,
            time,
            origin: event.origin,
        };
        let answered = self.answer(slot, position, &mut row);
        // An earlier event can be why a row fails, as in `x / LAG(x)`. Only a kept event displaces it.
        let may_keep = answered.is_ok() && emitter.rule.settings().skips_bad_records;
        let result = answered.and_then(|()| emitter.emit(row, subject));
        let history = self.keys.get(slot).1;
        let spoils = |group: &Group| group.is_spoiled_by(&history.entries[position]);
        let is_kept = result.is_ok() || (may_keep && !self.groups.iter().any(spoils));
        if is_kept {
            let Entry { rank, values, .. } = &history.entries[position];
            log.changed(Place {
                slot,
                time,
                rank: *rank,
            });
            self.heap += values.heap_size();
            self.entries += 1;
        } else {
            history.remove(position, &self.groups, &mut self.work);
        }
        // The oldest entry of an active key expires here, while the key is in the CPU's cache.
        self.trim(slot, watermark, log);
        result
    }

    /// Appends the results of the calls to the row of the entry at `position`.
    fn answer(&mut self, slot: u32, position: usize, row: &mut Row) -> Result<(), DataError> {
        let history = self.keys.get(slot).1;
        let ttl = self.retention.ttl;
        for (index, group) in self.groups.iter().enumerate() {
            let range = history.frame(position, group.frame, ttl);
            history.aggregate(
                &self.groups,
                index,
                range,
                &mut self.results,
                &mut self.work,
            )?;
        }
        row.reserve(self.results.len());
        for (call, result) in self.over.calls.iter().zip(&mut self.results) {
            let value = match call {
                OverCall::Aggregate { call, frame } => match call.argument {
                    Some(_) => std::mem::take(result),
                    None => Datum::Integer(history.frame(position, *frame, ttl).len() as i64),
                },
                OverCall::Lag {
                    value,
                    offset,
                    default,
                } => {
                    let frame = Frame::Rows {
                        start: *offset,
                        end: *offset,
                    };
                    match (history.frame(position, frame, ttl).next(), default) {
                        (Some(earlier), _) => {
                            let mut values = history.entries[earlier].values.values();
                            values.nth(*value).unwrap_or_default()
                        }
                        (None, Some(default)) => default.eval(row)?,
                        (None, None) => Datum::Null,
                    }
                }
            };
            row.push(value);
        }
        Ok(())
    }

    /// Removes the entries that no event at or after the watermark can read.
    pub fn expire(&mut self, watermark: i64, log: &mut Changelog) {
        while let Some((_, slots)) = self.keys.take_due(watermark) {
            for slot in slots {
                self.work.operations += 1;
                self.heap -= self.keys.get(slot).1.heap_size();
                self.trim(slot, watermark, log);
            }
        }
    }

    /// Removes a key's expired entries, sets its timer, and adds its memory to `heap` again.
    fn trim(&mut self, slot: u32, watermark: i64, log: &mut Changelog) {
        let history = self.keys.get(slot).1;
        let mut due = expiry(history, self.retention);
        while due.is_some_and(|(time, _)| time <= watermark) {
            let entry = history.remove(0, &self.groups, &mut self.work);
            log.release(entry.location);
            self.heap -= entry.values.heap_size();
            self.entries -= 1;
            due = expiry(history, self.retention);
        }
        let Some((time, retention)) = due else {
            return self.keys.remove(slot);
        };
        release_room(&mut history.entries);
        self.heap += history.heap_size();
        let step = (retention / TIMERS_PER_RETENTION).max(1).ilog2();
        self.keys.schedule(slot, time | ((1 << step) - 1));
    }

    /// Reads one entry of a segment.
    pub fn load(
        &mut self,
        input: &mut &[u8],
        location: u32,
        log: &mut Changelog,
    ) -> Result<(), StateError> {
        let key = take_bytes(input)?;
        let time = take_time(input)?;
        let rank = narrow(take_unsigned(input)?)?;
        let values = Packed::checked(take_bytes(input)?, self.over.stored.len())?;
        let slot = self.keys.slot(key);
        log.hold(location, Place { slot, time, rank });
        self.work.operations += 1;
        self.heap += values.heap_size();
        self.entries += 1;
        let entries = &mut self.keys.get(slot).1.entries;
        make_room(entries);
        entries.push_back(Entry {
            time,
            rank,
            location,
            values,
        });
        Ok(())
    }

    /// Orders the loaded entries, and removes those that had expired in their segments.
    pub fn loaded(&mut self, watermark: i64, log: &mut Changelog) -> Result<(), StateError> {
        for slot in self.keys.slots() {
            let entries = self.keys.get(slot).1.entries.make_contiguous();
            entries.sort_unstable_by_key(|entry| (entry.time, entry.rank));
            if !entries.is_sorted_by(|a, b| (a.time, a.rank) < (b.time, b.rank)) {
                return Err(StateError::damaged("the changelog has an event twice"));
            }
            self.trim(slot, watermark, log);
        }
        Ok(())
    }

    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    pub fn entries(&self) -> usize {
        self.entries
    }

    pub fn operations(&self) -> u64 {
        self.work.operations
    }

    pub fn bytes(&self) -> usize {
        self.heap + self.keys.bytes() + self.scratch.capacity()
    }
}

/// The watermark at which a key's oldest entry expires, and the retention that decides it.
fn expiry(history: &History, retention: Retention) -> Option<(i64, i64)> {
    let oldest = history.entries.front()?.time;
    let after = |millis: i64| (oldest.saturating_add(millis).saturating_add(1), millis);
    let by_range = after(retention.range);
    if retention.rows == 0 {
        return Some(by_range);
    }
    // An event at or after the watermark is placed after every entry up to the watermark.
    let index = usize::try_from(retention.rows).unwrap_or(usize::MAX);
    let by_rows = match history.entries.get(index) {
        Some(successor) => after(retention.ttl).min((successor.time, retention.range)),
        None => after(retention.ttl),
    };
    Some(by_range.max(by_rows))
}

impl Store for Histories {
    fn places(&mut self) -> Vec<Place> {
        let mut places = Vec::with_capacity(self.entries);
        for slot in self.keys.slots() {
            let entries = self.keys.get(slot).1.entries.iter();
            places.extend(entries.map(|&Entry { time, rank, .. }| Place { slot, time, rank }));
        }
        // Entries of similar times expire together, and with them their segments.
        places.sort_unstable_by_key(|place| (place.time, place.slot, place.rank));
        places
    }

    fn write(&mut self, place: Place, from: u32, log: &mut Changelog) {
        self.work.operations += 1;
        let (key, history) = self.keys.get(place.slot);
        let order = |entry: &Entry| (entry.time, entry.rank);
        let Ok(position) = (history.entries).binary_search_by_key(&(place.time, place.rank), order)
        else {
            return;
        };
        let entry = &mut history.entries[position];
        if entry.location == from {
            log.release(from);
            entry.location = log.append(place, |out| {
                put_bytes(out, key);
                put_signed(out, entry.time);
                put_unsigned(out, entry.rank.into());
                put_bytes(out, &entry.values);
            });
        }
    }
}
