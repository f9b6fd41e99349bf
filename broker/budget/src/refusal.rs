//! Why work was refused, and when to try it again.

use std::fmt;
use std::time::{Duration, Instant};

use ottla_base::Backoff;
use ottla_base::limits::Limit;

use crate::KEY;

static MEMORY: Limit = Limit::new("service_memory", "See docs/reference/service-budget.md.");
static CPU: Limit = Limit::new("service_cpu", "See docs/reference/service-budget.md.");

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    is_transient: bool,
    message: String,
}

impl Refusal {
    fn new(limit: &Limit, is_transient: bool, message: String) -> Refusal {
        limit.reached(&message);
        Refusal {
            is_transient,
            message,
        }
    }

    pub(crate) fn too_large(purpose: &str, limit: usize) -> Refusal {
        let message = format!(
            "this needs more than the {limit} bytes of memory for {purpose}. Make it smaller, or raise {KEY}"
        );
        Refusal::new(&MEMORY, false, message)
    }

    pub(crate) fn full(purpose: &str, limit: usize) -> Refusal {
        let message = format!(
            "the {limit} bytes of memory for {purpose} are in use. Try again later, or raise {KEY}"
        );
        Refusal::new(&MEMORY, true, message)
    }

    pub(crate) fn too_slow(limit: Duration) -> Refusal {
        Refusal::new(
            &CPU,
            false,
            format!("this needs more than {limit:?} of CPU time. Make it simpler"),
        )
    }

    pub(crate) fn busy() -> Refusal {
        let message = "the threads for schemas, rules and HTTP sources are in use. Try again later";
        Refusal::new(&CPU, true, message.to_owned())
    }

    /// Whether other work is the cause, so that a later attempt can succeed.
    pub fn is_transient(&self) -> bool {
        self.is_transient
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Refusal {}

/// The backoff of a caller that polls.
pub struct Retry {
    backoff: Backoff,
    last: Option<(Instant, Refusal)>,
}

impl Default for Retry {
    fn default() -> Retry {
        Retry {
            backoff: Backoff::new(Retry::POLL, Retry::DELAY_MAX),
            last: None,
        }
    }
}

impl Retry {
    const DELAY_MAX: Duration = Duration::from_secs(60);
    const POLL: Duration = Duration::from_millis(100);

    /// Until the next attempt is due, sleeps briefly and repeats the last refusal.
    pub fn wait(&self) -> Result<(), Refusal> {
        match &self.last {
            Some((due, refusal)) if Instant::now() < *due => {
                std::thread::sleep(Retry::POLL);
                Err(refusal.clone())
            }
            _ => Ok(()),
        }
    }

    pub fn delay(&mut self, refusal: &Refusal) {
        if self
            .last
            .as_ref()
            .is_some_and(|(due, _)| due.elapsed() > Retry::DELAY_MAX)
        {
            self.backoff.reset();
        }
        self.last = Some((Instant::now() + self.backoff.next_delay(), refusal.clone()));
    }
}
