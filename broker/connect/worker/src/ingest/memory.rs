//! The memory that all requests in flight share. A request never waits for memory, so requests cannot deadlock.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_connect::config::tables::rest::INGEST_MEMORY;
use ottla_proto::limits::Limit;

use super::refusal::{Reason, Refusal};

static MEMORY: Limit = Limit::new(
    "http_source_memory",
    "Check that the brokers keep up, then add workers or raise ottla.ingest.memory.bytes.",
);

pub struct Budget {
    limit: usize,
    used: AtomicUsize,
    /// A share also counts against the budget that it is a part of.
    whole: Option<Arc<Budget>>,
}

impl Budget {
    pub fn new(limit: usize) -> Arc<Budget> {
        Arc::new(Budget {
            limit,
            used: AtomicUsize::new(0),
            whole: None,
        })
    }

    /// A part of this budget, of at most `limit` bytes.
    pub fn share(self: &Arc<Self>, limit: usize) -> Arc<Budget> {
        Arc::new(Budget {
            limit,
            used: AtomicUsize::new(0),
            whole: Some(self.clone()),
        })
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub fn lease(self: &Arc<Self>) -> Lease {
        Lease {
            budget: self.clone(),
            bytes: 0,
            shared: ottla_budget::WORK.lease(),
        }
    }

    fn take(&self, bytes: usize) -> bool {
        let fits = |used: usize| Some(used + bytes).filter(|sum| *sum <= self.limit);
        let order = Ordering::Relaxed;
        if self.used.try_update(order, order, fits).is_err() {
            return false;
        }
        let is_taken = self.whole.as_ref().is_none_or(|whole| whole.take(bytes));
        if !is_taken {
            self.used.fetch_sub(bytes, order);
        }
        is_taken
    }

    fn give(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
        if let Some(whole) = &self.whole {
            whole.give(bytes);
        }
    }
}

/// The memory of one request. Dropping it returns the memory.
pub struct Lease {
    budget: Arc<Budget>,
    bytes: usize,
    /// The same bytes in the service budget.
    shared: ottla_budget::Lease,
}

impl Lease {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn grow(&mut self, bytes: usize) -> Result<(), Refusal> {
        let limit = self.budget.limit;
        if self.bytes + bytes > limit {
            return Err(Reason::TooLarge.because(format_args!(
                "the request needs more than the {limit} bytes of memory that {INGEST_MEMORY} allows it"
            )));
        }
        if !self.budget.take(bytes) {
            let message = "other requests are using the worker's memory for HTTP sources";
            MEMORY.reached(message);
            return Err(Reason::Unavailable.because(message));
        }
        self.shared
            .resize(self.bytes + bytes)
            .inspect_err(|_| self.budget.give(bytes))?;
        self.bytes += bytes;
        Ok(())
    }

    pub fn shrink(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.shared.shrink_to(self.bytes);
        self.budget.give(bytes);
    }

    /// Moves a lease on a share to the whole budget.
    pub fn leave_share(&mut self) {
        if let Some(whole) = self.budget.whole.clone() {
            self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
            self.budget = whole;
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.budget.give(self.bytes);
    }
}
