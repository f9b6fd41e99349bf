//! What a sink costs: megabytes by the second of processor time that the worker has used, so that a busy machine
//! gives the same figure; and its memory with very many objects open.

use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::broker::{Broker, binary};
use ottla_tests::client::{Connection, Topic};
use ottla_tests::security::ADMIN;
use ottla_tests::within;
use serde_json::json;

use super::lake::Node;
use super::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed};
use super::sinks::objects;
use super::worker::Worker;

const WAIT: Duration = Duration::from_secs(180);
/// Records of one produce request.
pub const BATCH: usize = 800;

pub const EVENT_BYTES: usize = 1000;

/// As events of applications are: some numbers, some words, one long text, and all of the same length.
pub fn event(number: usize) -> String {
    let word =
        |n: usize| ["checkout", "basket", "profile", "search", "payment"][(number / 7 + n) % 5];
    let text: String = (0..70)
        .map(|n| format!("{}-{:x} ", word(n), (number * 31 + n * 7919) % 65_521))
        .collect();
    let mut event = format!(
        r#"{{"id":"{number:012}","at":{},"user":"user-{}","country":"c{}","amount":{}.25,"ok":{},"path":"/{}/{}","text":"{text}"#,
        1_772_366_400_000 + number,
        number % 5000,
        number % 200,
        number % 997,
        !number.is_multiple_of(3),
        word(1),
        word(2),
    );
    event.truncate(EVENT_BYTES - 2);
    event + "\"}"
}

pub const SCHEMA: &str = r#"{"type":"object","required":["id"],"properties":{"id":{"type":"string"},"at":{"type":"integer"},"user":{"type":"string"},"country":{"type":"string"},"amount":{"type":"number"},"ok":{"type":"boolean"},"path":{"type":"string"},"text":{"type":"string"}}}"#;

/// A connection that has made the topic.
pub async fn events(broker: &Broker) -> Connection {
    let mut connection = Connection::open(broker.address)
        .await
        .expect("a connection");
    let topic = Topic {
        name: "events",
        partitions: 1,
        configs: &[],
    };
    connection.create_topic(topic).await.expect("a topic");
    connection
}

/// Bytes of all values.
pub async fn fill(broker: &Broker, records: usize, value: impl Fn(usize) -> String) -> usize {
    let mut connection = events(broker).await;
    let mut bytes = 0;
    for first in (0..records).step_by(BATCH) {
        let values = (first..records.min(first + BATCH)).map(&value);
        let records = values.map(|value| {
            bytes += value.len();
            Record::of(value.into_bytes(), now_ms())
        });
        let batch: Bytes = Batch::plain(records.collect()).encode();
        let answer = connection
            .produce("events", 0, batch)
            .await
            .expect("an answer");
        assert_eq!(answer.error_code, 0);
    }
    bytes
}

pub fn sink(seaweed: &Seaweed, name: &str, more: &str) -> String {
    let bucket = &seaweed.bucket;
    format!(
        "name={name}\nconnector.class=S3Sink\ntopics=events\ns3.bucket.name={bucket}\ns3.region=us-east-1\n\
         store.url={}\naws.access.key.id={ACCESS_KEY}\naws.secret.access.key={SECRET_KEY}\ntopics.dir={name}\n\
         value.converter=org.apache.kafka.connect.json.JsonConverter\n{more}",
        seaweed.endpoint()
    )
}

/// `make bench-connect`
#[tokio::test(flavor = "multi_thread")]
#[ignore = "prints figures and finds no faults"]
async fn megabytes_a_core() {
    const RECORDS: usize = 400_000;
    within(900, "speed", async {
        let broker = Broker::start().await;
        let seaweed = Seaweed::start();
        let bytes = fill(&broker, RECORDS, event).await;
        let parquet = format!("format.class=ParquetFormat\nparquet.codec=zstd\nvalue.converter.schema.content={SCHEMA}\n");
        let json = "format.class=JsonFormat\nvalue.converter.schemas.enable=false\n";
        let raw = "format.class=ByteArrayFormat\nvalue.converter=org.apache.kafka.connect.converters.ByteArrayConverter\n";
        let mut done = 0;
        // Each twice: the first run of a format also brings files into the machine's memory.
        for (name, more) in [("raw", raw), ("json", json), ("parquet", &parquet)].repeat(2) {
            let name = format!("{name}-{done}");
            let more = format!("flush.size=50000\n{more}");
            let mut worker = Worker::prepare(broker.address, &[], &[sink(&seaweed, &name, &more)]);
            let began = Instant::now();
            worker.start();
            done += RECORDS / 50_000;
            objects(&seaweed, done).await;
            let (cpu, peak) = (worker.cpu_seconds(), worker.peak_resident_bytes());
            let megabytes = bytes as f64 / 1e6;
            println!(
                "{name:12} {:4.0} MB/s a core, {:4.0} MB/s, {:4} MB of memory at most",
                megabytes / cpu,
                megabytes / began.elapsed().as_secs_f64(),
                peak >> 20
            );
            assert_eq!(worker.stop(), 0, "{}", worker.log());
        }
    })
    .await;
}

/// The same records as Avro from the registry and as plain JSON, both to Parquet.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "prints figures and finds no faults"]
async fn avro_against_json_to_parquet() {
    const RECORDS: usize = 400_000;
    const OBJECTS: usize = 8;
    const ROUNDS: usize = 3;
    within(1800, "Avro against JSON", async {
        let (node, seaweed) = (Node::start().await, Seaweed::start());
        fill(&node.broker, RECORDS, event).await;
        node.produce("events", RECORDS as i64);
        let json = format!("value.converter.schema.content={SCHEMA}");
        let avro = format!(
            "topics=events-avro\nvalue.converter=io.confluent.connect.avro.AvroConverter\n\
             value.converter.schema.registry.url={}",
            node.registry
        );
        let mut rates = [[0.0; ROUNDS]; 2];
        for (run, input) in [&json, &avro].repeat(ROUNDS).into_iter().enumerate() {
            let more = format!("format.class=ParquetFormat\nflush.size={}\n{input}", RECORDS / OBJECTS);
            let connector = sink(&seaweed, &format!("run-{run}"), &more);
            let mut worker = Worker::prepare(node.broker.address, &[], &[connector]);
            worker.start();
            objects(&seaweed, (run + 1) * OBJECTS).await;
            rates[run % 2][run / 2] = RECORDS as f64 / worker.cpu_seconds();
            assert_eq!(worker.stop(), 0, "{}", worker.log());
        }
        let first_object = |run: usize, topic: &str| {
            seaweed.read(&format!("run-{run}/{topic}/partition=0/{topic}+0+0000000000.snappy.parquet"))
        };
        assert!(first_object(0, "events") == first_object(1, "events-avro"), "the two inputs give different objects");
        let [json, avro] = rates.map(|mut rates| {
            rates.sort_by(f64::total_cmp);
            rates[ROUNDS / 2]
        });
        println!(
            "to Parquet, records per CPU second, median of {ROUNDS}: JSON {json:.0}, Avro {avro:.0}, ratio {:.2} (target: at least 1)",
            avro / json
        );
    })
    .await;
}

/// The cheapest sink with and without an owner, among 2,000 ACLs. The brokers make the checks, so their CPU time counts.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "prints figures and finds no faults"]
async fn cost_of_an_owner() {
    const RECORDS: usize = 200_000;
    const OBJECTS: usize = 4;
    const ROUNDS: usize = 9;
    let ((broker, security), seaweed) = (Broker::start_secured(&[]).await, Seaweed::start());
    fill(&broker, RECORDS, event).await;
    let prefix =
        |kind: &str, name: &str| json!({kind: name, "prefixed": true, "operations": ["All"]});
    let acls = |user: &str| {
        let others = (0..1000).map(|n| prefix("topic", &format!("{user}-{n}.")));
        let own = [
            prefix("topic", "events"),
            prefix("group", "connect-"),
            json!({"cluster": true, "operations": ["Describe"]}),
        ];
        json!({"acls": Vec::from_iter(others.chain(own))})
    };
    let users = json!({"users": {"alice": acls("alice"), "bob": acls("bob")}});
    let applied = Command::new(binary())
        .args([
            "access",
            "apply",
            &security.write("users.json", users.to_string()),
        ])
        .args(["--bootstrap-server", &broker.address.to_string()])
        .args(["--command-config", &security.java_properties(ADMIN)])
        .output();
    assert!(applied.unwrap().status.success());

    let broker_cpu = || ottla_tests::process::cpu_seconds(broker.pid()).unwrap();
    let login = std::fs::read_to_string(security.java_properties("bob")).unwrap();
    let mut costs = [[0.0; ROUNDS]; 2];
    for (run, owner) in ["", "ottla.owner=alice"]
        .repeat(ROUNDS)
        .into_iter()
        .enumerate()
    {
        let more = format!(
            "format.class=ByteArrayFormat\nvalue.converter=ByteArrayConverter\nflush.size={}\n{owner}",
            RECORDS / OBJECTS
        );
        let connector = sink(&seaweed, &format!("run-{run}"), &more);
        let mut keys = Vec::from_iter(login.lines().filter_map(|line| line.split_once('=')));
        keys.extend((!owner.is_empty()).then_some(("ottla.rest.acls.enable", "true")));
        let mut worker = Worker::prepare(broker.address, &keys, &[connector]);
        let before = broker_cpu();
        worker.start();
        objects(&seaweed, (run + 1) * OBJECTS).await;
        costs[run % 2][run / 2] = worker.cpu_seconds() + broker_cpu() - before;
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    }
    for costs in &mut costs {
        costs.sort_by(f64::total_cmp);
    }
    println!(
        "CPU seconds of worker and broker: no owner {:.2?}, owner {:.2?}; ratio of medians {:.3} (target: under 1.03)",
        costs[0],
        costs[1],
        costs[1][ROUNDS / 2] / costs[0][ROUNDS / 2]
    );
}

const OPEN: usize = 10_000;

/// The most memory that a worker has had while so many objects were open, with this `ottla.connect.memory.bytes` or its
/// default, and `each` records in every one of them.
async fn memory_with_open_objects(budget: Option<u64>, each: usize) -> u64 {
    let broker = Broker::start().await;
    let seaweed = Seaweed::start();
    let of_folder = |number: usize| {
        let folder = format!("\"folder\":{},\"country\":\"c", number % OPEN);
        event(number).replacen("\"country\":\"c", &folder, 1)
    };
    let bytes = fill(&broker, each * OPEN, of_folder).await;
    let by_folder = "partitioner.class=FieldPartitioner\npartition.field.name=folder\nflush.size=1000000\n\
                     format.class=JsonFormat\nvalue.converter.schemas.enable=false\n";
    let budget = budget.map(|bytes| bytes.to_string());
    let keys = budget
        .iter()
        .map(|bytes| ("ottla.connect.memory.bytes", bytes.as_str()));
    let keys: Vec<_> = keys.collect();
    let mut worker = Worker::prepare(broker.address, &keys, &[sink(&seaweed, "open", by_folder)]);
    worker.start();
    let read = format!(
        "kafka_connect_sink_task_metrics_sink_record_read_total{{connector=\"open\",task=\"0\"}} {}\n",
        each * OPEN
    );
    let began = Instant::now();
    while !worker.metrics().contains(&read) {
        assert!(began.elapsed() < WAIT, "{}", worker.metrics());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let peak = worker.peak_resident_bytes();
    println!(
        "{OPEN} open objects with {} MB: {} MB of memory at most",
        bytes >> 20,
        peak >> 20
    );
    assert_eq!(seaweed.list(), Vec::<String>::new(), "none was closed");
    worker.kill9();
    peak
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_open_objects_stay_within_the_budget_full_only() {
    const BUDGET: u64 = 32 << 20;
    // The program itself, its client's buffer, and what is known of each object.
    const BESIDES: u64 = 128 << 20;
    within(300, "open objects", async {
        let peak = memory_with_open_objects(Some(BUDGET), 12).await;
        assert!(peak < BUDGET + BESIDES, "{} MB", peak >> 20);
    })
    .await;
}

/// More than the default budget, 512 MiB.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "prints figures and finds no faults"]
async fn memory_with_the_default_budget() {
    within(600, "open objects", memory_with_open_objects(None, 80)).await;
}
