//! The connection to one node that all control calls share. The number of connection attempts, each of which may be a
//! TLS handshake and a login, does not depend on the number of callers.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use ottla_client::Backoff;
use ottla_proto::limits::{CONTROL_PAUSE_MS, PEER_DIAL_MS, PEER_REDIAL_MIN_MS};
use tokio::time::{Instant, sleep_until, timeout};

/// Short, because a caller that looks for the active controller waits this long before it asks the next voter.
const MAX_DELAY: Duration = Duration::from_millis(2 * CONTROL_PAUSE_MS);

pub struct SharedConnection<T> {
    open: Mutex<Option<T>>,
    /// Held during an attempt and the delay before it.
    attempts: tokio::sync::Mutex<Attempts>,
}

struct Attempts {
    backoff: Backoff,
    next: Instant,
    /// When the last failed attempt began, and its error.
    failure: Option<(Instant, String)>,
}

impl<T> Default for SharedConnection<T> {
    fn default() -> Self {
        SharedConnection {
            open: Mutex::new(None),
            attempts: tokio::sync::Mutex::new(Attempts {
                backoff: Backoff::new(Duration::from_millis(PEER_REDIAL_MIN_MS), MAX_DELAY),
                next: Instant::now(),
                failure: None,
            }),
        }
    }
}

impl<T: Clone> SharedConnection<T> {
    fn open(&self) -> MutexGuard<'_, Option<T>> {
        self.open.lock().expect("never poisoned")
    }

    pub fn current(&self) -> Option<T> {
        self.open().clone()
    }

    pub fn discard(&self) {
        *self.open() = None;
    }

    /// Waits for the result of the next attempt, which is `dial` or that of another caller. An error is never older
    /// than this call, so a node that has just returned is reached.
    pub async fn connect(
        &self,
        dial: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        let asked = Instant::now();
        let mut attempts = self.attempts.lock().await;
        if let Some(connection) = self.current() {
            return Ok(connection);
        }
        if let Some((began, error)) = &attempts.failure
            && *began > asked
        {
            return Err(error.clone());
        }
        // A successful attempt does not end the backoff: the node may accept connections only to close them.
        if attempts.next.elapsed() > MAX_DELAY {
            attempts.backoff.reset();
        }
        sleep_until(attempts.next).await;
        let began = Instant::now();
        attempts.next = began + attempts.backoff.next_delay();
        let result = timeout(Duration::from_millis(PEER_DIAL_MS), dial).await;
        let result = result.unwrap_or_else(|_| Err("timed out connecting".to_owned()));
        match &result {
            Ok(connection) => *self.open() = Some(connection.clone()),
            Err(error) => attempts.failure = Some((began, error.clone())),
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// The number of attempts that 100 callers make in 10 s if they retry at once.
    async fn attempts(takes: Duration, result: Result<(), String>) -> u32 {
        let (connection, count) = (SharedConnection::default(), Cell::new(0));
        let dial = async || {
            count.set(count.get() + 1);
            sleep(takes).await;
            result.clone()
        };
        let until = Instant::now() + Duration::from_secs(10);
        let caller = async || {
            while Instant::now() < until {
                assert_eq!(connection.connect(dial()).await.is_ok(), result.is_ok());
                if result.is_ok() {
                    // The first request fails.
                    sleep(takes).await;
                    connection.discard();
                }
            }
        };
        join_all((0..100).map(|_| caller())).await;
        count.get()
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_their_attempts() {
        let (quick, error) = (Duration::from_millis(1), Err("refused".to_owned()));
        let refusing = attempts(quick, error.clone()).await;
        assert!((95..=135).contains(&refusing), "{refusing}");
        let closing = attempts(quick, Ok(())).await;
        assert!((95..=135).contains(&closing), "{closing}");
        let silent = attempts(Duration::from_secs(3600), error).await;
        assert!((10..=12).contains(&silent), "{silent}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_call_after_an_outage_succeeds() {
        let connection = SharedConnection::default();
        for _ in 0..10 {
            let refused = Err("refused".to_owned());
            assert_eq!(connection.connect(async { refused.clone() }).await, refused);
        }
        assert_eq!(connection.connect(async { Ok(1) }).await, Ok(1));
        assert_eq!(connection.connect(async { Ok(2) }).await, Ok(1));
    }
}
