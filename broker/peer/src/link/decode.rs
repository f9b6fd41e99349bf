//! Decodes frames from the chunks that have arrived. Only a field that spans chunks is copied.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ottla_proto::limits::PEER_MESSAGE_BYTES;
use ottla_proto::peer::Frame;
use prost::Message;

use super::PREFIX_BYTES;

#[derive(Default)]
pub(super) struct Decoder {
    input: Input,
    /// That of the next message, once its prefix is read.
    length: Option<usize>,
}

impl Decoder {
    pub fn push(&mut self, chunk: Bytes) {
        if !chunk.is_empty() {
            self.input.bytes += chunk.len();
            self.input.chunks.push_back(chunk);
        }
    }

    /// `None` until a whole message has arrived. An error ends the stream.
    pub fn next(&mut self) -> Result<Option<Frame>, String> {
        if self.length.is_none() && self.input.bytes >= PREFIX_BYTES {
            let (flag, length) = (self.input.get_u8(), self.input.get_u32() as usize);
            if flag != 0 {
                return Err(format!("a message has the compression flag {flag}"));
            }
            if length > PEER_MESSAGE_BYTES {
                return Err(format!(
                    "a message of {length} bytes exceeds the limit of {PEER_MESSAGE_BYTES}"
                ));
            }
            self.length = Some(length);
        }
        let Some(length) = self.length.take_if(|length| *length <= self.input.bytes) else {
            return Ok(None);
        };
        let frame = Frame::decode((&mut self.input).take(length));
        frame.map(Some).map_err(|error| error.to_string())
    }
}

#[derive(Default)]
struct Input {
    /// None is empty.
    chunks: VecDeque<Bytes>,
    bytes: usize,
}

impl Buf for Input {
    fn remaining(&self) -> usize {
        self.bytes
    }

    fn chunk(&self) -> &[u8] {
        self.chunks.front().map_or(&[], |chunk| chunk)
    }

    fn advance(&mut self, mut count: usize) {
        self.bytes -= count;
        while count > 0 {
            let first = &mut self.chunks[0];
            if count < first.len() {
                return first.advance(count);
            }
            count -= first.len();
            self.chunks.pop_front();
        }
    }

    fn copy_to_bytes(&mut self, length: usize) -> Bytes {
        if let Some(first) = self.chunks.front().filter(|first| length <= first.len()) {
            let field = first.slice(..length);
            self.advance(length);
            return field;
        }
        let mut field = BytesMut::with_capacity(length);
        field.put(self.take(length));
        field.freeze()
    }
}
