//! The HTTP source, with real workers and brokers.

mod aws;
mod durability;
mod lines;
mod logins;
mod sdks;
mod shutdown;
mod workers;

use std::io::{self, Write};
use std::net::SocketAddr;

use flate2::Compression;
use flate2::write::GzEncoder;
use ottla_tests::batch::read_all;
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::{Connection, FetchAsk};
use ottla_tests::cluster::wait_for;
use ottla_tests::http::{self, Answer};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::connect::worker::Worker;

const TOKEN: &str = "a-token-for-tests";
const BEARER: (&str, &str) = ("authorization", "Bearer a-token-for-tests");

/// One request on a connection of its own.
async fn call(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<Answer> {
    let mut head = format!("{method} {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n");
    for (name, value) in headers {
        head += &format!("{name}: {value}\r\n");
    }
    head += &format!("content-length: {}\r\n\r\n", body.len());
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(&[head.as_bytes(), body].concat()).await?;
    http::read(stream, false).await
}

async fn post(
    address: SocketAddr,
    name: &str,
    headers: &[(&str, &str)],
    body: impl AsRef<[u8]>,
) -> (u16, Value) {
    let path = format!("/ingest/{name}");
    let answer = call(address, "POST", &path, headers, body.as_ref()).await;
    let answer = answer.expect("an answer");
    (
        answer.status,
        serde_json::from_str(&answer.body).expect("JSON"),
    )
}

/// A request to the REST API, repeated until the worker listens and its group has a leader.
async fn rest(address: SocketAddr, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    wait_for(path, async || {
        let json = [("content-type", "application/json")];
        match call(address, method, path, &json, body.as_bytes()).await {
            Ok(answer) if answer.status != 409 => Ok((
                answer.status,
                serde_json::from_str(&answer.body).unwrap_or_default(),
            )),
            other => Err(format!("{other:?}")),
        }
    })
    .await
}

/// A source that writes to the topic of its own name.
fn source(name: &str, mut keys: Value) -> Value {
    keys["connector.class"] = json!("io.ottla.connect.HttpSourceConnector");
    keys["kafka.topic"] = json!(name);
    keys
}

/// Creates or changes a source, and waits until its task runs.
async fn put(api: SocketAddr, name: &str, keys: Value) {
    let (status, answer) = rest(
        api,
        "PUT",
        &format!("/connectors/{name}/config"),
        &source(name, keys),
    )
    .await;
    assert!(status == 200 || status == 201, "{status} {answer}");
    wait_for("the task runs", async || {
        let (_, status) = rest(
            api,
            "GET",
            &format!("/connectors/{name}/status"),
            &Value::Null,
        )
        .await;
        let runs = status["tasks"][0]["state"] == "RUNNING";
        runs.then_some(()).ok_or(status.to_string())
    })
    .await;
}

/// A standalone worker, and the address of its HTTP sources.
fn standalone(broker: SocketAddr, more: &[(&str, &str)]) -> (Worker, SocketAddr) {
    let address = free_address();
    let url = format!("http://{address}");
    let keys = [&[("ottla.ingest.listeners", url.as_str())], more].concat();
    let mut worker = Worker::prepare(broker, &keys, &[]);
    worker.start();
    (worker, address)
}

/// The keys and values of a partition, as text.
async fn partition(
    broker: SocketAddr,
    topic: &str,
    partition: i32,
) -> Vec<(Option<String>, String)> {
    wait_for("a partition is read", async || {
        let mut connection = Connection::open(broker).await.map_err(|e| e.to_string())?;
        let leader = connection
            .leader(topic, partition)
            .await
            .map_err(|e| e.to_string())?;
        let mut connection = Connection::open(leader).await.map_err(|e| e.to_string())?;
        let mut records = Vec::new();
        loop {
            let data = connection
                .fetch(FetchAsk::of(topic, partition, records.len() as i64))
                .await;
            let data = data.map_err(|e| e.to_string())?;
            if data.error_code != 0 {
                return Err(format!("error {}", data.error_code));
            }
            let text = |bytes: bytes::Bytes| String::from_utf8_lossy(&bytes).into_owned();
            let batches = read_all(data.records.unwrap_or_default()).expect("batches");
            for (_, record) in batches.into_iter().flat_map(|batch| batch.records) {
                records.push((record.key.map(text), text(record.value.expect("a value"))));
            }
            if records.len() as i64 >= data.high_watermark {
                return Ok(records);
            }
        }
    })
    .await
}

/// The values of a topic with one partition.
async fn values(broker: &Broker, topic: &str) -> Vec<String> {
    let records = partition(broker.address, topic, 0).await;
    records.into_iter().map(|(_, value)| value).collect()
}

fn gzip(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes.as_ref()).expect("memory");
    encoder.finish().expect("memory")
}

#[track_caller]
fn assert_refused((status, body): (u16, Value), expected: u16, words: &str) {
    let message = body["message"].as_str().or(body["errorMessage"].as_str());
    let has_words = message.is_some_and(|message| message.contains(words));
    assert!(
        status == expected && has_words,
        "not {expected} {words:?}: {status} {body}"
    );
}
