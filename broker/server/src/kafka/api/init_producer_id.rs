//! InitProducerId v0 to v5 (KIP-98, KIP-360, KIP-588, KIP-890).
//!
//! A producer without a transactional id always gets a new producer id with epoch 0; so does one that
//! names the id and epoch it had: to an idempotent producer a new id is as good as a new epoch, and
//! Kafka answers the same.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};
use ottla_coordinator::transactions::{Operation, Producer};

use super::RequestContext;
use super::end_txn::{NO_PRODUCER, code_for};
use super::errors::NONE;
use crate::kafka::services::Services;

const FIRST_WITH_PRODUCER_FENCED: i16 = 4;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    response(context.version, init(services, &request).await)
}

async fn init(
    services: &Services,
    request: &InitProducerIdRequest,
) -> Result<Producer, ResponseError> {
    let (transactions, expected) = (&services.transactions, expected(request)?);
    let Some(transactional_id) = &request.transactional_id else {
        let id = transactions.new_producer_id().await?;
        return Ok(Producer { id, epoch: 0 });
    };
    let operation = Operation::Init {
        timeout_ms: request.transaction_timeout_ms,
        expected,
    };
    transactions.advance(transactional_id, operation).await
}

fn expected(request: &InitProducerIdRequest) -> Result<Option<Producer>, ResponseError> {
    let (id, epoch) = (request.producer_id.0, request.producer_epoch);
    match (id == NO_PRODUCER.id, epoch == NO_PRODUCER.epoch) {
        (true, true) => Ok(None),
        (false, false) => Ok(Some(Producer { id, epoch })),
        _ => Err(ResponseError::InvalidRequest),
    }
}

fn response(version: i16, outcome: Result<Producer, ResponseError>) -> InitProducerIdResponse {
    let code = outcome.err().map_or(NONE, |error| error.code());
    let producer = outcome.unwrap_or(NO_PRODUCER);
    InitProducerIdResponse::default()
        .with_error_code(code_for(version >= FIRST_WITH_PRODUCER_FENCED, code))
        .with_producer_id(ProducerId(producer.id))
        .with_producer_epoch(producer.epoch)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::end_txn::tests::outcome;
    use super::*;

    pub(in crate::kafka::api) fn responses(version: i16) -> BoxedStrategy<InitProducerIdResponse> {
        outcome().prop_map(move |outcome| response(version, outcome)).boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: InitProducerIdResponse,
    ) -> InitProducerIdResponse {
        response
    }

    #[test]
    fn a_producer_id_and_its_epoch_come_together() {
        let request = |id, epoch| {
            InitProducerIdRequest::default()
                .with_producer_id(ProducerId(id))
                .with_producer_epoch(epoch)
        };
        assert_eq!(expected(&request(-1, -1)), Ok(None));
        assert_eq!(expected(&request(7, 3)), Ok(Some(Producer { id: 7, epoch: 3 })));
        assert_eq!(expected(&request(7, -1)), Err(ResponseError::InvalidRequest));
        assert_eq!(expected(&request(-1, 3)), Err(ResponseError::InvalidRequest));
    }
}
