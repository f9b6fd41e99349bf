//! Encodes frames as chunks. A large batch is a chunk of its own, and is not copied.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::buf::UninitSlice;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use hyper::body::{self, Body};
use ottla_proto::limits::PEER_MESSAGE_BYTES;
use ottla_proto::peer::Frame;
use prost::Message;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::codegen::http::{HeaderMap, HeaderValue};

use super::PREFIX_BYTES;

/// Smaller fields are copied, because each chunk costs system calls on both nodes.
pub(super) const SHARED_BYTES_MIN: usize = 128 << 10;

pub(super) struct Encoder {
    frames: mpsc::Receiver<Frame>,
    chunks: VecDeque<Bytes>,
    trailers: Option<HeaderMap>,
}

impl Encoder {
    pub fn request(frames: mpsc::Receiver<Frame>) -> Encoder {
        Encoder {
            frames,
            chunks: VecDeque::new(),
            trailers: None,
        }
    }

    pub fn response(frames: mpsc::Receiver<Frame>) -> Encoder {
        let ok = (Status::GRPC_STATUS, HeaderValue::from_static("0"));
        Encoder {
            trailers: Some(HeaderMap::from_iter([ok])),
            ..Encoder::request(frames)
        }
    }
}

impl Body for Encoder {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<body::Frame<Bytes>, Status>>> {
        if self.chunks.is_empty() {
            let Some(frame) = ready!(self.frames.poll_recv(cx)) else {
                return Poll::Ready(self.trailers.take().map(body::Frame::trailers).map(Ok));
            };
            encode(&frame, &mut self.chunks)?;
        }
        Poll::Ready(self.chunks.pop_front().map(body::Frame::data).map(Ok))
    }
}

pub(super) fn encode(frame: &Frame, chunks: &mut VecDeque<Bytes>) -> Result<(), Status> {
    let length = frame.encoded_len();
    if length > PEER_MESSAGE_BYTES {
        return Err(Status::out_of_range(format!(
            "a message of {length} bytes exceeds the limit of {PEER_MESSAGE_BYTES}"
        )));
    }
    let entries = frame.appends.iter().flat_map(|append| &append.entries);
    let sizes = entries.flat_map(|entry| &entry.bodies).map(Bytes::len);
    let shared: usize = sizes.filter(|size| *size >= SHARED_BYTES_MIN).sum();
    let buffer = BytesMut::with_capacity(PREFIX_BYTES + length - shared);
    let mut output = Output { buffer, chunks };
    output.put_u8(0);
    output.put_u32(length as u32);
    frame.encode_raw(&mut output);
    output.end_chunk();
    Ok(())
}

struct Output<'a> {
    buffer: BytesMut,
    chunks: &'a mut VecDeque<Bytes>,
}

impl Output<'_> {
    fn end_chunk(&mut self) {
        if !self.buffer.is_empty() {
            self.chunks.push_back(self.buffer.split().freeze());
        }
    }
}

// SAFETY: the methods that the contract covers are those of `BytesMut`.
#[allow(unsafe_code, reason = "prost encodes only into a BufMut")]
unsafe impl BufMut for Output<'_> {
    fn remaining_mut(&self) -> usize {
        self.buffer.remaining_mut()
    }

    unsafe fn advance_mut(&mut self, count: usize) {
        // SAFETY: the caller has initialised these bytes of `chunk_mut`.
        unsafe { self.buffer.advance_mut(count) }
    }

    fn chunk_mut(&mut self) -> &mut UninitSlice {
        self.buffer.chunk_mut()
    }

    fn put_slice(&mut self, bytes: &[u8]) {
        self.buffer.put_slice(bytes);
    }

    /// prost passes each field of type `Bytes` here.
    fn put<T: Buf>(&mut self, mut field: T) {
        if field.remaining() < SHARED_BYTES_MIN {
            return self.buffer.put(field);
        }
        self.end_chunk();
        let whole = field.copy_to_bytes(field.remaining());
        self.chunks.push_back(whole);
    }
}
