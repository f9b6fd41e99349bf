//! Runs an operator's logic for each key, with timers, and records what changes.

use std::fmt::Debug;

use super::item::{Item, Out, take_count};
use crate::engine::StateError;
use crate::engine::keys::Keys;
use crate::engine::packed::Packed;
use crate::value::binary::{
    put_bytes, put_signed, put_unsigned, take_byte, take_bytes, take_signed,
};

/// The kinds of journal entries.
const KEY: u8 = 0;
const ROWS: u8 = 1;

/// Expiry is rounded up to this fraction of the retention, so that many keys share a timer.
const TIMERS_PER_RETENTION: i64 = 256;

/// A timer that only frees memory. `None` if it is never due.
pub(super) fn lazy_timer(time: i64, retention: i64) -> Option<i64> {
    let step = (retention / TIMERS_PER_RETENTION).max(1).ilog2();
    (time != i64::MAX).then_some(time | ((1 << step) - 1))
}

fn begin_entry(operator: usize, kind: u8, key: &[u8], journal: &mut Vec<u8>) {
    put_unsigned(journal, operator as u64);
    journal.push(kind);
    put_bytes(journal, key);
}

/// What an operator does for one key. The *clock* is the time before which it has had all rows.
///
/// The value must depend only on the rows and clocks, because a restore repeats the calls.
pub(super) trait Logic: Debug + Send + Sync {
    type Value: Debug + Default + Send + Sync;

    /// Takes rows that have one time. `expire` has been called with the clock. Returns `false` if they are late.
    fn add(
        &mut self,
        value: &mut Self::Value,
        items: &mut [Item],
        clock: i64,
        out: &mut Out,
    ) -> bool;

    fn expire(&mut self, _: &mut Self::Value, _clock: i64, _: &mut Out) {}

    /// The clock at which `expire` has work.
    fn timer(&self, _: &Self::Value) -> Option<i64> {
        None
    }

    /// Whether `expire` can give rows.
    fn is_pending(&self, _: &Self::Value) -> bool {
        false
    }

    /// Whether `add` can use a row behind the clock. It must not give rows then.
    fn takes_late(&self, _: &Item) -> bool {
        false
    }

    /// The start of an open session, or of a chain of repeats or matches. The value depends on the rows since then.
    fn session_start(&self, _: &Self::Value) -> Option<i64> {
        None
    }

    fn is_empty(value: &Self::Value) -> bool;

    fn heap_size(value: &Self::Value) -> usize;

    /// The number of rows, panes or partial matches in the value. It takes constant time, and is 0 for an empty one.
    fn entries(value: &Self::Value) -> usize;

    /// How often it has read or moved an entry, for all keys.
    fn operations(&self) -> u64 {
        0
    }

    fn encode(&self, value: &Self::Value, out: &mut Vec<u8>);

    fn decode(&mut self, input: &mut &[u8]) -> Result<Self::Value, StateError>;
}

/// A [`Keyed`] of any logic.
pub(super) trait Operator: Debug + Send + Sync {
    /// Takes rows that have one time, and appends their effect to the journal. Returns `false` if one is late.
    fn run(
        &mut self,
        items: &mut [Item],
        clock: i64,
        out: &mut Out,
        journal: Option<&mut Vec<u8>>,
    ) -> bool;

    /// Whether a row behind the clock can still have an effect.
    fn takes_late(&self, item: &Item) -> bool;

    /// Runs the timers up to the clock.
    fn fire(&mut self, clock: i64, out: &mut Out);

    /// Appends the key in a slot to the journal. Returns `false` beyond the last slot.
    fn save(&mut self, slot: u32, journal: &mut Vec<u8>) -> bool;

    /// Reads a journal entry after its operator's number. `widths` are those of its rows.
    fn load(&mut self, input: &mut &[u8], widths: &[usize]) -> Result<(), StateError>;

    fn loaded(&mut self, clock: i64);

    fn sessions_since(&mut self) -> i64;

    fn keys(&self) -> usize;

    fn entries(&self) -> usize;

    fn operations(&self) -> u64;

    fn is_pending(&self) -> bool;

    fn bytes(&self) -> usize;
}

#[derive(Debug)]
pub(super) struct Keyed<L: Logic> {
    logic: L,
    /// The operator's index, and the number of its key values.
    number: usize,
    width: usize,
    keys: Keys<L::Value>,
    scratch: Vec<u8>,
    heap: usize,
    entries: usize,
    /// The rows taken, the keys visited and the entries saved. The logic counts its own work.
    operations: u64,
    pending: usize,
    /// No session starts before this time. It is made exact after as many updates as there are keys.
    oldest: i64,
    updates: usize,
}

impl<L: Logic + 'static> Keyed<L> {
    pub fn boxed(logic: L, number: usize, width: usize) -> Box<dyn Operator> {
        Box::new(Keyed {
            logic,
            number,
            width,
            keys: Keys::default(),
            scratch: Vec::new(),
            heap: 0,
            entries: 0,
            operations: 0,
            pending: 0,
            oldest: i64::MAX,
            updates: 0,
        })
    }
}

impl<L: Logic> Keyed<L> {
    fn update<R>(&mut self, slot: u32, change: impl FnOnce(&mut L, &mut L::Value) -> R) -> R {
        let (logic, value) = (&mut self.logic, self.keys.get(slot).1);
        self.heap -= L::heap_size(value);
        self.entries -= L::entries(value);
        self.pending -= usize::from(logic.is_pending(value));
        let result = change(logic, value);
        self.heap += L::heap_size(value);
        self.entries += L::entries(value);
        self.pending += usize::from(logic.is_pending(value));
        self.oldest = logic
            .session_start(value)
            .map_or(self.oldest, |start| start.min(self.oldest));
        self.updates += 1;
        self.operations += 1;
        result
    }

    /// Removes an empty key, or sets its timer.
    fn rest(&mut self, slot: u32, clock: i64) {
        let value = self.keys.get(slot).1;
        if L::is_empty(value) {
            self.heap -= L::heap_size(value);
            self.keys.remove(slot);
        } else if let Some(time) = self.logic.timer(value).filter(|_| clock != i64::MAX) {
            self.keys.schedule(slot, time.max(clock + 1));
        }
    }

    fn key_of(&mut self, item: &Item) -> Packed {
        self.scratch.clear();
        item.row[1..=self.width]
            .iter()
            .for_each(|value| value.write_key(&mut self.scratch));
        Packed::new(&self.scratch)
    }

    fn run_key(
        &mut self,
        key: &[u8],
        items: &mut [Item],
        clock: i64,
        out: &mut Out,
        journal: Option<&mut Vec<u8>>,
    ) -> bool {
        let Some(slot) = self.keys.find(key) else {
            let mut fresh = L::Value::default();
            let is_on_time = self.logic.add(&mut fresh, items, clock, out);
            if !L::is_empty(&fresh) {
                let slot = self.keys.slot(key);
                self.update(slot, |_, value| *value = fresh);
                self.rest(slot, clock);
                if let Some(journal) = journal {
                    self.save(slot, journal);
                }
            }
            return is_on_time;
        };
        if let Some(journal) = journal {
            begin_entry(self.number, ROWS, key, journal);
            put_signed(journal, clock);
            put_unsigned(journal, items.len() as u64);
            items.iter().for_each(|item| item.encode(journal));
        }
        let is_on_time = self.update(slot, |logic, value| {
            logic.expire(value, clock, out);
            logic.add(value, items, clock, out)
        });
        self.rest(slot, clock);
        is_on_time
    }
}

impl<L: Logic> Operator for Keyed<L> {
    fn takes_late(&self, item: &Item) -> bool {
        self.logic.takes_late(item)
    }

    fn run(
        &mut self,
        items: &mut [Item],
        clock: i64,
        out: &mut Out,
        mut journal: Option<&mut Vec<u8>>,
    ) -> bool {
        self.operations += items.len() as u64;
        if let [item] = items {
            let key = self.key_of(item);
            return (item.time >= clock || self.logic.takes_late(item))
                && self.run_key(&key, items, clock, out, journal);
        }
        let mut keyed = Vec::with_capacity(items.len());
        for item in items {
            keyed.push((
                self.key_of(item),
                Item {
                    row: std::mem::take(&mut item.row),
                    ..*item
                },
            ));
        }
        keyed.sort_by(|a, b| a.0[..].cmp(&b.0[..]));
        let (keys, mut items): (Vec<_>, Vec<_>) = keyed.into_iter().unzip();
        let mut rest = &mut items[..];
        for same in keys.chunk_by(|a, b| a == b) {
            let group = rest
                .split_off_mut(..same.len())
                .expect("each key has a row");
            self.run_key(&same[0], group, clock, out, journal.as_deref_mut());
        }
        true
    }

    fn fire(&mut self, clock: i64, out: &mut Out) {
        while let Some((deadline, mut slots)) = self.keys.take_due(clock) {
            if self.pending > 0 {
                self.keys.sort(&mut slots);
            }
            for slot in slots {
                self.update(slot, |logic, value| logic.expire(value, deadline, out));
                self.rest(slot, deadline);
            }
        }
    }

    fn save(&mut self, slot: u32, journal: &mut Vec<u8>) -> bool {
        if !self.keys.slots().contains(&slot) {
            return false;
        }
        let (key, value) = self.keys.get(slot);
        self.operations += 1 + L::entries(value) as u64;
        if !L::is_empty(value) {
            begin_entry(self.number, KEY, key, journal);
            self.logic.encode(value, journal);
        }
        true
    }

    fn load(&mut self, input: &mut &[u8], widths: &[usize]) -> Result<(), StateError> {
        let (kind, key) = (take_byte(input)?, take_bytes(input)?);
        if kind == KEY {
            let (loaded, slot) = (self.logic.decode(input)?, self.keys.slot(key));
            self.update(slot, |_, value| *value = loaded);
            return Ok(());
        }
        let (clock, mut items) = (take_signed(input)?, Vec::new());
        for _ in 0..take_count(input)? {
            items.push(Item::decode(input, widths)?);
        }
        if kind != ROWS || items.is_empty() {
            return Err(StateError::damaged("a journal entry is not valid"));
        }
        // Without a copy of the key before them, a later entry has one, or the key has expired.
        if let Some(slot) = self.keys.find(key) {
            self.update(slot, |logic, value| {
                logic.expire(value, clock, &mut Out::default());
                logic.add(value, &mut items, clock, &mut Out::default())
            });
        }
        Ok(())
    }

    fn loaded(&mut self, clock: i64) {
        for slot in self.keys.slots() {
            self.update(slot, |logic, value| {
                logic.expire(value, clock, &mut Out::default())
            });
            self.rest(slot, clock);
        }
    }

    fn sessions_since(&mut self) -> i64 {
        // This includes the sessions that have closed since the last call.
        let oldest = self.oldest;
        if oldest != i64::MAX && self.updates >= self.keys.len() {
            let slots = self.keys.slots();
            let starts = slots.filter_map(|slot| self.logic.session_start(self.keys.get(slot).1));
            (self.oldest, self.updates) = (starts.fold(i64::MAX, i64::min), 0);
        }
        oldest
    }

    fn keys(&self) -> usize {
        self.keys.len()
    }

    fn entries(&self) -> usize {
        self.entries
    }

    fn operations(&self) -> u64 {
        self.operations + self.logic.operations()
    }

    fn is_pending(&self) -> bool {
        self.pending > 0
    }

    fn bytes(&self) -> usize {
        self.heap + self.keys.bytes()
    }
}
