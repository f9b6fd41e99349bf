//! Deletes a group's offsets in some topics.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{
    DeleteShareGroupOffsetsRequest, GroupId, OffsetDeleteRequest, OffsetFetchRequest,
};
use ottla_base::connector_offsets::kept_metadata;
use serde::Serialize;

use super::partitions::{self, Outcome, Placement};
use super::text;
use crate::groups::{self, Selection};
use crate::metadata::topic_name;
use crate::{Cluster, Error, Result, check, retry};

#[derive(Debug, Serialize)]
pub struct Plan {
    pub group: String,
    /// Ordered by topic and partition.
    pub offsets: Vec<Offset>,
    #[serde(skip)]
    is_share_group: bool,
}

#[derive(Debug, Serialize)]
pub struct Offset {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
}

/// Changes nothing. Fails if the group has no offset in the selected partitions.
pub async fn plan(cluster: &Cluster, group: &str, selections: &[Selection]) -> Result<Plan> {
    let description = groups::describe(cluster, group).await?;
    let is_share_group = description.group.kind == "share";
    if is_share_group && selections.iter().any(|s| s.partitions.is_some()) {
        return Err(Error::invalid(
            "a share group's offsets are deleted for a whole topic. Name no partitions",
        ));
    }
    let (_, placements) = partitions::select(cluster, selections).await?;
    let selected = BTreeSet::from_iter(placements.iter().map(Placement::key));
    let mut offsets = Vec::new();
    for row in description.lag.partitions {
        let key = (row.topic, row.partition);
        if let Some(offset) = row.offset.filter(|_| selected.contains(&key)) {
            offsets.push(Offset {
                topic: key.0,
                partition: key.1,
                offset,
            });
        }
    }
    if offsets.is_empty() {
        return Err(Error::not_found(format!(
            "group {group} has no offsets in these partitions. `ottla group describe` shows its offsets"
        )));
    }
    if !is_share_group && is_connectors(cluster, group).await? {
        return Err(Error::conflict(format!(
            "group {group} belongs to a connector, whose record ids depend on its offsets. \
             Use `ottla connector offsets`"
        )));
    }
    Ok(Plan {
        group: group.to_owned(),
        offsets,
        is_share_group,
    })
}

async fn is_connectors(cluster: &Cluster, group: &str) -> Result<bool> {
    let named = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(None);
    let request = OffsetFetchRequest::default().with_groups(vec![named]);
    retry(|| async {
        let mut is_kept = false;
        for found in cluster
            .call_coordinator(group, 8..=8, &request)
            .await?
            .groups
        {
            check("read the offsets", found.error_code, None)?;
            let partitions = found.topics.iter().flat_map(|topic| &topic.partitions);
            let mut notes = partitions.flat_map(|partition| &partition.metadata);
            is_kept |= notes.any(|note| !kept_metadata(note).is_empty());
        }
        Ok(is_kept)
    })
    .await
}

pub async fn apply(cluster: &Cluster, plan: &Plan) -> Outcome {
    let mut outcome = Outcome::default();
    for offsets in plan.offsets.chunk_by(|a, b| a.topic == b.topic) {
        let deleted = match plan.is_share_group {
            true => retry(|| delete_start_offsets(cluster, &plan.group, &offsets[0].topic)).await,
            false => retry(|| delete_offsets(cluster, &plan.group, offsets)).await,
        };
        match deleted {
            Ok(()) => {
                let keys = offsets.iter().map(|o| (o.topic.clone(), o.partition));
                outcome.changed.extend(keys);
            }
            Err(error) => outcome.errors.push(explain(error, plan, &offsets[0].topic)),
        }
    }
    outcome
}

fn explain(error: Error, plan: &Plan, topic: &str) -> Error {
    match error.code() {
        Some(ResponseError::GroupSubscribedToTopic | ResponseError::NonEmptyGroup) => {
            Error::conflict(format!(
                "cannot delete the offsets in topic {topic}: group {} has active members. Stop its consumers",
                plan.group
            ))
        }
        _ => error,
    }
}

async fn delete_offsets(cluster: &Cluster, group: &str, offsets: &[Offset]) -> Result<()> {
    let name = &offsets[0].topic;
    let partition =
        |o: &Offset| OffsetDeleteRequestPartition::default().with_partition_index(o.partition);
    let topic = OffsetDeleteRequestTopic::default()
        .with_name(topic_name(name))
        .with_partitions(offsets.iter().map(partition).collect());
    let request = OffsetDeleteRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(vec![topic]);
    let response = cluster.call_coordinator(group, 0..=0, &request).await?;
    let action = format!("delete the offsets in topic {name}");
    check(&action, response.error_code, None)?;
    let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
    results.try_for_each(|result| check(&action, result.error_code, None))
}

async fn delete_start_offsets(cluster: &Cluster, group: &str, name: &str) -> Result<()> {
    let topic = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name(name));
    let request = DeleteShareGroupOffsetsRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(vec![topic]);
    let response = cluster.call_coordinator(group, 0..=0, &request).await?;
    let action = format!("delete the offsets in topic {name}");
    check(&action, response.error_code, response.error_message)?;
    let mut results = response.responses.into_iter();
    results.try_for_each(|result| check(&action, result.error_code, result.error_message))
}
