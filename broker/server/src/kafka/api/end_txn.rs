//! EndTxn v0 to v5 (KIP-98, KIP-588, KIP-890). The response follows the durable decision, not the markers.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{EndTxnRequest, EndTxnResponse, ProducerId};
use ottla_coordinator::transactions::{Operation, Producer};

use super::RequestContext;
use super::errors::NONE;
use crate::kafka::services::Services;

pub(super) const NO_PRODUCER: Producer = Producer { id: -1, epoch: -1 };

/// Also for AddPartitionsToTxn and AddOffsetsToTxn.
pub(super) const FIRST_WITH_PRODUCER_FENCED: i16 = 2;
/// The protocol v2. Clients use it only if the cluster's `transaction.version` is 2.
const FIRST_THAT_BUMPS_EPOCH: i16 = 5;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: EndTxnRequest,
) -> EndTxnResponse {
    let operation = Operation::End {
        producer: Producer {
            id: request.producer_id.0,
            epoch: request.producer_epoch,
        },
        commit: request.committed,
        bumps_epoch: context.version >= FIRST_THAT_BUMPS_EPOCH,
    };
    let ended = (services.transactions).advance(&request.transactional_id, operation);
    // Flink repeats the last commit of its savepoint, with the producer id from a link's source. It continues if that
    // producer is fenced. Success would be wrong after a failover.
    let was_linked = || services.metadata.current().mirrors().next().is_some();
    let ended = ended.await.map_err(|error| match error {
        ResponseError::InvalidProducerIdMapping if was_linked() => ResponseError::ProducerFenced,
        error => error,
    });
    response(context.version, ended)
}

/// Clients from before KIP-588 expect INVALID_PRODUCER_EPOCH instead of PRODUCER_FENCED.
pub(super) fn code_for(knows_producer_fenced: bool, code: i16) -> i16 {
    match code == ResponseError::ProducerFenced.code() && !knows_producer_fenced {
        true => ResponseError::InvalidProducerEpoch.code(),
        false => code,
    }
}

fn response(version: i16, outcome: Result<Producer, ResponseError>) -> EndTxnResponse {
    let code = outcome.err().map_or(NONE, |error| error.code());
    let next = outcome.unwrap_or(NO_PRODUCER);
    EndTxnResponse::default()
        .with_error_code(code_for(version >= FIRST_WITH_PRODUCER_FENCED, code))
        .with_producer_id(ProducerId(next.id))
        .with_producer_epoch(next.epoch)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::responses::{error, int16, int64};
    use super::*;

    pub(in crate::kafka::api) fn outcome() -> impl Strategy<Value = Result<Producer, ResponseError>> {
        let producer = (int64(), int16()).prop_map(|(id, epoch)| Producer { id, epoch });
        proptest::result::maybe_ok(producer, error())
    }

    pub(in crate::kafka::api) fn responses(version: i16) -> BoxedStrategy<EndTxnResponse> {
        outcome().prop_map(move |outcome| response(version, outcome)).boxed()
    }

    pub(in crate::kafka::api) fn as_of(version: i16, response: EndTxnResponse) -> EndTxnResponse {
        match version {
            FIRST_THAT_BUMPS_EPOCH.. => response,
            _ => EndTxnResponse::default().with_error_code(response.error_code),
        }
    }

    #[test]
    fn old_clients_do_not_get_producer_fenced() {
        let code = |version| response(version, Err(ResponseError::ProducerFenced)).error_code;
        assert_eq!((code(1), code(2)), (47, 90));
    }
}
