//! AddRaftVoter v0 (KIP-853). Unlike Kafka, it accepts the zero directory id and a listener without a name.

use std::time::Duration;

use kafka_protocol::messages::{AddRaftVoterRequest, AddRaftVoterResponse};
use ottla_node::cluster::voter_changes::VoterError;
use ottla_proto::config::QuorumVoter;

use super::RequestContext;
use super::errors::{NONE, Refusal};
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    _: &RequestContext,
    request: AddRaftVoterRequest,
) -> AddRaftVoterResponse {
    let added = add(services, request).await;
    response(added.as_ref().err().map(Refusal::from))
}

async fn add(services: &Services, request: AddRaftVoterRequest) -> Result<(), VoterError> {
    let config = services.metadata.config();
    let name = config.listeners.controller_names.first();
    let name = name.map_or("CONTROLLER", |name| name);
    let mut listeners = request.listeners.iter();
    let listener = listeners
        .find(|l| l.name.is_empty() || l.name.eq_ignore_ascii_case(name))
        .ok_or_else(|| VoterError::Invalid(format!("the request has no listener {name}")))?;
    let voter = QuorumVoter {
        id: request.voter_id,
        host: listener.host.to_string(),
        port: listener.port,
    };
    // The voter is stored as text, and other hosts must be able to dial it.
    let is_wildcard = matches!(&*voter.host, "0.0.0.0" | "::");
    if is_wildcard || voter.to_string().parse().as_ref() != Ok(&voter) {
        return Err(VoterError::Invalid(format!(
            "{voter} is not a node id with an address that other nodes can dial; check advertised.listeners"
        )));
    }
    let wait = Duration::from_millis(request.timeout_ms.max(0) as u64);
    let (cluster_id, directory) = (request.cluster_id.as_deref(), request.voter_directory_id);
    let changes = &services.voter_changes;
    changes.add(cluster_id, voter, directory, wait).await
}

fn response(refusal: Option<Refusal>) -> AddRaftVoterResponse {
    AddRaftVoterResponse::default()
        .with_error_code(refusal.as_ref().map_or(NONE, |refusal| refusal.code))
        .with_error_message(refusal.and_then(Refusal::text))
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::responses::refusal;
    use super::*;
    use proptest::option;
    use proptest::prelude::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<AddRaftVoterResponse> {
        option::of(refusal()).prop_map(response).boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: AddRaftVoterResponse,
    ) -> AddRaftVoterResponse {
        response
    }
}
