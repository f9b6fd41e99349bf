//! Makes a client wait after several failed logins.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::time::Duration;

use ottla_base::limits::Limit;
use tokio::time::Instant;

const FREE_FAILURES: u32 = 5;
const FIRST_WAIT: Duration = Duration::from_secs(2);
/// Short, because all users behind a proxy have one address.
const WAIT_MAX: Duration = Duration::from_mins(1);
const REMEMBERED_FOR: Duration = Duration::from_mins(10);
const KEYS_MAX: usize = 16_384;

static KEYS: Limit = Limit::new(
    "failed_logins",
    "Look in the audit log for a client that tries many user names.",
);

/// Counts failures by any key, such as an address and a user name. It keeps only a keyed hash of each.
#[derive(Default)]
pub struct Throttle {
    hasher: RandomState,
    /// The number of failures and the time of the last one.
    failures: HashMap<u64, (u32, Instant)>,
}

impl Throttle {
    /// How long the next attempt must wait.
    pub fn wait(&self, key: impl Hash) -> Option<Duration> {
        let (failures, last) = self.recent(self.hasher.hash_one(key))?;
        let factor = 2u32.saturating_pow(failures.checked_sub(FREE_FAILURES)?);
        (FIRST_WAIT * factor)
            .min(WAIT_MAX)
            .checked_sub(last.elapsed())
    }

    pub(super) fn has_failed(&self, key: impl Hash) -> bool {
        self.recent(self.hasher.hash_one(key)).is_some()
    }

    pub fn failed(&mut self, key: impl Hash) {
        let key = self.hasher.hash_one(key);
        let failures = self.recent(key).map_or(0, |(failures, _)| failures);
        if self.failures.len() >= KEYS_MAX {
            self.evict();
        }
        let entry = (failures.saturating_add(1), Instant::now());
        self.failures.insert(key, entry);
    }

    pub fn succeeded(&mut self, key: impl Hash) {
        self.failures.remove(&self.hasher.hash_one(key));
    }

    fn recent(&self, key: u64) -> Option<(u32, Instant)> {
        let entry = self.failures.get(&key).copied();
        entry.filter(|(_, last)| last.elapsed() < REMEMBERED_FOR)
    }

    /// Keeps the half with the most failures, so that a flood of new keys does not end a wait.
    fn evict(&mut self) {
        let mut entries = Vec::from_iter(self.failures.drain());
        entries.retain(|(_, (_, last))| last.elapsed() < REMEMBERED_FOR);
        let excess = entries.len().saturating_sub(KEYS_MAX / 2);
        if excess > 0 {
            KEYS.reached(format_args!(
                "forgot {excess} counts of failed HTTP logins, because there are {KEYS_MAX}"
            ));
        }
        entries.sort_unstable_by_key(|(_, entry)| *entry);
        self.failures.extend(entries.drain(excess..));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_wait_doubles_up_to_a_limit_and_old_failures_are_forgotten() {
        let mut throttle = Throttle::default();
        for seconds in [0, 0, 0, 0, 2, 4, 8, 16, 32].into_iter().chain([60; 50]) {
            throttle.failed("ann");
            assert_eq!(throttle.wait("ann").unwrap_or_default().as_secs(), seconds);
        }
        assert_eq!(throttle.wait("bob"), None);
        tokio::time::advance(REMEMBERED_FOR).await;
        throttle.failed("ann");
        assert_eq!(throttle.wait("ann"), None);
        throttle.succeeded("ann");
        assert!(throttle.failures.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_names_is_bounded_and_ends_no_wait() {
        let mut throttle = Throttle::default();
        (0..FREE_FAILURES).for_each(|_| throttle.failed("ann"));
        (0..3 * KEYS_MAX).for_each(|name| throttle.failed(name));
        assert!(throttle.failures.len() <= KEYS_MAX);
        assert_eq!(throttle.wait("ann"), Some(FIRST_WAIT));
    }
}
