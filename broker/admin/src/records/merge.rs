//! Finds the first matches in a time-ordered merge of partitions, without holding a batch of each.
//!
//! Each round scans a window of offsets in the partitions that are furthest behind. A partition's records keep their
//! order even if their timestamps do not, so what remains of it is always one range of offsets.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::selection::Ranges;

/// A round may hold this many matches, or one page if that is more.
const ROUND_MATCHES: usize = 1000;
/// A window grows until it has about this many bytes.
const WINDOW_BYTES: usize = 4 << 20;
/// A window of many offsets counts as at least this many matches, which keeps rounds short for a small page.
const LARGE_WINDOW_COST: usize = 50;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    #[default]
    Newest,
    Oldest,
}

impl Order {
    /// Maps a time or an offset so that less comes first. It is its own inverse.
    fn rank(self, value: i64) -> i64 {
        match self {
            Order::Newest => !value,
            Order::Oldest => value,
        }
    }
}

struct Match<T> {
    offset: i64,
    rank: i64,
    item: T,
}

struct Partition<T> {
    unscanned: Range<i64>,
    /// No unscanned record ranks before this.
    frontier: i64,
    /// Set once a match did not fit into the page.
    is_closed: bool,
    window_size: i64,
    window_bytes: usize,
    /// The highest time rank in the current window.
    window_rank: i64,
    /// The current window's matches in merge order.
    matches: VecDeque<Match<T>>,
}

impl<T> Partition<T> {
    fn is_open(&self) -> bool {
        !self.is_closed && !self.unscanned.is_empty()
    }

    /// Leaves this offset and all after it, in merge order, to the next page.
    fn close_at(&mut self, offset: i64, order: Order) {
        self.is_closed = true;
        match order {
            Order::Newest => self.unscanned.end = self.unscanned.end.max(offset + 1),
            Order::Oldest => self.unscanned.start = self.unscanned.start.min(offset),
        }
    }
}

pub(super) struct Merge<T> {
    order: Order,
    /// How many matches the page still needs.
    wanted: usize,
    partitions: BTreeMap<i32, Partition<T>>,
    /// The best matches that are not yet certain, by time rank, partition and offset rank.
    candidates: BTreeMap<(i64, i32, i64), T>,
}

impl<T> Merge<T> {
    pub fn new(ranges: Ranges, order: Order, limit: usize) -> Merge<T> {
        let window_size = limit.div_ceil(ranges.len().max(1)) as i64;
        let partition = |unscanned| Partition {
            unscanned,
            frontier: i64::MIN,
            is_closed: false,
            window_size,
            window_bytes: 0,
            window_rank: i64::MIN,
            matches: VecDeque::new(),
        };
        Merge {
            order,
            wanted: limit,
            partitions: ranges
                .into_iter()
                .map(|(id, range)| (id, partition(range)))
                .collect(),
            candidates: BTreeMap::new(),
        }
    }

    /// The windows to scan next, or `None` if the page is complete.
    pub fn begin_round(&mut self) -> Option<Ranges> {
        let worst = self
            .candidates
            .keys()
            .next_back()
            .filter(|_| self.candidates.len() == self.wanted);
        let mut open = Vec::from_iter(self.partitions.iter_mut().filter(|(_, partition)| {
            self.wanted > 0
                && partition.is_open()
                && worst.is_none_or(|key| partition.frontier < key.0)
        }));
        open.sort_by_key(|(_, partition)| partition.frontier);
        let (mut windows, mut cost) = (Ranges::new(), 0);
        for (id, partition) in open {
            let Range { start, end } = &mut partition.unscanned;
            let size = partition.window_size.min(*end - *start);
            cost += (size as usize).min(self.wanted.max(LARGE_WINDOW_COST));
            if cost > ROUND_MATCHES.max(self.wanted) {
                break;
            }
            if self.order == Order::Newest {
                windows.insert(*id, *end - size..*end);
                *end -= size;
            } else {
                windows.insert(*id, *start..*start + size);
                *start += size;
            }
        }
        Some(windows).filter(|windows| !windows.is_empty())
    }

    /// Takes each record of a window in offset order. `item` is set if the record matches.
    pub fn offer(&mut self, partition: i32, offset: i64, time: i64, bytes: usize, item: Option<T>) {
        let partition = self
            .partitions
            .get_mut(&partition)
            .expect("windows are of known partitions");
        let rank = self.order.rank(time);
        partition.window_bytes += bytes;
        partition.window_rank = partition.window_rank.max(rank);
        match (self.order, item) {
            (Order::Newest, Some(item)) => {
                partition.matches.push_front(Match { offset, rank, item })
            }
            (Order::Oldest, Some(item)) => {
                partition.matches.push_back(Match { offset, rank, item })
            }
            (_, None) => {}
        }
        if partition.matches.len() > self.wanted
            && let Some(extra) = partition.matches.pop_back()
        {
            partition.close_at(extra.offset, self.order);
        }
    }

    /// Gives up a partition whose window could not be read. The next page tries it again.
    pub fn abandon(&mut self, partition: i32, window: &Range<i64>) {
        if let Some(partition) = self.partitions.get_mut(&partition) {
            partition.matches.clear();
            partition.close_at(window.start, self.order);
            partition.close_at(window.end - 1, self.order);
        }
    }

    /// Returns the matches whose place in the page has become certain.
    pub fn end_round(&mut self, windows: &Ranges) -> Vec<T> {
        for (id, partition) in self
            .partitions
            .iter_mut()
            .filter(|(id, _)| windows.contains_key(id))
        {
            for found in std::mem::take(&mut partition.matches) {
                partition.frontier = partition.frontier.max(found.rank);
                let key = (partition.frontier, *id, self.order.rank(found.offset));
                self.candidates.insert(key, found.item);
            }
            partition.frontier = partition.frontier.max(partition.window_rank);
            let growth = WINDOW_BYTES / std::mem::take(&mut partition.window_bytes).max(1);
            partition.window_size = match growth {
                0 => partition.window_size / 2 + 1,
                _ => partition.window_size.saturating_mul(growth.min(8) as i64),
            };
        }
        while self.candidates.len() > self.wanted
            && let Some(((_, id, offset), _)) = self.candidates.pop_last()
            && let Some(partition) = self.partitions.get_mut(&id)
        {
            partition.close_at(self.order.rank(offset), self.order);
        }
        let open = self
            .partitions
            .values()
            .filter(|partition| partition.is_open());
        let frontier = open
            .map(|partition| partition.frontier)
            .min()
            .unwrap_or(i64::MAX);
        let mut certain = Vec::new();
        while let Some(best) = self
            .candidates
            .first_entry()
            .filter(|best| best.key().0 <= frontier)
        {
            certain.push(best.remove());
        }
        self.wanted -= certain.len();
        certain
    }

    /// What the next page has to scan, once this one is complete.
    pub fn remaining(&self) -> Ranges {
        self.partitions
            .iter()
            .map(|(id, partition)| (*id, partition.unscanned.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// For each offset a time, and 0 for a gap, 1 for a record that does not match, or more for one that does.
    type Log = Vec<(i64, u8)>;

    /// The partition and offset of each match on all pages.
    fn browse(logs: &[Log], order: Order, limit: usize) -> Vec<(usize, usize)> {
        let mut ranges: Ranges = (0..)
            .zip(logs.iter().map(|log| 0..log.len() as i64))
            .collect();
        let mut found = Vec::new();
        while ranges.values().any(|range| !range.is_empty()) {
            assert_eq!(found.len() % limit, 0, "only the last page is short");
            let mut merge = Merge::new(ranges, order, limit);
            while let Some(windows) = merge.begin_round() {
                for (id, window) in windows.clone() {
                    for offset in window {
                        let place = (id as usize, offset as usize);
                        if let (time, kind @ 1..) = logs[place.0][place.1] {
                            merge.offer(id, offset, time, 1 << 20, (kind > 1).then_some(place));
                        }
                    }
                }
                found.extend(merge.end_round(&windows));
            }
            ranges = merge.remaining();
        }
        found
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn pages_have_every_match_once_and_in_order(
            mut logs in vec(vec((-1..30i64, 0..4u8), 0..40), 0..6), limit in 1..20usize, newest: bool, monotonic: bool,
        ) {
            if monotonic {
                logs.iter_mut().for_each(|log| log.sort_by_key(|record| record.0));
            }
            let mut found = browse(&logs, if newest { Order::Newest } else { Order::Oldest }, limit);
            if newest {
                found.reverse();
            }
            prop_assert!(!monotonic || found.is_sorted_by_key(|(id, offset)| logs[*id][*offset].0));
            for (id, log) in logs.iter().enumerate() {
                let offsets = found.iter().filter(|place| place.0 == id).map(|place| place.1);
                prop_assert!(offsets.eq((0..log.len()).filter(|offset| log[*offset].1 > 1)));
            }
        }
    }

    #[test]
    fn a_round_is_limited_and_an_abandoned_window_remains() {
        let mut merge =
            Merge::<()>::new((0..5000).map(|id| (id, 3..90)).collect(), Order::Newest, 50);
        let windows = merge.begin_round().unwrap();
        assert_eq!(windows.len(), ROUND_MATCHES);
        merge.abandon(0, &windows[&0]);
        assert_eq!(merge.remaining()[&0], 3..90);
    }
}
