//! A committed, an aborted and an open transaction, each with a record and a group offset.
//! The topic, the group and the transactional id have the same name.

use ottla_tests::client::{FetchAsk, code};
use ottla_tests::cluster::wait_for;
use ottla_tests::places::Places;
use ottla_tests::workload::{Producer, READ_COMMITTED, Versions, delivered};
use serde_json::{Value, json};

use super::session;

/// Two records and their markers precede the open transaction.
const OPEN_OFFSET: i64 = 4;

/// Returns the state of the producer.
pub async fn write(places: &Places, name: &str, versions: Versions) -> Value {
    super::create_topic(places, name).await;
    let mut producer = Producer::new(session(places), versions, name, name);
    assert_eq!(producer.init().await, 0);
    for (value, offset, commit) in [
        ("committed", 10, Some(true)),
        ("aborted", 20, Some(false)),
        ("open", 30, None),
    ] {
        assert_eq!(producer.add_partition(0).await, 0);
        assert_eq!(producer.produce(0, value.into()).await.0, 0);
        assert_eq!(producer.add_offsets(name).await, 0);
        assert_eq!(producer.commit_offset(name, offset).await, 0);
        if let Some(commit) = commit {
            assert_eq!(producer.end(commit).await, 0);
        }
    }
    json!([producer.id, producer.epoch, producer.sequences[&0]])
}

/// Waits for this last stable offset and group offset, and returns the values that `read_committed` delivers.
async fn committed(places: &Places, name: &str, offsets: (i64, i64)) -> Vec<bytes::Bytes> {
    wait_for(name, async || {
        let mut session = session(places);
        let (_, data) = session
            .fetch(FetchAsk::of(name, 0, 0), READ_COMMITTED)
            .await;
        let (records, next) = delivered(&data, 0).expect("intact batches");
        let found = (
            data.last_stable_offset,
            session.fetch_offset(name, name, false).await.1,
        );
        match found == offsets && next == data.last_stable_offset {
            true => Ok(records
                .into_iter()
                .filter_map(|(_, record)| record.value)
                .collect()),
            false => Err(format!(
                "offsets {found:?} instead of {offsets:?}, read up to {next}"
            )),
        }
    })
    .await
}

/// The release's producer continues and commits its open transaction, and is then fenced.
pub async fn check(places: &Places, name: &str, versions: Versions, stored: &Value) {
    assert_eq!(
        committed(places, name, (OPEN_OFFSET, 10)).await,
        ["committed"]
    );

    let (id, epoch, sequence): (i64, i16, i32) =
        serde_json::from_value(stored.clone()).expect("a producer");
    let mut producer = Producer::new(session(places), versions, name, name);
    (producer.id, producer.epoch) = (id, epoch);
    producer.sequences.insert(0, sequence - 1);
    assert_eq!(
        producer.produce(0, "open".into()).await,
        (0, OPEN_OFFSET),
        "a duplicate"
    );
    assert_eq!(
        producer.produce(0, "new".into()).await,
        (0, OPEN_OFFSET + 1)
    );
    assert_eq!(producer.end(true).await, 0);
    assert_eq!(
        committed(places, name, (OPEN_OFFSET + 3, 30)).await,
        ["committed", "open", "new"]
    );

    let mut successor = producer.clone();
    assert_eq!((successor.init().await, successor.id), (0, id));
    assert_eq!(producer.end(true).await, code::PRODUCER_FENCED);
}
