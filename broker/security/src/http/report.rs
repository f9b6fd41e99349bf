//! Reports logins, denials and administrative requests to the log, the metrics and an observer.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::http::StatusCode;

use super::changes::ChangeLog;
use super::policy::{Failure, Permission};
use crate::Principal;

/// At most one refusal per listener is logged in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Receives every report. It must not block.
pub type Observer = Arc<dyn Fn(Report) + Send + Sync>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub address: IpAddr,
    /// The method and the path, without the query. Empty for a TLS handshake.
    pub request: String,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    LoggedIn {
        principal: Principal,
        mechanism: &'static str,
    },
    LoginFailed(Failure),
    Denied {
        principal: Principal,
        permission: Permission,
    },
    /// A request that requires [`Permission::Administer`] was permitted and has been answered.
    Administered {
        principal: Principal,
        status: StatusCode,
    },
}

#[derive(Default)]
pub(super) struct Reporter {
    pub observer: Option<Observer>,
    /// When a refusal was last logged, and how many have not been logged since.
    logged: Mutex<(Option<Instant>, u64)>,
}

impl Reporter {
    pub fn report(&self, address: IpAddr, request: &str, outcome: Outcome) {
        self.log(address, request, &outcome);
        if let Some(observer) = &self.observer {
            observer(Report {
                address,
                request: request.to_owned(),
                outcome,
            });
        }
    }

    pub fn log(&self, address: IpAddr, request: &str, outcome: &Outcome) {
        match outcome {
            Outcome::LoggedIn { .. } => {}
            Outcome::LoginFailed(failure) => {
                if let Some(suppressed) = self.refused("login") {
                    let (user, cause) = (failure.user.as_deref(), failure.cause.as_str());
                    tracing::warn!(%address, request, user, cause, suppressed, "HTTP login failed");
                }
            }
            Outcome::Denied { principal, .. } => {
                if let Some(suppressed) = self.refused("permission") {
                    let principal = principal.as_str();
                    tracing::warn!(%address, request, principal, suppressed, "HTTP request denied");
                }
            }
            Outcome::Administered { principal, status } => {
                let (principal, status) = (principal.as_str(), status.as_u16());
                tracing::info!(%address, request, principal, status, "administrative HTTP request");
            }
        }
    }

    /// Counts a refusal. If it is to be logged, returns how many before it were not.
    fn refused(&self, reason: &'static str) -> Option<u64> {
        metrics::counter!("ottla_http_refused_total", "reason" => reason).increment(1);
        let (at, suppressed) = &mut *self.logged.lock().expect("never poisoned");
        if at.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            *suppressed += 1;
            return None;
        }
        *at = Some(Instant::now());
        Some(std::mem::take(suppressed))
    }
}

/// The bounded queues of the security audit log, one for each partition.
pub trait AuditQueues: Send {
    fn partitions(&self) -> usize;

    /// Queues what an HTTP listener reports.
    fn observer(&self) -> Observer;

    /// Queues changes in the first partition, and waits until they are removed from it.
    fn changes(&self) -> Option<Arc<dyn ChangeLog>> {
        None
    }

    /// Turns the repeats and drops that have been counted into records.
    fn close_window(&self);

    /// A batch of the oldest records, as JSON.
    fn front(&self, partition: usize, worker: &str) -> Vec<String>;

    fn remove_front(&self, partition: usize, count: usize);
}
