//! Producers as the leaders of partitions know them.

use std::collections::BTreeMap;

use kafka_protocol::messages::DescribeProducersRequest;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use serde::Serialize;

use crate::metadata::topic_name;
use crate::offsets::TopicPartition;
use crate::{Cluster, Result, check, retry};

#[derive(Debug, Serialize)]
pub struct Producer {
    pub topic: String,
    pub partition: i32,
    pub producer_id: i64,
    pub producer_epoch: i32,
    pub last_sequence: i32,
    /// The timestamp of its last record, in Unix milliseconds.
    pub last_timestamp: Option<i64>,
    /// Where its open transaction begins.
    pub transaction_start_offset: Option<i64>,
    #[serde(skip)]
    pub(super) coordinator_epoch: i32,
}

/// The idempotent and transactional producers of these partitions, in order. Fails if any partition does.
pub async fn producers(cluster: &Cluster, partitions: &[TopicPartition]) -> Result<Vec<Producer>> {
    retry(|| async {
        let metadata = cluster.metadata().await?;
        let mut by_leader: BTreeMap<&str, BTreeMap<&str, Vec<i32>>> = BTreeMap::new();
        for (topic, partition) in partitions {
            let leader = metadata.leader(topic, *partition)?;
            let topics = by_leader.entry(&leader.address).or_default();
            topics.entry(topic).or_default().push(*partition);
        }
        let mut producers = Vec::new();
        for (address, topics) in by_leader {
            producers.extend(ask_leader(cluster, address, topics).await?);
        }
        producers.sort_by_key(|p| (p.topic.clone(), p.partition, p.producer_id));
        Ok(producers)
    })
    .await
}

async fn ask_leader(
    cluster: &Cluster,
    address: &str,
    topics: BTreeMap<&str, Vec<i32>>,
) -> Result<Vec<Producer>> {
    let topics = topics.into_iter().map(|(name, partitions)| {
        TopicRequest::default()
            .with_name(topic_name(name))
            .with_partition_indexes(partitions)
    });
    let request = DescribeProducersRequest::default().with_topics(topics.collect());
    let mut producers = Vec::new();
    for topic in cluster.call(address, 0..=0, &request).await?.topics {
        for result in topic.partitions {
            let (name, partition) = (topic.name.as_str(), result.partition_index);
            let action = format!("read the producers of {name}:{partition}");
            check(&action, result.error_code, result.error_message)?;
            producers.extend(result.active_producers.iter().map(|state| Producer {
                topic: name.to_owned(),
                partition,
                producer_id: state.producer_id.0,
                producer_epoch: state.producer_epoch,
                last_sequence: state.last_sequence,
                last_timestamp: Some(state.last_timestamp).filter(|time| *time >= 0),
                transaction_start_offset: Some(state.current_txn_start_offset).filter(|o| *o >= 0),
                coordinator_epoch: state.coordinator_epoch,
            }));
        }
    }
    Ok(producers)
}
