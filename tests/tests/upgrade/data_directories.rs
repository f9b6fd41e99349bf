//! Data directories that a release wrote open with all their records, offsets and producer state.

use std::collections::BTreeMap;
use std::process::Command;

use ottla_tests::batch::{Batch, Record, now_ms, read_all};
use ottla_tests::broker::{Broker, binary};
use ottla_tests::client::{FetchAsk, Topic, checked, code};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::damage::{files, find, flush_at_start};
use ottla_tests::places::{Places, settled};
use ottla_tests::within;
use serde_json::{Value, json};

use super::features::{OTTLA_VERSION, directory_format, finalized, raise_to_newest};
use super::fixture::{self, Fixture};

const EVENTS: &str = "events";
const ACCOUNTS: &str = "accounts";
const PARTITIONS: [(&str, i32); 3] = [(EVENTS, 0), (EVENTS, 1), (ACCOUNTS, 0)];
const GROUP: &str = "billing";
/// Batches of the idempotent producer in each partition of [`EVENTS`]. The first half is flushed.
const BATCHES: i32 = 8;
const BATCH_RECORDS: i32 = 3;
/// Large enough for blob files.
const VALUE_BYTES: usize = 8 << 10;
const SETTINGS: &[(&str, &str)] = &[
    ("log.cleaner.backoff.ms", "10"),
    ("log.initial.task.delay.ms", "0"),
];

/// One broker or three.
pub enum Nodes {
    One(Broker),
    Three(Cluster),
}

impl Nodes {
    pub fn one() -> Nodes {
        Nodes::One(Broker::prepare(SETTINGS))
    }

    pub fn three() -> Nodes {
        Nodes::Three(Cluster::prepare(SETTINGS))
    }

    pub fn each(&mut self, mut action: impl FnMut(i32, &mut Broker)) {
        match self {
            Nodes::One(broker) => action(1, broker),
            Nodes::Three(cluster) => NODES
                .into_iter()
                .for_each(|id| action(id, cluster.node(id))),
        }
    }

    pub async fn start(&mut self) -> Places {
        self.each(|_, broker| broker.spawn());
        match self {
            Nodes::One(broker) => {
                broker.wait_until_up().await;
                Places::of(&[broker.address])
            }
            Nodes::Three(cluster) => {
                cluster.wait_until_whole().await;
                cluster.places()
            }
        }
    }
}

fn marker(number: i32) -> String {
    format!("batch {number} ")
}

/// The producer's batch with this number.
fn event_batch(producer_id: i64, number: i32) -> Batch {
    let value = marker(number) + &".".repeat(VALUE_BYTES);
    let records = vec![Record::of(value, 1_000 + i64::from(number)); BATCH_RECORDS as usize];
    Batch::plain(records).by(producer_id, 0, number * BATCH_RECORDS)
}

/// The error code and base offset, once the partition has a leader.
pub async fn produce(places: &Places, topic: &str, partition: i32, batch: Batch) -> (i16, i64) {
    settled("produce", async || {
        let mut leader = places.leader(topic, partition).await?;
        let response = leader.produce(topic, partition, batch.encode()).await?;
        let outcome = (response.error_code, response.base_offset);
        match code::is_misdirected(outcome.0) {
            true => checked("Produce", outcome.0, outcome),
            false => Ok(outcome),
        }
    })
    .await
}

/// Every record of a partition, by offset.
pub async fn read(places: &Places, topic: &str, partition: i32) -> BTreeMap<i64, Record> {
    settled("read", async || {
        let mut leader = places.leader(topic, partition).await?;
        let start = leader.list_offset(topic, partition, -2).await?;
        let mut next = checked("ListOffsets", start.error_code, start.offset)?;
        let mut records = BTreeMap::new();
        loop {
            let data = leader.fetch(FetchAsk::of(topic, partition, next)).await?;
            let bytes = checked("Fetch", data.error_code, data.records.unwrap_or_default())?;
            for batch in read_all(bytes).expect("intact batches") {
                next = batch.last_offset + 1;
                records.extend(batch.records);
            }
            if next >= data.high_watermark {
                return Ok(records);
            }
        }
    })
    .await
}

/// Everything that clients can read: records, of the compacted topic the latest per key, and committed offsets.
async fn contents(places: &Places) -> Value {
    let mut contents = BTreeMap::new();
    for (topic, partition) in PARTITIONS {
        let mut records = BTreeMap::new();
        for (offset, record) in read(places, topic, partition).await {
            let key =
                String::from_utf8_lossy(record.key.as_deref().unwrap_or_default()).into_owned();
            let checksum = record.value.as_deref().map(crc32c::crc32c);
            let name = if topic == ACCOUNTS {
                key.clone()
            } else {
                offset.to_string()
            };
            records.insert(name, json!([offset, key, checksum, record.timestamp_ms]));
        }
        let committed = settled("committed offset", async || {
            places
                .coordinator(GROUP)
                .await?
                .committed(GROUP, topic, partition)
                .await
        });
        let stored = json!({"records": records, "committed": committed.await});
        contents.insert(format!("{topic}-{partition}"), stored);
    }
    json!(contents)
}

/// Half of the workload.
async fn write_half(places: &Places, producer_id: i64, half: i32) {
    for number in half * BATCHES / 2..(half + 1) * BATCHES / 2 {
        for partition in [0, 1] {
            let batch = event_batch(producer_id, number);
            assert_eq!(produce(places, EVENTS, partition, batch).await.0, 0);
        }
        let account = |key: &'static str, value: Option<String>| Record {
            key: Some(key.into()),
            value: value.map(Into::into),
            timestamp_ms: now_ms(),
        };
        let balance = Some(number.to_string());
        let closed = balance.clone().filter(|_| number < 2);
        let batch = Batch::plain(vec![account("open", balance), account("closed", closed)]);
        assert_eq!(produce(places, ACCOUNTS, 0, batch).await.0, 0);
    }
    // The first commit of partition 0 stays the only one, so that one offset is in flushed files alone.
    for (topic, partition) in PARTITIONS.into_iter().skip(half as usize) {
        settled("commit", async || {
            let offset = i64::from(5 + half + partition);
            places
                .coordinator(GROUP)
                .await?
                .commit(GROUP, topic, partition, offset)
                .await
        })
        .await;
    }
}

async fn write_fixture(name: &str, mut nodes: Nodes) {
    let places = nodes.start().await;
    let mut connection = places.any().await.expect("a connection");
    let forever = [("retention.ms", "-1")];
    let compacted = [
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0"),
        ("segment.ms", "1"),
    ];
    for (name, partitions, configs) in [(EVENTS, 2, &forever[..]), (ACCOUNTS, 1, &compacted)] {
        let topic = Topic {
            name,
            partitions,
            configs,
        };
        connection.create_topic(topic).await.expect("a topic");
    }
    let (producer_id, _) = connection.init_producer_id().await.expect("a producer id");
    write_half(&places, producer_id, 0).await;
    let mut leader = places.leader(EVENTS, 1).await.expect("a leader");
    leader
        .delete_records(EVENTS, 1, BATCH_RECORDS.into())
        .await
        .expect("a deletion");
    wait_for("compaction", async || {
        match read(&places, ACCOUNTS, 0).await.len() {
            // The last batch is not compacted.
            ..=4 => Ok(()),
            left => Err(format!("{left} records")),
        }
    })
    .await;

    nodes.each(|_, broker| {
        broker.kill9();
        flush_at_start(broker);
    });
    nodes.start().await;
    write_half(&places, producer_id, 1).await;
    let expected = json!({"producer_id": producer_id, "contents": contents(&places).await});

    let mut directories = Vec::new();
    nodes.each(|_, broker| {
        broker.kill9();
        let holds =
            |kind, number| find(&files(&broker.data(), kind), marker(number).as_bytes()).is_some();
        assert!(holds(".blob", 1) && holds(".log", BATCHES - 1) && !holds(".blob", BATCHES - 1));
        directories.push(broker.data());
    });
    fixture::save(name, &directories, expected);
}

pub fn assert_doctor_passes(broker: &Broker, release: &str) {
    let doctor = Command::new(binary())
        .arg("doctor")
        .arg(broker.data())
        .output();
    let doctor = doctor.expect("ottla runs");
    assert!(doctor.status.success(), "{release}: {doctor:?}");
}

async fn open_fixture(fixture: Fixture, mut nodes: Nodes) {
    let release = &fixture.release;
    let mut stored_format = 0;
    nodes.each(|id, broker| {
        fixture.restore(id, broker);
        stored_format = directory_format(broker);
        assert_doctor_passes(broker, release);
    });
    let places = nodes.start().await;
    assert_eq!(
        contents(&places).await,
        fixture.expected["contents"],
        "{release}"
    );

    let producer_id = fixture.expected["producer_id"]
        .as_i64()
        .expect("a producer id");
    let send = async |number| produce(&places, EVENTS, 0, event_batch(producer_id, number)).await;
    let offset = |number| i64::from(number * BATCH_RECORDS);
    assert_eq!(
        send(BATCHES + 1).await.0,
        code::OUT_OF_ORDER_SEQUENCE_NUMBER
    );
    assert_eq!(
        send(BATCHES - 1).await,
        (0, offset(BATCHES - 1)),
        "a duplicate"
    );
    assert_eq!(send(BATCHES).await, (0, offset(BATCHES)));
    let new_id = settled("a producer id", async || {
        places.any().await?.init_producer_id().await
    });
    assert_ne!(new_id.await.0, producer_id);

    // The release can still open the directories, until the feature level is raised.
    nodes.each(|_, broker| assert_eq!(directory_format(broker), stored_format));
    let before = contents(&places).await;
    let newest = raise_to_newest(&places).await;
    nodes.each(|_, broker| broker.kill9());
    nodes.start().await;
    assert_eq!(contents(&places).await, before, "{release}");
    let mut connection = places.any().await.expect("a connection");
    assert_eq!(finalized(&mut connection, OTTLA_VERSION).await, newest);

    // The first batch at the new level gives the release's producer a row of its own, which later starts read.
    for next in [BATCHES + 1, BATCHES + 2] {
        for number in [next - 3, next] {
            assert_eq!(send(number).await, (0, offset(number)), "{release}");
        }
        match &mut nodes {
            Nodes::One(broker) => broker.terminate().await,
            Nodes::Three(_) => nodes.each(|_, broker| broker.kill9()),
        }
        nodes.start().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_broker_opens() {
    for fixture in Fixture::all("one-broker") {
        within(240, "one broker", open_fixture(fixture, Nodes::one())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_brokers_open() {
    for fixture in Fixture::all("three-brokers") {
        within(240, "three brokers", open_fixture(fixture, Nodes::three())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the fixtures of a release: see tests/fixtures/README.md"]
async fn write_fixtures() {
    write_fixture("one-broker", Nodes::one()).await;
    write_fixture("three-brokers", Nodes::three()).await;
}
