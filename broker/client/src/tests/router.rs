//! Lookups and each kind of failover, against mock brokers.

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::metadata_response::MetadataResponseBroker;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, FindCoordinatorRequest, FindCoordinatorResponse, MetadataResponse,
};
use kafka_protocol::protocol::{Decodable, decode_request_header_from_buffer};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use super::mock::{MAX_BYTES, TIMEOUT, framed, reply};
use crate::Failover::{NextCall, Overlapping, RoundRobin, Sequential};
use crate::{Config, Failover, RouteError, Router, Security, frame, metadata_request};

#[derive(Clone, Copy)]
enum Fault {
    /// Closes the connection at any request.
    Down,
    /// Closes the connection at a Metadata request.
    LosesRequest,
    Malformed,
}

#[derive(Default)]
struct State {
    fault: Option<Fault>,
    advertised_ports: Vec<u16>,
    connections: usize,
}

struct Broker {
    port: u16,
    state: Arc<Mutex<State>>,
}

impl Broker {
    async fn start(id: i32) -> Broker {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let broker = Broker {
            port: listener.local_addr().unwrap().port(),
            state: Arc::default(),
        };
        let state = broker.state.clone();
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let state = state.clone();
                state.lock().unwrap().connections += 1;
                tokio::spawn(async move {
                    while let Ok(request) = frame::read(&mut socket, MAX_BYTES).await
                        && let Some(response) = respond(id, &state, request)
                        && socket.write_all(&response).await.is_ok()
                    {}
                });
            }
        });
        broker
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

/// Each broker names itself as the controller.
fn respond(id: i32, state: &Mutex<State>, mut request: Bytes) -> Option<Vec<u8>> {
    let state = state.lock().unwrap();
    let header = decode_request_header_from_buffer(&mut request).unwrap();
    let key = ApiKey::try_from(header.request_api_key).unwrap();
    Some(match (state.fault, key) {
        (Some(Fault::Down), _) | (Some(Fault::LosesRequest), ApiKey::Metadata) => return None,
        (Some(Fault::Malformed), _) => framed(&[0]),
        (_, ApiKey::Metadata) => {
            let brokers = state.advertised_ports.iter().zip(0..).map(|(port, id)| {
                MetadataResponseBroker::default()
                    .with_node_id(id.into())
                    .with_host("127.0.0.1".into())
                    .with_port((*port).into())
            });
            let response = MetadataResponse::default().with_controller_id(id.into());
            reply(&header, &response.with_brokers(brokers.collect()))
        }
        (_, ApiKey::FindCoordinator) => {
            let request =
                FindCoordinatorRequest::decode(&mut request, header.request_api_version).unwrap();
            let found = FindCoordinatorResponse::default().with_host("::1".into());
            let response = match (request.key_type, request.key.as_str()) {
                (0, "group") => found.with_port(1),
                (1, "transaction") => found.with_port(2),
                _ => found.with_error_code(ResponseError::GroupAuthorizationFailed.code()),
            };
            reply(&header, &response)
        }
        _ => {
            let apis = [
                ApiKey::ApiVersions,
                ApiKey::Metadata,
                ApiKey::FindCoordinator,
            ];
            let apis = apis.map(|key| {
                ApiVersion::default()
                    .with_api_key(key as i16)
                    .with_max_version(4)
            });
            reply(
                &header,
                &ApiVersionsResponse::default().with_api_keys(apis.into()),
            )
        }
    })
}

/// Brokers 0 to 2, of which the first `bootstrap` are bootstrap servers.
async fn cluster(failover: Failover, bootstrap: usize) -> (Router, [Broker; 3]) {
    let brokers: [Broker; 3] =
        tokio::join!(Broker::start(0), Broker::start(1), Broker::start(2)).into();
    let config = Config {
        client_id: "test".into(),
        security: Security::default(),
        max_response_bytes: MAX_BYTES,
    };
    let servers = brokers[..bootstrap].iter().map(Broker::address).collect();
    (Router::new(servers, config, failover, TIMEOUT), brokers)
}

/// The id of the broker that responds.
async fn responder(router: &Router) -> Result<i32, RouteError> {
    let (response, _) = router.metadata(4..=4, &metadata_request(None)).await?;
    Ok(response.controller_id.0)
}

#[tokio::test]
async fn each_failover_reaches_the_last_broker_and_stays_there() {
    for (failover, failed_calls) in [
        (Overlapping, 0),
        (Sequential, 0),
        (RoundRobin, 2),
        (NextCall, 2),
    ] {
        let (router, [a, b, c]) = cluster(failover, 3).await;
        a.state().fault = Some(Fault::Down);
        b.state().fault = Some(Fault::Down);
        for _ in 0..failed_calls {
            assert!(responder(&router).await.is_err(), "{failover:?}");
        }
        assert_eq!(responder(&router).await.unwrap(), 2);
        assert_eq!(router.candidates(), [&c, &a, &b].map(Broker::address));
        assert_eq!(responder(&router).await.unwrap(), 2);
        assert_eq!(c.state().connections, 1, "{failover:?}");
    }
}

#[tokio::test]
async fn a_lost_request_is_resent_only_if_it_must_be_idempotent() {
    for (failover, expected) in [
        (Overlapping, None),
        (Sequential, Some(1)),
        (RoundRobin, Some(1)),
        (NextCall, None),
    ] {
        let (router, [a, b, _]) = cluster(failover, 2).await;
        b.state().fault = Some(Fault::Down);
        assert_eq!(responder(&router).await.unwrap(), 0);
        a.state().fault = Some(Fault::LosesRequest);
        b.state().fault = None;
        assert_eq!(responder(&router).await.ok(), expected, "{failover:?}");
    }
}

#[tokio::test]
async fn metadata_updates_the_known_brokers() {
    for (failover, expected) in [
        (Overlapping, vec![0, 2]),
        (Sequential, vec![0, 2]),
        (RoundRobin, vec![0, 1, 2]),
        (NextCall, vec![0]),
    ] {
        let (router, brokers) = cluster(failover, 1).await;
        for other in &brokers[1..] {
            brokers[0].state().advertised_ports = vec![brokers[0].port, other.port];
            let (_, live) = router
                .metadata(4..=4, &metadata_request(None))
                .await
                .unwrap();
            assert_eq!(live[&1], other.address());
        }
        let expected = Vec::from_iter(expected.into_iter().map(|id| brokers[id].address()));
        assert_eq!(router.candidates(), expected, "{failover:?}");
    }
}

#[tokio::test]
async fn errors_name_every_unreachable_broker_or_the_permanent_cause() {
    for failover in [Overlapping, Sequential] {
        let (router, [a, b, _]) = cluster(failover, 2).await;
        a.state().fault = Some(Fault::Down);
        b.state().fault = Some(Fault::Down);
        let error = responder(&router).await.unwrap_err().to_string();
        assert!(error.contains(&a.address()) && error.contains(&b.address()));
        a.state().fault = Some(Fault::Malformed);
        let error = responder(&router).await.unwrap_err();
        assert!(matches!(error, RouteError::Client(e) if e.address == a.address()));
    }
    let (router, _) = cluster(RoundRobin, 0).await;
    let error = responder(&router).await.unwrap_err();
    assert_eq!(error.to_string(), "bootstrap.servers is empty");
}

#[tokio::test]
async fn a_selected_broker_is_used_until_a_call_is_cancelled() {
    let (router, [a, _, leader]) = cluster(NextCall, 1).await;
    assert_eq!(responder(&router).await.unwrap(), 0);
    for is_connected in [false, true] {
        router.select(Some(leader.address()));
        assert_eq!(router.is_connected(), is_connected);
        assert_eq!(responder(&router).await.unwrap(), 2);
    }
    assert!(futures_util::FutureExt::now_or_never(responder(&router)).is_none());
    assert!(!router.is_connected());
    assert_eq!(responder(&router).await.unwrap(), 0);
    assert_eq!(a.state().connections, 2);
}

#[tokio::test]
async fn a_preferred_broker_is_replaced_only_before_the_request_is_sent() {
    for (fault, expected) in [
        (None, Some(1)),
        (Some(Fault::Down), Some(0)),
        (Some(Fault::LosesRequest), None),
    ] {
        let (router, [_, controller, _]) = cluster(Overlapping, 1).await;
        controller.state().fault = fault;
        let (address, request) = (controller.address(), metadata_request(None));
        let response = router.call_preferring(&address, 4..=4, &request).await;
        assert_eq!(response.ok().map(|r| r.controller_id.0), expected);
    }
}

#[tokio::test]
async fn coordinators_are_found_by_key_type() {
    let (router, _) = cluster(RoundRobin, 1).await;
    assert_eq!(
        router.group_coordinator(0..=3, "group").await.unwrap(),
        "::1:1"
    );
    let router = router.with_ipv6_brackets();
    let found = router.transaction_coordinator("transaction").await;
    assert_eq!(found.unwrap(), "[::1]:2");
    let error = router.group_coordinator(0..=3, "other").await.unwrap_err();
    assert!(error.is_denied(), "{error}");
}
