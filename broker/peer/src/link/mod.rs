//! The two streams of the `Link` call. They have gRPC's framing, but bypass tonic's codec, which copies each message
//! several times.

mod decode;
mod encode;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::future::poll_fn;
use std::pin::Pin;

use bytes::Bytes;
use ottla_proto::peer::Frame;
use ottla_raft::{ConnectError, Connection};
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::header::{CONTENT_TYPE, TE};
use tonic::codegen::http::{HeaderMap, HeaderValue, Method, Request, Response, Uri};
use tonic::codegen::{self, Service};
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::transport::Channel;

use crate::client::unreachable;
use decode::Decoder;
use encode::Encoder;

pub(crate) const PATH: &str = "/ottla.peer.v1.Peer/Link";

/// A compression flag and the length as a u32 precede each message.
const PREFIX_BYTES: usize = 5;
/// Frames that wait between this crate and the raft crate, in each direction.
const DEPTH: usize = 4;

/// Makes the call on a connection that has said hello.
pub(crate) async fn open(
    channel: &mut Channel,
    mut headers: HeaderMap,
) -> Result<Connection, ConnectError> {
    headers.insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    headers.insert(TE, HeaderValue::from_static("trailers"));
    let (sender, frames) = mpsc::channel(DEPTH);
    let mut request = Request::new(Body::new(Encoder::request(frames)));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(PATH);
    *request.headers_mut() = headers;
    let ready = poll_fn(|cx| channel.poll_ready(cx)).await;
    ready.map_err(unreachable)?;
    let response = channel.call(request).await.map_err(unreachable)?;
    // A status in the headers ends the call.
    if let Some(status) = Status::from_header_map(response.headers()) {
        return Err(unreachable(status));
    }
    if !response.status().is_success() {
        return Err(unreachable(format!("HTTP status {}", response.status())));
    }
    let receiver = receive(response.into_body());
    Ok(Connection { sender, receiver })
}

/// Accepts the call with this request body.
pub(crate) fn accept(body: hyper::body::Incoming) -> (Connection, Response<Body>) {
    let ((sender, frames), receiver) = (mpsc::channel(DEPTH), receive(body));
    let mut response = Response::new(Body::new(Encoder::response(frames)));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    (Connection { sender, receiver }, response)
}

/// Forwards the frames of a body, until it ends or the receiver is dropped.
fn receive<B>(body: B) -> mpsc::Receiver<Frame>
where
    B: codegen::Body<Data = Bytes, Error: Display> + Send + Unpin + 'static,
{
    let (sender, receiver) = mpsc::channel(DEPTH);
    tokio::spawn(async move {
        let ended = tokio::select! {
            biased;
            () = sender.closed() => Ok(()),
            ended = forward(body, &sender) => ended,
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "a peer's connection broke");
        }
    });
    receiver
}

async fn forward<B>(mut body: B, sender: &mpsc::Sender<Frame>) -> Result<(), String>
where
    B: codegen::Body<Data = Bytes, Error: Display> + Unpin,
{
    let mut decoder = Decoder::default();
    loop {
        let part = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
        let Some(part) = part.transpose().map_err(|error| error.to_string())? else {
            return Ok(());
        };
        decoder.push(part.into_data().unwrap_or_default());
        while let Some(frame) = decoder.next()? {
            if sender.send(frame).await.is_err() {
                return Ok(());
            }
        }
    }
}
