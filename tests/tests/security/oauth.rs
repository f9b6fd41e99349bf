//! Tokens of several issuers, the refusal of MSK IAM logins, and published OAuth set-ups.

mod issuers;
mod msk;
mod provider;
mod published;

use std::net::SocketAddr;

use ottla_tests::client::{ClientError, Connection, code};
use ottla_tests::security::{Login, Sasl};

const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

/// The broker's message for a token that it must refuse. `transport` is a login without SASL.
async fn refusal(address: SocketAddr, transport: Login, token: &str) -> String {
    let login = transport.with_sasl(Sasl::Bearer(token.to_owned()));
    match Connection::open_as(address, &login).await.err() {
        Some(ClientError::Login {
            code: code::SASL_AUTHENTICATION_FAILED,
            message,
        }) => message,
        other => panic!("{other:?}"),
    }
}
