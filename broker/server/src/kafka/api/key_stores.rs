//! Checks a dynamic change of a broker's TLS settings on that broker, before the controller stores it. Only the broker
//! can read its key stores, and clients send the request to it.

use futures_util::future::BoxFuture;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use ottla_proto::config::AlterOp;

use super::configs::BROKER;
use super::errors::Refusal;
use crate::kafka::services::Services;

/// Adds the results of removed resources to a response.
pub(super) type Refused<R> = Box<dyn FnOnce(&mut R) + Send>;

fn text(value: &Option<StrBytes>) -> Option<String> {
    value.as_deref().map(str::to_owned)
}

/// Defines a function that removes this broker's resource from a request if its listeners could not use the settings.
macro_rules! check {
    ($name:ident, $request:ty, $response:ty, $result:ty, $value:expr) => {
        pub(super) fn $name<'a>(
            services: &'a Services,
            request: &'a mut $request,
        ) -> BoxFuture<'a, Option<Refused<$response>>> {
            Box::pin(async move {
                let node_id = services.metadata.node_id();
                let mut resources = request.resources.iter();
                let own = resources.position(|r| {
                    r.resource_type == BROKER && r.resource_name.parse() == Ok(node_id)
                })?;
                let configs = request.resources[own].configs.iter();
                let changes =
                    Vec::from_iter(configs.map(|config| (config.name.to_string(), $value(config))));
                let listeners = &services.security.listeners;
                let message = listeners
                    .check_changes(&services.metadata, changes)
                    .await
                    .err()?;
                let refusal = Refusal::new(ResponseError::InvalidRequest, message);
                let result = <$result>::default()
                    .with_resource_type(BROKER)
                    .with_resource_name(request.resources.remove(own).resource_name)
                    .with_error_code(refusal.code)
                    .with_error_message(refusal.text());
                Some(
                    Box::new(|response: &mut $response| response.responses.push(result))
                        as Refused<$response>,
                )
            })
        }
    };
}

check!(
    check_replaced,
    AlterConfigsRequest,
    AlterConfigsResponse,
    alter_configs_response::AlterConfigsResourceResponse,
    |config: &alter_configs_request::AlterableConfig| text(&config.value)
);
check!(
    check_altered,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
    incremental_alter_configs_response::AlterConfigsResourceResponse,
    |config: &incremental_alter_configs_request::AlterableConfig| {
        text(&config.value).filter(|_| config.config_operation != AlterOp::Delete as i8)
    }
);
