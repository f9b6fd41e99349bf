//! Reads and decompresses a request's body, within limits on size, time and memory.

use std::io::Read;
use std::time::Duration;

use axum::body::BodyDataStream;
use axum::http::{HeaderMap, header};
use flate2::read::MultiGzDecoder;
use futures_util::StreamExt;
use tokio::time::{Instant, timeout, timeout_at};

use super::memory::Lease;
use super::refusal::{Reason, Refusal};

/// A body has this long, plus a second for every [`BYTES_PER_SECOND`] that have arrived.
const GRACE: Duration = Duration::from_secs(10);
const BYTES_PER_SECOND: usize = 64 << 10;
/// Firehose waits no longer for an answer.
const READ_WAIT_MAX: Duration = Duration::from_secs(180);
/// How long the body of a refused request is still read.
const DISCARD_WAIT: Duration = Duration::from_secs(2);
const CHUNK_BYTES: u64 = 64 << 10;

/// The value of a header, if it is text.
pub fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

pub fn is_gzip_encoded(headers: &HeaderMap) -> Result<bool, Refusal> {
    let encoding = header_text(headers, header::CONTENT_ENCODING.as_str()).unwrap_or_default();
    match encoding.trim().to_ascii_lowercase().as_str() {
        "" | "identity" => Ok(false),
        "gzip" | "x-gzip" => Ok(true),
        other => Err(Reason::Unsupported.because(format_args!(
            "Content-Encoding {other} is not supported; use gzip or none"
        ))),
    }
}

pub fn has_gzip_magic(bytes: &[u8]) -> bool {
    bytes.starts_with(&[0x1f, 0x8b])
}

/// Memory is leased as bytes arrive, so a client cannot hold any by announcing a length.
pub async fn read(
    stream: &mut BodyDataStream,
    limit: usize,
    lease: &mut Lease,
) -> Result<Vec<u8>, Refusal> {
    let (began, mut body) = (Instant::now(), Vec::new());
    loop {
        let earned = Duration::from_secs((body.len() / BYTES_PER_SECOND) as u64);
        let deadline = began + READ_WAIT_MAX.min(GRACE + earned);
        let chunk = match timeout_at(deadline, stream.next()).await {
            Ok(Some(Ok(chunk))) => chunk,
            Ok(None) => return Ok(body),
            Ok(Some(Err(error))) => {
                return Err(Reason::Invalid.because(format_args!("incomplete body: {error}")));
            }
            Err(_) => return Err(Reason::TooSlow.because("the body arrived too slowly")),
        };
        if body.len() + chunk.len() > limit {
            let message = format!("the body is larger than {limit} bytes");
            return Err(Reason::TooLarge.because(message));
        }
        lease.grow(chunk.len())?;
        body.extend_from_slice(&chunk);
    }
}

/// Skips the rest of a body, and says whether its end was reached. Closing a connection with unread data resets it,
/// and the client would see that instead of the answer.
pub async fn discard(stream: &mut BodyDataStream) -> bool {
    let all = async { while let Some(Ok(_)) = stream.next().await {} };
    timeout(DISCARD_WAIT, all).await.is_ok()
}

/// The lease grows by the length of the result.
pub fn gunzip(compressed: &[u8], limit: usize, lease: &mut Lease) -> Result<Vec<u8>, Refusal> {
    let (mut decoder, mut plain) = (MultiGzDecoder::new(compressed), Vec::new());
    loop {
        let read = decoder.by_ref().take(CHUNK_BYTES).read_to_end(&mut plain);
        let read = read.map_err(|e| Reason::Invalid.because(format_args!("invalid gzip: {e}")))?;
        if read == 0 {
            return Ok(plain);
        }
        if plain.len() > limit {
            let message = format!("the gzip data expands to more than {limit} bytes");
            return Err(Reason::TooLarge.because(message));
        }
        lease.grow(read)?;
    }
}
