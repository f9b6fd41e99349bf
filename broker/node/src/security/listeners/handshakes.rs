//! Lets a TLS handshake and login outlive the connection attempt that began it.
//!
//! Callers give an attempt one second. On an overloaded node or a slow network, a login can take longer. If each
//! attempt started over, none would finish, and the wasted work would keep both nodes overloaded.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use ottla_proto::config::HostPort;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// How long a handshake may take, and how long its connection waits for a caller.
const LIFETIME: Duration = Duration::from_secs(5);

/// The handshakes whose callers have given up.
pub(super) struct Handshakes<T>(Mutex<Vec<Running<T>>>);

pub(super) struct Running<T> {
    address: HostPort,
    deadline: Instant,
    result: oneshot::Receiver<T>,
}

impl<T: Send + 'static> Running<T> {
    pub fn start(
        address: &HostPort,
        handshake: impl Future<Output = T> + Send + 'static,
    ) -> Running<T> {
        let (sender, result) = oneshot::channel();
        let deadline = Instant::now() + LIFETIME;
        tokio::spawn(timeout_at(deadline, async move {
            let _ = sender.send(handshake.await);
        }));
        Running {
            address: address.clone(),
            deadline,
            result,
        }
    }
}

impl<T> Handshakes<T> {
    pub fn new() -> Handshakes<T> {
        Handshakes(Mutex::default())
    }

    fn abandoned(&self) -> MutexGuard<'_, Vec<Running<T>>> {
        self.0.lock().expect("never poisoned")
    }

    /// The oldest abandoned handshake with this address.
    pub fn resume(&self, address: &HostPort) -> Option<Running<T>> {
        let (mut abandoned, now) = (self.abandoned(), Instant::now());
        abandoned.retain(|running| now < running.deadline);
        let index = abandoned
            .iter()
            .position(|running| running.address == *address)?;
        Some(abandoned.remove(index))
    }

    /// `None` if the handshake timed out. If this future is dropped, the next caller can resume the handshake.
    pub async fn finish(&self, running: Running<T>) -> Option<T> {
        let mut waiting = Waiting(self, Some(running));
        let result = (&mut waiting.1.as_mut()?.result).await;
        waiting.1 = None;
        result.ok()
    }
}

struct Waiting<'a, T>(&'a Handshakes<T>, Option<Running<T>>);

impl<T> Drop for Waiting<'_, T> {
    fn drop(&mut self) {
        self.0.abandoned().extend(self.1.take());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_handshake_finishes_across_attempts_and_a_stalled_one_ends() {
        let address = HostPort {
            host: "peer".into(),
            port: 1,
        };
        for (takes_ms, expected) in [(2500, (3, Some(()))), (60_000, (5, None))] {
            let handshakes = Handshakes::new();
            let mut running = Running::start(&address, sleep(Duration::from_millis(takes_ms)));
            let mut attempts = 1;
            let result = loop {
                match timeout(Duration::from_millis(1100), handshakes.finish(running)).await {
                    Ok(result) => break result,
                    Err(_) => running = handshakes.resume(&address).unwrap(),
                }
                attempts += 1;
            };
            assert_eq!((attempts, result), expected);
            assert!(handshakes.resume(&address).is_none());
        }
    }
}
