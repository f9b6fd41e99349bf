//! The error of all operations.

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use ottla_client::RouteError;
use serde::Serialize;

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Decides a command's exit code and the console's HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    Invalid,
    NotFound,
    Conflict,
    Unauthenticated,
    Denied,
    Unavailable,
}

/// Serialized as `{kind, message}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
    #[serde(skip)]
    pub(crate) cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Code(ResponseError),
    /// The connection to one broker failed.
    Connection,
    /// The connections to all known brokers failed.
    NoBroker,
    Other,
}

impl Error {
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error {
            kind,
            message: message.into(),
            cause: Cause::Other,
        }
    }

    pub fn invalid(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Invalid, message)
    }

    pub fn not_found(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::NotFound, message)
    }

    pub fn conflict(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Conflict, message)
    }

    pub fn unauthenticated(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Unauthenticated, message)
    }

    pub fn denied(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Denied, message)
    }

    pub fn unavailable(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Unavailable, message)
    }

    /// An error whose kind and retriability follow from a Kafka error code.
    pub fn with_code(code: ResponseError, message: impl Into<String>) -> Error {
        Error::new(kind_of(code), message).caused_by(Cause::Code(code))
    }

    pub(crate) fn caused_by(self, cause: Cause) -> Error {
        Error { cause, ..self }
    }

    /// The broker's error code. It is `UnsupportedVersion` also if the broker lacks the API.
    pub fn code(&self) -> Option<ResponseError> {
        match self.cause {
            Cause::Code(code) => Some(code),
            _ => None,
        }
    }

    /// Whether an election or a restarting broker could be the cause.
    pub fn is_retriable(&self) -> bool {
        match self.cause {
            Cause::Code(code) => code.is_retriable(),
            Cause::Connection | Cause::NoBroker => true,
            Cause::Other => false,
        }
    }
}

impl From<ottla_client::Error> for Error {
    fn from(error: ottla_client::Error) -> Error {
        use ottla_client::ErrorKind::*;
        let message = error.to_string();
        match error.kind {
            Connect(_) | Tls(_) | Lost(_) => {
                Error::unavailable(message).caused_by(Cause::Connection)
            }
            Authentication { .. } => Error::unauthenticated(message),
            Malformed(_) => Error::unavailable(message),
            UnsupportedVersion { .. } => {
                Error::with_code(ResponseError::UnsupportedVersion, message)
            }
            Encode(_) => Error::invalid(message),
        }
    }
}

impl From<RouteError> for Error {
    fn from(error: RouteError) -> Error {
        match error {
            RouteError::Client(error) => error.into(),
            RouteError::Code(_, code) => Error::with_code(code, error.to_string()),
            RouteError::NoBroker(failures) => Error::unavailable(format!(
                "no broker answers: {}. Name one with --bootstrap-server HOST:PORT",
                failures.join(", ")
            ))
            .caused_by(Cause::NoBroker),
            _ => Error::unavailable(error.to_string()),
        }
    }
}

/// Turns the error code and message of a response into `cannot ACTION: REASON`.
pub fn check(action: &str, code: i16, message: Option<StrBytes>) -> Result<()> {
    let Some(code) = ResponseError::try_from_code(code) else {
        return Ok(());
    };
    let message = message.filter(|message| !message.is_empty());
    let reason = message.map_or_else(|| code.to_string(), |message| message.to_string());
    let message = format!("cannot {action}: {reason}");
    Err(Error::with_code(code, message))
}

fn kind_of(code: ResponseError) -> ErrorKind {
    use ResponseError::*;
    match code {
        UnknownTopicOrPartition
        | UnknownTopicId
        | GroupIdNotFound
        | ResourceNotFound
        | VoterNotFound => ErrorKind::NotFound,
        TopicAlreadyExists
        | DuplicateVoter
        | NonEmptyGroup
        | GroupSubscribedToTopic
        | RebalanceInProgress
        | UnknownMemberId
        | ReassignmentInProgress => ErrorKind::Conflict,
        SaslAuthenticationFailed => ErrorKind::Unauthenticated,
        TopicAuthorizationFailed
        | GroupAuthorizationFailed
        | ClusterAuthorizationFailed
        | TransactionalIdAuthorizationFailed => ErrorKind::Denied,
        UnknownServerError | BrokerNotAvailable => ErrorKind::Unavailable,
        _ if code.is_retriable() => ErrorKind::Unavailable,
        _ => ErrorKind::Invalid,
    }
}

/// Why parts of a result are missing. Serialized as a list of messages.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Warnings(Vec<String>);

impl Warnings {
    const MAX: usize = 10;

    /// Returns the value, or records the error. Equal messages are recorded once.
    pub fn keep<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.add(error.message)).ok()
    }

    pub(crate) fn add(&mut self, message: String) {
        match self.0.len() {
            _ if self.0.contains(&message) => {}
            ..Self::MAX => self.0.push(message),
            Self::MAX => self.0.push("further warnings are omitted".into()),
            _ => {}
        }
    }
}

impl std::ops::Deref for Warnings {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafkas_error_codes_give_the_documented_exit_codes() {
        assert_eq!(check("act", 0, None), Ok(()));
        for (kind, codes) in [
            (ErrorKind::Invalid, vec![17, 37, 38, 40, 44]),
            // Kafka calls the two codes of an unknown topic retriable.
            (ErrorKind::NotFound, vec![3, 100, 69, 91]),
            (ErrorKind::Conflict, vec![36, 60, 68, 86]),
            (ErrorKind::Unauthenticated, vec![58]),
            (ErrorKind::Denied, vec![29, 30, 31, 53]),
            (ErrorKind::Unavailable, vec![-1, 5, 6, 7, 8, 15, 19, 41]),
        ] {
            for code in codes {
                assert_eq!(check("act", code, None).unwrap_err().kind, kind, "{code}");
            }
        }
    }
}
