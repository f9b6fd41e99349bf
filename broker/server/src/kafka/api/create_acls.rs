//! CreateAcls v1 to v3.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::{CreateAclsRequest, CreateAclsResponse};
use ottla_controller::ControllerError;
use ottla_controller::acls::{AclError, Binding, Reply};

use super::RequestContext;
use super::errors::{Refusal, no_authorizer};
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    let count = request.creations.len();
    if context.access(services).is_open() {
        return response(vec![Err(no_authorizer()); count]);
    }
    let creations: Vec<_> = request.creations.into_iter().map(binding).collect();
    let reply = services.controller.create_acls(&creations).await;
    response(per_item(count, reply))
}

fn binding(creation: AclCreation) -> Binding {
    Binding {
        resource_type: creation.resource_type,
        resource_name: Some(creation.resource_name.to_string()),
        pattern_type: creation.resource_pattern_type,
        principal: Some(creation.principal.to_string()),
        host: Some(creation.host.to_string()),
        operation: creation.operation,
        permission_type: creation.permission_type,
    }
}

/// The responses have no top-level error, so an error of the whole request is repeated for each item.
pub(super) fn per_item<T: Clone>(
    count: usize,
    reply: Result<Reply<T>, ControllerError>,
) -> Vec<Result<T, Refusal>> {
    match reply {
        Ok(Ok(results)) => results.into_iter().map(|result| Ok(result?)).collect(),
        Ok(Err(error)) => vec![Err(error.into()); count],
        Err(error) => vec![Err((&error).into()); count],
    }
}

impl From<AclError> for Refusal {
    fn from(error: AclError) -> Refusal {
        let code = match error {
            AclError::TooManyCreated => ResponseError::PolicyViolation,
            AclError::Level(_) => ResponseError::UnsupportedVersion,
            _ => ResponseError::InvalidRequest,
        };
        Refusal::new(code, error.to_string())
    }
}

fn response(results: Vec<Result<(), Refusal>>) -> CreateAclsResponse {
    let result = |result: Result<(), Refusal>| match result {
        Ok(()) => AclCreationResult::default(),
        Err(refusal) => AclCreationResult::default()
            .with_error_code(refusal.code)
            .with_error_message(refusal.text()),
    };
    CreateAclsResponse::default().with_results(results.into_iter().map(result).collect())
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::responses::outcome;
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<CreateAclsResponse> {
        let result = outcome(Just(()));
        vec(result, 0..4).prop_map(response).boxed()
    }

    pub(in crate::kafka::api) fn as_of(_: i16, response: CreateAclsResponse) -> CreateAclsResponse {
        response
    }
}
