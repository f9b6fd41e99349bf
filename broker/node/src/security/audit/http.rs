//! Audit events of the HTTP listeners in this process.

use std::sync::Arc;

use ottla_security::http::{Change, ChangeLog, Hooks, Observer, Outcome, Pending, Report};

use super::{Audit, Event};
use crate::security::credentials::Credentials;

const HTTP: &str = "HTTP";

impl Audit {
    /// Gives the HTTP listener with this name the node's audit log and SCRAM users.
    pub fn http_hooks(&self, listener: &'static str, users: &Credentials) -> Hooks {
        let mut hooks = Hooks::default();
        hooks.users = Some(Arc::new(users.clone()));
        if self.is_enabled() {
            hooks.observer = Some(self.http_observer(listener));
            hooks.changes = Some(Arc::new(self.clone()));
        }
        hooks
    }

    pub(super) fn http_observer(&self, listener: &'static str) -> Observer {
        let audit = self.clone();
        Arc::new(move |report| audit.record(event(listener, report)))
    }
}

impl ChangeLog for Audit {
    fn store(&self, change: Change) -> Pending<()> {
        let event = Event::Change {
            request_id: change.id,
            principal: change.principal,
            address: change.address,
            api: HTTP,
            resource_type: "ROUTE",
            resource: change.request,
            detail: change.detail,
            part: 0,
            outcome: change.status.map(|status| outcome(status.as_u16())),
        };
        let audit = self.clone();
        Box::pin(async move { Audit::store(&audit, vec![event]).await })
    }
}

fn outcome(status: u16) -> String {
    match status {
        200..300 => "OK".to_owned(),
        _ => format!("HTTP_{status}"),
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
            request_id: String::new(),
            principal,
            address,
            api: HTTP,
            resource_type: "ROUTE",
            resource,
            detail: String::new(),
            part: 0,
            outcome: Some(outcome(status.as_u16())),
        },
    }
}
