//! The keys of a state, each with a stable slot number and one timer.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};

use foldhash::fast::RandomState;
use indexmap::{Equivalent, IndexMap};

use super::packed::{Packed, allocation, map_allocation};

/// A removed key leaves a placeholder, so that the indexes of the others do not change.
#[derive(Debug, PartialEq, Eq)]
enum Name {
    Key(Packed),
    Vacant(u32),
}

impl Hash for Name {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Name::Key(key) => key.hash(state),
            Name::Vacant(slot) => slot.hash(state),
        }
    }
}

#[derive(Hash)]
struct Probe<'a>(&'a [u8]);

impl Equivalent<Name> for Probe<'_> {
    fn equivalent(&self, name: &Name) -> bool {
        matches!(name, Name::Key(key) if **key == *self.0)
    }
}

#[derive(Debug, Default)]
struct Slot<V> {
    value: V,
    /// The deadline, and the position in that deadline's list.
    timer: Option<(i64, u32)>,
}

#[derive(Debug, Default)]
pub(super) struct Keys<V> {
    slots: IndexMap<Name, Slot<V>, RandomState>,
    vacant: Vec<u32>,
    timers: BTreeMap<i64, Vec<u32>>,
    heap: usize,
}

impl<V: Default> Keys<V> {
    pub fn find(&self, key: &[u8]) -> Option<u32> {
        Some(self.slots.get_index_of(&Probe(key))? as u32)
    }

    /// The slot of a key. A new key gets the default value.
    pub fn slot(&mut self, key: &[u8]) -> u32 {
        if let Some(slot) = self.find(key) {
            return slot;
        }
        let key = Packed::new(key);
        self.heap += key.heap_size();
        match self.vacant.pop() {
            Some(slot) => {
                self.rename(slot, Name::Key(key));
                slot
            }
            None => self.slots.insert_full(Name::Key(key), Slot::default()).0 as u32,
        }
    }

    /// Removes a key and its timer.
    pub fn remove(&mut self, slot: u32) {
        if let Some((deadline, position)) = self.slots[slot as usize].timer {
            self.cancel(deadline, position);
        }
        if let Name::Key(key) = self.rename(slot, Name::Vacant(slot)) {
            self.heap -= key.heap_size();
            self.slots[slot as usize] = Slot::default();
            self.vacant.push(slot);
        }
    }

    fn rename(&mut self, slot: u32, name: Name) -> Name {
        let replaced = self.slots.replace_index(slot as usize, name);
        replaced.expect("no other slot has this name")
    }

    /// A slot's key and value. Both are empty if it is vacant.
    pub fn get(&mut self, slot: u32) -> (&[u8], &mut V) {
        let (name, slot) = (self.slots.get_index_mut(slot as usize)).expect("slots stay");
        (bytes_of(name), &mut slot.value)
    }

    /// All slots, including the vacant ones.
    pub fn slots(&self) -> std::ops::Range<u32> {
        0..self.slots.len() as u32
    }

    pub fn len(&self) -> usize {
        self.slots.len() - self.vacant.len()
    }

    /// Sets the key's timer, unless it already has an earlier one.
    pub fn schedule(&mut self, slot: u32, deadline: i64) {
        match self.slots[slot as usize].timer {
            Some((due, _)) if due <= deadline => return,
            Some((due, position)) => self.cancel(due, position),
            None => {}
        }
        let list = self.timers.entry(deadline).or_default();
        self.slots[slot as usize].timer = Some((deadline, list.len() as u32));
        self.heap -= allocation::<u32>(list.capacity());
        list.push(slot);
        self.heap += allocation::<u32>(list.capacity());
    }

    fn cancel(&mut self, deadline: i64, position: u32) {
        let list = self.timers.get_mut(&deadline).expect("the timer is set");
        list.swap_remove(position as usize);
        if let Some(&moved) = list.get(position as usize) {
            self.slots[moved as usize].timer = Some((deadline, position));
        } else if list.is_empty() {
            self.heap -= allocation::<u32>(list.capacity());
            self.timers.remove(&deadline);
        }
    }

    /// Clears the earliest timers if the watermark has reached them, and returns their deadline and slots.
    pub fn take_due(&mut self, watermark: i64) -> Option<(i64, Vec<u32>)> {
        let first = self.timers.first_entry()?;
        if *first.key() > watermark {
            return None;
        }
        let (deadline, list) = first.remove_entry();
        self.heap -= allocation::<u32>(list.capacity());
        for &slot in &list {
            self.slots[slot as usize].timer = None;
        }
        Some((deadline, list))
    }

    /// Sorts slots by their keys, because slot numbers differ after a restore.
    pub fn sort(&self, slots: &mut [u32]) {
        let key = |slot: &u32| {
            self.slots
                .get_index(*slot as usize)
                .map(|(n, _)| bytes_of(n))
        };
        slots.sort_unstable_by_key(key);
    }

    /// The memory of the keys and timers, without the heap of the values.
    pub fn bytes(&self) -> usize {
        // The nodes of a B-tree that grows at one end are about half full.
        let tree = self.timers.len() * 2 * size_of::<(i64, Vec<u32>)>();
        let slots = map_allocation::<Name, Slot<V>>(self.slots.capacity());
        self.heap + tree + slots + allocation::<u32>(self.vacant.capacity())
    }
}

fn bytes_of(name: &Name) -> &[u8] {
    match name {
        Name::Key(key) => key,
        Name::Vacant(_) => &[],
    }
}

/// Makes room for one more item. Most keys have very few, so the list grows in small steps.
pub(super) fn make_room<T>(list: &mut VecDeque<T>) {
    if list.len() == list.capacity() {
        list.reserve_exact((list.len() / 2).max(1));
    }
}

/// Frees the memory of a list that is mostly empty.
pub(super) fn release_room<T>(list: &mut VecDeque<T>) {
    if list.len() * 4 < list.capacity() {
        list.shrink_to(list.len() * 2);
    }
}
