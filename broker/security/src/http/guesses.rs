//! Limits how fast an address can try passwords for a user.
//!
//! Different wrong passwords count against the address and user. Repeats of one count only against that password, so a
//! client with an outdated password does not lock out the others at its address.

use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;

use super::scram::Verdict;
use super::throttle::Throttle;
use super::turns::Turns;

#[derive(Default)]
pub(super) struct Guesses {
    /// Parallel attempts would all pass the throttle before the first is counted.
    turns: Turns<(IpAddr, String)>,
    throttle: Mutex<Throttle>,
}

/// Counted when it is dropped, so also if the client disconnects before the verdict.
pub(super) struct Attempt<'a> {
    guesses: &'a Guesses,
    guess: (IpAddr, &'a str, &'a str),
    is_right: Option<bool>,
    _turn: OwnedMutexGuard<()>,
}

impl Guesses {
    /// The error says how long the client must wait.
    pub async fn begin<'a>(
        &'a self,
        address: IpAddr,
        user: &'a str,
        password: &'a str,
    ) -> Result<Attempt<'a>, Duration> {
        let turn = self.turns.take((address, user.to_owned())).await;
        let (throttle, guess) = (self.throttle(), (address, user, password));
        match throttle.wait((address, user)).max(throttle.wait(guess)) {
            Some(wait) => Err(wait),
            None => Ok(Attempt {
                guesses: self,
                guess,
                is_right: None,
                _turn: turn,
            }),
        }
    }

    fn throttle(&self) -> MutexGuard<'_, Throttle> {
        self.throttle.lock().expect("never poisoned")
    }
}

impl Attempt<'_> {
    pub fn end(mut self, verdict: &Verdict) {
        self.is_right = match verdict {
            Verdict::Accepted => Some(true),
            Verdict::Rejected(_) => Some(false),
            Verdict::Unavailable(_) => None,
        };
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let (mut throttle, (address, user, _)) = (self.guesses.throttle(), self.guess);
        match self.is_right {
            // The user's count stays, or a busy client would keep resetting it for a guesser at the same address.
            Some(true) => throttle.succeeded(self.guess),
            _ if !throttle.has_failed(self.guess) => {
                throttle.failed((address, user));
                throttle.failed(self.guess);
            }
            Some(false) => throttle.failed(self.guess),
            // A client that retries during an outage is not guessing.
            None => {}
        }
    }
}
