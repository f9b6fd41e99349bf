//! The alerts do not depend on the order in which a key's events arrive.

use std::ops::Range;

use ottla_tests::random::Random;
use rdkafka::producer::{FutureProducer, FutureRecord, Producer};
use serde_json::json;

use super::scene::{START_MS, Scene, WAIT, velocity};

const PARTITIONS: i32 = 32;

/// Five payments of each card, to random partitions. Ten payments share a Kafka timestamp.
fn pay(producer: &FutureProducer, cards: Range<i64>, partitions: Range<i32>) {
    let mut random = Random::new(cards.start as u64);
    // Large enough for a partition to fill its buffer.
    let note = "x".repeat(2000);
    for n in 5 * cards.start..5 * cards.end {
        let value = json!({"id": n.to_string(), "card": n / 5, "ts": START_MS + n, "note": note})
            .to_string();
        let partition = partitions.start + random.below(partitions.len() as u64) as i32;
        let record = FutureRecord::<(), _>::to("payments")
            .partition(partition)
            .payload(&value);
        producer
            .send_result(record.timestamp(START_MS + n / 10 * 10))
            .unwrap();
    }
    producer.flush(WAIT).unwrap();
}

#[track_caller]
fn expect_alerts(scene: &Scene, cards: Range<i64>) {
    let ids = Vec::from_iter(cards.map(|card| (5 * card + 4).to_string()));
    scene
        .alerts
        .expect(&Vec::from_iter(ids.iter().map(|id| (id.as_str(), 5))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_without_keys_raises_every_alert() {
    let scene = Scene::start(PARTITIONS).await;
    pay(&scene.kafka.producer, 0..1000, 2..5);
    pay(&scene.kafka.producer, 1000..1500, 0..2);
    scene
        .api
        .run(&velocity(60, 5), &[("sql.idle.timeout.ms", "0")])
        .await;
    expect_alerts(&scene, 0..1500);

    scene.api.command("pause").await;
    scene.api.task_is("PAUSED").await;
    // Some partitions now end with aborted records, and others with a commit marker.
    let mut config = scene.kafka.config.clone();
    let producer: FutureProducer = config.set("transactional.id", "shop").create().unwrap();
    producer.init_transactions(WAIT).unwrap();
    producer.begin_transaction().unwrap();
    pay(&producer, 1500..1600, 0..PARTITIONS);
    producer.abort_transaction(WAIT).unwrap();
    producer.begin_transaction().unwrap();
    pay(&producer, 1600..1700, 0..PARTITIONS / 2);
    producer.commit_transaction(WAIT).unwrap();
    scene.api.command("resume").await;
    expect_alerts(&scene, 1600..1700);
    scene.api.catch_up().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_payment_raises_the_missing_alert_once_after_a_restart_and_an_edit() {
    let scene = Scene::start(2).await;
    let Scene {
        alerts, kafka, api, ..
    } = &scene;
    api.run(&velocity(60, 3), &[]).await;
    let third = json!({"id": "c", "card": "c1", "ts": START_MS + 40_000, "shop": "s1"});
    kafka.put(0, &third.to_string()).await;
    kafka.pay(&[("a", "c1", 38), ("d", "c1", 41)]).await;
    alerts.expect(&[("d", 3)]);
    api.run(
        &velocity(60, 3).replace("SELECT id,", "SELECT id, shop,"),
        &[],
    )
    .await;
    // This is beyond the lateness, but the state that it needs is there.
    kafka.pay(&[("b", "c1", 10)]).await;
    let alert = alerts.values(1).remove(0);
    assert_eq!(
        json!([alert["id"], alert["n"], alert["shop"]]),
        json!(["c", 3, "s1"])
    );
    api.restart().await;
    kafka.pay(&[("e", "c1", 39), ("f", "c1", 42)]).await;
    alerts.expect(&[("e", 3), ("f", 6)]);
    assert_eq!(scene.rebuilds(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn in_order_a_frame_has_all_rows_with_its_time() {
    let Scene {
        alerts, kafka, api, ..
    } = &Scene::start(1).await;
    kafka
        .pay(&[("c", "c1", 2), ("a", "c1", 1), ("b", "c1", 1)])
        .await;
    api.run(
        &velocity(60, 1),
        &[("sql.emit", "in-order"), ("sql.idle.timeout.ms", "300")],
    )
    .await;
    alerts.expect(&[("a", 2), ("b", 2)]);
    alerts.expect(&[("c", 3)]);
    // Only the first card has a final row that would have counted such a payment.
    kafka.pay(&[("late", "c1", 0), ("d", "c2", 0)]).await;
    alerts.expect(&[("d", 1)]);
    api.warns("late records: 1. The last was offset 3 of payments-0")
        .await;
}
