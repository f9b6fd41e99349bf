//! Errors of the client.

use std::io;
use std::ops::RangeInclusive;

use kafka_protocol::ResponseError;
use ottla_security::SettingsError;
use ottla_security::sasl::ClientError;

/// Parts of OpenSSL's messages for a rejected certificate, on either side, and for incompatible TLS settings.
const TLS_REFUSALS: [&str; 6] = [
    "certificate",
    "alert access denied",
    "alert decrypt error",
    "alert handshake failure",
    "alert protocol version",
    "alert unknown ca",
];

/// Invalid TLS or SASL settings. The text never contains a password or a key.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub(crate) String);

impl From<SettingsError> for ConfigError {
    fn from(error: SettingsError) -> ConfigError {
        ConfigError(error.0)
    }
}

/// A failure to connect to a broker or to complete a request.
#[derive(Debug, thiserror::Error)]
#[error("{address}: {kind}")]
pub struct Error {
    pub address: String,
    pub kind: ErrorKind,
}

impl Error {
    /// Whether a certificate, password or token was refused, or no token is available. A connection that breaks during
    /// a handshake is not a refusal.
    pub fn is_refusal(&self) -> bool {
        let is_tls_refusal = |text: &str| TLS_REFUSALS.iter().any(|part| text.contains(part));
        match &self.kind {
            ErrorKind::Authentication { .. } => true,
            ErrorKind::Connect(error) => error.get_ref().is_some_and(|e| e.is::<ClientError>()),
            ErrorKind::Tls(text) => is_tls_refusal(text),
            // Under TLS 1.3 the alert arrives after the client has completed its handshake.
            ErrorKind::Lost(error) => is_tls_refusal(&error.to_string()),
            _ => false,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ErrorKind {
    #[error("cannot connect: {0}")]
    Connect(io::Error),
    #[error(
        "TLS handshake failed: {0}. Check that the listener uses TLS and that ssl.truststore.location \
         holds the CA of its certificate"
    )]
    Tls(String),
    /// An established connection broke or timed out.
    #[error(
        "connection lost: {0}. If this persists, check the broker's log and that security.protocol \
         matches the listener"
    )]
    Lost(io::Error),
    #[error(
        "{mechanism} authentication as {user} failed: {}. Check security.protocol, sasl.mechanism, \
         the user name and the password",
        detail.clone().unwrap_or_else(|| error.to_string()).trim_end_matches('.')
    )]
    Authentication {
        mechanism: &'static str,
        user: String,
        error: ResponseError,
        detail: Option<String>,
    },
    #[error(
        "malformed response: {0}. Check that this is a Kafka listener and that security.protocol matches it"
    )]
    Malformed(String),
    #[error(
        "the broker supports none of {api} versions {} to {}. Use a broker release that does",
        versions.start(),
        versions.end()
    )]
    UnsupportedVersion {
        api: &'static str,
        versions: RangeInclusive<i16>,
    },
    /// The caller's request cannot be sent.
    #[error("cannot encode the request: {0}")]
    Encode(String),
}

/// A failure of a request that a [`Router`](crate::Router) directs.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RouteError {
    #[error(transparent)]
    Client(#[from] Error),
    #[error("{0}: {1}")]
    Code(&'static str, ResponseError),
    #[error("bootstrap.servers is empty")]
    NoAddress,
    /// Why each known broker is unreachable.
    #[error("{}", .0.join("; "))]
    NoBroker(Vec<String>),
}

impl RouteError {
    /// Turns the error code of a response into a result.
    pub fn check(api: &'static str, code: i16) -> Result<(), RouteError> {
        ResponseError::try_from_code(code).map_or(Ok(()), |code| Err(RouteError::Code(api, code)))
    }

    /// Whether the brokers reject this client, so that a retry does not help.
    pub fn is_denied(&self) -> bool {
        match self {
            RouteError::Client(error) => error.is_refusal(),
            RouteError::Code(_, code) => *code == ResponseError::GroupAuthorizationFailed,
            RouteError::NoAddress => true,
            RouteError::NoBroker(_) => false,
        }
    }
}
