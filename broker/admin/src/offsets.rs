//! Looks up partition offsets, with one request for each leader.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest};

use crate::metadata::{Metadata, topic_name};
use crate::{Cluster, Error, Result, check, retry};

/// A topic's name and a partition's number.
pub type TopicPartition = (String, i32);
pub type Offsets = BTreeMap<TopicPartition, Result<i64>>;

/// The offset for a time after the last record.
const NO_OFFSET: i64 = -1;
const CONSUMER_REPLICA_ID: BrokerId = BrokerId(-1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    Start,
    /// The high watermark.
    End,
    /// The end for a consumer with `isolation.level=read_committed`.
    LastStable,
    /// The first record at or after this time in Unix milliseconds, or the end if there is none.
    Time(i64),
}

impl Position {
    fn query(self) -> Query {
        let timestamp = match self {
            Position::Start => -2,
            Position::End | Position::LastStable => -1,
            Position::Time(time) => time.max(0),
        };
        Query {
            timestamp,
            read_committed: self == Position::LastStable,
            version: 5,
        }
    }
}

/// A ListOffsets request without its partitions.
#[derive(Clone, Copy)]
pub(crate) struct Query {
    timestamp: i64,
    read_committed: bool,
    version: i16,
}

impl Query {
    pub const LOCAL_START: Query = Query {
        timestamp: -4,
        read_committed: false,
        version: 8,
    };
    /// The offset is negative if nothing is tiered.
    pub const LAST_TIERED: Query = Query {
        timestamp: -5,
        read_committed: false,
        version: 9,
    };
}

/// The offsets of all of `partitions`. Retries during leader changes, and fails if any offset is unavailable.
pub async fn require(
    cluster: &Cluster,
    partitions: &[TopicPartition],
    position: Position,
) -> Result<BTreeMap<TopicPartition, i64>> {
    let topics: BTreeSet<&str> = partitions.iter().map(|(topic, _)| topic.as_str()).collect();
    let topics = Vec::from_iter(topics);
    retry(|| async {
        let metadata = cluster.metadata_of(&topics).await?;
        let offsets = list(cluster, &metadata, partitions, position).await;
        offsets
            .into_iter()
            .map(|(partition, offset)| Ok((partition, offset?)))
            .collect()
    })
    .await
}

/// An offset or an error for each of `partitions`, without retries.
pub async fn list(
    cluster: &Cluster,
    metadata: &Metadata,
    partitions: &[TopicPartition],
    position: Position,
) -> Offsets {
    let Position::Time(_) = position else {
        return ask_leaders(cluster, metadata, partitions, position.query()).await;
    };
    // The end is read first, so that a record written between the two requests is not skipped.
    let mut offsets = ask_leaders(cluster, metadata, partitions, Position::End.query()).await;
    let found = ask_leaders(cluster, metadata, partitions, position.query()).await;
    offsets.extend(
        found
            .into_iter()
            .filter(|(_, offset)| *offset != Ok(NO_OFFSET)),
    );
    offsets
}

type ByTopic<'a> = BTreeMap<&'a str, BTreeSet<i32>>;

pub(crate) async fn ask_leaders(
    cluster: &Cluster,
    metadata: &Metadata,
    partitions: &[TopicPartition],
    query: Query,
) -> Offsets {
    let mut offsets = Offsets::new();
    let mut by_leader: BTreeMap<&str, ByTopic> = BTreeMap::new();
    for (topic, partition) in partitions {
        match metadata.leader(topic, *partition) {
            Ok(leader) => {
                let topics = by_leader.entry(&leader.address).or_default();
                topics.entry(topic).or_default().insert(*partition);
            }
            Err(error) => {
                offsets.insert((topic.clone(), *partition), Err(error));
            }
        }
    }
    let mut calls = Vec::new();
    for (address, topics) in &by_leader {
        calls.push(ask_leader(cluster, address, topics, query));
    }
    offsets.extend(join_all(calls).await.into_iter().flatten());
    offsets
}

async fn ask_leader(
    cluster: &Cluster,
    address: &str,
    topics: &ByTopic<'_>,
    query: Query,
) -> Offsets {
    let (returned, missing) = match cluster
        .call_briefly(
            address,
            query.version..=query.version,
            &request(topics, query),
        )
        .await
    {
        Ok(response) => (
            response.topics,
            Error::unavailable(format!("{address}: the response lacks a partition")),
        ),
        Err(error) => (Vec::new(), error),
    };
    let mut found = BTreeMap::new();
    for topic in &returned {
        let name = topic.name.as_str();
        let action = format!("read the offsets of topic {name}");
        for partition in &topic.partitions {
            let offset = check(&action, partition.error_code, None).map(|()| partition.offset);
            found.insert((name, partition.partition_index), offset);
        }
    }
    let mut offsets = Offsets::new();
    for (&topic, partitions) in topics {
        for &partition in partitions {
            let offset = found
                .remove(&(topic, partition))
                .unwrap_or_else(|| Err(missing.clone()));
            offsets.insert((topic.to_owned(), partition), offset);
        }
    }
    offsets
}

fn request(topics: &ByTopic, query: Query) -> ListOffsetsRequest {
    let partition = |index: &i32| {
        ListOffsetsPartition::default()
            .with_partition_index(*index)
            .with_timestamp(query.timestamp)
    };
    let topics = topics.iter().map(|(name, partitions)| {
        ListOffsetsTopic::default()
            .with_name(topic_name(name))
            .with_partitions(partitions.iter().map(partition).collect())
    });
    ListOffsetsRequest::default()
        .with_replica_id(CONSUMER_REPLICA_ID)
        .with_isolation_level(query.read_committed.into())
        .with_topics(topics.collect())
}
