//! How a starting node finds its cluster, introduces itself, and looks up its peers' addresses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::FutureExt;
use ottla_node::base::identity::{Folder, Identity};
use ottla_node::bootstrap::formation::{self, Ask};
use ottla_node::bootstrap::relocation::Trust;
use ottla_node::bootstrap::{admission, voter_discovery};
use ottla_node::controller_client::LateMetadata;
use ottla_node::metadata::Metadata;
use ottla_node::security::listeners::PeerAccess;
use ottla_peer::{Addresses, Dial, PeerServer, Registrations};
use ottla_proto::config::{HostPort, QuorumVoter, ServerConfig};
use ottla_proto::ids::NodeId;
use ottla_proto::peer::{IntroduceReply, IntroduceRequest, KnownRegistration};

use crate::server::error::StartError;
use crate::server::node::is_clustered;

/// While it is closed, the node opens no link to a peer.
#[derive(Clone, Default)]
pub struct Gate(Arc<AtomicBool>);

impl Gate {
    pub fn close(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub fn open(&self) {
        self.0.store(false, Ordering::Release);
    }

    /// No addresses while the gate is closed.
    pub fn guard(&self, addresses: Addresses) -> Addresses {
        let closed = self.0.clone();
        Arc::new(move |node| match closed.load(Ordering::Acquire) {
            true => Vec::new(),
            false => addresses(node),
        })
    }
}

pub fn introduction(identity: &Identity) -> IntroduceReply {
    IntroduceReply {
        node_id: identity.node_id,
        replica: identity.replica_id(),
        cluster_id: identity.cluster_id.clone(),
        founders: identity.founders.clone(),
        voters: identity.voter_list(&identity.voters).entries(),
        relocated: identity.relocated,
        origin: identity.origin.clone(),
        ..IntroduceReply::default()
    }
}

/// Keeps the introduction, and the controllers that may vouch for a peer, in step with the voters. Runs for ever.
pub async fn follow_voters(
    identity: Identity,
    metadata: Arc<Metadata>,
    peers: PeerServer,
    access: Arc<PeerAccess>,
) {
    let mut lists = metadata.known_voters().watch();
    lists.mark_changed();
    while lists.changed().await.is_ok() {
        let list = lists.borrow_and_update().clone();
        peers.introduce_as(IntroduceReply {
            voters: list.entries(),
            ..introduction(&identity)
        });
        let others = list.contacts().filter(|voter| voter.id != identity.node_id);
        access.set_controllers(others.map(QuorumVoter::address).collect());
    }
}

/// The introduction until the node knows its voters.
pub fn first_introduction(folder: &Folder, config: &ServerConfig) -> IntroduceReply {
    let identity = match folder {
        Folder::Formed(identity) => identity,
        Folder::Prepared(prepared) => {
            return IntroduceReply {
                node_id: prepared.node_id,
                replica: prepared.replica_id(),
                ..IntroduceReply::default()
            };
        }
    };
    let is_configured = |voter: &QuorumVoter| match config.quorum_voters.is_empty() {
        true => config.quorum_bootstrap_servers.contains(&voter.address()),
        false => config.quorum_voters.contains(voter),
    };
    let mut reply = introduction(identity);
    // The other nodes of a copy would adopt the original cluster's voters.
    if !identity.voters.iter().any(is_configured) {
        reply.relocated |= !identity.voters.is_empty();
        reply.voters.clear();
    }
    reply
}

/// Sends an Introduce request to an address, as node `node_id`.
pub fn ask(dialer: Arc<dyn Dial>, node_id: NodeId) -> Arc<Ask<'static>> {
    Arc::new(move |address: &HostPort| {
        let (dialer, address) = (dialer.clone(), address.clone());
        let request = IntroduceRequest {
            node_id,
            check: None,
        };
        let asked = async move { ottla_peer::introduce_via(&*dialer, &address, request).await };
        asked.map(Result::ok).boxed()
    })
}

/// Waits until the voters are known and the node belongs to a cluster. A new cluster needs all its voters, and an
/// existing one any of them.
pub async fn join_cluster(
    folder: Folder,
    config: &mut ServerConfig,
    peers: &PeerServer,
    ask: Arc<Ask<'static>>,
) -> Result<Identity, StartError> {
    if voter_discovery::is_to_be_found(config) {
        let known = match &folder {
            Folder::Formed(identity) => identity.voters.as_slice(),
            Folder::Prepared(_) => &[],
        };
        config.quorum_voters = voter_discovery::find(config, known, &*ask).await?;
    }
    let (voters, wanted) = (&config.quorum_voters, config.cluster_id.as_deref());
    let identity = match folder {
        Folder::Prepared(prepared) => formation::form(prepared, voters, wanted, &*ask).await?,
        Folder::Formed(mut identity) => {
            if is_clustered(config) {
                admission::check_not_cloned(&identity, config, peers.process_id(), &*ask).await?;
            }
            identity.learn_voters(&config.log_dir, voters)?;
            identity
        }
    };
    if let Some(wanted) = wanted.filter(|wanted| *wanted != identity.cluster_id) {
        let actual = &identity.cluster_id;
        tracing::warn!(
            "ignoring the configured cluster id {wanted}: this node belongs to cluster {actual}"
        );
    }
    Ok(identity)
}

pub fn registrations(metadata: Arc<Metadata>) -> Registrations {
    Box::new(move |node| {
        let image = metadata.current();
        image.broker(node).map(|broker| KnownRegistration {
            replica: broker.replica_id(),
            broker_epoch: broker.epoch,
            incarnation_id: Some(broker.incarnation_id.into()),
        })
    })
}

/// Where a node listens for its peers: at its registered address, and at the one in the voter list.
pub fn addresses(config: &ServerConfig, metadata: LateMetadata, trust: Trust) -> Addresses {
    let voters = config.quorum_voters.clone();
    let listener = config.listeners.inter_broker_name.clone();
    let (is_told, is_broker) = (config.knows_inter_broker_listener(), config.roles.broker);
    Arc::new(move |node| {
        let image = metadata.get().map(|metadata| metadata.current());
        let broker = image.as_ref().and_then(|image| image.broker(node));
        let broker = broker.filter(|broker| trust.trusts(broker));
        let listeners = broker.into_iter().flat_map(|broker| &broker.listeners);
        // Kafka's controllers ignore the name, so their files may have one that no broker uses.
        let has_it = listeners
            .clone()
            .any(|l| l.name.eq_ignore_ascii_case(&listener));
        let tries_first = !is_told || !(is_broker || has_it);
        let of_broker = listeners.enumerate().filter(|(index, l)| {
            l.name.eq_ignore_ascii_case(&listener) || (tries_first && *index == 0)
        });
        let told = of_broker.map(|(_, l)| (l.host.clone(), l.port));
        let of_voter = match metadata.get() {
            Some(metadata) => metadata.known_voters().find(node),
            None => voters.iter().find(|voter| voter.id == node).cloned(),
        };
        let known = of_voter.map(|voter| (voter.host, voter.port));
        told.chain(known)
            .map(|(host, port)| HostPort { host, port })
            .collect()
    })
}
