//! DeleteAcls v1 to v3.

use std::sync::Arc;

use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl,
};
use kafka_protocol::messages::{DeleteAclsRequest, DeleteAclsResponse};
use ottla_controller::acls::{Binding, pattern_type, permission_type};
use ottla_proto::metadata::Acl;

use super::RequestContext;
use super::create_acls::per_item;
use super::errors::{Refusal, no_authorizer};
use crate::kafka::services::Services;

type Deleted = Result<Vec<Arc<Acl>>, Refusal>;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: DeleteAclsRequest,
) -> DeleteAclsResponse {
    let count = request.filters.len();
    if context.access(services).is_open() {
        return response(vec![Err(no_authorizer()); count]);
    }
    let filters: Vec<_> = request.filters.into_iter().map(binding).collect();
    let reply = services.controller.delete_acls(&filters).await;
    context.wait_for_place(services).await;
    response(per_item(count, reply))
}

fn binding(filter: DeleteAclsFilter) -> Binding {
    Binding {
        resource_type: filter.resource_type_filter,
        resource_name: filter.resource_name_filter.map(|name| name.to_string()),
        pattern_type: filter.pattern_type_filter,
        principal: filter.principal_filter.map(|name| name.to_string()),
        host: filter.host_filter.map(|host| host.to_string()),
        operation: filter.operation,
        permission_type: filter.permission_type,
    }
}

fn response(results: Vec<Deleted>) -> DeleteAclsResponse {
    let result = |result: Deleted| match result {
        Ok(acls) => DeleteAclsFilterResult::default()
            .with_error_message(None)
            .with_matching_acls(acls.iter().map(|acl| matching(acl)).collect()),
        Err(refusal) => DeleteAclsFilterResult::default()
            .with_error_code(refusal.code)
            .with_error_message(refusal.text()),
    };
    DeleteAclsResponse::default().with_filter_results(results.into_iter().map(result).collect())
}

fn matching(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(acl.resource_type)
        .with_resource_name(acl.resource_name.clone().into())
        .with_pattern_type(pattern_type(acl))
        .with_principal(acl.principal.clone().into())
        .with_host(acl.host.clone().into())
        .with_operation(acl.operation)
        .with_permission_type(permission_type(acl))
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::describe_acls::tests::acls;
    use super::super::responses::outcome;
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<DeleteAclsResponse> {
        let result = outcome(acls());
        vec(result, 0..4).prop_map(response).boxed()
    }

    pub(in crate::kafka::api) fn as_of(_: i16, response: DeleteAclsResponse) -> DeleteAclsResponse {
        response
    }
}
