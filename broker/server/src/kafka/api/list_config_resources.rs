//! ListConfigResources v0 and v1 (KIP-1142): topics, brokers and their loggers, and groups with configs of their own.
//! There are no client metrics subscriptions, which are all that v0 lists.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use kafka_protocol::protocol::StrBytes;

use super::RequestContext;
use super::configs::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let kinds = request.resource_types;
    let is_known = |kind: &i8| {
        matches!(
            *kind,
            TOPIC | BROKER | BROKER_LOGGER | CLIENT_METRICS | GROUP
        )
    };
    if !kinds.iter().all(is_known) {
        return ListConfigResourcesResponse::default()
            .with_error_code(ResponseError::UnsupportedVersion.code());
    }
    context.wait_for_place(services).await;
    let is_wanted = |kind| context.version > 0 && (kinds.is_empty() || kinds.contains(&kind));
    let image = services.metadata.current();
    let mut resources = Vec::new();
    if is_wanted(TOPIC) {
        resources.extend(image.topics().map(|topic| (TOPIC, topic.name.to_string())));
    }
    for kind in [BROKER, BROKER_LOGGER]
        .into_iter()
        .filter(|kind| is_wanted(*kind))
    {
        resources.extend(image.brokers().map(|broker| (kind, broker.id.to_string())));
    }
    if is_wanted(GROUP) {
        resources.extend(image.configured_groups().map(|id| (GROUP, id.to_owned())));
    }
    response(resources)
}

fn response(resources: Vec<(i8, String)>) -> ListConfigResourcesResponse {
    let resource = |(kind, name)| {
        ConfigResource::default()
            .with_resource_type(kind)
            .with_resource_name(StrBytes::from_string(name))
    };
    ListConfigResourcesResponse::default()
        .with_config_resources(resources.into_iter().map(resource).collect())
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::responses::{int8, list, text};
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<ListConfigResourcesResponse> {
        list((int8(), text())).prop_map(response).boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        version: i16,
        mut response: ListConfigResourcesResponse,
    ) -> ListConfigResourcesResponse {
        if version == 0 {
            for resource in &mut response.config_resources {
                resource.resource_type = CLIENT_METRICS;
            }
        }
        response
    }
}
