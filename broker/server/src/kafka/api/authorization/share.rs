//! Requests of share group members, and requests that describe or change share groups.

use std::collections::HashMap;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponsePartition,
    DescribeShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::share_acknowledge_response::{
    LeaderIdAndEpoch, PartitionData, ShareAcknowledgeTopicResponse,
};
use kafka_protocol::messages::*;
use ottla_security::acl::Operation::{self, Delete, Describe, Read};
use ottla_security::acl::ResourceType::{Group, Topic};

use super::groups::describe_all;
use super::{Checks, Rule, Verdict, remove_denied};
use crate::kafka::api::errors::{NONE, Refusal};
use crate::kafka::api::share_group_heartbeat::check_enabled;

fn share_group(checks: &Checks<'_>, operation: Operation, id: &str) -> Result<(), Refusal> {
    check_enabled(checks.services)?;
    checks.group(operation, id)
}

/// For ShareFetch and ShareAcknowledge, whose group id is nullable.
pub(super) fn consume(checks: &Checks<'_>, id: Option<&GroupId>) -> Result<(), Refusal> {
    check_enabled(checks.services)?;
    let invalid = || Refusal::new(ResponseError::InvalidRequest, "The group id is invalid.");
    checks.group(Read, id.ok_or_else(invalid)?)
}

impl Rule for ShareGroupHeartbeatRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<ShareGroupHeartbeatResponse> {
        let checked = share_group(checks, Read, &self.group_id)
            .and_then(|()| describe_all(checks, self.subscribed_topic_names.iter().flatten()));
        Verdict::whole(checked, |refusal| failed!(Self::Response, refusal))
    }
}

impl Rule for ShareAcknowledgeRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<ShareAcknowledgeResponse> {
        if let Err(refusal) = consume(checks, self.group_id.as_ref()) {
            return Verdict::Denied(failed!(Self::Response, refusal));
        }
        let image = checks.services.metadata.current();
        let denied = remove_denied(
            &mut self.topics,
            |asked| match image.topic_by_id(asked.topic_id) {
                Some(topic) => checks.topic(Read, &topic.name),
                None => Err(ResponseError::UnknownTopicId.into()),
            },
            |topic, refusal| {
                let no_hint = LeaderIdAndEpoch::default()
                    .with_leader_id(-1)
                    .with_leader_epoch(-1);
                let result = failed!(PartitionData, refusal).with_current_leader(no_hint);
                let indexes = topic.partitions.iter().map(|asked| asked.partition_index);
                ShareAcknowledgeTopicResponse::default()
                    .with_topic_id(topic.topic_id)
                    .with_partitions(
                        indexes
                            .map(|index| result.clone().with_partition_index(index))
                            .collect(),
                    )
            },
        );
        Verdict::amend(|response: &mut ShareAcknowledgeResponse, _| {
            if response.error_code == NONE {
                response.responses.extend(denied);
            }
        })
    }
}

/// A group is denied if any of its members is assigned a topic that the principal may not describe.
impl Rule for ShareGroupDescribeRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<ShareGroupDescribeResponse> {
        let refused = |id: &GroupId, refusal: Refusal| {
            failed!(share_group_describe_response::DescribedGroup, refusal)
                .with_group_id(id.clone())
        };
        let denied = remove_denied(
            &mut self.group_ids,
            |id| share_group(checks, Describe, id),
            refused,
        );
        let with_operations = self.include_authorized_operations;
        Verdict::amend(move |response: &mut ShareGroupDescribeResponse, checks| {
            for group in response
                .groups
                .iter_mut()
                .filter(|group| group.error_code == NONE)
            {
                let topics = group
                    .members
                    .iter()
                    .flat_map(|m| &m.assignment.topic_partitions);
                if let Err(refusal) = describe_all(checks, topics.map(|topic| &topic.topic_name)) {
                    *group = refused(&group.group_id, refusal);
                } else if with_operations {
                    group.authorized_operations = checks.access.operations(Group, &group.group_id);
                }
            }
            response.groups.extend(denied);
        })
    }
}

/// A named topic is denied without Describe. A request for all topics omits those.
impl Rule for DescribeShareGroupOffsetsRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<DescribeShareGroupOffsetsResponse> {
        let refused = |topic: &DescribeShareGroupOffsetsRequestTopic, refusal: Refusal| {
            let result =
                failed!(DescribeShareGroupOffsetsResponsePartition, refusal).with_start_offset(-1);
            let results = topic
                .partitions
                .iter()
                .map(|index| result.clone().with_partition_index(*index));
            DescribeShareGroupOffsetsResponseTopic::default()
                .with_topic_name(topic.topic_name.clone())
                .with_partitions(results.collect())
        };
        let denied_groups = remove_denied(
            &mut self.groups,
            |group| share_group(checks, Describe, &group.group_id),
            |group, refusal| {
                failed!(DescribeShareGroupOffsetsResponseGroup, refusal)
                    .with_group_id(group.group_id.clone())
            },
        );
        let mut denied_topics = HashMap::new();
        for group in &mut self.groups {
            let named = group.topics.as_mut();
            let denied = named.map(|topics| {
                remove_denied(topics, |t| checks.topic(Describe, &t.topic_name), refused)
            });
            // The handler responds only to the first mention of a group.
            denied_topics
                .entry(group.group_id.clone())
                .or_insert(denied);
        }
        Verdict::amend(
            move |response: &mut DescribeShareGroupOffsetsResponse, checks| {
                for group in &mut response.groups {
                    match denied_topics.remove(&group.group_id).flatten() {
                        Some(denied) if group.error_code == NONE => group.topics.extend(denied),
                        _ => group
                            .topics
                            .retain(|topic| checks.lists(Topic, &topic.topic_name)),
                    }
                }
                response.groups.extend(denied_groups);
            },
        )
    }
}

impl Rule for AlterShareGroupOffsetsRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<AlterShareGroupOffsetsResponse> {
        if let Err(refusal) = share_group(checks, Read, &self.group_id) {
            return Verdict::Denied(failed!(Self::Response, refusal));
        }
        let denied = remove_denied(
            &mut self.topics,
            |topic| checks.topic(Read, &topic.topic_name),
            |topic, refusal| {
                let result = failed!(AlterShareGroupOffsetsResponsePartition, refusal);
                let indexes = topic.partitions.iter().map(|asked| asked.partition_index);
                AlterShareGroupOffsetsResponseTopic::default()
                    .with_topic_name(topic.topic_name.clone())
                    .with_partitions(
                        indexes
                            .map(|index| result.clone().with_partition_index(index))
                            .collect(),
                    )
            },
        );
        Verdict::amend(|response: &mut AlterShareGroupOffsetsResponse, _| {
            if response.error_code == NONE {
                response.responses.extend(denied);
            }
        })
    }
}

impl Rule for DeleteShareGroupOffsetsRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<DeleteShareGroupOffsetsResponse> {
        if let Err(refusal) = share_group(checks, Delete, &self.group_id) {
            return Verdict::Denied(failed!(Self::Response, refusal));
        }
        let denied = remove_denied(
            &mut self.topics,
            |topic| checks.topic(Read, &topic.topic_name),
            |topic, refusal| {
                failed!(DeleteShareGroupOffsetsResponseTopic, refusal)
                    .with_topic_name(topic.topic_name.clone())
            },
        );
        Verdict::amend(|response: &mut DeleteShareGroupOffsetsResponse, _| {
            if response.error_code == NONE {
                response.responses.extend(denied);
            }
        })
    }
}
