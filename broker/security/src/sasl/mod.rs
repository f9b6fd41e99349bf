//! SASL logins with PLAIN, SCRAM and OAUTHBEARER: the server side and the client side, without sockets.

#[doc(hidden)]
pub mod aws_iam;
mod client;
mod msk;
pub mod oauth;
mod plain;
pub mod scram;
mod server;
mod settings;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

use std::fmt;
use std::time::SystemTime;

pub use client::{Client, ClientError, ClientExchange};
pub use scram::ScramStore;
pub use server::{Exchange, Mechanisms};
pub use settings::STRIMZI_LOGIN;

use crate::Principal;
use scram::Hash;

/// A user name in a [`Failure`] is truncated to this length.
const REPORTED_USER_BYTES: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    Plain,
    Scram(Hash),
    OAuthBearer,
}

impl Mechanism {
    const ALL: [Mechanism; 4] = [
        Mechanism::Plain,
        Mechanism::Scram(Hash::Sha256),
        Mechanism::Scram(Hash::Sha512),
        Mechanism::OAuthBearer,
    ];

    pub fn from_name(name: &str) -> Option<Mechanism> {
        Mechanism::ALL
            .into_iter()
            .find(|mechanism| mechanism.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::Scram(Hash::Sha256) => "SCRAM-SHA-256",
            Mechanism::Scram(Hash::Sha512) => "SCRAM-SHA-512",
            Mechanism::OAuthBearer => "OAUTHBEARER",
        }
    }
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The server's response to one message of the client.
pub enum Step {
    /// Send these bytes and wait for the next message.
    Challenge(Vec<u8>),
    /// The login has failed, but OAUTHBEARER reports that in a challenge (RFC 7628). The next step is `Failed`.
    Rejected {
        challenge: Vec<u8>,
        failure: Failure,
    },
    /// Send these bytes; the client is logged in.
    Done {
        bytes: Vec<u8>,
        login: Login,
    },
    Failed(Failure),
}

#[derive(Clone, Debug)]
pub struct Login {
    pub principal: Principal,
    pub mechanism: Mechanism,
    /// The expiry of a token.
    pub expires_at: Option<SystemTime>,
    /// The login used the node's own JAAS password, so it does not depend on a stored credential.
    is_node: bool,
}

impl Login {
    fn new(user: &str, mechanism: Mechanism) -> Login {
        Login {
            principal: Principal::user(user),
            mechanism,
            expires_at: None,
            is_node: false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// For the client. It does not reveal whether the user exists.
    pub message: String,
    /// The name that the client claimed: truncated, but not escaped.
    pub user: Option<String>,
    /// For the log. It contains nothing that the client sent.
    pub cause: String,
}

impl Failure {
    fn new(message: impl Into<String>, user: Option<&str>, cause: impl Into<String>) -> Failure {
        Failure {
            message: message.into(),
            user: user.map(|user| user[..user.floor_char_boundary(REPORTED_USER_BYTES)].to_owned()),
            cause: cause.into(),
        }
    }

    /// Kafka's message for a failure that has no message of its own.
    fn generic(mechanism: Mechanism, user: Option<&str>, cause: &str) -> Failure {
        let message = format!(
            "Authentication failed during authentication due to invalid credentials with SASL mechanism {mechanism}"
        );
        Failure::new(message, user, cause)
    }

    /// The client proved one identity and asked to act as another.
    fn impersonation(user: &str) -> Failure {
        Failure::new(
            "Authentication failed: Client requested an authorization id that is different from username",
            Some(user),
            "the authorization id differs from the user name",
        )
    }
}

/// Compares in a time that depends neither on where the secrets differ nor on whether their lengths match.
pub fn secrets_equal(a: &[u8], b: &[u8]) -> bool {
    openssl::memcmp::eq(&openssl::sha::sha256(a), &openssl::sha::sha256(b))
}

/// Runs key derivation or file I/O outside the async runtime's worker threads.
async fn off_reactor<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down and will drop this task.
        Err(_) => std::future::pending().await,
    }
}
