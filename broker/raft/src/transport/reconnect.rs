//! The reconnect policy of one peer, shared by all Raft groups and channels: capped exponential backoff with jitter.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::Backoff;
use ottla_proto::limits::{PEER_REDIAL_MAX_MS, PEER_REDIAL_MIN_MS};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use crate::transport::link::Link;

const MIN_DELAY: Duration = Duration::from_millis(PEER_REDIAL_MIN_MS);
const MAX_DELAY: Duration = Duration::from_millis(PEER_REDIAL_MAX_MS);

pub(crate) struct Reconnect {
    state: Mutex<State>,
    /// Gives callers their turns in the order of arrival.
    queue: tokio::sync::Mutex<()>,
    /// The next attempt may have moved to an earlier time.
    advanced: Notify,
}

struct State {
    /// Zero while the peer is healthy.
    delay: Duration,
    backoff: Backoff,
    next_attempt: Instant,
    last_failure: Instant,
    random: SmallRng,
}

impl State {
    /// Schedules the next attempt after half of the delay to all of it.
    fn schedule(&mut self) {
        let pause = self.random.random_range(self.delay / 2..=self.delay);
        self.next_attempt = Instant::now() + pause;
    }
}

impl Reconnect {
    /// `seed` makes the jitter repeatable in simulations.
    pub fn new(seed: u64) -> Reconnect {
        Reconnect {
            state: Mutex::new(State {
                delay: Duration::ZERO,
                backoff: Backoff::new(MIN_DELAY, MAX_DELAY),
                next_attempt: Instant::now(),
                last_failure: Instant::now(),
                random: SmallRng::seed_from_u64(seed),
            }),
            queue: tokio::sync::Mutex::new(()),
            advanced: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("never poisoned")
    }

    /// Waits until the caller may make one connection attempt.
    pub async fn turn(&self) {
        let _first = self.queue.lock().await;
        loop {
            let next_attempt = self.state().next_attempt;
            if next_attempt <= Instant::now() {
                return self.state().schedule();
            }
            tokio::select! {
                biased;
                () = self.advanced.notified() => {}
                () = sleep_until(next_attempt) => {}
            }
        }
    }

    /// An attempt failed.
    pub fn failed(&self) {
        let mut state = self.state();
        state.delay = state.backoff.next_exact_delay();
        state.last_failure = Instant::now();
        state.schedule();
    }

    /// Waits for the end of a new link. Only a link that stays open ends the backoff: the peer may accept connections
    /// just to close them.
    pub async fn watch(&self, link: &Link) {
        if timeout(MAX_DELAY, link.closed()).await.is_ok() {
            return self.failed();
        }
        self.reset();
        link.closed().await;
    }

    /// There is evidence that the peer runs: ends the backoff. The minimum delay after a failure still applies, so
    /// that two nodes whose connections to each other fail cannot wake each other in a loop.
    pub fn reset(&self) {
        let mut state = self.state();
        state.delay = Duration::ZERO;
        state.backoff.reset();
        state.next_attempt = state.next_attempt.min(state.last_failure + MIN_DELAY);
        self.advanced.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_many_failures() -> Reconnect {
        let reconnect = Reconnect::new(1);
        (0..20).for_each(|_| reconnect.failed());
        reconnect
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_are_capped_and_jittered() {
        let reconnect = after_many_failures();
        let mut pauses = Vec::new();
        for _ in 0..20 {
            let began = Instant::now();
            reconnect.turn().await;
            reconnect.failed();
            pauses.push(began.elapsed());
        }
        assert!(
            pauses
                .iter()
                .all(|pause| (MAX_DELAY / 2..=MAX_DELAY).contains(pause))
        );
        assert!(pauses.iter().any(|pause| *pause != pauses[0]));
    }

    #[tokio::test(start_paused = true)]
    async fn hearing_from_the_peer_ends_the_backoff() {
        let (reconnect, began) = (after_many_failures(), Instant::now());
        tokio::join!(reconnect.turn(), async { reconnect.reset() });
        assert_eq!(began.elapsed(), MIN_DELAY);
    }
}
