//! A task against a bucket in memory: renamed fields, and plans of other configurations and releases.

mod columns;
mod survivors;
mod takeover;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::memory::InMemory;
use object_store::{ObjectStore, ObjectStoreExt};
use ottla_connect::codec::{Decoder, Options};
use ottla_connect::config::classes::Vendor;
use ottla_connect::data::{RawRecord, SchemaAndValue, TimestampType};
use ottla_connect::rotate::{Incoming, Plan};
use ottla_connect::sink::SinkTask;
use ottla_schema::{Format, Schema};
use parquet::file::reader::{FileReader, SerializedFileReader};
use serde_json::{Value as Json, json};

use super::*;
use crate::connector::{build_on, config, settings};

fn name() -> TopicPartition {
    TopicPartition {
        topic: "t".into(),
        partition: 0,
    }
}

fn props(keys: &str) -> ottla_connect::config::Props {
    let text = format!(
        "name=c connector.class=S3Sink s3.bucket.name=b format.class=ParquetFormat flush.size=2 \
         aws.access.key.id=id aws.secret.access.key=a-secret-of-at-least-thirty-two-bytes {keys}"
    );
    let pairs = text.split_whitespace().map(|p| p.split_once('=').unwrap());
    pairs.map(|(k, v)| (k.into(), v.into())).collect()
}

fn open(
    keys: &str,
    bucket: &Arc<InMemory>,
    committed: Commit,
    around: Surroundings,
) -> Box<dyn SinkTask> {
    let bucket = bucket.clone();
    let store = move |_: &str| -> Arc<dyn ObjectStore> { bucket.clone() };
    let mut task = build_on(Vendor::Confluent, &props(keys), store, around).unwrap();
    let assigned = Assigned {
        partition: name(),
        committed,
        cluster_id: None,
    };
    task.open(vec![assigned], 0).unwrap();
    task
}

/// A record for each version of a schema and payload.
fn records(
    format: Format,
    versions: &[String],
    payloads: &[(usize, &'static [u8])],
) -> Vec<SinkRecord> {
    let decoder = |(version, text): (i32, &String)| {
        let schema = Schema::parse(format, text, &[]).unwrap();
        Decoder::new(&schema, Some(version), &Options::default()).unwrap()
    };
    let decoders: Vec<_> = (1..).zip(versions).map(decoder).collect();
    let record = |(offset, &(version, payload)): (i64, &(usize, &'static [u8]))| {
        let raw = RawRecord {
            topic: "t".into(),
            partition: 0,
            offset,
            timestamp: Some(0),
            timestamp_type: TimestampType::CreateTime,
            key: None,
            value: None,
            headers: Vec::new(),
        };
        let value = decoders[version - 1].decode(&Bytes::from_static(payload));
        SinkRecord::new(
            Arc::new(raw),
            SchemaAndValue::NULL,
            value.unwrap(),
            Vec::new(),
        )
    };
    (0..).zip(payloads).map(record).collect()
}

/// Flushes and commits until the committed offset is `end`. Returns the partitions that were resumed.
async fn run(task: &mut dyn SinkTask, end: i64) -> Vec<TopicPartition> {
    run_at(task, end, 0).await
}

async fn run_at(task: &mut dyn SinkTask, end: i64, now_ms: i64) -> Vec<TopicPartition> {
    let mut resumed = Vec::new();
    for _ in 0..60_000 {
        resumed.extend(task.flush(now_ms, None).unwrap().resume);
        let commits = task.pre_commit(0).unwrap();
        task.committed(0).unwrap();
        if commits.iter().any(|(_, commit)| commit.offset == end) {
            return resumed;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("offset {end} was not committed");
}

/// A line for each row: its object's name, and its values.
async fn rows(bucket: &InMemory) -> String {
    let mut text = String::new();
    for object in bucket.list(None).try_collect::<Vec<_>>().await.unwrap() {
        let file = bucket.get(&object.location).await.unwrap().bytes().await;
        for row in SerializedFileReader::new(file.unwrap())
            .unwrap()
            .get_row_iter(None)
            .unwrap()
        {
            text += &format!("{} {}\n", object.location, row.unwrap());
        }
    }
    text
}

fn avro(name: &str, fields: Json) -> Json {
    json!({"type": "record", "name": name, "fields": fields})
}

/// Versions 1 and 2 of a record whose field is renamed.
fn renamed() -> [Json; 2] {
    [
        avro(
            "Line",
            json!([{"name": "amt", "type": "int", "default": 0}]),
        ),
        avro(
            "Line",
            json!([{"name": "amount", "aliases": ["amt"], "type": "int", "default": 0}]),
        ),
    ]
}

#[tokio::test]
async fn a_renamed_field_keeps_its_value_in_every_mode() {
    let within = |wrap: fn(Json) -> Json| {
        renamed().map(|line| avro("Row", json!([{"name": "in", "type": wrap(line)}])).to_string())
    };
    let proto = ["amt", "amount"]
        .map(|name| format!(r#"syntax = "proto3"; message Row {{ int32 {name} = 1; }}"#));
    let nullable = |name: &str, default: i32| {
        avro(
            "Row",
            json!([{"name": name, "type": ["int", "null"], "default": default}]),
        )
        .to_string()
    };
    // Each payload has the number 21, or else a null.
    let cases: [(Format, [String; 2], &'static [u8], &str); 7] = [
        (
            Format::Avro,
            renamed().map(|line| line.to_string()),
            b"\x2a",
            ": 21",
        ),
        (Format::Avro, within(|line| line), b"\x2a", ": 21"),
        (
            Format::Avro,
            within(|line| json!({"type": "array", "items": line})),
            b"\x02\x2a\0",
            ": 21",
        ),
        (
            Format::Avro,
            within(|line| json!({"type": "map", "values": line})),
            b"\x02\x02k\x2a\0",
            ": 21",
        ),
        (
            Format::Avro,
            within(|line| json!(["string", line])),
            b"\x02\x2a",
            ": 21",
        ),
        (Format::Protobuf, proto, b"\0\x08\x15", ": 21"),
        (
            Format::Avro,
            [nullable("amt", 5), nullable("amount", 5)],
            b"\x02",
            "",
        ),
    ];
    for (format, versions, payload, value) in cases {
        for mode in ["NONE", "BACKWARD", "FORWARD", "FULL"] {
            let order = if mode == "FORWARD" { [1, 2] } else { [2, 1] };
            let records = records(format, &versions, &order.map(|version| (version, payload)));
            let (bucket, keys) = (Arc::default(), format!("schema.compatibility={mode}"));
            let mut task = open(
                &keys,
                &bucket,
                Plan::default().encode(0),
                Surroundings::of_test(),
            );
            assert!(task.put(records, 0).unwrap().bad.is_empty());
            run(&mut *task, 2).await;
            let rows = rows(&bucket).await;
            let has = |name: &str| rows.matches(&format!("{name}{value}")).count() == 1;
            assert!(has("amt") && has("amount"), "{mode}: {rows}");
        }
    }
}

/// A plan of release 6d19166e, whose upload ids had no series. Its object has offset 0 and `last`, and any between are bad.
fn released_plan(keys: &str, object: &str, last: i64) -> Commit {
    let settings = settings(Vendor::Confluent, &props(keys)).unwrap();
    let start = Start {
        bounds: Bounds {
            policy: config(Vendor::Confluent, &settings, 1000).unwrap().policy,
            count_per_object: false,
            wait_max_ms: None,
        },
        bucket: "b",
        origin: Origin::default(),
        committed: &Plan::default().encode(0),
        seed: 7,
    };
    let mut segments = Segments::<()>::restore(start).unwrap();
    for offset in [0, last] {
        segments.advance(offset, Passed::Skipped).unwrap();
        let incoming = Incoming {
            output: "",
            schema: 0,
            offset,
            time_ms: Some(0),
            bytes: 1,
        };
        let start = |_| Ok::<_, ()>((vec![object.to_owned()], ()));
        segments.append(incoming, 0, start).unwrap();
        segments.settle().unwrap();
    }
    segments.plan();
    segments.commit().0
}

#[tokio::test]
async fn a_plan_of_the_last_release_keeps_its_paths() {
    let keys = "partitioner.class=DailyPartitioner timestamp.extractor=RecordField timestamp.field=at locale=en \
                timezone=UTC errors.tolerance=all";
    let kinds = [
        json!({"type": "int", "connect.name": "io.debezium.time.Date"}),
        json!("string"),
    ];
    let versions = kinds.map(|kind| avro("Row", json!([{"name": "at", "type": kind}])).to_string());
    // That release read 21 days as milliseconds, and took neither text for a time.
    let days = (1, &b"\x2a"[..]);
    let (millis, spaced) = (&b"\x081000"[..], &b"\x201970-01-01 00:00"[..]);
    let payloads = [days, (2, millis), (2, spaced), days, days, days];
    let object = "topics/t/year=1970/month=01/day=01/t+0+0000000000.snappy.parquet";
    let (bucket, plan) = (Arc::default(), released_plan(keys, object, 3));
    let mut task = open(keys, &bucket, plan, Surroundings::of_test());
    let report = task.put(records(Format::Avro, &versions, &payloads), 0);
    assert_eq!(report.unwrap().bad.len(), 2);
    run(&mut *task, 6).await;
    let rows = rows(&bucket).await;
    assert_eq!(rows.matches(object).count(), 2, "{rows}");
    assert_eq!(rows.matches("day=22/t+0+0000000004").count(), 2, "{rows}");
}

#[tokio::test]
async fn a_plan_of_the_last_release_has_protobufs_times_in_milliseconds() {
    let keys = "partitioner.class=FieldPartitioner partition.field.name=at";
    let schema = "syntax = 'proto3'; import 'google/protobuf/timestamp.proto'; \
                  message M { google.protobuf.Timestamp at = 1; }";
    // One second and five nanoseconds.
    let payloads = [(1, &b"\0\x0a\x04\x08\x01\x10\x05"[..]); 4];
    let object = "topics/t/at=1970-01-01T00:00:01.000Z/t+0+0000000000.snappy.parquet";
    let (bucket, plan) = (Arc::default(), released_plan(keys, object, 1));
    let mut task = open(keys, &bucket, plan, Surroundings::of_test());
    let report = task.put(records(Format::Protobuf, &[schema.into()], &payloads), 0);
    assert!(report.unwrap().bad.is_empty());
    run(&mut *task, 4).await;
    let rows = rows(&bucket).await;
    assert_eq!(rows.matches("01.000Z/t+0+0000000000").count(), 2, "{rows}");
    assert_eq!(
        rows.matches("01.000000005Z/t+0+0000000002").count(),
        2,
        "{rows}"
    );
}

#[tokio::test]
async fn a_plan_of_the_last_release_keeps_its_objects() {
    let keys = "schema.compatibility=BACKWARD";
    // That release projected offset 1 into the object of offset 0.
    let object = "topics/t/partition=0/t+0+0000000000.snappy.parquet";
    let (bucket, plan) = (Arc::default(), released_plan(keys, object, 1));
    let mut task = open(keys, &bucket, plan, Surroundings::of_test());
    let versions = renamed().map(|line| line.to_string());
    let payloads = [2, 1, 2, 1].map(|version| (version, &b"\x2a"[..]));
    task.put(records(Format::Avro, &versions, &payloads), 0)
        .unwrap();
    run(&mut *task, 4).await;
    let rows = rows(&bucket).await;
    assert_eq!(rows.matches(object).count(), 2, "{rows}");
    assert!(
        rows.ends_with("0000000003.snappy.parquet {amt: 21}\n"),
        "{rows}"
    );
}

#[tokio::test]
async fn records_beyond_another_configurations_plan_wait_in_a_paused_partition() {
    let (bucket, around) = (Arc::default(), Surroundings::of_test());
    let records = records(
        Format::Avro,
        &[renamed()[0].to_string()],
        &[(1, &b"\x2a"[..]); 4],
    );
    let mut task = open(
        "topics.dir=old",
        &bucket,
        Plan::default().encode(0),
        around.clone(),
    );
    task.put(records[..2].to_vec(), 0).unwrap();
    task.flush(0, None).unwrap();
    let (_, plan) = task.pre_commit(0).unwrap().remove(0);
    drop(task);

    let mut task = open(
        "topics.dir=new parquet.codec=gzip",
        &bucket,
        plan,
        around.clone(),
    );
    let is_planned = |record: &SinkRecord| task.planned_config(&record.original).is_some();
    assert!(
        records
            .iter()
            .map(is_planned)
            .eq([true, true, false, false])
    );
    assert_eq!(task.put(records, 0).unwrap().pause, [name()]);
    assert_eq!(task.undelivered(&name()), 4);
    assert_eq!(run(&mut *task, 4).await, [name()]);
    let old = "old/t/partition=0/t+0+0000000000.snappy.parquet {amt: 21}\n";
    let new = "new/t/partition=0/t+0+0000000002.gz.parquet {amt: 21}\n";
    assert_eq!(rows(&bucket).await, [new, new, old, old].concat());
    assert_eq!(around.held_bytes.load(Ordering::Relaxed), 0);
}
