//! The default column types of new and existing connectors.

use super::*;

const SCHEMA: &str = "syntax = 'proto3'; import 'google/protobuf/timestamp.proto'; \
                      message M { google.protobuf.Timestamp at = 1; }";

/// Plans two Protobuf timestamps under `before`, crashes, and continues with two more under `after`. Returns the
/// bytes of both objects.
async fn across_a_crash(metadata: &str, before: &str, after: &str) -> Vec<Bytes> {
    let records = records(
        Format::Protobuf,
        &[SCHEMA.into()],
        &[(1, &b"\0\x0a\x02\x08\x01"[..]); 4],
    );
    let (bucket, metadata) = (Arc::<InMemory>::default(), metadata.to_owned());
    let mut task = open(
        before,
        &bucket,
        Commit {
            offset: 0,
            metadata,
        },
        Surroundings::of_test(),
    );
    task.put(records[..2].to_vec(), 0).unwrap();
    task.flush(0, None).unwrap();
    let (_, plan) = task.pre_commit(0).unwrap().remove(0);
    task = open(after, &bucket, plan, Surroundings::of_test());
    assert!(task.put(records, 0).unwrap().bad.is_empty());
    run(&mut *task, 4).await;
    let mut files = Vec::new();
    for object in bucket.list(None).try_collect::<Vec<_>>().await.unwrap() {
        files.push(
            bucket
                .get(&object.location)
                .await
                .unwrap()
                .bytes()
                .await
                .unwrap(),
        );
    }
    files
}

#[tokio::test]
async fn a_plan_and_its_connector_keep_their_types() {
    let (portable, logical) = ("ottla.column.types=portable", "ottla.column.types=logical");
    let existing = Origin::default().to_string();
    let micros = across_a_crash(&existing, portable, portable)
        .await
        .remove(0);
    let nanos = across_a_crash("", logical, logical).await.remove(0);
    assert_ne!(micros, nanos);
    for (metadata, after, expected) in [
        ("", "", [&micros, &micros]),
        ("", logical, [&micros, &nanos]),
        (existing.as_str(), "", [&nanos, &nanos]),
        (existing.as_str(), portable, [&nanos, &micros]),
    ] {
        let files = across_a_crash(metadata, "", after).await;
        assert!(files.iter().eq(expected), "{metadata:?} {after:?}");
    }
}

#[tokio::test]
async fn a_topic_of_nanoseconds_stops_the_task_instead_of_being_skipped() {
    let (whole, finer) = (
        (1, &b"\0\x0a\x02\x08\x01"[..]),
        (1, &b"\0\x0a\x02\x10\x05"[..]),
    );
    let payloads = [finer, finer, whole, finer, finer, finer, finer, whole];
    let keys = "errors.tolerance=all ottla.max.consecutive.rejections=3";
    let mut task = open(
        keys,
        &Arc::default(),
        Plan::default().encode(0),
        Surroundings::of_test(),
    );
    let report = task.put(records(Format::Protobuf, &[SCHEMA.into()], &payloads), 0);
    assert!(
        report
            .unwrap()
            .bad
            .iter()
            .map(|bad| bad.record.offset)
            .eq([0, 1, 3])
    );
    assert_eq!(task.pre_commit(0).unwrap()[0].1.offset, 2);
    task.committed(0).unwrap();
    let (SinkError::Fatal(error) | SinkError::Retriable(error)) = task.flush(0, None).unwrap_err();
    assert!(error.message.contains(ROUNDING_KEY), "{error}");
    assert!(ottla_connect::sink::is_permanent(&error));
}
