//! Reaches a node that accepts no TCP connection from this one, through the connections that it offers.
//!
//! A failed handshake or login is no reason to fall back, so an offer does not bypass the node's authentication.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ottla_proto::ids::NodeId;
use ottla_proto::limits::PEER_DIAL_MS;
use tokio::time::{sleep, timeout};

use crate::offers::{Kind, Offers};
use crate::{Addresses, PeerServer, Stream, connect_tcp};

/// Leaves the greater part of a dial's time for the offered connection.
const PROBE_WAIT: Duration = Duration::from_millis(PEER_DIAL_MS * 2 / 5);
const FIRST_PROBE_DELAY: Duration = Duration::from_secs(1);
const MAX_PROBE_DELAY: Duration = Duration::from_secs(8);

pub(crate) struct Fallback {
    pub server: PeerServer,
    addresses: Addresses,
    /// The nodes whose offers are in use.
    in_use: Mutex<BTreeSet<NodeId>>,
}

impl Fallback {
    pub fn new(server: PeerServer, addresses: Addresses) -> Fallback {
        Fallback {
            server,
            addresses,
            in_use: Mutex::default(),
        }
    }

    fn offers(&self) -> &Offers {
        self.server.offers(Kind::Fallback)
    }

    fn in_use(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.in_use.lock().expect("never poisoned")
    }

    pub fn is_offered_by(&self, node: NodeId) -> bool {
        self.offers().has(node)
    }

    /// `None` if the node accepts TCP connections, or offers none.
    pub async fn connect(self: &Arc<Self>, node: NodeId) -> Option<Box<dyn Stream>> {
        if self.accepts_tcp(node).await {
            return None;
        }
        let stream = self.offers().accept(node).await?;
        if self.in_use().insert(node) {
            tracing::warn!(
                node,
                "cannot connect to a node; using the connection that it has opened. Check the firewall and its \
                 advertised address"
            );
            tokio::spawn(self.clone().end_when_reachable(node));
        }
        Some(stream)
    }

    /// All links share the offered connection, where records delay votes, so it is used no longer than necessary.
    async fn end_when_reachable(self: Arc<Self>, node: NodeId) {
        let mut delay = FIRST_PROBE_DELAY;
        while self.is_offered_by(node) {
            sleep(delay).await;
            delay = MAX_PROBE_DELAY.min(delay * 2);
            if self.accepts_tcp(node).await && self.offers().decline(node) {
                tracing::info!(node, "the node accepts connections again");
            }
        }
        self.in_use().remove(&node);
    }

    async fn accepts_tcp(&self, node: NodeId) -> bool {
        let addresses = (self.addresses)(node);
        let mut attempts: FuturesUnordered<_> = addresses.iter().map(connect_tcp).collect();
        let any = async {
            while let Some(attempt) = attempts.next().await {
                if attempt.is_ok() {
                    return true;
                }
            }
            false
        };
        timeout(PROBE_WAIT, any).await.unwrap_or(false)
    }
}
