//! Produce frames by hand: a few dozen bytes written per batch, and the batches' tails as slices of
//! the pool, sent by vectored writes. Hot path: one allocation per request, the list of slices. With TLS there is a
//! second one, and all is copied into it.

use std::io::{self, IoSlice};

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::read::{Reader, Truncated};
use super::{CLIENT_ID, version};
use crate::batch::{Batch, ProducerFields};
use crate::stamp::Identity;

/// One Produce request (version 7) for one topic, built in buffers that are used again.
pub struct ProduceFrame {
    topic: String,
    acks: i16,
    timeout_ms: i32,
    /// Everything but the tails, in order.
    small: Vec<u8>,
    /// Each tail, and how much of `small` comes before it.
    tails: Vec<(usize, Bytes)>,
}

impl ProduceFrame {
    pub fn new(topic: &str, acks: i16, timeout_ms: i32) -> Self {
        let (small, tails) = (Vec::new(), Vec::new());
        ProduceFrame {
            topic: topic.to_string(),
            acks,
            timeout_ms,
            small,
            tails,
        }
    }

    /// Starts a request that carries `batches` batches, each for another partition.
    pub fn begin(&mut self, correlation_id: i32, batches: usize) {
        self.small.clear();
        self.tails.clear();
        let out = &mut self.small;
        out.extend_from_slice(&[0; 4]); // length, see finish
        out.extend_from_slice(&(ApiKey::Produce as i16).to_be_bytes());
        out.extend_from_slice(&version::PRODUCE.to_be_bytes());
        out.extend_from_slice(&correlation_id.to_be_bytes());
        put_string(out, CLIENT_ID);
        out.extend_from_slice(&(-1_i16).to_be_bytes()); // no transactional id
        out.extend_from_slice(&self.acks.to_be_bytes());
        out.extend_from_slice(&self.timeout_ms.to_be_bytes());
        out.extend_from_slice(&1_i32.to_be_bytes()); // one topic
        put_string(out, &self.topic);
        out.extend_from_slice(&(batches as i32).to_be_bytes());
    }

    /// Adds one batch for the partition that `identity` names.
    pub fn add(
        &mut self,
        batch: &Batch,
        identity: Identity,
        producer: ProducerFields,
        now_ms: i64,
    ) {
        self.small
            .extend_from_slice(&identity.partition.to_be_bytes());
        self.small
            .extend_from_slice(&(batch.bytes() as i32).to_be_bytes());
        let tail = batch.stamp(identity, producer, now_ms, &mut self.small);
        self.tails.push((self.small.len(), tail));
    }

    /// Ends the request; it can then be written.
    pub fn finish(&mut self) {
        let tails: usize = self.tails.iter().map(|(_, tail)| tail.len()).sum();
        let length = (self.small.len() + tails - 4) as u32;
        self.small[..4].copy_from_slice(&length.to_be_bytes());
    }

    pub async fn write(&self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let mut slices = self.slices();
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            match stream.write_vectored(rest).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => IoSlice::advance_slices(&mut rest, written),
            }
        }
        stream.flush().await
    }

    fn slices(&self) -> Vec<IoSlice<'_>> {
        let mut slices = Vec::with_capacity(2 * self.tails.len() + 1);
        let mut from = 0;
        for (until, tail) in &self.tails {
            slices.push(IoSlice::new(&self.small[from..*until]));
            if !tail.is_empty() {
                slices.push(IoSlice::new(tail));
            }
            from = *until;
        }
        slices.push(IoSlice::new(&self.small[from..]));
        slices
    }
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(&(text.len() as i16).to_be_bytes());
    out.extend_from_slice(text.as_bytes());
}

/// What a broker says about one batch of a Produce request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProduceAck {
    pub partition: i32,
    pub code: i16,
    pub base_offset: i64,
}

/// Of a whole Produce answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProduceAnswer {
    pub correlation_id: i32,
    /// How long the broker held it back, for a quota.
    pub throttle_ms: i32,
}

/// Walks a Produce answer (version 7, after the length) and hands every partition to `each`.
pub fn read_produce_answer(
    answer: &[u8],
    mut each: impl FnMut(ProduceAck),
) -> Result<ProduceAnswer, Truncated> {
    let r = &mut Reader::new(answer);
    let correlation_id = r.i32()?;
    for _ in 0..r.array_len(6)? {
        r.string()?;
        for _ in 0..r.array_len(30)? {
            let (partition, code, base_offset) = (r.i32()?, r.i16()?, r.i64()?);
            r.take(16)?; // log append time, log start offset
            each(ProduceAck {
                partition,
                code,
                base_offset,
            });
        }
    }
    let throttle_ms = r.i32()?;
    if r.is_empty() {
        Ok(ProduceAnswer {
            correlation_id,
            throttle_ms,
        })
    } else {
        Err(Truncated)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::Pool;
    use bytes::{Buf, BytesMut};
    use kafka_protocol::messages::produce_response::*;
    use kafka_protocol::messages::{ProduceRequest, ProduceResponse, RequestHeader, TopicName};
    use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
    use kafka_protocol::records::RecordBatchDecoder;

    /// Accepts `step` bytes at a time, so that writes stop within slices.
    struct Wire {
        bytes: Vec<u8>,
        step: usize,
    }

    impl Wire {
        fn new(step: usize) -> Wire {
            Wire {
                bytes: Vec::new(),
                step,
            }
        }
    }

    impl AsyncWrite for Wire {
        fn poll_write(
            mut self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
            bytes: &[u8],
        ) -> std::task::Poll<io::Result<usize>> {
            let taken = bytes.len().min(self.step);
            self.bytes.extend_from_slice(&bytes[..taken]);
            std::task::Poll::Ready(Ok(taken))
        }
        fn poll_flush(
            self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
        ) -> std::task::Poll<io::Result<()>> {
            std::task::Poll::Ready(Ok(()))
        }
        fn poll_shutdown(
            self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
        ) -> std::task::Poll<io::Result<()>> {
            std::task::Poll::Ready(Ok(()))
        }
    }

    /// The second request that is built in it.
    fn frame(records: u32, batches: u32) -> ProduceFrame {
        let pool = Pool::new(5, 100, records);
        let mut frame = ProduceFrame::new("some-topic", -1, 30_000);
        for correlation_id in [41, 42] {
            frame.begin(correlation_id, batches as usize);
            for partition in 0..batches {
                let identity = Identity {
                    connection: 1,
                    partition,
                    sequence: 8,
                    due_us: 0,
                };
                let batch = pool.batch(u64::from(partition));
                frame.add(batch, identity, ProducerFields::NONE, 1);
            }
            frame.finish();
        }
        frame
    }

    #[tokio::test]
    async fn the_crate_decodes_what_is_written() {
        for (records, batches, step) in [(9, 1, 7), (180, 3, 999), (1, 200, 64)] {
            let mut wire = Wire::new(step);
            frame(records, batches).write(&mut wire).await.unwrap();

            let mut bytes = Bytes::from(wire.bytes);
            assert_eq!(bytes.get_i32() as usize, bytes.len());
            let header = RequestHeader::decode(&mut bytes, 1).unwrap();
            assert_eq!(header.correlation_id, 42);
            assert_eq!(
                (header.request_api_key, header.request_api_version),
                (0, version::PRODUCE)
            );
            assert_eq!(header.client_id.unwrap().as_str(), CLIENT_ID);
            let request = ProduceRequest::decode(&mut bytes, version::PRODUCE).unwrap();
            assert!(bytes.is_empty());
            assert_eq!((request.acks, request.timeout_ms), (-1, 30_000));
            assert_eq!(request.topic_data.len(), 1);
            let topic = &request.topic_data[0];
            assert_eq!(topic.name.as_str(), "some-topic");
            assert_eq!(topic.partition_data.len(), batches as usize);
            for (i, data) in topic.partition_data.iter().enumerate() {
                assert_eq!(data.index, i as i32);
                let mut stored = data.records.clone().unwrap();
                let set = RecordBatchDecoder::decode(&mut stored).unwrap();
                assert_eq!(set.records.len(), records as usize);
            }
        }
    }

    #[test]
    fn answers_as_the_crate_encodes_them() {
        let partition = |index: i32, code: i16, offset: i64| {
            PartitionProduceResponse::default()
                .with_index(index)
                .with_error_code(code)
                .with_base_offset(offset)
        };
        let topic = TopicProduceResponse::default()
            .with_name(TopicName(StrBytes::from_static_str("t")))
            .with_partition_responses(vec![partition(4, 0, 77), partition(5, 6, -1)]);
        let mut encoded = BytesMut::from(&[0, 0, 0, 9][..]); // the correlation id
        ProduceResponse::default()
            .with_responses(vec![topic])
            .with_throttle_time_ms(70)
            .encode(&mut encoded, version::PRODUCE)
            .unwrap();

        let mut acks = Vec::new();
        let whole = ProduceAnswer {
            correlation_id: 9,
            throttle_ms: 70,
        };
        assert_eq!(
            read_produce_answer(&encoded, |ack| acks.push(ack)),
            Ok(whole)
        );
        assert_eq!(
            acks,
            [
                ProduceAck {
                    partition: 4,
                    code: 0,
                    base_offset: 77
                },
                ProduceAck {
                    partition: 5,
                    code: 6,
                    base_offset: -1
                }
            ]
        );
        for length in 0..encoded.len() {
            assert_eq!(
                read_produce_answer(&encoded[..length], |_| ()),
                Err(Truncated)
            );
        }
    }
}
