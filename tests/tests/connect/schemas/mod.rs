//! Converters that read schemas from a registry.

mod bad_records;
mod glue;
mod logins;
mod mappings;
pub mod mock;
mod outages;
mod validation;
mod values;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, Topic};
use serde_json::Value;

use super::rest::call;
use super::scripted::serve;
use super::worker::Worker;

pub const AVRO: &str = "io.confluent.connect.avro.AvroConverter";

pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(
            began.elapsed() < Duration::from_secs(120),
            "timed out: {what}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until the connector's first task is running and shows this cause.
pub async fn waits_with(worker: &Worker, connector: &str, cause: &str) {
    until(cause, || {
        let (_, status) = call(
            worker,
            "GET",
            &format!("/connectors/{connector}/status"),
            &Value::Null,
        );
        let task = &status["tasks"][0];
        assert_ne!(task["state"], "FAILED", "{task}");
        task["trace"]
            .as_str()
            .is_some_and(|trace| trace.contains(cause))
    })
    .await;
}

/// Creates a topic with the values of each partition.
async fn topic(broker: &Broker, name: &str, partitions: &[Vec<Vec<u8>>]) {
    let mut connection = Connection::open(broker.address).await.unwrap();
    let topic = Topic {
        name,
        partitions: partitions.len() as i32,
        configs: &[],
    };
    connection.create_topic(topic).await.unwrap();
    for (partition, values) in (0..).zip(partitions) {
        let records = values
            .iter()
            .map(|value| Record::of(value.clone(), now_ms()));
        let answer = connection
            .produce(name, partition, Batch::plain(records.collect()).encode())
            .await;
        assert_eq!(answer.unwrap().error_code, 0);
    }
}

fn started(broker: &Broker, keys: &[(&str, &str)], connectors: &[String]) -> Worker {
    let mut worker = Worker::prepare(broker.address, keys, connectors);
    worker.start();
    worker
}

/// A webhook endpoint.
struct Hook {
    url: String,
    bodies: Arc<Mutex<Vec<String>>>,
}

impl Hook {
    fn start() -> Hook {
        let bodies = Arc::<Mutex<Vec<String>>>::default();
        let seen = bodies.clone();
        let address = serve(move |request| {
            seen.lock().unwrap().push(request.body);
            Some((200, String::new()))
        });
        Hook {
            url: format!("http://{address}/"),
            bodies,
        }
    }

    /// Posts each value of the topic.
    fn connector(&self, name: &str, topic: &str, more: &str) -> String {
        format!(
            "name={name}\ntopics={topic}\nconnector.class=WebhookSink\nhttp.url={}\n{more}",
            self.url
        )
    }

    async fn bodies(&self, count: usize) -> Vec<String> {
        until("the webhook's requests", || {
            self.bodies.lock().unwrap().len() >= count
        })
        .await;
        self.bodies.lock().unwrap().clone()
    }
}

/// The keys of a value converter. `more` has further keys without their prefix, separated by spaces.
fn converter(class: &str, url: &str, more: &str) -> String {
    let keys =
        format!("schema.registry.url={url} retries.wait.ms=20 retries.max.wait.ms=200 {more}");
    let keys = keys
        .split_whitespace()
        .map(|key| format!("value.converter.{key}\n"));
    format!("value.converter={class}\n{}", String::from_iter(keys))
}
