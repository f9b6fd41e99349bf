//! An offset alone does not identify a record: re-created, migrated, extended, truncated and trimmed topics.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{
    CreatePartitionsRequest, GroupId, OffsetCommitRequest, OffsetFetchRequest, TopicName,
};
use nix::sys::signal::Signal;
use ottla_tests::batch::{Batch, Record};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, OFFSET_FETCH, Topic, text};
use ottla_tests::within;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{ClientConfig, Message};
use serde_json::{Value, json};

use super::opensearch::{OpenSearch, installed};
use super::receiver::Receiver;
use super::rest::{call, wait_for};
use super::search::{DEAD, NOON_MS, connector, wait_until};
use super::sinks::records;
use super::worker::Worker;

/// The ids that release 0.1 gave offsets 1 and 2 of `t-0`.
const RELEASED_IDS: [&str; 2] = [
    "e2097ba5-b93b-80ea-9e1d-d032fdd294f7",
    "d8b02370-43be-8e86-8fc7-4c2b429de596",
];

pub async fn eventually<T>(what: &str, look: impl AsyncFn() -> Option<T>) -> T {
    ottla_tests::cluster::wait_for(what, async || look().await.ok_or_else(String::new)).await
}

pub async fn broker() -> Broker {
    let keys = [
        ("log.retention.ms", "-1"),
        ("auto.create.topics.enable", "false"),
    ];
    Broker::start_with(&keys).await
}

async fn connect(broker: &Broker) -> Connection {
    Connection::open(broker.address)
        .await
        .expect("a connection")
}

/// Records `{"n": N}` with five keys. All have the same timestamp.
pub async fn produce(broker: &Broker, topic: &str, partition: i32, numbers: Range<i64>) {
    let record = |n: i64| Record {
        key: Some(format!("k{}", n % 5).into()),
        ..Record::of(json!({"n": n}).to_string(), NOON_MS)
    };
    let batch = Batch::plain(numbers.map(record).collect()).encode();
    eventually("the partition accepts records", async || {
        let response = connect(broker)
            .await
            .produce(topic, partition, batch.clone())
            .await;
        (response.expect("a response").error_code == 0).then_some(())
    })
    .await;
}

pub async fn create(broker: &Broker, name: &str, numbers: Range<i64>) {
    let topic = Topic {
        name,
        partitions: 1,
        configs: &[],
    };
    connect(broker)
        .await
        .create_topic(topic)
        .await
        .expect("a topic");
    produce(broker, name, 0, numbers).await;
}

/// Adds a partition to the topic `added`, and two records to that partition.
pub async fn grow(broker: &Broker, count: i32) {
    let topic = CreatePartitionsTopic::default()
        .with_name(TopicName(text("added")))
        .with_count(count)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default().with_topics(vec![topic]);
    let response = connect(broker)
        .await
        .call(3, &request.with_timeout_ms(30_000))
        .await;
    assert_eq!(response.expect("a response").results[0].error_code, 0);
    let first = i64::from(count) * 10;
    produce(broker, "added", count - 1, first..first + 2).await;
}

async fn recreate(broker: &Broker, name: &str, numbers: Range<i64>) {
    connect(broker)
        .await
        .delete_topic(name)
        .await
        .expect("a response");
    create(broker, name, numbers).await;
}

/// The offset, leader epoch and metadata that a connector has committed for its first partition.
pub async fn committed(broker: &Broker, name: &str) -> Option<(i64, i32, String)> {
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(text(&format!("connect-{name}"))))
        .with_topics(None);
    let request = OffsetFetchRequest::default().with_groups(vec![group]);
    let response = connect(broker).await.call(OFFSET_FETCH, &request).await;
    let response = response.expect("a response");
    let found = response.groups[0].topics.first()?.partitions.first()?;
    let metadata = found.metadata.as_deref().unwrap_or_default().to_owned();
    Some((
        found.committed_offset,
        found.committed_leader_epoch,
        metadata,
    ))
}

pub async fn wait_for_commit(broker: &Broker, name: &str, offset: i64) -> (i64, i32, String) {
    let reached = async || committed(broker, name).await.filter(|c| c.0 == offset);
    eventually(&format!("{name} commits {offset}"), reached).await
}

/// Commits without joining the group, as MirrorMaker does.
pub async fn commit(
    broker: &Broker,
    name: &str,
    topic: &str,
    (offset, epoch, metadata): (i64, i32, &str),
) {
    let partition = OffsetCommitRequestPartition::default()
        .with_committed_offset(offset)
        .with_committed_leader_epoch(epoch)
        .with_committed_metadata(Some(text(metadata)));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(text(topic)))
        .with_partitions(vec![partition]);
    let group = format!("connect-{name}");
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(&group)))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    eventually("the offset is committed", async || {
        let mut connection = connect(broker).await;
        connection.coordinator(&group).await.ok()?;
        let response = connection.call(8, &request).await.ok()?;
        (response.topics[0].partitions[0].error_code == 0).then_some(())
    })
    .await;
}

/// Commits this offset of `t-0` as release 0.1 does: as a member of the group, and without metadata.
pub fn commit_as_released(broker: &Broker, name: &str, offset: i64) {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", broker.address.to_string())
        .set("group.id", format!("connect-{name}"))
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.commit", "false")
        .create()
        .expect("a consumer");
    consumer.subscribe(&["t"]).expect("a subscription");
    let mut records = consumer.iter().filter_map(Result::ok);
    let last = records
        .find(|record| record.offset() == offset - 1)
        .expect("a record");
    consumer
        .commit_message(&last, CommitMode::Sync)
        .expect("a commit");
}

pub fn hook(name: &str, topic: &str, receiver: &Receiver, more: &str) -> String {
    let url = receiver.url();
    format!("name={name}\nconnector.class=WebhookSink\ntopics={topic}\nhttp.url={url}\n{more}")
}

pub fn start(broker: &Broker, connectors: &[String]) -> Worker {
    let keys = [
        ("consumer.metadata.max.age.ms", "500"),
        ("consumer.heartbeat.interval.ms", "200"),
    ];
    let mut worker = Worker::prepare(broker.address, &keys, connectors);
    worker.start();
    worker
}

pub fn stop(worker: &Worker, name: &str) {
    call(
        worker,
        "PUT",
        &format!("/connectors/{name}/stop"),
        &Value::Null,
    );
    wait_for(worker, name, "STOPPED", &[]);
}

pub fn resume(worker: &Worker, name: &str) {
    call(
        worker,
        "PUT",
        &format!("/connectors/{name}/resume"),
        &Value::Null,
    );
}

/// Stops the connector, sets its offset or resets it, and resumes it.
pub fn rewind(worker: &Worker, name: &str, topic: &str, offset: Option<i64>) {
    stop(worker, name);
    let partition = json!({"kafka_topic": topic, "kafka_partition": 0});
    let body = json!({"offsets": [{"partition": partition, "offset": {"kafka_offset": offset}}]});
    let path = format!("/connectors/{name}/offsets");
    let (status, answer) = match offset {
        Some(_) => call(worker, "PATCH", &path, &body),
        None => call(worker, "DELETE", &path, &Value::Null),
    };
    assert_eq!(status, 200, "{answer}");
    if offset.is_none() {
        assert_eq!(
            call(worker, "GET", &path, &Value::Null).1,
            json!({"offsets": []})
        );
    }
    resume(worker, name);
}

fn ids(requests: &[Value]) -> Vec<&str> {
    requests
        .iter()
        .map(|r| r["id"].as_str().expect("an id"))
        .collect()
}

pub fn numbers(requests: &[Value]) -> Vec<i64> {
    let body = |r: &Value| serde_json::from_str::<Value>(r["body"].as_str()?).ok()?["n"].as_i64();
    requests
        .iter()
        .map(|r| body(r).expect("a number"))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn webhook_ids_survive_an_upgrade_and_differ_for_another_topic() {
    within(300, "webhook ids", async {
        let broker = broker().await;
        create(&broker, "t", 0..3).await;
        // As release 0.1 leaves it after a crash.
        commit_as_released(&broker, "ids", 1);

        let receiver = Receiver::start(&[]);
        let file = hook("ids", "t", &receiver, "");
        let worker = start(&broker, std::slice::from_ref(&file));
        assert_eq!(ids(&receiver.wait_for(2).await), RELEASED_IDS);
        produce(&broker, "t", 0, 3..4).await;
        receiver.wait_for(3).await;
        rewind(&worker, "ids", "t", Some(1));
        receiver.wait_for(6).await;
        rewind(&worker, "ids", "t", None);
        let taken = receiver.wait_for(10).await;
        assert_eq!(ids(&taken[3..6]), ids(&taken[..3]));
        assert_eq!(ids(&taken[7..]), ids(&taken[..3]));

        // The same bytes at the same offsets, in a topic that is already longer than the old one.
        wait_for_commit(&broker, "ids", 4).await;
        recreate(&broker, "t", 0..6).await;
        assert_eq!(
            numbers(&receiver.wait_for(16).await[10..]),
            [0, 1, 2, 3, 4, 5]
        );
        stop(&worker, "ids");
        recreate(&broker, "t", 0..3).await;
        resume(&worker, "ids");
        receiver.wait_for(19).await;
        let (.., metadata) = wait_for_commit(&broker, "ids", 3).await;
        drop((worker, broker));

        // Another cluster, with offsets that were copied with and without their metadata.
        let other = self::broker().await;
        create(&other, "t", 10..13).await;
        commit(&other, "ids", "t", (1, -1, &metadata)).await;
        commit(&other, "bare", "t", (1, -1, "")).await;
        let bare = Receiver::start(&[]);
        let _worker = start(&other, &[file, hook("bare", "t", &bare, "")]);
        let taken = receiver.wait_for(21).await;
        assert_eq!(ids(&bare.wait_for(2).await), ids(&taken[19..]));
        assert_eq!(
            HashSet::<&str>::from_iter(ids(&taken[6..])).len(),
            15,
            "{taken:#?}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn added_partitions_retention_and_truncation_skip_nothing_in_silence() {
    within(300, "positions", async {
        let mut broker = broker().await;
        let names = ["added", "trimmed", "truncated"];
        for name in names {
            create(&broker, name, 0..5).await;
        }
        let [added, trimmed, truncated] = names.map(|_| Receiver::start(&[]));
        let mut worker = start(
            &broker,
            &[
                hook(
                    "added",
                    "added",
                    &added,
                    "ottla.start.from=latest\ntasks.max=2\n",
                ),
                hook("trimmed", "trimmed", &trimmed, ""),
                hook("truncated", "truncated", &truncated, ""),
            ],
        );
        wait_for_commit(&broker, "added", 5).await;
        grow(&broker, 2).await;
        // The new partition causes a rebalance, after which records may be posted again.
        let distinct = async |count: usize| {
            eventually("the new records", async || {
                let found = BTreeSet::from_iter(numbers(&added.taken()));
                (found.len() >= count).then(|| Vec::from_iter(found))
            })
            .await
        };
        assert_eq!(distinct(2).await, [20, 21]);

        // A paused task's lag grows, and then retention overtakes it.
        wait_for_commit(&broker, "trimmed", 5).await;
        call(&worker, "PUT", "/connectors/trimmed/pause", &Value::Null);
        wait_for(&worker, "trimmed", "PAUSED", &["PAUSED"]);
        produce(&broker, "trimmed", 0, 5..12).await;
        let has = |worker: &Worker, metric: &str, value: i64| {
            let line = format!(
                "ottla_connect_task_{metric}{{connector=\"trimmed\",task=\"0\"}} {value}\n"
            );
            worker.metrics().contains(&line)
        };
        wait_until("the lag is reported", || has(&worker, "lag_records", 7)).await;
        connect(&broker)
            .await
            .delete_records("trimmed", 0, 9)
            .await
            .expect("a response");
        resume(&worker, "trimmed");
        assert_eq!(numbers(&trimmed.wait_for(8).await[5..]), [9, 10, 11]);
        wait_until("the gap is counted", || {
            has(&worker, "retention_lost_records_total", 4)
        })
        .await;
        assert!(
            worker
                .log()
                .contains("offsets 5 to 8 of trimmed-0 were deleted")
        );
        let (_, epoch, metadata) = wait_for_commit(&broker, "truncated", 5).await;
        assert_eq!(worker.stop(), 0, "{}", worker.log());

        // The same while the worker is down. The restart begins a new leader epoch at offset 5, so a commit of 8 in the
        // old epoch is what a truncation leaves behind.
        broker.terminate().await;
        broker.restart().await;
        grow(&broker, 3).await;
        produce(&broker, "trimmed", 0, 12..15).await;
        connect(&broker)
            .await
            .delete_records("trimmed", 0, 15)
            .await
            .expect("a response");
        produce(&broker, "truncated", 0, 5..10).await;
        commit(&broker, "truncated", "truncated", (8, epoch, &metadata)).await;
        worker.start();
        assert_eq!(distinct(4).await, [20, 21, 30, 31]);
        wait_until("the gap is counted", || {
            has(&worker, "retention_lost_records_total", 3)
        })
        .await;
        wait_for_commit(&broker, "trimmed", 15).await;
        assert_eq!(
            numbers(&truncated.wait_for(10).await),
            Vec::from_iter(0..10)
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_of_a_recreated_topic_is_replayed() {
    within(300, "replay", async {
        let broker = broker().await;
        create(&broker, "t", 7..8).await;
        let receiver = Receiver::start(&["--refuse", "7"]);
        let worker = start(&broker, &[hook("letters", "t", &receiver, DEAD)]);
        let replay = || {
            let url = format!("http://{}", worker.rest);
            let arguments = ["connector", "replay-dlq", "letters", "--url", &url];
            let mut command = std::process::Command::new(ottla_tests::broker::binary());
            let output = command.args(arguments).output().expect("ottla runs");
            String::from_utf8_lossy(&output.stdout).into_owned()
        };
        records(broker.address, "dead", 1).await;
        let said = replay();
        assert!(said.contains("1 dead letters selected"), "{said}");
        stop(&worker, "letters");
        recreate(&broker, "t", 7..8).await;
        resume(&worker, "letters");
        // The first letter, its second failure, and the new topic's letter.
        records(broker.address, "dead", 3).await;
        let said = replay();
        assert!(said.contains("2 dead letters selected"), "{said}");
        let requests = receiver.requests();
        assert_eq!(
            (
                requests.len(),
                HashSet::<&str>::from_iter(ids(&requests)).len()
            ),
            (5, 2)
        );
    })
    .await;
}

pub fn indexed(search: &OpenSearch, index: &str) -> Vec<i64> {
    search.count(index);
    let documents = search.all(index).into_iter();
    let mut all: Vec<_> = documents
        .filter_map(|(.., source)| source["n"].as_i64())
        .collect();
    all.sort_unstable();
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn opensearch_indexes_the_new_records_of_a_migrated_topic() {
    installed();
    within(300, "migration", async {
        let search = OpenSearch::start();
        let kinds = [
            ("keys", "behavior.on.version.conflict=warn"),
            ("offsets", "key.ignore=true"),
            ("stream", "data.stream.enabled=true"),
        ];
        let files = kinds.map(|(name, key)| {
            let more = format!("{key}\nindex.name=migrated-{name}\n");
            connector(name, "t", &search.url(), &more)
        });
        let old = broker().await;
        create(&old, "t", 0..100).await;
        let worker = start(&old, &files);
        for (name, _) in kinds {
            wait_for_commit(&old, name, 100).await;
        }
        drop((worker, old));

        let new = broker().await;
        create(&new, "t", 80..110).await;
        for (name, _) in kinds {
            commit(&new, name, "t", (20, -1, "")).await;
        }
        let mut worker = start(&new, &files);
        let check = async |end: i64| {
            for (name, _) in kinds {
                wait_for_commit(&new, name, end - 80).await;
                let first = if name == "keys" { end - 5 } else { 0 };
                let found = indexed(&search, &format!("migrated-{name}"));
                assert_eq!(found, Vec::from_iter(first..end), "{name}");
            }
        };
        check(110).await;
        produce(&new, "t", 0, 110..113).await;
        check(113).await;
        // Redelivery changes nothing, even if the metadata is lost.
        assert_eq!(worker.stop(), 0, "{}", worker.log());
        for (name, _) in kinds {
            for metadata in ["overwritten", ""] {
                commit(&new, name, "t", (20, -1, metadata)).await;
            }
        }
        worker.start();
        check(113).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_crash_opensearch_tells_redeliveries_from_documents_of_another_log() {
    installed();
    within(300, "a crash", async {
        let search = OpenSearch::start();
        let put = |path: &str, body: Value| {
            let (status, response) = search.ask("PUT", path, &body.to_string()).unwrap();
            assert!(status < 300, "{response}");
        };
        put("/_ingest/pipeline/crashed", json!({"processors": []}));
        put(
            "/crashed-piped",
            json!({"settings": {"default_pipeline": "crashed"}}),
        );
        put(
            "/crashed-filtered",
            json!({"mappings": {"_source": {"excludes": ["n"]}}}),
        );
        put(
            "/crashed-plain/_doc/t%2B0%2B12?version=12&version_type=external",
            json!({"n": -1}),
        );
        let kinds = [("piped", 15), ("filtered", 15), ("plain", 16)];
        let files = kinds.map(|(name, _)| {
            let more = format!("key.ignore=true\nindex.name=crashed-{name}\n");
            connector(name, "t", &search.url(), &more)
        });
        let broker = broker().await;
        create(&broker, "t", 0..10).await;
        let mut worker = start(&broker, &files);
        let mut commits = Vec::new();
        for (name, _) in kinds {
            commits.push((name, wait_for_commit(&broker, name, 10).await));
        }
        assert_eq!(worker.stop(), 0, "{}", worker.log());
        // As if the last five records had been delivered but not committed.
        for (name, (_, epoch, metadata)) in commits {
            assert!(metadata.contains(":0:10:n"), "{metadata}");
            commit(
                &broker,
                name,
                "t",
                (5, epoch, &metadata.replace(":0:10:n", ":0:5:n")),
            )
            .await;
        }
        // This server has no ingest processors, so the test alters a document as one would.
        let altered = "/crashed-piped/_doc/t%2B0%2B7?version=7&version_type=external_gte";
        put(altered, json!({"renamed": 7}));
        produce(&broker, "t", 0, 10..15).await;
        worker.start();
        for (name, documents) in kinds {
            wait_for_commit(&broker, name, 15).await;
            assert_eq!(
                search.count(&format!("crashed-{name}")),
                documents,
                "{name}"
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_woken_worker_does_not_repeat_an_old_upsert() {
    installed();
    within(300, "a paused worker", async {
        let (broker, search) = (broker().await, OpenSearch::start());
        create(&broker, "woken", 0..1).await;
        let more = "index.write.method=upsert\nretry.backoff.ms=500\n";
        let files = [connector("woken", "woken", &search.url(), more)];
        let mut first = start(&broker, &files);
        wait_for_commit(&broker, "woken", 1).await;
        let block = |on: bool| {
            let settings = json!({"index.blocks.write": on}).to_string();
            let answer = search.ask("PUT", "/woken/_settings", &settings);
            assert_eq!(answer.expect("an answer").0, 200);
        };
        block(true);
        produce(&broker, "woken", 0, 5..6).await;
        wait_until("the write is retried", || {
            first.log().contains("cluster_block_exception")
        })
        .await;
        first.signal(Signal::SIGSTOP);
        block(false);
        produce(&broker, "woken", 0, 10..11).await;
        let mut second = start(&broker, &files);
        wait_for_commit(&broker, "woken", 3).await;
        assert_eq!(second.stop(), 0, "{}", second.log());
        first.signal(Signal::SIGCONT);
        produce(&broker, "woken", 0, 11..12).await;
        wait_for_commit(&broker, "woken", 4).await;
        assert_eq!(first.stop(), 0, "{}", first.log());
        assert_eq!(indexed(&search, "woken"), [10, 11]);
    })
    .await;
}
