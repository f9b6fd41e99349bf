//! Leaders and in-sync replicas of Raft groups, as the metadata records them.

use std::time::Duration;

use ottla_proto::ids::NodeId;
use ottla_proto::metadata::{Group, Image};
use ottla_raft::node_of;

/// Who leads a group, and in which epoch: as its members told the controller, or as this broker's replica of it `heard` since.
pub fn newest_leader(known: &Group, heard: Option<(u64, i32)>) -> (Option<NodeId>, i32) {
    match heard.filter(|(_, epoch)| *epoch > known.leader_epoch) {
        Some((replica, epoch)) => (Some(node_of(replica)), epoch),
        None => (known.leader, known.leader_epoch),
    }
}

/// Whether a member of a group has not caught up, as its leader told the controller. One that a move adds does not count yet.
pub fn is_behind(group: &Group, me: NodeId) -> bool {
    // A group that is new has no leader that could tell.
    let is_told = !group.in_sync.is_empty();
    let stays = group.members.contains(&me) && group.adding().all(|id| id != me);
    is_told && stays && !group.in_sync.contains(&me)
}

/// Whether a group of this broker has had a leader, has none in sync now, and has the majority to elect one. That is the case
/// for a moment after all its members have restarted.
pub fn awaits_leader(image: &Image, group: &Group, me: NodeId) -> bool {
    let live = group
        .members
        .iter()
        .filter(|id| image.live_broker(**id).is_some());
    group.in_sync.is_empty()
        && group.leader_epoch > 0
        && group.members.contains(&me)
        && live.count() * 2 > group.members.len()
        && !image.is_lost(group)
}

/// Nodes in sync, by id. A replica in a data folder that its node has no more is not.
pub fn in_sync(image: &Image, group: &ottla_raft::Group, max_lag: Duration) -> Vec<NodeId> {
    let is_there = |replica: &u64| {
        let broker = image.broker(node_of(*replica));
        broker.is_none_or(|broker| broker.replica_id() == *replica)
    };
    let replicas = group.in_sync(max_lag).into_iter().filter(is_there);
    let mut nodes: Vec<_> = replicas.map(node_of).collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes
}

#[cfg(test)]
mod tests {
    use ottla_proto::ids::GroupId;

    use super::*;

    #[test]
    fn who_is_behind() {
        let group = |members: &[NodeId], former: &[NodeId], in_sync: &[NodeId]| Group {
            id: GroupId(3),
            members: members.into(),
            former: former.into(),
            leaving: [].into(),
            founders: [].into(),
            leader: in_sync.first().copied(),
            leader_epoch: 1,
            in_sync: in_sync.into(),
            partitions: 1,
            by_hand: false,
            settled: Default::default(),
        };
        for (case, group, expected) in [
            ("in sync", group(&[1, 2, 3], &[], &[1, 2, 3]), false),
            ("left behind", group(&[1, 2, 3], &[], &[2, 3]), true),
            ("no member", group(&[2, 3, 4], &[], &[2, 3]), false),
            ("nobody has said yet", group(&[1, 2, 3], &[], &[]), false),
            ("being added", group(&[1, 2, 3], &[2, 3, 4], &[2, 3]), false),
            ("stays in a move", group(&[1, 2, 5], &[1, 2, 3], &[2]), true),
        ] {
            assert_eq!(is_behind(&group, 1), expected, "{case}");
        }
    }
}
