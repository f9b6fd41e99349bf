//! How young what a task has delivered is: the time of the newest record below each committed offset.

use std::collections::VecDeque;

/// Steps that are remembered of a topic-partition. With more of them they lie further apart, and what is said may be
/// older than the truth by that much, until all is delivered.
const STEPS_MAX: usize = 1000;

/// Of one topic-partition, in whole seconds since 1970: a record is a step if it is younger than all before it.
#[derive(Debug, Default)]
pub struct Delivered {
    /// Offsets and times of steps.
    steps: VecDeque<(i64, u64)>,
    /// The youngest record.
    newest: Option<(i64, u64)>,
    /// Least seconds between two steps.
    gap: u64,
}

impl Delivered {
    /// A record was read.
    pub fn read(&mut self, offset: i64, time_ms: i64) {
        let seconds = u64::try_from(time_ms).unwrap_or(0) / 1000;
        match self.newest {
            // Offsets have begun anew: the topic was deleted and made again.
            Some((last, _)) if offset <= last => *self = Delivered::default(),
            Some((_, newest)) if seconds <= newest => return,
            _ => {}
        }
        self.newest = Some((offset, seconds));
        let last = self.steps.back();
        if last.is_none_or(|(_, time)| seconds - time >= self.gap) {
            self.steps.push_back((offset, seconds));
        }
        while self.steps.len() > STEPS_MAX {
            self.gap = 2 * self.gap.max(1);
            let (gap, mut last) = (self.gap, None);
            self.steps.retain(|(_, time)| {
                let keep = last.is_none_or(|last| time - last >= gap);
                last = if keep { Some(*time) } else { last };
                keep
            });
        }
    }

    /// All below this offset is delivered: the time of the newest of it, unless that was said before.
    pub fn committed(&mut self, offset: i64) -> Option<u64> {
        if let Some((last, newest)) = self.newest
            && last < offset
        {
            self.steps.clear();
            self.gap = 0;
            return Some(newest);
        }
        let below = self.steps.partition_point(|(first, _)| *first < offset);
        self.steps.drain(..below).next_back().map(|(_, time)| time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_committed_counts() {
        let mut delivered = Delivered::default();
        assert_eq!(delivered.committed(5), None);
        for (offset, seconds) in [(10, 100), (11, 90), (12, 101), (13, 101), (14, 103)] {
            delivered.read(offset, seconds * 1000 + 1);
        }
        assert_eq!(delivered.committed(10), None);
        assert_eq!(delivered.committed(12), Some(100));
        assert_eq!(delivered.committed(14), Some(101));
        assert_eq!(delivered.committed(15), Some(103));
        // The topic is another one by now.
        delivered.read(0, 50_000);
        assert_eq!(delivered.committed(1), Some(50));
    }

    #[test]
    fn a_long_way_is_remembered_roughly() {
        let mut delivered = Delivered::default();
        for offset in 0..100_000 {
            delivered.read(offset, offset * 1000);
        }
        assert!(delivered.steps.len() <= STEPS_MAX);
        let found = delivered.committed(90_000).expect("a time");
        assert!((89_000..90_000).contains(&found), "{found}");
        assert_eq!(delivered.committed(100_000), Some(99_999));
    }
}
