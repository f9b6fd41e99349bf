//! The highest size and traffic that a group had lately. They stay the same under a load that repeats daily or weekly.
use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::Load;

/// A peak is forgotten after this many periods, and at most one more.
const PERIODS: u32 = 8;

/// The start of each period and its peak, oldest first.
#[derive(Default)]
pub(super) struct Peaks(VecDeque<(Instant, Load)>);

impl Peaks {
    pub fn note(&mut self, load: Load, period: Duration, now: Instant) {
        let age = |start: &Instant| now.saturating_duration_since(*start);
        match self.0.back_mut() {
            Some((start, peak)) if age(start) < period => *peak = peak.max(load),
            _ => self.0.push_back((now, load)),
        }
        let memory = period.saturating_mul(PERIODS + 1);
        self.0.retain(|(start, _)| age(start) < memory);
    }

    pub fn highest(&self) -> Load {
        let peaks = self.0.iter().map(|(_, peak)| *peak);
        peaks.fold(Load::default(), Load::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weekly_peak_is_kept_and_a_single_one_is_forgotten() {
        let (day, start) = (Duration::from_secs(86_400), Instant::now());
        let mut peaks = Peaks::default();
        for n in 0..30 {
            let load = Load {
                bytes: if n == 0 { 9 } else { 1 },
                bytes_per_s: if n % 7 == 0 { 9.0 } else { 1.0 },
            };
            peaks.note(load, day, start + day * n);
            let Load { bytes, bytes_per_s } = peaks.highest();
            assert_eq!((bytes, bytes_per_s), (if n <= 8 { 9 } else { 1 }, 9.0));
        }
    }
}
