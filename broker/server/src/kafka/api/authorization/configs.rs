//! Requests for the configs of topics, groups and brokers.

use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::*;
use ottla_security::acl::Operation::{self, AlterConfigs, DescribeConfigs};

use super::{Checks, Rule, Verdict, remove_denied};
use crate::kafka::api::configs::{
    BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC, unsupported,
};
use crate::kafka::api::errors::Refusal;

fn check(checks: &Checks<'_>, operation: Operation, kind: i8, name: &str) -> Result<(), Refusal> {
    match kind {
        TOPIC => checks.topic(operation, name),
        GROUP => checks.group(operation, name),
        BROKER | BROKER_LOGGER | CLIENT_METRICS => checks.cluster(operation),
        kind => Err(unsupported(kind)),
    }
}

/// The three requests differ only in their types.
macro_rules! per_resource {
    ($request:ty, $operation:expr, $result:ty, $list:ident) => {
        impl Rule for $request {
            fn check(&mut self, checks: &Checks<'_>) -> Verdict<Self::Response> {
                let denied = remove_denied(
                    &mut self.resources,
                    |asked| {
                        check(
                            checks,
                            $operation,
                            asked.resource_type,
                            &asked.resource_name,
                        )
                    },
                    |asked, refusal| {
                        failed!($result, refusal)
                            .with_resource_type(asked.resource_type)
                            .with_resource_name(asked.resource_name.clone())
                    },
                );
                Verdict::append(denied, |response: &mut Self::Response| &mut response.$list)
            }
        }
    };
}

per_resource!(
    DescribeConfigsRequest,
    DescribeConfigs,
    DescribeConfigsResult,
    results
);
per_resource!(
    AlterConfigsRequest,
    AlterConfigs,
    alter_configs_response::AlterConfigsResourceResponse,
    responses
);
per_resource!(
    IncrementalAlterConfigsRequest,
    AlterConfigs,
    incremental_alter_configs_response::AlterConfigsResourceResponse,
    responses
);

/// As in Kafka, this permission lists every topic and group.
impl Rule for ListConfigResourcesRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<ListConfigResourcesResponse> {
        Verdict::whole(checks.cluster(DescribeConfigs), |refusal| {
            ListConfigResourcesResponse::default().with_error_code(refusal.code)
        })
    }
}
