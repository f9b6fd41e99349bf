//! Reports that a limit was reached: one log line that says what to change, and a counter for the alert.

use std::fmt::Display;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// A counter with the label `limit`.
pub const LIMIT_REACHED_METRIC: &str = "ottla_limit_reached_total";

/// A limit is logged again when it is reached this long after its last log line.
const LOG_INTERVAL: Duration = Duration::from_secs(3600);

pub struct Limit {
    /// The value of the `limit` label.
    pub name: &'static str,
    /// What the operator can change.
    advice: &'static str,
    logged_at: Mutex<Option<Instant>>,
}

impl Limit {
    pub const fn new(name: &'static str, advice: &'static str) -> Limit {
        Limit {
            name,
            advice,
            logged_at: Mutex::new(None),
        }
    }

    /// `detail` says what was refused, and the value of the limit.
    pub fn reached(&self, detail: impl Display) {
        metrics::counter!(LIMIT_REACHED_METRIC, "limit" => self.name).increment(1);
        if self.should_log(Instant::now()) {
            tracing::warn!(
                limit = self.name,
                "limit reached: {detail}. {}",
                self.advice
            );
        }
    }

    fn should_log(&self, now: Instant) -> bool {
        let mut logged_at = self.logged_at.lock().expect("never poisoned");
        let is_due = logged_at.is_none_or(|at| now >= at + LOG_INTERVAL);
        if is_due {
            *logged_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_logged_once_per_interval() {
        let (limit, start) = (Limit::new("test", "Raise it."), Instant::now());
        assert!(limit.should_log(start));
        assert!(!limit.should_log(start + LOG_INTERVAL / 2));
        assert!(limit.should_log(start + LOG_INTERVAL));
    }
}
