//! Slows a flush of small batches down while producers are active.
//!
//! At full speed it takes a core and the disk for a quarter of a second, which would set the producers' p99.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// A flush always writes at least this many times as fast as producers do, so that it is over long before the next.
const LEAD: usize = 4;
/// The pause after each byte: about three times as long as writing it takes.
const PAUSE_NANOS_PER_BYTE: u64 = 12;
const PAUSE_MAX: Duration = Duration::from_millis(4);

#[derive(Default)]
pub(super) struct Pace {
    /// Written to logs and blob files since the flush's last piece.
    foreground_bytes: AtomicUsize,
}

impl Pace {
    pub(super) fn wrote(&self, bytes: usize) {
        self.foreground_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// How long a flush waits after it has written a piece.
    pub(super) fn pause_after(&self, piece_bytes: usize) -> Duration {
        let foreground = self.foreground_bytes.swap(0, Ordering::Relaxed);
        match foreground > 0 && LEAD * foreground < piece_bytes {
            true => Duration::from_nanos(PAUSE_NANOS_PER_BYTE * piece_bytes as u64).min(PAUSE_MAX),
            false => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_pauses_only_beside_producers_that_are_much_slower() {
        let (pace, piece) = (Pace::default(), 256 << 10);
        for (foreground, pauses) in [(0, false), (1, true), (0, false), (piece / 4, false)] {
            pace.wrote(foreground);
            assert_eq!(!pace.pause_after(piece).is_zero(), pauses, "{foreground}");
        }
        pace.wrote(1);
        assert_eq!(pace.pause_after(1 << 30), PAUSE_MAX);
    }
}
