//! Kafka frames, without their length, as a proxy passes them on and changes them.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::ResponseHeader;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

const FRAME_BYTES_MAX: usize = 64 << 20;

pub async fn read_frame(from: &mut OwnedReadHalf) -> Option<Bytes> {
    let length = usize::try_from(from.read_i32().await.ok()?).ok()?;
    let mut frame = BytesMut::zeroed(Some(length).filter(|n| *n <= FRAME_BYTES_MAX)?);
    from.read_exact(&mut frame).await.ok()?;
    Some(frame.freeze())
}

pub async fn write_frame(to: &mut OwnedWriteHalf, frame: &Bytes) -> std::io::Result<()> {
    let mut whole = BytesMut::with_capacity(frame.len() + 4);
    whole.put_u32(frame.len() as u32);
    whole.extend_from_slice(frame);
    to.write_all(&whole).await
}

/// The correlation id and the response.
pub fn decoded<R: Decodable + HeaderVersion>(mut frame: Bytes, version: i16) -> Option<(i32, R)> {
    let header = ResponseHeader::decode(&mut frame, R::header_version(version)).ok()?;
    let answer = R::decode(&mut frame, version).ok()?;
    Some((header.correlation_id, answer))
}

pub fn encoded<R: Encodable + HeaderVersion>(id: i32, answer: &R, version: i16) -> Option<Bytes> {
    let mut frame = BytesMut::new();
    let header = ResponseHeader::default().with_correlation_id(id);
    header.encode(&mut frame, R::header_version(version)).ok()?;
    answer.encode(&mut frame, version).ok()?;
    Some(frame.freeze())
}
