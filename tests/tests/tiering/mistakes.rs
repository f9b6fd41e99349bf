//! Copies of a data directory, wrong buckets, and upgrades.

use ottla_tests::client::{Connection, code};
use ottla_tests::places::Places;
use ottla_tests::within;

use super::bucket::ROOT;
use super::log::*;
use super::*;
use crate::upgrade::features::{UPGRADE, finalized, raise_to_newest, update};
use crate::upgrade::fixture::Fixture;

const ENABLE: &str = "remote.log.storage.system.enable";
const FEATURE: &str = "tiered.storage.version";
const FENCED: &str = "remote_storage_fenced";

/// A broker with 200 records that are only in the bucket.
async fn tiered(bucket: &Bucket) -> (Broker, Log) {
    let broker = start(bucket, &[]).await;
    let mut log = Log::create(broker.address, "t", &[]).await;
    log.append(20).await;
    log.wait_until_tiered().await;
    (broker, log)
}

/// Copies the broker's data directory, and then lets the original go on.
async fn copy_and_go_on(bucket: &Bucket, original: &Broker, log: &mut Log) -> (Broker, Log) {
    let copy = prepare(bucket, &[]);
    original.snapshot(&copy.data());
    let copied = log.at(copy.address);
    log.append(20).await;
    log.wait_until_tiered().await;
    tokio::time::sleep(SEVERAL_ROUNDS).await;
    (copy, copied)
}

/// Appends records, and asserts that they are neither uploaded nor deleted.
async fn assert_stays_local(log: &mut Log) {
    let offsets = async |log: &Log| {
        (
            log.offset(EARLIEST_LOCAL).await,
            log.offset(LATEST_TIERED).await,
        )
    };
    let (start, before) = (log.end, offsets(log).await);
    log.append(20).await;
    tokio::time::sleep(SEVERAL_ROUNDS).await;
    assert_eq!(offsets(log).await, before);
    let expected = log.records.iter().filter(|(offset, _)| *offset >= start);
    assert_same(&log.read(start, READ_UNCOMMITTED).await, expected);
}

/// Restarts the broker with the right bucket, and asserts that it tiers again and has lost nothing.
async fn assert_resumes(broker: &mut Broker, bucket: &Bucket, log: &Log) {
    broker.terminate().await;
    bucket.configure(broker);
    broker.restart().await;
    log.wait_until_tiered().await;
    log.assert_holds(0).await;
    wait_until_healthy(broker.address).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_copy_of_a_data_directory_is_fenced() {
    within(TEST_SECONDS, "a plain copy", async {
        let bucket = Bucket::directory();
        let (original, mut log) = tiered(&bucket).await;
        let (mut copy, mut copied) = copy_and_go_on(&bucket, &original, &mut log).await;
        let objects = bucket.objects(&log);
        copy.restart().await;
        assert_stays_local(&mut copied).await;
        copied.assert_holds(0).await;
        copied.delete_records(100).await;
        wait_for_problem(copy.address, FENCED, "").await;
        copied.delete_topic().await;
        // A restart must not lift the fence.
        copy.kill9();
        copy.restart().await;
        tokio::time::sleep(SEVERAL_ROUNDS).await;

        assert_eq!(bucket.objects(&log), objects);
        log.append(10).await;
        log.wait_until_tiered().await;
        log.assert_holds(0).await;
        assert_eq!(problems(original.address).await, [] as [Value; 0]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_copy_deletes_only_its_own_objects() {
    within(TEST_SECONDS, "recover copy", async {
        let bucket = Bucket::directory();
        let (original, mut log) = tiered(&bucket).await;
        let (mut copy, mut copied) = copy_and_go_on(&bucket, &original, &mut log).await;
        let objects = bucket.objects(&log);
        copy.recover("copy", &["--cluster-id", "drill"]);
        copy.restart().await;
        copied.append(30).await;
        copied.wait_until_tiered().await;
        copied.assert_holds(0).await;
        let mut own = bucket.objects(&log);
        own.retain(|object| !objects.contains(object));
        assert!(
            !own.is_empty() && own.iter().all(|o| o.key.starts_with("drill-")),
            "{own:?}"
        );

        let (original_name, _) = objects[0].key.split_once('/').unwrap();
        wait_for_problem(copy.address, "remote_objects_unmanaged", original_name).await;

        copied.delete_records(250).await;
        copied.assert_holds(250).await;
        tokio::time::sleep(SEVERAL_ROUNDS).await;
        copied.delete_topic().await;
        let stored = async || bucket.objects(&log);
        wait_until("only the original's objects", objects.clone(), stored).await;
        tokio::time::sleep(SEVERAL_ROUNDS).await;
        assert_eq!(bucket.objects(&log), objects);
        log.assert_holds(0).await;
        assert_eq!(problems(original.address).await, [] as [Value; 0]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_bucket_is_not_used() {
    within(TEST_SECONDS, "a changed bucket", async {
        let (bucket, other) = (Bucket::directory(), Bucket::directory());
        let (mut broker, mut log) = tiered(&bucket).await;
        broker.terminate().await;
        other.configure(&mut broker);
        broker.restart().await;
        assert_stays_local(&mut log).await;
        assert_eq!(log.offset(EARLIEST).await, 0);
        assert_eq!(log.fetch_error(0).await, code::KAFKA_STORAGE_ERROR);
        wait_for_problem(broker.address, FENCED, "").await;
        assert_eq!(other.keys(), [""; 0]);

        assert_resumes(&mut broker, &bucket, &log).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_with_different_directories_tier_nothing() {
    within(TEST_SECONDS, "different directories", async {
        let (bucket, other) = (Bucket::directory(), Bucket::directory());
        let mut cluster = prepare_cluster(&bucket);
        other.configure(cluster.node(3));
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        let mut log = Log::create(cluster.places(), "t", &[]).await;
        assert_stays_local(&mut log).await;
        wait_for_problem(cluster.node(1).address, FENCED, "").await;
        assert_eq!(log.offset(EARLIEST_LOCAL).await, 0);
        assert_eq!([bucket.objects(&log), other.objects(&log)], [[], []]);

        cluster.node(3).terminate().await;
        bucket.configure(cluster.node(3));
        cluster.node(3).restart().await;
        log.wait_until_tiered().await;
        log.assert_holds(0).await;
        wait_until_healthy(cluster.node(1).address).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_broker_that_runs_alone_has_a_default_directory() {
    within(TEST_SECONDS, "no bucket", async {
        let broker = Broker::start_with(SETTINGS).await;
        let mut log = Log::create(broker.address, "t", &[]).await;
        log.append(10).await;
        log.wait_until_tiered().await;
        log.assert_holds(0).await;
        assert!(broker.data().join("remote").is_dir());

        let mut cluster = Cluster::start(SETTINGS).await;
        let mut log = Log::create(cluster.places(), "t", &[]).await;
        assert_stays_local(&mut log).await;
        wait_for_problem(cluster.node(1).address, "tiering_inactive", ROOT).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn turning_tiering_off_on_a_broker_loses_nothing() {
    within(TEST_SECONDS, "tiering turned off", async {
        let bucket = Bucket::directory();
        let (mut broker, mut log) = tiered(&bucket).await;
        let objects = bucket.objects(&log);
        let absent = bucket.path().join("absent").display().to_string();
        for (key, value) in [(ENABLE, "false"), (ROOT, &absent)] {
            broker.terminate().await;
            broker.set(ENABLE, "true");
            broker.set(key, value);
            broker.restart().await;
            assert_stays_local(&mut log).await;
            assert_eq!(log.offset(EARLIEST).await, 0);
            assert_eq!(log.fetch_error(0).await, code::KAFKA_STORAGE_ERROR);
            let problem = wait_for_problem(broker.address, "tiering_inactive", key).await;
            assert_eq!(problem["subject"], "t");
            assert_eq!(bucket.objects(&log), objects);
        }
        assert_resumes(&mut broker, &bucket, &log).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_activates_nothing_until_the_feature_is_raised() {
    within(TEST_SECONDS, "an upgrade", async {
        let (bucket, fixture) = (
            Bucket::directory(),
            Fixture::since("6d19166e", "one-broker").remove(0),
        );
        let mut broker = prepare(&bucket, &[]);
        fixture.restore(1, &mut broker);
        broker.restart().await;
        // Releases stored these keys without effect, also for compacted topics.
        let events = Log::open(broker.address, "events").await;
        let compacted = Log::open(broker.address, "accounts").await;
        for log in [&events, &compacted] {
            log.alter(TIERED).await;
        }
        assert!(!events.records.is_empty() && !compacted.records.is_empty());

        let mut connection = Connection::open(broker.address).await.unwrap();
        raise_to_newest(&Places::from(broker.address)).await;
        assert_eq!(finalized(&mut connection, FEATURE).await, 0);
        wait_for_problem(broker.address, "tiering_inactive", FEATURE).await;
        tokio::time::sleep(SEVERAL_ROUNDS).await;
        assert_eq!(bucket.keys(), [""; 0]);
        assert_eq!(events.offset(EARLIEST_LOCAL).await, 0);
        assert_eq!(events.offset(LATEST_TIERED).await, -1);
        events.assert_holds(0).await;

        assert_eq!(
            update(&mut connection, 2, (FEATURE, 1), UPGRADE)
                .await
                .error_code,
            0
        );
        events.wait_until_tiered().await;
        broker.kill9();
        broker.restart().await;
        events.assert_holds(0).await;
        let problem = wait_for_problem(broker.address, "tiering_inactive", "compact").await;
        assert_eq!(problem["subject"], "accounts");
        assert_eq!(bucket.objects(&compacted), []);
        let kept = compacted
            .read(compacted.records[0].0, READ_UNCOMMITTED)
            .await;
        assert_eq!(kept.last(), compacted.records.last());
    })
    .await;
}
