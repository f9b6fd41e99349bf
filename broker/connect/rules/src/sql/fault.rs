//! Why a session ends.

use std::fmt::Display;

use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::sink::SinkError;
use ottla_connect_sdk::base::denial::{Denial, KafkaCause};
use ottla_connect_sdk::clients::brokers::{AdminError, BrokerError};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};

#[derive(Debug)]
pub enum Fault {
    /// The task opens a new session after a backoff.
    Retry(String),
    /// The task opens a new session that repartitions despite `sql.key.field`, for this reason.
    Repartition(String),
    /// The task fails.
    Fail(ConnectError),
}

impl Fault {
    /// A failure after which the worker restarts the task.
    pub fn fail(message: impl Into<String>) -> Fault {
        Fault::Fail(ConnectError::new(ErrorKind::Connect, message))
    }

    /// As [`Fault::fail`], because an ACL is missing.
    pub fn denied(message: impl Into<String>) -> Fault {
        Fault::Fail(Denial::Kafka.mark(ConnectError::new(ErrorKind::Connect, message)))
    }

    /// A failure that needs an operator.
    pub fn permanent(message: impl Into<String>) -> Fault {
        let (SinkError::Fatal(error) | SinkError::Retriable(error)) = SinkError::permanent(message);
        Fault::Fail(error)
    }

    /// `what` completes "failed to".
    pub fn kafka(what: impl Display, error: &KafkaError) -> Fault {
        Fault::of(what, error, is_lasting(error))
    }

    /// `what` completes "failed to".
    pub fn broker(what: impl Display, error: &BrokerError) -> Fault {
        Fault::of(what, error, error.is_denied())
    }

    /// `what` completes "failed to".
    pub fn admin(what: impl Display, error: &AdminError) -> Fault {
        let may_pass = matches!(error, AdminError::Missing | AdminError::Unavailable(_));
        Fault::of(what, error, !may_pass)
    }

    fn of(what: impl Display, error: &(impl KafkaCause + Display), is_lasting: bool) -> Fault {
        let message = format!("failed to {what}: {error}");
        match is_lasting {
            true => Fault::Fail(error.classify(ConnectError::new(ErrorKind::Connect, message))),
            false => Fault::Retry(message),
        }
    }
}

/// Whether an immediate retry would meet the same error.
pub fn is_lasting(error: &KafkaError) -> bool {
    use RDKafkaErrorCode as Code;
    matches!(
        error,
        KafkaError::ClientConfig(..) | KafkaError::ClientCreation(_)
    ) || matches!(
        error.rdkafka_error_code(),
        Some(
            Code::BadCompression
                | Code::BadMessage
                | Code::ClusterAuthorizationFailed
                | Code::GroupAuthorizationFailed
                | Code::InconsistentGroupProtocol
                | Code::InvalidConfig
                | Code::InvalidGroupId
                | Code::InvalidRecord
                | Code::InvalidReplicationFactor
                | Code::InvalidSessionTimeout
                | Code::InvalidTopic
                | Code::InvalidTransactionTimeout
                | Code::MessageSizeTooLarge
                | Code::NotImplemented
                | Code::PolicyViolation
                | Code::TopicAuthorizationFailed
                | Code::TransactionalIdAuthorizationFailed
                | Code::UnsupportedFeature
        )
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_acl_is_a_denial() {
        for (code, expected) in [
            (
                RDKafkaErrorCode::TopicAuthorizationFailed,
                Some(Denial::Kafka),
            ),
            (RDKafkaErrorCode::MessageSizeTooLarge, None),
        ] {
            let fault = Fault::kafka(
                "write to accessdenied",
                &KafkaError::MessageProduction(code),
            );
            let Fault::Fail(mut error) = fault else {
                panic!("{code} is retried");
            };
            assert_eq!(Denial::take(&mut error), expected);
        }
    }
}
