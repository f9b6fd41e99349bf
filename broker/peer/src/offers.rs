//! Connections that a broker offers to a controller, so that the controller needs no login at the broker.
//!
//! The broker connects to the controller as for any call, and sends an HTTP/2 CONNECT request. The controller responds
//! when it needs a connection. The request's stream then carries the peer protocol in the opposite direction, and the
//! broker sends its next request. No port is opened, and only the node that the broker has dialled can use an offer.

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
use tonic::codegen::http::{Method, Request, Response, StatusCode};
use tonic::transport::Channel;

use crate::Stream;
use crate::client::unreachable;

/// The peer version that introduced offers.
pub(crate) const SINCE_VERSION: u32 = 3;

/// Who said hello on a connection. It is dropped when the connection ends.
pub(crate) type Caller = Arc<OnceLock<NodeId>>;

/// The offers that this node has received.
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
pub(crate) async fn offer(channel: &mut Channel) -> Result<impl Stream + use<>, ConnectError> {
    let mut request = Request::new(Body::empty());
    *request.method_mut() = Method::CONNECT;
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
