//! Requests for the committed offsets of consumer groups.

use std::collections::HashMap;

use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::*;
use ottla_security::acl::Operation::{Delete, Describe, Read, Write};
use ottla_security::acl::ResourceType::Topic;

use super::{Checks, Rule, Verdict, remove_denied};
use crate::kafka::api::errors::{NONE, Refusal};
use crate::kafka::api::offset_commit;

impl Rule for OffsetCommitRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<OffsetCommitResponse> {
        let refused = |topic: &OffsetCommitRequestTopic, refusal: Refusal| {
            let indexes = topic.partitions.iter().map(|asked| asked.partition_index);
            let results = indexes.map(|index| offset_commit::partition(index, refusal.code));
            offset_commit::named(topic.name.clone(), results.collect())
        };
        if let Err(refusal) = checks.group(Read, &self.group_id) {
            let topics = self
                .topics
                .iter()
                .map(|topic| refused(topic, refusal.clone()));
            return Verdict::Denied(OffsetCommitResponse::default().with_topics(topics.collect()));
        }
        let denied = remove_denied(
            &mut self.topics,
            |topic| checks.topic(Read, &topic.name),
            refused,
        );
        Verdict::append(denied, |response: &mut Self::Response| &mut response.topics)
    }
}

impl Rule for TxnOffsetCommitRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<TxnOffsetCommitResponse> {
        let refused = |topic: &TxnOffsetCommitRequestTopic, refusal: Refusal| {
            let results = topic.partitions.iter().map(|asked| {
                TxnOffsetCommitResponsePartition::default()
                    .with_partition_index(asked.partition_index)
                    .with_error_code(refusal.code)
            });
            TxnOffsetCommitResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(results.collect())
        };
        let checked = checks.transactional_id(Write, &self.transactional_id);
        if let Err(refusal) = checked.and_then(|()| checks.group(Read, &self.group_id)) {
            let topics = self
                .topics
                .iter()
                .map(|topic| refused(topic, refusal.clone()));
            return Verdict::Denied(
                TxnOffsetCommitResponse::default().with_topics(topics.collect()),
            );
        }
        let denied = remove_denied(
            &mut self.topics,
            |topic| checks.topic(Read, &topic.name),
            refused,
        );
        Verdict::append(denied, |response: &mut Self::Response| &mut response.topics)
    }
}

impl Rule for OffsetDeleteRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<OffsetDeleteResponse> {
        if let Err(refusal) = checks.group(Delete, &self.group_id) {
            return Verdict::Denied(OffsetDeleteResponse::default().with_error_code(refusal.code));
        }
        let denied = remove_denied(
            &mut self.topics,
            |topic| checks.topic(Read, &topic.name),
            |topic, refusal| {
                let results = topic.partitions.iter().map(|asked| {
                    OffsetDeleteResponsePartition::default()
                        .with_partition_index(asked.partition_index)
                        .with_error_code(refusal.code)
                });
                OffsetDeleteResponseTopic::default()
                    .with_name(topic.name.clone())
                    .with_partitions(results.collect())
            },
        );
        Verdict::amend(|response: &mut OffsetDeleteResponse, _| {
            if response.error_code == NONE {
                response.topics.extend(denied);
            }
        })
    }
}

/// A named topic is denied without Describe. A request for all topics omits those.
impl Rule for OffsetFetchRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<OffsetFetchResponse> {
        match checks.context.version {
            ..8 => fetch_one_group(self, checks),
            _ => fetch_several_groups(self, checks),
        }
    }
}

fn fetch_one_group(
    request: &mut OffsetFetchRequest,
    checks: &Checks<'_>,
) -> Verdict<OffsetFetchResponse> {
    let refused = |topic: &OffsetFetchRequestTopic, refusal: Refusal| {
        let results = topic.partition_indexes.iter().map(|index| {
            OffsetFetchResponsePartition::default()
                .with_partition_index(*index)
                .with_committed_offset(-1)
                .with_error_code(refusal.code)
        });
        OffsetFetchResponseTopic::default()
            .with_name(topic.name.clone())
            .with_partitions(results.collect())
    };
    if let Err(refusal) = checks.group(Describe, &request.group_id) {
        let topics = request.topics.iter().flatten();
        let topics = topics.map(|topic| refused(topic, refusal.clone()));
        return Verdict::Denied(match checks.context.version {
            // It has no top-level error code.
            ..2 => OffsetFetchResponse::default().with_topics(topics.collect()),
            _ => OffsetFetchResponse::default().with_error_code(refusal.code),
        });
    }
    let named = request.topics.as_mut();
    let denied =
        named.map(|topics| remove_denied(topics, |t| checks.topic(Describe, &t.name), refused));
    Verdict::amend(|response: &mut OffsetFetchResponse, checks| match denied {
        Some(denied) if response.error_code == NONE => response.topics.extend(denied),
        _ => response
            .topics
            .retain(|topic| checks.lists(Topic, &topic.name)),
    })
}

fn fetch_several_groups(
    request: &mut OffsetFetchRequest,
    checks: &Checks<'_>,
) -> Verdict<OffsetFetchResponse> {
    let refused = |topic: &OffsetFetchRequestTopics, refusal: Refusal| {
        let results = topic.partition_indexes.iter().map(|index| {
            OffsetFetchResponsePartitions::default()
                .with_partition_index(*index)
                .with_committed_offset(-1)
                .with_error_code(refusal.code)
        });
        OffsetFetchResponseTopics::default()
            .with_name(topic.name.clone())
            .with_partitions(results.collect())
    };
    let denied_groups = remove_denied(
        &mut request.groups,
        |group| checks.group(Describe, &group.group_id),
        |group, refusal| {
            OffsetFetchResponseGroup::default()
                .with_group_id(group.group_id.clone())
                .with_error_code(refusal.code)
        },
    );
    let mut denied_topics = HashMap::new();
    for group in &mut request.groups {
        let named = group.topics.as_mut();
        let denied =
            named.map(|topics| remove_denied(topics, |t| checks.topic(Describe, &t.name), refused));
        // The handler responds only to the first mention of a group.
        denied_topics
            .entry(group.group_id.clone())
            .or_insert(denied);
    }
    Verdict::amend(move |response: &mut OffsetFetchResponse, checks| {
        for group in &mut response.groups {
            match denied_topics.remove(&group.group_id).flatten() {
                Some(denied) if group.error_code == NONE => group.topics.extend(denied),
                _ => group
                    .topics
                    .retain(|topic| checks.lists(Topic, &topic.name)),
            }
        }
        response.groups.extend(denied_groups);
    })
}
