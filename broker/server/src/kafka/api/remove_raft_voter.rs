//! RemoveRaftVoter v0 (KIP-853). Unlike Kafka, it accepts the zero directory id, which DescribeQuorum reports for a
//! dedicated controller.

use kafka_protocol::messages::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};

use super::RequestContext;
use super::errors::{NONE, Refusal};
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    _: &RequestContext,
    request: RemoveRaftVoterRequest,
) -> RemoveRaftVoterResponse {
    let (id, directory) = (request.voter_id, request.voter_directory_id);
    let changes = &services.voter_changes;
    let removed = changes.remove(request.cluster_id.as_deref(), id, directory);
    response(removed.await.as_ref().err().map(Refusal::from))
}

fn response(refusal: Option<Refusal>) -> RemoveRaftVoterResponse {
    RemoveRaftVoterResponse::default()
        .with_error_code(refusal.as_ref().map_or(NONE, |refusal| refusal.code))
        .with_error_message(refusal.and_then(Refusal::text))
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::responses::refusal;
    use super::*;
    use proptest::option;
    use proptest::prelude::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<RemoveRaftVoterResponse> {
        option::of(refusal()).prop_map(response).boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: RemoveRaftVoterResponse,
    ) -> RemoveRaftVoterResponse {
        response
    }
}
