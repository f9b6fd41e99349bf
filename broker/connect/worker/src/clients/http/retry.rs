//! Pauses between tries: doubled, with a random part, and bounded.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ottla_connect::config::Settings;

/// Longest pause that a server may ask for.
const ASKED_LAST: Duration = Duration::from_secs(60);
/// Longest pause between two tries where no key says it.
const PAUSE_LAST: Duration = Duration::from_secs(10);
/// While nothing gets through, the log says so this often.
const SAY_EVERY: u32 = 10;

/// How often and how slowly.
#[derive(Clone, Debug)]
pub struct Retries {
    pub most: u32,
    pub first: Duration,
    /// Longest pause between two tries, unless the first one is longer.
    pub last: Duration,
    /// Counts them.
    pub count: Arc<AtomicU64>,
}

impl Retries {
    /// As `max.retries` and `retry.backoff.ms` say.
    pub fn of(settings: &Settings) -> Retries {
        Retries {
            most: settings.long("max.retries") as u32,
            first: Duration::from_millis(settings.long("retry.backoff.ms") as u64),
            last: PAUSE_LAST,
            count: Arc::default(),
        }
    }
}

/// The tries of one request.
pub struct Pauses {
    retries: Retries,
    failed: u32,
}

/// There are no tries left.
#[derive(Debug, thiserror::Error)]
#[error("max.retries ({most}) is reached: {why}")]
pub struct Exhausted {
    most: u32,
    why: String,
}

impl Pauses {
    pub fn new(retries: Retries) -> Pauses {
        Pauses { retries, failed: 0 }
    }

    /// Something got through.
    pub fn reset(&mut self) {
        self.failed = 0;
    }

    /// Waits before the next try, no shorter than the server `asked` for. `who` and `why` are for the log.
    pub async fn wait(&mut self, who: &str, why: &str, asked: Duration) -> Result<(), Exhausted> {
        if self.failed >= self.retries.most {
            return Err(Exhausted {
                most: self.retries.most,
                why: why.to_owned(),
            });
        }
        if self.failed % SAY_EVERY == 1 {
            tracing::warn!("{who}: retrying a request after an error: {why}");
        }
        self.retries.count.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(self.next(asked, rand::random_range(0.5..=1.0))).await;
        Ok(())
    }

    fn next(&mut self, asked: Duration, chance: f64) -> Duration {
        let (first, last) = (self.retries.first, self.retries.last);
        let doubled = first.saturating_mul(1 << self.failed.min(16));
        self.failed = self.failed.saturating_add(1);
        let own = doubled.min(last.max(first)).mul_f64(chance);
        own.max(asked.min(ASKED_LAST))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_bound_and_heed_the_server() {
        let first = Duration::from_millis(100);
        let mut pauses = Pauses::new(Retries {
            most: 99,
            first,
            last: PAUSE_LAST,
            count: Arc::default(),
        });
        let all: Vec<_> = (0..9).map(|_| pauses.next(Duration::ZERO, 1.0)).collect();
        assert_eq!(all[..3], [1, 2, 4].map(|n| first * n));
        assert_eq!(all[8], PAUSE_LAST);
        let asked = Duration::from_secs(30);
        assert_eq!(pauses.next(asked, 0.5), asked);
        assert_eq!(pauses.next(Duration::MAX, 0.5), ASKED_LAST);
    }
}
