//! OffsetCommit v2 to v9 (KIP-211: no retention time from v5, KIP-320: leader epochs from v6, KIP-345:
//! group instance ids from v7, KIP-848: member epochs from v9).
//!
//! Partitions that do not exist get UNKNOWN_TOPIC_OR_PARTITION; the others are committed.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse, TopicName};
use ottla_coordinator::{Command, CommitOffsets, CommitPartition, CommitTopic, Response};
use ottla_node::coordinator::CoordinatorError;

use super::RequestContext;
use super::consumer_group_heartbeat::accepted;
use super::errors::{Refusal, group_code};
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let count = |t: &OffsetCommitRequestTopic| {
        let served = services.topics.by_name(&t.name);
        served.map_or(0, |served| served.partitions())
    };
    let counts: Vec<i32> = request.topics.iter().map(count).collect();
    let asked = request.topics.iter().zip(&counts);
    let topics = asked.map(|(t, count)| topic(t, *count));
    let topics: Vec<CommitTopic> = topics.filter(|t| !t.partitions.is_empty()).collect();
    let answer = if topics.is_empty() {
        Ok(Response::CommitOffsets(Vec::new()))
    } else {
        commit(services, context.version, &request, topics).await
    };
    response(request.topics, counts, answer)
}

/// `counts` has each topic's number of partitions. `answer` covers the partitions that exist, in order.
fn response(
    topics: Vec<OffsetCommitRequestTopic>,
    counts: Vec<i32>,
    answer: Result<Response, CoordinatorError>,
) -> OffsetCommitResponse {
    let mut codes = Codes::new(accepted(answer));
    let mut response = Vec::with_capacity(topics.len());
    for (topic, count) in topics.into_iter().zip(counts) {
        let partitions = topic.partitions.iter().map(|asked| {
            let index = asked.partition_index;
            partition(index, codes.next(index, count))
        });
        response.push(named(topic.name, partitions.collect()));
    }
    OffsetCommitResponse::default().with_topics(response)
}

/// The error codes of a commit's partitions, in the order of the request.
pub(super) struct Codes(Result<std::vec::IntoIter<i16>, i16>);

impl Codes {
    /// `answer` covers the partitions that exist.
    pub(super) fn new(answer: Result<Response, Refusal>) -> Codes {
        Codes(match answer {
            Ok(Response::CommitOffsets(results)) => {
                let partitions = results.into_iter().flat_map(|t| t.partitions);
                let codes: Vec<_> = partitions.map(|(_, error)| group_code(error)).collect();
                Ok(codes.into_iter())
            }
            Ok(other) => unreachable!("a commit was answered with {other:?}"),
            Err(refusal) => Err(refusal.code),
        })
    }

    /// The code of the next partition, whose topic has `count` partitions.
    pub(super) fn next(&mut self, index: i32, count: i32) -> i16 {
        match &mut self.0 {
            _ if !(0..count).contains(&index) => ResponseError::UnknownTopicOrPartition.code(),
            Err(code) => *code,
            Ok(codes) => codes.next().expect("one for each partition"),
        }
    }
}

async fn commit(
    services: &Services,
    version: i16,
    request: &OffsetCommitRequest,
    topics: Vec<CommitTopic>,
) -> Result<Response, CoordinatorError> {
    let group_id = request.group_id.to_string();
    let has_retention = (2..=4).contains(&version) && request.retention_time_ms >= 0;
    let commit = CommitOffsets {
        group_id: group_id.clone(),
        generation_id: request.generation_id_or_member_epoch,
        member_id: request.member_id.to_string(),
        group_instance_id: request.group_instance_id.as_ref().map(|id| id.to_string()),
        producer: None,
        retention_time_ms: has_retention.then_some(request.retention_time_ms),
        topics,
    };
    let command = match version {
        9.. => Command::CommitWithEpoch(commit),
        _ => Command::CommitOffsets(commit),
    };
    services.coordinators.send(&group_id, command).await
}

/// Without the partitions that a topic of `count` partitions lacks.
fn topic(topic: &OffsetCommitRequestTopic, count: i32) -> CommitTopic {
    let existing = topic.partitions.iter();
    let existing = existing.filter(|p| (0..count).contains(&p.partition_index));
    let partitions = existing.map(|p| CommitPartition {
        partition: p.partition_index,
        offset: p.committed_offset,
        leader_epoch: p.committed_leader_epoch,
        // Null and empty are one, as in Kafka.
        metadata: p
            .committed_metadata
            .as_ref()
            .map(|m| m.to_string())
            .unwrap_or_default(),
    });
    CommitTopic {
        name: topic.name.to_string(),
        partitions: partitions.collect(),
    }
}

pub(super) fn named(
    name: TopicName,
    partitions: Vec<OffsetCommitResponsePartition>,
) -> OffsetCommitResponseTopic {
    OffsetCommitResponseTopic::default()
        .with_name(name)
        .with_partitions(partitions)
}

pub(super) fn partition(index: i32, code: i16) -> OffsetCommitResponsePartition {
    OffsetCommitResponsePartition::default()
        .with_partition_index(index)
        .with_error_code(code)
}

#[cfg(test)]
pub(super) mod tests {
    use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
    use ottla_coordinator::TopicResult;
    use proptest::option;
    use proptest::prelude::*;

    use super::super::responses::{coordinator_error, group_error, int32, list, str_bytes};
    use super::*;

    /// A topic, its number of partitions, and what became of those that exist.
    type Outcome = (OffsetCommitRequestTopic, i32, TopicResult);

    fn outcome() -> impl Strategy<Value = Outcome> {
        let partition = (int32(), option::of(group_error()));
        (str_bytes(), list(partition), int32()).prop_map(|(name, mut partitions, count)| {
            let asked = partitions
                .iter()
                .map(|(i, _)| OffsetCommitRequestPartition::default().with_partition_index(*i));
            let topic = OffsetCommitRequestTopic::default()
                .with_partitions(asked.collect())
                .with_name(TopicName(name.clone()));
            let name = name.to_string();
            partitions.retain(|(index, _)| (0..count).contains(index));
            (topic, count, TopicResult { name, partitions })
        })
    }

    fn answered(outcomes: Vec<Outcome>, error: Option<CoordinatorError>) -> OffsetCommitResponse {
        let counts = outcomes.iter().map(|(_, count, _)| *count).collect();
        let results = outcomes
            .iter()
            .map(|(_, _, result)| result.clone())
            .collect();
        let topics = outcomes.into_iter().map(|(topic, _, _)| topic).collect();
        let answer = error.map_or(Ok(Response::CommitOffsets(results)), Err);
        response(topics, counts, answer)
    }

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<OffsetCommitResponse> {
        (list(outcome()), option::of(coordinator_error()))
            .prop_map(|(outcomes, error)| answered(outcomes, error))
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: OffsetCommitResponse,
    ) -> OffsetCommitResponse {
        response
    }
}
