//! Writes the offsets of a group without members.

use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, OffsetCommitRequest};

use super::connector::Marks;
use super::{Change, Plan, explain, group_id};
use crate::metadata::topic_name;
use crate::{Cluster, Result, check, retry};

/// A request becomes one record batch, which must fit into the default `max.message.bytes`.
const PARTITIONS_PER_REQUEST: usize = 1_000;

/// Brokers authorize each topic by itself. A request has one topic, so that an error can say what was written.
pub async fn write(cluster: &Cluster, plan: &Plan, is_share_group: bool) -> Result<()> {
    let topics = plan.changes.chunk_by(|a, b| a.topic == b.topic);
    let requests: Vec<_> = topics
        .flat_map(|topic| topic.chunks(PARTITIONS_PER_REQUEST))
        .collect();
    let marks = match is_share_group {
        true => Marks::default(),
        false => Marks::read(cluster, &plan.group).await?,
    };
    let mut written = 0;
    for changes in requests {
        let result = match is_share_group {
            true => retry(|| alter_start_offsets(cluster, &plan.group, changes)).await,
            false => retry(|| commit(cluster, &plan.group, changes, &marks)).await,
        };
        if let Err(error) = result {
            let mut error = explain(error, &plan.group);
            if written > 0 {
                let total = plan.changes.len();
                error.message +=
                    &format!(". The first {written} of {total} offsets were already set");
            }
            return Err(error);
        }
        written += changes.len();
    }
    Ok(())
}

fn action(group: &str, changes: &[Change]) -> String {
    format!(
        "set the offsets of group {group} in topic {}",
        changes[0].topic
    )
}

async fn commit(cluster: &Cluster, group: &str, changes: &[Change], marks: &Marks) -> Result<()> {
    let partition = |change: &Change| {
        let key = (change.topic.clone(), change.partition);
        let metadata = marks.metadata(&key, change.current_offset.is_some());
        OffsetCommitRequestPartition::default()
            .with_partition_index(change.partition)
            .with_committed_offset(change.new_offset)
            .with_committed_metadata(Some(metadata.to_owned().into()))
    };
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(&changes[0].topic))
        .with_partitions(changes.iter().map(partition).collect());
    let request = OffsetCommitRequest::default()
        .with_group_id(group_id(group))
        .with_topics(vec![topic]);
    let response = cluster.call_coordinator(group, 2..=7, &request).await?;
    let action = action(group, changes);
    let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
    results.try_for_each(|result| check(&action, result.error_code, None))
}

async fn alter_start_offsets(cluster: &Cluster, group: &str, changes: &[Change]) -> Result<()> {
    let partition = |change: &Change| {
        AlterShareGroupOffsetsRequestPartition::default()
            .with_partition_index(change.partition)
            .with_start_offset(change.new_offset)
    };
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(topic_name(&changes[0].topic))
        .with_partitions(changes.iter().map(partition).collect());
    let request = AlterShareGroupOffsetsRequest::default()
        .with_group_id(group_id(group))
        .with_topics(vec![topic]);
    let response = cluster.call_coordinator(group, 0..=0, &request).await?;
    let action = action(group, changes);
    check(&action, response.error_code, response.error_message)?;
    let mut results = response
        .responses
        .into_iter()
        .flat_map(|topic| topic.partitions);
    results.try_for_each(|result| check(&action, result.error_code, result.error_message))
}
