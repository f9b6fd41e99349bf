//! Workers beside secured brokers: forwarding, the embedded worker, and refused logins.

use std::net::SocketAddr;

use nix::sys::signal::Signal;
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::{Connection, Topic};
use ottla_tests::cluster::wait_for;
use ottla_tests::http::{self, Caller};
use ottla_tests::security::{Operation, Resource, Security, allowing, password};
use ottla_tests::within;
use serde_json::{Value, json};

use super::{Settings, TEST_SECONDS, borrowed, rest_settings, settings, status, until, user};
use crate::connect::worker::Worker;
use crate::security::audit::{CHANGES, LOGINS, REFUSALS, recorded, recorded_in};

pub fn jaas(user: &str, password: &str) -> String {
    format!(
        "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"{user}\" password=\"{password}\";"
    )
}

pub fn login_settings(security: &Security, password: &str) -> Settings {
    settings(&[
        ("security.protocol", "SASL_SSL"),
        ("sasl.mechanism", "PLAIN"),
        ("sasl.jaas.config", &jaas("alice", password)),
        ("ssl.truststore.type", "PEM"),
        ("ssl.truststore.location", &security.trust_store()),
    ])
}

/// A sink of an empty topic, which therefore sends nothing.
fn sink(topic: &str) -> Value {
    json!({"connector.class": "WebhookSink", "topics": topic, "http.url": format!("http://{}/", free_address()),
        "http.authorization.type": "none"})
}

async fn task_in(state: &str, caller: &Caller, rest: SocketAddr, name: &str) -> Value {
    let look = async || {
        let answer = until(
            200,
            caller,
            rest,
            &format!("GET /connectors/{name}/tasks/0/status"),
            "",
        )
        .await;
        let task: Value = serde_json::from_str(&answer.body).unwrap();
        if task["state"] == state {
            Ok(task)
        } else {
            Err(answer.body)
        }
    };
    wait_for(&format!("the task of {name} is {state}"), look).await
}

/// Waits until the connector's task has failed, and returns the cause.
pub async fn failure(caller: &Caller, rest: SocketAddr, name: &str) -> String {
    task_in("FAILED", caller, rest, name).await["trace"].to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secured_pair_forwards_and_reports_refusals() {
    within(TEST_SECONDS, "a secured pair of workers", async {
        let (broker, security) = Broker::start_secured(&[]).await;
        let prepare = |rest, password: &str| {
            let all = [
                rest_settings(&security, rest),
                login_settings(&security, password),
            ]
            .concat();
            let mut worker = Worker::distributed(broker.address, &borrowed(&all));
            worker.start();
            worker
        };
        let rests = [free_address(), free_address()];
        for (password, cause) in [
            (
                "a-wrong-password".to_owned(),
                "authentication as alice failed",
            ),
            (
                password("alice"),
                "not authorized to use or create topic 'connect-offset'",
            ),
        ] {
            let mut worker = prepare(rests[0], &password);
            assert_eq!(worker.wait(), 1);
            assert!(worker.log().contains(cause) && !worker.log().contains(&password));
        }

        // The least that the manual asks for.
        let mut admin = Connection::open(broker.address).await.unwrap();
        let groups = ["workers", "connect-allowed", "connect-no-topic"];
        let mut acls: Vec<_> = groups
            .map(|g| allowing("alice", Operation::Read, Resource::Group(g)))
            .into();
        for name in [
            "connect-config",
            "connect-offset",
            "connect-status",
            "events",
            "private",
        ] {
            let (partitions, configs) = (1, &[("cleanup.policy", "compact")]);
            admin
                .create_topic(Topic {
                    name,
                    partitions,
                    configs,
                })
                .await
                .unwrap();
            let operations = [Operation::Read, Operation::Write]
                .into_iter()
                .filter(|_| name != "private");
            acls.extend(
                operations.map(|operation| allowing("alice", operation, Resource::Topic(name))),
            );
        }
        admin.create_acls(&acls).await.unwrap();
        let (root, viewer) = (user(&security, "root"), user(&security, "viewer"));
        let leader = prepare(rests[0], &password("alice"));
        until(
            201,
            &root,
            rests[0],
            "PUT /connectors/allowed/config",
            &sink("events").to_string(),
        )
        .await;
        let _follower = prepare(rests[1], &password("alice"));

        let mut no_login = sink("events");
        no_login["consumer.override.sasl.jaas.config"] = json!(jaas("alice", "a-wrong-password"));
        let failing = [
            ("no-topic", sink("private"), "authoriz"),
            ("no-group", sink("events"), "authoriz"),
            ("no-login", no_login, "authentication"),
        ];
        for (name, config, _) in &failing {
            until(
                201,
                &root,
                rests[1],
                &format!("PUT /connectors/{name}/config"),
                &config.to_string(),
            )
            .await;
        }
        for (name, _, cause) in failing {
            let trace = failure(&viewer, rests[1], name).await;
            assert!(trace.to_lowercase().contains(cause), "{name}: {trace}");
        }
        task_in("RUNNING", &viewer, rests[1], "allowed").await;
        for rest in rests {
            until(
                204,
                &root,
                rest,
                "POST /connectors/allowed/tasks/0/restart",
                "",
            )
            .await;
        }
        until(403, &viewer, rests[1], "DELETE /connectors/allowed", "").await;
        let log = leader.log();
        let mut forwarded = log
            .lines()
            .filter(|line| line.contains("PUT /connectors/no-topic/config"));
        assert!(
            forwarded.any(|line| line.contains("User:root")) && !log.contains("a-wrong-password")
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secured_broker_opens_no_anonymous_rest_port_unasked() {
    within(TEST_SECONDS, "the connect role", async {
        let (security, rest) = (Security::generate(), free_address());
        let spool = format!("ottla.connect.spool.dir={}\n", security.path("spool").display());
        let configure = |text: String| security.write("worker.properties", text + &spool);
        let file = configure(format!("listeners=http://{rest}\n"));
        let roles = ("process.roles", "broker,controller,connect");
        let mut broker = Broker::prepare(&[roles, ("node.id", "1"), ("ottla.connect.config", &file)]);
        broker.secure(&security);
        let refusal = broker.refusal().await;
        assert!(refusal.contains("ottla.rest.allow.unauthenticated=true"), "{refusal}");

        configure(format!("listeners=https://{rest}\nottla.rest.username=root\nottla.rest.password=root-password\n"));
        broker.restart().await;
        let root = user(&security, "root");
        let mut config = sink("events");
        until(201, &root, rest, "PUT /connectors/hook/config", &config.to_string()).await;
        task_in("RUNNING", &root, rest, "hook").await;
        assert_eq!(status(&Caller::new(security.tls()), rest, "/connectors").await, Some(401));
        config["consumer.override.bootstrap.servers"] = json!(free_address().to_string());
        let refused = until(400, &root, rest, "PUT /connectors/hook/config", &config.to_string()).await;
        assert!(refused.body.contains("'Allowlist' policy"), "{refused:?}");
        let created = json!({"principal": "User:root", "resource": "PUT /connectors/hook/config", "outcome": "OK"});
        recorded(broker.address, CHANGES, created).await;
        broker.terminate().await;

        configure(format!("listeners=http://{rest}\nottla.rest.allow.unauthenticated=true\n"));
        broker.restart().await;
        let look = async || {
            let mut stream = tokio::net::TcpStream::connect(rest).await.map_err(|e| e.to_string())?;
            let request = b"GET /connectors HTTP/1.1\r\nconnection: close\r\n\r\n";
            tokio::io::AsyncWriteExt::write_all(&mut stream, request).await.map_err(|e| e.to_string())?;
            http::read(stream, false).await.map_err(|e| e.to_string())
        };
        assert_eq!(wait_for("the open REST API", look).await.body, r#"["hook"]"#);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_separate_worker_writes_its_events_to_a_topic() {
    const TOPIC: &str = "connect-audit";
    let (broker, security) = Broker::start_secured(&[]).await;
    let rest = free_address();
    let all = [
        rest_settings(&security, rest),
        login_settings(&security, &password("alice")),
        settings(&[("ottla.rest.audit.topic", TOPIC)]),
    ]
    .concat();
    let mut worker = Worker::prepare(broker.address, &borrowed(&all), &[]);
    worker.start();
    let request = "DELETE /connectors/absent";
    until(404, &user(&security, "root"), rest, request, "").await;

    // The events wait until the worker may write them.
    let look = async || {
        let log = worker.log();
        let has_failed = log.contains("failed to write security audit events");
        has_failed.then_some(()).ok_or(log)
    };
    wait_for("a refused delivery", look).await;
    let acls = [Operation::Create, Operation::Write]
        .map(|operation| allowing("alice", operation, Resource::Topic(TOPIC)));
    let mut admin = Connection::open(broker.address).await.unwrap();
    admin.create_acls(&acls).await.unwrap();
    for _ in 0..3 {
        until(403, &user(&security, "viewer"), rest, request, "").await;
    }
    until(401, &user(&security, "eve"), rest, request, "").await;
    for (partition, fields) in [
        (
            CHANGES,
            json!({"principal": "User:root", "resource": request, "outcome": "HTTP_404"}),
        ),
        (
            LOGINS,
            json!({"principal": "User:root", "worker": rest.to_string()}),
        ),
        (REFUSALS, json!({"event": "login_failed", "user": "eve"})),
    ] {
        recorded_in(broker.address, TOPIC, partition, fields).await;
    }

    // A stopping worker writes the repeats that it has counted.
    worker.signal(Signal::SIGTERM);
    assert_eq!(worker.wait(), 0);
    let repeats = json!({"event": "denied", "principal": "User:viewer", "count": 2});
    recorded_in(broker.address, TOPIC, REFUSALS, repeats).await;
}
