//! Counts the bodies of requests and responses against the service budget.

use std::future::poll_fn;
use std::pin::Pin;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use ottla_budget::{BODIES, Lease};

use crate::error::{Code, Result};

const BODY_BYTES_MAX: usize = 16 << 20;
/// Smaller bodies are never refused, so that large ones cannot hold them up.
pub const SMALL_BODY_BYTES: usize = 16 << 10;

struct Leased(Vec<u8>, Lease);

impl AsRef<[u8]> for Leased {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Leased {
    fn cover(mut self) -> Result<Leased> {
        self.1
            .resize(self.0.len().saturating_sub(SMALL_BODY_BYTES))?;
        Ok(self)
    }
}

/// The memory stays leased until the last clone is dropped.
pub fn hold(text: String) -> Result<Bytes> {
    Leased(text.into_bytes(), BODIES.lease())
        .cover()
        .map(Bytes::from_owner)
}

/// A refused body is read to its end, because closing earlier would reset the connection before the response.
pub async fn receive(mut body: Body) -> Result<Bytes> {
    let too_large = || {
        Code::RequestTooLarge.with(format!(
            "the body is incomplete or larger than {BODY_BYTES_MAX} bytes"
        ))
    };
    let (mut received, mut size) = (Ok(Leased(Vec::new(), BODIES.lease())), 0);
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        let chunk = frame
            .map_err(|_| too_large())?
            .into_data()
            .unwrap_or_default();
        size += chunk.len();
        if size > BODY_BYTES_MAX {
            return Err(too_large());
        }
        received = received.and_then(|mut leased| {
            leased.0.extend_from_slice(&chunk);
            leased.cover()
        });
    }
    received.map(Bytes::from_owner)
}
