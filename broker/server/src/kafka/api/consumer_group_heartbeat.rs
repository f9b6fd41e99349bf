//! ConsumerGroupHeartbeat v0 and v1 (KIP-848; from v1 regular expressions, and member ids made by the client).

use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_coordinator::{
    Cause, Command, ConsumerHeartbeat, Heartbeated, Rejected, Response, Viewer, by_topic,
};
use ottla_proto::metadata::{GROUP_VERSION, OTTLA_VERSION};
use ottla_security::acl::{Operation, ResourceType};
use ottla_node::coordinator::CoordinatorError;

use super::RequestContext;
use super::errors::Refusal;
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    if let Err(refusal) = check_enabled(services) {
        return response(Err(refusal));
    }
    let command = Command::ConsumerHeartbeat(heartbeat(services, context, &request));
    let answer = services.coordinators.send(&request.group_id, command).await;
    response(accepted(answer).map(|answer| match answer {
        Response::ConsumerHeartbeat(heartbeated) => heartbeated,
        other => unreachable!("ConsumerGroupHeartbeat was answered with {other:?}"),
    }))
}

/// Admin clients fall back to the classic APIs on this error.
pub(super) fn check_enabled(services: &Services) -> Result<(), Refusal> {
    let image = services.metadata.current();
    let message = if !services.metadata.config().groups.consumer.enabled {
        "The consumer protocol is not listed in group.coordinator.rebalance.protocols."
    } else if image.feature(OTTLA_VERSION) < 1 || image.feature(GROUP_VERSION) < 1 {
        "The consumer protocol requires the features ottla.version=1 and group.version=1."
    } else {
        return Ok(());
    };
    Err(Refusal::new(ResponseError::UnsupportedVersion, message))
}

/// The coordinator's answer, unless the request failed as a whole.
pub(super) fn accepted(answer: Result<Response, CoordinatorError>) -> Result<Response, Refusal> {
    match answer? {
        Response::Rejected(rejected) => Err(rejected.into()),
        response => Ok(response),
    }
}

impl From<Rejected> for Refusal {
    fn from(Rejected { cause, message }: Rejected) -> Refusal {
        let code = match cause {
            Cause::Group(error) => Refusal::from(error).code,
            Cause::FencedMemberEpoch => ResponseError::FencedMemberEpoch.code(),
            Cause::StaleMemberEpoch => ResponseError::StaleMemberEpoch.code(),
            Cause::UnreleasedInstanceId => ResponseError::UnreleasedInstanceId.code(),
            Cause::UnsupportedAssignor => ResponseError::UnsupportedAssignor.code(),
            Cause::InvalidRegularExpression => ResponseError::InvalidRegularExpression.code(),
            Cause::UnsupportedVersion => ResponseError::UnsupportedVersion.code(),
            Cause::InvalidProducerEpoch => ResponseError::InvalidProducerEpoch.code(),
            Cause::TransactionCoordinatorFenced => {
                ResponseError::TransactionCoordinatorFenced.code()
            }
        };
        let message = Some(message);
        Refusal { code, message }
    }
}

/// What a regular expression of this member may match. `None` without an authorizer.
fn viewer(services: &Services, context: &RequestContext) -> Option<Viewer> {
    let access = Some(context.access(services)).filter(|access| !access.is_open())?;
    Some(Viewer {
        id: format!("{} {}", context.peer.address, context.peer.principal),
        may_describe: Arc::new(move |topic: &str| {
            access.sees(Operation::Describe, ResourceType::Topic, topic)
        }),
    })
}

fn heartbeat(
    services: &Services,
    context: &RequestContext,
    request: &ConsumerGroupHeartbeatRequest,
) -> ConsumerHeartbeat {
    let text = |text: &Option<StrBytes>| text.as_ref().map(|text| text.to_string());
    let topics = request.subscribed_topic_names.as_ref();
    let owned = request.topic_partitions.as_ref().map(|topics| {
        let topics = topics.iter();
        topics
            .flat_map(|topic| {
                topic
                    .partitions
                    .iter()
                    .map(|index| (topic.topic_id, *index))
            })
            .collect()
    });
    ConsumerHeartbeat {
        group_id: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        member_epoch: request.member_epoch,
        instance_id: text(&request.instance_id),
        rack_id: text(&request.rack_id),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|ms| *ms != -1),
        topics: topics.map(|names| names.iter().map(|name| name.to_string()).collect()),
        pattern: text(&request.subscribed_topic_regex),
        assignor: text(&request.server_assignor),
        owned,
        client_id: context.client_id.clone().unwrap_or_default(),
        client_host: format!("/{}", context.peer.address.to_canonical()),
        requires_member_id: context.version >= 1,
        viewer: viewer(services, context),
    }
}

fn response(outcome: Result<Heartbeated, Refusal>) -> ConsumerGroupHeartbeatResponse {
    let response = ConsumerGroupHeartbeatResponse::default();
    let heartbeated = match outcome {
        Ok(heartbeated) => heartbeated,
        Err(refusal) => {
            let response = response.with_error_code(refusal.code);
            return response.with_error_message(refusal.text());
        }
    };
    let topic = |(id, partitions)| {
        TopicPartitions::default()
            .with_topic_id(id)
            .with_partitions(partitions)
    };
    let assignment = heartbeated.assignment.map(|partitions| {
        let topics = by_topic(&partitions).into_iter().map(topic);
        Assignment::default().with_topic_partitions(topics.collect())
    });
    response
        .with_member_id(Some(StrBytes::from_string(heartbeated.member_id)))
        .with_member_epoch(heartbeated.member_epoch)
        .with_heartbeat_interval_ms(heartbeated.heartbeat_interval_ms)
        .with_assignment(assignment)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::option;
    use proptest::prelude::*;

    use super::super::responses::{id, int32, list, outcome, text};
    use super::*;

    pub(in crate::kafka::api) fn heartbeated() -> impl Strategy<Value = Heartbeated> {
        let assignment = option::of(list((id(), int32())));
        (text(), int32(), int32(), assignment).prop_map(|fields| Heartbeated {
            member_id: fields.0,
            member_epoch: fields.1,
            heartbeat_interval_ms: fields.2,
            assignment: fields.3.map(|partitions| partitions.into_iter().collect()),
        })
    }

    pub(in crate::kafka::api) fn responses(
        _: i16,
    ) -> BoxedStrategy<ConsumerGroupHeartbeatResponse> {
        outcome(heartbeated()).prop_map(response).boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: ConsumerGroupHeartbeatResponse,
    ) -> ConsumerGroupHeartbeatResponse {
        response
    }
}
