//! Settings that change under tiered records, and objects that are slow or unreadable.

use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, checked, code};
use ottla_tests::places::settled;
use ottla_tests::within;

use super::log::READ_UNCOMMITTED;
use super::{
    Bucket, Log, SEVERAL_ROUNDS, TEST_SECONDS, start, wait_for_problem, wait_until_healthy,
};
use crate::share::member::{Member, acquired};
use crate::share::{EARLIEST, Queue};
use crate::upgrade::features::{INVALID_UPDATE_VERSION, finalized, update};

const SHARE_SETTINGS: &[(&str, &str)] = &[
    ("group.share.assignment.interval.ms", "0"),
    ("share.coordinator.state.topic.num.partitions", "1"),
];

/// A broker with 200 records that are only in the bucket, in several objects.
async fn tiered(bucket: &Bucket) -> (Broker, Log) {
    let broker = start(bucket, SHARE_SETTINGS).await;
    let mut log = Log::create(broker.address, "t", &[]).await;
    log.append(20).await;
    log.wait_until_tiered().await;
    (broker, log)
}

/// A share consumer that starts at the earliest record.
async fn join(log: &Log) -> Member {
    let queue = Queue {
        places: log.places.clone(),
        name: log.topic.clone(),
        topic_id: log.id,
    };
    assert_eq!(queue.configure(&[EARLIEST]).await, 0);
    Member::join(&queue).await
}

async fn put(log: &Log, key: &'static str, value: Option<&'static str>) {
    let record = Record {
        key: Some(key.into()),
        value: value.map(Into::into),
        timestamp_ms: now_ms(),
    };
    settled("Produce", async || {
        let mut leader = log.places.leader(&log.topic, 0).await?;
        let batch = Batch::plain(vec![record.clone()]).encode();
        let response = leader.produce(&log.topic, 0, batch).await?;
        checked("Produce", response.error_code, ())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_keeps_the_tombstone_of_a_remote_record() {
    within(TEST_SECONDS, "a changed default", async {
        let bucket = Bucket::directory();
        let mut broker = start(&bucket, &[("log.cleaner.backoff.ms", "10")]).await;
        let eager = [
            ("delete.retention.ms", "1"),
            ("segment.ms", "1"),
            ("min.cleanable.dirty.ratio", "0"),
        ];
        let mut log = Log::create(broker.address, "t", &eager).await;
        put(&log, "user", Some("secret")).await;
        log.end = 1;
        log.wait_until_tiered().await;
        broker.terminate().await;
        broker.set("log.cleanup.policy", "compact");
        broker.restart().await;

        put(&log, "user", None).await;
        for _ in 0..6 {
            put(&log, "other", Some("value")).await;
            tokio::time::sleep(SEVERAL_ROUNDS / 6).await;
        }
        let words = "neither tiered nor compacted";
        wait_for_problem(broker.address, "tiering_inactive", words).await;
        let records = log.read(0, READ_UNCOMMITTED).await;
        let (offset, record) = &records[1];
        assert_eq!((*offset, record.value.is_none()), (1, true));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_feature_cannot_be_lowered() {
    const FEATURE: &str = "tiered.storage.version";
    /// The safe and the unsafe one.
    const DOWNGRADES: [i8; 2] = [2, 3];
    within(TEST_SECONDS, "a downgrade", async {
        let bucket = Bucket::directory();
        let (broker, _) = tiered(&bucket).await;
        let mut connection = Connection::open(broker.address).await.unwrap();
        for downgrade in DOWNGRADES {
            let response = update(&mut connection, 2, (FEATURE, 0), downgrade).await;
            assert_eq!(response.error_code, INVALID_UPDATE_VERSION);
        }
        assert_eq!(finalized(&mut connection, FEATURE).await, 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_that_exists_and_cannot_be_read_is_named() {
    within(TEST_SECONDS, "an unreadable object", async {
        let bucket = Bucket::directory();
        let (broker, log) = tiered(&bucket).await;
        let object = bucket.wait_for_exactly(&log, 0).await.remove(1);
        let (bytes, path) = (bucket.read(&object.key), bucket.path().join(&object.key));
        // A link to itself fails to open even for root, and not as a missing file does.
        bucket.remove(&object.key);
        std::os::unix::fs::symlink(&path, &path).unwrap();
        let error = log.fetch_error(object.start).await;
        assert_eq!(error, code::KAFKA_STORAGE_ERROR);
        wait_for_problem(broker.address, "remote_data_corrupt", &object.key).await;

        bucket.remove(&object.key);
        bucket.write(&object.key, &bytes);
        wait_until_healthy(broker.address).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_fetch_does_not_wait_for_a_stalled_download() {
    within(TEST_SECONDS, "a stalled download", async {
        let bucket = Bucket::directory();
        let (mut broker, log) = tiered(&bucket).await;
        broker.terminate().await;
        // Only the first download is free.
        broker.set("remote.log.manager.fetch.max.bytes.per.second", "1");
        broker.restart().await;
        let mut member = join(&log).await;
        let mut end = member.receive(1000).await[0].1 + 1;
        for _ in 0..5 {
            let request = member.request(1000, &[]);
            let response = member.call(&request).await;
            let mut partitions = response.responses.iter().flat_map(|t| &t.partitions);
            assert!(partitions.all(|p| p.error_code == 0), "{response:?}");
            end = acquired(&response).last().map_or(end, |range| range.1 + 1);
        }
        assert!(end < log.end, "no download has stalled");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_fetch_waits_before_it_reports_a_missing_object() {
    within(TEST_SECONDS, "a missing object", async {
        let bucket = Bucket::directory();
        let (mut broker, log) = tiered(&bucket).await;
        let object = bucket.wait_for_exactly(&log, 0).await.remove(0);
        let bytes = bucket.read(&object.key);
        broker.terminate().await;
        bucket.remove(&object.key);
        broker.restart().await;
        let mut member = join(&log).await;
        loop {
            let request = member.request(10, &[]);
            let response = member.call(&request).await;
            assert!(acquired(&response).is_empty());
            let mut partitions = response.responses.iter().flat_map(|t| &t.partitions);
            if partitions.any(|p| p.error_code == code::KAFKA_STORAGE_ERROR) {
                break;
            }
        }

        // An immediate error would make the client retry without a pause.
        let request = member.request(10, &[]).with_max_wait_ms(25_000);
        let put_back = async {
            tokio::time::sleep(SEVERAL_ROUNDS / 3).await;
            bucket.write(&object.key, &bytes);
        };
        let (response, ()) = tokio::join!(member.call(&request), put_back);
        assert_eq!(acquired(&response), [(0, 9, 1)]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_that_asks_for_no_wait_gets_remote_records() {
    within(TEST_SECONDS, "a fetch", async {
        let bucket = Bucket::directory();
        let broker = start(&bucket, &[("remote.fetch.max.wait.ms", "20000")]).await;
        for (topic, min_bytes, max_wait_ms) in [("a", 0, 500), ("b", 1, 0)] {
            let mut log = Log::create(broker.address, topic, &[]).await;
            log.append(3).await;
            log.wait_until_tiered().await;
            let mut ask = log.ask(0);
            (ask.min_bytes, ask.max_wait_ms) = (min_bytes, max_wait_ms);
            let data = log.leader().await.fetch(ask).await.expect("a response");
            assert!(data.records.is_some_and(|records| !records.is_empty()));
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_load_ends_the_wait_for_remote_records() {
    within(TEST_SECONDS, "a fetch", async {
        let bucket = Bucket::directory();
        let (mut broker, log) = tiered(&bucket).await;
        let object = bucket.wait_for_exactly(&log, 0).await.remove(0);
        broker.terminate().await;
        bucket.remove(&object.key);
        // Longer than the test may take.
        broker.set("remote.fetch.max.wait.ms", "3600000");
        broker.restart().await;
        assert_eq!(log.fetch_error(0).await, code::KAFKA_STORAGE_ERROR);
    })
    .await;
}
