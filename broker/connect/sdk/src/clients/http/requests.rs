//! A sink's requests that are unanswered or being retried, for its task's status.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::error::RequestError;
use crate::base::problems::{DESTINATION_UNAVAILABLE, Problem};
use crate::base::system::now_ms;

/// A request is a problem once it has been retried for this long.
const RETRIED_FOR: Duration = Duration::from_secs(10);
/// The same for one attempt without a response, plus a second for each mebibyte of its body.
const UNANSWERED_FOR: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub struct Requests {
    next_id: AtomicU64,
    open: Mutex<BTreeMap<u64, Open>>,
}

#[derive(Debug)]
struct Open {
    began: Instant,
    patience: Duration,
    /// Of the last attempt. `None` for an attempt that is under way.
    error: Option<RequestError>,
}

/// Keeps a request in [`Requests`] until it is dropped.
pub(super) struct Tracked {
    requests: Arc<Requests>,
    id: u64,
}

impl Requests {
    fn open(&self) -> MutexGuard<'_, BTreeMap<u64, Open>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn track(self: &Arc<Self>, request: Open) -> Tracked {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.open().insert(id, request);
        let requests = self.clone();
        Tracked { requests, id }
    }

    /// Notes a failed attempt of a request that `began` then.
    pub(super) fn failed(self: &Arc<Self>, began: Instant, error: RequestError) -> Tracked {
        self.track(Open {
            began,
            patience: RETRIED_FOR,
            error: Some(error),
        })
    }

    /// Awaits one attempt, whose body has this size.
    pub async fn attempt<T>(self: &Arc<Self>, bytes: usize, sent: impl Future<Output = T>) -> T {
        let _tracked = self.track(Open {
            began: Instant::now(),
            patience: UNANSWERED_FOR + Duration::from_secs(bytes as u64 >> 20),
            error: None,
        });
        sent.await
    }

    /// About the oldest request that takes too long. Response bodies can quote records, so they need `shows_records`.
    pub fn problem(&self, shows_records: bool) -> Option<Problem> {
        let open = self.open();
        let overdue = open.values().filter(|r| r.began.elapsed() >= r.patience);
        let oldest = overdue.min_by_key(|request| (request.error.is_none(), request.began))?;
        let cause = match &oldest.error {
            None => "the destination does not respond".to_owned(),
            Some(error) => {
                let shown = error.shown(shows_records);
                format!("requests to the destination fail: {shown}")
            }
        };
        let since_ms = now_ms() - oldest.began.elapsed().as_millis() as i64;
        Some(DESTINATION_UNAVAILABLE.because(cause).since(since_ms))
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        self.requests.open().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_quotes_a_body_only_if_records_may_be_shown() {
        let requests = Arc::new(Requests::default());
        let tracked = requests.track(Open {
            began: Instant::now(),
            patience: Duration::ZERO,
            error: Some(RequestError::response(503, "busy with card 4111".into())),
        });
        let cause = |shows_records| requests.problem(shows_records).unwrap().cause;
        assert_eq!(
            cause(true),
            "requests to the destination fail: busy with card 4111"
        );
        assert_eq!(cause(false), "requests to the destination fail: status 503");
        drop(tracked);
        assert!(requests.problem(true).is_none());
    }
}
