//! A restore is a consistent cut: transactions, group offsets and schemas fit the restored records.

use ottla_tests::client::CALL_WAIT;
use ottla_tests::history::Recorder;
use ottla_tests::workload::{Producer, Session, Tcp, Versions};
use ottla_tests::{http, within};
use tokio::task::block_in_place;

use super::super::log::{EARLIEST_LOCAL, LATEST};
use super::super::mock::{Fault, Mock};
use super::super::{Metrics, TEST_SECONDS, prepare, wait_until};
use super::clusters::{commit, committed, committed_keys, transact};
use super::*;
use crate::recovery::snapshots::Backups;
use crate::registry::support::Rest;
use crate::share::Queue;
use crate::share::member::Member;

async fn wait_for_correction(metrics: Metrics, words: &str) {
    wait_for(words, async || {
        let page = http::get(metrics.0, "/recoveries").await.expect("a page");
        page.body.contains(words).then_some(()).ok_or(page.body)
    })
    .await;
}

/// A topic whose objects end at offset 21, within a transaction that was committed and one that was aborted.
pub async fn tear(broker: &mut Broker) -> Log {
    let log = Log::create(
        broker.address,
        "torn",
        &[
            ("segment.bytes", "14"),
            ("message.timestamp.type", "LogAppendTime"),
        ],
    )
    .await;
    transact(&log, "whole", Some(true)).await;
    log.wait_for_offset(LATEST, 2).await;
    let mut producers = Vec::new();
    for (id, batches) in [("long", 18), ("undone", 1), ("open", 1)] {
        let transport = Tcp::new(log.places.brokers(), CALL_WAIT, &Recorder::default());
        let mut producer = Producer::new(Session::new(transport, 0, 0), Versions::V2, "torn", id);
        assert_eq!(producer.init().await, 0);
        for _ in 0..batches {
            let batch = producer.batch(0, vec![keyed(id, None)]).encode();
            assert_eq!(producer.send(0, batch).await.0, 0);
        }
        producers.push(producer);
    }
    assert_eq!(producers[0].end(true).await, 0);
    log.wait_for_offset(EARLIEST_LOCAL, 20).await;
    // The next leader has only the bucket to tell it of the long transaction.
    broker.terminate().await;
    broker.restart().await;
    assert_eq!(producers[1].end(false).await, 0);
    log.wait_for_offset(EARLIEST_LOCAL, 21).await;
    log
}

/// Checks the restored topic of [`tear`], and adds a transaction.
pub async fn assert_aborted(log: &Log, report: &str) {
    for words in [
        "from offset 2;",
        "from offset 20;",
        "was committed but is incomplete",
    ] {
        assert_row(report, "torn", (0, 23), words);
    }
    // The coordinator adds a marker for the transaction that it had open.
    log.wait_for_offset(LATEST, 24).await;
    transact(log, "undone", Some(true)).await;
    log.wait_for_offset(EARLIEST_LOCAL, 26).await;
    assert_eq!(committed_keys(log).await, "whole undone");
}

#[tokio::test(flavor = "multi_thread")]
async fn torn_transactions_stay_aborted_after_lost_pages_an_adoption_merges_and_a_second_restore() {
    within(TEST_SECONDS, "two restores", async {
        let bucket = Bucket::directory();
        let mut broker = prepare(&bucket, &[OFTEN]);
        let metrics = Metrics::enable(&mut broker);
        broker.restart().await;
        let log = tear(&mut broker).await;
        wait_for_backups(&bucket, 1).await;
        destroy(&mut broker);

        let report = recover(&broker, &[]);
        broker.restart().await;
        assert_aborted(&log, &report).await;
        wait_for_correction(metrics, "torn-0: aborted the transaction").await;

        // The original's objects have the same offsets, and no aborted rows.
        broker.terminate().await;
        for page in bucket.objects(&log).iter().filter(|o| o.is_page()) {
            bucket.remove(&page.key);
        }
        broker.restart().await;
        wait_until("the repair", 0, async || log.fetch_error(0).await).await;
        assert_eq!(committed_keys(&log).await, "whole undone");

        broker.terminate().await;
        age_markers(&bucket);
        let original = value(&report, &format!("{ADOPTED}="));
        broker.set_all([
            (ADOPTED, original),
            ("ottla.remote.storage.merge.delay.ms", "0"),
        ]);
        broker.restart().await;
        wait_for(
            "merged objects, and nothing of the original's backups",
            async || {
                let is_adopted = !backup_keys(&bucket, "")
                    .iter()
                    .any(|key| key.contains(original));
                let is_done = is_adopted && bucket.data_objects(&log).len() < 10;
                is_done
                    .then_some(())
                    .ok_or_else(|| format!("{:#?}", bucket.keys()))
            },
        )
        .await;
        assert_eq!(committed_keys(&log).await, "whole undone");
        destroy(&mut broker);

        assert_row(&recover(&broker, &[]), "torn", (0, 26), "tiered");
        broker.restart().await;
        assert_eq!(committed_keys(&log).await, "whole undone");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_deletes_the_copies_of_an_attempt_of_the_day_before() {
    within(TEST_SECONDS, "two attempts", async {
        let mock = Mock::start().await;
        let mut broker = mock.broker(&[OFTEN]);
        broker.restart().await;
        tear(&mut broker).await;
        for _ in 0..2 {
            let before = mock.keys(".manifest");
            let has_new = async || mock.keys(".manifest").iter().any(|k| !before.contains(k));
            wait_until("a backup", true, has_new).await;
        }
        destroy(&mut broker);
        let originals = mock.keys("/topics/");
        let copies = || {
            let mut keys = mock.keys(".log");
            keys.retain(|key| !originals.contains(key));
            keys
        };

        mock.set_rule(|method, key| {
            (method == "PUT" && !key.contains("/topics/")).then_some(Fault::Refuse)
        });
        assert!(!block_in_place(|| attempt(&broker, &[])).status.success());
        let mut abandoned = copies();
        assert!(!abandoned.is_empty());
        for key in &mut abandoned {
            let [nonce, epoch, head] = key.rsplitn(3, '-').collect::<Vec<_>>()[..] else {
                panic!("{key}");
            };
            let earlier = format!("{head}-{}-{nonce}", epoch.parse::<i32>().unwrap() - 86_400);
            mock.rename(key, &earlier);
            *key = earlier;
        }

        mock.calm();
        let report = block_in_place(|| recover(&broker, &[]));
        abandoned.retain(|key| copies().contains(key));
        assert_eq!(abandoned, [""; 0]);
        broker.restart().await;
        assert_aborted(&Log::open(broker.address, "torn").await, &report).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_that_lag_move_to_the_restored_start_but_not_with_later_deletions() {
    within(TEST_SECONDS, "two restores", async {
        let bucket = Bucket::directory();
        let few = [
            OFTEN,
            ("offsets.topic.num.partitions", "1"),
            ("share.coordinator.state.topic.num.partitions", "1"),
            ("group.share.assignment.interval.ms", "0"),
        ];
        let mut broker = prepare(&bucket, &few);
        let metrics = Metrics::enable(&mut broker);
        broker.restart().await;
        let mut log = Log::create(broker.address, "orders", PLAIN).await;
        let places = log.places.clone();
        let queue = Queue {
            places: places.clone(),
            name: log.topic.clone(),
            topic_id: log.id,
        };
        assert_eq!(queue.configure(&[crate::share::EARLIEST]).await, 0);
        log.append(1).await;
        let mut member = Member::join(&queue).await;
        assert_eq!(member.receive(10).await, [(0, 9, 1)]);
        member.leave().await;
        commit(&places, "orders", 5).await;
        let sink = async || places.coordinator("connect-sink").await;
        settled("OffsetCommit", async || {
            sink().await?.commit("connect-sink", "orders", 0, 5).await
        })
        .await;

        let mut former = Vec::new();
        for start in [10, 20] {
            wait_for_backups(&bucket, 1).await;
            destroy(&mut broker);
            former.iter().for_each(|key: &String| bucket.remove(key));
            former = backup_keys(&bucket, ".manifest");
            assert_has(&recover(&broker, &[]), "whose first commit");
            broker.restart().await;
            Log::open(broker.address, "orders").await.append(1).await;
            assert_eq!(committed(&places, "orders").await, start);
            let moved = format!("group \"g\" forward from offset 5 to {start}");
            wait_for_correction(metrics, &moved).await;
            let mut member = Member::join(&queue).await;
            assert_eq!(member.receive(10).await, [(start, start + 9, 1)]);
            member.leave().await;
            wait_for_correction(metrics, "share group \"orders\" forward").await;
        }
        log.delete_records(25).await;
        assert_eq!(committed(&places, "orders").await, 20);
        let fetch = async || sink().await?.committed("connect-sink", "orders", 0).await;
        assert_eq!(
            settled("OffsetFetch", fetch).await,
            5,
            "a sink reports its gap"
        );
    })
    .await;
}

/// Returns once a backup has the schema. The periodic one is 15 minutes away.
async fn register(registry: Rest, bucket: &Bucket, name: &str) {
    let schema = format!(r#"{{"schema":"{{\"type\":\"fixed\",\"name\":\"{name}\",\"size\":4}}"}}"#);
    registry
        .until(
            &format!("POST /subjects/{name}/versions"),
            &schema,
            "\"id\"",
        )
        .await;
    wait_until("its backup", true, async || {
        backup_keys(bucket, ".manifest").iter().any(|key| {
            let part = std::fs::read(bucket.path().join(key.replace("manifest", "0.part")));
            String::from_utf8_lossy(&part.unwrap_or_default()).contains(name)
        })
    })
    .await;
}

async fn assert_registered(registry: Rest, names: &[&str]) {
    for name in names {
        registry
            .until(&format!("GET /subjects/{name}/versions/1"), "", "fixed")
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn schemas_that_are_newer_than_a_snapshot_or_the_periodic_backup_are_restored() {
    within(TEST_SECONDS, "two restores", async {
        let (bucket, snapshots) = (Bucket::directory(), Backups::new());
        let mut broker = prepare(&bucket, &[("node.id", "1")]);
        let metrics = Metrics::enable(&mut broker);
        let registry = Rest::on(&mut broker, "kafkastore.topic=shapes");
        registry.restart(&mut broker).await;
        register(registry, &bucket, "First").await;
        snapshots.take(&broker);
        register(registry, &bucket, "Second").await;
        broker.kill9();

        let former = backup_keys(&bucket, ".manifest");
        snapshots.put_back(&broker);
        snapshots.plan(&[]).unwrap();
        snapshots.apply(&broker, &[]).unwrap();
        registry.restart(&mut broker).await;
        assert_registered(registry, &["First", "Second"]).await;
        wait_for_correction(metrics, "shapes-0: took the schemas").await;
        register(registry, &bucket, "Third").await;
        let (_, third) = registry
            .send("GET /subjects/Third/versions/1", b"")
            .await
            .unwrap();
        assert!(
            third["id"].as_i64() > Some(100_000),
            "lost ids are skipped: {third}"
        );
        destroy(&mut broker);

        former.iter().for_each(|key| bucket.remove(key));
        assert_has(
            &recover(&broker, &[]),
            "lacks any schema that was registered after",
        );
        registry.restart(&mut broker).await;
        assert_registered(registry, &["First", "Second", "Third"]).await;
    })
    .await;
}
