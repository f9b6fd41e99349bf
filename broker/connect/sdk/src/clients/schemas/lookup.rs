//! A lookup that runs in the background until the registry gives a definite answer.

use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use ottla_connect::error::{ConnectError, ErrorKind};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use crate::base::secrets;
use crate::clients::certificates::lock;
use crate::clients::http::{Answer, Pauses, RequestError, Retries};

/// How long a caller waits for a running lookup.
const WAIT: Duration = Duration::from_millis(50);

/// A request has failed in a way that says nothing about the schema.
pub struct Outage {
    pub cause: String,
    pub retry_after: Duration,
}

impl Outage {
    pub fn new(cause: impl ToString) -> Outage {
        Outage {
            cause: cause.to_string(),
            retry_after: Duration::ZERO,
        }
    }

    pub fn unexpected(request: &str, answer: &Answer) -> Outage {
        Outage {
            cause: format!("unexpected response to {request}: {}", answer.reason()),
            retry_after: answer.retry_after(),
        }
    }
}

/// Retries the requests of one lookup.
#[derive(Clone)]
pub struct Retrier {
    /// For the log.
    owner: Arc<str>,
    retries: Retries,
    cause: Arc<Mutex<Option<String>>>,
}

impl Retrier {
    pub async fn run<T, F: Future<Output = Result<T, Outage>>>(
        &self,
        request: impl Fn() -> F,
    ) -> T {
        let mut pauses = Pauses::new(self.retries.clone());
        loop {
            let outage = match request().await {
                Ok(answer) => return answer,
                Err(outage) => outage,
            };
            let cause = secrets::hide(&outage.cause).replace(char::is_control, " ");
            *lock(&self.cause) = Some(cause.clone());
            if pauses
                .wait(&self.owner, RequestError::new(cause), outage.retry_after)
                .await
                .is_err()
            {
                pauses.reset();
            }
        }
    }
}

struct Running<K, T> {
    key: K,
    answer: mpsc::Receiver<T>,
    task: AbortHandle,
}

impl<K, T> Drop for Running<K, T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Runs one lookup at a time. Dropping it cancels the lookup.
pub struct Lookup<K, T> {
    runtime: Handle,
    retrier: Retrier,
    running: Option<Running<K, T>>,
}

impl<K: PartialEq, T: Send + 'static> Lookup<K, T> {
    pub fn new(runtime: &Handle, owner: &str, retries: &Retries) -> Self {
        Lookup {
            runtime: runtime.clone(),
            retrier: Retrier {
                owner: format!("{owner}: schema registry").into(),
                retries: retries.clone(),
                cause: Arc::default(),
            },
            running: None,
        }
    }

    /// The answer for this key, or a retriable error. The call that starts a lookup never waits for it, so a task
    /// returns to its loop between any two lookups.
    pub fn poll<F>(&mut self, key: K, start: impl FnOnce(Retrier) -> F) -> Result<T, ConnectError>
    where
        F: Future<Output = T> + Send + 'static,
    {
        match self.running.take().filter(|running| running.key == key) {
            Some(running) => match running.answer.recv_timeout(WAIT) {
                Ok(answer) => return Ok(answer),
                Err(mpsc::RecvTimeoutError::Timeout) => self.running = Some(running),
                // The runtime is shutting down.
                Err(mpsc::RecvTimeoutError::Disconnected) => std::thread::sleep(WAIT),
            },
            None => {
                self.retrier.cause = Arc::default();
                let (sender, answer) = mpsc::channel();
                let lookup = start(self.retrier.clone());
                let task = self
                    .runtime
                    .spawn(async move { sender.send(lookup.await).is_ok() });
                let task = task.abort_handle();
                self.running = Some(Running { key, answer, task });
            }
        }
        let waiting = ConnectError::retriable("Waiting for the schema registry");
        Err(match lock(&self.retrier.cause).clone() {
            Some(cause) => waiting.because(ConnectError::new(ErrorKind::Connect, cause)),
            None => waiting,
        })
    }
}
