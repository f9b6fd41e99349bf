//! DeleteGroups v0 to v3 (KIP-229; error messages from v3).

use std::collections::HashMap;

use futures_util::future::join_all;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse, GroupId};
use kafka_protocol::protocol::StrBytes;
use ottla_coordinator::{Command, Response};
use ottla_node::coordinator::CoordinatorError;

use super::{RequestContext, share_offsets};
use super::errors::{NONE, Refusal};
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    _context: &RequestContext,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    answer(services, request).await.0
}

/// Also returns the error messages of the groups that have one.
pub(super) async fn answer(
    services: &Services,
    request: DeleteGroupsRequest,
) -> (DeleteGroupsResponse, HashMap<GroupId, StrBytes>) {
    let outcomes = join_all(request.groups_names.iter().map(|id| delete(services, id))).await;
    let (mut results, mut messages) = (Vec::new(), HashMap::new());
    for (id, outcome) in request.groups_names.into_iter().zip(outcomes) {
        results.push(result(id.clone(), &outcome));
        if let Some(message) = outcome.err().and_then(Refusal::text) {
            messages.insert(id, message);
        }
    }
    let response = DeleteGroupsResponse::default().with_results(results);
    (response, messages)
}

async fn delete(services: &Services, id: &GroupId) -> Result<(), Refusal> {
    share_offsets::delete_all(services, id).await?;
    let command = Command::DeleteGroups(vec![id.to_string()]);
    deleted(services.coordinators.send(id, command).await)
}

fn deleted(answer: Result<Response, CoordinatorError>) -> Result<(), Refusal> {
    match answer? {
        Response::DeleteGroups(outcomes) => {
            let (_, error) = outcomes.into_iter().next().expect("one answer for one group");
            error.map_or(Ok(()), |error| Err(error.into()))
        }
        other => unreachable!("DeleteGroups was answered with {other:?}"),
    }
}

fn result(id: GroupId, outcome: &Result<(), Refusal>) -> DeletableGroupResult {
    let code = outcome.as_ref().err().map_or(NONE, |refusal| refusal.code);
    DeletableGroupResult::default()
        .with_group_id(id)
        .with_error_code(code)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::option;
    use proptest::prelude::*;

    use super::super::responses::{coordinated, group_error, list, str_bytes};
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<DeleteGroupsResponse> {
        let outcome = option::of(group_error());
        let answer = coordinated(outcome.prop_map(|e| Response::DeleteGroups(vec![(String::new(), e)])));
        let group = (str_bytes(), answer).prop_map(|(id, answer)| result(GroupId(id), &deleted(answer)));
        list(group)
            .prop_map(|results| DeleteGroupsResponse::default().with_results(results))
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(_: i16, response: DeleteGroupsResponse) -> DeleteGroupsResponse {
        response
    }
}
