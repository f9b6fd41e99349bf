//! Histories in the changelog, and on their way to another state.

use super::{Histories, Stores};
use crate::engine::StateError;
use crate::engine::changelog::{Changelog, PENDING, Place, Store};
use crate::engine::error::narrow;
use crate::engine::event::take_time;
use crate::engine::frames::{Entry, NO_ROW};
use crate::engine::interface::Exporter;
use crate::engine::keys::make_room;
use crate::engine::packed::Packed;
use crate::engine::single::rows::{Rows, Status};
use crate::value::binary::{
    put_bytes, put_signed, put_unsigned, take_byte, take_bytes, take_signed, take_unsigned,
};

/// The first byte of an exported item.
const ENTRY: u8 = 0;
const WAITING_ROW: u8 = 1;

fn encode(key: &[u8], entry: &Entry, out: &mut Vec<u8>) {
    put_bytes(out, key);
    put_signed(out, entry.time);
    put_unsigned(out, entry.rank.into());
    put_bytes(out, &entry.values);
}

impl Histories {
    fn decode<'a>(
        &self,
        input: &mut &'a [u8],
        location: u32,
    ) -> Result<(&'a [u8], Entry), StateError> {
        let key = take_bytes(input)?;
        let entry = Entry {
            time: take_time(input)?,
            rank: narrow(take_unsigned(input)?)?,
            values: Packed::checked(take_bytes(input)?, self.over.stored.len())?,
            location,
            row: NO_ROW,
        };
        Ok((key, entry))
    }

    /// Reads one entry of a segment.
    pub fn load(
        &mut self,
        input: &mut &[u8],
        location: u32,
        log: &mut Changelog,
    ) -> Result<(), StateError> {
        let (key, entry) = self.decode(input, location)?;
        let slot = self.keys.slot(key);
        log.hold(location, entry.place(slot));
        self.calls.work.operations += 1;
        self.heap += entry.values.heap_size();
        self.entries += 1;
        let entries = &mut self.keys.get(slot).1.entries;
        make_room(entries);
        entries.push_back(entry);
        Ok(())
    }

    /// Orders the loaded entries, removes those that were replaced or had expired, and links the others to their rows.
    pub fn loaded(&mut self, stores: &mut Stores) -> Result<(), StateError> {
        for slot in self.keys.slots() {
            let history = self.keys.get(slot).1;
            let mut entries = Vec::from(std::mem::take(&mut history.entries));
            entries.sort_by_key(|entry| (entry.time, entry.rank));
            entries.dedup_by(|newer, older| {
                let replaces = (newer.time, newer.rank) == (older.time, older.rank);
                if replaces {
                    stores.log.release(older.location);
                    self.heap -= older.values.heap_size();
                    self.entries -= 1;
                    std::mem::swap(newer, older);
                }
                replaces
            });
            history.entries = entries.into();
            self.heap += history.heap_size();
            self.trim(slot, stores);
        }
        // Among the entries with one time, those with rows are last, in the order of their rows.
        for id in stores.rows.in_histories() {
            let event = stores.rows.get(id).event();
            let entry = self.keys.find(&event.key).and_then(|slot| {
                let entries = &mut self.keys.get(slot).1.entries;
                let linked = entries.partition_point(|entry| {
                    (entry.time, entry.row != NO_ROW) <= (event.time, false)
                });
                entries.get_mut(linked.checked_sub(1)?)
            });
            match entry {
                Some(entry) if entry.time == event.time => entry.row = id,
                _ => return Err(StateError::damaged("a row has no event")),
            }
        }
        Ok(())
    }

    /// See [`crate::engine::State::export`].
    pub fn export(&mut self, rows: &Rows, send: &mut Exporter) {
        let item = &mut self.scratch;
        for slot in self.keys.slots() {
            let (key, history) = self.keys.get(slot);
            for entry in &history.entries {
                item.clear();
                item.push(ENTRY);
                put_signed(item, self.expired);
                encode(key, entry, item);
                if let Some(row) = rows.of(entry.time, entry.row) {
                    row.encode(item);
                }
                if !send(key, item) {
                    return;
                }
            }
        }
        for row in rows.queued(Status::Waiting) {
            item.clear();
            item.push(WAITING_ROW);
            row.encode(item);
            if !send(&row.event().key, item) {
                return;
            }
        }
    }

    pub fn import(&mut self, mut item: &[u8], stores: &mut Stores) -> Result<(), StateError> {
        let input = &mut item;
        let mismatch = || Err(StateError::damaged("a moved row does not fit its event"));
        if take_byte(input)? == WAITING_ROW {
            let (Status::Waiting, event) = stores.rows.decode(input)? else {
                return mismatch();
            };
            stores.rows.add(&event, Status::Waiting);
            return Ok(());
        }
        self.expired = self.expired.max(take_signed(input)?);
        let (key, mut entry) = self.decode(input, PENDING)?;
        let time = entry.time;
        if !input.is_empty() {
            let (status, event) = stores.rows.decode(input)?;
            if !status.has_entry() || event.time != time || *event.key != *key {
                return mismatch();
            }
            entry.row = stores.rows.add(&event, status);
        }
        let (slot, position) = self.insert(key, entry, stores);
        // A key that was in several partitions has rows that have not read each other's events.
        let entries = &self.keys.get(slot).1.entries;
        let partition = |at: usize| {
            let entry = entries.get(at)?;
            Some(stores.rows.of(entry.time, entry.row)?.origin.partition)
        };
        let previous = position.checked_sub(1).and_then(partition);
        if position + 1 < entries.len() || previous.is_some_and(|p| Some(p) != partition(position))
        {
            self.mark_changed(slot, time, false);
        }
        self.trim(slot, stores);
        Ok(())
    }
}

impl Store for Histories {
    fn places(&mut self) -> Vec<Place> {
        let mut places = Vec::with_capacity(self.entries);
        for slot in self.keys.slots() {
            let entries = self.keys.get(slot).1.entries.iter();
            places.extend(entries.map(|entry| entry.place(slot)));
        }
        // Entries of similar times expire together, and with them their segments.
        places.sort_unstable_by_key(|place| (place.time, place.slot, place.rank));
        places
    }

    fn write(&mut self, place: Place, from: u32, log: &mut Changelog) {
        self.calls.work.operations += 1;
        let (key, history) = self.keys.get(place.slot);
        let order = |entry: &Entry| (entry.time, entry.rank);
        let Ok(position) = (history.entries).binary_search_by_key(&(place.time, place.rank), order)
        else {
            return;
        };
        let entry = &mut history.entries[position];
        if entry.location == from {
            log.release(from);
            entry.location = log.append(place, |out| encode(key, entry, out));
        }
    }
}
