//! Reads the state and the members of groups.

use std::ops::RangeInclusive;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId, ShareGroupDescribeRequest,
};
use serde::Serialize;

use super::assignment::{self, Assignment};
use super::batch::{Batch, Results, ask};
use super::{CLASSIC, CONSUMER, SHARE, STREAMS};
use crate::{Cluster, Result, check};

/// The group types that [`read`] supports.
pub const TYPES: [&str; 4] = [CLASSIC, CONSUMER, SHARE, STREAMS];
pub(super) const ACTION: &str = "describe a group";

#[derive(Clone, Debug, Serialize)]
pub struct Member {
    pub id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub assignment: Assignment,
}

#[derive(Default)]
pub struct Membership {
    pub state: String,
    pub protocol_type: String,
    pub assignor: String,
    pub members: Vec<Member>,
}

pub async fn read(
    cluster: &Cluster,
    address: &str,
    kind: &str,
    groups: &[&str],
) -> Results<Membership> {
    match kind {
        CONSUMER => ask::<ConsumerGroupDescribeRequest>(cluster, address, groups).await,
        SHARE => ask::<ShareGroupDescribeRequest>(cluster, address, groups).await,
        STREAMS => super::streams::read(cluster, address, groups).await,
        _ => ask::<DescribeGroupsRequest>(cluster, address, groups).await,
    }
}

impl Member {
    pub(super) fn new(id: &str, client_id: &str, host: &str, mut assignment: Assignment) -> Member {
        assignment
            .values_mut()
            .for_each(|partitions| partitions.sort_unstable());
        Member {
            id: id.to_owned(),
            instance_id: None,
            client_id: client_id.to_owned(),
            // Java prints an address after a slash.
            host: host.trim_start_matches('/').to_owned(),
            assignment,
        }
    }
}

impl Batch for DescribeGroupsRequest {
    type Item = Membership;
    const SUPPORTED: RangeInclusive<i16> = 0..=4;

    fn about(groups: Vec<GroupId>) -> Self {
        Self::default().with_groups(groups)
    }

    fn items(response: Self::Response) -> Vec<(GroupId, Result<Membership>)> {
        let groups = response.groups.into_iter().map(|group| {
            let members = group.members.into_iter().map(|m| {
                let assignment = assignment::decode(&m.member_assignment)
                    .filter(|_| group.protocol_type.as_str() == CONSUMER);
                Member {
                    instance_id: m.group_instance_id.map(|id| id.to_string()),
                    ..Member::new(
                        &m.member_id,
                        &m.client_id,
                        &m.client_host,
                        assignment.unwrap_or_default(),
                    )
                }
            });
            let code = match (group.error_code, group.group_state.as_str()) {
                (0, "Dead") => ResponseError::GroupIdNotFound.code(),
                (code, _) => code,
            };
            let membership = check(ACTION, code, None).map(|()| Membership {
                state: group.group_state.to_string(),
                protocol_type: group.protocol_type.to_string(),
                assignor: group.protocol_data.to_string(),
                members: members.collect(),
            });
            (group.group_id, membership)
        });
        groups.collect()
    }
}

/// The two responses have the same fields in different types, but only one has an instance id.
macro_rules! broker_assigned {
    ($request:ty, $kind:expr $(, $instance_id:ident)?) => {
        impl Batch for $request {
            type Item = Membership;
            const SUPPORTED: RangeInclusive<i16> = 0..=1;

            fn about(groups: Vec<GroupId>) -> Self {
                Self::default().with_group_ids(groups)
            }

            fn items(response: Self::Response) -> Vec<(GroupId, Result<Membership>)> {
                let groups = response.groups.into_iter().map(|group| {
                    let members = group.members.into_iter().map(|m| {
                        let topics = m.assignment.topic_partitions.into_iter();
                        let topics = topics.map(|t| (t.topic_name.to_string(), t.partitions));
                        Member {
                            $(instance_id: m.$instance_id.map(|id| id.to_string()),)?
                            ..Member::new(&m.member_id, &m.client_id, &m.client_host, topics.collect())
                        }
                    });
                    let membership = Membership {
                        state: group.group_state.to_string(),
                        protocol_type: $kind.to_owned(),
                        assignor: group.assignor_name.to_string(),
                        members: members.collect(),
                    };
                    let checked = check(ACTION, group.error_code, group.error_message);
                    (group.group_id, checked.map(|()| membership))
                });
                groups.collect()
            }
        }
    };
}

broker_assigned!(ConsumerGroupDescribeRequest, CONSUMER, instance_id);
broker_assigned!(ShareGroupDescribeRequest, SHARE);
