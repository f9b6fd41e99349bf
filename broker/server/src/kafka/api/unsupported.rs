//! Reports requests for an API or version that is not served. The client sees only a closed connection or an
//! error code, so the log is the one place that tells an operator why.

use ottla_wire::guard::RequestHeader;
use tokio::time::Instant;

use super::{Api, Malformed, Peer};
use crate::kafka::log_limit::LogLimit;

const CLIENT_ID_CHARS: usize = 200;

/// Reports the request, and returns the error that closes its connection.
pub(super) fn close(peer: &Peer, header: &RequestHeader<'_>, api: Option<&Api>) -> Malformed {
    report("closing a connection", peer, header, api);
    match api {
        Some(api) => Malformed::Version {
            api: api.name,
            version: header.api_version,
        },
        None => Malformed::NotServed(header.api_key),
    }
}

/// Logs and counts the request. `api` is `None` if no version of it is served.
pub(super) fn report(action: &str, peer: &Peer, header: &RequestHeader<'_>, api: Option<&Api>) {
    static LIMIT: LogLimit = LogLimit::new();
    metrics::counter!("ottla_unsupported_requests_total").increment(1);
    let (key, version) = (header.api_key, header.api_version);
    let client_id = header.client_id.unwrap_or_default();
    let cause = (peer.address, client_id, key, version);
    if let Some(suppressed) = LIMIT.admit(cause, Instant::now()) {
        let name = kafka_protocol::messages::ApiKey::try_from(key);
        let name = name.map_or(format!("API {key}"), |api| format!("{api:?}"));
        let served = api.map_or("none".to_owned(), |api| {
            let lowest = api.converted_versions().next().unwrap_or(api.served_from);
            format!("{lowest} to {}", api.advertised.1)
        });
        tracing::warn!(
            client_id = client_id.chars().take(CLIENT_ID_CHARS).collect::<String>(),
            address = %peer.address.to_canonical(),
            api = name,
            version,
            suppressed,
            "{action}: {name} version {version} is not supported (supported versions: {served})"
        );
    }
}

/// What is known of the header of an API without a schema: the fields that all header versions share.
pub(super) fn common_header(frame: &[u8]) -> Option<RequestHeader<'_>> {
    let (&[k0, k1, v0, v1, c0, c1, c2, c3, l0, l1], rest) = frame.split_first_chunk::<10>()?;
    let client_id = rest.get(..usize::from(u16::from_be_bytes([l0, l1])));
    Some(RequestHeader {
        api_key: i16::from_be_bytes([k0, k1]),
        api_version: i16::from_be_bytes([v0, v1]),
        correlation_id: i32::from_be_bytes([c0, c1, c2, c3]),
        client_id: client_id.and_then(|id| str::from_utf8(id).ok()),
        size_bytes: 0,
    })
}
