//! The Raft groups that run on this node.

use std::collections::HashMap;
use std::sync::{Arc, RwLock};

use ottla_proto::ids::{GroupId, NodeId};

use crate::group::Group;
use crate::transport::node_of;

/// The groups that run here, by id.
#[derive(Default)]
pub(crate) struct Directory(pub RwLock<HashMap<GroupId, Arc<Group>>>);

impl Directory {
    pub fn get(&self, id: GroupId) -> Option<Arc<Group>> {
        self.0.read().expect("never poisoned").get(&id).cloned()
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
            Some(group) => Ok(group),
        }
    }
}
