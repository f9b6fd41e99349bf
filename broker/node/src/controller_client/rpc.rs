//! Control calls to other nodes: one request, one answer.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use ottla_peer::GrpcTransport;
use ottla_proto::config::QuorumVoter;
use ottla_proto::ids::NodeId;
use ottla_proto::peer::{
    ControlReply, ControlRequest, IntroduceReply, IntroduceRequest, peer_client::PeerClient,
};
use tokio::time::{Instant, timeout_at};

use super::shared_connection::SharedConnection;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Nothing happened there.
    #[error("unreachable: {0}")]
    NotTaken(String),
    /// The request was not sent.
    #[error("it runs an older release (peer version {version}; the request needs {needed})")]
    Unsupported { version: u32, needed: u32 },
    /// It may have happened.
    #[error("{0}")]
    Unknown(String),
}

/// The way to other nodes. Sockets, or memory in a simulation.
pub trait Calls: Send + Sync + 'static {
    /// An answer, or why there is none by `deadline`.
    fn call(
        &self,
        node: NodeId,
        request: ControlRequest,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ControlReply, CallError>>;

    /// Who a voter of the metadata quorum says it is.
    fn introduce(&self, voter: &QuorumVoter) -> BoxFuture<'_, Option<IntroduceReply>>;

    /// Lets `node` reach this one over a connection that this one opens, until that fails or is no longer needed. Calls
    /// `accepted` whenever the node uses it.
    fn offer<'a>(&'a self, node: NodeId, accepted: &'a (dyn Fn() + Sync)) -> BoxFuture<'a, ()>;
}

/// A connection and its negotiated peer version.
type Client = (PeerClient<tonic::transport::Channel>, u32);

/// Calls by gRPC. A connection is kept until something goes wrong on it.
pub struct GrpcCalls {
    transport: Arc<GrpcTransport>,
    connections: Mutex<HashMap<NodeId, Arc<SharedConnection<Client>>>>,
}

impl GrpcCalls {
    pub fn new(transport: Arc<GrpcTransport>) -> GrpcCalls {
        GrpcCalls {
            transport,
            connections: Mutex::default(),
        }
    }

    fn connection(&self, node: NodeId) -> Arc<SharedConnection<Client>> {
        let mut connections = self.connections.lock().expect("never poisoned");
        connections.entry(node).or_default().clone()
    }

    async fn dial(&self, node: NodeId, deadline: Instant) -> Result<Client, CallError> {
        let dial = async {
            let client = self.transport.negotiate(node).await;
            client.map_err(|error| error.to_string())
        };
        let dialled = timeout_at(deadline, self.connection(node).connect(dial)).await;
        let late = |_| Err("timed out connecting".to_owned());
        dialled.unwrap_or_else(late).map_err(CallError::NotTaken)
    }
}

impl Calls for GrpcCalls {
    fn call(
        &self,
        node: NodeId,
        request: ControlRequest,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ControlReply, CallError>> {
        Box::pin(async move {
            let connection = self.connection(node);
            let ((mut client, version), was_kept) = match connection.current() {
                Some(client) => (client, true),
                None => (self.dial(node, deadline).await?, false),
            };
            let needed = request.kind.as_ref().map_or(0, |kind| kind.since_version());
            if version < needed {
                // The node may have been upgraded since this connection was opened.
                connection.discard();
                return match was_kept {
                    true => self.call(node, request, deadline).await,
                    false => Err(CallError::Unsupported { version, needed }),
                };
            }
            let asked = client.control(request.clone());
            let error = match timeout_at(deadline, asked).await {
                Ok(Ok(reply)) => return Ok(reply.into_inner()),
                Ok(Err(status)) if starting(&status) => {
                    return Err(CallError::NotTaken(status.to_string()));
                }
                Ok(Err(status)) if never_left(&status) => {
                    connection.discard();
                    return match was_kept {
                        true => self.call(node, request, deadline).await,
                        false => Err(CallError::NotTaken(status.to_string())),
                    };
                }
                Ok(Err(status)) => CallError::Unknown(status.to_string()),
                Err(_) => CallError::Unknown("timed out waiting for a response".into()),
            };
            connection.discard();
            Err(error)
        })
    }

    fn introduce(&self, voter: &QuorumVoter) -> BoxFuture<'_, Option<IntroduceReply>> {
        let address = voter.address();
        let request = IntroduceRequest {
            node_id: -1,
            check: None,
        };
        Box::pin(async move {
            let asked = ottla_peer::introduce_via(self.transport.dialer(), &address, request);
            asked.await.ok()
        })
    }

    fn offer<'a>(&'a self, node: NodeId, accepted: &'a (dyn Fn() + Sync)) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Err(error) = self.transport.offer_fallback(node, accepted).await {
                tracing::debug!(node, %error, "stopped offering connections to a node");
            }
        })
    }
}

/// The node has told so itself.
fn starting(status: &tonic::Status) -> bool {
    status.code() == tonic::Code::Unavailable && std::error::Error::source(status).is_none()
}

/// The connection had ended before the request was written to it, and is not made anew by itself.
fn never_left(status: &tonic::Status) -> bool {
    let first = std::error::Error::source(status);
    let mut causes = std::iter::successors(first, |cause| cause.source());
    let io_kind = |cause: &(dyn std::error::Error + 'static)| {
        let error = cause.downcast_ref::<std::io::Error>()?;
        Some(error.kind())
    };
    causes.any(|cause| io_kind(cause) == Some(std::io::ErrorKind::NotConnected))
}
