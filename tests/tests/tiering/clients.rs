//! Share groups, librdkafka and backtests read both tiers.

use std::process::Command;
use std::time::Duration;

use ottla_tests::batch::read_all;
use ottla_tests::broker::{Broker, binary};
use ottla_tests::within;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{ClientConfig, Message};

use super::log::{EARLIEST_LOCAL, assert_same};
use super::{Bucket, Log, TEST_SECONDS, start};
use crate::share::member::{ACCEPT, Member, RELEASE, acquired};
use crate::share::{EARLIEST, Queue};

/// A log of 400 remote records and 30 local ones, on a broker with empty caches.
async fn both_tiers(bucket: &Bucket) -> (Broker, Log) {
    let settings = [
        ("group.share.assignment.interval.ms", "0"),
        ("share.coordinator.state.topic.num.partitions", "1"),
    ];
    let mut broker = start(bucket, &settings).await;
    let mut log = Log::create(broker.address, "t", &[]).await;
    log.append(40).await;
    log.wait_until_tiered().await;
    log.alter(&[("local.retention.ms", "-2")]).await;
    broker.terminate().await;
    broker.restart().await;
    log.append(3).await;
    assert_eq!(log.offset(EARLIEST_LOCAL).await, 400);
    (broker, log)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_group_starts_at_the_earliest_remote_record() {
    within(TEST_SECONDS, "a share group", async {
        let bucket = Bucket::directory();
        let (_broker, log) = both_tiers(&bucket).await;
        log.delete_records(20).await;
        let queue = Queue {
            places: log.places.clone(),
            name: log.topic.clone(),
            topic_id: log.id,
        };
        assert_eq!(queue.configure(&[EARLIEST]).await, 0);
        let mut member = Member::join(&queue).await;
        assert_eq!(member.receive(10).await, [(20, 29, 1)]);
        assert_eq!(member.acknowledge(&[(20, 29, RELEASE)]).await, 0);

        let mut received = Vec::new();
        while received.len() < log.records.len() - 20 {
            let request = member.request(50, &[]);
            let response = member.call(&request).await;
            let partitions = response.responses.iter().flat_map(|t| &t.partitions);
            let mut records = Vec::new();
            for partition in partitions {
                assert_eq!(partition.error_code, 0, "ShareFetch");
                let batches = read_all(partition.records.clone().unwrap_or_default()).unwrap();
                records.extend(batches.into_iter().flat_map(|batch| batch.records));
            }
            for (first, last, deliveries) in acquired(&response) {
                assert_eq!(deliveries, if first < 30 { 2 } else { 1 }, "offset {first}");
                let is_acquired = |(offset, _): &&(i64, _)| (first..=last).contains(offset);
                received.extend(records.iter().filter(is_acquired).cloned());
                assert_eq!(member.acknowledge(&[(first, last, ACCEPT)]).await, 0);
            }
        }
        assert_same(&received, &log.records[20..]);
        assert_eq!(member.poll(50).await, []);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn librdkafka_and_a_backtest_read_every_record() {
    within(TEST_SECONDS, "real clients", async {
        let bucket = Bucket::directory();
        let (broker, log) = both_tiers(&bucket).await;
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", broker.address.to_string())
            .set("group.id", "g")
            .set("auto.offset.reset", "earliest")
            .set("check.crcs", "true")
            .create()
            .unwrap();
        consumer.subscribe(&[&log.topic]).unwrap();
        for (offset, record) in &log.records {
            // A rebalance ends a poll early.
            let message = (0..10).find_map(|_| consumer.poll(Duration::from_secs(10)));
            let message = message.expect("a record").unwrap();
            assert_eq!(message.offset(), *offset);
            assert_eq!(message.payload(), record.value.as_deref());
        }

        let directory = tempfile::tempdir().unwrap();
        let rule = directory.path().join("rule.sql");
        std::fs::write(&rule, "SELECT n FROM events").unwrap();
        let output = Command::new(binary())
            .args(["sql", "backtest"])
            .arg(rule)
            .args(["--input", "events=topic:t", "--bootstrap-server"])
            .arg(broker.address.to_string())
            .output()
            .expect("the program runs");
        assert!(output.status.success(), "{output:?}");
        let number =
            |line: &str| serde_json::from_str::<serde_json::Value>(line).unwrap()["n"].as_i64();
        let rows = String::from_utf8(output.stdout).unwrap();
        let numbers: Vec<_> = rows.lines().filter_map(number).collect();
        assert_eq!(numbers, (0..log.end).collect::<Vec<_>>());
    })
    .await;
}
