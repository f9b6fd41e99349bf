//! Keeps a copy of a cluster away from its original.
//!
//! The copy's metadata holds the original brokers' addresses. A relocated node therefore uses a registration only if
//! that broker, or one that registered before it, has contacted the voters at their present addresses. Broker epochs
//! rise with every registration, so one number says which those are. Being dialled by a member proves nothing: a copy may
//! listen at the address of a stopped original.

use std::sync::Arc;
use std::time::Duration;

use ottla_client::Backoff;
use ottla_peer::PeerServer;
use ottla_proto::limits::FORMATION_PAUSE_MS;
use ottla_proto::metadata::{Broker, Image};

use crate::base::identity::Identity;
use crate::bootstrap::voters::Voters;
use crate::metadata::Metadata;

const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Ends the log line of a relocated node that waits for its voters.
pub const RELOCATED: &str = ". The voters' addresses have changed, so this node may be a copy and does not dial their \
    former ones. To move a cluster one node at a time, configure the address at which each voter listens now, and \
    restart this node; see \"Change the voters' addresses\" in docs/operate/recover.md";

#[derive(Clone)]
pub struct Trust {
    relocated: bool,
    peers: PeerServer,
}

impl Trust {
    pub fn new(identity: &Identity, peers: PeerServer) -> Trust {
        // A sole voter may have no voter list, or one with a loopback address, and then cannot tell that it has moved.
        let is_sole = identity.voters.iter().all(|v| v.id == identity.node_id);
        let relocated = identity.relocated || is_sole;
        Trust { relocated, peers }
    }

    /// Whether the broker's registered addresses are known to be in this cluster.
    pub fn trusts(&self, broker: &Broker) -> bool {
        !self.relocated || broker.epoch >= self.peers.first_broker_epoch()
    }

    /// Whether clients could be sent to a broker of the original cluster.
    fn has_doubts(&self, image: &Image) -> bool {
        image.brokers().any(|b| !b.fenced && !self.trusts(b))
    }

    /// Returns once every broker is trusted or fenced, which takes at most one session timeout.
    pub async fn settled(&self, metadata: &Metadata) {
        while self.has_doubts(&metadata.current()) {
            tokio::time::sleep(Duration::from_millis(FORMATION_PAUSE_MS)).await;
        }
    }

    /// Learns from the voters whom they have heard from. Runs for as long as the metadata does.
    pub async fn run(self, metadata: Arc<Metadata>, voters: Voters) {
        let mut images = metadata.watch();
        while images
            .wait_for(|image| self.has_doubts(image))
            .await
            .is_ok()
        {
            let mut backoff = Backoff::new(Duration::from_millis(FORMATION_PAUSE_MS), PAUSE_MAX);
            while self.has_doubts(&metadata.current()) {
                for reply in voters.ask(None).await {
                    // A voter of release 0.1.0 cannot tell. This is then a rolling change of addresses.
                    self.peers
                        .note_broker_epoch(reply.first_broker_epoch.unwrap_or(0));
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}
