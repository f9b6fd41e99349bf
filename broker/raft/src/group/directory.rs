//! The Raft groups that run on this node.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, RwLock};

use ottla_base::supervisor;
use ottla_proto::ids::{GroupId, NodeId};
use tokio::sync::watch;

use crate::group::Group;
use crate::log::history::Divergence;
use crate::transport::node_of;

#[derive(Default)]
pub(crate) struct Directory {
    pub running: RwLock<HashMap<GroupId, Arc<Group>>>,
    /// Groups whose replica here has diverged from its leader. They do not run, and their data stays.
    pub diverged: watch::Sender<BTreeSet<GroupId>>,
}

impl Directory {
    pub fn get(&self, id: GroupId) -> Option<Arc<Group>> {
        let running = self.running.read().expect("never poisoned");
        running.get(&id).cloned()
    }

    /// Stops a replica whose history conflicts with that of the leader on node `leader`. Returns the reason for the
    /// leader.
    pub fn stop_diverged(
        self: &Arc<Self>,
        group: &Arc<Group>,
        leader: NodeId,
        why: &Divergence,
    ) -> String {
        if group.log.history.diverge() {
            tracing::error!(
                group = %group.id, leader,
                "stopping a Raft group because its leader has a different history: {why}. A node was probably \
                 restored from an old copy of its volume. This node's data directory may hold the only copy of \
                 acknowledged records: keep it, and see docs/operate/recover.md"
            );
            tokio::spawn(supervisor::task(
                "raft-retirement",
                self.clone().retire(group.clone()),
            ));
        }
        diverged(group.id)
    }

    async fn retire(self: Arc<Self>, group: Arc<Group>) {
        if let Err(error) = group.log.mark_diverged().await {
            tracing::error!(group = %group.id, %error, "failed to record that the replica has diverged");
        }
        group.shutdown().await;
        // Under one lock: a group that is in neither set would be started again.
        let mut running = self.running.write().expect("never poisoned");
        self.note_diverged(group.id);
        running.remove(&group.id);
    }

    pub fn note_diverged(&self, id: GroupId) {
        self.diverged.send_if_modified(|groups| groups.insert(id));
    }

    /// The group that a message of `node` is for, if replica `to` of it is what runs here, and `from`
    /// belongs to who says so.
    pub fn asked(
        &self,
        node: NodeId,
        id: GroupId,
        from: u64,
        to: u64,
    ) -> Result<Arc<Group>, String> {
        match node_of(from) == node {
            true => self.replica(id, to),
            false => Err(format!(
                "node {node} sent a request for replica {from}, which belongs to another node"
            )),
        }
    }

    /// The group, if `replica` of it is what runs here.
    fn replica(&self, id: GroupId, replica: u64) -> Result<Arc<Group>, String> {
        match self.get(id) {
            None => Err(format!("Raft group {id} is not running on this node")),
            Some(group) if group.replica != replica => Err(format!(
                "replica {replica} of Raft group {id} is no longer on this node"
            )),
            Some(group) if group.log.history.has_diverged() => Err(diverged(id)),
            Some(group) => Ok(group),
        }
    }
}

fn diverged(id: GroupId) -> String {
    format!("this replica of Raft group {id} has diverged from its leader and has stopped")
}
