//! Asks the voters of the metadata quorum to introduce themselves.

use std::sync::Arc;

use futures_util::future::join_all;
use ottla_peer::Addresses;
use ottla_proto::ids::NodeId;
use ottla_proto::peer::IntroduceReply;

use crate::base::identity::Identity;
use crate::bootstrap::formation::{Ask, ask_within};

pub struct Voters {
    cluster_id: String,
    ids: Vec<NodeId>,
    addresses: Addresses,
    ask: Arc<Ask<'static>>,
}

impl Voters {
    /// `addresses` includes trusted registrations: during a rolling change of addresses, a voter may not listen at its
    /// configured one.
    pub fn new(identity: &Identity, addresses: Addresses, ask: Arc<Ask<'static>>) -> Voters {
        Voters {
            cluster_id: identity.cluster_id.clone(),
            ids: identity.voters.iter().map(|voter| voter.id).collect(),
            addresses,
            ask,
        }
    }

    /// The replies from this cluster, one for each address that answers.
    pub async fn ask(&self, except: Option<NodeId>) -> Vec<IntroduceReply> {
        let ids = self.ids.iter().filter(|id| Some(**id) != except);
        let addresses: Vec<_> = ids.flat_map(|id| (self.addresses)(*id)).collect();
        let replies = join_all(addresses.iter().map(|at| ask_within(&*self.ask, at))).await;
        let replies = replies.into_iter().flatten();
        replies
            .filter(|r| r.cluster_id == self.cluster_id)
            .collect()
    }
}
