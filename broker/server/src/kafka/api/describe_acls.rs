//! DescribeAcls v1 to v3, from this node's metadata image.

use std::sync::Arc;

use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};
use ottla_controller::acls::{Binding, pattern_type, permission_type};
use kafka_protocol::error::ResponseError;
use ottla_proto::metadata::{Acl, OTTLA_VERSION};
use ottla_security::Principal;
use ottla_security::acl::rights::EFFECTIVE;
use ottla_security::acl::{CLUSTER_NAME, Operation, ResourceType};

use super::RequestContext;
use super::errors::{Refusal, no_authorizer};
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    if context.access(services).is_open() {
        return response(Err(no_authorizer()));
    }
    let filter = Binding {
        resource_type: request.resource_type_filter,
        resource_name: request.resource_name_filter.map(|name| name.to_string()),
        pattern_type: request.pattern_type_filter,
        principal: request.principal_filter.map(|name| name.to_string()),
        host: request.host_filter.map(|host| host.to_string()),
        operation: request.operation,
        permission_type: request.permission_type,
    };
    context.wait_for_place(services).await;
if let Some(user) = filter.principal.as_deref().and_then(|name| name.strip_prefix(EFFECTIVE)) {
return effective(services, &Principal::user(user));
}
    let selected = filter.select(services.metadata.current().acls());
    response(selected.map_err(Refusal::from))
}

/// The ACLs from which workers and registries derive a user's rights. The message tells this response from the empty
/// list of a broker that does not know the request.
fn effective(services: &Services, user: &Principal) -> DescribeAclsResponse {
    let image = services.metadata.current();
    if image.feature(OTTLA_VERSION) < 2 {
        let why = "raise ottla.version to 2, because older brokers ignore a connector's owner";
        return response(Err(Refusal::new(ResponseError::UnsupportedVersion, why)));
    }
    let acls = match services.security.authorizer.is_super_user(user) {
        true => vec![Arc::new(Acl {
            resource_type: ResourceType::Cluster as i8,
            resource_name: CLUSTER_NAME.into(),
            prefixed: false,
            principal: user.to_string(),
            host: "*".into(),
            operation: Operation::All as i8,
            allow: true,
        })],
        false => {
            let applies = |acl: &&Arc<Acl>| acl.principal == user.as_str() || acl.principal == "User:*";
            image.acls().iter().filter(applies).cloned().collect()
        }
    };
    response(Ok(acls)).with_error_message(Some(EFFECTIVE.into()))
}

/// The ACLs are in the image's order, in which those of one resource pattern are adjacent.
fn response(selected: Result<Vec<Arc<Acl>>, Refusal>) -> DescribeAclsResponse {
    let same_pattern = |a: &Arc<Acl>, b: &Arc<Acl>| {
        (a.resource_type, &a.resource_name, a.prefixed)
            == (b.resource_type, &b.resource_name, b.prefixed)
    };
    match selected {
        Ok(acls) => DescribeAclsResponse::default()
            .with_resources(acls.chunk_by(same_pattern).map(resource).collect()),
        Err(refusal) => DescribeAclsResponse::default()
            .with_error_code(refusal.code)
            .with_error_message(refusal.text()),
    }
}

fn resource(acls: &[Arc<Acl>]) -> DescribeAclsResource {
    let entry = |acl: &Arc<Acl>| {
        AclDescription::default()
            .with_principal(acl.principal.clone().into())
            .with_host(acl.host.clone().into())
            .with_operation(acl.operation)
            .with_permission_type(permission_type(acl))
    };
    DescribeAclsResource::default()
        .with_resource_type(acls[0].resource_type)
        .with_resource_name(acls[0].resource_name.clone().into())
        .with_pattern_type(pattern_type(&acls[0]))
        .with_acls(acls.iter().map(entry).collect())
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::responses::outcome;
    use super::*;

    pub(in crate::kafka::api) fn acls() -> impl Strategy<Value = Vec<Arc<Acl>>> {
        let fields = (
            "[ab*]",
            "User:[a-z]{0,3}",
            Acl::OPERATIONS,
            any::<[bool; 2]>(),
        );
        let acl = fields.prop_map(|(resource_name, principal, operation, [prefixed, allow])| {
            Arc::new(Acl {
                resource_type: 2,
                resource_name,
                prefixed,
                principal,
                host: "*".into(),
                operation,
                allow,
            })
        });
        vec(acl, 0..6)
    }

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<DescribeAclsResponse> {
        let selected = outcome(acls());
        selected.prop_map(response).boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: DescribeAclsResponse,
    ) -> DescribeAclsResponse {
        response
    }
}
