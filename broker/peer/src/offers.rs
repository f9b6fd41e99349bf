//! Connections that one node offers to another, which then need not dial.
//!
//! The offering node connects as for any call, and sends an HTTP/2 CONNECT request. The other node responds when it
//! needs a connection. The request's stream then carries the peer protocol in the opposite direction, and the offering
//! node sends its next request. No port is opened, and only the node that was dialled can use an offer.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use ottla_proto::ids::NodeId;
use ottla_raft::ConnectError;
use tokio::sync::{Notify, oneshot, watch};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderValue, Method, Request, Response, StatusCode};
use tonic::transport::Channel;

use crate::Stream;
use crate::client::unreachable;

const FALLBACK_HEADER: &str = "ottla-fallback";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// From a broker to a dedicated controller, which then needs no login at the broker.
    Preferred,
    /// To a node that cannot connect; see `fallback.rs`.
    Fallback,
}

impl Kind {
    pub fn of<B>(request: &Request<B>) -> Kind {
        match request.headers().contains_key(FALLBACK_HEADER) {
            true => Kind::Fallback,
            false => Kind::Preferred,
        }
    }

    /// The peer version that introduced it.
    pub fn since_version(self) -> u32 {
        match self {
            Kind::Preferred => 3,
            Kind::Fallback => 4,
        }
    }
}

/// Who said hello on a connection. It is dropped when the connection ends.
pub(crate) type Caller = Arc<OnceLock<NodeId>>;

/// The offers of one kind that this node has received.
#[derive(Default)]
pub(crate) struct Offers {
    nodes: Mutex<BTreeMap<NodeId, Offering>>,
    changed: Notify,
}

/// A node's latest connection with offers.
struct Offering {
    connection: Weak<OnceLock<NodeId>>,
    /// `None` from the acceptance of one offer until the next arrives.
    offer: Option<(oneshot::Sender<()>, OnUpgrade)>,
}

impl Offers {
    fn nodes(&self) -> MutexGuard<'_, BTreeMap<NodeId, Offering>> {
        let mut nodes = self.nodes.lock().expect("never poisoned");
        nodes.retain(|_, offering| offering.connection.strong_count() > 0);
        nodes
    }

    /// Keeps a CONNECT request until it is accepted or replaced, or this node stops.
    pub fn hold(
        &self,
        caller: &Caller,
        mut request: Request<Incoming>,
        mut stopped: watch::Receiver<bool>,
    ) -> impl Future<Output = Response<Body>> + use<> {
        let (accept, accepted) = oneshot::channel();
        if let Some(node) = caller.get() {
            let offering = Offering {
                connection: Arc::downgrade(caller),
                offer: Some((accept, hyper::upgrade::on(&mut request))),
            };
            self.nodes().insert(*node, offering);
            self.changed.notify_waiters();
        }
        async move {
            let is_accepted = tokio::select! {
                accepted = accepted => accepted.is_ok(),
                _ = stopped.wait_for(|stopped| *stopped) => false,
            };
            let mut response = Response::new(Body::empty());
            if !is_accepted {
                *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            }
            response
        }
    }

    /// Wakes those who wait for the next offer of a connection that has ended.
    pub fn connection_ended(&self) {
        self.changed.notify_waiters();
    }

    pub fn has(&self, node: NodeId) -> bool {
        self.nodes().contains_key(&node)
    }

    /// Declines the open offer of `node`, which then closes the connections that were accepted earlier. False if no
    /// offer is open at this moment.
    pub fn decline(&self, node: NodeId) -> bool {
        let mut nodes = self.nodes();
        let is_open = nodes.get(&node).is_some_and(|o| o.offer.is_some());
        if is_open {
            nodes.remove(&node);
        }
        is_open
    }

    /// A connection to `node`, or `None` if it offers none.
    pub async fn accept(&self, node: NodeId) -> Option<Box<dyn Stream>> {
        loop {
            let changed = self.changed.notified();
            let offer = self.nodes().get_mut(&node)?.offer.take();
            if let Some((accept, upgrade)) = offer
                && accept.send(()).is_ok()
                && let Ok(stream) = upgrade.await
            {
                return Some(Box::new(TokioIo::new(stream)));
            }
            changed.await;
        }
    }
}

/// Offers one connection, and waits until the other node accepts it.
pub(crate) async fn offer(
    channel: &mut Channel,
    kind: Kind,
) -> Result<impl Stream + use<>, ConnectError> {
    let mut request = Request::new(Body::empty());
    *request.method_mut() = Method::CONNECT;
    if kind == Kind::Fallback {
        let value = HeaderValue::from_static("true");
        request.headers_mut().insert(FALLBACK_HEADER, value);
    }
    let ready = std::future::poll_fn(|cx| channel.poll_ready(cx)).await;
    ready.map_err(unreachable)?;
    let response = channel.call(request).await.map_err(unreachable)?;
    // gRPC reports an error with status 200.
    if !response.status().is_success() || response.headers().contains_key("grpc-status") {
        return Err(unreachable("the node declined the offered connection"));
    }
    let stream = hyper::upgrade::on(response).await.map_err(unreachable)?;
    Ok(TokioIo::new(stream))
}
