//! Why a request, or an entry of it, was not written. Each protocol has its own answer for each reason.

use std::fmt::Display;

use axum::http::StatusCode;
use ottla_proto::limits::Limit;

/// Messages can quote the request, so they are truncated.
const MESSAGE_CHARS: usize = 500;

static SIZE: Limit = Limit::new(
    "http_source_size",
    "Send smaller requests, or see the limits in docs/pipelines/http-source.md.",
);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Invalid,
    TooLarge,
    /// An encoding that the source does not read.
    Unsupported,
    UnknownOperation,
    /// A valid request that asked not to be carried out.
    DryRun,
    NotFound,
    Unauthenticated,
    /// A known AWS access key, with a wrong or expired signature.
    BadSignature,
    Forbidden,
    /// Too many failed logins, with the seconds to wait.
    Throttled(u64),
    TooSlow,
    /// The only other reason for which the same request can succeed later.
    Unavailable,
}

impl Reason {
    pub fn status(self) -> StatusCode {
        match self {
            Reason::Invalid | Reason::UnknownOperation | Reason::DryRun => StatusCode::BAD_REQUEST,
            Reason::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Reason::Unsupported => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Reason::NotFound => StatusCode::NOT_FOUND,
            Reason::Unauthenticated | Reason::BadSignature => StatusCode::UNAUTHORIZED,
            Reason::Forbidden => StatusCode::FORBIDDEN,
            Reason::Throttled(_) => StatusCode::TOO_MANY_REQUESTS,
            Reason::TooSlow => StatusCode::REQUEST_TIMEOUT,
            Reason::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    pub fn is_login(self) -> bool {
        matches!(
            self,
            Reason::Unauthenticated
                | Reason::BadSignature
                | Reason::Forbidden
                | Reason::Throttled(_)
        )
    }

    pub fn because(self, message: impl Display) -> Refusal {
        if self == Reason::TooLarge {
            SIZE.reached(&message);
        }
        Refusal {
            reason: self,
            message: message.to_string().chars().take(MESSAGE_CHARS).collect(),
            is_denial: false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub reason: Reason,
    pub message: String,
    /// The brokers' ACLs do not let the connector write.
    pub is_denial: bool,
}

impl From<ottla_budget::Refusal> for Refusal {
    fn from(refusal: ottla_budget::Refusal) -> Refusal {
        match refusal.is_transient() {
            true => Reason::Unavailable.because(refusal),
            false => Reason::TooLarge.because(refusal),
        }
    }
}

impl Refusal {
    /// Names the part of the request that caused it.
    pub fn at(mut self, place: impl Display) -> Refusal {
        self.message = format!("{place}: {}", self.message);
        self
    }
}
