//! The events of the security audit log.

use std::net::IpAddr;

use ottla_proto::limits::AUDIT_TEXT_BYTES;
use ottla_security::Principal;
use serde_json::{Value, json};

/// What an event costs in a queue, besides its text.
const OVERHEAD_BYTES: usize = 256;
/// A longer detail of a change continues in further records.
const DETAIL_BYTES: usize = 32 << 10;

/// A partition of the audit topic. Each has its own queue and its own size limit, so a flood of one kind of event
/// cannot push out another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stream {
    Changes = 0,
    Logins = 1,
    Refusals = 2,
}

impl Stream {
    pub(super) const ALL: [Stream; 3] = [Stream::Changes, Stream::Logins, Stream::Refusals];

    pub(super) fn name(self) -> &'static str {
        match self {
            Stream::Changes => "changes",
            Stream::Logins => "logins",
            Stream::Refusals => "refusals",
        }
    }
}

/// Something to record. Text from clients may have any length and content: the log truncates and escapes it.
/// An event must never contain a password, a token or the value of a sensitive config.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// A SASL login, a re-authentication or a TLS client certificate was accepted.
    Login {
        principal: Principal,
        address: IpAddr,
        listener: String,
        /// The SASL mechanism, or `SSL` for a client certificate.
        mechanism: String,
    },
    /// A login or a TLS handshake failed.
    LoginFailed {
        /// The name that the client claimed, if it sent one.
        user: Option<String>,
        address: IpAddr,
        listener: String,
        mechanism: String,
        cause: String,
    },
    /// The authorizer refused an operation.
    Denied {
        principal: Principal,
        address: IpAddr,
        /// The Kafka API or peer call, such as `Produce`.
        api: &'static str,
        /// Kafka's name of the operation, such as `WRITE`.
        operation: &'static str,
        /// Kafka's name of the resource type, such as `TOPIC`.
        resource_type: &'static str,
        resource: String,
    },
    /// An administrative request was authorized for a resource. Each resource has one event before the change and one
    /// after it. A request that only validates has none.
    Change {
        /// Links the events of one request. Empty if it had no event before the outcome.
        request_id: String,
        principal: Principal,
        address: IpAddr,
        /// The Kafka API, such as `CreateTopics`.
        api: &'static str,
        /// `TOPIC`, `GROUP`, `CLUSTER`, `BROKER`, `USER`, `CLIENT_QUOTA` and so on.
        resource_type: &'static str,
        resource: String,
        /// What changed, such as `set retention.ms=1000`. May be empty.
        detail: String,
        /// Counts the pieces of a long detail from 1; otherwise 0.
        part: usize,
        /// `OK`, the name of the error, or `UNKNOWN`. `None` before the change.
        outcome: Option<String>,
    },
}

impl Event {
    pub(super) fn stream(&self) -> Stream {
        match self {
            Event::Change { .. } => Stream::Changes,
            Event::Login { .. } => Stream::Logins,
            Event::LoginFailed { .. } | Event::Denied { .. } => Stream::Refusals,
        }
    }

    pub(super) fn address(&self) -> IpAddr {
        let (Event::Login { address, .. }
        | Event::LoginFailed { address, .. }
        | Event::Denied { address, .. }
        | Event::Change { address, .. }) = self;
        *address
    }

    /// Splits a change with a long detail, so that padding cannot push anything out of the log.
    pub(super) fn into_parts(mut self) -> Vec<Event> {
        let whole = match &mut self {
            Event::Change { detail, .. } if detail.len() > DETAIL_BYTES => std::mem::take(detail),
            _ => return vec![self],
        };
        let (mut parts, mut rest) = (Vec::new(), whole.as_str());
        while !rest.is_empty() {
            let (piece, after) = rest.split_at(rest.floor_char_boundary(DETAIL_BYTES));
            let mut event = self.clone();
            if let Event::Change { detail, part, .. } = &mut event {
                (*detail, *part) = (piece.to_owned(), parts.len() + 1);
            }
            parts.push(event);
            rest = after;
        }
        parts
    }

    /// Truncates long text, and returns the memory that the event then takes.
    pub(super) fn bound(&mut self) -> usize {
        let text_bytes = match self {
            Event::Login {
                principal,
                listener,
                mechanism,
                ..
            } => bound_name(principal) + truncate(listener) + truncate(mechanism),
            Event::LoginFailed {
                user,
                listener,
                mechanism,
                cause,
                ..
            } => {
                let user = user.as_mut().map_or(0, truncate);
                user + truncate(listener) + truncate(mechanism) + truncate(cause)
            }
            Event::Denied {
                principal,
                resource,
                ..
            } => bound_name(principal) + truncate(resource),
            Event::Change {
                principal,
                resource,
                detail,
                ..
            } => bound_name(principal) + truncate(resource) + detail.capacity(),
        };
        OVERHEAD_BYTES + text_bytes
    }

    /// The fields of the record that depend on the kind of event.
    pub(super) fn json(&self) -> Value {
        let address = self.address().to_canonical().to_string();
        match self {
            Event::Login {
                principal,
                listener,
                mechanism,
                ..
            } => json!({
                "event": "login", "principal": principal.as_str(), "address": address,
                "listener": listener, "mechanism": mechanism,
            }),
            Event::LoginFailed {
                user,
                listener,
                mechanism,
                cause,
                ..
            } => json!({
                "event": "login_failed", "user": user, "address": address,
                "listener": listener, "mechanism": mechanism, "cause": cause,
            }),
            Event::Denied {
                principal,
                api,
                operation,
                resource_type,
                resource,
                ..
            } => json!({
                "event": "denied", "principal": principal.as_str(), "address": address, "api": api,
                "operation": operation, "resource_type": resource_type, "resource": resource,
            }),
            Event::Change {
                principal,
                api,
                resource_type,
                resource,
                detail,
                outcome,
                request_id,
                part,
                ..
            } => {
                let mut json = json!({
                    "event": "change_requested", "principal": principal.as_str(), "address": address, "api": api,
                    "resource_type": resource_type, "resource": resource, "detail": detail,
                });
                if let Some(outcome) = outcome {
                    json["event"] = "change".into();
                    json["outcome"] = outcome.as_str().into();
                }
                if !request_id.is_empty() {
                    json["request_id"] = request_id.as_str().into();
                }
                if *part > 0 {
                    json["part"] = (*part).into();
                }
                json
            }
        }
    }
}

fn truncate(text: &mut String) -> usize {
    if text.len() > AUDIT_TEXT_BYTES {
        let kept = &text[..text.floor_char_boundary(AUDIT_TEXT_BYTES)];
        *text = format!("{kept}...");
    }
    text.capacity()
}

fn bound_name(principal: &mut Principal) -> usize {
    if principal.name().len() > AUDIT_TEXT_BYTES {
        let mut name = principal.name().to_owned();
        truncate(&mut name);
        *principal = Principal::user(&name);
    }
    principal.as_str().len()
}
