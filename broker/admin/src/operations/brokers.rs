//! A broker's disk usage, and its removal from the cluster.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use kafka_protocol::messages::{BrokerId, UnregisterBrokerRequest};
use serde::Serialize;

use super::partitions::{self, Placement};
use crate::metadata::{Broker, Metadata, topic_name};
use crate::{Cluster, Error, Result, Warnings, check, log_dirs, topics};

#[derive(Debug, Default, Serialize)]
pub struct DiskUsage {
    pub directories: Vec<Directory>,
    pub warnings: Warnings,
}

#[derive(Debug, Serialize)]
pub struct Directory {
    pub broker: i32,
    pub path: String,
    pub total_bytes: Option<i64>,
    pub free_bytes: Option<i64>,
    /// The largest first.
    pub topics: Vec<TopicSize>,
}

#[derive(Debug, Serialize)]
pub struct TopicSize {
    pub topic: String,
    pub partitions: usize,
    pub size_bytes: i64,
}

pub fn live(metadata: &Metadata, id: i32) -> Result<&Broker> {
    metadata.broker(id).ok_or_else(|| {
        Error::not_found(format!(
            "broker {id} is not running. `ottla cluster info` shows the brokers"
        ))
    })
}

/// The data directories of one broker, or of all that are running.
pub async fn disk_usage(cluster: &Cluster, broker: Option<i32>) -> Result<DiskUsage> {
    let metadata = cluster.metadata().await?;
    let brokers = match broker {
        Some(id) => vec![live(&metadata, id)?.clone()],
        None => metadata.brokers.clone(),
    };
    let mut topics = Vec::new();
    for (name, topic) in &metadata.topics {
        topics.push(
            DescribableLogDirTopic::default()
                .with_topic(topic_name(name))
                .with_partitions(topic.partitions.iter().map(|p| p.partition).collect()),
        );
    }
    let responses = log_dirs::describe(cluster, &brokers, topics).await;
    if let Some(Err(error)) = responses
        .first()
        .filter(|_| responses.iter().all(Result::is_err))
    {
        return Err(error.clone());
    }
    let mut usage = DiskUsage::default();
    for (broker, response) in brokers.iter().zip(responses) {
        for result in usage.warnings.keep(response).unwrap_or_default() {
            let action = format!("read {} of broker {}", result.log_dir, broker.id);
            usage.warnings.keep(check(&action, result.error_code, None));
            usage.directories.push(directory(broker.id, result));
        }
    }
    Ok(usage)
}

fn directory(broker: i32, result: DescribeLogDirsResult) -> Directory {
    let mut topics = Vec::new();
    for topic in result.topics.iter().filter(|t| !t.partitions.is_empty()) {
        let sizes = topic.partitions.iter().map(|p| p.partition_size.max(0));
        topics.push(TopicSize {
            topic: topic.name.to_string(),
            partitions: topic.partitions.len(),
            size_bytes: sizes.fold(0, i64::saturating_add),
        });
    }
    topics.sort_by(|a, b| (b.size_bytes, &a.topic).cmp(&(a.size_bytes, &b.topic)));
    Directory {
        broker,
        path: result.log_dir.to_string(),
        total_bytes: Some(result.total_bytes).filter(|bytes| *bytes >= 0),
        free_bytes: Some(result.usable_bytes).filter(|bytes| *bytes >= 0),
        topics,
    }
}

/// The partitions that still have a replica on a broker. Fails if it runs, because it would register again.
pub async fn plan_unregister(cluster: &Cluster, id: i32) -> Result<Vec<Placement>> {
    let (metadata, mut placements) = partitions::select(cluster, &[]).await?;
    if metadata.broker(id).is_some() {
        return Err(Error::conflict(format!(
            "broker {id} is running, and would register again. Stop it first"
        )));
    }
    placements.retain(|placement| placement.state.replicas.contains(&id));
    Ok(placements)
}

pub async fn unregister(cluster: &Cluster, id: i32) -> Result<()> {
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(id));
    topics::submit(|| async {
        let response = cluster.call_any(0..=0, &request).await?;
        if response.error_code == ResponseError::BrokerIdNotRegistered.code() {
            return Err(Error::not_found(format!("broker {id} is not registered")));
        }
        let action = format!("unregister broker {id}");
        check(&action, response.error_code, response.error_message)
    })
    .await
}
