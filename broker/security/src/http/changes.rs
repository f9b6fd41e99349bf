//! Records an administrative request before it changes anything, and its outcome before the response.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::http::StatusCode;

use super::hooks::Pending;
use super::policy::Policy;
use super::report::Outcome;
use crate::Principal;
use crate::sasl::scram::random_salt;

#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Change {
    /// The same before and after the change.
    pub id: String,
    pub principal: Principal,
    pub address: IpAddr,
    /// The method and the path.
    pub request: String,
    /// What changes. It contains no secret.
    pub detail: String,
    /// `None` before the change.
    pub status: Option<StatusCode>,
}

pub trait ChangeLog: Send + Sync {
    /// Completes when the record survives a crash, or after a few seconds.
    fn store(&self, change: Change) -> Pending<()>;
}

/// One administrative request. On routes that require [`Administer`](super::Permission::Administer), it is among the
/// request's extensions.
#[derive(Clone)]
pub struct Administration {
    policy: Arc<Policy>,
    /// The id is empty until the request has been stored.
    change: Arc<Mutex<Change>>,
}

impl Administration {
    pub fn new(
        policy: Arc<Policy>,
        principal: Principal,
        address: IpAddr,
        request: String,
    ) -> Administration {
        let change = Change {
            id: String::new(),
            principal,
            address,
            request,
            detail: String::new(),
            status: None,
        };
        Administration {
            policy,
            change: Arc::new(Mutex::new(change)),
        }
    }

    /// To be awaited before anything changes.
    pub async fn begin(&self, detail: String) {
        let Some(log) = &self.policy.changes else {
            return;
        };
        let change = {
            let mut change = self.change();
            change.id = String::from_utf8_lossy(&random_salt()).into_owned();
            change.detail = detail;
            change.clone()
        };
        log.store(change).await;
    }

    /// Adds what only the response tells, such as a new id, to the detail of the outcome.
    pub fn add_result(&self, result: &str) {
        let detail = &mut self.change().detail;
        if !detail.is_empty() {
            detail.push_str(", ");
        }
        detail.push_str(result);
    }

    pub(super) fn set_request(&self, request: String) {
        self.change().request = request;
    }

    /// To be awaited before the response.
    pub async fn finish(self, status: StatusCode) {
        let mut change = self.change().clone();
        change.status = Some(status);
        let (reporter, principal) = (&self.policy.reporter, change.principal.clone());
        let outcome = Outcome::Administered { principal, status };
        match &self.policy.changes {
            Some(log) if !change.id.is_empty() => {
                reporter.log(change.address, &change.request, &outcome);
                log.store(change).await;
            }
            _ => reporter.report(change.address, &change.request, outcome),
        }
    }

    fn change(&self) -> MutexGuard<'_, Change> {
        self.change.lock().expect("never poisoned")
    }
}
