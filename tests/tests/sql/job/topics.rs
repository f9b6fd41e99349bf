//! The internal topics, and input topics that change under a job.

use rdkafka::Message;
use rdkafka::admin::{AdminOptions, ResourceSpecifier};
use rdkafka::consumer::Consumer;
use rdkafka::producer::FutureRecord;

use super::scene::{CHANGELOG, Kafka, Keys, REPARTITION, Scene, WAIT, payment, text, velocity};

async fn setting(kafka: &Kafka, topic: &str, key: &str) -> String {
    let resource = ResourceSpecifier::Topic(topic);
    let results = kafka
        .admin
        .describe_configs([&resource], &AdminOptions::new())
        .await;
    results
        .unwrap()
        .remove(0)
        .unwrap()
        .get(key)
        .unwrap()
        .value
        .clone()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn internal_topics_are_checked_full_only() {
    let Scene {
        alerts, kafka, api, ..
    } = &Scene::start(2).await;
    kafka.create(CHANGELOG, 2, &[]).await;
    api.run(&velocity(60, 1), &[]).await;
    api.fails_with(&[CHANGELOG, "Set cleanup.policy=compact"])
        .await;
    kafka.delete(CHANGELOG).await;
    api.restart().await;
    kafka.put(0, &payment("a", "c1", 0)).await;
    alerts.expect(&[("a", 1)]);
    assert_eq!(setting(kafka, CHANGELOG, "cleanup.policy").await, "compact");
    assert_eq!(setting(kafka, REPARTITION, "retention.ms").await, "-1");
}

/// A task that has not noticed the deletion of its changelog writes only its latest changes to the new topic.
#[tokio::test(flavor = "multi_thread")]
async fn the_rest_of_a_deleted_changelog_is_replaced_by_a_rebuild() {
    let scene = Scene::start(1).await;
    let Scene {
        alerts, kafka, api, ..
    } = &scene;
    api.run(&velocity(60, 1), &[]).await;
    for (id, count) in [("a", 1), ("b", 2)] {
        kafka.pay(&[(id, "c1", count)]).await;
        alerts.expect(&[(id, count)]);
    }
    api.command("stop").await;
    let (changelog, mut records) = (kafka.tail(CHANGELOG), Vec::new());
    let ends_at_b = |record: &rdkafka::message::OwnedMessage| text(record).contains("\"next\":2,");
    while !records.last().is_some_and(ends_at_b) {
        records.extend(changelog.records(1));
    }
    drop(changelog);
    kafka.delete(CHANGELOG).await;
    kafka
        .create(CHANGELOG, 1, &[("cleanup.policy", "compact")])
        .await;
    // The last commit ends with a segment, the header and the checkpoint.
    for record in &records[records.len() - 3..] {
        let mut copy = FutureRecord::<[u8], [u8]>::to(CHANGELOG);
        (copy.key, copy.payload) = (record.key(), record.payload());
        kafka.producer.send(copy, WAIT).await.unwrap();
    }
    api.command("resume").await;
    for (id, count) in [("c", 3), ("d", 4)] {
        kafka.pay(&[(id, "c1", count)]).await;
        alerts.expect(&[(id, count)]);
        api.restart().await;
    }
    assert_eq!(scene.rebuilds(), 1);
}

/// The input is deleted before it grows, so only the state knows the first payments.
async fn the_state_survives_added_partitions(partitions: i32, keys: Keys<'_>) {
    let scene = Scene::start(partitions).await;
    let Scene {
        alerts,
        kafka,
        api,
        broker,
        ..
    } = &scene;
    let cards = Vec::from_iter((0..20).map(|n| format!("c{n}")));
    let all = |id, second| Vec::from_iter(cards.iter().map(|card| (id, card.as_str(), second)));
    kafka
        .pay(&[all("first", 0), all("third", 2)].concat())
        .await;
    api.run(&velocity(60, 3), &[keys, &[("tasks.max", "3")]].concat())
        .await;
    api.catch_up().await;
    for partition in 0..partitions {
        let (_, end) = kafka
            .consumer()
            .fetch_watermarks("payments", partition, WAIT)
            .unwrap();
        kafka.delete_records(partition, end).await;
    }
    kafka.grow("payments", 5).await;
    Kafka::new(&broker.address.to_string(), &[])
        .pay(&all("second", 1))
        .await;
    alerts.expect(&[("third", 3); 20]);
    assert_eq!(scene.rebuilds(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_partition_grows_full_only() {
    the_state_survives_added_partitions(1, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyed_input_grows() {
    the_state_survives_added_partitions(2, &[("sql.key.field", "card")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repartitioned_input_grows_full_only() {
    the_state_survives_added_partitions(2, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_input_gives_new_alert_ids() {
    let Scene {
        alerts,
        kafka,
        api,
        broker,
        ..
    } = &Scene::start(1).await;
    kafka.pay(&[("old", "c1", 0)]).await;
    api.run("INSERT INTO alerts SELECT id FROM payments", &[])
        .await;
    let old = alerts.values(1).remove(0);
    api.command("stop").await;
    kafka.delete("payments").await;
    kafka.create("payments", 1, &[("retention.ms", "-1")]).await;
    Kafka::new(&broker.address.to_string(), &[])
        .pay(&[("new", "c1", 0)])
        .await;
    api.command("resume").await;
    let new = alerts.values(1).remove(0);
    assert_eq!(old["_offset"], new["_offset"]);
    assert_ne!(old["_alert_id"], new["_alert_id"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncated_or_recreated_input_stops_the_job_full_only() {
    let Scene {
        alerts,
        kafka,
        api,
        broker,
        ..
    } = &Scene::start(1).await;
    api.run(&velocity(60, 1), &[]).await;
    kafka.pay(&[("a", "c1", 0)]).await;
    alerts.expect(&[("a", 1)]);
    api.command("stop").await;
    kafka.pay(&[("lost", "c1", 1), ("b", "c1", 2)]).await;
    kafka.delete_records(0, 2).await;
    api.command("resume").await;
    api.fails_with(&["needs offset 1 of payments-0", "records were deleted"])
        .await;
    api.move_offsets(Some(&[2])).await;
    alerts.expect(&[("b", 2)]);

    kafka.delete("payments").await;
    kafka.create("payments", 1, &[("retention.ms", "-1")]).await;
    api.fails_with(&["was deleted and re-created", CHANGELOG])
        .await;
    kafka.delete(CHANGELOG).await;
    api.restart().await;
    Kafka::new(&broker.address.to_string(), &[])
        .pay(&[("c", "c1", 3)])
        .await;
    alerts.expect(&[("c", 1)]);
}
