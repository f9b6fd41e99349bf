//! A set of numbers that come in long stretches: it is as large as it has gaps.

use std::ops::Range;

use rangemap::RangeSet;

/// A [`RangeSet`] whose methods take and count single numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranges(RangeSet<u64>);

impl Ranges {
    pub fn add(&mut self, number: u64) {
        self.insert(number..number + 1);
    }

    pub fn insert(&mut self, added: Range<u64>) {
        self.0.insert(added);
    }

    /// Returns whether the number was in the set.
    pub fn remove(&mut self, number: u64) -> bool {
        let present = self.contains(number);
        if present {
            self.0.remove(number..number + 1);
        }
        present
    }

    pub fn contains(&self, number: u64) -> bool {
        self.0.contains(&number)
    }

    pub fn iter(&self) -> impl Iterator<Item = Range<u64>> {
        self.0.iter().cloned()
    }

    /// How many numbers.
    pub fn len(&self) -> u64 {
        self.iter().map(|range| range.end - range.start).sum()
    }
}

#[cfg(test)]
impl FromIterator<u64> for Ranges {
    fn from_iter<I: IntoIterator<Item = u64>>(numbers: I) -> Ranges {
        let mut ranges = Ranges::default();
        numbers.into_iter().for_each(|number| ranges.add(number));
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stretches(ranges: &Ranges) -> Vec<(u64, u64)> {
        ranges
            .iter()
            .map(|range| (range.start, range.end))
            .collect()
    }

    #[test]
    fn what_touches_is_one_stretch() {
        let mut ranges: Ranges = (0..1_000).chain(1_001..2_000).collect();
        assert_eq!(stretches(&ranges), [(0, 1_000), (1_001, 2_000)]);
        ranges.add(1_000);
        ranges.add(5);
        ranges.insert(7..7);
        assert_eq!(stretches(&ranges), [(0, 2_000)]);
        ranges.insert(3_000..3_010);
        ranges.insert(4_000..4_010);
        ranges.insert(1_500..4_005);
        assert_eq!(stretches(&ranges), [(0, 4_010)]);
    }

    #[test]
    fn what_is_removed_leaves_a_gap() {
        let mut ranges: Ranges = (10..15).collect();
        assert!(!ranges.remove(9) && !ranges.remove(15));
        assert!(ranges.remove(12) && !ranges.remove(12));
        assert!(ranges.remove(10) && ranges.remove(14));
        assert_eq!(stretches(&ranges), [(11, 12), (13, 14)]);
        assert!(ranges.contains(11) && !ranges.contains(12));
        assert_eq!(ranges.len(), 2);
    }
}
