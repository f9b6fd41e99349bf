//! Rate-limits a warning that clients can cause at will.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Mutex;
use std::time::Duration;

use ottla_proto::limits::{CLIENT_WARNING_INTERVAL_MS, CLIENT_WARNINGS_PER_INTERVAL};
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_millis(CLIENT_WARNING_INTERVAL_MS);

pub struct LogLimit(Mutex<State>);

struct State {
    /// The hashes of the causes that were logged in the last interval, and when.
    recent: Vec<(u64, Instant)>,
    suppressed: u64,
}

impl LogLimit {
    pub const fn new() -> LogLimit {
        LogLimit(Mutex::new(State {
            recent: Vec::new(),
            suppressed: 0,
        }))
    }

    /// `Some` if this cause is to be logged now, with the number of warnings suppressed since the last one.
    pub fn admit(&self, cause: impl Hash, now: Instant) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        cause.hash(&mut hasher);
        let cause = hasher.finish();
        let mut state = self.0.lock().expect("never poisoned");
        state.recent.retain(|(_, at)| now < *at + INTERVAL);
        let is_repeated = state.recent.iter().any(|(known, _)| *known == cause);
        if is_repeated || state.recent.len() >= CLIENT_WARNINGS_PER_INTERVAL {
            state.suppressed += 1;
            return None;
        }
        state.recent.push((cause, now));
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_logged_once_per_interval_and_the_total_is_limited() {
        let (limit, start) = (LogLimit::new(), Instant::now());
        assert_eq!(limit.admit("a", start), Some(0));
        assert_eq!(limit.admit("a", start + INTERVAL / 2), None);
        assert_eq!(limit.admit("b", start + INTERVAL / 2), Some(1));
        assert_eq!(limit.admit("a", start + INTERVAL), Some(0));
        let later = start + 3 * INTERVAL;
        let logged = (0..1000).filter_map(|n| limit.admit(n, later)).count();
        assert_eq!(logged, CLIENT_WARNINGS_PER_INTERVAL);
    }
}
