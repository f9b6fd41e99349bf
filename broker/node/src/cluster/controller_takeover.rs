//! A standby controller asks for the active role if most brokers keep turning to it instead of the active one.
//!
//! An active controller that has no connection to those brokers cannot tell them from failed hosts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_client::Backoff;
use ottla_controller::elect_leaders::HandOver;
use ottla_proto::ids::{METADATA_GROUP, NodeId};
use ottla_raft::{Groups, node_of};
use tokio::time::{Instant, sleep};

use crate::cluster::controller_reachability::{FIRST_DELAY, MAX_DELAY};
use crate::controller_client::Controllers;
use crate::metadata::Metadata;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A broker that only looks for a new controller is done sooner.
const PERSISTENT_AFTER: Duration = Duration::from_millis(1500);
/// A broker's attempts can be this far apart, because each first waits for the active controller.
const LONGEST_GAP: Duration = Duration::from_secs(8);

/// The first and the last of each broker's recent requests to this node while it was not the active controller.
#[derive(Default)]
pub struct Searches(Mutex<BTreeMap<NodeId, (Instant, Instant)>>);

impl Searches {
    fn recent(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Instant, Instant)>> {
        let mut searches = self.0.lock().expect("never poisoned");
        searches.retain(|_, (_, last)| last.elapsed() < LONGEST_GAP);
        searches
    }

    pub(super) fn note(&self, broker: NodeId) {
        let now = Instant::now();
        self.recent().entry(broker).or_insert((now, now)).1 = now;
    }

    fn persistent(&self) -> Vec<NodeId> {
        let searches = self.recent();
        let persistent = searches
            .iter()
            .filter(|(_, (first, last))| *last - *first >= PERSISTENT_AFTER);
        persistent.map(|(broker, _)| *broker).collect()
    }
}

pub struct Takeover {
    pub metadata: Arc<Metadata>,
    pub groups: Arc<Groups>,
    pub controllers: Arc<Controllers>,
    pub searches: Arc<Searches>,
}

impl Takeover {
    /// Never returns.
    pub async fn run(self) {
        let (mut backoff, mut asked_at) = (Backoff::new(FIRST_DELAY, MAX_DELAY), Instant::now());
        let mut followed = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let active = self.active_controller();
            if std::mem::replace(&mut followed, active) != active {
                self.searches.recent().clear();
            }
            let brokers = self.searches.persistent();
            let Some((leader, leader_epoch)) =
                active.filter(|(leader, _)| self.is_majority(&brokers, *leader))
            else {
                continue;
            };
            tracing::warn!(
                ?brokers,
                controller = leader,
                "most brokers cannot reach the active controller; asking it to transfer its role"
            );
            let hand_over = HandOver {
                group: METADATA_GROUP,
                leader,
                leader_epoch,
                to: self.metadata.node_id(),
            };
            self.controllers.hand_over(&[hand_over]).await;
            if std::mem::replace(&mut asked_at, Instant::now()).elapsed() > 2 * MAX_DELAY {
                backoff.reset();
            }
            sleep(backoff.next_exact_delay()).await;
        }
    }

    /// Another node that leads the quorum and is connected, with its leader epoch.
    fn active_controller(&self) -> Option<(NodeId, i32)> {
        let (replica, epoch) = self.groups.get(METADATA_GROUP)?.heard_leader()?;
        let is_connected = self
            .groups
            .connected_nodes()
            .contains_key(&node_of(replica));
        is_connected.then_some((node_of(replica), epoch))
    }

    /// Whether they outnumber the other unfenced brokers, not counting the active controller's own.
    fn is_majority(&self, brokers: &[NodeId], leader: NodeId) -> bool {
        let image = self.metadata.current();
        let others = image.brokers().filter(|b| !b.fenced && b.id != leader);
        brokers.len() > others.filter(|b| !brokers.contains(&b.id)).count()
    }
}
