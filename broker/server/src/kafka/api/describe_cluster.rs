//! DescribeCluster v0 to v2 (KIP-700, KIP-919, KIP-1073). The voters of the metadata quorum are described on
//! the listeners that `controller.listener.names` names.
//!
//! A request with the tagged field [`REPORT_TAG`] also gets this broker's health report. One with [`BUCKET_TAG`] is an
//! operator's request about the bucket of tiered storage. [`HISTORY_TAG`] asks for its recent throughput and lag.
//! [`GROUP_TAG`] carries a request about groups, and [`LINK_TAG`] one about links.

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::{BrokerId, DescribeClusterRequest, DescribeClusterResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_base::group_requests::{self, GROUP_TAG};
use ottla_base::history::HISTORY_TAG;
use ottla_base::problems::REPORT_TAG;
use ottla_node::health::parse_group_request;
use ottla_node::links::RequestError;
use ottla_node::tiering::admin::{BUCKET_TAG, QueryError};
use ottla_proto::config::QuorumVoter;
use ottla_proto::links::{self, LINK_TAG};

use super::RequestContext;
use super::brokers::{self, Endpoint, NOBODY};
use super::errors::{NONE, Refusal};
use crate::kafka::services::Services;

const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let listener = &*context.peer.listener;
    let is_controllers = is_controller_listener(services, context);
    if let Err(refusal) = check(request.endpoint_type, is_controllers) {
        return refused(request.endpoint_type, refusal);
    }
    let image = services.metadata.current();
    let (told, controller_id) = match request.endpoint_type {
        CONTROLLERS => {
            let leader = services.metadata.leader_node();
            let list = services.metadata.known_voters().list();
            let voters = list.voters.iter().map(voter);
            (voters.collect(), BrokerId(leader.unwrap_or(NOBODY)))
        }
        _ => (
            brokers::endpoints(&image, listener, request.include_fenced_brokers),
            brokers::controller_id(services, &image),
        ),
    };
    let mut response = response(
        request.endpoint_type,
        brokers::cluster_id(&image),
        controller_id,
        told,
        request.include_cluster_authorized_operations,
    );
    if let Some(query) = request.unknown_tagged_fields.get(&BUCKET_TAG) {
        match services.bucket_requests.answer(query).await {
            Ok(result) => drop(response.unknown_tagged_fields.insert(BUCKET_TAG, result)),
            Err(error) => {
                let code = match error {
                    QueryError::Invalid(_) => ResponseError::InvalidRequest,
                    QueryError::Unavailable(_) => ResponseError::KafkaStorageError,
                };
                return refused(request.endpoint_type, Refusal::new(code, error.to_string()));
            }
        }
    }
    if request.unknown_tagged_fields.contains_key(&GROUP_TAG) {
        match Box::pin(answer_about_groups(services, context, &request)).await {
            Ok(json) => drop(response.unknown_tagged_fields.insert(GROUP_TAG, json)),
            Err(refusal) => return refused(request.endpoint_type, refusal),
        }
    }
    if request.unknown_tagged_fields.contains_key(&LINK_TAG) {
        match Box::pin(answer_about_links(services, &request)).await {
            Ok(json) => drop(response.unknown_tagged_fields.insert(LINK_TAG, json)),
            Err(refusal) => return refused(request.endpoint_type, refusal),
        }
        context.wait_for_place(services).await;
    }
    if let Some(query) = request.unknown_tagged_fields.get(&REPORT_TAG) {
        context.wait_for_place(services).await;
        if let Some(report) = services.health.report(&context.access(services), query) {
            response.unknown_tagged_fields.insert(REPORT_TAG, report);
        }
    }
    if let Some(query) = request.unknown_tagged_fields.get(&HISTORY_TAG) {
        context.wait_for_place(services).await;
        let history = &services.health.history;
        if let Some(part) = history.answer(&context.access(services), query) {
            response.unknown_tagged_fields.insert(HISTORY_TAG, part);
        }
    }
    response
}

/// `None` if there is none, or it is invalid. It cannot be combined with another tag, which has its own audit event.
pub(super) fn group_request(request: &DescribeClusterRequest) -> Option<group_requests::Request> {
    let tags = &request.unknown_tagged_fields;
    parse_group_request(tags.get(&GROUP_TAG).filter(|_| tags.len() == 1)?)
}

async fn answer_about_groups(
    services: &Services,
    context: &RequestContext,
    request: &DescribeClusterRequest,
) -> Result<Bytes, Refusal> {
    let message = "The request about groups is malformed or too large.";
    let request = group_request(request)
        .ok_or_else(|| Refusal::new(ResponseError::InvalidRequest, message))?;
    let access = context.access(services);
    Ok(services
        .health
        .answer_group_request(&access, request)
        .await?
        .into())
}

/// As [`group_request`].
pub(super) fn link_request(request: &DescribeClusterRequest) -> Option<links::Request> {
    let tags = &request.unknown_tagged_fields;
    links::Request::parse(tags.get(&LINK_TAG).filter(|_| tags.len() == 1)?)
}

async fn answer_about_links(services: &Services, request: &DescribeClusterRequest) -> Result<Bytes, Refusal> {
    let malformed = || Refusal::new(ResponseError::InvalidRequest, "The request about links is malformed.");
    match services.links.request(link_request(request).ok_or_else(malformed)?).await {
        Ok(response) => Ok(response.encode()),
        Err(RequestError::Refused(why)) => Err(Refusal::new(ResponseError::InvalidRequest, why)),
        Err(RequestError::Unavailable(why)) => Err(Refusal::new(ResponseError::RequestTimedOut, why)),
    }
}

pub(super) fn is_controller_listener(services: &Services, context: &RequestContext) -> bool {
    let config = services.metadata.config();
    config
        .listeners
        .controller_names
        .iter()
        .any(|name| **name == *context.peer.listener)
}

fn voter(voter: &QuorumVoter) -> Endpoint {
    Endpoint {
        id: BrokerId(voter.id),
        host: StrBytes::from_string(voter.host.clone()),
        port: voter.port.into(),
        rack: None,
        fenced: false,
    }
}

fn response(
    endpoint_type: i8,
    cluster_id: StrBytes,
    controller_id: BrokerId,
    brokers: Vec<Endpoint>,
    with_operations: bool,
) -> DescribeClusterResponse {
    DescribeClusterResponse::default()
        .with_error_code(NONE)
        .with_endpoint_type(endpoint_type)
        .with_cluster_id(cluster_id)
        .with_controller_id(controller_id)
        .with_brokers(brokers.into_iter().map(broker).collect())
        .with_cluster_authorized_operations(if with_operations {
            brokers::CLUSTER_OPERATIONS
        } else {
            brokers::NOT_ASKED
        })
}

pub(super) fn refused(endpoint_type: i8, refusal: Refusal) -> DescribeClusterResponse {
    DescribeClusterResponse::default()
        .with_endpoint_type(endpoint_type)
        .with_error_code(refusal.code)
        .with_error_message(refusal.text())
}

/// `is_controllers`: whether the listener is one of controllers.
fn check(endpoint_type: i8, is_controllers: bool) -> Result<(), Refusal> {
    match endpoint_type {
        BROKERS => Ok(()),
        CONTROLLERS if is_controllers => Ok(()),
        CONTROLLERS => {
            let message = "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type CONTROLLER";
            Err(Refusal::new(ResponseError::MismatchedEndpointType, message))
        }
        other => Err(Refusal::new(
            ResponseError::UnsupportedEndpointType,
            format!("Unsupported endpoint type {other}"),
        )),
    }
}

/// Fenced ones are there only where the request, from v2 on, asked for them.
fn broker(endpoint: Endpoint) -> DescribeClusterBroker {
    DescribeClusterBroker::default()
        .with_broker_id(endpoint.id)
        .with_host(endpoint.host)
        .with_port(endpoint.port)
        .with_rack(endpoint.rack)
        .with_is_fenced(endpoint.fenced)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::responses::{endpoint, int8, int32, list, str_bytes};
    use super::*;

    pub(in crate::kafka::api) fn responses(version: i16) -> BoxedStrategy<DescribeClusterResponse> {
        // Fenced brokers are told to those who ask, which is possible from v2 on.
        let told = endpoint().prop_map(move |endpoint| Endpoint {
            fenced: endpoint.fenced && version >= 2,
            ..endpoint
        });
        let described = (str_bytes(), int32(), list(told), any::<bool>());
        let described = described.prop_map(|(id, controller, brokers, operations)| {
            response(BROKERS, id, BrokerId(controller), brokers, operations)
        });
        // v0 cannot ask for another type of endpoint.
        let refused = int8().prop_filter_map("is served", |asked| {
            Some(super::refused(asked, check(asked, false).err()?))
        });
        match version {
            0 => described.boxed(),
            _ => prop_oneof![2 => described, 1 => refused].boxed(),
        }
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: DescribeClusterResponse,
    ) -> DescribeClusterResponse {
        response
    }

    #[test]
    fn controllers_are_described_where_they_listen() {
        assert!(check(BROKERS, false).is_ok() && check(CONTROLLERS, true).is_ok());
        for (endpoint_type, error) in [
            (CONTROLLERS, ResponseError::MismatchedEndpointType),
            (0, ResponseError::UnsupportedEndpointType),
            (3, ResponseError::UnsupportedEndpointType),
        ] {
            assert_eq!(
                check(endpoint_type, false)
                    .err()
                    .map(|refusal| refusal.code),
                Some(error.code())
            );
        }
    }
}
