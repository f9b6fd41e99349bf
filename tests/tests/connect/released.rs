//! What the workers of a release stored: Connect's topics, audit chains, and the committed plan of an object that
//! was never uploaded. See ../../fixtures/README.md.

use std::collections::BTreeMap;
use std::process::Command;

use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{GroupId, OffsetFetchRequest};
use ottla_tests::batch::{Batch, Record};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, OFFSET_FETCH, text};
use ottla_tests::cluster::wait_for;
use ottla_tests::within;
use serde_json::{Value, json};

use super::audit::{Verified, verify, wait_for_manifests};
use super::recovery;
use super::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed, http};
use super::worker::Worker;
use crate::upgrade::data_directories;
use crate::upgrade::fixture::{self, Fixture, LEVEL_TWO};
use crate::upgrade::level_one::create_topic;

const TOPIC: &str = "ledger";
const PREFIX: &str = "archive";
const KEY: &str = "an audit key of more than 32 bytes, for tests";
/// Offsets before this one are uploaded and in manifests.
const UPLOADED: i64 = 10;
/// The planned object ends before this offset.
const PLANNED: i64 = 13;
/// In this archive the broker was restored from a backup, so the chain has a manifest of version 2.
const REWOUND: &str = "connect-rewound";
/// The backup ends before this offset.
const BACKED_UP: i64 = 4;
/// The records that were produced after the restore end before this offset.
const REWOUND_END: i64 = 8;
/// Tells those records from the lost ones at the same offsets.
const RECOVERED: i64 = 100;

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

/// Each record's number is its offset plus `added`.
async fn produce(broker: &Broker, offsets: std::ops::Range<i64>, added: i64) {
    let record = |n: i64| Record::of(json!({"n": n + added}).to_string(), 1_000 + n);
    let batch = Batch::plain(offsets.clone().map(record).collect());
    let outcome = data_directories::produce(&broker.address.into(), TOPIC, 0, batch).await;
    assert_eq!(outcome, (0, offsets.start));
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

/// Sends a request through the S3 API, because the filer does not store an object's metadata. Returns curl's output.
fn signed_request(seaweed: &Seaweed, key: &str, arguments: &[String]) -> String {
    let key = key.replace('+', "%2B").replace('=', "%3D");
    let output = Command::new("curl")
        .args(["--no-progress-meter", "--fail", "--noproxy", "*"])
        .args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user"])
        .arg(format!("{ACCESS_KEY}:{SECRET_KEY}"))
        .args(["--header", "x-amz-content-sha256:UNSIGNED-PAYLOAD"])
        .args(arguments)
        .arg(format!("{}/{}/{key}", seaweed.endpoint(), seaweed.bucket))
        .output()
        .expect("curl runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// The metadata headers of each object. They tell the sink which objects precede a recovery.
fn metadata(seaweed: &Seaweed) -> BTreeMap<String, Vec<String>> {
    let mut all = BTreeMap::new();
    for key in seaweed.list() {
        let head = signed_request(seaweed, &key, &["--head".to_owned()]);
        let headers = head.lines().filter(|line| line.starts_with("X-Amz-Meta-"));
        all.insert(key, Vec::from_iter(headers.map(str::to_owned)));
    }
    all
}

/// Starts an S3 server with the release's objects, and its broker.
async fn restore(fixture: &Fixture) -> (Seaweed, Broker) {
    let mut seaweed = Seaweed::start();
    // From 6d19166e on, a plan is valid only for its bucket. Writing the first object creates it.
    if let Some(bucket) = fixture.expected["bucket"].as_str() {
        seaweed.bucket = bucket.to_owned();
    }
    let stored = stored_objects(fixture);
    for (key, body) in &stored {
        seaweed.overwrite(key, body.as_bytes());
        if let Some(headers) = fixture.expected["metadata"][key.as_str()].as_array() {
            let put = ["--request", "PUT", "--data-raw", body.as_str()];
            let mut arguments = put.map(str::to_owned).to_vec();
            for header in headers.iter().filter_map(Value::as_str) {
                arguments.extend(["--header", header].map(str::to_owned));
            }
            signed_request(&seaweed, key, &arguments);
        }
    }
    // An earlier pass over the same archive has added these.
    for key in seaweed.list() {
        if !stored.contains_key(&key) {
            seaweed.delete(&key);
        }
    }
    let mut broker = Broker::prepare(&[]);
    fixture.restore(1, &mut broker);
    fixture.start(&mut broker).await;
    (seaweed, broker)
}

fn stored_objects(fixture: &Fixture) -> BTreeMap<String, String> {
    serde_json::from_value(fixture.expected["objects"].clone()).expect("objects")
}

/// Runs the connector up to `end`. The release's objects stay as they are, and the chain has valid signatures.
async fn continue_chain(
    fixture: &Fixture,
    broker: &Broker,
    seaweed: &Seaweed,
    end: i64,
) -> Verified {
    let mut worker = start_worker(broker, seaweed);
    wait_for_manifests(seaweed, PREFIX, TOPIC, 0, end).await;
    assert_eq!(worker.stop(), 0, "{}", worker.log());

    let (stored, now) = (stored_objects(fixture), objects(seaweed));
    assert!(stored.iter().all(|(key, body)| now.get(key) == Some(body)));
    let key = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&key, KEY).expect("a file");
    let argument = format!("1={}", key.path().display());
    let verified = verify(&seaweed.target(PREFIX), seaweed, &["--key", &argument]);
    let found = (verified.code, verified.row(TOPIC, 0).offsets);
    assert_eq!(found, (0, (0, end - 1)), "{verified}");
    verified
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_is_completed_and_the_audit_chain_continues() {
    for fixture in Fixture::at_both_levels("ca1dd58", "connect") {
        within(240, "a released connector", async {
            let (seaweed, broker) = restore(&fixture).await;
            // A worker that ignored the plan would add the first of these to the planned object.
            let end = PLANNED + 6;
            produce(&broker, PLANNED..end, 0).await;
            let verified = continue_chain(&fixture, &broker, &seaweed, end).await;
            assert_eq!(verified.row(TOPIC, 0).written, end as u64, "{verified}");
            let planned = format!("{PREFIX}/{TOPIC}/partition=0/{TOPIC}+0+{UPLOADED:010}.json");
            assert_eq!(
                seaweed.read(&planned),
                b"{\"n\":10}\n{\"n\":11}\n{\"n\":12}\n"
            );
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chain_that_went_back_continues() {
    for fixture in Fixture::at_both_levels(LEVEL_TWO, REWOUND) {
        within(240, REWOUND, async {
            let (seaweed, broker) = restore(&fixture).await;
            let end = REWOUND_END + 5;
            produce(&broker, REWOUND_END..end, RECOVERED).await;
            let verified = continue_chain(&fixture, &broker, &seaweed, end).await;
            let rewind = format!("goes back to offset {BACKED_UP}");
            assert_eq!(verified.text.matches(&rewind).count(), 1, "{verified}");

            let mut found = Vec::new();
            for (key, body) in objects(&seaweed) {
                if key.starts_with(&format!("{PREFIX}/{TOPIC}/")) {
                    let number = |line: &str| line.parse::<Value>().ok()?["n"].as_i64();
                    found.extend(body.lines().filter_map(number));
                }
            }
            found.sort_unstable();
            let expected = (0..UPLOADED).chain(RECOVERED + BACKED_UP..RECOVERED + end);
            assert_eq!(found, Vec::from_iter(expected));
        })
        .await;
    }
}

/// Starts a broker with an empty topic, and a worker with the connector.
async fn start_connector(seaweed: &Seaweed) -> (Broker, Worker) {
    let broker = Broker::start_with(&[]).await;
    create_topic(&broker.address.into(), TOPIC).await;
    let worker = start_worker(&broker, seaweed);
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
    (broker, worker)
}

async fn write_plan() {
    let mut seaweed = Seaweed::start_private();
    let (mut broker, mut worker) = start_connector(&seaweed).await;
    produce(&broker, 0..UPLOADED, 0).await;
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
    produce(&broker, UPLOADED..PLANNED, 0).await;
    let pending = plan_other_than(&idle).await;
    worker.kill9();
    broker.kill9();
    let expected = json!({"bucket": seaweed.bucket, "objects": stored, "plan": pending});
    fixture::save("connect", &[broker.data()], expected);
}

async fn write_rewind() {
    let seaweed = Seaweed::start();
    let (mut broker, mut worker) = start_connector(&seaweed).await;
    produce(&broker, 0..BACKED_UP, 0).await;
    wait_for_manifests(&seaweed, PREFIX, TOPIC, 0, BACKED_UP).await;
    assert_eq!(worker.stop(), 0);
    recovery::back_up(&broker);
    worker.start();
    produce(&broker, BACKED_UP..UPLOADED, 0).await;
    wait_for_manifests(&seaweed, PREFIX, TOPIC, 0, UPLOADED).await;
    assert_eq!(worker.stop(), 0);

    recovery::restore(&mut broker).await;
    produce(&broker, BACKED_UP..REWOUND_END, RECOVERED).await;
    worker.start();
    wait_for_manifests(&seaweed, PREFIX, TOPIC, 0, REWOUND_END).await;
    assert_eq!(worker.stop(), 0);
    broker.kill9();
    let stored = objects(&seaweed);
    assert!(stored.keys().any(|key| key.contains("/_rewinds/")));
    let expected =
        json!({"bucket": seaweed.bucket, "objects": stored, "metadata": metadata(&seaweed)});
    fixture::save(REWOUND, &[broker.data()], expected);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the fixtures of a release: see tests/fixtures/README.md"]
async fn write_fixtures() {
    write_plan().await;
    write_rewind().await;
}
