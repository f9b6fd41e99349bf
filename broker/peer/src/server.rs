//! Answers peers that dialled this node.

use std::convert::Infallible;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock, RwLock};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use ottla_proto::ids::NodeId;
use ottla_proto::limits::{
    PEER_HELLO_BYTES, PEER_HELLO_WAIT_MS, PEER_HTTP2_FRAME_BYTES, PEER_MESSAGE_BYTES, PEER_PING_MS,
    PEER_PING_WAIT_MS, PEER_SHUTDOWN_WAIT_MS, PEER_STREAMS, PEER_WINDOW_BYTES,
};
use ottla_proto::peer::peer_server::{self, Peer};
use ottla_proto::peer::{
    self, ControlReply, ControlRequest, Frame, HelloReply, HelloRequest, IntroduceReply,
    IntroduceRequest, KnownRegistration, PeerIdentity, PeerInfo, control_reply, control_request,
};
use ottla_raft::{Channel, Groups};
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::{Request, Response, Status, Streaming};

use crate::offers::{Caller, Kind, Offers};
use crate::{CHANNEL, CLUSTER, NODE, Stream, link};

const HTTP2_DEFAULT_WINDOW_BYTES: u32 = 65_535;

/// Answers peers. Cheap to clone: one per connection.
///
/// A node answers its peers from the first moment, and says more as it comes to know more: who it is, then
/// that it belongs to a cluster, then what it controls.
#[derive(Clone)]
pub struct PeerServer(Arc<Stages>);

struct Stages {
    introduction: RwLock<IntroduceReply>,
    member: OnceLock<Member>,
    control: OnceLock<Arc<dyn Control>>,
    registrations: OnceLock<Registrations>,
    peer_check: OnceLock<PeerCheck>,
    process_id: u64,
    first_broker_epoch: AtomicI64,
    preferred_offers: Offers,
    fallback_offers: Offers,
}

/// Looks up a node's latest registration in the metadata.
pub type Registrations = Box<dyn Fn(NodeId) -> Option<KnownRegistration> + Send + Sync>;

/// Whether this node is the active controller and grants CLUSTER_ACTION to the identity.
pub type PeerCheck = Box<dyn Fn(&PeerIdentity) -> bool + Send + Sync>;

/// Responds to every call with PERMISSION_DENIED, and closes the connection soon.
pub async fn deny(stream: impl Stream, message: String) {
    let service = service_fn(move |_: http::Request<Incoming>| {
        let response = Status::permission_denied(message.clone()).into_http::<Body>();
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let mut http = http2::Builder::new(TokioExecutor::new());
    http.max_concurrent_streams(PEER_STREAMS)
        .initial_stream_window_size(HTTP2_DEFAULT_WINDOW_BYTES)
        .initial_connection_window_size(HTTP2_DEFAULT_WINDOW_BYTES);
    let connection = http.serve_connection(TokioIo::new(stream), service);
    let _ = tokio::time::timeout(Duration::from_millis(PEER_SHUTDOWN_WAIT_MS), connection).await;
}

/// A node of a cluster.
struct Member {
    me: PeerInfo,
    /// -1 until it has registered as a broker.
    broker_epoch: AtomicI64,
    groups: Arc<Groups>,
}

/// What a controller does for brokers.
pub trait Control: Send + Sync + 'static {
    /// `caller` has said hello, and is of this cluster.
    fn control(
        self: Arc<Self>,
        caller: NodeId,
        request: ControlRequest,
    ) -> BoxFuture<ControlReply, Infallible>;
}

/// The service of one connection.
#[derive(Clone)]
struct Calls {
    server: PeerServer,
    /// Who said hello, and was answered.
    caller: Caller,
    /// On an offered connection, the only node that may say hello.
    offered_to: Option<NodeId>,
    stopped: watch::Receiver<bool>,
}

impl PeerServer {
    pub fn new(introduction: IntroduceReply) -> PeerServer {
        PeerServer(Arc::new(Stages {
            introduction: RwLock::new(introduction),
            member: OnceLock::new(),
            control: OnceLock::new(),
            registrations: OnceLock::new(),
            peer_check: OnceLock::new(),
            process_id: RandomState::new().build_hasher().finish(),
            first_broker_epoch: AtomicI64::new(i64::MAX),
            preferred_offers: Offers::default(),
            fallback_offers: Offers::default(),
        }))
    }

    /// As this server reports it in its introduction.
    pub fn process_id(&self) -> u64 {
        self.0.process_id
    }

    /// The metadata is loaded.
    pub fn know_registrations(&self, registrations: Registrations) {
        let first = self.0.registrations.set(registrations);
        assert!(first.is_ok(), "the metadata is loaded once");
    }

    /// Answers the `check` of Introduce requests from now on.
    pub fn check_peers_with(&self, check: PeerCheck) {
        let first = self.0.peer_check.set(check);
        assert!(first.is_ok(), "the check is set once");
    }

    /// The lowest epoch of a broker that is known to have contacted this cluster; `i64::MAX` if there was none.
    pub fn first_broker_epoch(&self) -> i64 {
        self.0.first_broker_epoch.load(Ordering::Acquire)
    }

    /// Lowers [`PeerServer::first_broker_epoch`]. Ignores -1, which stands for an unregistered node.
    pub fn note_broker_epoch(&self, epoch: i64) {
        if epoch >= 0 {
            self.0.first_broker_epoch.fetch_min(epoch, Ordering::AcqRel);
        }
    }

    /// The node belongs to a cluster, and its groups may be talked to.
    pub fn join(&self, me: PeerInfo, groups: Arc<Groups>) {
        let joined = self.0.member.set(Member {
            broker_epoch: AtomicI64::new(me.broker_epoch),
            me,
            groups,
        });
        assert!(joined.is_ok(), "a node joins its cluster once");
    }

    /// The node is a broker of this epoch.
    pub fn registered(&self, broker_epoch: i64) {
        self.note_broker_epoch(broker_epoch);
        if let Some(member) = self.0.member.get() {
            member.broker_epoch.store(broker_epoch, Ordering::Relaxed);
        }
    }

    /// What is told to nodes that ask who this one is.
    pub fn introduce_as(&self, introduction: IntroduceReply) {
        let mut told = self.0.introduction.write().expect("never poisoned");
        *told = introduction;
    }

    /// Answers what brokers ask a controller.
    pub fn answer_with(&self, control: Arc<dyn Control>) {
        let first = self.0.control.set(control);
        assert!(first.is_ok(), "a node controls once");
    }

    pub(crate) fn offers(&self, kind: Kind) -> &Offers {
        match kind {
            Kind::Preferred => &self.0.preferred_offers,
            Kind::Fallback => &self.0.fallback_offers,
        }
    }

    fn member(&self) -> Result<&Member, Status> {
        let member = self.0.member.get();
        member.ok_or_else(|| Status::unavailable("this node does not belong to a cluster yet"))
    }

    /// Serves one connection until it ends, the node stops, or it turns out to be no peer's: the
    /// first call is a hello, and it comes soon.
    pub async fn serve(self, stream: impl Stream, stopped: watch::Receiver<bool>) {
        // A guard, because the caller may drop this future.
        let _ended = Ended(self.clone());
        self.serve_node(None, stream, stopped).await;
    }

    pub(crate) async fn serve_node(
        self,
        offered_to: Option<NodeId>,
        stream: impl Stream,
        mut stopped: watch::Receiver<bool>,
    ) {
        let caller = Arc::new(OnceLock::new());
        let member = self.0.member.get();
        let window = member.map_or(PEER_WINDOW_BYTES, |m| m.groups.peer_bytes() as u32);
        let calls = Calls {
            server: self,
            caller: caller.clone(),
            offered_to,
            stopped: stopped.clone(),
        };
        let mut http = http2::Builder::new(TokioExecutor::new());
        http.timer(TokioTimer::new())
            .keep_alive_interval(Duration::from_millis(PEER_PING_MS))
            .keep_alive_timeout(Duration::from_millis(PEER_PING_WAIT_MS))
            .max_concurrent_streams(PEER_STREAMS)
            .max_frame_size(PEER_HTTP2_FRAME_BYTES)
            .initial_stream_window_size(window)
            .initial_connection_window_size(2 * window);
        let service = TowerToHyperService::new(Gate::new(calls));
        let connection = http.serve_connection(TokioIo::new(stream), service);
        tokio::pin!(connection);
        let introduced = async {
            tokio::time::sleep(Duration::from_millis(PEER_HELLO_WAIT_MS)).await;
            if caller.get().is_some() {
                std::future::pending::<()>().await;
            }
        };
        let stop = async {
            let _ = stopped.wait_for(|stopped| *stopped).await;
        };
        let ended = tokio::select! {
            ended = &mut connection => ended,
            _ = introduced => {
                tracing::debug!("a peer connection without a hello was closed");
                return;
            }
            _ = stop => {
                // Calls that have begun are answered, and no others taken; links end by themselves. A
                // silent peer never says that it has understood.
                connection.as_mut().graceful_shutdown();
                let wait = Duration::from_millis(PEER_SHUTDOWN_WAIT_MS);
                tokio::time::timeout(wait, connection).await.unwrap_or(Ok(()))
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "peer connection closed");
        }
    }
}

/// Reports the end of a connection to its offers.
struct Ended(PeerServer);

impl Drop for Ended {
    fn drop(&mut self) {
        self.0.offers(Kind::Preferred).connection_ended();
        self.0.offers(Kind::Fallback).connection_ended();
    }
}

/// Takes long messages from a peer that is known, and short ones from whoever else.
#[derive(Clone)]
struct Gate {
    calls: Calls,
    known: peer_server::PeerServer<Calls>,
    unknown: peer_server::PeerServer<Calls>,
}

impl Gate {
    fn new(calls: Calls) -> Gate {
        let service = |bytes| {
            peer_server::PeerServer::new(calls.clone())
                .max_decoding_message_size(bytes)
                .max_encoding_message_size(PEER_MESSAGE_BYTES)
        };
        Gate {
            calls: calls.clone(),
            known: service(PEER_MESSAGE_BYTES),
            unknown: service(PEER_HELLO_BYTES),
        }
    }
}

impl Service<http::Request<Incoming>> for Gate {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Incoming>) -> Self::Future {
        let Calls {
            server,
            caller,
            stopped,
            ..
        } = &self.calls;
        if request.method() == http::Method::CONNECT {
            let offers = server.offers(Kind::of(&request));
            let response = offers.hold(caller, request, stopped.clone());
            return Box::pin(async move { Ok(response.await) });
        }
        let path = request.uri().path();
        if path == link::PATH {
            let response = self.calls.accept_link(request);
            return Box::pin(std::future::ready(Ok(
                response.unwrap_or_else(Status::into_http)
            )));
        }
        match path.ends_with("/Control") && caller.get().is_some() {
            true => self.known.call(request),
            false => self.unknown.call(request),
        }
    }
}

impl Calls {
    /// Who makes a call, and for which channel: the node that has said hello on this connection, and
    /// names itself and its cluster again.
    fn caller(&self, headers: &http::HeaderMap) -> Result<(NodeId, Channel), Status> {
        let Some(&node) = self.caller.get() else {
            return Err(Status::failed_precondition(
                "the first call must be a hello",
            ));
        };
        let text = |key: &str| headers.get(key).and_then(|value| value.to_str().ok());
        if text(CLUSTER) != Some(&self.server.member()?.me.cluster_id) {
            return Err(Status::failed_precondition(
                "the node belongs to another cluster",
            ));
        }
        if text(NODE).and_then(|node| node.parse().ok()) != Some(node) {
            let why = format!("the hello came from node {node}");
            return Err(Status::failed_precondition(why));
        }
        let channel = text(CHANNEL).and_then(Channel::from_name);
        let channel =
            channel.ok_or_else(|| Status::invalid_argument("a link must name its channel"));
        Ok((node, channel?))
    }

    fn accept_link(
        &self,
        request: http::Request<Incoming>,
    ) -> Result<http::Response<Body>, Status> {
        let (node, channel) = self.caller(request.headers())?;
        let groups = self.server.member()?.groups.clone();
        let (connection, response) = link::accept(request.into_body());
        let mut stopped = self.stopped.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = groups.serve(node, channel, connection) => {}
                _ = stopped.wait_for(|stopped| *stopped) => {}
            }
        });
        Ok(response)
    }
}

fn heartbeat_in(request: &control_request::Kind) -> Option<peer::BrokerHeartbeat> {
    if let control_request::Kind::Heartbeat(heartbeat) = request {
        return Some(*heartbeat);
    }
    match request.extension()?.kind? {
        peer::extension::Kind::RenewSession(renewal) => renewal.heartbeat,
        _ => None,
    }
}

#[tonic::async_trait]
impl Peer for Calls {
    type LinkStream = tokio_stream::Empty<Result<Frame, Status>>;

    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloReply>, Status> {
        let (member, request) = (self.server.member()?, request.get_ref());
        if let Some(node) = self.offered_to.filter(|node| *node != request.node_id) {
            let why = format!("this connection was offered to node {node}");
            return Err(Status::permission_denied(why));
        }
        let mut reply = peer::answer_hello(&member.me, request)?;
        reply.broker_epoch = member.broker_epoch.load(Ordering::Relaxed);
        if *self.caller.get_or_init(|| request.node_id) != request.node_id {
            let why = "another node already sent a hello on this connection";
            return Err(Status::failed_precondition(why));
        }
        Ok(Response::new(reply))
    }

    async fn introduce(
        &self,
        request: Request<IntroduceRequest>,
    ) -> Result<Response<IntroduceReply>, Status> {
        let stages = &self.server.0;
        let registrations = stages.registrations.get();
        let check = stages
            .peer_check
            .get()
            .zip(request.get_ref().check.as_ref());
        Ok(Response::new(IntroduceReply {
            check_passed: check.is_some_and(|(allows, identity)| allows(identity)),
            process_id: stages.process_id,
            first_broker_epoch: Some(self.server.first_broker_epoch()),
            starting: registrations.is_none(),
            registration: registrations.and_then(|find| find(request.get_ref().node_id)),
            ..stages.introduction.read().expect("never poisoned").clone()
        }))
    }

    async fn control(
        &self,
        request: Request<ControlRequest>,
    ) -> Result<Response<ControlReply>, Status> {
        let Some(&caller) = self.caller.get() else {
            return Err(Status::failed_precondition(
                "the first call must be a hello",
            ));
        };
        let Some(control) = self.server.0.control.get() else {
            return Err(Status::unavailable("this node is starting"));
        };
        let request = request.into_inner();
        if let Some(heartbeat) = request.kind.as_ref().and_then(heartbeat_in) {
            self.server.note_broker_epoch(heartbeat.broker_epoch);
        }
        let Ok(reply) = control.clone().control(caller, request).await;
        if let Some(control_reply::Kind::Registered(registered)) = &reply.kind {
            self.server.note_broker_epoch(registered.broker_epoch);
        }
        Ok(Response::new(reply))
    }

    /// [`Gate`] takes this call before it gets here.
    async fn link(
        &self,
        _: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        Err(Status::internal("a link has bypassed its handler"))
    }
}
