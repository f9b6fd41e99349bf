//! StreamsGroupDescribe v0 and v1 (KIP-1071). Descriptions of topologies (KIP-1331) are never stored.

use std::collections::{BTreeMap, HashSet};

use ottla_coordinator::streams::{
    Described, DescribedMember, InternalTopic, Reply, Request, Subtopology, TaskOffsets,
};
use ottla_wire::streams::{self as wire, DescribedGroup, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse};

use super::RequestContext;
use super::describe_groups::ALL_OPERATIONS;
use super::errors::Refusal;
use super::reply::Space;
use super::streams_group_heartbeat::{assignment, check_enabled, endpoint, send};
use crate::kafka::services::Services;

/// The status of a description that was asked for.
const NOT_STORED: i8 = 1;

pub(super) async fn handle(services: &Services, context: &RequestContext, request: StreamsGroupDescribeRequest) -> StreamsGroupDescribeResponse {
    let _turn = services.coordinators.turn_to_read(request.group_ids.len()).await;
    context.wait_for_place(services).await;
    let mut space = Space::new(&services.fetch_room, context.version);
    let (mut seen, mut groups) = (HashSet::new(), Vec::new());
    for id in request.group_ids.iter().filter(|id| seen.insert(*id)) {
        let described = describe(services, id).await.map_or_else(|refusal| refused(id, refusal), |found| group(id, &request, found));
        groups.push(space.fit(described, |refusal| refused(id, refusal)));
    }
    StreamsGroupDescribeResponse { throttle_time_ms: 0, groups }
}

async fn describe(services: &Services, id: &str) -> Result<Described, Refusal> {
    check_enabled(services)?;
    match send(services, Request::Describe(id.to_owned())).await? {
        Reply::Described(group) => Ok(group),
        other => unreachable!("StreamsGroupDescribe was answered with {other:?}"),
    }
}

pub(super) fn refused(id: &str, refusal: Refusal) -> DescribedGroup {
    DescribedGroup {
        error_code: refusal.code,
        error_message: refusal.text().map(|text| text.to_string()),
        group_id: id.to_owned(),
        authorized_operations: i32::MIN,
        ..Default::default()
    }
}

fn group(id: &str, request: &StreamsGroupDescribeRequest, group: Described) -> DescribedGroup {
    let subtopologies = group.topology.subtopologies.into_iter().map(subtopology);
    DescribedGroup {
        group_id: id.to_owned(),
        group_state: group.state.as_str().to_owned(),
        group_epoch: group.group_epoch,
        assignment_epoch: group.assignment_epoch,
        topology: Some(wire::DescribedTopology { epoch: group.topology.epoch, subtopologies: Some(subtopologies.collect()) }),
        members: group.members.into_iter().map(member).collect(),
        authorized_operations: if request.include_authorized_operations { ALL_OPERATIONS } else { i32::MIN },
        topology_description_status: if request.include_topology_description { NOT_STORED } else { 0 },
        assignor_name: Some("sticky".to_owned()),
        ..Default::default()
    }
}

fn subtopology(mut one: Subtopology) -> wire::DescribedSubtopology {
    let topics = |mut topics: Vec<InternalTopic>| {
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        let topics = topics.into_iter().map(|topic| wire::TopicInfo {
            name: topic.name,
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            topic_configs: pairs(topic.configs),
        });
        topics.collect()
    };
    one.source_topics.sort();
    one.repartition_sinks.sort();
    wire::DescribedSubtopology {
        subtopology_id: one.id.to_string(),
        source_topics: one.source_topics,
        repartition_sink_topics: one.repartition_sinks,
        state_changelog_topics: topics(one.changelogs),
        repartition_source_topics: topics(one.repartition_sources),
    }
}

fn member(described: DescribedMember) -> wire::Member {
    let member = described.member;
    wire::Member {
        member_id: described.member_id,
        member_epoch: described.member_epoch,
        instance_id: member.instance_id,
        rack_id: member.rack_id,
        client_id: member.client_id,
        client_host: member.client_host,
        topology_epoch: member.topology_epoch,
        process_id: member.process_id,
        user_endpoint: member.endpoint.map(endpoint),
        client_tags: pairs(member.tags),
        task_offsets: offsets(described.offsets.offsets),
        task_end_offsets: offsets(described.offsets.end_offsets),
        assignment: assignment(&described.assignment),
        target_assignment: assignment(&described.target),
        is_classic: false,
    }
}

fn pairs(pairs: BTreeMap<String, String>) -> Vec<wire::KeyValue> {
    pairs.into_iter().map(|(key, value)| wire::KeyValue { key, value }).collect()
}

fn offsets(offsets: TaskOffsets) -> Vec<wire::TaskOffset> {
    let offsets = offsets.into_iter();
    offsets.map(|((id, partition), offset)| wire::TaskOffset { subtopology_id: id.to_string(), partition, offset }).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::responses::{int32, outcome, text};
    use super::super::streams_group_heartbeat::tests::any_tasks;
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<StreamsGroupDescribeResponse> {
        let described = (text(), int32(), any_tasks()).prop_map(|(text, epoch, tasks)| {
            let (mut group, mut member) = (Described::default(), DescribedMember::default());
            member.member.tags.insert(text.clone(), text.clone());
            (member.member_epoch, member.target) = (epoch, tasks);
            group.members.push(member);
            let changelogs = vec![InternalTopic { name: text, ..Default::default() }];
            group.topology.subtopologies.push(Subtopology { changelogs, ..Default::default() });
            group
        });
        let one = (text(), outcome(described)).prop_map(|(id, outcome)| match outcome {
            Ok(found) => group(&id, &Default::default(), found),
            Err(refusal) => refused(&id, refusal),
        });
        vec(one, 0..3).prop_map(|groups| StreamsGroupDescribeResponse { throttle_time_ms: 0, groups }).boxed()
    }

    pub(in crate::kafka::api) fn as_of(version: i16, mut response: StreamsGroupDescribeResponse) -> StreamsGroupDescribeResponse {
        if version < 1 {
            response.groups.iter_mut().for_each(|group| group.assignor_name = None);
        }
        response
    }
}
