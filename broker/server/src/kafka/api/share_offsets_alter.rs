//! AlterShareGroupOffsets v0 (KIP-932). It creates the group, and discards the delivery counts of the partitions.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_share_group_offsets_response::{AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic};
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};
use ottla_coordinator::share::Operation;

use super::errors::Refusal;
use super::share_group_heartbeat::check_enabled;
use super::{RequestContext, share_offsets};
use crate::kafka::services::Services;

pub(super) async fn handle(services: &Services, _: &RequestContext, request: AlterShareGroupOffsetsRequest) -> AlterShareGroupOffsetsResponse {
    response(alter(services, request).await)
}

async fn alter(services: &Services, request: AlterShareGroupOffsetsRequest) -> Result<Vec<AlterShareGroupOffsetsResponseTopic>, Refusal> {
    check_enabled(services)?;
    let image = services.metadata.current();
    let (mut topics, mut offsets) = (Vec::new(), Vec::new());
    for asked in request.topics {
        let (id, count) = image.topic(&asked.topic_name).map_or_else(Default::default, |topic| (topic.id, topic.partitions.len() as i32));
        let mut topic = AlterShareGroupOffsetsResponseTopic::default().with_topic_name(asked.topic_name).with_topic_id(id);
        for partition in asked.partitions {
            let index = partition.partition_index;
            let mut result = AlterShareGroupOffsetsResponsePartition::default().with_partition_index(index);
            match (0..count).contains(&index) {
                true => offsets.push(((id, index), partition.start_offset)),
                false => result.error_code = ResponseError::UnknownTopicOrPartition.code(),
            }
            topic.partitions.push(result);
        }
        topics.push(topic);
    }
    let metadata_offset = image.applied_offset();
    let operation = |stamp| Operation::Alter { stamp, metadata_offset, offsets };
    share_offsets::change(services, &request.group_id, true, operation).await?;
    Ok(topics)
}

fn response(outcome: Result<Vec<AlterShareGroupOffsetsResponseTopic>, Refusal>) -> AlterShareGroupOffsetsResponse {
    let response = AlterShareGroupOffsetsResponse::default();
    match outcome {
        Ok(topics) => response.with_responses(topics),
        Err(refusal) => response.with_error_code(refusal.code).with_error_message(refusal.text()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::responses::{id, list, outcome};
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<AlterShareGroupOffsetsResponse> {
        let topic = id().prop_map(|id| AlterShareGroupOffsetsResponseTopic::default().with_topic_id(id));
        outcome(list(topic)).prop_map(response).boxed()
    }

    pub(in crate::kafka::api) fn as_of(_: i16, response: AlterShareGroupOffsetsResponse) -> AlterShareGroupOffsetsResponse {
        response
    }
}
