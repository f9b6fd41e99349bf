//! `compression.type`, and batches that expand far beyond the memory budget's share for one batch.

use bytes::Bytes;
use kafka_protocol::messages::produce_request::PartitionProduceData;
use ottla_tests::batch::{Batch, Codec, Record, at, gzip_bomb, now_ms, read_all, sizes};
use ottla_tests::broker::Broker;
use ottla_tests::client::{FetchAsk, PRODUCE, code, produce_request};
use ottla_tests::cluster::wait_for;
use ottla_tests::within;

use super::{Bench, TEST_SECONDS, new_topic, small};

/// The smallest budget: it holds 4 MiB of one batch's records.
const SMALL_MEMORY: (&str, &str) = ("ottla.memory.bytes", "268435456");

async fn stored(bench: &Bench, offset: i64) -> Bytes {
    let ask = FetchAsk::of(&bench.topic, 0, offset);
    let fetched = bench.connect().await.fetch(ask).await.unwrap();
    fetched.records.unwrap()
}

fn codec_of(batch: &[u8]) -> u8 {
    batch[at::ATTRIBUTES + 1] & 7
}

#[tokio::test]
async fn batches_are_stored_with_the_topics_codec() {
    within(TEST_SECONDS, "compression.type", async {
        let mut bench = Bench::start().await;
        let (producer, epoch) = bench.connection.init_producer_id().await.unwrap();
        for (id, name) in (0..).zip(["uncompressed", "gzip", "snappy", "lz4", "zstd"]) {
            let configs = [("compression.type", name)];
            (bench.topic, _) = new_topic(&mut bench.connection, 1, &configs).await;
            for (n, codec) in (0..).zip([Codec::None, Codec::Gzip, Codec::Lz4]) {
                let batch = small(3).by(producer, epoch, 3 * n).with_codec(codec);
                let offset = bench.append(&batch).await;
                assert_eq!(offset, i64::from(3 * n));
                assert_eq!(bench.append(&batch).await, offset, "a retry is a duplicate");
                let bytes = stored(&bench, offset).await;
                assert_eq!(codec_of(&bytes), id, "{codec:?} to {name}");
                if id == codec as u8 {
                    assert_eq!(bytes[at::CRC..], batch.encode()[at::CRC..]);
                }
                // The harness decodes neither snappy nor zstd; the client suites do.
                if !matches!(name, "snappy" | "zstd") {
                    let read = read_all(bytes).unwrap().remove(0);
                    assert_eq!((read.producer_id, read.base_sequence), (producer, 3 * n));
                    let records: Vec<_> = read.records.into_iter().map(|(_, r)| r).collect();
                    assert_eq!(records, batch.records);
                }
            }
        }

        let configs = [
            ("compression.type", "uncompressed"),
            ("max.message.bytes", "5000"),
        ];
        (bench.topic, _) = new_topic(&mut bench.connection, 1, &configs).await;
        let grows = Batch::filled(1, 6000).with_codec(Codec::Gzip).encode();
        let refused = bench
            .connection
            .produce(&bench.topic, 0, grows)
            .await
            .unwrap();
        assert_eq!(refused.error_code, code::MESSAGE_TOO_LARGE);
        assert_eq!(
            bench
                .append(&Batch::filled(1, 4000).with_codec(Codec::Gzip))
                .await,
            0
        );
    })
    .await;
}

/// Together the batches exceed the quota for recompressed ones several times.
#[tokio::test]
async fn one_request_may_grow_beyond_the_recompression_quota() {
    within(TEST_SECONDS, "a growing request", async {
        let settings = [SMALL_MEMORY, ("compression.type", "uncompressed")];
        let mut bench = Bench::on(Broker::start_with(&settings).await, 20, &[]).await;
        for partition in 0..20 {
            let earlier = small(partition as usize + 1).encode();
            bench
                .connection
                .produce(&bench.topic, partition, earlier)
                .await
                .unwrap();
        }
        let batch = Batch::filled(1, 900_000).with_codec(Codec::Lz4).encode();
        let mut request = produce_request(&bench.topic, 0, -1, batch.clone());
        let data = |index| {
            PartitionProduceData::default()
                .with_index(index)
                .with_records(Some(batch.clone()))
        };
        request.topic_data[0]
            .partition_data
            .extend((1..20).map(data));
        let answer = bench.connection.call(PRODUCE, &request).await.unwrap();
        let answers = answer.responses[0].partition_responses.iter();
        let seen: Vec<_> = answers.map(|a| (a.error_code, a.base_offset)).collect();
        assert_eq!(seen, (1..=20).map(|offset| (0, offset)).collect::<Vec<_>>());
        assert!(stored(&bench, 1).await.len() > 900_000);
    })
    .await;
}

#[tokio::test]
async fn a_batch_may_expand_to_the_whole_memory_budget() {
    within(TEST_SECONDS, "a large batch", async {
        let mut bench = Bench::on(Broker::start_with(&[SMALL_MEMORY]).await, 1, &[]).await;
        let large = gzip_bomb(256 << 20);
        let before = bench.broker.resident_bytes();
        bench.broker.reset_peak();
        assert_eq!(bench.append_bytes(large).await, 0);
        let grown = bench.broker.peak_resident_bytes().saturating_sub(before);
        assert!(grown < 64 << 20, "{grown} bytes");
    })
    .await;
}

/// A batch that compaction could not read would bring a deleted key back once its tombstone expires.
#[tokio::test]
async fn a_streamed_batch_is_searched_and_compacted() {
    within(TEST_SECONDS, "compaction of a large batch", async {
        let settings = [SMALL_MEMORY, ("log.cleaner.backoff.ms", "50")];
        let configs = [
            ("cleanup.policy", "compact"),
            ("segment.bytes", "14"),
            ("min.cleanable.dirty.ratio", "0"),
        ];
        let mut bench = Bench::on(Broker::start_with(&settings).await, 1, &configs).await;
        let record = |key: &'static str, value: Bytes, timestamp_ms| Record {
            key: Some(key.into()),
            value: Some(value),
            timestamp_ms,
        };
        let now = now_ms();
        let large = record("old", vec![0; 70 << 20].into(), now);
        let kept = record("kept", "value".into(), now + 1);
        let later = record("later", "value".into(), now + 2);
        let batch = Batch::plain(vec![large, kept.clone(), later.clone()]);
        bench.append(&batch.with_codec(Codec::Gzip)).await;
        let found = bench
            .connection
            .list_offset(&bench.topic, 0, now + 1)
            .await
            .unwrap();
        assert_eq!((found.offset, found.timestamp), (1, now + 1));

        bench
            .append(&Batch::plain(vec![record("old", "new".into(), now)]))
            .await;
        // The end of a log is not compacted.
        for _ in 0..3 {
            bench.append(&Batch::filled(1, 100_000)).await;
        }
        let compacted = wait_for("compaction", async || {
            let bytes = stored(&bench, 0).await;
            let size = sizes(&bytes)[0];
            (size < 1000)
                .then_some(bytes)
                .ok_or(format!("{size} bytes"))
        });
        let first = read_all(compacted.await).unwrap().remove(0);
        assert_eq!(first.records, [(1, kept), (2, later)]);
    })
    .await;
}

#[tokio::test]
async fn a_compressed_record_may_not_exceed_the_topics_limit() {
    /// What a record with a key of one byte takes besides a value of 64 to 8,191 bytes.
    const OVERHEAD: usize = 8;
    within(TEST_SECONDS, "max.decompressed.message.bytes", async {
        let mut bench = Bench::with_topic(1, &[("max.decompressed.message.bytes", "1000")]).await;
        for (codec, record_bytes, expected) in [
            (Codec::Gzip, 1000, 0),
            (Codec::Gzip, 1001, code::INVALID_RECORD),
            (Codec::Lz4, 1001, code::INVALID_RECORD),
            (Codec::None, 1001, 0),
        ] {
            let batch = Batch::filled(3, record_bytes - OVERHEAD).with_codec(codec);
            let response = bench.connection.produce(&bench.topic, 0, batch.encode());
            let code = response.await.unwrap().error_code;
            assert_eq!(code, expected, "{codec:?} {record_bytes}");
        }
        let end = bench.connection.list_offset(&bench.topic, 0, -1).await;
        assert_eq!(end.unwrap().offset, 6);
    })
    .await;
}
