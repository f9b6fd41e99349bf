//! Request and response frames: a four-byte length, a header and a body.

use std::fmt::Display;
use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use ottla_wire::guard::{self, GuardError, GuardLimits};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::error::ErrorKind;

/// A response may have one array element or tagged field per this many bytes of the size limit. An element
/// decodes into about 256 bytes at most, so a decoded response takes about four times the limit at most.
const LIMIT_BYTES_PER_ELEMENT: usize = 64;
const FIRST_BUFFER_BYTES: usize = 16 << 10;
const GROWTH_FACTOR: usize = 31;

pub fn encode<R: Request>(
    request: &R,
    version: i16,
    correlation_id: i32,
    client_id: StrBytes,
) -> Result<BytesMut, ErrorKind> {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id)
        .with_client_id(Some(client_id));
    let mut frame = BytesMut::new();
    frame.put_i32(0);
    header
        .encode(&mut frame, R::header_version(version))
        .and_then(|()| request.encode(&mut frame, version))
        .map_err(|error| ErrorKind::Encode(error.to_string()))?;
    let length = i32::try_from(frame.len() - 4);
    let length = length.map_err(|_| ErrorKind::Encode("it is larger than 2 GiB".into()))?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame)
}

/// Reads one frame and returns it without its length.
pub async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    max_bytes: usize,
) -> Result<Bytes, ErrorKind> {
    let closed = || io::Error::new(io::ErrorKind::UnexpectedEof, "closed by the broker");
    let lost = |error: io::Error| match error.kind() {
        io::ErrorKind::UnexpectedEof => ErrorKind::Lost(closed()),
        _ => ErrorKind::Lost(error),
    };
    let announced = stream.read_i32().await.map_err(lost)?;
    let Some(length) = usize::try_from(announced).ok().filter(|n| *n <= max_bytes) else {
        return Err(ErrorKind::Malformed(format!(
            "frame length {announced} is not between 0 and {max_bytes} bytes"
        )));
    };
    // The buffer grows with the bytes received, not with the announced length, and ends with no spare capacity.
    let mut frame = Vec::new();
    let mut limited = stream.take(length as u64);
    while frame.len() < length {
        if frame.len() == frame.capacity() {
            let step = (frame.len() * GROWTH_FACTOR).max(FIRST_BUFFER_BYTES);
            frame.reserve_exact(step.min(length - frame.len()));
        }
        if limited.read_buf(&mut frame).await.map_err(lost)? == 0 {
            return Err(ErrorKind::Lost(closed()));
        }
    }
    Ok(frame.into())
}

/// Decodes a frame returned by [`read`]. The guard runs first, because `kafka-protocol` allocates an array
/// from its announced length.
pub fn decode<R: Request>(
    mut frame: Bytes,
    version: i16,
    correlation_id: i32,
    max_bytes: usize,
) -> Result<R::Response, ErrorKind> {
    let malformed = |error: &dyn Display| ErrorKind::Malformed(error.to_string());
    if !frame.starts_with(&correlation_id.to_be_bytes()) {
        return Err(malformed(&"its correlation ID does not match the request"));
    }
    let limits = GuardLimits {
        max_elements: max_bytes / LIMIT_BYTES_PER_ELEMENT,
    };
    check(R::KEY, version, &frame, &limits).map_err(|error| malformed(&error))?;
    ResponseHeader::decode(&mut frame, R::Response::header_version(version))
        .and_then(|_| R::Response::decode(&mut frame, version))
        .map_err(|error| malformed(&error))
}

/// Runs the guard. It expects tagged fields in the header of every flexible version, but ApiVersions never has them.
pub fn check(
    key: i16,
    version: i16,
    frame: &[u8],
    limits: &GuardLimits,
) -> Result<usize, GuardError> {
    match frame.split_at_checked(4) {
        Some((header, body)) if key == ApiKey::ApiVersions as i16 && version >= 3 => {
            let padded = [header, &[0], body].concat();
            guard::check_response(key, version, &padded, limits).map(|size| size - 1)
        }
        _ => guard::check_response(key, version, frame, limits),
    }
}
