//! Failures that are caused by rejected credentials or a missing permission.
//!
//! Only the code that receives a status or an error code knows that a failure is a denial. [`ConnectError`] is a
//! released type without a field for it, so that code adds a marker to the error's causes, as
//! [`SinkError::permanent`](ottla_connect::sink::SinkError::permanent) does. The worker removes the marker.

use kafka_protocol::ResponseError;
use ottla_client::RouteError;
use ottla_connect::error::{ConnectError, ErrorKind};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};

use super::problems::{DESTINATION_DENIED, KAFKA_DENIED, Kind};

/// Who has denied access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    Kafka,
    Destination,
}

impl Denial {
    pub fn kind(self) -> Kind {
        match self {
            Denial::Kafka => KAFKA_DENIED,
            Denial::Destination => DESTINATION_DENIED,
        }
    }

    fn marker(self) -> &'static str {
        match self {
            Denial::Kafka => "the brokers denied access",
            Denial::Destination => "the destination denied access",
        }
    }

    pub fn mark(self, mut error: ConnectError) -> ConnectError {
        let mut marker = ConnectError::config(self.marker());
        marker.cause = error.cause.take();
        error.because(marker)
    }

    pub fn mark_if(self, is_denial: bool, error: ConnectError) -> ConnectError {
        match is_denial {
            true => self.mark(error),
            false => error,
        }
    }

    /// Removes the marker from the error's causes, and returns its denial.
    pub fn take(error: &mut ConnectError) -> Option<Denial> {
        let cause = error.cause.as_deref_mut()?;
        let found = [Denial::Kafka, Denial::Destination]
            .into_iter()
            .find(|denial| cause.kind == ErrorKind::Config && cause.message == denial.marker());
        if found.is_none() {
            return Denial::take(cause);
        }
        let rest = cause.cause.take();
        error.cause = rest;
        found
    }
}

/// An error of a Kafka client.
pub trait KafkaCause {
    /// Whether the brokers refuse the login, or an ACL is missing.
    fn is_denial(&self) -> bool;

    /// Marks the failure that this error has caused, if it is a denial.
    fn classify(&self, failure: ConnectError) -> ConnectError {
        Denial::Kafka.mark_if(self.is_denial(), failure)
    }
}

impl KafkaCause for ResponseError {
    fn is_denial(&self) -> bool {
        matches!(
            self,
            ResponseError::ClusterAuthorizationFailed
                | ResponseError::GroupAuthorizationFailed
                | ResponseError::TopicAuthorizationFailed
                | ResponseError::TransactionalIdAuthorizationFailed
        )
    }
}

impl KafkaCause for RouteError {
    fn is_denial(&self) -> bool {
        match self {
            RouteError::Client(error) => error.is_refusal(),
            RouteError::Code(_, code) => code.is_denial(),
            _ => false,
        }
    }
}

/// librdkafka's authentication errors do not count: it also reports them when a connection breaks during a login.
impl KafkaCause for RDKafkaErrorCode {
    fn is_denial(&self) -> bool {
        matches!(
            self,
            RDKafkaErrorCode::ClusterAuthorizationFailed
                | RDKafkaErrorCode::GroupAuthorizationFailed
                | RDKafkaErrorCode::TopicAuthorizationFailed
                | RDKafkaErrorCode::TransactionalIdAuthorizationFailed
        )
    }
}

impl KafkaCause for KafkaError {
    fn is_denial(&self) -> bool {
        self.rdkafka_error_code()
            .is_some_and(|code| code.is_denial())
    }
}

#[cfg(test)]
mod tests {
    use ottla_connect::sink::{SinkError, is_permanent};

    use super::*;

    #[test]
    fn a_marker_is_found_among_the_causes_and_leaves_the_error_as_it_was() {
        let (SinkError::Fatal(plain) | SinkError::Retriable(plain)) = SinkError::permanent("x");
        let wrapped = |cause| ConnectError::retriable("outer").because(cause);
        for denial in [Denial::Kafka, Denial::Destination] {
            let mut error = wrapped(denial.mark(plain.clone()));
            assert!(is_permanent(&error));
            assert_eq!(Denial::take(&mut error), Some(denial));
            assert_eq!(error, wrapped(plain.clone()));
            assert_eq!(Denial::take(&mut error), None);
        }
    }

    #[test]
    fn a_rest_error_does_not_show_the_marker() {
        let marked = Denial::Kafka.mark(ConnectError::config("no ACL"));
        let shown = crate::base::error::WorkerError::from(marked).to_string();
        assert_eq!(shown, "no ACL");
    }

    #[test]
    fn a_record_cannot_pose_as_a_denial() {
        let quoted = ConnectError::data(Denial::Destination.marker());
        let mut error = ConnectError::retriable("status 403 AccessDenied").because(quoted);
        assert_eq!(Denial::take(&mut error), None);
    }

    #[test]
    fn the_error_code_decides_and_not_the_topics_name() {
        let of = |cause: &dyn KafkaCause| {
            let failure = ConnectError::retriable("topic accessdenied.authorizationfailed");
            Denial::take(&mut cause.classify(failure))
        };
        let login = |kind| {
            let address = "broker:9092".to_owned();
            RouteError::Client(ottla_client::Error { address, kind })
        };
        let refused = login(ottla_client::ErrorKind::Authentication {
            mechanism: "PLAIN",
            user: "ann".into(),
            error: ResponseError::SaslAuthenticationFailed,
            detail: None,
        });
        let acl = KafkaError::MessageConsumption(RDKafkaErrorCode::TopicAuthorizationFailed);
        let group = RouteError::Code("OffsetFetch", ResponseError::GroupAuthorizationFailed);
        assert_eq!(
            [of(&refused), of(&acl), of(&group)],
            [Some(Denial::Kafka); 3]
        );

        let lost = login(ottla_client::ErrorKind::Lost(
            std::io::ErrorKind::TimedOut.into(),
        ));
        let unknown = KafkaError::MessageProduction(RDKafkaErrorCode::UnknownTopic);
        assert_eq!(
            [of(&lost), of(&unknown), of(&RouteError::NoAddress)],
            [None; 3]
        );
    }
}
