//! A broker, a bucket and a standalone worker whose connectors are configured through REST.

use std::ops::Range;
use std::time::{Duration, Instant};

use ottla_tests::batch::{Batch, Record};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, Topic, code};
use serde_json::{Value, json};

use super::gate::Gate;
use crate::connect::rest::call;
use crate::connect::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed};
use crate::connect::worker::Worker;

const WAIT: Duration = Duration::from_secs(90);

pub struct Scene {
    pub broker: Broker,
    pub seaweed: Seaweed,
    pub gate: Gate,
    pub worker: Worker,
}

/// Adds `key=value` pairs between spaces. `~` stands for the package of Kafka's transforms.
pub fn with(mut config: Value, keys: &str) -> Value {
    let keys = keys.replace('~', "org.apache.kafka.connect.transforms.");
    for pair in keys.split_whitespace() {
        let (key, value) = pair.split_once('=').expect("a key and a value");
        config[key] = value.into();
    }
    config
}

impl Scene {
    pub const BROKER_KEYS: [(&'static str, &'static str); 3] = [
        ("log.retention.ms", "-1"),
        ("group.min.session.timeout.ms", "1000"),
        ("group.initial.rebalance.delay.ms", "0"),
    ];

    pub async fn broker() -> Broker {
        Broker::start_with(&Scene::BROKER_KEYS).await
    }

    /// The worker is not started yet.
    pub async fn prepare() -> Scene {
        Scene::on(Scene::broker().await, &[]).await
    }

    pub async fn on(broker: Broker, more_worker_keys: &[(&str, &str)]) -> Scene {
        let worker_keys = [
            ("consumer.session.timeout.ms", "3000"),
            ("consumer.heartbeat.interval.ms", "300"),
            ("consumer.metadata.max.age.ms", "500"),
        ];
        let worker_keys = [&worker_keys, more_worker_keys].concat();
        let seaweed = Seaweed::start();
        Scene {
            worker: Worker::prepare(broker.address, &worker_keys, &[]),
            gate: Gate::start(seaweed.address()).await,
            broker,
            seaweed,
        }
    }

    pub async fn connect(&self) -> Connection {
        let connection = Connection::open(self.broker.address).await;
        connection.expect("a connection")
    }

    pub async fn create_topic(&self, name: &str) {
        let topic = Topic {
            name,
            partitions: 1,
            configs: &[],
        };
        let created = self.connect().await.create_topic(topic).await;
        created.expect("a topic");
    }

    /// A record for each number, which is its field `n`. `record` gives the other fields and the timestamp.
    pub async fn produce(
        &self,
        (topic, partition): (&str, i32),
        numbers: Range<i64>,
        record: impl Fn(i64) -> (String, i64),
    ) {
        let records = numbers.map(|n| {
            let (fields, time) = record(n);
            Record::of(format!(r#"{{"n":{n},{fields}}}"#), time)
        });
        let batch = Batch::plain(records.collect()).encode();
        self.until("a leader", async || {
            let mut connection = self.connect().await;
            let answer = connection.produce(topic, partition, batch.clone()).await;
            let error = answer.expect("an answer").error_code;
            assert!(error == 0 || code::is_misdirected(error), "code {error}");
            error == 0
        })
        .await;
    }

    /// Of an S3 sink whose topic and directory have its name.
    pub fn config(&self, name: &str, keys: &str) -> Value {
        let config = json!({
            "connector.class": "io.confluent.connect.s3.S3SinkConnector", "topics": name, "topics.dir": name,
            "s3.bucket.name": self.seaweed.bucket, "s3.region": "us-east-1", "store.url": self.gate.url(),
            "aws.access.key.id": ACCESS_KEY, "aws.secret.access.key": SECRET_KEY,
            "format.class": "JsonFormat", "flush.size": "10", "locale": "en", "timezone": "UTC"});
        with(config, keys)
    }

    pub fn ask(&self, method: &str, path: &str, body: &Value) {
        let (status, answer) = call(&self.worker, method, &format!("/connectors/{path}"), body);
        assert!(status < 300, "{method} {path}: {status} {answer}");
    }

    pub fn configure(&self, name: &str, keys: &str) {
        self.ask("PUT", &format!("{name}/config"), &self.config(name, keys));
    }

    pub fn status(&self, name: &str) -> Value {
        call(
            &self.worker,
            "GET",
            &format!("/connectors/{name}/status"),
            &Value::Null,
        )
        .1
    }

    pub async fn stop(&self, name: &str) {
        self.ask("PUT", &format!("{name}/stop"), &Value::Null);
        self.until("a stop", async || self.status(name)["tasks"] == json!([]))
            .await;
    }

    pub fn resume(&self, name: &str) {
        self.ask("PUT", &format!("{name}/resume"), &Value::Null);
    }

    /// Of a stopped connector. A consumer that was killed may still be in its group.
    pub async fn set_offset(&self, name: &str, topic: &str, offset: i64) {
        let partition = json!({"kafka_topic": topic, "kafka_partition": 0});
        let body =
            json!({"offsets": [{"partition": partition, "offset": {"kafka_offset": offset}}]});
        let path = format!("/connectors/{name}/offsets");
        self.until("new offsets", async || {
            call(&self.worker, "PATCH", &path, &body).0 == 200
        })
        .await;
    }

    /// The error of a task that is FAILED.
    pub fn trace(&self, name: &str) -> Option<String> {
        let status = self.status(name);
        let task = status["tasks"]
            .as_array()?
            .iter()
            .find(|task| task["state"] == "FAILED")?;
        task["trace"].as_str().map(str::to_owned)
    }

    pub async fn failure(&self, name: &str) -> String {
        let found = std::cell::RefCell::new(None);
        self.until(&format!("{name} to fail"), async || {
            *found.borrow_mut() = self.trace(name);
            found.borrow().is_some()
        })
        .await;
        found.into_inner().expect("a trace")
    }

    pub async fn committed(&self, name: &str, (topic, partition): (&str, i32)) -> i64 {
        let (group, mut connection) = (format!("connect-{name}"), self.connect().await);
        connection
            .committed(&group, topic, partition)
            .await
            .unwrap_or(-1)
    }

    /// Names of the objects with records in a directory.
    pub fn objects(&self, directory: &str) -> Vec<String> {
        let wanted =
            |key: &String| key.starts_with(&format!("{directory}/")) && !key.contains("/_");
        self.seaweed.list().into_iter().filter(wanted).collect()
    }

    /// The numbers of their records, sorted.
    pub fn numbers(&self, directory: &str) -> Vec<i64> {
        let mut numbers = Vec::new();
        for key in self.objects(directory) {
            let text = String::from_utf8(self.seaweed.read(&key)).expect("text");
            let records = text
                .lines()
                .map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
            numbers.extend(records.map(|record| record["n"].as_i64().expect("a number")));
        }
        numbers.sort_unstable();
        numbers
    }

    /// Waits for the connector to commit `end`. Its directory must then have each earlier record once.
    pub async fn assert_delivered_once(&self, name: &str, end: i64) {
        let what = format!("{name} to commit {end}");
        self.until(&what, async || self.committed(name, (name, 0)).await == end)
            .await;
        assert_eq!(self.numbers(name), Vec::from_iter(0..end), "{name}");
    }

    pub async fn until(&self, what: &str, done: impl AsyncFn() -> bool) {
        let began = Instant::now();
        while !done().await {
            assert!(
                began.elapsed() < WAIT,
                "waiting for {what}: {:#?}",
                self.seaweed.list()
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}
