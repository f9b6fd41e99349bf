//! Pauses between tries: doubled, with a random part, and bounded.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ottla_client::Backoff;
use ottla_connect::config::Settings;

use super::error::RequestError;
use super::requests::{Requests, Tracked};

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
    pub requests: Arc<Requests>,
}

impl Retries {
    /// As `max.retries` and `retry.backoff.ms` say.
    pub fn of(settings: &Settings) -> Retries {
        Retries {
            most: settings.long("max.retries") as u32,
            first: Duration::from_millis(settings.long("retry.backoff.ms") as u64),
            last: PAUSE_LAST,
            count: Arc::default(),
            requests: Arc::default(),
        }
    }
}

/// The tries of one request.
pub struct Pauses {
    retries: Retries,
    failed: u32,
    backoff: Backoff,
    /// When the request began, or something last got through.
    progressed: Instant,
    failure: Option<Tracked>,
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
        Pauses {
            backoff: Backoff::new(retries.first, retries.last.max(retries.first)),
            retries,
            failed: 0,
            progressed: Instant::now(),
            failure: None,
        }
    }

    /// Something got through.
    pub fn reset(&mut self) {
        self.failed = 0;
        self.backoff.reset();
        (self.progressed, self.failure) = (Instant::now(), None);
    }

    /// Waits before the next try, no shorter than the server `asked` for. `who` and `why` are for the log.
    pub async fn wait(
        &mut self,
        who: &str,
        why: RequestError,
        asked: Duration,
    ) -> Result<(), Exhausted> {
        if self.failed >= self.retries.most {
            return Err(Exhausted {
                most: self.retries.most,
                why: why.to_string(),
            });
        }
        if self.failed % SAY_EVERY == 1 {
            tracing::warn!("{who}: retrying a request after an error: {why}");
        }
        self.retries.count.fetch_add(1, Ordering::Relaxed);
        self.failure = Some(self.retries.requests.failed(self.progressed, why));
        tokio::time::sleep(self.next(asked)).await;
        Ok(())
    }

    fn next(&mut self, asked: Duration) -> Duration {
        self.failed = self.failed.saturating_add(1);
        self.backoff.next_delay().max(asked.min(ASKED_LAST))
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
            requests: Arc::default(),
        });
        let all: Vec<_> = (0..9).map(|_| pauses.next(Duration::ZERO)).collect();
        assert!(all[0] <= first && all[2] > first * 3, "{all:?}");
        assert!((PAUSE_LAST / 2..=PAUSE_LAST).contains(&all[8]), "{all:?}");
        let asked = Duration::from_secs(30);
        assert_eq!(pauses.next(asked), asked);
        assert_eq!(pauses.next(Duration::MAX), ASKED_LAST);
    }
}
