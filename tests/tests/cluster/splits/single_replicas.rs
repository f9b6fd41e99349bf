//! Splits of groups with one replica. Such a group has no lease that could end, and no other copy of its data.

use ottla_tests::history::batch;
use ottla_tests::places::settled;

use super::*;
use crate::doctor::doctor_with;

const TOPIC: &str = "single";
const PARTITIONS: i32 = 6;

async fn start() -> Cluster {
    let cluster = Cluster::start(&[
        ("default.replication.factor", "1"),
        ("min.insync.replicas", "1"),
        ("offsets.topic.replication.factor", "1"),
        ("offsets.topic.num.partitions", "3"),
        ("ottla.rebalance.enable", "false"),
        ("broker.heartbeat.interval.ms", "200"),
        ("broker.session.timeout.ms", "3000"),
    ])
    .await;
    create(&cluster, TOPIC, PARTITIONS, &[]).await;
    for partition in 0..PARTITIONS {
        settled("Produce", async || {
            let mut leader = cluster.places().leader(TOPIC, partition).await?;
            let response = leader.produce(TOPIC, partition, batch(0, partition, 100));
            ottla_tests::client::checked("Produce", response.await?.error_code, ())
        })
        .await;
    }
    cluster
}

async fn wait_for_log(cluster: &Cluster, id: i32, words: &str) {
    let is_logged = async || cluster.log(id).contains(words).then_some(());
    wait_for(words, async || {
        is_logged().await.ok_or(format!("node {id}"))
    })
    .await;
}

async fn split_on_every_broker(cluster: &Cluster) {
    let configs = "--config ottla.rebalance.split.bytes=1 --config ottla.rebalance.enable=true";
    ottla(cluster, &format!("broker alter --defaults {configs}"));
    for id in cluster.ids() {
        wait_for_log(cluster, id, "split a Raft group").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_coordinator_takes_commits_after_a_split() {
    alone(300, "an idle coordinator", async |_| {
        let cluster = start().await;
        let (places, groups) = (cluster.places(), ["a", "b", "c"]);
        let commit = async |group: &str, offset: i64| {
            settled("OffsetCommit", async || {
                let mut coordinator = places.coordinator(group).await?;
                coordinator.commit(group, TOPIC, 0, offset).await
            })
            .await
        };
        let committed = async |group: &str| {
            settled("OffsetFetch", async || {
                let mut coordinator = places.coordinator(group).await?;
                coordinator.committed(group, TOPIC, 0).await
            })
            .await
        };
        for group in groups {
            commit(group, 1).await;
        }
        split_on_every_broker(&cluster).await;
        for group in groups {
            assert_eq!(committed(group).await, 1);
            commit(group, 2).await;
            assert_eq!(committed(group).await, 2);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_from_before_a_split_deletes_no_data_full_only() {
    alone(300, "old metadata", async |_| {
        let mut cluster = start().await;
        let snapshot = tempfile::tempdir().expect("a directory");
        let snapshot = snapshot.path().join("1");
        cluster.node(1).snapshot(&snapshot);
        split_on_every_broker(&cluster).await;
        cluster.kill9_all();
        let batches = |cluster: &mut Cluster| {
            let report = doctor_with(&cluster.node(2).data(), &["--json"]).text;
            let report: Value = serde_json::from_str(&report).expect("JSON");
            let rows = report["partitions"].as_array().expect("partitions").iter();
            let is_ours = |row: &&Value| {
                row["partition"]
                    .as_str()
                    .is_some_and(|name| name.starts_with(TOPIC))
            };
            rows.filter(is_ours)
                .filter_map(|row| row["batches"].as_u64())
                .sum::<u64>()
        };
        let before = batches(&mut cluster);
        assert!(before > 0);

        cluster.node(1).restore(&snapshot);
        cluster.node(1).recover("survivor", &[]);
        for id in [2, 3] {
            cluster.node(id).recover("rejoin", &[]);
        }
        cluster.spawn_all();
        wait_for_log(&cluster, 2, "the recovered metadata is older").await;
        // The first start finds the forgotten children; a second one must not take them for removed groups either.
        cluster.node(2).wait_until_up().await;
        cluster.node(2).terminate().await;
        cluster.node(2).restart().await;
        let mut connection = cluster.connect(2).await;
        for partition in 0..PARTITIONS {
            let response = connection.produce(TOPIC, partition, batch(1, partition, 100));
            assert_ne!(response.await.expect("a response").error_code, 0);
        }
        cluster.kill9_all();
        assert!(!cluster.log(2).contains("deleted a removed Raft group"));
        assert_eq!(batches(&mut cluster), before);
    })
    .await;
}
