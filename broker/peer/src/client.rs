//! Dials peers.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use ottla_proto::config::HostPort;
use ottla_proto::ids::NodeId;
use ottla_proto::limits::{
    PEER_DIAL_MS, PEER_LINK_PING_MS, PEER_MESSAGE_BYTES, PEER_NEXT_ADDRESS_MS, PEER_PING_WAIT_MS,
    PEER_WINDOW_BYTES,
};
use ottla_proto::peer::peer_client::PeerClient;
use ottla_proto::peer::{self, IntroduceReply, IntroduceRequest, PeerInfo};
use ottla_raft::{Channel, ConnectError, Connection, Transport};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, HeaderValue, Uri};
use tonic::transport::{Channel as TonicChannel, Endpoint};

use crate::fallback::Fallback;
use crate::offers::Kind;
use crate::{CHANNEL, CLUSTER, NODE, PeerServer, Stream, link, offers, resolver};

/// Where a node may listen for its peers, as far as it is known now, the likeliest first. A node that has
/// moved answers at one of them: who answers is checked.
pub type Addresses = Arc<dyn Fn(NodeId) -> Vec<HostPort> + Send + Sync>;

/// Opens the connections that HTTP/2 then runs on.
pub trait Dial: Send + Sync + 'static {
    fn connect<'a>(
        &'a self,
        address: &'a HostPort,
    ) -> BoxFuture<'a, Result<Box<dyn Stream>, ConnectError>>;

    /// The first call on a new connection has failed.
    fn first_call_failed(&self, _address: &HostPort, _status: &Status) {}
}

struct Plaintext;

impl Dial for Plaintext {
    fn connect<'a>(
        &'a self,
        address: &'a HostPort,
    ) -> BoxFuture<'a, Result<Box<dyn Stream>, ConnectError>> {
        Box::pin(async move { Ok(Box::new(connect_tcp(address).await?) as Box<dyn Stream>) })
    }
}

/// Connections to peers over TCP and HTTP/2.
#[derive(Clone)]
pub struct GrpcTransport {
    me: Arc<PeerInfo>,
    addresses: Addresses,
    dialer: Arc<dyn Dial>,
    /// The server whose offers are preferred to dialling.
    offers: Option<PeerServer>,
    fallback: Option<Arc<Fallback>>,
}

impl GrpcTransport {
    /// Without TLS or a login.
    pub fn new(me: PeerInfo, addresses: Addresses) -> GrpcTransport {
        GrpcTransport::via(Arc::new(Plaintext), me, addresses)
    }

    pub fn via(dialer: Arc<dyn Dial>, me: PeerInfo, addresses: Addresses) -> GrpcTransport {
        let me = Arc::new(me);
        GrpcTransport {
            me,
            addresses,
            dialer,
            offers: None,
            fallback: None,
        }
    }

    /// Uses the connections that other nodes offer to `server`, and dials only a node that offers none.
    pub fn accepting_offers(self, server: PeerServer) -> GrpcTransport {
        let offers = Some(server);
        GrpcTransport { offers, ..self }
    }

    /// Reaches a node that accepts no TCP connection through the connections that it offers to `server` with
    /// [`GrpcTransport::offer_fallback`].
    pub fn with_fallback(self, server: PeerServer) -> GrpcTransport {
        let fallback = Some(Arc::new(Fallback::new(server, self.addresses.clone())));
        GrpcTransport { fallback, ..self }
    }

    pub fn dialer(&self) -> &dyn Dial {
        &*self.dialer
    }
}

impl Transport for GrpcTransport {
    fn connect(
        &self,
        node: NodeId,
        channel: Channel,
    ) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        let transport = self.clone();
        Box::pin(async move {
            let (mut http, _) = transport.greeted(node).await?;
            link::open(&mut http, link_headers(&transport.me, channel)?).await
        })
    }
}

impl GrpcTransport {
    /// A connection for calls: the node has said that it is who was looked for.
    pub async fn call(&self, node: NodeId) -> Result<PeerClient<TonicChannel>, ConnectError> {
        Ok(self.negotiate(node).await?.0)
    }

    /// As [`GrpcTransport::call`], with the peer version that both sides speak.
    pub async fn negotiate(
        &self,
        node: NodeId,
    ) -> Result<(PeerClient<TonicChannel>, u32), ConnectError> {
        let (http, version) = self.greeted(node).await?;
        Ok((client(http), version))
    }

    async fn greeted(&self, node: NodeId) -> Result<(TonicChannel, u32), ConnectError> {
        let addresses = (self.addresses)(node);
        // A node without an address must not be contacted.
        if let Some(server) = self.offers.as_ref().filter(|_| !addresses.is_empty())
            && let Some(stream) = server.offers(Kind::Preferred).accept(node).await
        {
            return self.greet_on(stream, node).await;
        }
        let fallback = self.fallback.as_ref();
        let fallback = fallback.filter(|f| !addresses.is_empty() && f.is_offered_by(node));
        let dialled = greet(self.dialer(), &self.me, node, addresses);
        let Some(fallback) = fallback else {
            return dialled.await;
        };
        let offered = async {
            let stream = fallback.connect(node).await?;
            self.greet_on(stream, node).await.ok()
        };
        match select(pin!(dialled), pin!(offered)).await {
            Either::Left((Ok(client), _)) | Either::Right((Some(client), _)) => Ok(client),
            Either::Left((Err(error), offered)) => offered.await.ok_or(error),
            Either::Right((None, dialled)) => dialled.await,
        }
    }

    async fn greet_on(
        &self,
        stream: Box<dyn Stream>,
        node: NodeId,
    ) -> Result<(TonicChannel, u32), ConnectError> {
        let http = http2(endpoint(), stream).await?;
        let reply = client(http.clone()).hello(self.me.hello()).await;
        let reply = reply.map_err(unreachable)?;
        peer::check_reply(&self.me, node, reply.get_ref()).map_err(unreachable)?;
        Ok((http, reply.get_ref().version))
    }

    /// Connects to `node` at `address` and offers it connections to `server`, until that connection fails. `Ok` if the
    /// node runs a release without offers.
    pub async fn offer(
        &self,
        node: NodeId,
        address: &HostPort,
        server: &PeerServer,
        stopped: &watch::Receiver<bool>,
    ) -> Result<(), ConnectError> {
        let offer = (Kind::Preferred, server, stopped);
        self.keep_offering(node, address, offer, &|| ()).await
    }

    /// As [`GrpcTransport::offer`], to a node that cannot connect to this one. Calls `accepted` for each connection that
    /// the node takes. It ends once the node can connect again, or changes its address.
    pub async fn offer_fallback(
        &self,
        node: NodeId,
        accepted: &(dyn Fn() + Sync),
    ) -> Result<(), ConnectError> {
        // A broker's first address is its inter-broker listener, which is the one for records.
        let address = || (self.addresses)(node).into_iter().next();
        let (Some(fallback), Some(first)) = (&self.fallback, address()) else {
            return Err(unreachable(format!("node {node} has no known address")));
        };
        let moved = async {
            while address().as_ref() == Some(&first) {
                tokio::time::sleep(Duration::from_millis(PEER_LINK_PING_MS)).await;
            }
        };
        // Dropping the sender ends the links on the offered connections.
        let (_running, stopped) = watch::channel(false);
        let offer = (Kind::Fallback, &fallback.server, &stopped);
        tokio::select! {
            ended = self.keep_offering(node, &first, offer, accepted) => ended,
            () = moved => Err(unreachable(format!("node {node} has a new address"))),
        }
    }

    async fn keep_offering(
        &self,
        node: NodeId,
        address: &HostPort,
        (kind, server, stopped): (Kind, &PeerServer, &watch::Receiver<bool>),
        accepted: &(dyn Fn() + Sync),
    ) -> Result<(), ConnectError> {
        let connect = async {
            // Without pings, this side would not notice that the node's host has restarted.
            let endpoint = endpoint()
                .http2_keep_alive_interval(Duration::from_millis(PEER_LINK_PING_MS))
                .keep_alive_timeout(Duration::from_millis(PEER_PING_WAIT_MS))
                .keep_alive_while_idle(true);
            let channel = http2(endpoint, self.dialer.connect(address).await?).await?;
            let reply = client(channel.clone()).hello(self.me.hello()).await;
            let reply = reply.inspect_err(|status| self.dialer.first_call_failed(address, status));
            let reply = reply.map_err(unreachable)?.into_inner();
            peer::check_reply(&self.me, node, &reply).map_err(unreachable)?;
            Ok::<_, ConnectError>((channel, reply.version))
        };
        let connected = tokio::time::timeout(Duration::from_millis(PEER_DIAL_MS), connect).await;
        let (mut channel, version) = connected.map_err(unreachable)??;
        if version < kind.since_version() {
            return Ok(());
        }
        // Dropping the set closes the connections.
        let mut served = JoinSet::new();
        loop {
            let stream = offers::offer(&mut channel, kind).await?;
            accepted();
            served.spawn(
                server
                    .clone()
                    .serve_node(Some(node), stream, stopped.clone()),
            );
            while served.try_join_next().is_some() {}
        }
    }
}

/// Asks whoever listens there who it is, before either belongs to a cluster.
pub async fn introduce(
    address: &HostPort,
    request: IntroduceRequest,
) -> Result<IntroduceReply, ConnectError> {
    introduce_via(&Plaintext, address, request).await
}

/// As [`introduce`], on a connection of `dialer`.
pub async fn introduce_via(
    dialer: &dyn Dial,
    address: &HostPort,
    request: IntroduceRequest,
) -> Result<IntroduceReply, ConnectError> {
    let reply = client(dial(dialer, address).await?)
        .introduce(request)
        .await;
    let reply = reply.inspect_err(|status| dialer.first_call_failed(address, status));
    Ok(reply.map_err(unreachable)?.into_inner())
}

/// Tries the addresses, each a moment after the one before it, and takes the first where the node answers.
async fn greet(
    dialer: &dyn Dial,
    me: &PeerInfo,
    node: NodeId,
    addresses: Vec<HostPort>,
) -> Result<(TonicChannel, u32), ConnectError> {
    let greet = |address: HostPort| async move {
        let http = dial(dialer, &address).await?;
        let reply = client(http.clone()).hello(me.hello()).await;
        let reply = reply.inspect_err(|status| dialer.first_call_failed(&address, status));
        let reply = reply.map_err(unreachable)?;
        peer::check_reply(me, node, reply.get_ref()).map_err(unreachable)?;
        Ok((http, reply.get_ref().version))
    };
    let mut failure = None;
    let (mut waiting, mut tries) = (addresses.into_iter().peekable(), FuturesUnordered::new());
    while !tries.is_empty() || waiting.peek().is_some() {
        let is_last = match waiting.next() {
            Some(address) => {
                tries.push(greet(address));
                waiting.peek().is_none()
            }
            None => true,
        };
        let pause = tokio::time::sleep(Duration::from_millis(PEER_NEXT_ADDRESS_MS));
        tokio::select! {
            Some(tried) = tries.next() => match tried {
                Ok(client) => return Ok(client),
                // A refusal says something only if every address refuses.
                Err(ConnectError::Refused) => failure = failure.or(Some(ConnectError::Refused)),
                Err(error) => failure = Some(error),
            },
            () = pause, if !is_last => {}
        }
    }
    let unknown = || ConnectError::Unreachable(format!("node {node} has no known address"));
    Err(failure.unwrap_or_else(unknown))
}

pub(crate) fn unreachable(why: impl ToString) -> ConnectError {
    ConnectError::Unreachable(why.to_string())
}

/// Connecting to a closed local port in the ephemeral range can connect a socket to itself. That socket would keep
/// the peer from binding its port, also in TIME_WAIT, so it is reset.
fn reject_self_connection(socket: TcpStream) -> io::Result<TcpStream> {
    if socket.local_addr()? != socket.peer_addr()? {
        return Ok(socket);
    }
    socket.set_zero_linger()?;
    Err(io::ErrorKind::ConnectionRefused.into())
}

/// [`ConnectError::Refused`] means that no process listens there.
pub async fn connect_tcp(address: &HostPort) -> Result<TcpStream, ConnectError> {
    metrics::counter!("ottla_peer_connection_attempts_total").increment(1);
    let resolved = resolver::resolve(address).await.map_err(unreachable)?;
    let socket = TcpStream::connect(&resolved[..]).await;
    let socket = socket
        .and_then(reject_self_connection)
        .map_err(|error| match error.kind() {
            io::ErrorKind::ConnectionRefused => ConnectError::Refused,
            _ => unreachable(error),
        })?;
    socket.set_nodelay(true).map_err(unreachable)?;
    Ok(socket)
}

async fn dial(dialer: &dyn Dial, address: &HostPort) -> Result<TonicChannel, ConnectError> {
    http2(endpoint(), dialer.connect(address).await?).await
}

fn endpoint() -> Endpoint {
    // The name only fills a header: the connection is there already.
    Endpoint::from_static("http://peer")
        .initial_stream_window_size(PEER_WINDOW_BYTES)
        .initial_connection_window_size(2 * PEER_WINDOW_BYTES)
}

async fn http2(endpoint: Endpoint, socket: Box<dyn Stream>) -> Result<TonicChannel, ConnectError> {
    let http = endpoint.connect_with_connector(Dialled(Some(socket))).await;
    http.map_err(unreachable)
}

fn client(channel: TonicChannel) -> PeerClient<TonicChannel> {
    PeerClient::new(channel)
        .max_decoding_message_size(PEER_MESSAGE_BYTES)
        .max_encoding_message_size(PEER_MESSAGE_BYTES)
}

fn link_headers(me: &PeerInfo, channel: Channel) -> Result<HeaderMap, ConnectError> {
    let mut headers = HeaderMap::new();
    headers.insert(NODE, HeaderValue::from(me.node_id));
    headers.insert(CLUSTER, me.cluster_id.parse().map_err(unreachable)?);
    headers.insert(CHANNEL, HeaderValue::from_static(channel.name()));
    Ok(headers)
}

/// A connector that has dialled already: how it went wrong must be known exactly.
struct Dialled(Option<Box<dyn Stream>>);

impl Service<Uri> for Dialled {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        // A second call would be a reconnection: links end with their connection.
        let socket = self.0.take().ok_or(io::ErrorKind::NotConnected.into());
        Box::pin(std::future::ready(socket.map(TokioIo::new)))
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn a_socket_connected_to_itself_releases_its_port() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        let looped = socket.connect(address).await.unwrap();

        let error = reject_self_connection(looped).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        // Without SO_REUSEADDR this fails if the socket lingers in TIME_WAIT.
        TcpSocket::new_v4().unwrap().bind(address).unwrap();
    }
}
