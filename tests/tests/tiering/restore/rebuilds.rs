//! Recoveries from volumes continue with what the bucket has, and running brokers repair their indexes.

use ottla_tests::client::{CALL_WAIT, FETCH, code, fetch_request, text};
use ottla_tests::cluster::Cluster;
use ottla_tests::history::Recorder;
use ottla_tests::workload::{Producer, Session, Tcp, Versions};
use ottla_tests::{http, within};

use super::super::log::{EARLIEST, EARLIEST_LOCAL, LATEST, LATEST_TIERED, TIERED};
use super::super::{
    Metrics, TEST_SECONDS, prepare, prepare_cluster, start, wait_for_problem, wait_until,
    wait_until_healthy,
};
use super::clusters::{commit, committed, committed_keys, transact};
use super::*;
use crate::recovery::snapshots::Backups;
use crate::upgrade::fixture::{Fixture, LEVEL_TWO};

/// One object for each batch.
const SLOW: &[(&str, &str)] = &[("segment.bytes", "14")];
const WAITING: &str = "remote_recovery_waiting";

async fn upload(log: &mut Log, batches: usize) {
    log.append(batches).await;
    log.wait_until_tiered().await;
}

fn snapshot(broker: &Broker) -> Backups {
    let backups = Backups::new();
    backups.take(broker);
    backups
}

/// Returns the plan's report, and does not start the broker.
fn restore(broker: &mut Broker, backups: &Backups) -> String {
    broker.kill9();
    backups.put_back(broker);
    let report = backups.plan(&[]).expect("a plan");
    assert_has(&report, "a transaction can be restored in some of its");
    backups.apply(broker, &[]).expect("a restore");
    report
}

async fn recoveries(metrics: Metrics) -> String {
    http::get(metrics.0, "/recoveries")
        .await
        .expect("a page")
        .body
}

/// A tiered topic with one replica.
async fn create_on(cluster: &mut Cluster, topic: &str, node: i32) -> Log {
    cluster.expect_spread_replicas();
    crate::recovery::assign(&cluster.places(), topic, &[node]).await;
    let log = Log::open(cluster.places(), topic).await;
    log.alter(TIERED).await;
    log
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_gets_newer_objects_and_no_deleted_ones_also_the_second_time() {
    within(TEST_SECONDS, "two restores", async {
        let bucket = Bucket::directory();
        let mut broker = prepare(&bucket, &[OFTEN]);
        let metrics = Metrics::enable(&mut broker);
        broker.restart().await;
        let mut log = Log::create(broker.address, "t", SLOW).await;
        let mut late = Log::create(broker.address, "late", PLAIN).await;
        upload(&mut log, 20).await;
        late.append(1).await;
        commit(&log.places, "t", 150).await;
        let first = snapshot(&broker);
        late.alter(TIERED).await;
        upload(&mut late, 2).await;
        upload(&mut log, 5).await;
        log.delete_records(20).await;
        bucket.wait_for_exactly(&log, 20).await;

        assert_has(&restore(&mut broker, &first), "does not cover the bucket");
        broker.restart().await;
        log.assert_holds(20).await;
        late.assert_holds(0).await;
        assert_eq!(committed(&log.places, "t").await, 150);
        let page = recoveries(metrics).await;
        for words in [
            "t-0: end_offset=250 ",
            "t-0: lacks offsets 0 to 19",
            "t-0: took offsets 200 to 249",
            "late-0: took offsets 10 to 29",
        ] {
            assert_has(&page, words);
        }

        // Only the backups show this deletion, because the objects are inherited.
        let second = snapshot(&broker);
        upload(&mut log, 2).await;
        log.delete_records(55).await;
        wait_for_backups(&bucket, 1).await;
        restore(&mut broker, &second);
        broker.restart().await;
        upload(&mut log, 1).await;
        broker.kill9();
        doctor(&broker);
        broker.restart().await;
        log.assert_holds(55).await;
        late.assert_holds(0).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_is_open_in_the_snapshot_ends_as_in_the_bucket() {
    within(TEST_SECONDS, "a restore", async {
        let bucket = Bucket::directory();
        let mut broker = prepare(&bucket, &[]);
        let metrics = Metrics::enable(&mut broker);
        broker.restart().await;
        let log = Log::create(
            broker.address,
            "t",
            &[("message.timestamp.type", "LogAppendTime")],
        )
        .await;
        let other = Log::create(broker.address, "other", &[]).await;
        let transport = Tcp::new(log.places.brokers(), CALL_WAIT, &Recorder::default());
        let mut producer = Producer::new(Session::new(transport, 0, 0), Versions::V2, "t", "late");
        assert_eq!(producer.init().await, 0);
        let batch = producer.batch(0, vec![keyed("late", None)]).encode();
        assert_eq!(producer.send(0, batch).await.0, 0);
        transact(&other, "open", None).await;
        let backups = snapshot(&broker);
        assert_eq!(producer.end(true).await, 0);
        log.wait_for_offset(EARLIEST_LOCAL, 2).await;

        restore(&mut broker, &backups);
        broker.restart().await;
        assert_eq!(
            [committed_keys(&log).await, committed_keys(&other).await],
            ["late", ""]
        );
        let page = recoveries(metrics).await;
        assert!(
            page.contains("other-0: aborted") && !page.contains("\nt-0: aborted"),
            "{page}"
        );
        transact(&log, "late", Some(true)).await;
        wait_until("the commit", "late late".to_owned(), async || {
            committed_keys(&log).await
        })
        .await;
        broker.terminate().await;
        doctor(&broker);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_level_two_gets_newer_objects() {
    within(TEST_SECONDS, "a restore", async {
        let (bucket, fixture) = (
            Bucket::directory(),
            Fixture::since(LEVEL_TWO, "tiered").remove(0),
        );
        ottla_tests::damage::copy(&fixture.path("bucket"), bucket.path());
        let mut broker = prepare(&bucket, &[]);
        fixture.restore(1, &mut broker);
        fixture.start(&mut broker).await;
        let (mut log, backups) = (Log::open(broker.address, "audit").await, snapshot(&broker));
        log.append_at([1, 2, 3]).await;
        log.wait_until_tiered().await;
        restore(&mut broker, &backups);
        fixture.start(&mut broker).await;
        log.assert_holds(log.records[0].0).await;
        let identity =
            std::fs::read_to_string(broker.data().join("meta.properties")).expect("a file");
        assert_has(&identity, "ottla.format=4");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_epochs_pass_those_of_recoveries_after_the_snapshot_full_only() {
    within(TEST_SECONDS, "three recoveries", async {
        let bucket = Bucket::directory();
        let mut broker = start(
            &bucket,
            &[
                ("broker.session.timeout.ms", "3000"),
                ("broker.heartbeat.interval.ms", "300"),
            ],
        )
        .await;
        let mut log = Log::create(broker.address, "t", &[]).await;
        upload(&mut log, 1).await;
        let (backups, mut epoch) = (snapshot(&broker), 0);
        for round in 0..3 {
            broker.kill9();
            if round == 2 {
                broker.restore(&backups.of(&broker));
            }
            broker.recover("survivor", &[]);
            broker.restart().await;
            upload(&mut log, 1).await;
            let metadata = log.leader().await.metadata("t").await.expect("Metadata");
            let now = metadata.topics[0].partitions[0].leader_epoch;
            assert!(now > epoch + 60_000, "{now} after {epoch}");
            assert_eq!(log.list(LATEST, 0).await.leader_epoch, now);
            epoch = now;
        }
        log.assert_holds(0).await;
        broker.terminate().await;
        doctor(&broker);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_waits_for_its_bucket_and_its_retention_until_the_operator_decides_full_only() {
    within(TEST_SECONDS, "a wrong bucket", async {
        let (bucket, wrong) = (Bucket::directory(), Bucket::directory());
        let mut broker = start(&bucket, &[OFTEN]).await;
        let mut log = Log::create(broker.address, "t", &[("retention.bytes", "30000")]).await;
        let mut plain = Log::create(broker.address, "plain", PLAIN).await;
        upload(&mut log, 1).await;
        commit(&log.places, "t", 1).await;
        let (backups, spare, mut old) = (snapshot(&broker), snapshot(&broker), log.clone());
        log.alter(&[("retention.bytes", "-1")]).await;
        upload(&mut log, 9).await;
        restore(&mut broker, &backups);
        wrong.configure(&mut broker);
        broker.restart().await;
        plain.append(1).await;
        wait_for_problem(broker.address, WAITING, "lacks the directory").await;
        let batch = Batch::plain(vec![keyed("early", None)]).encode();
        let refused = plain
            .leader()
            .await
            .produce("t", 0, batch)
            .await
            .expect("a response");
        assert_eq!(refused.error_code, code::NOT_LEADER_OR_FOLLOWER);
        assert_eq!(committed(&plain.places, "plain").await, -1);
        let early = plain.leader().await.committed("g", "t", 0).await;
        let loading = format!("OffsetFetch: error {}", code::COORDINATOR_LOAD_IN_PROGRESS);
        assert_eq!(early.map_err(|error| error.to_string()), Err(loading));

        // The waiting cluster is itself restored.
        let waiting = snapshot(&broker);
        restore(&mut broker, &waiting);
        bucket.configure(&mut broker);
        broker.restart().await;
        wait_for_problem(broker.address, WAITING, "Set retention.bytes=-1").await;
        admin(
            &log.places,
            "topic alter t --config retention.bytes=-1 --yes",
            "",
        );
        log.assert_holds(0).await;
        plain.assert_holds(0).await;
        assert_eq!(committed(&log.places, "t").await, 1);

        restore(&mut broker, &spare);
        broker.set("remote.log.storage.system.enable", "false");
        broker.restart().await;
        old.append(1).await;
        broker.terminate().await;
        broker.set("remote.log.storage.system.enable", "true");
        broker.restart().await;
        old.wait_until_tiered().await;
        old.assert_holds(0).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_only_replica_continues_after_its_objects_from_an_old_disk_and_from_a_new_one_full_only()
{
    within(TEST_SECONDS, "two losses", async {
        let bucket = Bucket::directory();
        let mut cluster = prepare_cluster(&bucket);
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        let mut log = create_on(&mut cluster, "t", 3).await;
        upload(&mut log, 2).await;
        let node = cluster.node(3);
        let backups = snapshot(node);
        upload(&mut log, 2).await;
        commit(&log.places, "t", 35).await;
        node.kill9();
        node.restore(&backups.of(node));
        node.recover("rejoin", &[]);
        node.restart().await;
        upload(&mut log, 1).await;
        cluster.wait_until_whole().await;

        let node = cluster.node(3);
        destroy(node);
        node.set("ottla.storage.accept.loss", "true");
        node.restart().await;
        upload(&mut log, 1).await;
        log.assert_holds(0).await;
        assert_eq!(committed(&log.places, "t").await, 35);
        bucket.wait_for_exactly(&log, 0).await;
        wait_until_healthy(node.address).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn five_brokers_are_restored_with_a_partition_that_is_in_no_snapshot_full_only() {
    within(TEST_SECONDS, "a restore", async {
        let (bucket, backups) = (Bucket::directory(), Backups::new());
        let mut cluster = prepare_cluster(&bucket);
        cluster.add_broker();
        cluster.add_broker();
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        let mut logs = [
            create_on(&mut cluster, "alone", 5).await,
            Log::create(cluster.places(), "t", SLOW).await,
        ];
        for id in 1..=4 {
            backups.take(cluster.node(id));
            for log in &mut logs {
                upload(log, 5).await;
            }
        }
        cluster.kill9_all();
        cluster.node(5).wipe();
        (1..=4).for_each(|id| backups.put_back(cluster.node(id)));
        backups.plan(&["--lost", "5"]).expect("a plan");
        (1..=4).for_each(|id| drop(backups.apply(cluster.node(id), &[]).expect("a restore")));
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        for log in &mut logs {
            upload(log, 1).await;
            log.assert_holds(0).await;
        }
        let leader = cluster.leader(1, "t", 0).await;
        cluster.node(leader).terminate().await;
        upload(&mut logs[1], 1).await;
        logs[1].assert_holds(0).await;
        (1..=5)
            .filter(|id| *id != leader)
            .for_each(|id| cluster.node(id).kill9());
        (1..=5).for_each(|id| doctor(cluster.node(id)));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_waits_for_its_offset_in_a_topic_that_was_tiered_after_the_snapshot() {
    within(TEST_SECONDS, "a restore", async {
        let (bucket, backups) = (Bucket::directory(), Backups::new());
        let mut cluster = prepare_cluster(&bucket);
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        cluster.expect_spread_replicas();
        let places = cluster.places();
        crate::recovery::assign(&places, "__consumer_offsets", &[1]).await;
        crate::recovery::assign(&places, "late", &[3]).await;
        let mut log = Log::open(cluster.places(), "late").await;
        log.append(1).await;
        commit(&places, "late", 5).await;
        (1..=3).for_each(|id| backups.take(cluster.node(id)));
        log.alter(SLOW).await;
        log.alter(&TIERED[..3]).await;
        upload(&mut log, 2).await;
        log.delete_records(20).await;
        bucket.wait_for_exactly(&log, 20).await;
        cluster.kill9_all();
        backups.restore(&mut cluster, &[], &[]);

        (1..=2).for_each(|id| cluster.node(id).spawn());
        assert_eq!(committed(&places, "other").await, -1);
        let early = cluster.connect(1).await.committed("g", "late", 0).await;
        let loading = format!("OffsetFetch: error {}", code::COORDINATOR_LOAD_IN_PROGRESS);
        assert_eq!(early.map_err(|error| error.to_string()), Err(loading));
        cluster.node(3).spawn();
        assert_eq!(committed(&places, "late").await, 20);
        log.assert_holds(20).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_that_only_a_follower_misses_is_rebuilt() {
    within(TEST_SECONDS, "a lost page", async {
        let bucket = Bucket::directory();
        let mut cluster = prepare_cluster(&bucket);
        for id in cluster.ids() {
            cluster.node(id).set("broker.rack", &id.to_string());
            cluster.node(id).set(
                "replica.selector.class",
                "org.apache.kafka.common.replica.RackAwareReplicaSelector",
            );
        }
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        let mut log = Log::create(cluster.places(), "t", SLOW).await;
        upload(&mut log, 18).await;
        log.assert_holds(0).await;
        let follower = cluster.leader(1, "t", 0).await % 3 + 1;
        let page = bucket
            .objects(&log)
            .into_iter()
            .find(|object| object.is_page());
        bucket.remove(&page.expect("a page").key);
        wait_for("the follower's records", async || {
            let request = fetch_request(&[log.ask(50)]).with_rack_id(text(&follower.to_string()));
            let response = cluster.connect(follower).await.call(FETCH, &request).await;
            let data = response
                .expect("a response")
                .responses
                .remove(0)
                .partitions
                .remove(0);
            let has_records = data
                .records
                .as_ref()
                .is_some_and(|records| !records.is_empty());
            has_records.then_some(()).ok_or(format!("{data:?}"))
        })
        .await;
        assert!(bucket.objects(&log).iter().any(|object| object.is_page()));
        wait_until_healthy(cluster.node(1).address).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_follows_what_its_running_original_merges_and_deletes() {
    within(TEST_SECONDS, "a copy", async {
        let bucket = Bucket::directory();
        let mut original = start(&bucket, &[]).await;
        let mut log = Log::create(original.address, "t", SLOW).await;
        upload(&mut log, 18).await;
        let mut copy = prepare(&bucket, &[]);
        let metrics = Metrics::enable(&mut copy);
        original.snapshot(&copy.data());
        let mut copied = log.at(copy.address);
        upload(&mut log, 6).await;
        log.delete_records(20).await;
        bucket.wait_for_exactly(&log, 20).await;
        original.terminate().await;
        original.set("ottla.remote.storage.merge.delay.ms", "0");
        original.restart().await;
        let straddles = async || {
            bucket
                .data_objects(&log)
                .iter()
                .all(|object| object.end != 180)
        };
        wait_until("a merge", true, straddles).await;

        copy.recover("copy", &["--cluster-id", "drill"]);
        copy.restart().await;
        upload(&mut copied, 2).await;
        wait_until("a repair", 0, async || copied.fetch_error(100).await).await;
        copied.wait_for_offset(EARLIEST, 20).await;
        copied.assert_holds(20).await;
        assert_has(&recoveries(metrics).await, "t-0: lacks offsets 0 to 19");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_undoes_the_deletion_of_its_local_records_unless_a_gap_follows_them() {
    within(TEST_SECONDS, "a restore", async {
        let bucket = Bucket::directory();
        let mut broker = prepare(&bucket, &[OFTEN]);
        let metrics = Metrics::enable(&mut broker);
        broker.restart().await;
        let mut logs = Vec::new();
        for (topic, deleted_end, start, end) in
            [("some", 10, 0, 40), ("all", 40, 0, 20), ("gap", 30, 30, 40)]
        {
            let mut log = Log::create(
                broker.address,
                topic,
                &[SLOW[0], ("local.retention.ms", "-2")],
            )
            .await;
            log.append(2).await;
            log.wait_for_offset(LATEST_TIERED, 19).await;
            logs.push((log, deleted_end, start, end));
        }
        let backups = snapshot(&broker);
        for (log, deleted_end, ..) in &mut logs {
            log.append(2).await;
            log.wait_for_offset(LATEST_TIERED, 39).await;
            log.delete_records(*deleted_end).await;
            let is_deleted = async || {
                bucket
                    .data_objects(log)
                    .iter()
                    .all(|o| o.end > *deleted_end)
            };
            wait_until("the deletion", true, is_deleted).await;
        }
        wait_for_backups(&bucket, 1).await;
        assert_has(
            &restore(&mut broker, &backups),
            "its local records are dropped",
        );
        broker.restart().await;
        for (mut log, _, start, end) in logs {
            log.records.truncate(end);
            log.assert_holds(start).await;
        }
        assert_has(
            &recoveries(metrics).await,
            "gap-0: drops its local offsets 0 to 19",
        );
    })
    .await;
}
