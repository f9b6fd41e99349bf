//! Replication metrics: follower lag and groups without a leader.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_proto::ids::NodeId;

use crate::group::Group;
use crate::node::group_manager::Groups;

/// How far a node is behind, in the groups that it follows this one in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FollowerLag {
    /// Entries that it is not known to have, of the group in which they are most.
    pub entries: u64,
    /// Since it had all, in the group where that is longest ago. Zero while it keeps up.
    pub behind: Duration,
}

impl Groups {
    /// Of each node that follows this one.
    pub fn follower_lags(&self) -> BTreeMap<NodeId, FollowerLag> {
        let mut lags: BTreeMap<NodeId, FollowerLag> = BTreeMap::new();
        for group in self.all() {
            let behind = group.behind();
            let members = group.progress().into_iter();
            for member in members.filter(|member| member.replica != group.replica) {
                let lag = lags.entry(member.node).or_default();
                lag.entries = lag.entries.max(member.lag_entries);
                let behind = behind.get(&member.replica).copied().unwrap_or_default();
                lag.behind = lag.behind.max(behind);
            }
        }
        lags
    }

    /// Groups with a replica here that knows nobody who leads them.
    pub fn without_leader(&self) -> usize {
        let groups = self.all().into_iter();
        groups.filter(|group| !is_led(group)).count()
    }
}

fn is_led(group: &Group) -> bool {
    match group.present_leader() {
        // One that a majority does not answer serves nobody.
        Some(leader) if leader == group.replica => group.leader_epoch().is_some(),
        leader => leader.is_some(),
    }
}
