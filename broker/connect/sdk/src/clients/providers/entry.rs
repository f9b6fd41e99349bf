//! The last value of one secret, parameter or object. At most one request for it is in flight, on its own thread.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ottla_client::Backoff;

use super::client::{Client, Failure};
use super::reference::Item;
use crate::clients::certificates::lock;

const BACKOFF_FIRST: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// How long all references of one configuration may take.
const WAIT: Duration = Duration::from_secs(10);
/// The same where an earlier value can be used instead.
const WAIT_WITH_FALLBACK: Duration = Duration::from_secs(3);

pub struct Entry {
    client: Arc<Client>,
    item: Item,
    state: Mutex<State>,
    has_read: Condvar,
}

struct State {
    last: Last,
    /// When the last request ended.
    read_at: Option<Instant>,
    is_reading: bool,
    /// The last failure since the last value that was not an outage. An outage does not bring that value back.
    refusal: Option<Failure>,
    backoff: Backoff,
    /// After a failure.
    retry_at: Instant,
}

#[derive(Clone, Default)]
pub struct Last {
    /// Of the last request that succeeded.
    pub value: Option<Arc<str>>,
    /// Of the last request.
    pub failure: Option<Failure>,
}

impl Entry {
    pub fn new(client: Arc<Client>, item: Item) -> Entry {
        let state = State {
            last: Last::default(),
            read_at: None,
            is_reading: false,
            refusal: None,
            backoff: Backoff::new(BACKOFF_FIRST, BACKOFF_MAX),
            retry_at: Instant::now(),
        };
        Entry {
            client,
            item,
            state: Mutex::new(state),
            has_read: Condvar::new(),
        }
    }

    fn name(&self) -> String {
        format!("{}:{}", self.client.definition.name, self.item.name)
    }

    pub fn last(&self) -> Last {
        lock(&self.state).last.clone()
    }

    /// Starts a request if the value is older than `ttl`, or a failed one is due again. Never blocks.
    pub fn refresh(self: &Arc<Self>, ttl: Duration) {
        let mut state = lock(&self.state);
        let is_due = match state.last.failure {
            Some(_) => state.retry_at <= Instant::now(),
            None => state.read_at.is_some_and(|at| at.elapsed() >= ttl),
        };
        if is_due {
            self.start(&mut state);
        }
    }

    /// The result of a request that ends after `since`. While the service is unavailable, the last value.
    pub fn read(self: &Arc<Self>, since: Instant) -> Result<Arc<str>, Failure> {
        let mut state = lock(&self.state);
        let is_backing_off = matches!(state.last.failure, Some(Failure::Transient(_)))
            && Instant::now() < state.retry_at;
        if !is_backing_off && state.read_at < Some(since) && since.elapsed() < WAIT {
            self.start(&mut state);
            let limit = if state.last.value.is_some() {
                WAIT_WITH_FALLBACK
            } else {
                WAIT
            };
            let left = limit.saturating_sub(since.elapsed());
            let waited = self
                .has_read
                .wait_timeout_while(state, left, |state| state.is_reading);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        if self.client.definition.ignores_missing && matches!(state.refusal, Some(Failure::Missing))
        {
            return Err(Failure::Missing);
        }
        match (&state.last.value, &state.last.failure) {
            (Some(value), None | Some(Failure::Transient(_))) if state.refusal.is_none() => {
                Ok(value.clone())
            }
            (_, Some(failure)) => Err(failure.clone()),
            (_, None) => Err(Failure::Transient(format!(
                "no response within {} s",
                WAIT.as_secs()
            ))),
        }
    }

    fn start(self: &Arc<Self>, state: &mut State) {
        if std::mem::replace(&mut state.is_reading, true) {
            return;
        }
        let entry = self.clone();
        let read = move || {
            let result = entry.client.read(&entry.item);
            entry.finish(&mut lock(&entry.state), result);
        };
        if let Err(error) = std::thread::Builder::new()
            .name("provider".into())
            .spawn(read)
        {
            let failure = Failure::Transient(format!("failed to start a thread: {error}"));
            self.finish(state, Err(failure));
        }
    }

    fn finish(&self, state: &mut State, result: Result<String, Failure>) {
        let now = Instant::now();
        match result {
            Ok(value) => {
                (state.last.value, state.last.failure) = (Some(value.into()), None);
                state.refusal = None;
                state.backoff.reset();
            }
            Err(failure) => {
                if state.last.value.is_some() && state.last.failure.is_none() {
                    tracing::warn!("{}", self.warning(&failure));
                }
                if !matches!(failure, Failure::Transient(_)) {
                    state.refusal = Some(failure.clone());
                }
                state.last.failure = Some(failure);
                state.retry_at = now + state.backoff.next_delay();
            }
        }
        (state.read_at, state.is_reading) = (Some(now), false);
        self.has_read.notify_all();
    }

    pub fn warning(&self, failure: &Failure) -> String {
        format!(
            "cannot read {} again, so its last value stays in use: {failure}",
            self.name()
        )
    }
}
