//! ShareGroupHeartbeat v1 (KIP-932). A member receives partitions only once they have stored state.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_coordinator::share::Operation;
use ottla_coordinator::{Command, ConsumerHeartbeat, Heartbeated, Response, by_topic};
use ottla_proto::metadata::{OTTLA_VERSION, SHARE_VERSION};

use super::RequestContext;
use super::consumer_group_heartbeat::accepted;
use super::errors::Refusal;
use crate::kafka::services::Services;

pub(super) async fn handle(services: &Services, context: &RequestContext, request: ShareGroupHeartbeatRequest) -> ShareGroupHeartbeatResponse {
    response(heartbeat(services, context, request).await)
}

pub(super) fn check_enabled(services: &Services) -> Result<(), Refusal> {
    let image = services.metadata.current();
    if image.feature(OTTLA_VERSION) < 1 || image.feature(SHARE_VERSION) < 1 {
        let message = "Share groups require the features ottla.version=1 and share.version=1.";
        return Err(Refusal::new(ResponseError::UnsupportedVersion, message));
    }
    Ok(())
}

async fn heartbeat(services: &Services, context: &RequestContext, request: ShareGroupHeartbeatRequest) -> Result<Heartbeated, Refusal> {
    check_enabled(services)?;
    let topics = request.subscribed_topic_names.as_ref();
    let command = Command::ShareHeartbeat(ConsumerHeartbeat {
        group_id: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        member_epoch: request.member_epoch,
        rack_id: request.rack_id.map(|rack| rack.to_string()),
        topics: topics.map(|names| names.iter().map(|name| name.to_string()).collect()),
        client_id: context.client_id.clone().unwrap_or_default(),
        client_host: format!("/{}", context.peer.address.to_canonical()),
        ..Default::default()
    });
    let heartbeated = match accepted(services.coordinators.send(&request.group_id, command).await)? {
        Response::ConsumerHeartbeat(heartbeated) => heartbeated,
        other => unreachable!("ShareGroupHeartbeat was answered with {other:?}"),
    };
    if let Some(assignment) = heartbeated.assignment.as_ref().filter(|a| !a.is_empty()) {
        let initialize = Operation::Initialize {
            metadata_offset: services.metadata.current().applied_offset(),
            partitions: assignment.iter().copied().collect(),
        };
        // After an error the client sends its subscription again, and so receives the assignment again.
        services.share_groups.store.request(&request.group_id, initialize).await?;
    }
    Ok(heartbeated)
}

fn response(outcome: Result<Heartbeated, Refusal>) -> ShareGroupHeartbeatResponse {
    let mut response = ShareGroupHeartbeatResponse::default();
    match outcome {
        Ok(heartbeated) => {
            let topic = |(id, indexes)| TopicPartitions::default().with_topic_id(id).with_partitions(indexes);
            let topics = heartbeated.assignment.map(|all| by_topic(&all).into_iter().map(topic).collect());
            response.assignment = topics.map(|topics| Assignment::default().with_topic_partitions(topics));
            response.member_id = Some(StrBytes::from_string(heartbeated.member_id));
            response.member_epoch = heartbeated.member_epoch;
            response.heartbeat_interval_ms = heartbeated.heartbeat_interval_ms;
        }
        Err(refusal) => (response.error_code, response.error_message) = (refusal.code, refusal.text()),
    }
    response
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::consumer_group_heartbeat::tests::heartbeated;
    use super::super::responses::outcome;
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<ShareGroupHeartbeatResponse> {
        outcome(heartbeated()).prop_map(response).boxed()
    }

    pub(in crate::kafka::api) fn as_of(_: i16, response: ShareGroupHeartbeatResponse) -> ShareGroupHeartbeatResponse {
        response
    }
}
