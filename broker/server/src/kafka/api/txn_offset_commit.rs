//! TxnOffsetCommit v0 to v6 (KIP-320: leader epochs from v2, KIP-447: members from v3, KIP-890: TRANSACTION_ABORTABLE
//! from v4, and from v5 the request itself adds the group to the transaction; KIP-1319: topic ids and the errors of
//! the consumer protocol from v6).
//!
//! The offsets are pending until the transaction's marker reaches the group's shard.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use ottla_coordinator::{Command, CommitOffsets, CommitPartition, CommitTopic, Producer, Response};
use ottla_proto::limits::TXN_OFFSET_VERIFICATIONS;
use ottla_proto::metadata::OTTLA_VERSION;
use ottla_node::coordinator::OFFSETS_TOPIC;

use super::RequestContext;
use super::consumer_group_heartbeat::accepted;
use super::errors::{NONE, Refusal};
use super::offset_commit::Codes;
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    answer(services, context.version, request).await
}

pub(super) async fn answer(
    services: &Services,
    version: i16,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let served = request.topics.iter().map(|t| services.topics.by_name(&t.name));
    let counts: Vec<i32> = served.map(|t| t.map_or(0, |t| t.partitions())).collect();
    let answer = commit(services, version, &request, &counts).await;
    let answer = answer.map_err(|refusal| match version {
        ..6 => as_illegal_generation(refusal, request.generation_id),
        _ => refusal,
    });
    response(request.topics, counts, answer)
}

/// Before v6, producers know one error for a member that is out of date.
fn as_illegal_generation(refusal: Refusal, generation_id: i32) -> Refusal {
    use ResponseError as E;
    match E::try_from_code(refusal.code) {
        Some(E::StaleMemberEpoch) => E::IllegalGeneration.into(),
        Some(E::GroupIdNotFound) if generation_id >= 0 => E::IllegalGeneration.into(),
        _ => refusal,
    }
}

/// `counts` has each topic's number of partitions.
async fn commit(
    services: &Services,
    version: i16,
    request: &TxnOffsetCommitRequest,
    counts: &[i32],
) -> Result<Response, Refusal> {
    if services.metadata.current().feature(OTTLA_VERSION) < 1 {
        return Err(ResponseError::UnsupportedForMessageFormat.into());
    }
    let (mut guard, mut verifications) = (None, 0);
    loop {
        let commit = offsets(request, counts);
        if commit.topics.is_empty() {
            return Ok(Response::CommitOffsets(Vec::new()));
        }
        let command = Command::CommitInTransaction { commit, guard };
        guard = match accepted(services.coordinators.send(&request.group_id, command).await)? {
            // A marker came after the last verification. Only the transaction coordinator knows whether it ended this
            // transaction or the previous one.
            Response::Unverified(_) if verifications == TXN_OFFSET_VERIFICATIONS => {
                return Err(ResponseError::CoordinatorLoadInProgress.into());
            }
            Response::Unverified(guard) => Some(guard),
            answer => return Ok(answer),
        };
        verify(services, version, request).await?;
        verifications += 1;
    }
}

async fn verify(
    services: &Services,
    version: i16,
    request: &TxnOffsetCommitRequest,
) -> Result<(), Refusal> {
    let index = services.coordinators.partition_of(&request.group_id)?;
    let partitions = [(OFFSETS_TOPIC.to_owned(), index)];
    let (id, epoch) = (request.producer_id.0, request.producer_epoch);
    let transactions = &services.transactions;
    let codes = transactions.verify(&request.transactional_id, id, epoch, &partitions, version >= 5);
    let code = codes.await.into_iter().find(|code| *code != NONE);
    match code.and_then(ResponseError::try_from_code) {
        Some(error) => Err(unverified(version, error).into()),
        None => Ok(()),
    }
}

/// What the producer is told of the transaction coordinator's error.
fn unverified(version: i16, error: ResponseError) -> ResponseError {
    use ResponseError as E;
    match error {
        E::ProducerFenced => E::InvalidProducerEpoch,
        E::TransactionAbortable if version < 4 => E::InvalidTxnState,
        // Producers retry this one without looking up the group's coordinator again.
        error if error.is_retriable() || error == E::ConcurrentTransactions => E::CoordinatorLoadInProgress,
        error => error,
    }
}

/// Without the partitions that do not exist.
fn offsets(request: &TxnOffsetCommitRequest, counts: &[i32]) -> CommitOffsets {
    let topics = request.topics.iter().zip(counts).map(|(topic, &count)| {
        let asked = topic.partitions.iter();
        let existing = asked.filter(|asked| (0..count).contains(&asked.partition_index));
        let partitions = existing.map(|asked| CommitPartition {
            partition: asked.partition_index,
            offset: asked.committed_offset,
            leader_epoch: asked.committed_leader_epoch,
            metadata: asked.committed_metadata.as_deref().unwrap_or("").to_owned(),
        });
        CommitTopic {
            name: topic.name.to_string(),
            partitions: partitions.collect(),
        }
    });
    CommitOffsets {
        group_id: request.group_id.to_string(),
        generation_id: request.generation_id,
        member_id: request.member_id.to_string(),
        group_instance_id: request.group_instance_id.as_deref().map(str::to_owned),
        producer: Some(Producer {
            id: request.producer_id.0,
            epoch: request.producer_epoch,
        }),
        retention_time_ms: None,
        topics: topics.filter(|t| !t.partitions.is_empty()).collect(),
    }
}

fn response(
    topics: Vec<TxnOffsetCommitRequestTopic>,
    counts: Vec<i32>,
    answer: Result<Response, Refusal>,
) -> TxnOffsetCommitResponse {
    let mut codes = Codes::new(answer);
    let topics = topics.into_iter().zip(counts).map(|(topic, count)| {
        let partitions = topic.partitions.iter().map(|asked| {
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(asked.partition_index)
                .with_error_code(codes.next(asked.partition_index, count))
        });
        TxnOffsetCommitResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_name(topic.name)
    });
    TxnOffsetCommitResponse::default().with_topics(topics.collect())
}

#[cfg(test)]
pub(super) mod tests {
    use kafka_protocol::messages::TopicName;
    use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestPartition;
    use ottla_coordinator::TopicResult;
    use proptest::option;
    use proptest::prelude::*;

    use super::super::responses::{outcome, str_bytes, topic_results};
    use super::*;

    fn asked(result: &TopicResult, name: &TopicName) -> TxnOffsetCommitRequestTopic {
        let partition = |(index, _): &(i32, _)| {
            TxnOffsetCommitRequestPartition::default().with_partition_index(*index)
        };
        TxnOffsetCommitRequestTopic::default()
            .with_name(name.clone())
            .with_partitions(result.partitions.iter().map(partition).collect())
    }

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<TxnOffsetCommitResponse> {
        let count = option::of(Just(i32::MAX));
        (topic_results(), str_bytes(), count, outcome(Just(())))
            .prop_map(|(results, name, count, outcome)| {
                let name = TopicName(name);
                let topics = results.iter().map(|result| asked(result, &name)).collect();
                let counts = vec![count.unwrap_or(0); results.len()];
                response(topics, counts, outcome.map(|()| Response::CommitOffsets(results)))
            })
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(_: i16, response: TxnOffsetCommitResponse) -> TxnOffsetCommitResponse {
        response
    }

    #[test]
    fn producers_get_errors_that_their_version_knows() {
        use ResponseError as E;
        assert_eq!(unverified(3, E::TransactionAbortable), E::InvalidTxnState);
        assert_eq!(unverified(4, E::TransactionAbortable), E::TransactionAbortable);
        assert_eq!(unverified(5, E::ProducerFenced), E::InvalidProducerEpoch);
        for error in [E::NotCoordinator, E::ConcurrentTransactions, E::NetworkException] {
            assert_eq!(unverified(5, error), E::CoordinatorLoadInProgress);
        }
    }
}
