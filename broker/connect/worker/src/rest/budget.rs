//! Counts request bodies, and the trees that they are parsed into, against the service budget.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::Next;
use futures_util::StreamExt;
use ottla_budget::{WORK, json_tree_bytes};

use super::{Answer, BODY_BYTES_MAX, RestError};

/// Ordinary configurations need less, and are never refused.
const FREE_BYTES: usize = 64 << 10;
/// Of a configuration, while it is decoded, resolved, validated and returned.
const COPIES: usize = 8;

pub async fn admit(request: Request, next: Next) -> Answer {
    let (head, body) = request.into_parts();
    let (mut stream, mut size, mut cost) = (body.into_data_stream(), 0, 0);
    let mut received = Ok((Vec::new(), WORK.lease()));
    // A refused body is read to its end, because closing earlier would reset the connection before the response.
    while let Some(chunk) = stream.next().await {
        let chunk = chunk.map_err(|error| RestError::bad(format!("incomplete body: {error}")))?;
        size += chunk.len();
        if size > BODY_BYTES_MAX {
            let message = format!("the body is larger than {BODY_BYTES_MAX} bytes");
            return Err(RestError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        cost += COPIES * chunk.len() + json_tree_bytes(&chunk);
        received = received.and_then(|(mut body, mut lease)| {
            body.extend_from_slice(&chunk);
            lease
                .resize(size.saturating_sub(FREE_BYTES))
                .map(|()| (body, lease))
        });
    }
    let admitted = received.and_then(|(body, mut lease)| {
        lease
            .resize(cost.saturating_sub(FREE_BYTES))
            .map(|()| (body, lease))
    });
    let (body, mut lease) = admitted.map_err(|refusal| match refusal.is_transient() {
        true => RestError::new(StatusCode::CONFLICT, refusal.to_string()),
        false => RestError::new(StatusCode::PAYLOAD_TOO_LARGE, refusal.to_string()),
    })?;
    let response = next.run(Request::from_parts(head, body.into()));
    if lease.bytes() == 0 {
        return Ok(response.await);
    }
    // In a task of its own, so that the memory stays leased if the caller disconnects.
    let task = tokio::spawn(async move {
        let response = response.await;
        lease.release();
        response
    });
    task.await
        .map_err(|error| RestError::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}
