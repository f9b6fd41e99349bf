//! Connectors in the broker's own process.

use std::time::{Duration, Instant};

use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::Connection;
use ottla_tests::within;
use serde_json::{Value, json};

use super::search::{NOON_MS, produce, topic};
use super::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed, http};
use super::sinks::objects;

const WAIT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_runs_connectors_and_outlives_them() {
    within(240, "the role connect", async {
        let seaweed = Seaweed::start();
        let rest = free_address();
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("worker.properties");
        let text = format!(
            "listeners=http://{rest}\noffset.flush.interval.ms=500\nvalue.converter.schemas.enable=false\n\
             key.converter=org.apache.kafka.connect.storage.StringConverter\nottla.connect.spool.dir={}\n",
            folder.path().join("spool").display()
        );
        std::fs::write(&file, text).expect("a file");
        let file = file.display().to_string();
        let roles = ("process.roles", "broker,controller,connect");
        // Somebody has the port: the broker starts all the same, and the worker later.
        let taken = std::net::TcpListener::bind(rest).expect("the port is free");
        let more = [roles, ("node.id", "1"), ("ottla.connect.config", &file)];
        let mut broker = Broker::start_with(&more).await;
        let values = [(None, Some(r#"{"n":1}"#), NOON_MS), (None, Some(r#"{"n":2}"#), NOON_MS)];
        topic(broker.address, "events", &values).await;
        drop(taken);

        let sink = json!({"connector.class": "S3Sink", "topics": "events", "s3.bucket.name": seaweed.bucket,
            "s3.region": "us-east-1", "store.url": seaweed.endpoint(), "aws.access.key.id": ACCESS_KEY,
            "aws.secret.access.key": SECRET_KEY, "format.class": "JsonFormat", "flush.size": "2"});
        let mut broken = sink.clone();
        broken["aws.secret.access.key"] = json!("not the secret");
        let ask = |method: &str, path: &str, body: &Value, wanted: u16| {
            let body = if body.is_null() { String::new() } else { body.to_string() };
            let began = Instant::now();
            loop {
                let answer = http(rest, method, path, body.as_bytes());
                match answer {
                    Some((status, body)) if status == wanted => {
                        return serde_json::from_slice::<Value>(&body).unwrap_or_default();
                    }
                    answer => assert!(began.elapsed() < WAIT, "{method} {path}: {answer:?}"),
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        };
        ask("POST", "/connectors", &json!({"name": "good", "config": sink}), 201);
        ask("POST", "/connectors", &json!({"name": "broken", "config": broken}), 201);
        assert_eq!(objects(&seaweed, 1).await, ["topics/events/partition=0/events+0+0000000000.json"]);
        let began = Instant::now();
        while ask("GET", "/connectors/broken/status", &Value::Null, 200)["tasks"][0]["state"] != "FAILED" {
            assert!(began.elapsed() < WAIT, "a wrong secret fails no task");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        // In order: what is committed stays so, and nothing is written twice.
        broker.terminate().await;
        broker.restart().await;
        let mut connection = Connection::open(broker.address).await.expect("a connection");
        produce(&mut connection, "events", &values).await;
        let names = ["0000000000", "0000000002"].map(|n| format!("topics/events/partition=0/events+0+{n}.json"));
        assert_eq!(objects(&seaweed, 2).await, names);
        broker.terminate().await;
    })
    .await;
}
