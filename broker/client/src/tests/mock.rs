//! A scripted broker on the loopback interface.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Encodable, HeaderVersion, decode_request_header_from_buffer};
use ottla_security::tls::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;

use super::lookup;
use crate::{Config, Connection, Error, Security, frame};

pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const MAX_BYTES: usize = 1 << 16;

/// Serves one connection and returns the address. `script` maps a request to the bytes to send back.
pub async fn start(
    tls: Option<Acceptor>,
    script: impl FnMut(&RequestHeader, Bytes) -> Vec<u8> + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        match tls {
            None => serve(stream, script).await,
            Some(tls) => serve(tls.accept(stream).await.ok()?.0, script).await,
        }
    });
    address
}

async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    mut script: impl FnMut(&RequestHeader, Bytes) -> Vec<u8>,
) -> Option<()> {
    loop {
        let mut request = frame::read(&mut stream, MAX_BYTES).await.ok()?;
        let header = decode_request_header_from_buffer(&mut request).unwrap();
        stream.write_all(&script(&header, request)).await.ok()?;
        stream.flush().await.ok()?;
    }
}

pub async fn open(address: &str, properties: &str) -> Result<Connection, Error> {
    let config = Config {
        client_id: "test".into(),
        security: Security::from_properties(lookup(properties)).unwrap(),
        max_response_bytes: MAX_BYTES,
    };
    Connection::open(address, &config, TIMEOUT).await
}

pub fn framed(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as i32).to_be_bytes(), bytes].concat()
}

pub fn reply<R: Encodable + HeaderVersion>(request: &RequestHeader, response: &R) -> Vec<u8> {
    let version = request.request_api_version;
    let mut bytes = Vec::new();
    let header = ResponseHeader::default().with_correlation_id(request.correlation_id);
    header
        .encode(&mut bytes, R::header_version(version))
        .unwrap();
    response.encode(&mut bytes, version).unwrap();
    framed(&bytes)
}

/// An ApiVersions response that lists one API.
pub fn versions(request: &RequestHeader, key: ApiKey, min: i16, max: i16) -> Vec<u8> {
    let api = ApiVersion::default()
        .with_api_key(key as i16)
        .with_min_version(min)
        .with_max_version(max);
    reply(
        request,
        &ApiVersionsResponse::default().with_api_keys(vec![api]),
    )
}
