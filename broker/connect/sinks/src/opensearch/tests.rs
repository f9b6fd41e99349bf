//! The sink against a small in-process server.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::routing::post;
use ottla_connect::data::{RawRecord, SchemaAndValue, SinkRecord, TimestampType};
use ottla_connect::rotate::Commit;
use ottla_connect::sink::{Assigned, SinkError, Source, TopicPartition};
use ottla_connect_sdk::base::denial::Denial;
use serde_json::Value;

use super::mock::{Shared, bulk, mget};
use super::*;

/// A partition, its committed offset, and a task that reads it.
struct World {
    index: Shared,
    props: Props,
    sink: Option<Box<dyn SinkTask>>,
    /// Keys and values. No value occurs twice.
    log: Vec<(String, Option<i64>)>,
    committed: Commit,
    position: usize,
    bad: usize,
    is_replay: bool,
}

fn partition(partition: i32) -> TopicPartition {
    TopicPartition {
        topic: "t".into(),
        partition,
    }
}

fn record(partition: i32, offset: usize, key: &str, value: Option<i64>, time: i64) -> SinkRecord {
    let text = value.map(|n| format!(r#"{{"n":{n}}}"#));
    let raw = RawRecord {
        topic: "t".into(),
        partition,
        offset: offset as i64,
        timestamp: Some(time),
        timestamp_type: TimestampType::CreateTime,
        key: Some(key.to_owned().into()),
        value: text.clone().map(Into::into),
        headers: Vec::new(),
    };
    let value = text.map_or(SchemaAndValue::NULL, |t| {
        SchemaAndValue::schemaless(t.as_str().into())
    });
    SinkRecord::new(
        Arc::new(raw),
        SchemaAndValue::schemaless(key.into()),
        value,
        Vec::new(),
    )
}

impl World {
    async fn new(more: &[(&str, &str)]) -> World {
        let index = Shared::default();
        let routes = Router::new()
            .route("/_bulk", post(bulk))
            .route("/_mget", post(mget));
        let routes = routes.fallback(|| async {}).with_state(index.clone());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async { axum::serve(listener, routes).await });
        let keys = [
            ("connection.url", url.as_str()),
            ("batch.size", "4"),
            ("linger.ms", "0"),
            ("retry.backoff.ms", "1"),
            ("behavior.on.null.values", "delete"),
        ];
        let keys = keys.iter().chain(more);
        World {
            index,
            props: keys.map(|(k, v)| (k.to_string(), v.to_string())).collect(),
            sink: None,
            log: Vec::new(),
            committed: Commit {
                offset: 0,
                metadata: String::new(),
            },
            position: 0,
            bad: 0,
            is_replay: false,
        }
    }

    fn sink(&mut self) -> &mut dyn SinkTask {
        self.sink.as_deref_mut().expect("a running task")
    }

    fn open(&mut self, number: i32) {
        let source = Source {
            topic_id: Some("0".into()),
            leader_epoch: Some(0),
            end_offset: Some(self.log.len() as i64),
            ..Source::default()
        };
        let assigned = Assigned {
            partition: partition(number),
            committed: self.committed.clone(),
            cluster_id: None,
        };
        self.position = self.committed.offset as usize;
        let around = Surroundings {
            is_replay: self.is_replay,
            ..Surroundings::of_test()
        };
        let props = &self.props;
        let sink = self
            .sink
            .get_or_insert_with(|| build(Vendor::Aiven, props, around).unwrap());
        sink.identify(&assigned.partition, &source).unwrap();
        sink.open(vec![assigned], 0).unwrap();
    }

    /// Puts up to this many records.
    fn read(&mut self, count: usize) {
        let unread = self.log.iter().enumerate().skip(self.position).take(count);
        let records: Vec<_> = unread
            .map(|(at, (key, n))| record(0, at, key, *n, 0))
            .collect();
        self.position += records.len();
        self.sink().put(records, 0).unwrap();
    }

    fn commit(&mut self) {
        let commits = self.sink().pre_commit(0).unwrap();
        if let Some((_, commit)) = commits.into_iter().next() {
            self.committed = commit;
            self.sink().committed(0).unwrap();
        }
    }

    /// Until no request is in flight. Commits only when the sink asks for it.
    async fn settle(&mut self) -> Result<(), SinkError> {
        self.settle_within(usize::MAX).await
    }

    /// Also ends once the server has had this many bulk requests.
    async fn settle_within(&mut self, requests: usize) -> Result<(), SinkError> {
        loop {
            let report = self.sink().flush(0, None)?;
            self.bad += report.bad.len();
            if report.commit {
                self.commit();
            }
            if report.wake_ms.is_none() || self.index.lock().unwrap().requests >= requests {
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
    }

    async fn catch_up(&mut self) {
        self.read(usize::MAX);
        self.settle().await.unwrap();
    }

    fn stored(&self) -> BTreeMap<String, i64> {
        let index = self.index.lock().unwrap();
        let documents = index.documents.iter();
        let value = |source: &Option<Value>| source.as_ref()?["n"].as_i64();
        documents
            .filter_map(|(id, (_, source))| Some((id.clone(), value(source)?)))
            .collect()
    }
}

#[tokio::test]
async fn a_redelivered_record_never_replaces_a_newer_document() {
    let mut world = World::new(&[]).await;
    world.log = (0..6).map(|n| ("k".to_owned(), Some(n))).collect();
    world.open(0);
    world.catch_up().await;
    world.sink = None;
    world.open(0);
    for _ in 0..6 {
        world.read(1);
        world.settle().await.unwrap();
        assert_eq!(world.stored()["k"], 5);
    }
}

#[tokio::test]
async fn the_newer_record_of_a_key_that_moves_to_another_partition_wins() {
    let old = || (0..3).map(|at| record(0, at, "a", Some(1), 10)).collect();
    let new = || vec![record(1, 0, "a", Some(2), 20)];
    for (first, second) in [(old(), new()), (new(), old())] {
        let mut world = World::new(&[("behavior.on.version.conflict", "fail")]).await;
        world.open(0);
        world.open(1);
        for records in [first, second] {
            world.sink().put(records, 0).unwrap();
            world.settle().await.unwrap();
        }
        assert_eq!(world.stored()["a"], 2);
    }
}

#[tokio::test]
async fn a_conflict_of_unknown_order_can_fail_the_task() {
    let mut world = World::new(&[("behavior.on.version.conflict", "fail")]).await;
    world
        .index
        .lock()
        .unwrap()
        .documents
        .insert("k".into(), (99, None));
    world.log.push(("k".into(), Some(1)));
    world.open(0);
    world.read(1);
    let error = world.settle().await.unwrap_err().to_string();
    assert!(error.contains("has version 99"), "{error}");
}

#[tokio::test]
async fn a_refused_request_is_the_records_fault_only_if_others_are_accepted() {
    let explicit = r#"{"error":{"type":"illegal_argument_exception","reason":"explicit index in bulk is not allowed"}}"#;
    let throttled = (403, "403 Request throttled due to too many requests /_bulk");
    for (refusals, expected) in [
        (vec![(400, explicit); 2], Err("rejects every bulk request")),
        (vec![(413, ""); 2], Err("rejects every bulk request")),
        (vec![(403, "forbidden")], Err("status 403 forbidden")),
        (vec![(413, "")], Ok((1, 0))),
        (vec![throttled; 3], Ok((0, 1))),
    ] {
        let mut world = World::new(&[]).await;
        world.index.lock().unwrap().refusals = refusals;
        world.log.push(("k".into(), Some(1)));
        world.open(0);
        world.read(1);
        match (world.settle().await, expected) {
            (Ok(()), Ok(counts)) => assert_eq!((world.bad, world.stored().len()), counts),
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
            (found, _) => panic!("{found:?}, not {expected:?}"),
        }
    }
}

#[tokio::test]
async fn the_status_decides_whether_a_failure_is_a_denial() {
    let item = r#"{"items":[{"index":{"status":403,"error":{"type":"security_exception"}}}]}"#;
    for (refusal, expected) in [
        ((401, ""), Some(Denial::Destination)),
        ((200, item), Some(Denial::Destination)),
        ((405, "index accessdenied: security_exception"), None),
    ] {
        let mut world = World::new(&[]).await;
        world.index.lock().unwrap().refusals = vec![refusal];
        world.log.push(("k".into(), Some(1)));
        world.open(0);
        world.read(1);
        let (SinkError::Fatal(mut error) | SinkError::Retriable(mut error)) =
            world.settle().await.unwrap_err();
        assert_eq!(Denial::take(&mut error), expected, "{error}");
    }
}

#[tokio::test]
async fn a_reset_restores_a_document_that_an_older_record_has_replaced() {
    let mut world = World::new(&[]).await;
    world.log = (0..6).map(|n| ("k".to_owned(), Some(n))).collect();
    world.open(0);
    world.catch_up().await;
    // Only the last record is known to have been delivered.
    world.committed.metadata = "source1:0:0:0:5:6:u".into();
    world.committed.offset = 0;
    world.sink = None;
    world.open(0);
    world.read(1);
    world.settle().await.unwrap();
    // The connector is paused for so long that the first record stops waiting for a later one.
    world.sink().flush(60_000, None).unwrap();
    world.settle().await.unwrap();
    assert_eq!(world.stored()["k"], 0);
    world.catch_up().await;
    assert_eq!(world.stored()["k"], 5);
}

const FIELD_LIMIT: &str = "Limit of total fields [9] has been exceeded";
const MAPPING_CONFLICT: &str = "mapper [n] cannot be changed from type [float] to [long]";

/// A world whose index rejects the negative numbers.
async fn rejecting(reason: &'static str, limit: &str, numbers: &[i64]) -> World {
    let mut world = World::new(&[
        ("ottla.max.consecutive.rejections", limit),
        ("max.in.flight.requests", "1"),
    ])
    .await;
    world.index.lock().unwrap().rejection = Some(reason);
    world.log = numbers.iter().map(|n| (n.to_string(), Some(*n))).collect();
    world
}

#[tokio::test]
async fn a_fault_of_the_index_is_retried_until_it_is_repaired() {
    for (reason, limit, numbers, skipped) in [
        ("failed to parse", "3", &[-1, -2, 3, -4, -5, 6][..], 4),
        ("failed to parse", "3", &[-1, -2, -3, 4], 0),
        ("failed to parse", "3", &[1, 2, -3, -4, -5], 2),
        ("failed to parse", "0", &[-1, -2, -3, -4], 4),
        (FIELD_LIMIT, "3", &[1, -2, 3], 0),
        (FIELD_LIMIT, "0", &[1, -2, 3], 1),
        (MAPPING_CONFLICT, "2", &[-1, 2, -3, 4], 2),
        (MAPPING_CONFLICT, "2", &[-1, -2, 3], 0),
        (MAPPING_CONFLICT, "0", &[-1, -2, 3], 2),
    ] {
        let mut world = rejecting(reason, limit, numbers).await;
        world.open(0);
        world.read(usize::MAX);
        world.settle_within(8).await.unwrap();
        world.index.lock().unwrap().rejection = None;
        world.settle().await.unwrap();
        assert_eq!(
            (world.bad, world.stored().len()),
            (skipped, numbers.len() - skipped),
            "{reason} {limit} {numbers:?}"
        );
    }
}

#[tokio::test]
async fn a_mapping_conflict_is_retried_three_times_whatever_max_retries_is() {
    // The server rejects the document in its first `rejections` requests.
    for (rejections, requests, skipped) in [(1, 2, 0), (3, 4, 0), (4, 4, 1)] {
        let mut world = rejecting(MAPPING_CONFLICT, "100", &[-1]).await;
        world.props.insert("max.retries".into(), "0".into());
        world.open(0);
        world.read(1);
        world.settle_within(rejections).await.unwrap();
        world.index.lock().unwrap().rejection = None;
        world.settle().await.unwrap();
        let sent = world.index.lock().unwrap().requests;
        assert_eq!(
            (sent, world.bad, world.stored().len()),
            (requests, skipped, 1 - skipped),
            "{rejections}"
        );
    }
}

#[tokio::test]
async fn scattered_mapping_conflicts_that_turn_out_bad_are_skipped() {
    let mut world = rejecting(MAPPING_CONFLICT, "2", &[-1, 2, -3, 4]).await;
    world.open(0);
    world.read(usize::MAX);
    world.settle_within(1).await.unwrap();
    world.index.lock().unwrap().rejection = Some("failed to parse");
    world.settle_within(8).await.unwrap();
    assert_eq!((world.bad, world.stored().len()), (2, 2));
}

#[tokio::test]
async fn a_replay_ends_at_a_fault_of_the_index() {
    let mut world = rejecting(FIELD_LIMIT, "100", &[-1]).await;
    world.is_replay = true;
    world.open(0);
    world.read(1);
    let error = world.settle().await.unwrap_err().to_string();
    assert!(
        error.contains("index t cannot accept") && error.contains(FIELD_LIMIT),
        "{error}"
    );
}

#[tokio::test]
async fn requests_shrink_after_a_timeout() {
    let mut world = World::new(&[("read.timeout.ms", "50"), ("max.retries", "10")]).await;
    world.index.lock().unwrap().lines_max = Some(2);
    world.log = (0..8).map(|n| (n.to_string(), Some(n))).collect();
    world.open(0);
    world.catch_up().await;
    assert_eq!(world.stored().len(), 8);
}

#[test]
fn a_destination_key_that_cannot_be_followed_is_refused() {
    for (keys, expected) in [
        ("existing.resource.type=index", "set both existing"),
        (
            "topic.to.existing.resource.mapping=t:a",
            "set both existing",
        ),
        ("topic.index.map=t:a,t:b", "more than one name"),
        (
            "routing.type=value routing.type.record.value.path=id",
            "needs a JSON Pointer",
        ),
        (
            "routing.type=value behavior.on.null.values=delete",
            "cannot route the deletes",
        ),
        (
            "routing.type.record.value.path=/id",
            "needs routing.type=value",
        ),
        ("aws.sts.role.arn=role", "needs aws.region"),
    ] {
        let pairs = keys
            .split(' ')
            .chain(["connection.url=http://127.0.0.1:1"])
            .filter_map(|pair| pair.split_once('='));
        let props = pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        let error = check(Vendor::Aiven, &props, &Guard::default())
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{keys}: {error}");
    }
}
