//! Transforms that take the topic from a record, and how a worker describes its plugins.

use std::collections::BTreeSet;

use ottla_tests::broker::Broker;
use ottla_tests::within;
use serde_json::{Value, json};

use super::audit::{TOPIC, verify, wait_for_manifests};
use super::rest::call;
use super::search::{self, DEAD, NOON_MS, topic, wait_until};
use super::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed};

const RECORDS: usize = 240;
/// The topic's own name is among them, because its files are named differently.
const VALID: [&str; 3] = ["refunds", "Orders.eu-1", TOPIC];
const INVALID: [&str; 3] = ["../outside", "_manifests", "refunds/partition=0"];

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_that_is_routed_by_content_is_exact_and_verifies_after_a_kill() {
    within(240, "routed archive", async {
        let (broker, seaweed) = (Broker::start().await, Seaweed::start());
        let kinds = [VALID, INVALID].concat();
        let value = |n: usize| json!({"n": n, "kind": kinds[n % kinds.len()]}).to_string();
        let values = Vec::from_iter((0..RECORDS).map(value));
        let records = Vec::from_iter(values.iter().map(|v| (None, Some(v.as_str()), NOON_MS)));
        topic(broker.address, TOPIC, &records).await;
        let connector = format!(
            "name=routed\nconnector.class=S3SinkConnector\ntopics={TOPIC}\ns3.bucket.name={}\ns3.region=us-east-1\n\
             store.url={}\naws.access.key.id={ACCESS_KEY}\naws.secret.access.key={SECRET_KEY}\n\
             format.class=JsonFormat\ntopics.dir=lake\nflush.size=12\nottla.rotate.idle.ms=300\n\
             ottla.audit.enable=true\n{DEAD}transforms=t\ntransforms.t.field=kind\n\
             transforms.t.type=io.confluent.connect.transforms.ExtractTopic$Value\n",
            seaweed.bucket,
            seaweed.endpoint()
        );
        let mut worker = search::start(&broker, &[connector]);
        wait_until("the first object", || !seaweed.list().is_empty()).await;
        worker.kill9();
        worker.start();
        wait_for_manifests(&seaweed, "lake", TOPIC, 0, RECORDS as i64).await;
        assert_eq!(worker.stop(), 0, "{}", worker.log());

        let mut found = Vec::new();
        for key in seaweed.list() {
            if key.starts_with("lake/_manifests/") && !key.contains("partition=") {
                continue;
            }
            let object = seaweed.read(&key);
            for record in serde_json::Deserializer::from_slice(&object).into_iter::<Value>() {
                let record = record.expect("JSON");
                let kind = record["kind"].as_str().unwrap_or_else(|| panic!("{key}"));
                assert!(key.starts_with(&format!("lake/{kind}/partition=0/{TOPIC}+0+")), "{key}");
                found.push(record["n"].as_u64().expect("a number") as usize);
            }
        }
        found.sort_unstable();
        let expected = (0..RECORDS).filter(|n| n % kinds.len() < VALID.len());
        assert_eq!(found, Vec::from_iter(expected));
        let verified = verify(&seaweed.target("lake"), &seaweed, &[]);
        assert_eq!(verified.code, 0, "{verified}");
        assert_eq!(verified.row(TOPIC, 0).written, found.len() as u64);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_plugin_lists_its_keys_and_unknown_ones_name_kafka_connect() {
    let broker = Broker::start().await;
    let worker = search::start(&broker, &[]);
    let get = |path: &str| {
        call(
            &worker,
            "GET",
            &format!("/connector-plugins{path}"),
            &Value::Null,
        )
    };
    let keys = |class: &str| {
        let (status, keys) = get(&format!("/{class}/config"));
        assert_eq!(status, 200, "{class}: {keys}");
        let keys = keys.as_array().expect("a list").iter();
        BTreeSet::from_iter(keys.map(|key| key["name"].as_str().expect("a name").to_owned()))
    };
    for plugin in get("?connectorsOnly=false").1.as_array().expect("a list") {
        keys(plugin["class"].as_str().expect("a class"));
    }
    for (class, has, lacks) in [
        (
            "org.apache.kafka.connect.transforms.Cast$Key",
            "spec",
            "type",
        ),
        ("RegexRouter", "replacement", "predicate"),
        ("HasHeaderKey", "name", "type"),
        (
            "io.aiven.kafka.connect.transforms.ExtractTopic$Value",
            "field.name",
            "field",
        ),
        ("JsonConverter", "schemas.enable", "converter.encoding"),
        ("StringConverter", "converter.encoding", "schemas.enable"),
        (
            "io.confluent.connect.avro.AvroConverter",
            "basic.auth.user.info",
            "schemas.enable",
        ),
    ] {
        let keys = keys(class);
        assert!(
            keys.contains(has) && !keys.contains(lacks),
            "{class}: {keys:?}"
        );
    }

    let source = "io.debezium.connector.postgresql.PostgresConnector";
    let validate = format!("/connector-plugins/{source}/config/validate");
    let config = json!({"connector.class": source});
    let sink = |more: Value| {
        let mut config = json!({"connector.class": "WebhookSink", "topics": "t", "http.url": "http://127.0.0.1:1/"});
        let more = more.as_object().expect("keys").clone();
        config.as_object_mut().expect("keys").extend(more);
        call(&worker, "PUT", "/connectors/c/config", &config)
    };
    for (status, answer) in [
        (404, get(&format!("/{source}/config"))),
        (400, call(&worker, "PUT", &validate, &config)),
        (400, call(&worker, "PUT", "/connectors/c/config", &config)),
        (
            400,
            sink(json!({"connector.class": "org.apache.iceberg.connect.IcebergSinkConnector"})),
        ),
        (
            400,
            sink(json!({"value.converter": "io.debezium.converters.CloudEventsConverter"})),
        ),
        (
            400,
            sink(
                json!({"transforms": "t", "transforms.t.type": "io.debezium.transforms.TimezoneConverter"}),
            ),
        ),
    ] {
        let message = answer.1["message"].as_str().unwrap_or_default();
        assert_eq!(answer.0, status, "{message}");
        assert!(message.contains("Apache Kafka Connect"), "{message}");
        assert!(
            message.contains("docs/pipelines/java-connectors.md"),
            "{message}"
        );
    }
}
