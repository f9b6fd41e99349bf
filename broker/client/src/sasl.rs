//! Carries a SASL exchange in SaslHandshake and SaslAuthenticate requests.

use std::io;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;
use ottla_security::sasl::Client;

use crate::connection::Connection;
use crate::error::ErrorKind;

/// Of SaslHandshake and SaslAuthenticate. Every broker since Kafka 2.2 has it, so it is not negotiated.
const VERSION: i16 = 1;

/// Logs in, or re-authenticates (KIP-368). Returns the lifetime of the session, if the broker limits it.
pub async fn authenticate(
    client: &Client,
    connection: &mut Connection,
    timeout: Duration,
) -> Result<Option<Duration>, ErrorKind> {
    let mechanism = client.handshake_name();
    let check = |error_code, detail| match ResponseError::try_from_code(error_code) {
        None => Ok(()),
        Some(error) => Err(ErrorKind::Authentication {
            mechanism,
            user: client.user().to_owned(),
            error,
            detail,
        }),
    };
    let address = connection.address.as_str();
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    // This fails only if no token can be fetched, which a later attempt may fix.
    let started = client.start_at(host).await.map_err(io::Error::other);
    let (mut exchange, mut message) = started.map_err(ErrorKind::Connect)?;

    let request =
        SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(mechanism));
    let response = connection.exchange(VERSION, &request, timeout).await?;
    let offered: Vec<&str> = response.mechanisms.iter().map(StrBytes::as_str).collect();
    let detail = (!offered.is_empty()).then(|| format!("the broker offers {}", offered.join(", ")));
    check(response.error_code, detail)?;

    loop {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let response = connection.exchange(VERSION, &request, timeout).await?;
        let detail = response.error_message.filter(|text| !text.is_empty());
        check(response.error_code, detail.map(|text| text.to_string()))?;
        let next = exchange.step(&response.auth_bytes).await;
        match next.map_err(|error| ErrorKind::Malformed(error.to_string()))? {
            Some(next) => message = next,
            None => {
                let lifetime = u64::try_from(response.session_lifetime_ms).ok();
                return Ok(lifetime.filter(|ms| *ms > 0).map(Duration::from_millis));
            }
        }
    }
}
