//! Who may use the peer protocol. The messages are declared here again, independently of `proto/proto/peer.proto`.

mod clusters;
mod images;

use std::net::SocketAddr;

use bytes::Bytes;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse, TopicName};
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::{Connection, code, frame, text};
use ottla_tests::cluster::wait_for;
use ottla_tests::frames::decoded;
use ottla_tests::security::{
    ADMIN, Authority, Login, Operation, Resource, Sasl, Security, allowing,
};
use tokio::net::TcpListener;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

#[derive(Clone, PartialEq, prost::Message)]
struct Hello {
    #[prost(string, tag = "1")]
    cluster_id: String,
    #[prost(int32, tag = "2")]
    node_id: i32,
    #[prost(uint32, tag = "4")]
    min_version: u32,
    #[prost(uint32, tag = "5")]
    max_version: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Control {
    #[prost(string, tag = "1")]
    cluster_id: String,
    #[prost(message, optional, tag = "7")]
    forwarded: Option<Forwarded>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Forwarded {
    #[prost(bytes = "bytes", tag = "1")]
    frame: Bytes,
    #[prost(string, tag = "2")]
    listener: String,
    #[prost(string, tag = "3")]
    address: String,
    #[prost(string, optional, tag = "4")]
    principal: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ControlReply {
    #[prost(message, optional, tag = "5")]
    forwarded: Option<ForwardedReply>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ForwardedReply {
    #[prost(bytes = "bytes", tag = "1")]
    frame: Bytes,
}

/// Every `rpc` of the service, so that a new one is covered.
fn methods() -> Vec<String> {
    let proto =
        std::fs::read_to_string(ottla_tests::source_path("../proto/proto/peer.proto")).unwrap();
    let rpcs = proto
        .lines()
        .filter_map(|line| line.trim().strip_prefix("rpc "));
    let methods: Vec<_> = rpcs
        .map(|rpc| rpc.split('(').next().unwrap().to_owned())
        .collect();
    assert!(methods.len() >= 4, "{methods:?}");
    methods
}

/// HTTP/2 on a logged-in connection. A local relay carries it, for one connection only.
async fn channel(connection: Connection) -> Channel {
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint =
        Endpoint::from_shared(format!("http://{}", relay.local_addr().unwrap())).unwrap();
    tokio::spawn(async move {
        let (mut socket, _) = relay.accept().await.unwrap();
        drop(relay);
        let _ = tokio::io::copy_bidirectional(&mut socket, &mut connection.into_duplex()).await;
    });
    endpoint.connect_lazy()
}

async fn call<M, R>(channel: &Channel, method: &str, message: M) -> Result<R, Status>
where
    M: prost::Message + Send + Sync + 'static,
    R: prost::Message + Default + Send + Sync + 'static,
{
    let mut client = tonic::client::Grpc::new(channel.clone());
    client
        .ready()
        .await
        .map_err(|error| Status::from_error(error.into()))?;
    let path = PathAndQuery::try_from(format!("/ottla.peer.v1.Peer/{method}")).unwrap();
    let reply = client
        .unary(Request::new(message), path, ProstCodec::<M, R>::default())
        .await?;
    Ok(reply.into_inner())
}

#[derive(Debug, PartialEq)]
enum Outcome {
    /// The connection ended without a response.
    Closed,
    Denied,
    /// The service saw the call, whatever it made of the empty request.
    Served,
}

async fn try_call(address: SocketAddr, login: &Login, method: &str) -> Outcome {
    let Ok(connection) = Connection::open_as(address, login).await else {
        return Outcome::Closed;
    };
    outcome(&channel(connection).await, method).await
}

async fn outcome(channel: &Channel, method: &str) -> Outcome {
    match call::<(), ()>(channel, method, ()).await {
        Err(status) if std::error::Error::source(&status).is_some() => Outcome::Closed,
        Err(status) if status.code() == Code::PermissionDenied => Outcome::Denied,
        _ => Outcome::Served,
    }
}

/// A broker with SASL_SSL between brokers, and the addresses of its mutual TLS controller listener and of a client
/// listener.
async fn start() -> (Broker, Security, SocketAddr, SocketAddr) {
    let (mut broker, security) = (Broker::prepare(&[]), Security::generate());
    let (controller, clients) = (free_address(), free_address());
    broker.secure(&security);
    let listeners = format!(
        "{},CONTROLLER://{controller},CLIENTS://{clients}",
        broker.listener()
    );
    broker.set_all(security.sasl_settings("CLIENTS"));
    broker.set_all([
        ("listeners", &*listeners),
        ("controller.listener.names", "CONTROLLER"),
        (
            "listener.security.protocol.map",
            "SASL_SSL:SASL_SSL,CONTROLLER:SSL,CLIENTS:SASL_SSL",
        ),
        ("listener.name.controller.ssl.client.auth", "requested"),
        ("ssl.principal.mapping.rules", "RULE:^CN=(.*)$/$1/"),
        ("connection.failed.authentication.delay.ms", "0"),
    ]);
    broker.restart().await;
    (broker, security, controller, clients)
}

#[tokio::test]
async fn every_peer_call_needs_a_login_with_cluster_action() {
    use Outcome::*;
    let (broker, security, controller, clients) = start().await;
    let (authority, subject) = (&security.authority, "CN=admin");
    let certified = |identity| security.tls().with_certificate(&identity);
    let password = |password| security.tls().with_sasl(Sasl::plain(ADMIN, password));
    let token = security.tls().with_sasl(Sasl::Bearer("not.a.token".into()));
    let foreign = Authority::new("other").issue(subject, &[]);
    let cases = [
        ("plaintext", broker.address, Login::default(), Closed),
        ("no login", broker.address, security.tls(), Closed),
        ("wrong password", broker.address, password("wrong"), Closed),
        ("bad token", broker.address, token, Closed),
        (
            "user without rights",
            broker.address,
            security.user("alice"),
            Denied,
        ),
        ("super user", broker.address, security.user(ADMIN), Served),
        ("client listener", clients, security.user(ADMIN), Closed),
        ("plaintext controller", controller, Login::default(), Closed),
        ("no certificate", controller, security.tls(), Denied),
        (
            "expired certificate",
            controller,
            certified(authority.issue_expired(subject, &[])),
            Closed,
        ),
        (
            "foreign certificate",
            controller,
            certified(foreign),
            Closed,
        ),
        (
            "certificate without rights",
            controller,
            certified(authority.issue("CN=alice", &[])),
            Denied,
        ),
        (
            "super user's certificate",
            controller,
            certified(authority.issue(subject, &[])),
            Served,
        ),
    ];
    for method in methods() {
        for (who, address, login, expected) in &cases {
            assert_eq!(
                &try_call(*address, login, &method).await,
                expected,
                "{method}: {who}"
            );
        }
    }
    assert!(
        broker
            .log()
            .contains("refused a peer without CLUSTER_ACTION")
    );
}

#[tokio::test]
async fn a_link_outlives_its_session_but_not_its_acl() {
    let reauth = "listener.name.sasl_ssl.scram-sha-256.connections.max.reauth.ms";
    let (broker, security) = Broker::start_secured(&[(reauth, "1")]).await;
    let mut admin = security.connect(broker.address, ADMIN).await;
    let scram = ottla_tests::security::Scram::Sha256;
    admin
        .set_scram_password(scram, "node", "secret")
        .await
        .unwrap();
    let acl = allowing("node", Operation::ClusterAction, Resource::Cluster);
    admin.create_acls(std::slice::from_ref(&acl)).await.unwrap();

    let login = security
        .tls()
        .with_sasl(Sasl::scram(scram, "node", "secret"));
    let link = channel(Connection::open_as(broker.address, &login).await.unwrap()).await;
    hello(&link, &mut admin).await;
    // A later session has expired, so the link's has too.
    let mut client = Connection::open_as(broker.address, &login).await.unwrap();
    while client.api_versions().await.is_ok() {}
    assert_eq!(outcome(&link, "Introduce").await, Outcome::Served);

    admin.delete_acl(&acl).await.unwrap();
    wait_for("the link is closed", async || {
        match outcome(&link, "Introduce").await {
            Outcome::Closed => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

/// Returns the cluster id.
async fn hello(channel: &Channel, admin: &mut Connection) -> String {
    let cluster_id = admin
        .metadata("none")
        .await
        .unwrap()
        .cluster_id
        .unwrap()
        .to_string();
    let hello = Hello {
        cluster_id: cluster_id.clone(),
        node_id: 7,
        min_version: 1,
        max_version: 2,
    };
    call::<_, ()>(channel, "Hello", hello).await.unwrap();
    cluster_id
}

#[tokio::test]
async fn the_controller_authorizes_the_principal_of_a_forwarded_request() {
    let (broker, security) = Broker::start_secured(&[]).await;
    let mut admin = security.connect(broker.address, ADMIN).await;
    admin
        .create_acls(&[allowing(
            "alice",
            Operation::Create,
            Resource::Topic("orders"),
        )])
        .await
        .unwrap();
    let link = channel(security.connect(broker.address, ADMIN).await).await;
    let cluster_id = hello(&link, &mut admin).await;
    let topic = CreatableTopic::default()
        .with_name(TopicName(text("orders")))
        .with_num_partitions(1)
        .with_replication_factor(1);
    let request = frame(
        7,
        0,
        &CreateTopicsRequest::default().with_topics(vec![topic]),
    )
    .unwrap();
    let denied = code::TOPIC_AUTHORIZATION_FAILED;
    // Release 0.1.0 sends no principal.
    for (principal, expected) in [(None, denied), (Some("bob"), denied), (Some("alice"), 0)] {
        let forwarded = Some(Forwarded {
            frame: request.slice(4..),
            listener: "SASL_SSL".into(),
            address: "127.0.0.1".into(),
            principal: principal.map(str::to_owned),
        });
        let control = Control {
            cluster_id: cluster_id.clone(),
            forwarded,
        };
        let reply: ControlReply = call(&link, "Control", control).await.unwrap();
        let (_, response) =
            decoded::<CreateTopicsResponse>(reply.forwarded.unwrap().frame.slice(4..), 7).unwrap();
        assert_eq!(response.topics[0].error_code, expected, "{principal:?}");
    }
}
