//! Measures stalls: periods in which writes are pending and none completes. Unlike latency, they exclude queueing.
//!
//! Time is counted in samples. A process that is paused or starved of CPU takes none, so its disk is not blamed.

use std::collections::VecDeque;

use ottla_proto::limits::{
    DISK_BUSY_BYTES_PER_S, DISK_HUNG_MS, DISK_RECENT_MS, DISK_SAMPLE_MS, DISK_SLOW_MS,
    DISK_WINDOW_MS,
};

const WINDOW: usize = (DISK_WINDOW_MS / DISK_SAMPLE_MS) as usize;
const RECENT: usize = (DISK_RECENT_MS / DISK_SAMPLE_MS) as usize;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sample {
    /// Writes since the start.
    pub completed: u64,
    pub completed_bytes: u64,
    pub is_writing: bool,
    pub oldest_read: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Measurement {
    /// The stall that is in progress or has just ended.
    pub current_ms: u32,
    /// The longest stall of the last [`DISK_RECENT_MS`].
    pub recent_ms: u32,
    pub is_slow: bool,
    pub is_hung: bool,
}

#[derive(Default)]
pub(crate) struct Stalls {
    last: Sample,
    write_ms: u32,
    read_ms: u32,
    /// For each sample, newest first: the length of the stall that it belongs to, and the bytes written so far.
    window: VecDeque<(u32, u64)>,
}

impl Stalls {
    pub fn add(&mut self, sample: Sample) -> Measurement {
        let current_ms = self.advance(sample);
        self.window.push_front((0, sample.completed_bytes));
        self.window.truncate(WINDOW);
        let samples = (current_ms / DISK_SAMPLE_MS) as usize;
        for (ms, _) in self.window.iter_mut().take(samples) {
            *ms = current_ms;
        }
        let lengths = || self.window.iter().map(|(ms, _)| *ms);
        let recent_ms = lengths().take(RECENT).max().unwrap_or(0);
        let bytes = sample.completed_bytes - self.window.back().map_or(0, |(_, bytes)| *bytes);
        let is_busy = bytes * 1000 >= DISK_BUSY_BYTES_PER_S * u64::from(DISK_WINDOW_MS);
        let is_mostly_stalled = lengths().filter(|ms| *ms >= DISK_SLOW_MS).count() * 2 > WINDOW;
        let persists = recent_ms >= DISK_SLOW_MS;
        Measurement {
            current_ms,
            recent_ms,
            is_slow: persists && is_mostly_stalled && !is_busy,
            is_hung: persists && lengths().any(|ms| ms >= DISK_HUNG_MS),
        }
    }

    /// Returns the length of the current stall.
    fn advance(&mut self, sample: Sample) -> u32 {
        let last = std::mem::replace(&mut self.last, sample);
        let extend = |ms: u32, continues: bool| match continues {
            true => ms.saturating_add(DISK_SAMPLE_MS),
            false => 0,
        };
        let write_ms = extend(self.write_ms, last.is_writing);
        self.write_ms = match sample.completed == last.completed {
            true => write_ms,
            false => 0,
        };
        let is_same_read = sample.oldest_read.is_some() && sample.oldest_read == last.oldest_read;
        self.read_ms = extend(self.read_ms, is_same_read);
        // Consumers of old records can make any disk's reads slow, and would follow the leadership.
        match self.read_ms >= DISK_HUNG_MS {
            true => write_ms.max(self.read_ms),
            false => write_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the disk was ever (slow, hung) in 30 s.
    fn observe(sample: impl Fn(u64) -> Sample) -> (bool, bool) {
        let mut stalls = Stalls::default();
        let all = (0..300).map(|n| stalls.add(sample(n)));
        all.fold((false, false), |(slow, hung), m| {
            (slow || m.is_slow, hung || m.is_hung)
        })
    }

    fn writing(completed: u64, bytes_each: u64) -> Sample {
        Sample {
            completed,
            completed_bytes: completed * bytes_each,
            is_writing: true,
            oldest_read: None,
        }
    }

    #[test]
    fn idleness_load_and_one_pause_are_no_fault() {
        assert_eq!(observe(|_| Sample::default()), (false, false));
        assert_eq!(observe(|n| writing(n / 9, 100)), (false, false));
        assert_eq!(observe(|n| writing(n / 15, 100 << 20)), (false, false));
        assert_eq!(observe(|n| writing(n.max(45), 100)), (false, false));
    }

    #[test]
    fn repeated_stalls_are_slow_and_a_long_one_is_hung() {
        assert_eq!(observe(|n| writing(n / 15, 100)), (true, false));
        assert_eq!(observe(|n| writing(n.min(250), 100)), (false, false));
        assert!(observe(|n| writing(n.min(249), 100)).1);
    }

    #[test]
    fn reads_count_only_when_they_hang() {
        let reading = |n, read| Sample {
            oldest_read: Some(read),
            ..writing(n, 100)
        };
        assert_eq!(observe(|n| reading(n, n / 40)), (false, false));
        assert!(observe(|n| reading(n, 7)).1);
    }
}
