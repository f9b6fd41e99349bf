//! Makes an active controller that most nodes cannot connect to transfer its role.
//!
//! Raft runs on the controller's outgoing links, and sessions on its incoming ones. Without this check it would stay
//! active and fence every broker.

use std::sync::Arc;
use std::time::Duration;

use ottla_client::Backoff;
use ottla_controller::Controller;
use ottla_proto::ids::{METADATA_GROUP, NodeId};
use ottla_proto::limits::PREFERRED_LAG_MS;
use ottla_raft::Groups;
use tokio::time::Instant;

use crate::cluster::leader_monitor;
use crate::controller_client::session::Session;
use crate::metadata::Metadata;

/// A node that has responded to the metadata log this recently is running.
const RUNNING_WITHIN: Duration = Duration::from_secs(1);
/// Between transfers: the other controllers may be just as unreachable.
pub(super) const FIRST_DELAY: Duration = Duration::from_secs(10);
pub(super) const MAX_DELAY: Duration = Duration::from_secs(600);

pub struct Reachability {
    groups: Arc<Groups>,
    session: Arc<Session>,
    was_unreachable: bool,
    backoff: Backoff,
    next_transfer: Instant,
}

impl Reachability {
    pub fn new(groups: Arc<Groups>, session: Arc<Session>) -> Reachability {
        Reachability {
            groups,
            session,
            was_unreachable: false,
            backoff: Backoff::new(FIRST_DELAY, MAX_DELAY),
            next_transfer: Instant::now(),
        }
    }

    /// Call it on the active controller, before sessions expire. If no other controller can take over, the brokers stay
    /// unfenced, as they do without a quorum.
    pub(super) async fn check(&mut self, controller: &Controller<Metadata>, metadata: &Metadata) {
        let (blocked, now) = (self.blocked_majority(metadata), Instant::now());
        // One check may have seen only that this process was paused.
        let is_confirmed = std::mem::replace(&mut self.was_unreachable, !blocked.is_empty());
        if blocked.is_empty() {
            if now > self.next_transfer + MAX_DELAY {
                self.backoff.reset();
            }
            return;
        }
        controller.extend_sessions(&blocked, now);
        if is_confirmed && now >= self.next_transfer {
            self.next_transfer = now + self.backoff.next_exact_delay();
            tracing::warn!(
                nodes = ?blocked,
                "most nodes cannot connect to this controller; transferring its role if another voter is in sync"
            );
            let quorum = Vec::from_iter(self.groups.get(METADATA_GROUP));
            let max_lag = Duration::from_millis(PREFERRED_LAG_MS);
            leader_monitor::hand_over(quorum, max_lag, &|_| true).await;
        }
    }

    /// The running nodes that cannot connect, if they are most of the other running brokers or of all other running nodes.
    fn blocked_majority(&self, metadata: &Metadata) -> Vec<NodeId> {
        let (image, me) = (metadata.current(), metadata.node_id());
        let members = metadata.quorum().into_iter().flat_map(|q| q.members);
        let running = members.filter(|m| m.answered.is_some_and(|ago| ago < RUNNING_WITHIN));
        let running = running.map(|member| member.node).filter(|id| *id != me);
        let (connected, offered) = (self.groups.connected_nodes(), self.session.blocked_nodes());
        let is_blocked = |id: &NodeId| offered.contains(id) || connected.get(id) == Some(&false);
        let (blocked, others): (Vec<_>, Vec<_>) = running.partition(is_blocked);
        let brokers = |ids: &[NodeId]| ids.iter().filter_map(|id| image.broker(*id)).count();
        match blocked.len() > others.len() || brokers(&blocked) > brokers(&others) {
            true => blocked,
            false => Vec::new(),
        }
    }
}
