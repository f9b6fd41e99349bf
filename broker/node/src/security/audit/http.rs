//! Audit events of the HTTP listeners in this process.

use std::sync::Arc;

use ottla_security::http::{Observer, Outcome, Report};

use super::{Audit, Event};

const HTTP: &str = "HTTP";

impl Audit {
    /// Records what an HTTP listener with this name reports.
    pub fn http_observer(&self, listener: &'static str) -> Observer {
        let audit = self.clone();
        Arc::new(move |report| audit.record(event(listener, report)))
    }
}

fn event(listener: &str, report: Report) -> Event {
    let (address, resource) = (report.address, report.request);
    match report.outcome {
        Outcome::LoggedIn {
            principal,
            mechanism,
        } => Event::Login {
            principal,
            address,
            listener: listener.to_owned(),
            mechanism: mechanism.to_owned(),
        },
        Outcome::LoginFailed(failure) => Event::LoginFailed {
            user: failure.user,
            address,
            listener: listener.to_owned(),
            mechanism: failure.mechanism.to_owned(),
            cause: failure.cause,
        },
        Outcome::Denied {
            principal,
            permission,
        } => Event::Denied {
            principal,
            address,
            api: HTTP,
            operation: permission.name(),
            resource_type: "ROUTE",
            resource,
        },
        Outcome::Administered { principal, status } => Event::Change {
            principal,
            address,
            api: HTTP,
            resource_type: "ROUTE",
            resource,
            detail: String::new(),
            outcome: match status.is_success() {
                true => "OK".to_owned(),
                false => format!("HTTP_{}", status.as_u16()),
            },
        },
    }
}
