//! Secrets of connectors in the answers of a secured REST API.

use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::{Connection, Topic};
use ottla_tests::security::Security;
use ottla_tests::within;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::{TEST_SECONDS, borrowed, rest_settings, until, user};
use crate::connect::worker::Worker;

const TOKEN: &str = "the-webhooks-token";
const URL_KEY: &str = "T0123456789abcdefghij";
const PUT: &str = "PUT /connectors/hook/config";
const PATCH: &str = "PATCH /connectors/hook/config";

/// Takes one request and refuses it with an answer that quotes it. Returns its head.
async fn refuse_one(receiver: &TcpListener) -> String {
    let mut stream = BufReader::new(receiver.accept().await.unwrap().0);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(stream.read_line(&mut head).await.unwrap() > 0);
    }
    let answer = format!(
        "HTTP/1.1 400 Bad\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{head}",
        head.len()
    );
    stream.write_all(answer.as_bytes()).await.unwrap();
    let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    head
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_masked_kept_and_not_redirected() {
    within(TEST_SECONDS, "masked secrets", async {
        let (broker, security, rest) = (Broker::start().await, Security::generate(), free_address());
        let mut connection = Connection::open(broker.address).await.unwrap();
        let (name, partitions, configs) = ("events", 1, &[]);
        connection.create_topic(Topic { name, partitions, configs }).await.unwrap();
        let mut worker = Worker::prepare(broker.address, &borrowed(&rest_settings(&security, rest)), &[]);
        worker.start();
        let (root, viewer) = (user(&security, "root"), user(&security, "viewer"));
        let receiver = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = json!({"connector.class": "WebhookSink", "topics": name, "max.retries": "0", "errors.log.include.messages": "true",
            "http.url": format!("http://{}/{URL_KEY}", receiver.local_addr().unwrap()),
            "http.authorization.type": "static", "http.headers.authorization": format!("Bearer {TOKEN}")});
        let mut answers = vec![until(201, &root, rest, PUT, &config.to_string()).await];

        let shown = until(200, &viewer, rest, "GET /connectors/hook/config", "").await;
        let mut shown: Value = serde_json::from_str(&shown.body).unwrap();
        assert_eq!([&shown["http.url"], &shown["http.headers.authorization"]], ["[hidden]"; 2]);
        shown["http.timeout"] = json!("20");
        answers.push(until(200, &root, rest, PUT, &shown.to_string()).await);
        answers.push(until(200, &root, rest, PATCH, r#"{"http.timeout": "21"}"#).await);
        let validate = "PUT /connector-plugins/WebhookSink/config/validate";
        shown["name"] = json!("hook");
        answers.push(until(200, &root, rest, validate, &shown.to_string()).await);
        let copy = json!({"name": "copy", "config": {"connector.class": "WebhookSink", "http.url": "[hidden]"}});
        answers.push(until(400, &root, rest, "POST /connectors", &copy.to_string()).await);
        let elsewhere = json!(format!("http://{}/", free_address()));
        shown["http.url"] = elsewhere.clone();
        for (request, body) in [(PUT, shown), (PATCH, json!({"http.url": elsewhere}))] {
            let refused = until(400, &root, rest, request, &body.to_string()).await;
            assert!(refused.body.contains("real values of http.headers.authorization"), "{refused:?}");
        }

        let batch = Batch::plain(vec![Record::of("{}", now_ms())]).encode();
        connection.produce(name, 0, batch).await.unwrap();
        let head = refuse_one(&receiver).await;
        assert!(head.contains(TOKEN) && head.contains(URL_KEY), "{head}");
        let trace = super::workers::failure(&viewer, rest, "hook").await;
        assert!(trace.contains("400"), "{trace}");
        for path in ["?expand=info&expand=status", "/hook", "/hook/tasks", "/hook/tasks/0/status"] {
            answers.push(until(200, &viewer, rest, &format!("GET /connectors{path}"), "").await);
        }
        for text in answers.into_iter().map(|answer| answer.body).chain([worker.log()]) {
            assert!(!text.contains(TOKEN) && !text.contains(URL_KEY), "{text}");
        }
    })
    .await;
}
