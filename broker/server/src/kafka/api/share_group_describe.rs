//! ShareGroupDescribe v1 (KIP-932). A group of another type is GROUP_ID_NOT_FOUND.

use std::collections::HashSet;

use kafka_protocol::messages::share_group_describe_response::{DescribedGroup, Member, TopicPartitions};
use kafka_protocol::messages::{GroupId, ShareGroupDescribeRequest, ShareGroupDescribeResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use ottla_coordinator::{Command, DescribedConsumer, DescribedConsumerGroup, Response};

use super::RequestContext;
use super::consumer_group_heartbeat::accepted;
use super::describe_groups::ALL_OPERATIONS;
use super::errors::Refusal;
use super::reply::Space;
use super::share_group_heartbeat::check_enabled;
use crate::kafka::services::Services;

pub(super) async fn handle(services: &Services, context: &RequestContext, mut request: ShareGroupDescribeRequest) -> ShareGroupDescribeResponse {
    let mut seen = HashSet::new();
    request.group_ids.retain(|id| seen.insert(id.clone()));
    let _turn = services.coordinators.turn_to_read(seen.len()).await;
    context.wait_for_place(services).await;
    let operations = if request.include_authorized_operations { ALL_OPERATIONS } else { i32::MIN };
    let (mut response, mut space) = (ShareGroupDescribeResponse::default(), Space::new(&services.fetch_room, context.version));
    for id in request.group_ids {
        let described = group(id.clone(), operations, describe(services, &id).await);
        response.groups.push(space.fit(described, |refusal| group(id, operations, Err(refusal))));
    }
    response
}

async fn describe(services: &Services, id: &str) -> Result<DescribedConsumerGroup, Refusal> {
    check_enabled(services)?;
    let command = Command::DescribeShareGroup(id.to_owned());
    match accepted(services.coordinators.send(id, command).await)? {
        Response::DescribeConsumerGroup(group) => Ok(group),
        other => unreachable!("ShareGroupDescribe was answered with {other:?}"),
    }
}

fn group(id: GroupId, operations: i32, outcome: Result<DescribedConsumerGroup, Refusal>) -> DescribedGroup {
    let mut described = DescribedGroup::default().with_group_id(id);
    match outcome {
        Ok(group) => {
            described.group_state = StrBytes::from_static_str(group.state.as_str());
            described.group_epoch = group.group_epoch;
            described.assignment_epoch = group.assignment_epoch;
            described.assignor_name = StrBytes::from_static_str(group.assignor.name());
            described.members = group.members.into_iter().map(member).collect();
            described.authorized_operations = operations;
        }
        Err(refusal) => (described.error_code, described.error_message) = (refusal.code, refusal.text()),
    }
    described
}

fn member(member: DescribedConsumer) -> Member {
    let name = |name| TopicName(StrBytes::from_string(name));
    let mut described = Member::default()
        .with_member_id(StrBytes::from_string(member.member_id))
        .with_member_epoch(member.member_epoch)
        .with_client_id(StrBytes::from_string(member.client_id))
        .with_rack_id(member.rack_id.map(StrBytes::from_string))
        .with_client_host(StrBytes::from_string(member.client_host))
        .with_subscribed_topic_names(member.topics.into_iter().map(name).collect());
    for topic in member.assignment {
        let assigned = TopicPartitions::default().with_topic_id(topic.id).with_topic_name(name(topic.name));
        described.assignment.topic_partitions.push(assigned.with_partitions(topic.partitions));
    }
    described
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::consumer_group_describe::tests::described;
    use super::super::responses::{int32, list, outcome, str_bytes};
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<ShareGroupDescribeResponse> {
        let one = (str_bytes(), int32(), outcome(described()));
        list(one.prop_map(|(id, operations, outcome)| group(GroupId(id), operations, outcome)))
            .prop_map(|groups| ShareGroupDescribeResponse::default().with_groups(groups))
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(_: i16, response: ShareGroupDescribeResponse) -> ShareGroupDescribeResponse {
        response
    }
}
