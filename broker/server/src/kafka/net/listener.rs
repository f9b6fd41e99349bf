//! Listeners: bind, accept, refuse over the bounds, tell Kafka clients from peers, and stop.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_base::supervisor;
use ottla_node::security::listeners::{PeerAccess, SecuredListeners};
use ottla_peer::PeerServer;
use ottla_proto::config::{Connections, ServerConfig};
use ottla_proto::limits::{ACCEPT_RETRY_MS, CONNECTIONS, CONNECTIONS_LIMIT};
use ottla_security::Principal;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::connection;
use super::limits::{ConnectionLimits, CreationRate, Place};
use super::login::{self, Authenticated, Logins, Served};
use super::stream::Stream;
use crate::kafka::log_limit::LogLimit;
use crate::kafka::services::Services;

/// An HTTP/2 preface begins with these bytes. As a frame length they would be 1.3 GB, so they tell a peer from a client.
const PREFACE: [u8; 4] = *b"PRI ";

/// A listener that holds its port but does not accept yet.
pub struct Bound {
    pub name: Arc<str>,
    pub port: u16,
    /// One for each of the host's addresses.
    sockets: Vec<TcpListener>,
}

impl Bound {
    /// Binds `host:port` on all addresses that the host has; an empty host means every interface, of
    /// IPv6 and IPv4. An address that this machine does not have now is passed over if another one
    /// can be had: `localhost` often has an IPv6 address where there is no IPv6.
    pub async fn bind(
        name: &str,
        host: &str,
        port: u16,
        config: &Connections,
    ) -> io::Result<Bound> {
        let every = [Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()];
        let addresses: Vec<IpAddr> = match host {
            "" => every.to_vec(),
            host => lookup_host((host, port)).await?.map(|a| a.ip()).collect(),
        };
        let mut bound = Bound {
            name: name.into(),
            port,
            sockets: Vec::new(),
        };
        let mut failed = io::Error::other("the host has no address");
        for address in addresses {
            match listen((address, bound.port).into(), config) {
                Ok(socket) => {
                    // The system may have chosen it; all addresses have the same.
                    bound.port = socket.local_addr()?.port();
                    bound.sockets.push(socket);
                    // It takes IPv4, too.
                    if host.is_empty() && address.is_ipv6() {
                        break;
                    }
                }
                Err(error) if is_absent(&error) => failed = error,
                Err(error) => return Err(error),
            }
        }
        match bound.sockets.is_empty() {
            true => Err(failed),
            false => Ok(bound),
        }
    }

    /// Whether only this machine can connect.
    pub fn is_loopback(&self) -> bool {
        let mut addresses = self.sockets.iter().map(TcpListener::local_addr);
        addresses.all(|address| address.is_ok_and(|a| a.ip().to_canonical().is_loopback()))
    }
}

/// The machine does not have the address, or none of its kind.
fn is_absent(error: &io::Error) -> bool {
    const EAFNOSUPPORT: i32 = nix::libc::EAFNOSUPPORT;
    error.kind() == io::ErrorKind::AddrNotAvailable || error.raw_os_error() == Some(EAFNOSUPPORT)
}

fn listen(address: SocketAddr, config: &Connections) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    socket.set_reuseaddr(true)?;
    // Connections inherit them. Set before they are accepted, so that the window fits (tcp(7)).
    if let Some(bytes) = config.send_buffer_bytes {
        socket.set_send_buffer_size(bytes)?;
    }
    if let Some(bytes) = config.receive_buffer_bytes {
        socket.set_recv_buffer_size(bytes)?;
    }
    socket.bind(address)?;
    socket.listen(config.listen_backlog)
}

/// All accepting listeners and their connections.
pub struct Network {
    stop: watch::Sender<bool>,
    accepting: JoinSet<()>,
    services: watch::Sender<Option<Arc<Services>>>,
}

impl Network {
    /// Accepts, and serves peers. Clients wait a little while for what serves them, and are let go then.
    pub fn start(
        listeners: Vec<Bound>,
        config: Arc<ServerConfig>,
        peer_server: PeerServer,
        secured: &SecuredListeners,
        peer_access: &Arc<PeerAccess>,
    ) -> Network {
        let (stop, stopped) = watch::channel(false);
        let (services, served) = watch::channel(None);
        let limits = Arc::new(ConnectionLimits::default());
        let rate = Arc::new(CreationRate::new(Instant::now()));
        let mut accepting = JoinSet::new();
        for bound in listeners {
            let logins = secured.get(&bound.name);
            let listener = Listener {
                logins: logins.map(|secured| Arc::new(Logins::new(secured, served.clone()))),
                peer_access: config
                    .serves_peers(&bound.name)
                    .then(|| peer_access.clone()),
                is_protected: is_protected(&config, &bound.name),
                name: bound.name,
                config: config.clone(),
                served: served.clone(),
                limits: limits.clone(),
                rate: rate.clone(),
                peers: peer_server.clone(),
                stopped: stopped.clone(),
            };
            for socket in bound.sockets {
                accepting.spawn(supervisor::task(
                    "listener",
                    listener.clone().accept(socket),
                ));
            }
        }
        Network {
            stop,
            accepting,
            services,
        }
    }

    /// Serves clients from now on.
    pub fn serve_clients(&self, services: Arc<Services>) {
        self.services.send_replace(Some(services));
    }

    /// Becomes true when the listeners close.
    pub(crate) fn stopped(&self) -> watch::Receiver<bool> {
        self.stop.subscribe()
    }

    /// Stops accepting and reading.
    pub fn close(&self) {
        self.stop.send_replace(true);
    }

    /// Stops accepting and reading; waits until what was read is answered.
    pub async fn shutdown(mut self) {
        self.close();
        while self.accepting.join_next().await.is_some() {}
    }
}

/// As in Kafka, clients cannot use up the connections that nodes need: a listener for peers is exempt from
/// `max.connections` and `max.connection.creation.rate`, unless it is the broker's only listener.
fn is_protected(config: &ServerConfig, name: &str) -> bool {
    let is_only = matches!(&config.listeners.broker[..], [only] if only.name == name);
    config.serves_peers(name) && !is_only
}

#[derive(Clone)]
struct Listener {
    name: Arc<str>,
    /// `None` for PLAINTEXT.
    logins: Option<Arc<Logins>>,
    /// `None` on a client listener.
    peer_access: Option<Arc<PeerAccess>>,
    is_protected: bool,
    /// In force until there is metadata.
    config: Arc<ServerConfig>,
    served: Served,
    limits: Arc<ConnectionLimits>,
    rate: Arc<CreationRate>,
    peers: PeerServer,
    stopped: watch::Receiver<bool>,
}

impl Listener {
    fn config(&self) -> Arc<ServerConfig> {
        match &*self.served.borrow() {
            Some(services) => services.metadata.config(),
            None => self.config.clone(),
        }
    }

    async fn accept(mut self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                Some(_) = connections.join_next() => continue,
                _ = self.stopped.changed() => break,
            };
            match accepted {
                Ok((stream, from)) => {
                    if !self.is_protected && !self.wait_for_turn().await {
                        break;
                    }
                    if let Some(place) = self.admit(from) {
                        connections.spawn(self.clone().serve(stream, from, place));
                    }
                }
                Err(error) => {
                    // Out of file descriptors, mostly: those that close will let us go on.
                    tracing::warn!(%error, listener = %self.name, "failed to accept a connection");
                    tokio::time::sleep(Duration::from_millis(ACCEPT_RETRY_MS)).await;
                }
            }
        }
        drop(listener);
        while connections.join_next().await.is_some() {}
    }

    /// Waits while new connections come faster than `max.connection.creation.rate`: those behind
    /// stay in the backlog. False if the broker stops.
    async fn wait_for_turn(&mut self) -> bool {
        loop {
            let config = self.config();
            let per_second = config.connections.max_connections_per_second;
            let Err(wait) = self.rate.take(per_second, Instant::now()) else {
                return true;
            };
            tokio::select! {
                _ = tokio::time::sleep(wait) => {}
                _ = self.stopped.wait_for(|stopped| *stopped) => return false,
            }
        }
    }

    fn admit(&self, from: SocketAddr) -> Option<Place> {
        let config = self.config();
        let bounds = &config.connections;
        let per_address = bounds
            .max_connections_per_ip_overrides
            .get(&from.ip().to_canonical());
        let per_address = per_address
            .copied()
            .unwrap_or(bounds.max_connections_per_ip);
        let total = match self.is_protected {
            true => CONNECTIONS,
            false => bounds.max_connections.min(CONNECTIONS),
        };
        let place = self.limits.take(from.ip(), total, per_address);
        match &place {
            Some(_) => metrics::gauge!("kafka_server_socketservermetrics_connection_count")
                .set(self.limits.total()),
            None => {
                metrics::counter!("ottla_connections_refused_total").increment(1);
                if self.limits.total() >= CONNECTIONS {
                    CONNECTIONS_LIMIT
                        .reached(format_args!("the broker has {CONNECTIONS} connections"));
                }
                tracing::debug!(%from, "refused: too many connections");
            }
        }
        place
    }

    fn warn_of_peer(&self, from: SocketAddr) {
        static LIMIT: LogLimit = LogLimit::new();
        let now = tokio::time::Instant::now();
        if let Some(suppressed) = LIMIT.admit((from.ip(), &self.name), now) {
            tracing::warn!(
                %from, listener = %self.name, suppressed,
                "refused a peer connection on a client listener. Nodes must use the inter-broker or a controller \
                 listener; check controller.quorum.voters and inter.broker.listener.name on the caller"
            );
        }
    }

    fn warn_of_denied_peer(&self, from: SocketAddr, principal: &Principal) {
        static LIMIT: LogLimit = LogLimit::new();
        let now = tokio::time::Instant::now();
        if let Some(suppressed) = LIMIT.admit((from.ip(), principal), now) {
            tracing::warn!(
                %from, listener = %self.name, principal = ?principal.as_str(), suppressed,
                "refused a peer without CLUSTER_ACTION. If it is a node of this cluster, add it to super.users"
            );
        }
    }

    async fn serve(self, socket: TcpStream, from: SocketAddr, place: Place) {
        let _ = socket.set_nodelay(true);
        if let Err(error) = self.dispatch(socket, from).await {
            tracing::debug!(%from, %error, "connection closed");
        }
        drop(place);
        metrics::gauge!("kafka_server_socketservermetrics_connection_count")
            .set(self.limits.total());
    }

    async fn dispatch(&self, socket: TcpStream, from: SocketAddr) -> io::Result<()> {
        let mut stopped = self.stopped.clone();
        let (mut connection, first) = tokio::select! {
            opened = Box::pin(self.open(socket, from.ip().to_canonical())) => opened?,
            _ = stopped.wait_for(|s| *s) => return Ok(()),
        };
        let _plaintext = connection.plaintext.take();
        if first != PREFACE {
            let services = login::services(&self.served).await?;
            if self.logins.is_none() {
                self.check_address_rate(from.ip().to_canonical()).await?;
            }
            return connection::serve(
                connection,
                first,
                from.ip(),
                self.name.clone(),
                services,
                stopped,
            )
            .await;
        }
        match &self.peer_access {
            Some(access) => Box::pin(self.serve_peer(connection, from, access)).await,
            None => self.warn_of_peer(from),
        }
        Ok(())
    }

    /// Applies the `connection_creation_rate` quota: before a handshake, or once a plaintext connection is known to be
    /// a client's.
    async fn check_address_rate(&self, address: IpAddr) -> io::Result<()> {
        let services = self.served.borrow().clone();
        match services {
            Some(services) if !services.security.quotas.admit_connection(address).await => {
                Err(io::Error::other("the address exceeds its connection rate"))
            }
            _ => Ok(()),
        }
    }

    /// Authenticates the connection, and reads the first four bytes that follow.
    async fn open(
        &self,
        socket: TcpStream,
        address: IpAddr,
    ) -> io::Result<(Authenticated, [u8; 4])> {
        let mut connection = match &self.logins {
            None => Authenticated::anonymous(Stream::plain(socket)),
            Some(logins) => {
                if self.peer_access.is_none() {
                    // A login must not fail because the users are not loaded yet: clients do not retry that.
                    login::services(&self.served).await?;
                }
                if !self.is_protected {
                    self.check_address_rate(address).await?;
                }
                logins.authenticate(socket, address).await?
            }
        };
        let (mut first, revoked) = ([0; 4], connection.revoked());
        let max_idle = self.config().connections.max_idle_ms;
        tokio::select! {
            read = connection.stream.read.read_exact(&mut first) => read?,
            () = connection::idle(max_idle.map(Duration::from_millis)) => return Err(io::ErrorKind::TimedOut.into()),
            () = revoked => return Err(io::ErrorKind::PermissionDenied.into()),
        };
        Ok((connection, first))
    }

    /// HTTP/2 has no re-authentication, so a peer's session does not expire. Its rights are rechecked instead.
    async fn serve_peer(&self, connection: Authenticated, from: SocketAddr, access: &PeerAccess) {
        let revoked = connection.revoked();
        let (principal, address) = (&connection.principal, from.ip().to_canonical());
        let Stream { read, write } = connection.stream;
        let stream = tokio::io::join(io::Cursor::new(PREFACE).chain(read), write);
        if !access.allows(principal, address).await {
            self.warn_of_denied_peer(from, principal);
            let message = format!(
                "{principal} needs CLUSTER_ACTION on the cluster, or an entry in super.users"
            );
            return ottla_peer::deny(stream, message).await;
        }
        tokio::select! {
            biased;
            () = self.peers.clone().serve(stream, self.stopped.clone()) => {}
            () = access.withdrawn(principal, address) => self.warn_of_denied_peer(from, principal),
            () = revoked => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn bind(host: &str) -> io::Result<Bound> {
        let server = ServerConfig::load(None, [], &[]);
        let config = server.expect("the defaults are valid").0.connections;
        Bound::bind("PLAINTEXT", host, 0, &config).await
    }

    #[tokio::test]
    async fn all_addresses_of_a_host_are_bound() {
        for host in ["", "localhost", "127.0.0.1"] {
            let bound = bind(host).await.expect("a port is free");
            let address = (Ipv4Addr::LOCALHOST, bound.port);
            let connected = TcpStream::connect(address).await;
            assert!(connected.is_ok(), "{host}: {connected:?}");
            let v6 = TcpSocket::new_v6().and_then(|s| s.bind((Ipv6Addr::LOCALHOST, 0).into()));
            if host.is_empty() && v6.is_ok() {
                let connected = TcpStream::connect((Ipv6Addr::LOCALHOST, bound.port)).await;
                assert!(connected.is_ok(), "{connected:?}");
            }
        }
        assert!(bind("192.0.2.1").await.is_err(), "another machine's");
    }
}
