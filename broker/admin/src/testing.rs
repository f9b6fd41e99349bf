//! Metadata and records for unit tests.

use bytes::Bytes;
use ottla_connect::data::{RawRecord, TimestampType};

use crate::metadata::{Broker, Metadata, Partition, Topic};

pub fn broker(id: i32) -> Broker {
    Broker {
        id,
        address: format!("127.0.0.1:{id}"),
        rack: None,
    }
}

/// The live brokers and the topic `t`, whose replicas are 1, 2 and 3. Each partition is its leader and its in-sync replicas.
pub fn metadata(live: &[i32], partitions: &[(Option<i32>, &[i32])]) -> Metadata {
    let partitions = partitions.iter().zip(0..);
    let partitions = partitions.map(|(&(leader, in_sync), partition)| Partition {
        partition,
        leader,
        replicas: vec![1, 2, 3],
        in_sync_replicas: in_sync.to_vec(),
    });
    let topic = Topic {
        id: None,
        internal: false,
        partitions: partitions.collect(),
        pinned: None,
    };
    let mut metadata = Metadata::default();
    metadata.brokers.extend(live.iter().copied().map(broker));
    metadata.topics.insert("t".into(), topic);
    metadata
}

pub fn record(offset: i64, key: Option<Bytes>, value: Option<Bytes>) -> RawRecord {
    RawRecord {
        topic: "t".into(),
        partition: 2,
        offset,
        timestamp: Some(1_772_366_400_123),
        timestamp_type: TimestampType::CreateTime,
        key,
        value,
        headers: Vec::new(),
    }
}
