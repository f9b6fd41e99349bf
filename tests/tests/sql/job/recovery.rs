//! Rules after a broker is restored from a backup.

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, BrokerId};
use nix::sys::signal::Signal;
use ottla_tests::batch::{Batch, Record};
use ottla_tests::client::{Connection, text};
use ottla_tests::cluster::{Cluster, wait_for};
use rdkafka::TopicPartitionList;
use rdkafka::admin::{AdminOptions, NewTopic, TopicReplication};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::producer::FutureRecord;

use super::scene::{Api, Kafka, REPARTITION, Scene, WAIT, payment, velocity};
use crate::connect::recovery::{back_up, restore};
use crate::connect::worker::Worker;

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

pub async fn recover(scene: &mut Scene) {
    restore(&mut scene.broker).await;
    scene.kafka = Kafka::new(&scene.broker.address.to_string(), &[]);
    scene.alerts = scene.kafka.tail("alerts");
}

/// Reads up to the alert of this payment, which must have this count. Returns its id.
pub fn alert(scene: &Scene, id: &str, count: i64) -> String {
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
    alert(scene, "d", 4);
    stop(scene, partitions).await;
    resume_at(scene, &older).await;
    scene.kafka.pay(&[("e", "c1", 5)]).await;
    scene.alerts.expect(&[("e", 5)]);
    scene.api.warns("lost their latest commits").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_follows_newer_and_older_offsets() {
    offsets_from_another_moment(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repartitioned_state_follows_newer_and_older_offsets_full_only() {
    offsets_from_another_moment(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_rule_forgets_lost_events_and_lookup_rows_full_only() {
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

#[tokio::test(flavor = "multi_thread")]
async fn repartitioned_alerts_that_a_recovery_lost_are_named_in_the_status_full_only() {
    let scene = &mut Scene::start(2).await;
    scene.api.run(&velocity(60, 1), &[]).await;
    scene.kafka.pay(&[("a", "c1", 0)]).await;
    alert(scene, "a", 1);
    stop(scene, 2).await;
    scene.kafka.pay(&[("b", "c1", 1)]).await;
    back_up(&scene.broker);
    scene.api.command("resume").await;
    let id = alert(scene, "b", 2);
    let newer = stop(scene, 2).await;
    recover(scene).await;
    resume_at(scene, &newer).await;
    for topic in ["alerts", REPARTITION] {
        scene
            .api
            .warns(&format!("topic {topic} was recovered"))
            .await;
    }
    scene.api.move_offsets(Some(&[0, 0])).await;
    assert_eq!(alert(scene, "b", 2), id);
}

/// A move of the changelog looks the same.
#[tokio::test(flavor = "multi_thread")]
async fn skipped_epochs_alone_do_not_rebuild_the_state_full_only() {
    let scene = &mut Scene::start(1).await;
    scene.api.run(&velocity(60, 1), &[]).await;
    scene.kafka.pay(&[("a", "c1", 0)]).await;
    alert(scene, "a", 1);
    assert_eq!(scene.worker.stop(), 0);
    back_up(&scene.broker);
    recover(scene).await;
    let rebuilds = scene.rebuilds();
    scene.worker.start();
    scene.api.run(&velocity(60, 1), &[]).await;
    scene.kafka.pay(&[("b", "c1", 1)]).await;
    alert(scene, "b", 2);
    assert_eq!(scene.rebuilds(), rebuilds);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_without_a_timestamp_keeps_its_alert_id() {
    for rule in [
        &velocity(60, 1),
        "INSERT INTO alerts SELECT id, 1 AS n FROM payments",
    ] {
        let scene = &Scene::start(1).await;
        let batch = Batch::plain(vec![Record::of(payment("a", "c1", 0), -1)]).encode();
        wait_for("the record", async || {
            let mut connection = Connection::open(scene.broker.address).await.unwrap();
            let code = connection
                .produce("payments", 0, batch.clone())
                .await
                .unwrap()
                .error_code;
            (code == 0).then_some(()).ok_or(code.to_string())
        })
        .await;
        scene.api.run(rule, &[]).await;
        let id = alert(scene, "a", 1);
        scene.api.move_offsets(Some(&[0])).await;
        assert_eq!(alert(scene, "a", 1), id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repartitioned_state_is_kept_when_a_partition_moves_full_only() {
    let mut cluster = Cluster::start(&[("default.replication.factor", "3")]).await;
    let address = cluster.node(1).address;
    let mut worker = Worker::prepare(address, &[], &[]);
    worker.start();
    let (kafka, api) = (Kafka::new(&address.to_string(), &[]), Api(worker.rest));
    kafka.create("payments", 2, &[("retention.ms", "-1")]).await;
    kafka.create("alerts", 1, &[]).await;
    // Both partitions share a Raft group, which one of them then leaves.
    let topic = NewTopic::new(
        REPARTITION,
        2,
        TopicReplication::Variable(&[&[1, 2, 3], &[1, 2, 3]]),
    )
    .set("retention.ms", "-1");
    let created = kafka
        .admin
        .create_topics([&topic], &AdminOptions::new())
        .await;
    created.unwrap().remove(0).unwrap();
    let alerts = kafka.tail("alerts");
    api.run(&velocity(60, 1), &[]).await;
    kafka.put(0, &payment("a", "c1", 0)).await;
    alerts.expect(&[("a", 1)]);
    // A rebuild would count the record that the operator skips.
    api.command("stop").await;
    kafka.put(0, &payment("skipped", "c1", 1)).await;
    api.move_offsets(Some(&[2, 0])).await;
    kafka.put(0, &payment("b", "c1", 20)).await;
    alerts.expect(&[("b", 2)]);

    let partition =
        ReassignablePartition::default().with_replicas(Some(vec![BrokerId(1), BrokerId(2)]));
    let topic = ReassignableTopic::default()
        .with_name(text(REPARTITION).into())
        .with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    let response = cluster.connect(1).await.call(0, &request).await.unwrap();
    assert_eq!(response.error_code, 0);
    api.warns("of an internal topic was recovered or moved")
        .await;
    kafka.put(0, &payment("c", "c1", 50)).await;
    alerts.expect(&[("c", 3)]);
}
