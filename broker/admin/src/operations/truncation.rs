//! Deletes the oldest records of partitions in two steps: a plan with absolute offsets, and its application.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use serde::Serialize;

use super::BROKER_TIMEOUT_MS;
use super::partitions::{self, Outcome, Placement};
use crate::groups::Selection;
use crate::metadata::topic_name;
use crate::offsets::{self, Position};
use crate::{Cluster, Error, Result, check, retry, topics};

/// The first record that stays.
#[derive(Clone, Copy, Debug)]
pub enum Before {
    End,
    Offset(i64),
    /// The first record at or after this time in Unix milliseconds.
    Time(i64),
}

#[derive(Debug, Serialize)]
pub struct Plan {
    pub topic: String,
    /// The partitions that lose records.
    pub changes: Vec<Change>,
}

#[derive(Debug, Serialize)]
pub struct Change {
    pub partition: i32,
    pub start_offset: i64,
    pub new_start_offset: i64,
    pub end_offset: i64,
}

/// Changes nothing.
pub async fn plan(cluster: &Cluster, selection: &Selection, before: Before) -> Result<Plan> {
    let topic = selection.topic.clone();
    let (_, placements) = partitions::select(cluster, std::slice::from_ref(selection)).await?;
    let keys = Vec::from_iter(placements.iter().map(Placement::key));
    if matches!(before, Before::Offset(_)) && keys.len() > 1 {
        return Err(Error::invalid(format!(
            "an offset belongs to one partition. Name it, as in {topic}:0"
        )));
    }
    // Reading the configuration needs a right that deleting does not. Then the broker refuses later.
    let configs = topics::configs(cluster, &topic).await.unwrap_or_default();
    let policy = configs.iter().find(|entry| entry.name == "cleanup.policy");
    if policy.is_some_and(|entry| entry.value.as_deref() == Some("compact")) {
        return Err(compacted(&topic));
    }
    let at_time = match before {
        Before::Time(time) => offsets::require(cluster, &keys, Position::Time(time)).await?,
        _ => Default::default(),
    };
    let starts = offsets::require(cluster, &keys, Position::Start).await?;
    let ends = offsets::require(cluster, &keys, Position::End).await?;
    let mut changes = Vec::new();
    for key in &keys {
        let (partition, start_offset, end_offset) = (key.1, starts[key], ends[key]);
        let new_start_offset = match before {
            Before::End => end_offset,
            Before::Offset(offset) => offset,
            Before::Time(_) => at_time[key],
        };
        if new_start_offset > end_offset {
            return Err(Error::invalid(format!(
                "{topic}:{partition} ends at offset {end_offset}. `--before end` deletes all its records"
            )));
        }
        if new_start_offset > start_offset {
            changes.push(Change {
                partition,
                start_offset,
                new_start_offset,
                end_offset,
            });
        }
    }
    Ok(Plan { topic, changes })
}

/// Deletes exactly the plan's records, and stops at the first partition that fails.
pub async fn apply(cluster: &Cluster, plan: &Plan) -> Outcome {
    let mut outcome = Outcome::default();
    for change in &plan.changes {
        let deleted = retry(|| delete(cluster, &plan.topic, change)).await;
        outcome.add((plan.topic.clone(), change.partition), deleted);
        if !outcome.errors.is_empty() {
            break;
        }
    }
    outcome
}

async fn delete(cluster: &Cluster, topic: &str, change: &Change) -> Result<()> {
    let partition = DeleteRecordsPartition::default()
        .with_partition_index(change.partition)
        .with_offset(change.new_start_offset);
    let named = DeleteRecordsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![named])
        .with_timeout_ms(BROKER_TIMEOUT_MS);
    let metadata = cluster.metadata_of(&[topic]).await?;
    let leader = metadata.leader(topic, change.partition)?;
    let response = cluster.call(&leader.address, 1..=1, &request).await?;
    for result in response.topics.iter().flat_map(|topic| &topic.partitions) {
        if result.error_code == ResponseError::PolicyViolation.code() {
            return Err(compacted(topic));
        }
        let action = format!("delete records of {topic}:{}", change.partition);
        check(&action, result.error_code, None)?;
    }
    Ok(())
}

fn compacted(topic: &str) -> Error {
    Error::invalid(format!(
        "topic {topic} has cleanup.policy=compact, which allows no deletion by offset. Write tombstones for its keys"
    ))
}
