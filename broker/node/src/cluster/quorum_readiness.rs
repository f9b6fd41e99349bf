//! This node as a voter of the metadata quorum. Only the quorum's leader knows who votes and who keeps up, so that
//! each voter asks all others, time and again. It is ready once they count on it: with a new disk it has to take its
//! old replica's place first, and whoever stops controllers one after another goes by `/health/ready`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_proto::ids::NodeId;
use ottla_proto::limits::IN_SYNC_LOOK_MS;
use ottla_proto::peer::Voter;
use ottla_raft::node_of;

use crate::cluster::control_service::ControlService;
use crate::controller_client::Controllers;
use crate::metadata::Metadata;

pub struct Voting {
    controllers: Arc<Controllers>,
    control: Arc<ControlService>,
    replica: u64,
    metadata: Arc<Metadata>,
    behind: AtomicBool,
    leaves: AtomicBool,
}

impl Voting {
    pub fn new(
        controllers: Arc<Controllers>,
        control: Arc<ControlService>,
        replica: u64,
        metadata: Arc<Metadata>,
    ) -> Voting {
        let voters = metadata.known_voters().ids();
        Voting {
            controllers,
            control,
            replica,
            behind: AtomicBool::new(voters.len() > 1 && voters.contains(&node_of(replica))),
            metadata,
            leaves: AtomicBool::new(false),
        }
    }

    /// The other voters; none if this node does not vote.
    fn others(&self) -> Vec<NodeId> {
        let mut voters = self.metadata.known_voters().list().ids();
        let votes = voters.remove(&node_of(self.replica));
        voters.into_iter().filter(|_| votes).collect()
    }

    /// Whether the quorum counts on this node in vain. What its leader said last holds while there is none: a quorum
    /// that is lost is no reason to send clients away from everybody.
    pub fn is_behind(&self) -> bool {
        self.behind.load(Ordering::Acquire)
    }

    /// Asks for ever.
    pub async fn run(self: Arc<Self>) {
        while self.metadata.config().roles.controller {
            if let Some(voters) = self.ask().await {
                let behind = is_behind(&voters, self.replica);
                self.behind.store(behind, Ordering::Release);
            }
            pause().await;
        }
    }

    async fn ask(&self) -> Option<Vec<Voter>> {
        let leaves = self.leaves.load(Ordering::Acquire);
        self.controllers.voters(leaves).await
    }

    /// Returns once all other voters are in sync, or about to stop, too: then everything is being stopped, and nobody
    /// comes back.
    pub async fn wait_for_others(&self) {
        self.leaves.store(true, Ordering::Release);
        let mut is_told = false;
        while !self.others().is_empty() {
            let voters = self.ask().await;
            let is_whole = voters.is_some_and(|voters| !misses_somebody(&voters, self.replica));
            if is_whole || self.control.all_leave(&self.others()) {
                return;
            }
            if !is_told {
                tracing::info!("voters of the metadata quorum are missing: waiting for them");
                is_told = true;
            }
            pause().await;
        }
    }
}

async fn pause() {
    tokio::time::sleep(Duration::from_millis(IN_SYNC_LOOK_MS)).await;
}

/// Whether this replica votes and lacks something, or its node votes by a replica that it has no more. Nobody counts
/// on a node that the quorum does not have yet: it is added once the others know of it.
fn is_behind(voters: &[Voter], me: u64) -> bool {
    let mut own = voters
        .iter()
        .filter(|voter| node_of(voter.replica) == node_of(me));
    own.any(|voter| voter.replica != me || !voter.in_sync)
}

fn misses_somebody(voters: &[Voter], me: u64) -> bool {
    let votes = voters.iter().any(|voter| voter.replica == me);
    let mut others = voters.iter().filter(|voter| voter.replica != me);
    votes && others.any(|voter| !voter.in_sync)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_ready_and_who_waits() {
        let replica = |node: u64, disk: u64| (node << 32) | disk;
        let me = replica(1, 7);
        let others = [(replica(2, 1), true), (replica(3, 1), true)];
        let one_gone = [(replica(2, 1), true), (replica(3, 1), false)];
        for (case, own, others, behind, waits) in [
            ("all are there", Some((me, true)), others, false, false),
            ("it lacks something", Some((me, false)), others, true, false),
            (
                "a new disk",
                Some((replica(1, 6), false)),
                others,
                true,
                false,
            ),
            (
                "not told yet",
                Some((replica(1, 6), true)),
                others,
                true,
                false,
            ),
            ("not added yet", None, others, false, false),
            ("another is gone", Some((me, true)), one_gone, false, true),
            ("nobody needs it", None, one_gone, false, false),
        ] {
            let voters = own.into_iter().chain(others);
            let voters = voters.map(|(replica, in_sync)| Voter { replica, in_sync });
            let voters: Vec<_> = voters.collect();
            assert_eq!(is_behind(&voters, me), behind, "{case}");
            assert_eq!(misses_somebody(&voters, me), waits, "{case}");
        }
    }
}
