//! Requests of consumer group members, and requests that describe or delete groups.

use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::*;
use ottla_security::acl::Operation::{ClusterAction, Delete, Describe, Read};
use ottla_security::acl::ResourceType::Group;

use super::{Checks, Rule, Verdict, remove_denied};
use crate::kafka::api::consumer_group_heartbeat::check_enabled;
use crate::kafka::api::errors::{NONE, Refusal};
use crate::kafka::api::{describe_groups, find_coordinator, join_group, sync_group};

/// The coordinator type that Kafka's brokers ask for, from v6 on, to store share state.
const SHARE: i8 = 2;

impl Rule for FindCoordinatorRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<FindCoordinatorResponse> {
        let (version, key_type) = (checks.context.version, self.key_type);
        let check = |key: &str| match key_type {
            find_coordinator::GROUP => checks.group(Describe, key),
            find_coordinator::TRANSACTION => checks.transactional_id(Describe, key),
            SHARE if version >= 6 => checks.cluster(ClusterAction),
            other => Err(find_coordinator::unsupported(other)),
        };
        if version < 4 {
            return Verdict::whole(check(&self.key), |refusal| {
                find_coordinator::only_one(Err(refusal))
            });
        }
        let denied = remove_denied(
            &mut self.coordinator_keys,
            |key| check(key),
            |key, refusal| find_coordinator::one_of_several(key.clone(), Err(refusal)),
        );
        Verdict::append(denied, |response: &mut Self::Response| {
            &mut response.coordinators
        })
    }
}

impl Rule for JoinGroupRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<JoinGroupResponse> {
        Verdict::whole(checks.group(Read, &self.group_id), |refusal| {
            join_group::failed(checks.context.version, refusal.code, String::new())
        })
    }
}

impl Rule for SyncGroupRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<SyncGroupResponse> {
        let checked = sync_group::check_protocol(checks.context.version, self);
        let checked = checked.and_then(|()| checks.group(Read, &self.group_id));
        Verdict::whole(checked, sync_group::failed)
    }
}

impl Rule for HeartbeatRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<HeartbeatResponse> {
        Verdict::whole(checks.group(Read, &self.group_id), |refusal| {
            HeartbeatResponse::default().with_error_code(refusal.code)
        })
    }
}

impl Rule for LeaveGroupRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<LeaveGroupResponse> {
        Verdict::whole(checks.group(Read, &self.group_id), |refusal| {
            LeaveGroupResponse::default().with_error_code(refusal.code)
        })
    }
}

/// The coordinator restricts a regular expression to the topics that its members may describe.
impl Rule for ConsumerGroupHeartbeatRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<ConsumerGroupHeartbeatResponse> {
        let checked = check_enabled(checks.services)
            .and_then(|()| checks.group(Read, &self.group_id))
            .and_then(|()| describe_all(checks, self.subscribed_topic_names.iter().flatten()));
        Verdict::whole(checked, |refusal| failed!(Self::Response, refusal))
    }
}

pub(super) fn describe_all<'a>(
    checks: &Checks<'_>,
    mut topics: impl Iterator<Item = &'a TopicName>,
) -> Result<(), Refusal> {
    topics.try_for_each(|name| checks.topic(Describe, name))
}

impl Rule for DescribeGroupsRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<DescribeGroupsResponse> {
        let denied = remove_denied(
            &mut self.groups,
            |id| checks.group(Describe, id),
            |id, refusal| describe_groups::refused(checks.context.version, id.clone(), refusal),
        );
        let with_operations = self.include_authorized_operations;
        Verdict::amend(move |response: &mut DescribeGroupsResponse, checks| {
            for group in &mut response.groups {
                if with_operations && group.error_code == NONE {
                    group.authorized_operations = checks.access.operations(Group, &group.group_id);
                }
            }
            response.groups.extend(denied);
        })
    }
}

/// A group is denied if any of its members is assigned a topic that the principal may not describe.
impl Rule for ConsumerGroupDescribeRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<ConsumerGroupDescribeResponse> {
        let refused = |id: &GroupId, refusal: Refusal| {
            failed!(consumer_group_describe_response::DescribedGroup, refusal)
                .with_group_id(id.clone())
        };
        let check =
            |id: &GroupId| check_enabled(checks.services).and_then(|()| checks.group(Describe, id));
        let denied = remove_denied(&mut self.group_ids, check, refused);
        let with_operations = self.include_authorized_operations;
        Verdict::amend(
            move |response: &mut ConsumerGroupDescribeResponse, checks| {
                for group in response
                    .groups
                    .iter_mut()
                    .filter(|group| group.error_code == NONE)
                {
                    let members = group.members.iter();
                    let assignments = members.flat_map(|m| [&m.assignment, &m.target_assignment]);
                    let topics = assignments.flat_map(|assignment| &assignment.topic_partitions);
                    if let Err(refusal) =
                        describe_all(checks, topics.map(|topic| &topic.topic_name))
                    {
                        *group = refused(&group.group_id, refusal);
                    } else if with_operations {
                        group.authorized_operations =
                            checks.access.operations(Group, &group.group_id);
                    }
                }
                response.groups.extend(denied);
            },
        )
    }
}

impl Rule for ListGroupsRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<ListGroupsResponse> {
        if checks.has_cluster(Describe) {
            return Verdict::Allowed;
        }
        Verdict::amend(|response: &mut ListGroupsResponse, checks| {
            response
                .groups
                .retain(|group| checks.lists(Group, &group.group_id));
        })
    }
}

impl Rule for DeleteGroupsRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<DeleteGroupsResponse> {
        let denied = remove_denied(
            &mut self.groups_names,
            |id| checks.group(Delete, id),
            |id, refusal| {
                DeletableGroupResult::default()
                    .with_group_id(id.clone())
                    .with_error_code(refusal.code)
            },
        );
        Verdict::append(denied, |response: &mut Self::Response| {
            &mut response.results
        })
    }
}
