//! Reads the members of streams groups. A member is shown with the input partitions of its active tasks.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use kafka_protocol::messages::GroupId;
use ottla_wire::streams::{DescribedGroup, StreamsGroupDescribeRequest};

use super::batch::{Batch, Results, ask};
use super::members::{ACTION, Member, Membership};
use super::{Assignment, STREAMS, group_id};
use crate::{Cluster, Result, check};

pub async fn read(cluster: &Cluster, address: &str, groups: &[&str]) -> Results<Membership> {
    let mut results = ask::<StreamsGroupDescribeRequest>(cluster, address, groups).await;
    let members = results.found().flat_map(|group| &group.members);
    let topics: BTreeSet<String> = members
        .flat_map(|member| member.assignment.keys().cloned())
        .collect();
    // A subtopology has as many tasks as its largest input has partitions.
    let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
    if !topics.is_empty()
        && let Ok(metadata) = cluster.metadata_of(&topics).await
    {
        for member in results.found().flat_map(|group| &mut group.members) {
            member.assignment.retain(|name, indexes| {
                if let Some(topic) = metadata.topics.get(name) {
                    indexes.retain(|index| (*index as usize) < topic.partitions.len());
                }
                !indexes.is_empty()
            });
        }
    }
    results
}

impl Batch for StreamsGroupDescribeRequest {
    type Item = Membership;
    const SUPPORTED: RangeInclusive<i16> = 0..=0;

    fn about(groups: Vec<GroupId>) -> Self {
        Self {
            group_ids: groups.iter().map(|id| id.to_string()).collect(),
            ..Self::default()
        }
    }

    fn items(response: Self::Response) -> Vec<(GroupId, Result<Membership>)> {
        let groups = response.groups.into_iter().map(|group| {
            let checked = check(
                ACTION,
                group.error_code,
                group.error_message.clone().map(Into::into),
            );
            (
                group_id(&group.group_id),
                checked.map(|()| membership(group)),
            )
        });
        groups.collect()
    }
}

fn membership(group: DescribedGroup) -> Membership {
    let subtopologies = group
        .topology
        .and_then(|topology| topology.subtopologies)
        .unwrap_or_default();
    let members = group.members.into_iter().map(|member| {
        let mut assignment = Assignment::new();
        for tasks in &member.assignment.active_tasks {
            let subtopology = subtopologies
                .iter()
                .find(|one| one.subtopology_id == tasks.subtopology_id);
            let inputs = subtopology.into_iter().flat_map(|one| one.inputs());
            assignment.extend(inputs.map(|name| (name.clone(), tasks.partitions.clone())));
        }
        Member {
            instance_id: member.instance_id,
            ..Member::new(
                &member.member_id,
                &member.client_id,
                &member.client_host,
                assignment,
            )
        }
    });
    Membership {
        state: group.group_state,
        protocol_type: STREAMS.to_owned(),
        assignor: "sticky".to_owned(),
        members: members.collect(),
    }
}
