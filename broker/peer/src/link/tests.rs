use std::collections::VecDeque;

use bytes::Bytes;
use ottla_proto::limits::PEER_MESSAGE_BYTES;
use ottla_proto::peer::{Append, Entry, Frame};
use proptest::prelude::*;
use prost::Message;

use super::decode::Decoder;
use super::encode::{SHARED_BYTES_MIN, encode};

fn frame(sizes: &[usize]) -> Frame {
    let body = |size: &usize| Bytes::from(vec![*size as u8; *size]);
    let entry = Entry {
        row: Bytes::from_static(b"row"),
        bodies: sizes.iter().map(body).collect(),
        bodies_crc: 7,
        ..Entry::default()
    };
    let append = Append {
        entries: vec![entry],
        ..Append::default()
    };
    Frame {
        appends: Vec::from_iter((!sizes.is_empty()).then_some(append)),
        ..Frame::default()
    }
}

fn chunks(frames: &[Frame]) -> Vec<Bytes> {
    let mut chunks = VecDeque::new();
    for frame in frames {
        encode(frame, &mut chunks).unwrap();
    }
    chunks.into()
}

fn decode(chunks: impl IntoIterator<Item = Bytes>) -> Result<Vec<Frame>, String> {
    let (mut decoder, mut frames) = (Decoder::default(), Vec::new());
    for chunk in chunks {
        decoder.push(chunk);
        while let Some(frame) = decoder.next()? {
            frames.push(frame);
        }
    }
    Ok(frames)
}

fn cut(bytes: &[u8], size: usize) -> impl Iterator<Item = Bytes> {
    let parts = bytes.chunks(size).map(Bytes::copy_from_slice);
    parts.flat_map(|part| [part, Bytes::new()])
}

#[test]
fn a_large_batch_is_never_copied_and_a_small_one_once() {
    let sent = [frame(&[SHARED_BYTES_MIN, 100, 8 << 10, 1_000_000])];
    let chunks = chunks(&sent);
    let received = decode(chunks.clone()).unwrap();
    assert!(received == sent);
    let [sent, received] = [&sent[0], &received[0]].map(|f| &f.appends[0].entries[0].bodies);
    for (sent, received) in sent.iter().zip(received) {
        let is_large = sent.len() >= SHARED_BYTES_MIN;
        assert_eq!(sent.as_ptr() == received.as_ptr(), is_large);
        let holds = |chunk: &Bytes| chunk.as_ptr_range().contains(&received.as_ptr());
        assert!(chunks.iter().any(holds));
    }
    // The small parts are adjacent in one buffer, which therefore has not grown.
    assert_eq!(chunks.len(), 5);
    assert_eq!(chunks[0].as_ptr_range().end, chunks[2].as_ptr());
    assert_eq!(chunks[2].as_ptr_range().end, chunks[4].as_ptr());
}

#[test]
fn an_oversized_or_compressed_message_is_refused_by_its_prefix() {
    let length = (PEER_MESSAGE_BYTES as u32 + 1).to_be_bytes();
    let error = decode(cut(&[&[0], &length[..]].concat(), 2)).unwrap_err();
    assert!(error.contains("exceeds the limit"), "{error}");
    let error = decode(cut(&[1, 0, 0, 0, 9], 5)).unwrap_err();
    assert!(error.contains("compression"), "{error}");

    let mut large = frame(&[1 << 20]);
    let bodies = &mut large.appends[0].entries[0].bodies;
    bodies.resize(PEER_MESSAGE_BYTES >> 20, bodies[0].clone());
    let status = encode(&large, &mut VecDeque::new()).unwrap_err();
    assert!(status.message().contains("exceeds the limit"), "{status}");
}

fn sizes() -> impl Strategy<Value = Vec<usize>> {
    let size = prop_oneof![0..300usize, SHARED_BYTES_MIN - 2..SHARED_BYTES_MIN + 2];
    prop::collection::vec(size, 0..4)
}

proptest! {
    #[test]
    fn the_stream_is_grpc_and_can_be_cut_anywhere(
        sizes in prop::collection::vec(sizes(), 0..4),
        cut_bytes in prop_oneof![3..12usize, 12..300_000usize],
    ) {
        let frames = Vec::from_iter(sizes.iter().map(|sizes| frame(sizes)));
        let mut expected = Vec::new();
        for frame in &frames {
            expected.push(0);
            expected.extend((frame.encoded_len() as u32).to_be_bytes());
            frame.encode(&mut expected).unwrap();
        }
        prop_assert!(chunks(&frames).concat() == expected);
        prop_assert!(decode(cut(&expected, cut_bytes)).unwrap() == frames);
    }

    #[test]
    fn a_corrupt_message_is_decoded_as_from_one_buffer(
        edits in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..4),
        cut_bytes in 1..40usize,
    ) {
        let mut message = frame(&[0, 5, 9]).encode_to_vec();
        for (at, byte) in edits {
            *at.get_mut(&mut message) = byte;
        }
        let stream = [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat();
        let expected = Frame::decode(&message[..]).ok().map(|frame| vec![frame]);
        prop_assert_eq!(decode(cut(&stream, cut_bytes)).ok(), expected);
    }
}
