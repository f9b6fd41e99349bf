//! Lookup tables that change while a rule runs.

use rdkafka::admin::{AdminOptions, AlterConfig, ResourceSpecifier};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};

use super::scene::{Kafka, Scene, WAIT};
use crate::connect::schemas::waits_with;

const RULE: &str = "INSERT INTO alerts SELECT p.id, COALESCE(c.risk, 0) AS n
    FROM payments p LEFT JOIN cards c ON p.card = c.card";
const COMPACT: &[(&str, &str)] = &[("cleanup.policy", "compact")];

async fn set(producer: &FutureProducer, partition: i32, key: &str, risk: Option<i64>) {
    let value = risk.map(|risk| format!(r#"{{"risk":{risk}}}"#));
    let mut record = FutureRecord::to("cards").partition(partition).key(key);
    record.payload = value.as_deref();
    producer.send(record, WAIT).await.unwrap();
}

/// Queues records that take the task a while to read.
fn fill(producer: &FutureProducer, count: usize) {
    for n in 0..count {
        let key = format!("other{n}");
        let record = FutureRecord::to("cards").partition(0).key(&key);
        producer.send_result(record.payload("{}")).unwrap();
    }
}

/// The next payment of the card finds this risk.
async fn finds(scene: &Scene, card: &str, risk: i64) {
    scene.kafka.pay(&[(card, card, 0)]).await;
    scene.alerts.expect(&[(card, risk)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_sees_every_update_that_was_acknowledged_before_it() {
    let scene = &Scene::start(1).await;
    let Scene { kafka, api, .. } = scene;
    kafka.create("cards", 2, COMPACT).await;
    api.run(RULE, &[]).await;
    finds(scene, "a", 0).await;
    fill(&kafka.producer, 60_000);
    set(&kafka.producer, 0, "a", Some(1)).await;
    finds(scene, "a", 1).await;

    let mut config = kafka.config.clone();
    let writer: FutureProducer = config.set("transactional.id", "t").create().unwrap();
    writer.init_transactions(WAIT).unwrap();
    writer.begin_transaction().unwrap();
    set(&writer, 0, "a", Some(2)).await;
    writer.commit_transaction(WAIT).unwrap();
    finds(scene, "a", 2).await;
    writer.begin_transaction().unwrap();
    set(&writer, 0, "a", Some(3)).await;
    finds(scene, "a", 2).await;
    writer.abort_transaction(WAIT).unwrap();
    finds(scene, "a", 2).await;
    assert!(!scene.worker.log().contains("waits for lookup topic"));

    kafka.delete("cards").await;
    kafka.pay(&[("a", "a", 0)]).await;
    waits_with(&scene.worker, "rule", "topic cards").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_moves_to_a_new_partition_has_its_newest_value() {
    let scene = &Scene::start(1).await;
    let Scene { kafka, api, .. } = scene;
    kafka.create("cards", 1, COMPACT).await;
    // After a restart, the old values are read last.
    fill(&kafka.producer, 10_000);
    for card in ["changed", "deleted"] {
        set(&kafka.producer, 0, card, Some(1)).await;
    }
    let keys = [("consumer.override.max.partition.fetch.bytes", "10000")];
    api.run(RULE, &keys).await;
    finds(scene, "changed", 1).await;

    kafka.grow("cards", 2).await;
    let producer = Kafka::new(&scene.broker.address.to_string(), &[]).producer;
    set(&producer, 1, "changed", Some(2)).await;
    set(&producer, 1, "deleted", None).await;
    finds(scene, "changed", 2).await;
    finds(scene, "deleted", 0).await;
    api.move_offsets(Some(&[3])).await;
    finds(scene, "changed", 2).await;
    finds(scene, "deleted", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expiring_rows_unusable_keys_and_skipped_records_are_reported_once() {
    let scene = &Scene::start(1).await;
    let Scene { kafka, api, .. } = scene;
    let options = AdminOptions::new();
    kafka.create("cards", 2, &[("retention.ms", "-1")]).await;
    // Partition 1 has an end offset but no records.
    set(&kafka.producer, 1, "gone", Some(9)).await;
    let mut below = TopicPartitionList::new();
    below.add_partition_offset("cards", 1, Offset::End).unwrap();
    kafka.admin.delete_records(&below, &options).await.unwrap();
    set(&kafka.producer, 0, r#"{"card": "a"}"#, Some(1)).await;
    api.run(RULE, &[("errors.tolerance", "all")]).await;
    finds(scene, "a", 1).await;
    assert!(!scene.worker.log().contains("lookup topic cards"));

    let config = AlterConfig::new(ResourceSpecifier::Topic("cards")).set("retention.ms", "3600000");
    let altered = kafka.admin.alter_configs([&config], &options).await;
    altered.unwrap().remove(0).unwrap();
    for key in [r#"{"card":"b","device":1}"#, r#"{"card":"b","device":2}"#] {
        set(&kafka.producer, 0, key, Some(2)).await;
        kafka
            .send(FutureRecord::to("cards").payload("no key"))
            .await;
    }
    finds(scene, "b", 0).await;
    for warning in [
        "its rows can expire",
        "a record key has the field",
        "skipped lookup record",
    ] {
        let warning = format!("rule: lookup topic cards: {warning}");
        scene.logs(&warning).await;
        assert_eq!(scene.worker.log().matches(&warning).count(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_table_is_loaded_before_the_next_event() {
    let scene = &Scene::start(1).await;
    let Scene { kafka, api, .. } = scene;
    kafka.create("cards", 1, COMPACT).await;
    fill(&kafka.producer, 10);
    set(&kafka.producer, 0, "a", Some(1)).await;
    api.run(RULE, &[]).await;
    finds(scene, "a", 1).await;
    kafka.delete("cards").await;
    kafka.create("cards", 1, COMPACT).await;
    let producer = Kafka::new(&scene.broker.address.to_string(), &[]).producer;
    set(&producer, 0, "a", Some(2)).await;
    finds(scene, "a", 2).await;
}
