//! What a node's links show about the network.

use std::collections::BTreeMap;

use ottla_proto::ids::NodeId;

use crate::node::group_manager::Groups;

impl Groups {
    /// Keeps a link to `node` from now on, even if no Raft group needs one.
    pub fn connect_to(&self, node: NodeId) {
        if self.is_clustered() {
            self.peers.get(node);
        }
    }

    /// The nodes to which this node has an open link, each with whether that node's own link to this one works. A node
    /// opens its link as soon as it is connected to, so `false` means that it cannot connect or does not run.
    pub fn connected_nodes(&self) -> BTreeMap<NodeId, bool> {
        self.peers.connected()
    }

    /// Whether the host of `node` refuses connections. False for a node to which no link is kept.
    pub fn is_process_gone(&self, node: NodeId) -> bool {
        self.peers.is_process_gone(node)
    }
}
