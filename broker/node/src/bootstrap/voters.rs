//! Asks the voters of the metadata quorum to introduce themselves, and finds them again after a change that this node
//! has missed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use ottla_client::Backoff;
use ottla_peer::Addresses;
use ottla_proto::config::{HostPort, QuorumVoter};
use ottla_proto::ids::NodeId;
use ottla_proto::peer::IntroduceReply;

use crate::base::identity::Identity;
use crate::base::voter_list::VoterList;
use crate::bootstrap::formation::{Ask, ask_within};
use crate::controller_client::LateMetadata;
use crate::metadata::Metadata;

const SEARCH_PAUSE_MIN: Duration = Duration::from_millis(500);
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(8);
const BROKERS_PER_SEARCH: usize = 3;

#[derive(Clone)]
pub struct Voters {
    identity: Identity,
    metadata: LateMetadata,
    addresses: Addresses,
    ask: Arc<Ask<'static>>,
    has_started: Arc<AtomicBool>,
}

impl Voters {
    /// `addresses` includes trusted registrations: during a rolling change of addresses, a voter may not listen at its
    /// configured one.
    pub fn new(
        identity: &Identity,
        metadata: LateMetadata,
        addresses: Addresses,
        ask: Arc<Ask<'static>>,
    ) -> Voters {
        Voters {
            identity: identity.clone(),
            metadata,
            addresses,
            ask,
            has_started: Arc::default(),
        }
    }

    pub fn current(&self) -> Vec<QuorumVoter> {
        match self.metadata.get() {
            Some(metadata) => metadata.known_voters().list().voters,
            None => self.identity.voters.clone(),
        }
    }

    /// The replies from this cluster, one for each address that answers.
    pub async fn ask(&self, except: Option<NodeId>) -> Vec<IntroduceReply> {
        let voters = self.current().into_iter().filter(|v| Some(v.id) != except);
        let addresses: Vec<_> = voters.flat_map(|v| (self.addresses)(v.id)).collect();
        let replies = join_all(addresses.iter().map(|at| ask_within(&*self.ask, at))).await;
        let replies = replies.into_iter().flatten();
        replies
            .filter(|r| r.cluster_id == self.identity.cluster_id)
            .collect()
    }

    /// The node has reached its cluster, so the leader that it knows is no longer just the one of its last run.
    pub fn set_started(&self) {
        self.has_started.store(true, Ordering::Release);
    }

    /// Asks for a newer voter list whenever the metadata may not be reaching this node. Brokers are asked too, because
    /// all voters that it knows may be gone. Runs for ever.
    pub async fn search(self, metadata: Arc<Metadata>) {
        let mut backoff = Backoff::new(SEARCH_PAUSE_MIN, SEARCH_PAUSE_MAX);
        let (known, config) = (metadata.known_voters(), metadata.config());
        let me = config.node_id;
        for round in 0..usize::MAX {
            let mut ids = known.ids();
            let is_led = metadata
                .leader_node()
                .is_some_and(|id| id == me || ids.contains(&id));
            let is_member = config.roles.broker || ids.contains(&me);
            if round > 0 && is_led && is_member && self.has_started.load(Ordering::Acquire) {
                backoff.reset();
            } else {
                let mut brokers = Vec::from_iter(metadata.current().brokers().map(|b| b.id));
                brokers.retain(|id| !ids.contains(id));
                ids.extend(
                    brokers
                        .chunks(BROKERS_PER_SEARCH)
                        .cycle()
                        .nth(round)
                        .unwrap_or_default(),
                );
                ids.retain(|id| *id != me);
                let mut addresses =
                    Vec::from_iter(ids.into_iter().flat_map(|id| (self.addresses)(id)));
                let mut servers = config.quorum_bootstrap_servers.clone();
                servers.retain(|at| !addresses.contains(at));
                addresses.extend(servers);
                known.learn(&newest_list(&self.identity, &addresses, &*self.ask).await);
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

/// The newest voter list of the nodes of this cluster at these addresses; an empty one if none answers.
pub async fn newest_list(identity: &Identity, addresses: &[HostPort], ask: &Ask<'_>) -> VoterList {
    let replies = join_all(addresses.iter().map(|at| ask_within(ask, at))).await;
    let replies = replies.into_iter().flatten();
    let ours =
        replies.filter(|r| r.cluster_id == identity.cluster_id && r.origin == identity.origin);
    let lists = ours.filter_map(|reply| VoterList::parse(&reply.voters));
    lists
        .max_by_key(|list| (list.epoch, !list.edited))
        .unwrap_or_default()
}
