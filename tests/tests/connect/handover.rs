//! Tasks that take over from others, and from themselves after a failure.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use ottla_tests::broker::Broker;
use ottla_tests::client::Connection;
use ottla_tests::within;

use super::receiver::Receiver;
use super::search::{NOON_MS, produce, topic};
use super::secure::java;
use super::worker::Worker;

const WAIT: Duration = Duration::from_secs(60);
const RECORDS: [(Option<&str>, Option<&str>, i64); 5] = [(Some("k"), Some("{}"), NOON_MS); 5];

fn connector(receiver: &Receiver) -> String {
    format!(
        "name=alerts\nconnector.class=WebhookSinkConnector\ntopics=alerts\nhttp.url={}\nretry.backoff.ms=20\n",
        receiver.url()
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn who_takes_over_repeats_nothing_and_kafkas_tools_see_the_lag() {
    within(400, "a rebalance", async {
        let broker = Broker::start().await;
        topic(broker.address, "alerts", &RECORDS).await;
        let receiver = Receiver::start(&[]);
        // No interval ends while this test runs.
        let seldom = [("offset.flush.interval.ms", "3600000")];
        let mut workers =
            [(); 2].map(|()| Worker::prepare(broker.address, &seldom, &[connector(&receiver)]));
        workers[0].start();
        receiver.wait_for(5).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        workers[1].start();
        let began = Instant::now();
        while !workers[0].log().contains("partitions revoked") {
            assert!(began.elapsed() < WAIT, "{}", workers[0].log());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let mut connection = Connection::open(broker.address)
            .await
            .expect("a connection");
        produce(&mut connection, "alerts", &RECORDS).await;
        let taken = receiver.wait_for(10).await;
        let ids: HashSet<_> = taken.iter().map(|r| r["id"].to_string()).collect();
        assert_eq!((taken.len(), ids.len()), (10, 10), "some came twice");
        for worker in &mut workers {
            assert_eq!(worker.stop(), 0, "{}", worker.log());
        }

        produce(&mut connection, "alerts", &RECORDS).await;
        let described = java("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand")
            .args(["--bootstrap-server", &broker.address.to_string()])
            .args(["--describe", "--group", "connect-alerts"])
            .output()
            .expect("java runs");
        let text = String::from_utf8_lossy(&described.stdout);
        let mut rows = text.lines().map(|line| line.split_whitespace().collect());
        // Group, topic, partition, committed, end, lag.
        let row = ["connect-alerts", "alerts", "0", "10", "15", "5"];
        assert!(
            rows.any(|found: Vec<_>| found.starts_with(&row)),
            "{text}{}",
            String::from_utf8_lossy(&described.stderr)
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_failed_begins_again_by_itself() {
    within(180, "restarts", async {
        let broker = Broker::start().await;
        topic(broker.address, "alerts", &RECORDS[..2]).await;
        // Each record is forbidden once, which fails the task.
        let receiver = Receiver::start(&["--script", "403"]);
        let soon = [("ottla.connect.restart.delay.ms", "200")];
        let mut worker = Worker::prepare(broker.address, &soon, &[connector(&receiver)]);
        worker.start();
        receiver.wait_for(2).await;
        let restarts = "ottla_connect_task_restarts_total{connector=\"alerts\",task=\"0\"} 2";
        let began = Instant::now();
        while !worker.metrics().contains(restarts) {
            assert!(began.elapsed() < WAIT, "{}", worker.metrics());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}
