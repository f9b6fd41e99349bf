//! Fuzzes the decoder of peer links: how the stream is cut into chunks must not change its frames.

#![no_main]

#[path = "../../../broker/peer/src/link/decode.rs"]
mod decode;

use bytes::Bytes;
use ottla_proto::peer::Frame;

const PREFIX_BYTES: usize = 5;

/// The frames up to the first error, and whether there was one.
fn frames(stream: &[u8], chunk_bytes: usize) -> (Vec<Frame>, bool) {
    let (mut decoder, mut frames) = (decode::Decoder::default(), Vec::new());
    for chunk in stream.chunks(chunk_bytes) {
        decoder.push(Bytes::copy_from_slice(chunk));
        loop {
            match decoder.next() {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(_) => return (frames, true),
            }
        }
    }
    (frames, false)
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let Some((size, stream)) = data.split_first() {
        let cut = frames(stream, usize::from(*size) + 1);
        assert_eq!(cut, frames(stream, usize::MAX));
    }
});
