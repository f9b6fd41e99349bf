//! What the workers of a release stored: Connect's topics, an audit chain, and the committed plan of an object that
//! was never uploaded. See ../../fixtures/README.md.

use std::collections::BTreeMap;

use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{GroupId, OffsetFetchRequest};
use ottla_tests::batch::{Batch, Record};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, OFFSET_FETCH, Topic, text};
use ottla_tests::cluster::wait_for;
use ottla_tests::within;
use serde_json::{Value, json};

use super::audit::{verify, wait_for_manifests};
use super::seaweed::{ACCESS_KEY, Seaweed, http};
use super::worker::Worker;
use crate::upgrade::fixture::{self, Fixture};

const TOPIC: &str = "ledger";
const PREFIX: &str = "archive";
const KEY: &str = "an audit key of more than 32 bytes, for tests";
/// Offsets before this one are uploaded and in manifests.
const UPLOADED: i64 = 10;
/// The planned object ends before this offset.
const PLANNED: i64 = 13;

/// The stored configuration takes the server's address from the environment.
fn start_worker(broker: &Broker, seaweed: &Seaweed) -> Worker {
    let mut worker = Worker::distributed(broker.address, &[]);
    worker.environment = vec![
        ("TEST_S3_URL".to_owned(), seaweed.endpoint()),
        ("TEST_BUCKET".to_owned(), seaweed.bucket.clone()),
    ];
    worker.start();
    worker
}

async fn produce(connection: &mut Connection, offsets: std::ops::Range<i64>) {
    let record = |n| Record::of(json!({"n": n}).to_string(), 1_000 + n);
    let batch = Batch::plain(offsets.clone().map(record).collect());
    let response = connection
        .produce(TOPIC, 0, batch.encode())
        .await
        .expect("a response");
    assert_eq!(
        (response.error_code, response.base_offset),
        (0, offsets.start)
    );
}

/// The metadata of the connector's committed offset.
async fn plan(broker: &Broker) -> String {
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(text("connect-archive")))
        .with_topics(None);
    let request = OffsetFetchRequest::default().with_groups(vec![group]);
    let mut connection = Connection::open(broker.address)
        .await
        .expect("a connection");
    let response = connection
        .call(OFFSET_FETCH, &request)
        .await
        .expect("a response");
    let committed = &response.groups[0].topics[0].partitions[0];
    format!(
        "{} {}",
        committed.committed_offset,
        &**committed.metadata.as_ref().expect("a plan")
    )
}

fn objects(seaweed: &Seaweed) -> BTreeMap<String, String> {
    let read = |key: String| {
        let body = String::from_utf8(seaweed.read(&key)).expect("text");
        (key, body)
    };
    seaweed.list().into_iter().map(read).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_is_completed_and_the_audit_chain_continues() {
    for fixture in Fixture::all("connect") {
        let mut seaweed = Seaweed::start();
        // From 6d19166e on, a plan is valid only for its bucket. Writing the first object creates it.
        if let Some(bucket) = fixture.expected["bucket"].as_str() {
            seaweed.bucket = bucket.to_owned();
        }
        within(240, "a released connector", async {
            let stored: BTreeMap<String, String> =
                serde_json::from_value(fixture.expected["objects"].clone()).expect("objects");
            for (key, body) in &stored {
                seaweed.overwrite(key, body.as_bytes());
            }
            let mut broker = Broker::prepare(&[]);
            fixture.restore(1, &mut broker);
            broker.restart().await;
            let mut connection = Connection::open(broker.address)
                .await
                .expect("a connection");
            // A worker that ignored the plan would add the first of these to the planned object.
            let end = PLANNED + 6;
            produce(&mut connection, PLANNED..end).await;

            let mut worker = start_worker(&broker, &seaweed);
            wait_for_manifests(&seaweed, PREFIX, TOPIC, 0, end).await;
            assert_eq!(worker.stop(), 0, "{}", worker.log());

            let now = objects(&seaweed);
            assert!(stored.iter().all(|(key, body)| now.get(key) == Some(body)));
            let planned =
                &now[&format!("{PREFIX}/{TOPIC}/partition=0/{TOPIC}+0+{UPLOADED:010}.json")];
            assert_eq!(planned, "{\"n\":10}\n{\"n\":11}\n{\"n\":12}\n");
            let key = tempfile::NamedTempFile::new().expect("a file");
            std::fs::write(&key, KEY).expect("a file");
            let argument = format!("1={}", key.path().display());
            let verified = verify(&seaweed.target(PREFIX), &seaweed, &["--key", &argument]);
            let row = verified.row(TOPIC, 0);
            let expected = (0, (0, end - 1), end as u64);
            assert_eq!(
                (verified.code, row.offsets, row.written),
                expected,
                "{verified}"
            );
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the fixtures of a release: see tests/fixtures/README.md"]
async fn write_fixtures() {
    let mut broker = Broker::start_with(&[]).await;
    let mut seaweed = Seaweed::start_private();
    let mut connection = Connection::open(broker.address)
        .await
        .expect("a connection");
    let topic = Topic {
        name: TOPIC,
        partitions: 1,
        configs: &[("retention.ms", "-1")],
    };
    connection.create_topic(topic).await.expect("a topic");
    produce(&mut connection, 0..UPLOADED).await;

    let mut worker = start_worker(&broker, &seaweed);
    let config: Value = json!({
        "connector.class": "io.confluent.connect.s3.S3SinkConnector", "topics": TOPIC, "tasks.max": "1",
        "s3.bucket.name": "${env:TEST_BUCKET}", "s3.region": "us-east-1", "store.url": "${env:TEST_S3_URL}",
        "aws.access.key.id": ACCESS_KEY, "aws.secret.access.key": "${env:TEST_SECRET_KEY}",
        "format.class": "io.confluent.connect.s3.format.json.JsonFormat", "topics.dir": PREFIX,
        "flush.size": "4", "ottla.rotate.idle.ms": "300", "ottla.audit.enable": "true", "ottla.audit.key": KEY});
    let body = config.to_string();
    wait_for("the connector", async || {
        match http(
            worker.rest,
            "PUT",
            "/connectors/archive/config",
            body.as_bytes(),
        ) {
            Some((200 | 201, _)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    wait_for_manifests(&seaweed, PREFIX, TOPIC, 0, UPLOADED).await;
    let plan_other_than = async |other: &str| {
        wait_for("a plan", async || match plan(&broker).await {
            plan if plan.starts_with(&format!("{UPLOADED} ")) && plan != other => Ok(plan),
            plan => Err(plan),
        })
        .await
    };
    let idle = plan_other_than("").await;
    let stored = objects(&seaweed);

    seaweed.kill9();
    produce(&mut connection, UPLOADED..PLANNED).await;
    let pending = plan_other_than(&idle).await;
    worker.kill9();
    broker.kill9();
    let expected = json!({"bucket": seaweed.bucket, "objects": stored, "plan": pending});
    fixture::save("connect", &[broker.data()], expected);
}
