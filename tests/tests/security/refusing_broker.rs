//! A worker whose certificate only some brokers accept.

use std::net::TcpListener;

use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::{Connection, Topic};
use ottla_tests::cluster::wait_for;
use ottla_tests::security::{Authority, Security};
use serde_json::json;

use crate::connect::worker::Worker;

#[tokio::test(flavor = "multi_thread")]
async fn a_task_runs_although_a_broker_that_it_does_not_use_refuses_it() {
    let (security, controller) = (Security::generate(), free_address());
    let (accepting, refusing) = (free_address(), free_address());
    let voters = format!("1@{controller}");
    let [mut first, mut second] = [accepting, refusing].map(|tls| {
        let mut broker = Broker::prepare(&[
            ("controller.quorum.voters", &voters),
            ("controller.listener.names", "CONTROLLER"),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT",
            ),
            ("offsets.topic.replication.factor", "1"),
            ("offsets.topic.num.partitions", "1"),
        ]);
        broker.set_all(security.tls_settings(tls.ip()));
        broker.set("ssl.client.auth", "required");
        broker
    });
    let listeners = format!(
        "{},SSL://{accepting},CONTROLLER://{controller}",
        first.listener()
    );
    first.set_all([
        ("process.roles", "broker,controller"),
        ("node.id", "1"),
        ("listeners", &listeners),
    ]);
    first.restart().await;
    let mut admin = Connection::open(first.address).await.unwrap();
    let (name, partitions, configs) = ("events", 1, &[]);
    admin
        .create_topic(Topic {
            name,
            partitions,
            configs,
        })
        .await
        .unwrap();
    let batch = Batch::plain(vec![Record::of("1", now_ms())]);
    assert_eq!(
        admin
            .produce(name, 0, batch.encode())
            .await
            .unwrap()
            .error_code,
        0
    );
    admin.coordinator("connect-hook").await.unwrap();

    let listeners = format!("{},SSL://{refusing}", second.listener());
    second.set_all([
        ("process.roles", "broker"),
        ("node.id", "2"),
        ("listeners", &listeners),
    ]);
    second.set(
        "ssl.truststore.location",
        &security.write("other.pem", Authority::new("other").pem()),
    );
    second.restart().await;
    wait_for("both brokers are listed", async || {
        let mut connection = Connection::open(first.address).await.unwrap();
        let brokers = connection.metadata(name).await.unwrap().brokers;
        (brokers.len() == 2).then_some(()).ok_or_else(String::new)
    })
    .await;

    let endpoint = TcpListener::bind("127.0.0.1:0").unwrap();
    endpoint.set_nonblocking(true).unwrap();
    let sink = json!({"name": "hook", "connector.class": "WebhookSink", "topics": name,
        "http.url": format!("http://{}/", endpoint.local_addr().unwrap()), "http.authorization.type": "none"});
    let key_store = security.write(
        "worker.pem",
        security.authority.issue("CN=worker", &[]).pem(),
    );
    let keys = [
        ("security.protocol", "SSL"),
        ("ssl.keystore.location", &key_store),
        ("ssl.truststore.location", &security.trust_store()),
    ];
    let mut worker = Worker::prepare(accepting, &keys, &[sink.to_string()]);
    worker.start();
    let _request = wait_for("a delivery", async || {
        endpoint.accept().map_err(|_| worker.log())
    })
    .await;
    // The worker tries the other brokers in the background, so the delivery may come first.
    let refusal = format!("broker {refusing} refuses a login");
    let log = wait_for("the warning", async || match worker.log() {
        log if log.contains(&refusal) => Ok(log),
        log => Err(log),
    })
    .await;
    assert_eq!(log.matches(&refusal).count(), 1, "{log}");
    assert!(!log.contains("hook-0 failed"), "{log}");
}
