//! The database sink against PostgreSQL.

mod blame;
mod debezium;
mod files;
mod once;
mod owner;
mod redshift;
mod relay;
mod released;
mod replay;
mod rows;
mod secure;
mod speed;
mod statements;
mod values;

use std::time::{Duration, Instant};

use ottla_tests::broker::Broker;
use ottla_tests::client::Connection;
use serde_json::{Value, json};

use super::postgres::{PASSWORD, Postgres, USER};
use super::rest::call;
use super::search::{NOON_MS, produce, topic};
use super::sinks::records;
use super::worker::Worker;

const WAIT: Duration = Duration::from_secs(90);
const UPSERT: &str = "insert.mode=upsert\npk.mode=record_key\npk.fields=id\ndelete.enabled=true\n";
const WITH_SCHEMAS: &str = "value.converter=JsonConverter\nvalue.converter.schemas.enable=true\n";

/// It reads the topic of its name. Later lines of `more` override the defaults.
fn connector(name: &str, url: &str, more: &str) -> String {
    format!(
        "name={name}\nconnector.class=io.confluent.connect.jdbc.JdbcSinkConnector\ntopics={name}\n\
         connection.url={url}\nconnection.user={USER}\nconnection.password={PASSWORD}\nretry.backoff.ms=50\n{more}"
    )
}

fn dead_letters(name: &str) -> String {
    format!(
        "errors.tolerance=all\nerrors.deadletterqueue.topic.name=dead-{name}\n\
         errors.deadletterqueue.topic.replication.factor=1\nerrors.deadletterqueue.context.headers.enable=true\n"
    )
}

async fn servers() -> (Broker, Postgres) {
    // Dead letters have the time of their records, which are old.
    let settings = [
        ("log.retention.ms", "-1"),
        ("group.initial.rebalance.delay.ms", "0"),
    ];
    (Broker::start_with(&settings).await, Postgres::start())
}

fn started(broker: &Broker, connectors: &[String]) -> Worker {
    let mut worker = Worker::prepare(
        broker.address,
        &[("ottla.connect.restart.delay.ms", "0")],
        connectors,
    );
    worker.environment = vec![("AWS_EC2_METADATA_DISABLED".into(), "true".into())];
    worker.start();
    worker
}

/// Creates a topic with these keys and values. An empty one is null.
async fn fill(broker: &Broker, name: &str, records: &[(impl AsRef<str>, impl AsRef<str>)]) {
    let records = records.iter().map(|(key, value)| {
        let [key, value] =
            [key.as_ref(), value.as_ref()].map(|text| Some(text).filter(|text| !text.is_empty()));
        (key, value, NOON_MS)
    });
    topic(broker.address, name, &records.collect::<Vec<_>>()).await;
}

/// Adds these keys and values to a topic.
async fn send(broker: &Broker, name: &str, records: &[(impl AsRef<str>, impl AsRef<str>)]) {
    let records = records
        .iter()
        .map(|(key, value)| (Some(key.as_ref()), Some(value.as_ref()), NOON_MS));
    let mut connection = Connection::open(broker.address).await.unwrap();
    produce(&mut connection, name, &Vec::from_iter(records)).await;
}

/// The keys of a connector's dead letters, sorted, with spaces between them.
async fn letter_keys(broker: &Broker, name: &str) -> String {
    let letters = records(broker.address, &format!("dead-{name}"), 0).await;
    let mut keys = Vec::from_iter(
        letters
            .iter()
            .flat_map(|letter| letter.key.as_deref())
            .map(String::from_utf8_lossy),
    );
    keys.sort();
    keys.join(" ")
}

/// A connector's retries in a worker's metrics.
fn retries(metrics: &str, name: &str) -> u64 {
    let label = format!("\"{name}\"");
    let lines = metrics
        .lines()
        .filter(|line| line.contains("total_retries{") && line.contains(&label));
    lines
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum()
}

/// A record for JsonConverter with schemas. Each field is its schema, with its name in `field`, and its value.
fn with_schema(fields: &[(Value, Value)]) -> String {
    let schemas: Vec<_> = fields.iter().map(|(schema, _)| schema).collect();
    let name = |schema: &Value| schema["field"].as_str().expect("a name").to_owned();
    let payload: serde_json::Map<_, _> = fields
        .iter()
        .map(|(schema, value)| (name(schema), value.clone()))
        .collect();
    json!({"schema": {"type": "struct", "fields": schemas}, "payload": payload}).to_string()
}

fn optional(name: &str, kind: &str) -> Value {
    json!({"field": name, "type": kind, "optional": true})
}

fn get(worker: &Worker, name: &str, what: &str) -> Value {
    call(
        worker,
        "GET",
        &format!("/connectors/{name}/{what}"),
        &Value::Null,
    )
    .1
}

/// Waits until the connector's status has this text, and returns the status.
fn status_with(worker: &Worker, name: &str, text: &str) -> String {
    let began = Instant::now();
    loop {
        let status = get(worker, name, "status").to_string();
        if status.contains(text) {
            return status;
        }
        assert!(began.elapsed() < WAIT, "no {text} in {status}");
        std::thread::sleep(Duration::from_millis(100));
    }
}
