//! Requests of streams groups. The heartbeat's handler checks the creation of internal topics.

use ottla_security::acl::Operation::{Describe, Read};
use ottla_security::acl::ResourceType::Group;
use ottla_wire::streams::{
    StreamsGroupDescribeRequest, StreamsGroupDescribeResponse, StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse,
};

use super::{Checks, Rule, Verdict, remove_denied};
use crate::kafka::api::errors::NONE;
use crate::kafka::api::streams_group_describe::refused;
use crate::kafka::api::streams_group_heartbeat::{check_enabled, response};

impl Rule for StreamsGroupHeartbeatRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<StreamsGroupHeartbeatResponse> {
        let subtopologies = self
            .topology
            .iter()
            .flat_map(|topology| &topology.subtopologies);
        let mut topics = subtopologies.flat_map(|one| one.topics());
        let checked = check_enabled(checks.services)
            .and_then(|()| checks.group(Read, &self.group_id))
            .and_then(|()| topics.try_for_each(|name| checks.topic(Describe, name)));
        Verdict::whole(checked, |refusal| {
            response(checks.context.version, Err(refusal))
        })
    }
}

/// A group is denied if its topology has a topic that the principal may not describe.
impl Rule for StreamsGroupDescribeRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<StreamsGroupDescribeResponse> {
        let denied = remove_denied(
            &mut self.group_ids,
            |id| check_enabled(checks.services).and_then(|()| checks.group(Describe, id)),
            |id, refusal| refused(id, refusal),
        );
        let with_operations = self.include_authorized_operations;
        Verdict::amend(move |response: &mut StreamsGroupDescribeResponse, checks| {
            for group in response
                .groups
                .iter_mut()
                .filter(|group| group.error_code == NONE)
            {
                let checked = (group.topology.iter())
                    .flat_map(|topology| topology.subtopologies.iter().flatten())
                    .flat_map(|one| one.topics())
                    .try_for_each(|name| checks.topic(Describe, name));
                if let Err(refusal) = checked {
                    *group = refused(&group.group_id, refusal);
                } else if with_operations {
                    group.authorized_operations = checks.access.operations(Group, &group.group_id);
                }
            }
            response.groups.extend(denied);
        })
    }
}
