//! OVER sees a key's events in order, even if they are in several partitions.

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
    assert!(!scene.worker.log().contains("OVER can miss rows"));
}
