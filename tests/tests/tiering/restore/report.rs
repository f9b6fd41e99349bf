//! A restore keeps what it can, and its report names the rest.

use ottla_tests::within;

use super::super::{TEST_SECONDS, prepare_cluster, start, wait_for_problem, wait_until};
use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_tiered_topic_that_became_compacted_keeps_its_history() {
    within(TEST_SECONDS, "a restore", async {
        let bucket = Bucket::directory();
        let mut broker = start(&bucket, &[OFTEN]).await;
        let mut log = Log::create(broker.address, "t", &[]).await;
        log.append(2).await;
        log.wait_until_tiered().await;
        broker.terminate().await;
        broker.set("log.cleanup.policy", "compact");
        broker.restart().await;
        wait_for_problem(broker.address, "tiering_inactive", "it is compacted").await;
        put(&mut log.clone(), "key", Some("value")).await;
        wait_for_backups(&bucket, 1).await;
        destroy(&mut broker);

        let report = recover(&broker, &[]);
        assert_row(&report, "t", (0, 20), "tiered; lacks offsets 20 to 20");
        broker.restart().await;
        log.assert_holds(0).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_is_newer_than_the_metadata_is_named() {
    within(TEST_SECONDS, "a dry run", async {
        let bucket = Bucket::directory();
        let mut broker = start(&bucket, &[OFTEN]).await;
        let log = Log::create(broker.address, "t", &[]).await;
        wait_for_backups(&bucket, 1).await;
        broker.kill9();
        let keys = backup_keys(&bucket, "").into_iter();
        let old = Vec::from_iter(keys.map(|key| (bucket.read(&key), key)));

        broker.restart().await;
        log.assert_holds(0).await;
        admin(&log.places, "topic alter t --partitions 2", "");
        settled("Produce", async || {
            let mut leader = log.places.leader("t", 1).await?;
            let response = leader
                .produce("t", 1, Batch::filled(1, 10).encode())
                .await?;
            checked("Produce", response.error_code, ())
        })
        .await;
        wait_until("an object", true, async || {
            let keys = bucket.keys();
            keys.iter().any(|key| key.ends_with(".log"))
        })
        .await;
        destroy(&mut broker);
        for key in backup_keys(&bucket, "") {
            bucket.remove(&key);
        }
        for (bytes, key) in &old {
            bucket.write(key, bytes);
        }
        assert_has(&recover(&broker, &["--dry-run"]), "are not restored: t-1.");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_backups_ignored_options_and_plans_are_named() {
    within(TEST_SECONDS, "a restore", async {
        let bucket = Bucket::directory();
        let mut cluster = prepare_cluster(&bucket);
        for id in cluster.ids() {
            cluster.node(id).set_all([OFTEN]);
        }
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        admin(&cluster.places(), "topic create wide --partitions 6", "");
        wait_for_backups(&bucket, 3).await;
        wait_for_backups(&bucket, 3).await;
        cluster.kill9_all();
        for id in cluster.ids() {
            destroy(cluster.node(id));
        }
        for key in backup_keys(&bucket, "") {
            if !key.contains("/backups/1/") {
                bucket.remove(&key);
            }
        }

        let report = recover(cluster.node(1), &[]);
        assert_has(&report, "partitions have no backup");
        let again = recover(cluster.node(1), &["--brokers", "1"]);
        assert_has(&again, "have no effect");
        let plan = format!("{}  plan of a restore", value(&report, "--plan="));
        assert_refused(cluster.node(2), &[], &plan);
    })
    .await;
}
