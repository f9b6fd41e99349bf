//! ConsumerGroupDescribe v0 and v1 (KIP-848; KIP-1099: member types from v1). A classic group is GROUP_ID_NOT_FOUND.

use std::collections::HashSet;

use kafka_protocol::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, GroupId, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use ottla_coordinator::{
    AssignedTopic, Command, DescribedConsumer, DescribedConsumerGroup, Response,
};

use super::RequestContext;
use super::consumer_group_heartbeat::{accepted, check_enabled};
use super::describe_groups::ALL_OPERATIONS;
use super::errors::Refusal;
use super::reply::Space;
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let _turn = services.coordinators.turn_to_read(request.group_ids.len()).await;
    context.wait_for_place(services).await;
    let mut space = Space::new(&services.fetch_room, context.version);
    let mut seen = HashSet::new();
    let mut groups = Vec::new();
    // A group that is named twice is answered once.
    for id in request.group_ids.iter().filter(|id| seen.insert(*id)) {
        let answer = |outcome| group(id.clone(), request.include_authorized_operations, outcome);
        let described = answer(describe(services, id).await);
        groups.push(space.fit(described, |refusal| answer(Err(refusal))));
    }
    ConsumerGroupDescribeResponse::default().with_groups(groups)
}

async fn describe(services: &Services, id: &str) -> Result<DescribedConsumerGroup, Refusal> {
    check_enabled(services)?;
    let command = Command::DescribeConsumerGroup(id.to_owned());
    match accepted(services.coordinators.send(id, command).await)? {
        Response::DescribeConsumerGroup(group) => Ok(group),
        other => unreachable!("ConsumerGroupDescribe was answered with {other:?}"),
    }
}

fn group(
    id: GroupId,
    operations: bool,
    outcome: Result<DescribedConsumerGroup, Refusal>,
) -> DescribedGroup {
    let described = DescribedGroup::default().with_group_id(id);
    match outcome {
        Ok(group) => described
            .with_group_state(StrBytes::from_static_str(group.state.as_str()))
            .with_group_epoch(group.group_epoch)
            .with_assignment_epoch(group.assignment_epoch)
            .with_assignor_name(StrBytes::from_static_str(group.assignor.name()))
            .with_members(group.members.into_iter().map(member).collect())
            .with_authorized_operations(if operations { ALL_OPERATIONS } else { i32::MIN }),
        Err(refusal) => described
            .with_error_code(refusal.code)
            .with_error_message(refusal.text()),
    }
}

fn member(member: DescribedConsumer) -> Member {
    Member::default()
        .with_member_id(StrBytes::from_string(member.member_id))
        .with_instance_id(member.instance_id.map(StrBytes::from_string))
        .with_rack_id(member.rack_id.map(StrBytes::from_string))
        .with_member_epoch(member.member_epoch)
        .with_client_id(StrBytes::from_string(member.client_id))
        .with_client_host(StrBytes::from_string(member.client_host))
        .with_subscribed_topic_names(member.topics.into_iter().map(topic_name).collect())
        .with_subscribed_topic_regex(Some(StrBytes::from_string(member.pattern)))
        .with_assignment(assignment(member.assignment))
        .with_target_assignment(assignment(member.target))
        .with_member_type(i8::from(!member.is_classic))
}

fn assignment(topics: Vec<AssignedTopic>) -> Assignment {
    let topic = |topic: AssignedTopic| {
        TopicPartitions::default()
            .with_topic_id(topic.id)
            .with_topic_name(topic_name(topic.name))
            .with_partitions(topic.partitions)
    };
    Assignment::default().with_topic_partitions(topics.into_iter().map(topic).collect())
}

fn topic_name(name: String) -> TopicName {
    TopicName(StrBytes::from_string(name))
}

#[cfg(test)]
pub(super) mod tests {
    use ottla_coordinator::Assignor;
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::super::responses::{group_state, id, int32, list, outcome, str_bytes, text};
    use super::*;

    fn consumer() -> impl Strategy<Value = DescribedConsumer> {
        let topic = (id(), text(), list(int32()));
        let topic = topic.prop_map(|(id, name, partitions)| AssignedTopic { id, name, partitions });
        let fields = (text(), option::of(text()), int32(), vec(topic, 0..2), any::<bool>());
        fields.prop_map(|(text, optional, member_epoch, topics, is_classic)| DescribedConsumer {
            member_id: text.clone(),
            member_epoch,
            instance_id: optional.clone(),
            rack_id: optional,
            client_id: text.clone(),
            client_host: text.clone(),
            topics: vec![text.clone()],
            pattern: text,
            assignment: topics.clone(),
            target: topics,
            is_classic,
        })
    }

    pub(in crate::kafka::api) fn described() -> impl Strategy<Value = DescribedConsumerGroup> {
        let found = (group_state(), int32(), int32(), vec(consumer(), 0..3));
        found.prop_map(|(state, group_epoch, assignment_epoch, members)| {
            DescribedConsumerGroup {
                state,
                group_epoch,
                assignment_epoch,
                assignor: Assignor::Range,
                members,
            }
        })
}

pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<ConsumerGroupDescribeResponse> {
        let one = (str_bytes(), any::<bool>(), outcome(described()));
        list(one.prop_map(|(id, operations, outcome)| group(GroupId(id), operations, outcome)))
            .prop_map(|groups| ConsumerGroupDescribeResponse::default().with_groups(groups))
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        version: i16,
        mut response: ConsumerGroupDescribeResponse,
    ) -> ConsumerGroupDescribeResponse {
        if version < 1 {
            let members = response.groups.iter_mut().flat_map(|group| &mut group.members);
            members.for_each(|member| member.member_type = -1);
        }
        response
    }
}
