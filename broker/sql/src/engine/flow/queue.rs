//! The rows that wait for an operator's clock.

use std::collections::{BTreeMap, BTreeSet};

use super::item::{Item, row_bytes};
use crate::engine::packed::allocation;

/// A bucket has the times that differ only in these bits.
const BUCKET_MASK: i64 = 63;

#[derive(Debug, Default)]
struct Bucket {
    /// In the order of arrival.
    items: Vec<Item>,
    /// The number of leading items that are in the changelog.
    saved: usize,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// By their earliest possible time.
    buckets: BTreeMap<i64, Bucket>,
    /// The buckets that can have further items.
    unsaved: BTreeSet<i64>,
    rows: usize,
    heap: usize,
    /// The rows that `pop` has examined.
    operations: u64,
}

impl Queue {
    pub fn push(&mut self, item: Item) {
        let start = item.time & !BUCKET_MASK;
        let Bucket { items, saved } = self.buckets.entry(start).or_default();
        if *saved == items.len() {
            self.unsaved.insert(start);
        }
        if items.len() == items.capacity() {
            self.heap -= allocation::<Item>(items.capacity());
            items.reserve_exact(items.len().max(1));
            self.heap += allocation::<Item>(items.capacity());
        }
        (self.rows, self.heap) = (self.rows + 1, self.heap + row_bytes(&item.row));
        items.push(item);
    }

    /// Removes some of the earliest rows before `clock`, in time order. All rows with one time come together.
    pub fn pop(&mut self, clock: i64) -> Option<Vec<Item>> {
        let mut first = (self.buckets.first_entry()).filter(|first| *first.key() < clock)?;
        self.operations += first.get().items.len() as u64;
        let mut due = if first.get().items.iter().all(|item| item.time < clock) {
            self.unsaved.remove(first.key());
            let items = first.remove().items;
            self.heap -= allocation::<Item>(items.capacity());
            items
        } else {
            let Bucket { items, saved } = first.get_mut();
            let is_due = |item: &Item| item.time < clock;
            *saved -= items[..*saved].iter().filter(|item| is_due(item)).count();
            items.extract_if(.., |item| is_due(item)).collect()
        };
        self.rows -= due.len();
        self.heap -= due.iter().map(|item| row_bytes(&item.row)).sum::<usize>();
        due.sort_unstable_by_key(|item| item.time);
        (!due.is_empty()).then_some(due)
    }

    /// Visits the rows that have arrived since the last call.
    pub fn save(&mut self, mut visit: impl FnMut(&Item)) {
        for start in std::mem::take(&mut self.unsaved) {
            let Bucket { items, saved } = self.buckets.get_mut(&start).expect("it has rows");
            items[std::mem::replace(saved, items.len())..]
                .iter()
                .for_each(&mut visit);
        }
    }

    pub fn rows(&self) -> usize {
        self.rows
    }

    pub fn operations(&self) -> u64 {
        self.operations
    }

    pub fn bytes(&self) -> usize {
        // The nodes of a B-tree that grows at one end are about half full.
        self.heap + self.buckets.len() * 2 * size_of::<(i64, Bucket, i64)>()
    }
}
