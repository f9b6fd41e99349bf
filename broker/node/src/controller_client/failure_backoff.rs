//! Backoff for controller calls that their callers repeat until they succeed.

use std::sync::Mutex;
use std::time::Duration;

use ottla_client::Backoff;
use ottla_proto::limits::CONTROL_PAUSE_MS;
use tokio::time::{Instant, sleep_until};

const MAX_DELAY: Duration = Duration::from_secs(1);

/// The pause between two attempts to find the active controller. It grows only once an election should be over.
pub fn search_pause(round: usize) -> Duration {
    Duration::from_millis(CONTROL_PAUSE_MS << (round.saturating_sub(30) / 10).min(2))
}

pub struct FailureBackoff(Mutex<Backoff>);

impl Default for FailureBackoff {
    fn default() -> Self {
        let first = Duration::from_millis(CONTROL_PAUSE_MS / 2);
        FailureBackoff(Mutex::new(Backoff::new(first, MAX_DELAY)))
    }
}

impl FailureBackoff {
    /// Delays an error, so that the caller can retry at once with current data. The call's own duration counts
    /// towards the delay.
    pub async fn call<T, E>(&self, call: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let began = Instant::now();
        let result = call.await;
        if result.is_ok() {
            self.0.lock().expect("never poisoned").reset();
        } else {
            let delay = self.0.lock().expect("never poisoned").next_delay();
            sleep_until(began + delay).await;
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_backs_off_only_after_an_election_should_be_over() {
        let pauses = [0, 39, 40, 50, 1000].map(|round| search_pause(round).as_millis());
        assert_eq!(pauses, [50, 50, 100, 200, 200]);
    }

    #[tokio::test(start_paused = true)]
    async fn immediate_failures_back_off_until_a_success() {
        let backoff = FailureBackoff::default();
        for _ in 0..2 {
            let (began, mut attempts) = (Instant::now(), 0);
            while began.elapsed() < Duration::from_secs(10) && attempts < 100 {
                let failed = backoff.call(async { Err::<(), _>("disk full") }).await;
                assert_eq!(failed, Err("disk full"));
                attempts += 1;
            }
            assert!((15..=17).contains(&attempts), "{attempts}");
            assert_eq!(backoff.call(async { Ok::<_, ()>(1) }).await, Ok(1));
        }
    }
}
