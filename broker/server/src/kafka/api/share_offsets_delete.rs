//! DeleteShareGroupOffsets v0 (KIP-932).

use std::collections::BTreeSet;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use kafka_protocol::messages::{DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse, TopicName};
use ottla_coordinator::share::Operation;
use uuid::Uuid;

use super::errors::Refusal;
use super::share_group_heartbeat::check_enabled;
use super::{RequestContext, share_offsets};
use crate::kafka::services::Services;

/// Each topic of the request, with its id if it had state.
type Deleted = Vec<(TopicName, Option<Uuid>)>;

pub(super) async fn handle(services: &Services, _: &RequestContext, request: DeleteShareGroupOffsetsRequest) -> DeleteShareGroupOffsetsResponse {
    response(delete(services, request).await)
}

async fn delete(services: &Services, request: DeleteShareGroupOffsetsRequest) -> Result<Deleted, Refusal> {
    check_enabled(services)?;
    let image = services.metadata.current();
    let id_of = |name: &TopicName| image.topic(name).map(|topic| topic.id);
    let topics = Some(request.topics.iter().filter_map(|topic| id_of(&topic.topic_name)).collect());
    let operation = |stamp| Operation::Delete { stamp, topics };
    let before = share_offsets::change(services, &request.group_id, false, operation).await?;
    let stored: BTreeSet<Uuid> = before.iter().map(|summary| summary.partition.0).collect();
    let names = request.topics.into_iter().map(|topic| topic.topic_name);
    Ok(names.map(|name| (name.clone(), id_of(&name).filter(|id| stored.contains(id)))).collect())
}

fn response(outcome: Result<Deleted, Refusal>) -> DeleteShareGroupOffsetsResponse {
    let topic = |(name, id): (TopicName, Option<Uuid>)| {
        let topic = DeleteShareGroupOffsetsResponseTopic::default().with_topic_name(name);
        match id {
            Some(id) => topic.with_topic_id(id),
            None => topic
                .with_error_code(ResponseError::UnknownTopicOrPartition.code())
                .with_error_message(Some("The group has no offsets for this topic.".into())),
        }
    };
    let response = DeleteShareGroupOffsetsResponse::default();
    match outcome {
        Ok(deleted) => response.with_responses(deleted.into_iter().map(topic).collect()),
        Err(refusal) => response.with_error_code(refusal.code).with_error_message(refusal.text()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::option;
    use proptest::prelude::*;

    use super::super::responses::{id, list, outcome, str_bytes};
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<DeleteShareGroupOffsetsResponse> {
        let topic = (str_bytes().prop_map(TopicName), option::of(id()));
        outcome(list(topic)).prop_map(response).boxed()
    }

    pub(in crate::kafka::api) fn as_of(_: i16, response: DeleteShareGroupOffsetsResponse) -> DeleteShareGroupOffsetsResponse {
        response
    }
}
