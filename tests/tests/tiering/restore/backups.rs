//! What backups hold, and when they are deleted.

use ottla_tests::proxy::{Proxy, Trouble};
use ottla_tests::within;

use super::super::bucket::ENDPOINT;
use super::super::log::READ_UNCOMMITTED;
use super::super::{
    TEST_SECONDS, prepare_cluster, start, wait_for_problem, wait_until, wait_until_healthy,
};
use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn secrets_stay_out_of_a_backup_without_a_key() {
    within(TEST_SECONDS, "a restore", async {
        let bucket = Bucket::directory();
        let mut broker = start(&bucket, &[OFTEN]).await;
        let mut table = Log::create(broker.address, "table", COMPACTED).await;
        let mut configs = Log::create(broker.address, "configs", COMPACTED).await;
        put(&mut table, "key", Some("nothing to hide")).await;
        put(
            &mut configs,
            "connector-a",
            Some(r#"{"properties":{"password":"hunter2"}}"#),
        )
        .await;
        admin(&table.places, "user create alice", "a password");
        wait_for_backups(&bucket, 1).await;
        assert!(is_in_backups(&bucket, "nothing to hide"));
        assert!(!is_in_backups(&bucket, "hunter2") && !is_in_backups(&bucket, "alice"));
        destroy(&mut broker);

        let report = recover(&broker, &[]);
        assert_row(&report, "configs", (1, 1), "leave out connector configs");
        assert_has(&report, "lacks the SCRAM users");
        broker.set(
            "ottla.scram.initial.users",
            "SCRAM-SHA-512=[name=rescue,password=secret]",
        );
        broker.restart().await;
        wait_until("the first user", true, async || {
            admin(&table.places, "user list", "").contains("rescue")
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tombstone_that_is_removed_between_two_backups_still_deletes_its_key() {
    within(TEST_SECONDS, "a restore", async {
        let bucket = Bucket::directory();
        let mut broker = start(
            &bucket,
            &[(INTERVAL, "3000"), ("log.cleaner.backoff.ms", "10")],
        )
        .await;
        let eager = [
            ("delete.retention.ms", "1"),
            ("segment.ms", "1"),
            ("min.cleanable.dirty.ratio", "0"),
        ];
        let mut table = Log::create(broker.address, "table", &[COMPACTED, &eager].concat()).await;
        // Large enough for later backups to add to this one.
        put(&mut table, "large", Some(&"x".repeat(500_000))).await;
        put(&mut table, "gone", Some("an erased value")).await;
        wait_until("a backup", true, async || {
            is_in_backups(&bucket, "an erased value")
        })
        .await;
        put(&mut table, "gone", None).await;
        put(&mut table, "last", Some("value")).await;
        wait_until("compaction", 2, async || {
            table.read(0, READ_UNCOMMITTED).await.len()
        })
        .await;
        wait_for_backups(&bucket, 1).await;
        destroy(&mut broker);

        recover(&broker, &[]);
        doctor(&broker);
        broker.restart().await;
        let offsets = async || {
            Vec::from_iter(
                table
                    .read(0, READ_UNCOMMITTED)
                    .await
                    .iter()
                    .map(|(offset, _)| *offset),
            )
        };
        wait_until("the live records", vec![0, 3], offsets).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_add_what_is_new_and_forget_what_is_deleted() {
    within(TEST_SECONDS, "backups", async {
        let bucket = Bucket::directory();
        let mut broker = start(&bucket, &[OFTEN]).await;
        let mut table = Log::create(broker.address, "table", COMPACTED).await;
        put(&mut table, "large", Some(&"large value ".repeat(50_000))).await;
        wait_for_backups(&bucket, 1).await;
        let large_parts = || {
            let is_large = |key: &String| {
                bucket
                    .path()
                    .join(key)
                    .metadata()
                    .is_ok_and(|file| file.len() > 500_000)
            };
            Vec::from_iter(backup_keys(&bucket, ".part").into_iter().filter(is_large))
        };
        let first = large_parts();
        put(&mut table, "small", Some("small value")).await;
        wait_for_backups(&bucket, 1).await;
        assert!(is_in_backups(&bucket, "small value"));
        assert_eq!((large_parts(), first.len()), (first, 1));
        wait_until("the kept backups", 2, async || {
            backup_keys(&bucket, ".manifest").len()
        })
        .await;

        // A lost part is written again.
        bucket.remove(&large_parts()[0]);
        wait_until("a new copy", true, async || {
            is_in_backups(&bucket, "large value")
        })
        .await;
        table.delete_topic().await;
        wait_until("the topic's records", false, async || {
            is_in_backups(&bucket, " value")
        })
        .await;

        broker.kill9();
        broker.set("ottla.storage.erasure.ms", "60000");
        broker.restart().await;
        let both = [
            ("remote.storage.enable", "false"),
            ("cleanup.policy", "compact,delete"),
        ];
        let mut table = Log::create(broker.address, "other", &both).await;
        put(&mut table, "key", Some("an erased value")).await;
        put(&mut table, "kept", Some("value")).await;
        wait_until("a backup", true, async || {
            is_in_backups(&bucket, "an erased value")
        })
        .await;
        table.delete_records(1).await;
        wait_until("erasure", false, async || {
            is_in_backups(&bucket, "an erased value")
        })
        .await;

        broker.kill9();
        broker.set(INTERVAL, "0");
        broker.restart().await;
        wait_until("the backups", 0, async || backup_keys(&bucket, "").len()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_backup_is_a_problem() {
    within(TEST_SECONDS, "a problem", async {
        let bucket = Bucket::directory();
        let mut broker = start(&bucket, &[OFTEN]).await;
        wait_for_backups(&bucket, 1).await;
        broker.kill9();
        let manifest = bucket.path().join(&backup_keys(&bucket, ".manifest")[0]);
        let directory = manifest.parent().expect("a directory");
        std::fs::remove_dir_all(directory).expect("it is removed");
        std::fs::write(directory, "a file in the way").expect("it is written");
        broker.restart().await;
        wait_for_problem(broker.address, "remote_backup_stale", "its backups fail").await;
        std::fs::remove_file(directory).expect("it is removed");
        wait_until_healthy(broker.address).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partial_upload_of_a_backup_is_deleted() {
    within(TEST_SECONDS, "a crash", async {
        let bucket = Bucket::directory();
        let mut broker = start(&bucket, &[OFTEN]).await;
        wait_for_backups(&bucket, 1).await;
        broker.kill9();
        leave_partial_upload(&bucket);
        broker.restart().await;
        wait_for_backups(&bucket, 1).await;
        assert!(!is_in_backups(&bucket, "a partial upload"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metadata_is_backed_up_although_the_lowest_broker_has_backups_off() {
    within(TEST_SECONDS, "a backup", async {
        let bucket = Bucket::directory();
        let mut cluster = prepare_cluster(&bucket);
        for id in cluster.ids() {
            cluster
                .node(id)
                .set(INTERVAL, if id == 1 { "0" } else { "300" });
        }
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        Log::create(cluster.places(), "a-new-topic", &[]).await;
        wait_until("its name", true, async || {
            is_in_backups(&bucket, "a-new-topic")
        })
        .await;
        let address = cluster.node(1).address;
        wait_for_problem(address, "remote_backup_stale", "backups turned off").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_topic_brings_the_next_backup_forward() {
    within(TEST_SECONDS, "a backup", async {
        let bucket = Bucket::directory();
        let broker = start(&bucket, &[]).await;
        wait_until("a backup", 1, async || {
            backup_keys(&bucket, ".manifest").len()
        })
        .await;
        Log::create(broker.address, "a-new-topic", &[]).await;
        wait_until("its name", true, async || {
            is_in_backups(&bucket, "a-new-topic")
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_fails_continues_after_its_last_complete_partition_full_only() {
    within(TEST_SECONDS, "a backup", async {
        let bucket = Bucket::s3();
        let proxy = Proxy::start_calm(bucket.seaweed().address()).await;
        // Parts of 4 MiB, which each value fills.
        let memory = ("ottla.memory.bytes", "268435456");
        let mut broker = start(
            &bucket,
            &[(ENDPOINT, &proxy.url()), (INTERVAL, "0"), memory],
        )
        .await;
        let large = [COMPACTED, &[("max.message.bytes", "6000000")]].concat();
        for topic in ["a", "b", "c"] {
            let mut table = Log::create(broker.address, topic, &large).await;
            put(&mut table, "key", Some(&topic.repeat(4 << 20))).await;
        }
        // No attempt gets more than two parts.
        proxy.set_rule(|line| {
            let is_third = line.starts_with("PUT ") && line.contains(".2.part");
            is_third.then_some(Trouble::Refused(403))
        });
        broker.terminate().await;
        broker.set(INTERVAL, "900000");
        broker.restart().await;
        wait_until("a backup", false, async || {
            backup_keys(&bucket, ".manifest").is_empty()
        })
        .await;
        assert!(!proxy.made().is_empty());
        destroy(&mut broker);
        let report = recover(&broker, &[]);
        for topic in ["a", "b", "c"] {
            assert_row(&report, topic, (0, 1), "");
        }
    })
    .await;
}
