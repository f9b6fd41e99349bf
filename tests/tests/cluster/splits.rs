//! Raft groups are split and spread over new brokers, under load.

mod merges;
mod single_replicas;

use std::collections::BTreeSet;
use std::process::Command;

use ottla_tests::broker::binary;
use ottla_tests::client::Topic;
use ottla_tests::cluster::{Cluster, wait_for};
use ottla_tests::load::Load;
use serde_json::Value;

use super::{SHAPE, alone};
use crate::doctor::{WHOLE, doctor};

/// Runs `ottla` against the cluster, and returns what it printed.
pub fn ottla(cluster: &Cluster, arguments: &str) -> String {
    let output = Command::new(binary())
        .args(arguments.split_whitespace())
        .args(["--bootstrap-server", &cluster.places().bootstrap()])
        .output()
        .expect("the program runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

pub fn plan(cluster: &Cluster) -> Value {
    serde_json::from_str(&ottla(cluster, "cluster balance --json")).expect("JSON")
}

/// One field of every broker in a plan.
pub fn column(plan: &Value, field: &str) -> Vec<u64> {
    let brokers = plan["brokers"].as_array().expect("brokers").iter();
    brokers
        .map(|broker| broker[field].as_u64().expect(field))
        .collect()
}

pub async fn create(cluster: &Cluster, name: &str, partitions: i32, configs: &[(&str, &str)]) {
    let topic = Topic {
        name,
        partitions,
        configs,
    };
    let mut connection = cluster.connect(1).await;
    connection.create_topic(topic).await.expect("a topic");
}

pub async fn grow(cluster: &mut Cluster, brokers: usize) {
    while cluster.ids().len() < brokers {
        let id = cluster.add_broker();
        cluster.node(id).restart().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_split_and_spread_under_load_as_planned() {
    alone(300, "splits", async |mut random| {
        let mut cluster = Cluster::start(&[
            ("ottla.rebalance.enable", "false"),
            ("broker.heartbeat.interval.ms", "300"),
            ("leader.imbalance.check.interval.seconds", "1"),
        ])
        .await;
        create(&cluster, "idle", 6, &[]).await;
        let mut load = Load::start(cluster.places(), "splits", SHAPE, &mut random).await;
        let pace = load.pace(20);
        grow(&mut cluster, 5).await;
        let dynamic = "broker alter --defaults --config";
        ottla(
            &cluster,
            &format!("{dynamic} ottla.rebalance.split.bytes=1"),
        );
        let is_planned = async || {
            let text = ottla(&cluster, "cluster balance");
            let is_shown =
                text.contains("\nsplit ") && text.contains("ottla.rebalance.enable is false");
            is_shown.then_some(()).ok_or(text)
        };
        wait_for("splits are planned", is_planned).await;
        assert_eq!(column(&plan(&cluster), "groups"), [6, 6, 6, 0, 0]);

        ottla(&cluster, &format!("{dynamic} ottla.rebalance.enable=true"));
        wait_for("the plan is carried out", async || {
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
            let plan = plan(&cluster);
            let is_done = plan["steps"] == Value::Array(Vec::new())
                && column(&plan, "groups").iter().all(|count| *count >= 5);
            is_done.then_some(()).ok_or(plan.to_string())
        })
        .await;
        let before = load.acknowledged_batches();
        load.wait_for_acknowledged(before + 20).await;
        drop(pace);
        let stopped = load.stop().await;

        cluster.kill9_all();
        cluster.spawn_all();
        for id in cluster.ids() {
            cluster.node(id).wait_until_up().await;
        }
        wait_for("all replicas are in sync", async || {
            let topics = cluster.topics(1).await.map_err(|e| e.to_string())?;
            let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
            let behind = partitions.find(|p| p.leader_id.0 < 0 || p.isr_nodes.len() < 3);
            behind.map_or(Ok(()), |partition| Err(format!("{partition:?}")))
        })
        .await;
        stopped.assert_sequences_known().await;
        stopped.read_back().await;
        assert!(stopped.assert_kept().acknowledged_records > 0);
        let topics = cluster.topics(1).await.expect("metadata");
        let partitions = topics.iter().flat_map(|topic| &topic.partitions);
        let preferred: BTreeSet<_> = partitions.map(|p| p.replica_nodes[0]).collect();
        assert_eq!(preferred.len(), 5);
        cluster.stop_all().await;
        for id in cluster.ids() {
            doctor(cluster.node(id)).assert(WHOLE, &[]);
        }
    })
    .await;
}
