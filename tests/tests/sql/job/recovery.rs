//! Rules after a broker is restored from a backup.

use nix::sys::signal::Signal;
use ottla_tests::cluster::wait_for;
use rdkafka::TopicPartitionList;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::producer::FutureRecord;

use super::scene::{Kafka, REPARTITION, Scene, WAIT, velocity};
use crate::connect::recovery::{back_up, restore};

fn group(scene: &Scene) -> BaseConsumer {
    let mut config = scene.kafka.config.clone();
    config.set("group.id", "connect-rule").create().unwrap()
}

/// Stops the rule, and returns its offsets with their metadata.
async fn stop(scene: &Scene, partitions: i32) -> TopicPartitionList {
    scene.api.command("stop").await;
    let mut list = TopicPartitionList::new();
    list.add_partition_range("payments", 0, partitions - 1);
    if partitions > 1 {
        list.add_partition_range(REPARTITION, 0, partitions - 1);
    }
    group(scene).committed_offsets(list, WAIT).unwrap()
}

/// Resumes the rule as if `__consumer_offsets` came from another moment than the other topics.
async fn resume_at(scene: &Scene, offsets: &TopicPartitionList) {
    let group = group(scene);
    wait_for("the commit", async || {
        group
            .commit(offsets, CommitMode::Sync)
            .map_err(|e| e.to_string())
    })
    .await;
    scene.api.command("resume").await;
}

async fn recover(scene: &mut Scene) {
    restore(&mut scene.broker).await;
    scene.kafka = Kafka::new(&scene.broker.address.to_string(), &[]);
    scene.alerts = scene.kafka.tail("alerts");
}

/// Reads up to the alert of this payment, which must have this count. Returns its id.
fn alert(scene: &Scene, id: &str, count: i64) -> String {
    loop {
        let alert = scene.alerts.values(1).remove(0);
        if alert["id"] == id {
            assert_eq!(alert["n"], count, "{alert}");
            return alert["_alert_id"].to_string();
        }
    }
}

async fn offsets_from_another_moment(partitions: i32) {
    let scene = &mut Scene::start(partitions).await;
    scene
        .api
        .run(&velocity(60, 1), &[("tasks.max", &partitions.to_string())])
        .await;
    scene.kafka.pay(&[("a", "c1", 0)]).await;
    alert(scene, "a", 1);
    stop(scene, partitions).await;
    back_up(&scene.broker);
    scene.api.command("resume").await;
    scene.kafka.pay(&[("lost", "c1", 1)]).await;
    let lost = alert(scene, "lost", 2);
    let newer = stop(scene, partitions).await;

    recover(scene).await;
    scene.kafka.pay(&[("b", "c1", 2), ("c", "c1", 3)]).await;
    resume_at(scene, &newer).await;
    assert_ne!(alert(scene, "b", 2), lost);
    alert(scene, "c", 3);
    scene.api.warns("the rule went back to offset 1").await;

    let older = stop(scene, partitions).await;
    scene.api.command("resume").await;
    scene.kafka.pay(&[("d", "c1", 4)]).await;
    let first = alert(scene, "d", 4);
    stop(scene, partitions).await;
    resume_at(scene, &older).await;
    assert_eq!(alert(scene, "d", 4), first);
    scene.kafka.pay(&[("e", "c1", 5)]).await;
    alert(scene, "e", 5);
    scene.api.warns("lost their latest commits").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_follows_newer_and_older_offsets() {
    offsets_from_another_moment(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repartitioned_state_follows_newer_and_older_offsets() {
    offsets_from_another_moment(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_rule_forgets_lost_events_and_lookup_rows() {
    let scene = &mut Scene::start(2).await;
    scene
        .kafka
        .create("blocked", 1, &[("cleanup.policy", "compact")])
        .await;
    let block = |card: &'static str| {
        FutureRecord::to("blocked")
            .key(card)
            .payload(r#"{"risk":1}"#)
    };
    let rule = "INSERT INTO alerts SELECT p.id, COUNT(*) OVER (PARTITION BY p.card ORDER BY p.ts
            RANGE BETWEEN INTERVAL '60' SECOND PRECEDING AND CURRENT ROW) + COALESCE(b.risk, 0) * 100 AS n
        FROM payments p LEFT JOIN blocked b ON p.card = b.card";
    scene.api.run(rule, &[]).await;
    scene.kafka.pay(&[("a", "c1", 0)]).await;
    alert(scene, "a", 1);
    back_up(&scene.broker);
    scene.kafka.send(block("c1")).await;
    scene.kafka.pay(&[("lost", "c1", 1)]).await;
    let lost = alert(scene, "lost", 102);

    scene.worker.signal(Signal::SIGSTOP);
    recover(scene).await;
    scene.kafka.send(block("c2")).await;
    scene.kafka.pay(&[("b", "c1", 2), ("c", "c1", 3)]).await;
    scene.worker.signal(Signal::SIGCONT);
    assert_ne!(alert(scene, "b", 2), lost);
    alert(scene, "c", 3);
    scene.api.warns("The state was rebuilt").await;
}
