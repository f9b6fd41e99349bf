//! AddOffsetsToTxn v0 to v4 (KIP-98, KIP-588): adds a group's partition of `__consumer_offsets` to a transaction.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use ottla_coordinator::transactions::Producer;
use ottla_node::coordinator::OFFSETS_TOPIC;

use super::RequestContext;
use super::end_txn::{FIRST_WITH_PRODUCER_FENCED, code_for};
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let producer = Producer {
        id: request.producer_id.0,
        epoch: request.producer_epoch,
    };
    let code = match offsets_partition(services, &request.group_id).await {
        Some(index) => {
            let (id, partitions) = (&request.transactional_id, vec![(OFFSETS_TOPIC.into(), index)]);
            services.transactions.add(id, producer, partitions, false).await[0]
        }
        None => ResponseError::CoordinatorNotAvailable.code(),
    };
    response(context.version, code)
}

async fn offsets_partition(services: &Services, group_id: &str) -> Option<i32> {
    // Creates the topic, which fixes its partition count. The group needs no coordinator yet.
    let _ = services.coordinators.find(group_id).await;
    services.coordinators.partition_of(group_id).ok()
}

fn response(version: i16, code: i16) -> AddOffsetsToTxnResponse {
    let code = code_for(version >= FIRST_WITH_PRODUCER_FENCED, code);
    AddOffsetsToTxnResponse::default().with_error_code(code)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::responses::int16;
    use super::*;

    pub(in crate::kafka::api) fn responses(version: i16) -> BoxedStrategy<AddOffsetsToTxnResponse> {
        int16().prop_map(move |code| response(version, code)).boxed()
    }

    pub(in crate::kafka::api) fn as_of(_: i16, response: AddOffsetsToTxnResponse) -> AddOffsetsToTxnResponse {
        response
    }
}
