//! When a group's next entry begins.
//!
//! Producers that wait for their acknowledgements send again as soon as they have them. If what had queued until then
//! went at once, it would go without them, and they without it, for ever: two halves that are synced in turn, each after
//! a wait for the other. So the next entry waits a moment for those who were just answered, as PostgreSQL's
//! `commit_delay` does. Where they don't come, it soon tries that no more than now and then.

use std::time::Duration;

use ottla_proto::limits::{GATHER_AFTER_MS, GATHER_MS_MAX, GATHER_PART, GATHER_PAUSE_ENTRIES};
use tokio::time::{Instant, sleep_until};

#[derive(Default)]
pub(crate) struct Gathering {
    /// How many requests are waited for, and how long.
    wanted: usize,
    until: Option<Instant>,
    /// Entries that go without a wait, and how many will if the next wait is in vain.
    pause: u32,
    next_pause: u32,
}

impl Gathering {
    /// An entry with `answered` requests was under way for `took`; `waiting` others have queued since.
    pub fn begin(&mut self, now: Instant, took: Duration, answered: usize, waiting: usize) {
        if took < Duration::from_millis(GATHER_AFTER_MS) {
            return;
        }
        if self.pause > 0 {
            self.pause -= 1;
            return;
        }
        self.wanted = answered + waiting;
        let most = Duration::from_millis(GATHER_MS_MAX);
        self.until = Some(now + (took / GATHER_PART).min(most));
    }

    /// Whether the next entry may begin with as many requests as wait. `is_full`: it takes no more.
    pub fn is_over(&mut self, now: Instant, waiting: usize, is_full: bool) -> bool {
        let Some(until) = self.until else {
            return true;
        };
        let came = is_full || waiting >= self.wanted;
        if came {
            self.next_pause = 1;
        } else if now >= until {
            self.pause = self.next_pause;
            self.next_pause = (2 * self.next_pause).clamp(1, GATHER_PAUSE_ENTRIES);
        } else {
            return false;
        }
        self.until = None;
        true
    }

    /// Waits until it is over whoever has come; for ever, if nobody is waited for.
    pub async fn timeout(&self) {
        match self.until {
            Some(until) => sleep_until(until).await,
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn who_was_answered_is_waited_for() {
        let (mut gathering, now) = (Gathering::default(), Instant::now());
        gathering.begin(now, 8 * MS, 3, 2);
        assert!(!gathering.is_over(now, 2, false));
        assert!(!gathering.is_over(now + MS, 4, false));
        assert!(gathering.is_over(now + MS, 5, false));
        gathering.begin(now, 8 * MS, 5, 0);
        assert_eq!(gathering.until, Some(now + 2 * MS));
        assert!(!gathering.is_over(now + MS, 4, false));
        assert!(gathering.is_over(now + MS, 4, true));
    }

    #[test]
    fn a_short_entry_is_not_worth_it() {
        let (mut gathering, now) = (Gathering::default(), Instant::now());
        gathering.begin(now, MS, 3, 2);
        assert!(gathering.is_over(now, 2, false));
    }

    #[test]
    fn what_is_in_vain_is_tried_less_and_less() {
        let (mut gathering, now) = (Gathering::default(), Instant::now());
        let mut tries = 0;
        for _ in 0..1000 {
            gathering.begin(now, 100 * MS, 2, 1);
            tries += u32::from(gathering.until.is_some());
            assert!(gathering.is_over(now + 5 * MS, 1, false));
        }
        assert!((8..20).contains(&tries), "{tries}");
    }
}
