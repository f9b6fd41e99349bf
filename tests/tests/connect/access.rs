//! A connector has the rights of its own login, and none on the workers' storage topics.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use ottla_tests::batch::now_ms;
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::Connection;
use ottla_tests::cluster::wait_for;
use ottla_tests::security::{Operation, Resource, Security, allowing, password};
use serde_json::{Value, json};

use super::scripted::serve;
use super::search::{produce, topic, wait_until};
use super::seaweed::http;
use super::worker::Worker;

const INTERNAL: &str = "is an internal topic of Connect workers";

/// Repeats the request until the response has this status and contains the text.
async fn expect(rest: SocketAddr, request: &str, body: &Value, status: u16, text: &str) -> String {
    let (method, path) = request.split_once(' ').unwrap();
    let body = body.as_object().map_or(String::new(), |_| body.to_string());
    wait_for(&format!("{request} {body} gives {text}"), async || {
        let (got, response) = http(rest, method, path, body.as_bytes()).unwrap_or_default();
        let response = String::from_utf8(response).unwrap();
        match got == status && response.contains(text) {
            true => Ok(response),
            false => Err(response),
        }
    })
    .await
}

async fn create(rest: SocketAddr, name: &str, config: &Value) {
    expect(
        rest,
        &format!("PUT /connectors/{name}/config"),
        config,
        201,
        "",
    )
    .await;
}

async fn shows(rest: SocketAddr, path: &str, text: &str) -> String {
    expect(
        rest,
        &format!("GET /connectors/{path}"),
        &Value::Null,
        200,
        text,
    )
    .await
}

fn with(config: &Value, key: &str, value: &str) -> Value {
    let mut config = config.clone();
    config[key] = json!(value);
    config
}

/// A sink without topics, and the values that it has delivered.
fn webhook() -> (Value, impl Fn() -> BTreeSet<String>) {
    let bodies = Arc::new(Mutex::new(BTreeSet::new()));
    let received = bodies.clone();
    let address = serve(move |request| {
        received.lock().unwrap().insert(request.body);
        Some((200, String::new()))
    });
    let config = json!({"connector.class": "WebhookSink", "http.url": format!("http://{address}/"),
        "http.authorization.type": "none", "key.converter": "StringConverter", "value.converter": "StringConverter"});
    (config, move || bodies.lock().unwrap().clone())
}

fn rule(input: &str, sql: &str) -> Value {
    json!({"connector.class": "io.ottla.connect.SqlConnector", "topics": input, "sql": sql})
}

fn source(topic: &str) -> Value {
    json!({"connector.class": "io.ottla.connect.HttpSourceConnector", "kafka.topic": topic, "http.auth.none": "true"})
}

fn jaas(user: &str, password: &str) -> String {
    format!("PlainLoginModule required username=\"{user}\" password=\"{password}\";")
}

#[tokio::test(flavor = "multi_thread")]
async fn connectors_use_their_own_login_instead_of_the_brokers() {
    let (security, rest, ingest) = (Security::generate(), free_address(), free_address());
    let secret = security.write("secret", format!("alice={}", password("alice")));
    let properties = format!(
        "listeners=http://{rest}\nottla.ingest.listeners=http://{ingest}\nottla.rest.allow.unauthenticated=true\n\
         connector.client.config.override.policy=Principal\nottla.connect.spool.dir={}\n\
         offset.storage.partitions=1\nstatus.storage.partitions=1\nconsumer.sasl.jaas.config={}\n\
         config.providers=file\nconfig.providers.file.class=FileConfigProvider\n\
         config.providers.file.param.allowed.paths={secret}\n",
        security.path("spool").display(),
        jaas("bob", &password("bob")),
    );
    let mut broker = Broker::prepare(&[
        ("process.roles", "broker,controller,connect"),
        ("node.id", "1"),
        (
            "ottla.connect.config",
            &security.write("worker.properties", properties),
        ),
    ]);
    broker.secure(&security);
    broker.restart().await;
    let mut admin = Connection::open(broker.address).await.unwrap();
    for user in ["alice", "bob"] {
        topic(broker.address, user, &[(None, Some(user), now_ms())]).await;
        let resources = [Resource::Topic(user), Resource::Group("*")];
        let acls = resources.map(|resource| allowing(user, Operation::Read, resource));
        admin.create_acls(&acls).await.unwrap();
    }
    let as_alice = |mut config: Value| {
        for role in ["consumer", "producer", "admin"] {
            let login = jaas("alice", &format!("${{file:{secret}:alice}}"));
            config[format!("{role}.override.sasl.jaas.config")] = json!(login);
        }
        config
    };

    for user in ["alice", "bob"] {
        let (sink, delivered) = webhook();
        let sink = with(&sink, "topics.regex", ".*");
        create(
            rest,
            user,
            &if user == "alice" {
                as_alice(sink)
            } else {
                sink
            },
        )
        .await;
        wait_until("a record", || !delivered().is_empty()).await;
        shows(rest, &format!("{user}/topics"), &format!(r#"["{user}"]"#)).await;
        assert_eq!(Vec::from_iter(delivered()), [user]);
    }
    for (name, cause, config) in [
        (
            "sink",
            "authorization failed",
            with(&webhook().0, "topics", "bob"),
        ),
        (
            "rule",
            "not authorized",
            rule("bob", "INSERT INTO alice SELECT * FROM t"),
        ),
        ("source", "lacks the ACL", source("bob")),
    ] {
        create(rest, name, &as_alice(config)).await;
        shows(rest, &format!("{name}/status"), cause).await;
    }
    // Nothing overrides this producer's login.
    create(rest, "inherits", &source("bob")).await;
    expect(ingest, "POST /ingest/inherits", &json!({}), 200, "").await;

    let acl = allowing("bob", Operation::Read, Resource::Topic("__security_audit"));
    admin.create_acls(&[acl]).await.unwrap();
    let (sink, delivered) = webhook();
    create(rest, "audit", &with(&sink, "topics", "__security_audit")).await;
    wait_until("an audit event", || !delivered().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_connector_uses_a_storage_topic() {
    let broker = Broker::start().await;
    for name in ["_schemas", "events", "connect-configs"] {
        topic(broker.address, name, &[(None, Some(name), now_ms())]).await;
    }
    let ingest = format!("http://{}", free_address());
    let mut worker = Worker::distributed(broker.address, &[("ottla.ingest.listeners", &ingest)]);
    worker.environment = vec![("TEST_TOPIC".into(), "connect-offset".into())];
    worker.start();
    let (sink, delivered) = webhook();
    create(
        worker.rest,
        "all",
        &with(&sink, "topics.regex", "_schemas|[a-z].*"),
    )
    .await;
    let topics = shows(worker.rest, "all/topics", "events").await;
    assert!(!topics.contains("connect-"), "{topics}");

    let archive = json!({"connector.class": "S3Sink", "topics": "events", "s3.bucket.name": "archive",
        "store.url": sink["http.url"], "aws.access.key.id": "id", "aws.secret.access.key": "secret",
        "format.class": "JsonFormat", "flush.size": "1", "ottla.audit.enable": "true"});
    let copy = rule("events", "INSERT INTO copies SELECT * FROM t");
    let join = rule(
        "events",
        "INSERT INTO copies SELECT t.id FROM t JOIN users AS u ON t.id = u.id",
    );
    let uses = |name: &str| {
        [
            with(&sink, "topics", &format!("events, {name}")),
            with(
                &with(&sink, "topics", "events"),
                "errors.deadletterqueue.topic.name",
                name,
            ),
            with(&archive, "ottla.audit.checkpoint.topic", name),
            with(&copy, "topics", name),
            with(&copy, "sql.late.topic", name),
            with(&copy, "sql.table.copies.topic", name),
            with(&join, "sql.table.users.topic", name),
            rule("events", &format!("INSERT INTO `{name}` SELECT * FROM t")),
            source(name),
        ]
    };
    let put = "PUT /connectors/refused/config";
    let names = [
        "connect-config",
        "connect-status",
        "connect-configs",
        "ottla-connect-config",
        "${env:TEST_TOPIC}",
    ];
    for config in names.into_iter().flat_map(uses) {
        expect(worker.rest, put, &config, 400, INTERNAL).await;
    }
    let pattern = with(&sink, "topics", "_schemas, ^[a-z]");
    create(worker.rest, "pattern", &pattern).await;
    let topics = shows(worker.rest, "pattern/topics", "events").await;
    assert!(!topics.contains("connect-"), "{topics}");

    // As a worker without these checks would have stored them.
    let stored = uses("connect-config");
    let mut connection = Connection::open(broker.address).await.unwrap();
    for (index, config) in stored.iter().enumerate() {
        let name = format!("stored{index}");
        let properties = json!({"properties": with(config, "name", &name)}).to_string();
        for (key, value) in [
            (format!("connector-{name}"), properties.as_str()),
            (format!("task-{name}-0"), &properties),
            (format!("commit-{name}"), r#"{"tasks":1}"#),
        ] {
            produce(
                &mut connection,
                "connect-config",
                &[(Some(&key), Some(value), now_ms())],
            )
            .await;
        }
    }
    for index in 0..stored.len() {
        shows(worker.rest, &format!("stored{index}/status"), INTERNAL).await;
    }
    wait_until("both records", || delivered().len() >= 2).await;
    assert_eq!(Vec::from_iter(delivered()), ["_schemas", "events"]);
}
