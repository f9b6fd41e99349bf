//! Verifies the transactional batches of a Produce request with their coordinator (KIP-890).
//!
//! A batch that the coordinator does not know of would never get a marker, and would block read_committed consumers for
//! ever. Each partition's guard is read first, so that the append is refused if the transaction ends in between.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::produce_request::PartitionProduceData;
use ottla_node::partitions::topics::ServedTopic;
use ottla_node::partitions::transactions::Guard;
use ottla_node::transactions::{DISABLED, DISABLED_MESSAGE};
use ottla_proto::ids::PartitionId;
use ottla_proto::metadata::is_internal_topic;
use ottla_wire::batch::BatchHeader;

use super::writable_topic;
use crate::kafka::api::RequestContext;
use crate::kafka::api::authorization::Permit;
use crate::kafka::api::errors::Refusal;
use crate::kafka::services::Services;

/// The first version whose clients know TRANSACTION_ABORTABLE.
const FIRST_WITH_ABORTABLE: i16 = 11;
/// The first version of the protocol v2, whose clients do not send AddPartitionsToTxn. The request's version alone
/// decides, because a running client keeps its protocol after `transaction.version` is lowered.
const FIRST_THAT_ADDS: i16 = 12;

/// The guard for a batch's append, and the partition on which it was read.
pub(super) type Verdict = Result<(PartitionId, Guard), Refusal>;

/// By the position of the topic in the request, and of the partition in the topic.
type Verdicts = BTreeMap<(usize, usize), Verdict>;

/// The producer id and epoch of a transactional batch.
fn producer_of(data: &PartitionProduceData) -> Option<(i64, i16)> {
    let header = BatchHeader::parse(data.records.as_ref()?).ok()?;
    // Validation rejects control batches, and transactional batches without a producer.
    let counts = header.is_transactional() && header.has_producer_id() && !header.is_control();
    counts.then_some((header.producer_id, header.producer_epoch))
}

/// A verdict for every transactional batch, or the error for the whole request. Makes at most one call, and neither
/// waits nor allocates without such batches.
pub(super) async fn verify(
    services: &Services,
    context: &RequestContext,
    permit: &Permit,
    request: &ProduceRequest,
) -> Result<Verdicts, Refusal> {
    let version = context.version;
    let mut verdicts = Verdicts::new();
    let mut producer = None;
    for topic in &request.topic_data {
        for found in topic.partition_data.iter().filter_map(producer_of) {
            if *producer.get_or_insert(found) != found {
                let message = "the transactional batches have more than one producer id or epoch";
                return Err(Refusal::new(
                    ResponseError::InvalidProducerIdMapping,
                    message,
                ));
            }
        }
    }
    let Some((producer_id, epoch)) = producer else {
        return Ok(verdicts);
    };
    permit.request(services, context)?;
    let transactions = &services.transactions;
    if !transactions.is_enabled() {
        return Err(Refusal::new(DISABLED, DISABLED_MESSAGE));
    }
    let Some(transactional_id) = &request.transactional_id else {
        let message = "a request with transactional batches needs a transactional id";
        let error = ResponseError::TransactionalIdAuthorizationFailed;
        return Err(Refusal::new(error, message));
    };
    let adds = version >= FIRST_THAT_ADDS;
    let (mut positions, mut partitions) = (Vec::new(), Vec::new());
    for (t, data) in request.topic_data.iter().enumerate() {
        let topic = writable_topic(services, context, permit, data);
        for (p, batch) in data.partition_data.iter().enumerate() {
            if producer_of(batch).is_none() {
                continue;
            }
            let mut verdict = match &topic {
                Ok(topic) => guard(topic, batch.index, producer_id, epoch).await,
                Err(refusal) => Err(refusal.clone()),
            };
            if let (Ok(topic), Ok((_, guard))) = (&topic, &mut verdict) {
                guard.is_v2 = adds;
                if !guard.is_ongoing {
                    positions.push((t, p));
                    partitions.push((topic.topic.name.to_string(), batch.index));
                }
            }
            verdicts.insert((t, p), verdict);
        }
    }
    if !partitions.is_empty() {
        let codes = transactions.verify(transactional_id, producer_id, epoch, &partitions, adds);
        for (position, code) in positions.into_iter().zip(Box::pin(codes).await) {
            if let Some(error) = ResponseError::try_from_code(code) {
                verdicts.insert(position, Err(unverified(version, error)));
            }
        }
    }
    Ok(verdicts)
}

async fn guard(topic: &ServedTopic, index: i32, producer_id: i64, epoch: i16) -> Verdict {
    if is_internal_topic(&topic.topic.name) {
        return Err(ResponseError::InvalidTopicException.into());
    }
    let replica = topic.replica(index)?;
    let guard = replica.transaction_guard(producer_id, epoch).await?;
    Ok((replica.partition.id, guard))
}

/// The coordinator's error as a producer of this version expects it in a Produce response.
fn unverified(version: i16, error: ResponseError) -> Refusal {
    use ResponseError as E;
    match error {
        E::ProducerFenced => E::InvalidProducerEpoch.into(),
        E::TransactionAbortable if version < FIRST_WITH_ABORTABLE => Refusal::new(
            E::InvalidTxnState,
            "the partition was not added to the transaction",
        ),
        E::ConcurrentTransactions if version >= FIRST_THAT_ADDS => error.into(),
        // Every client retries this one, and does not refresh its metadata first.
        E::ConcurrentTransactions
        | E::CoordinatorLoadInProgress
        | E::CoordinatorNotAvailable
        | E::NotCoordinator => Refusal::new(
            E::NotEnoughReplicas,
            format!("failed to verify the transaction with its coordinator: {error}"),
        ),
        error => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_gets_errors_that_it_knows() {
        use ResponseError as E;
        for (version, error, expected) in [
            (10, E::TransactionAbortable, E::InvalidTxnState),
            (11, E::TransactionAbortable, E::TransactionAbortable),
            (11, E::ConcurrentTransactions, E::NotEnoughReplicas),
            (12, E::ConcurrentTransactions, E::ConcurrentTransactions),
            (12, E::NotCoordinator, E::NotEnoughReplicas),
            (12, E::ProducerFenced, E::InvalidProducerEpoch),
            (3, E::InvalidProducerIdMapping, E::InvalidProducerIdMapping),
        ] {
            let code = unverified(version, error).code;
            assert_eq!(code, expected.code(), "v{version} {error:?}");
        }
    }
}
