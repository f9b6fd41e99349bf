//! Lets requests finish when the worker stops. A sender whose request is cut off would store its records twice.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{RwLock, RwLockReadGuard};
use tokio::time::timeout;

#[derive(Default)]
pub struct Drain {
    has_begun: AtomicBool,
    /// Each request in flight holds it for reading.
    requests: RwLock<()>,
}

impl Drain {
    pub(super) fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::SeqCst)
    }

    /// What a request holds until it is answered. `None` once the worker is stopping.
    pub(super) fn admit(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.requests.try_read().ok().filter(|_| !self.has_begun())
    }

    /// Refuses new requests, and waits at most `wait` for those in flight.
    pub async fn run(&self, wait: Duration) {
        self.has_begun.store(true, Ordering::SeqCst);
        if timeout(wait, self.requests.write()).await.is_err() {
            tracing::warn!("requests to HTTP sources did not finish within {wait:?}");
        }
    }
}
