//! The internal topics, and input topics that change under a job.

use rdkafka::admin::{AdminOptions, NewPartitions, ResourceSpecifier};

use super::scene::{CHANGELOG, Kafka, REPARTITION, Scene, payment, velocity};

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
async fn internal_topics_are_checked_and_a_new_partition_count_stops_the_job() {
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

    let more = NewPartitions::new("payments", 5);
    let results = kafka
        .admin
        .create_partitions([&more], &AdminOptions::new())
        .await;
    results.unwrap().remove(0).unwrap();
    api.fails_with(&["has 5 partitions", "built for 2", "set its offsets"])
        .await;
    api.move_offsets(Some(&[1, 0])).await;
    kafka.put(0, &payment("b", "c1", 1)).await;
    alerts.expect(&[("b", 2)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncated_or_recreated_input_stops_the_job() {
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
