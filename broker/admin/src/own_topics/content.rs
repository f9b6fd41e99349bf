//! Tells from the oldest records of a topic whether a schema registry or a Connect worker wrote them.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use ottla_client::Batches;
use ottla_proto::limits::DECOMPRESSED_BATCH_BYTES;
use serde_json::Value;

use super::{CONNECTORS, OFFSETS, SCHEMAS, STATUSES};
use crate::metadata::{Metadata, topic_name};
use crate::offsets::{self, Position};
use crate::{Cluster, Result, check};

/// A larger batch is returned only to the first topic of a request.
const BYTES_PER_TOPIC: i32 = 16 << 10;
/// The start of a worker's key, and a field of its value.
const WORKER_RECORDS: [(&str, &str, &str); 8] = [
    ("connector-", "/properties/connector.class", CONNECTORS),
    ("task-", "/properties/task.class", CONNECTORS),
    ("task-", "/properties/connector.class", CONNECTORS),
    ("target-state-", "/state", CONNECTORS),
    ("session-key", "/creation-timestamp", CONNECTORS),
    ("status-connector-", "/worker_id", STATUSES),
    ("status-task-", "/worker_id", STATUSES),
    ("status-topic-", "/topic/connector", STATUSES),
];

pub enum Verdict {
    Own(&'static str),
    Other,
    /// The topic is empty, or begins with nothing but tombstones.
    NoRecords,
}

/// Reads the first partition of each topic that has records, with one request for each leader.
pub async fn examine(
    cluster: &Cluster,
    metadata: &Metadata,
    names: Vec<String>,
) -> BTreeMap<String, Result<Verdict>> {
    let (mut verdicts, mut partitions) = (BTreeMap::new(), Vec::new());
    for name in names {
        for partition in &metadata.topics[&name].partitions {
            partitions.push((name.clone(), partition.partition));
        }
        verdicts.insert(name, Ok(Verdict::NoRecords));
    }
    let (mut starts, ends) = tokio::join!(
        offsets::list(cluster, metadata, &partitions, Position::Start),
        offsets::list(cluster, metadata, &partitions, Position::End),
    );
    let mut chosen = BTreeMap::new();
    for (key, end) in ends {
        match (starts.remove(&key), end) {
            (Some(Ok(start)), Ok(end)) if start < end => {
                chosen.entry(key.0).or_insert((key.1, start));
            }
            (Some(Err(error)), _) | (_, Err(error)) => drop(verdicts.insert(key.0, Err(error))),
            _ => {}
        }
    }
    let mut requests: BTreeMap<String, FetchRequest> = BTreeMap::new();
    for (name, (partition, start)) in chosen {
        let Ok(leader) = metadata.leader(&name, partition) else {
            continue;
        };
        let partition = FetchPartition::default()
            .with_partition(partition)
            .with_fetch_offset(start)
            .with_partition_max_bytes(BYTES_PER_TOPIC);
        let topic = FetchTopic::default()
            .with_topic(topic_name(&name))
            .with_partitions(vec![partition]);
        let request = requests.entry(leader.address.clone()).or_default();
        request.topics.push(topic);
    }
    let mut calls = Vec::new();
    for (address, request) in &requests {
        calls.push(cluster.call_briefly(address, 11..=11, request));
    }
    let responses = join_all(calls).await;
    for (request, response) in requests.values().zip(responses) {
        match response {
            Ok(response) => {
                for topic in &response.responses {
                    for data in &topic.partitions {
                        verdicts.insert(topic.topic.to_string(), judge(&topic.topic, data));
                    }
                }
            }
            Err(error) => {
                for topic in &request.topics {
                    verdicts.insert(topic.topic.to_string(), Err(error.clone()));
                }
            }
        }
    }
    verdicts
}

fn judge(name: &str, data: &PartitionData) -> Result<Verdict> {
    check(&format!("read topic {name}"), data.error_code, None)?;
    let (mut batches, mut has_values, mut found) = (Batches::of(data), false, None);
    while let Some(size) = batches.next_size() {
        let read = batches.read(size, DECOMPRESSED_BATCH_BYTES, |_, record| {
            has_values |= record.value.is_some();
            found = found.or_else(|| purpose(record.key?, record.value));
        });
        if read.is_err() {
            break;
        }
    }
    Ok(match (found, has_values) {
        (Some(purpose), _) => Verdict::Own(purpose),
        (None, true) => Verdict::Other,
        (None, false) => Verdict::NoRecords,
    })
}

fn purpose(key: &[u8], value: Option<&[u8]>) -> Option<&'static str> {
    let json = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).ok();
    match json(key) {
        Some(Value::Object(key)) if key.contains_key("keytype") && key.contains_key("magic") => {
            Some(SCHEMAS)
        }
        // A connector's name and its source partition.
        Some(Value::Array(key)) if matches!(key[..], [Value::String(_), Value::Object(_)]) => {
            Some(OFFSETS)
        }
        _ => WORKER_RECORDS.iter().find_map(|(start, field, purpose)| {
            let value = value.filter(|_| key.starts_with(start.as_bytes()))?;
            json(value)?.pointer(field).map(|_| *purpose)
        }),
    }
}
