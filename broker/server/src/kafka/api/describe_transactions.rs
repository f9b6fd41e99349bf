//! DescribeTransactions v0 (KIP-664).

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TransactionalId,
};
use kafka_protocol::protocol::StrBytes;
use ottla_coordinator::transactions::Transaction;

use super::RequestContext;
use super::reply::Space;
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    context.wait_for_place(services).await;
    let mut space = Space::new(&services.fetch_room, context.version);
    let mut states = Vec::with_capacity(request.transactional_ids.len());
    for id in request.transactional_ids {
        let described = state(id.clone(), services.transactions.describe(&id).await);
        states.push(space.fit(described, |refusal| refused(id, refusal.code)));
    }
    DescribeTransactionsResponse::default().with_transaction_states(states)
}

pub(super) fn refused(id: TransactionalId, code: i16) -> TransactionState {
    TransactionState::default()
        .with_transactional_id(id)
        .with_error_code(code)
}

fn state(id: TransactionalId, found: Result<Transaction, ResponseError>) -> TransactionState {
    let transaction = match found {
        Ok(transaction) => transaction,
        Err(error) => return refused(id, error.code()),
    };
    let topics = transaction.partitions.topics().map(|(name, indexes)| {
        TopicData::default()
            .with_topic(StrBytes::from_string(name.to_owned()).into())
            .with_partitions(indexes.to_vec())
    });
    TransactionState::default()
        .with_transactional_id(id)
        .with_transaction_state(StrBytes::from_static_str(transaction.state.as_str()))
        .with_transaction_timeout_ms(transaction.timeout_ms)
        .with_transaction_start_time_ms(transaction.start_ms)
        .with_producer_id(transaction.producer.id.into())
        .with_producer_epoch(transaction.producer.epoch)
        .with_topics(topics.collect())
}

#[cfg(test)]
pub(super) mod tests {
    use ottla_coordinator::transactions::{Partitions, State};
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::super::end_txn::tests::outcome;
    use super::super::responses::{int32, int64, list, str_bytes, text};
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<DescribeTransactionsResponse> {
        let topics = list((text(), list(int32())));
        let fields = (select(State::ALL.to_vec()), int32(), int64(), topics);
        let one = (str_bytes(), outcome(), fields).prop_map(|(id, producer, fields)| {
            let mut partitions = Partitions::default();
            partitions.extend(fields.3);
            let transaction = producer.map(|producer| Transaction {
                producer,
                last_epoch: -1,
                previous_producer_id: -1,
                next_producer_id: -1,
                timeout_ms: fields.1,
                state: fields.0,
                partitions,
                start_ms: fields.2,
                update_ms: fields.2,
                bumps_epoch: false,
                metadata_offset: -1,
            });
            state(id.into(), transaction)
        });
        list(one)
            .prop_map(|all| DescribeTransactionsResponse::default().with_transaction_states(all))
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: DescribeTransactionsResponse,
    ) -> DescribeTransactionsResponse {
        response
    }
}
