//! AddPartitionsToTxn v0 to v5 (KIP-98, KIP-588). From v4 on, a request has several transactions and can verify
//! instead of add (KIP-890). Only Kafka's brokers send those versions; Ottla's use the peer protocol.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, TransactionalId,
};
use ottla_coordinator::transactions::Producer;
use ottla_proto::metadata::{AUDIT_TOPIC, is_internal_topic};

use super::RequestContext;
use super::end_txn::{FIRST_WITH_PRODUCER_FENCED, code_for};
use crate::kafka::services::Services;

pub(super) const FIRST_WITH_SEVERAL: i16 = 4;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let transactions = match context.version {
        FIRST_WITH_SEVERAL.. => request.transactions,
        _ => vec![
            AddPartitionsToTxnTransaction::default()
                .with_transactional_id(request.v3_and_below_transactional_id)
                .with_producer_id(request.v3_and_below_producer_id)
                .with_producer_epoch(request.v3_and_below_producer_epoch)
                .with_topics(request.v3_and_below_topics),
        ],
    };
    let mut results = Vec::with_capacity(transactions.len());
    for transaction in transactions {
        let codes = add(services, context.version, &transaction).await;
        let (id, topics) = (transaction.transactional_id, transaction.topics);
        results.push(result(context.version, id, topics, codes));
    }
    response(context.version, results)
}

/// The error code for each partition, if one of them is refused. Then none is added.
pub(super) fn refusals(
    services: &Services,
    version: i16,
    topics: &[AddPartitionsToTxnTopic],
    may_write: impl Fn(&str) -> bool,
) -> Option<Vec<i16>> {
    let mut refusals = Vec::new();
    let image = services.metadata.current();
    for topic in topics {
        let name = topic.name.as_str();
        let may_write = may_write(name);
        refusals.extend(
            topic
                .partitions
                .iter()
                .map(|index| match image.partition(name, *index) {
                    _ if !may_write => Some(ResponseError::TopicAuthorizationFailed),
                    None => Some(ResponseError::UnknownTopicOrPartition),
                    Some(_)
                        if name == AUDIT_TOPIC
                            || (is_internal_topic(name) && version < FIRST_WITH_SEVERAL) =>
                    {
                        Some(ResponseError::TopicAuthorizationFailed)
                    }
                    Some(_) => None,
                }),
        );
    }
    let code = |e: Option<ResponseError>| e.unwrap_or(ResponseError::OperationNotAttempted).code();
    let is_refused = refusals.iter().any(Option::is_some);
    is_refused.then(|| refusals.into_iter().map(code).collect())
}

/// The error code for each partition.
async fn add(
    services: &Services,
    version: i16,
    transaction: &AddPartitionsToTxnTransaction,
) -> Vec<i16> {
    if let Some(codes) = refusals(services, version, &transaction.topics, |_| true) {
        return codes;
    }
    let mut partitions = Vec::new();
    for topic in &transaction.topics {
        partitions.extend(
            topic
                .partitions
                .iter()
                .map(|i| (topic.name.to_string(), *i)),
        );
    }
    let producer = Producer {
        id: transaction.producer_id.0,
        epoch: transaction.producer_epoch,
    };
    let (id, verify_only) = (&transaction.transactional_id, transaction.verify_only);
    services
        .transactions
        .add(id, producer, partitions, verify_only)
        .await
}

pub(super) fn result(
    version: i16,
    id: TransactionalId,
    topics: Vec<AddPartitionsToTxnTopic>,
    codes: impl IntoIterator<Item = i16>,
) -> AddPartitionsToTxnResult {
    let mut codes = codes.into_iter();
    let partition = |(index, code)| {
        AddPartitionsToTxnPartitionResult::default()
            .with_partition_index(index)
            .with_partition_error_code(code_for(version >= FIRST_WITH_PRODUCER_FENCED, code))
    };
    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().zip(&mut codes);
        AddPartitionsToTxnTopicResult::default()
            .with_name(topic.name)
            .with_results_by_partition(partitions.map(partition).collect())
    });
    AddPartitionsToTxnResult::default()
        .with_transactional_id(id)
        .with_topic_results(topics.collect())
}

pub(super) fn response(
    version: i16,
    results: Vec<AddPartitionsToTxnResult>,
) -> AddPartitionsToTxnResponse {
    let response = AddPartitionsToTxnResponse::default();
    if version >= FIRST_WITH_SEVERAL {
        return response.with_results_by_transaction(results);
    }
    let topics = results.into_iter().flat_map(|result| result.topic_results);
    response.with_results_by_topic_v3_and_below(topics.collect())
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::responses::{int16, int32, list, str_bytes};
    use super::*;

    pub(in crate::kafka::api) fn responses(
        version: i16,
    ) -> BoxedStrategy<AddPartitionsToTxnResponse> {
        let topic = (str_bytes(), list(int32())).prop_map(|(name, partitions)| {
            AddPartitionsToTxnTopic::default()
                .with_name(name.into())
                .with_partitions(partitions)
        });
        let one = (str_bytes(), list(topic), int16()).prop_map(move |(id, topics, code)| {
            result(version, id.into(), topics, std::iter::repeat(code))
        });
        list(one)
            .prop_map(move |all| response(version, all))
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: AddPartitionsToTxnResponse,
    ) -> AddPartitionsToTxnResponse {
        response
    }
}
