//! Large records that fail, and more open objects than there is room for.

use std::time::{Duration, Instant};

use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, Topic};
use ottla_tests::within;
use serde_json::Value;

use super::rest::wait_for;
use super::search::{NOON_MS, topic};
use super::seaweed::Seaweed;
use super::sinks::records;
use super::speed::{event, fill, sink};
use super::worker::Worker;

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_record_has_a_dead_letter() {
    within(180, "large dead letters", async {
        let broker = Broker::start_with(&[("log.retention.ms", "-1")]).await;
        let seaweed = Seaweed::start();
        // With the headers of a dead letter it is more than a topic takes that nobody has configured.
        let large = "x".repeat(1_048_400);
        topic(broker.address, "events", &[(None, Some(&large), NOON_MS)]).await;
        let mut connection = Connection::open(broker.address).await.expect("a connection");
        let given = Topic {
            name: "given",
            partitions: 1,
            configs: &[],
        };
        connection.create_topic(given).await.expect("a topic");
        let files = ["given", "made"].map(|dead| {
            let more = format!(
                "flush.size=1\nformat.class=JsonFormat\nerrors.tolerance=all\nerrors.deadletterqueue.topic.name={dead}\n\
                 errors.deadletterqueue.topic.replication.factor=1\n\
                 errors.deadletterqueue.context.headers.enable=true\n"
            );
            sink(&seaweed, dead, &more)
        });
        let mut worker = Worker::prepare(broker.address, &[], &files);
        worker.start();
        for dead in ["given", "made"] {
            let letters = records(broker.address, dead, 1).await;
            assert_eq!(letters[0].value.as_ref().map(|v| v.len()), Some(large.len()));
            wait_for(&worker, dead, "RUNNING", &["RUNNING"]);
        }
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_memory_and_spool_full_objects_are_put_before_their_time_full_only() {
    const RECORDS: usize = 60_000;
    within(300, "a full spool", async {
        let broker = Broker::start().await;
        let seaweed = Seaweed::start();
        let bytes = fill(&broker, RECORDS, event).await;
        assert!(bytes > 50 << 20, "{bytes}");
        let by_country = "partitioner.class=FieldPartitioner\npartition.field.name=country\nflush.size=1000000\n\
                          format.class=JsonFormat\nvalue.converter.schemas.enable=false\n";
        let keys = [
            ("ottla.connect.memory.bytes", "16777216"),
            ("ottla.connect.spool.bytes", "4194304"),
        ];
        let mut worker = Worker::prepare(broker.address, &keys, &[sink(&seaweed, "open", by_country)]);
        worker.start();
        let read = format!("kafka_connect_sink_task_metrics_sink_record_read_total{{connector=\"open\",task=\"0\"}} {RECORDS}");
        let began = Instant::now();
        while !worker.metrics().contains(&read) {
            let late = began.elapsed() > Duration::from_secs(180);
            assert!(!late, "{}\n{}", worker.metrics(), worker.log());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let status = wait_for(&worker, "open", "RUNNING", &["RUNNING"]);
        assert_eq!(status["tasks"][0]["trace"], Value::Null);
        assert!(!seaweed.list().is_empty());
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}
