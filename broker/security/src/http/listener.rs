//! Accepts HTTP and HTTPS connections, and bounds what they cost before a login.

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::http2;
use super::policy::Failure;
use super::report::Outcome;
use super::routes::{FAILURE_DELAY, Service, closing};
use crate::Principal;
use crate::tls::Acceptor;

/// A connection has this long to log in before it can be closed to make room for another.
const GRACE: Duration = Duration::from_secs(1);
/// The pause after a failed accept, and between two attempts to make room.
const PAUSE: Duration = Duration::from_millis(50);

/// The limits of one listener.
#[derive(Clone, Copy)]
pub struct Bounds {
    pub connections: usize,
    /// Called when a connection has to wait for room.
    pub on_full: fn(),
    /// From accepting a connection to its first permitted request.
    pub login_wait: Duration,
    /// For the next request's headers, and so for an idle connection.
    pub header_wait: Duration,
    pub header_bytes: usize,
    /// If set, a connection serves one request and is closed after this time at the latest.
    pub lifetime: Option<Duration>,
}

pub struct Listener {
    pub socket: TcpListener,
    /// `None`: plain HTTP.
    pub tls: Option<Acceptor>,
    pub bounds: Bounds,
}

/// The other end of a connection. Every request carries it to the permission check.
#[derive(Clone)]
pub struct Client {
    pub address: IpAddr,
    pub certificate: Option<Principal>,
    /// The listener was at least half full when it accepted this connection.
    pub is_surplus: bool,
    is_admitted: Arc<AtomicBool>,
}

impl Client {
    /// Lifts the limits that apply before a login.
    pub fn admit(&self) {
        self.is_admitted.store(true, Ordering::Relaxed);
    }

    fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Relaxed)
    }
}

/// A connection that may not have logged in yet.
struct Newcomer {
    address: IpAddr,
    since: Instant,
    /// Gone once the connection has ended.
    is_admitted: Weak<AtomicBool>,
    task: AbortHandle,
}

impl Newcomer {
    fn is_waiting(&self) -> bool {
        let is_admitted = self.is_admitted.upgrade();
        is_admitted.is_some_and(|flag| !flag.load(Ordering::Relaxed))
    }
}

impl Listener {
    /// Serves until the future is dropped, which closes the connections.
    pub async fn serve(self, service: Service) {
        let (mut connections, mut newcomers) = (JoinSet::new(), Vec::new());
        loop {
            let Ok((stream, address)) = self.socket.accept().await else {
                sleep(PAUSE).await;
                continue;
            };
            while connections.try_join_next().is_some() {}
            newcomers.retain(Newcomer::is_waiting);
            if connections.len() >= self.bounds.connections {
                (self.bounds.on_full)();
                loop {
                    evict(&mut newcomers);
                    if timeout(PAUSE, connections.join_next()).await.is_ok() {
                        break;
                    }
                }
            }
            let client = Client {
                address: address.ip().to_canonical(),
                certificate: None,
                is_surplus: connections.len() >= self.bounds.connections / 2,
                is_admitted: Arc::default(),
            };
            let (tls, service) = (self.tls.clone(), service.clone());
            newcomers.push(Newcomer {
                address: client.address,
                since: Instant::now(),
                is_admitted: Arc::downgrade(&client.is_admitted),
                task: connections.spawn(connection(stream, client, tls, service, self.bounds)),
            });
        }
    }
}

/// Closes the oldest connection without a login of the address that has the most, so that one client cannot keep
/// others out.
fn evict(newcomers: &mut Vec<Newcomer>) {
    newcomers.retain(Newcomer::is_waiting);
    let mut counts: HashMap<IpAddr, usize> = HashMap::new();
    for newcomer in newcomers.iter() {
        *counts.entry(newcomer.address).or_default() += 1;
    }
    let oldest_last = newcomers.iter().enumerate().rev();
    let due = oldest_last.filter(|(_, newcomer)| newcomer.since.elapsed() >= GRACE);
    if let Some((index, _)) = due.max_by_key(|(_, newcomer)| counts[&newcomer.address]) {
        newcomers.remove(index).task.abort();
    }
}

async fn connection(
    stream: TcpStream,
    client: Client,
    tls: Option<Acceptor>,
    service: Service,
    bounds: Bounds,
) {
    let _ = stream.set_nodelay(true);
    let serve = async {
        let Some(tls) = tls else {
            return requests(stream, client.clone(), service, bounds).await;
        };
        // A probe that only opens the port is not a failed login.
        if !stream.peek(&mut [0]).await.is_ok_and(|read| read > 0) {
            return;
        }
        match tls.accept_http(stream, service.speaks_http2).await {
            Ok((stream, certificate)) => {
                let client = Client {
                    certificate,
                    ..client.clone()
                };
                requests(stream, client, service, bounds).await;
            }
            Err(error) => {
                let outcome = Outcome::LoginFailed(Failure::new("SSL", error));
                service.policy.reporter.report(client.address, "", outcome);
                sleep(FAILURE_DELAY).await;
            }
        }
    };
    let expire = async {
        sleep(bounds.login_wait).await;
        match bounds.lifetime {
            _ if !client.is_admitted() => {}
            Some(lifetime) => sleep(lifetime.saturating_sub(bounds.login_wait)).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        () = serve => {}
        () = expire => {}
    }
}

async fn requests(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    client: Client,
    service: Service,
    bounds: Bounds,
) {
    let router = TowerToHyperService::new(service.router);
    let respond = move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(client.clone());
        let (response, client) = (router.call(request), client.clone());
        async move {
            let Ok(response) = response.await;
            match client.is_admitted() {
                true => response,
                false => closing(response),
            }
        }
    };
    if service.speaks_http2 {
        return http2::serve(stream, respond, bounds).await;
    }
    let answer = service_fn(move |request| {
        let response = respond(request);
        async move { Ok::<_, Infallible>(response.await) }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(bounds.header_wait)
        .max_buf_size(bounds.header_bytes)
        .keep_alive(bounds.lifetime.is_none());
    // An error only means that the client went away or did not speak HTTP.
    let _ = http.serve_connection(TokioIo::new(stream), answer).await;
}
