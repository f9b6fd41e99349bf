//! Keeps a task from sending once another task may own its partitions.
//!
//! A successful commit proves that the task is a member of its group. The group cannot expel it for about a session
//! timeout after that, so requests are sent only within half of that time. A worker that wakes from a pause finds its
//! lease expired, fails to commit, and learns of the revocation before it repeats any request.

use std::collections::HashMap;
use std::time::{Duration, Instant, SystemTime};

use ottla_connect::data::RawRecord;
use ottla_connect::sink::TopicPartition;
use tokio::sync::watch;

/// Until the runtime names the session timeout: half of the client's default.
const TERM: Duration = Duration::from_millis(22_500);

/// Both clocks: the monotonic one stands still while a machine is suspended, and the other can be set back.
#[derive(Clone, Copy)]
struct Moment(Instant, SystemTime);

impl Moment {
    fn now() -> Moment {
        Moment(Instant::now(), SystemTime::now())
    }

    fn age(self) -> Duration {
        self.0.elapsed().max(self.1.elapsed().unwrap_or_default())
    }
}

struct State {
    term: Duration,
    /// When the last successful commit was prepared.
    granted: Option<Moment>,
    revocations: u64,
    /// The number of each partition's latest revocation.
    revoked: HashMap<TopicPartition, u64>,
}

impl State {
    fn is_younger_than(&self, age: Duration) -> bool {
        self.granted.is_some_and(|granted| granted.age() < age)
    }
}

pub struct Lease {
    state: watch::Sender<State>,
    asked: Option<Moment>,
}

impl Default for Lease {
    fn default() -> Lease {
        Lease {
            state: watch::Sender::new(State {
                term: TERM,
                granted: None,
                revocations: 0,
                revoked: HashMap::new(),
            }),
            asked: None,
        }
    }
}

impl Lease {
    pub fn set_session_timeout(&self, timeout: Duration) {
        self.state.send_modify(|state| state.term = timeout / 2);
    }

    pub fn needs_renewal(&self) -> bool {
        let state = self.state.borrow();
        !state.is_younger_than(state.term / 2)
    }

    /// A commit is about to be sent.
    pub fn ask(&mut self) {
        self.asked = Some(Moment::now());
    }

    /// That commit has succeeded.
    pub fn grant(&mut self) {
        if let Some(asked) = self.asked.take() {
            self.state.send_modify(|state| state.granted = Some(asked));
        }
    }

    /// Nothing is sent until the next commit.
    pub fn suspend(&mut self) {
        self.asked = None;
        self.state.send_modify(|state| state.granted = None);
    }

    pub fn revoke(&self, partitions: &[TopicPartition]) {
        self.state.send_modify(|state| {
            state.revocations += 1;
            let number = state.revocations;
            let revoked = partitions.iter().map(|tp| (tp.clone(), number));
            state.revoked.extend(revoked);
        });
    }

    /// For a batch whose records are all of partitions that the task owns now.
    pub fn permit(&self) -> Permit {
        Permit {
            revocations: self.state.borrow().revocations,
            state: self.state.subscribe(),
        }
    }
}

/// A batch's view of the lease.
pub struct Permit {
    state: watch::Receiver<State>,
    revocations: u64,
}

impl Permit {
    /// Waits until a request may be sent.
    pub async fn wait(&mut self) {
        let valid = |state: &State| state.is_younger_than(state.term);
        if self.state.wait_for(valid).await.is_err() {
            // The sink is gone, and has aborted this batch.
            std::future::pending::<()>().await;
        }
    }

    /// False if the record's partition has been revoked since the batch was first sent.
    pub fn covers(&self, record: &RawRecord) -> bool {
        let state = self.state.borrow();
        state.revocations == self.revocations
            || (state.revoked.get(&TopicPartition::of(record)))
                .is_none_or(|n| *n <= self.revocations)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn requests_wait_for_a_recent_commit() {
        let mut lease = Lease::default();
        let mut permit = lease.permit();
        let mut may_send = || permit.wait().now_or_never().is_some();
        assert!(!may_send() && lease.needs_renewal());
        lease.ask();
        assert!(!may_send());
        lease.grant();
        assert!(may_send() && !lease.needs_renewal());
        // The machine was suspended between a commit and its response.
        lease.asked = Some(Moment(Instant::now(), SystemTime::now() - TERM));
        lease.grant();
        assert!(!may_send() && lease.needs_renewal());
    }
}
