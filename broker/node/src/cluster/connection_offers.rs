//! Offers connections to the nodes that this one can reach, but that do not connect back. Metadata, records and calls
//! then use the direction that works.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ottla_client::Backoff;
use ottla_proto::ids::NodeId;
use ottla_raft::Groups;
use tokio::time::{MissedTickBehavior, sleep};

use crate::controller_client::rpc::Calls;
use crate::controller_client::session::Session;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

pub struct ConnectionOffers {
    pub groups: Arc<Groups>,
    pub session: Arc<Session>,
    pub calls: Arc<dyn Calls>,
}

impl ConnectionOffers {
    /// Never returns.
    pub async fn run(self) {
        let mut ticks = tokio::time::interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut offers, mut nodes) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            tokio::select! {
                biased;
                Some(node) = offers.next() => {
                    nodes.remove(&node);
                }
                _ = ticks.tick() => {
                    for (node, connects_back) in self.groups.connected_nodes() {
                        if !connects_back && nodes.insert(node) {
                            offers.push(self.offer_while_needed(node));
                        }
                    }
                }
            }
        }
    }

    fn needs_offer(&self, node: NodeId) -> bool {
        self.groups.connected_nodes().get(&node) == Some(&false)
    }

    async fn offer_while_needed(&self, node: NodeId) -> NodeId {
        let mut backoff = Backoff::new(CHECK_INTERVAL, MAX_RETRY_DELAY);
        while self.needs_offer(node) {
            let accepted = || {
                if self.session.set_blocked(node, true) {
                    tracing::warn!(
                        node,
                        "a node cannot connect to this one, and uses a connection that this one has opened"
                    );
                }
            };
            let is_used = || self.session.blocked_nodes().contains(&node);
            let unneeded = async {
                while is_used() || self.needs_offer(node) {
                    sleep(CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = self.calls.offer(node, &accepted) => {}
                () = unneeded => {}
            }
            if self.session.set_blocked(node, false) {
                backoff.reset();
            }
            sleep(backoff.next_exact_delay()).await;
        }
        node
    }
}
