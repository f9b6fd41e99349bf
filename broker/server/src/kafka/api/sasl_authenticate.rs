//! SaslAuthenticate v0 to v2 (KIP-152, KIP-368).
//!
//! `net/sasl.rs` conducts logins. The handler sees only a token on a connection that expects none.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use kafka_protocol::protocol::StrBytes;

use super::RequestContext;
use crate::kafka::services::Services;

pub(super) async fn handle(
    _: &Services,
    _: &RequestContext,
    _: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    let message = "No SASL login is in progress on this connection";
    refused(ResponseError::IllegalSaslState, message.to_owned())
}

pub(super) fn accepted(token: Vec<u8>, session_lifetime_ms: i64) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse::default()
        .with_auth_bytes(token.into())
        .with_session_lifetime_ms(session_lifetime_ms)
}

pub(super) fn refused(error: ResponseError, message: String) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse::default()
        .with_error_code(error.code())
        .with_error_message(Some(StrBytes::from_string(message)))
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::responses::{error, text};
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<SaslAuthenticateResponse> {
        prop_oneof![
            (any::<Vec<u8>>(), 0i64..).prop_map(|(token, ms)| accepted(token, ms)),
            (error(), text()).prop_map(|(error, message)| refused(error, message)),
        ]
        .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        version: i16,
        mut response: SaslAuthenticateResponse,
    ) -> SaslAuthenticateResponse {
        if version == 0 {
            response.session_lifetime_ms = 0;
        }
        response
    }
}
