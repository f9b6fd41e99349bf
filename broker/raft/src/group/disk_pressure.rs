//! Followers that are short of disk space.
//!
//! With every answer a replica says how short of space its node is. A leader relies on a majority of the voters: on
//! those that have room, and then on those that lack least. A follower that is shorter of space than these is *spared*:
//! it is sent no entries, leaves the in-sync replicas, and the group goes on without it. Where one of the majority is
//! short itself, the group takes no new records, as on a full disk of the leader's own. What is in the log already
//! still goes to all of them, or no deletion could follow it.
//!
//! A spared follower does not hear of deletions, because they come behind records that it has no room for. So it asks
//! what the group has deleted ([`forget_deleted`]), and frees that much.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_log::{StoreError, Trouble};
use ottla_proto::ids::{METADATA_GROUP, NodeId, PartitionId};
use ottla_proto::limits::SHORT_LAG_ENTRIES;
use ottla_proto::peer::{Call, LogStarts, Partitions, call, call_reply};

use crate::disk::report::DiskState;
use crate::disk::verdict::is_majority;
use crate::group::Group;
use crate::group::members::MemberProgress;
use crate::off_reactor;
use crate::replication::disk_state::Verdict;
use crate::transport::peers::Presence;
use crate::transport::shortage::Shortage;
use crate::transport::{Channel, node_of};

/// `needs_all`: while members change, no majority does for both the old ones and the new ones.
fn judge(members: &[MemberProgress], needs_all: bool, silence: Duration) -> Verdict {
    let is_gone = |m: &MemberProgress| m.answered.is_none_or(|ago| ago > silence);
    let mut voters: Vec<_> = members.iter().filter(|m| m.voter).collect();
    voters.sort_by_key(|m| (is_gone(m), m.shortage, m.lag_entries));
    let needed = match needs_all {
        true => voters.len(),
        false => voters.len() / 2 + 1,
    };
    let needed = voters.iter().take(needed);
    let shortage = needed.map(|m| m.shortage).max().unwrap_or_default();
    // Who is far behind would fill its disk with the past, and be of no use to the present.
    let is_late = |m: &MemberProgress| m.lag_entries > SHORT_LAG_ENTRIES;
    let is_spared =
        |m: &&MemberProgress| m.shortage > shortage || (m.shortage > Shortage::None && is_late(m));
    let spared = members.iter().filter(is_spared);
    Verdict {
        shortage,
        spared: spared.map(|m| m.replica).collect(),
    }
}

impl Group {
    /// Looks at whose disks are full. Everybody needs the metadata, which is small: that group spares nobody.
    pub(crate) fn look_for_room(&self, leads: bool) {
        let verdict = match leads && self.id != METADATA_GROUP && self.peers.any_short() {
            true => {
                let changing = self.see_voter_sets(|sets| sets.len() > 1);
                judge(&self.progress(), changing, self.tuning.election_max)
            }
            false => Verdict::default(),
        };
        self.room.set(verdict);
    }

    /// Asks for room for `bytes` of new records, on this node's disk and on those of a majority.
    pub fn admit(&self, bytes: usize) -> Result<(), StoreError> {
        match self.room.shortage() {
            Shortage::None => self.log.store().admit(bytes),
            _ => Err(StoreError::DiskFull),
        }
    }

    /// Asks for leave to write little.
    pub fn admit_small(&self) -> Result<(), StoreError> {
        match self.room.shortage() {
            Shortage::Everything => Err(StoreError::DiskFull),
            _ => self.log.store().admit_small(),
        }
    }

    /// Of disk space, on the node of another replica.
    pub fn shortage(&self, replica: u64) -> Shortage {
        self.peers.shortage(node_of(replica))
    }

    /// False if the node of another replica reports a slow, hung or failed disk.
    pub fn has_healthy_disk(&self, replica: u64) -> bool {
        self.peers.disk_state(node_of(replica)) == DiskState::Healthy
    }

    /// Whether the other voters that are connected and have healthy disks form a majority.
    pub fn has_healthy_majority_elsewhere(&self) -> bool {
        let is_healthy = |node| {
            self.peers.presence(node) == Presence::Connected
                && self.peers.disk_state(node) == DiskState::Healthy
        };
        let sets = self.other_voters();
        sets.iter().all(|set| is_majority(set, is_healthy))
    }

    /// Leaves out the followers with degraded disks, if the rest are a majority.
    pub(super) fn without_degraded(&self, mut replicas: Vec<u64>) -> Vec<u64> {
        let stays = |id: &u64| {
            *id == self.replica || self.peers.disk_state(node_of(*id)) != DiskState::Degraded
        };
        let can_commit = |set: &BTreeSet<u64>| {
            let rest = replicas.iter().filter(|id| set.contains(id) && stays(id));
            rest.count() * 2 > set.len()
        };
        if !replicas.iter().all(stays) && self.voter_sets().iter().all(can_commit) {
            replicas.retain(stays);
        }
        replicas
    }

    /// The other nodes of each set of voters that includes this replica.
    pub(crate) fn other_voters(&self) -> Vec<Vec<NodeId>> {
        self.see_voter_sets(|sets| {
            let own = sets.iter().filter(|set| set.contains(&self.replica));
            let nodes = own.map(|set| set.iter().copied().map(node_of));
            nodes
                .map(|set| set.filter(|node| *node != self.node()).collect())
                .collect()
        })
    }

    /// Whether this replica follows, and its disk is full.
    pub(crate) fn is_stuck(&self) -> bool {
        !self.role().0 && self.log.store().trouble() == Some(Trouble::DiskFull)
    }

    /// Committed log start offsets of partitions; of one that is deleted, the end of all offsets.
    pub(crate) fn log_starts(&self, asked: &Partitions) -> LogStarts {
        let partitions = self.log.partitions.read().expect("never poisoned");
        let start = |id: &u64| match partitions.live.get(&PartitionId(*id)) {
            Some(partition) => partition.with_state(|s| s.log_start_offset),
            None if partitions.removed.contains(*id) => i64::MAX,
            None => 0,
        };
        LogStarts {
            offsets: asked.ids.iter().map(start).collect(),
        }
    }
}

/// Asks the leader what the group has deleted, and frees the space of it here.
pub(crate) async fn forget_deleted(group: Arc<Group>) {
    let leader = group.leader().filter(|leader| *leader != group.replica);
    let Some(leader) = leader else { return };
    let mut partitions = group.log.partitions();
    partitions.retain(|p| p.bounds().log_start_offset < p.bounds().high_watermark);
    let ids = partitions.iter().map(|p| p.id.0).collect();
    let call = Call {
        id: 0,
        group: group.id.0,
        from: group.replica,
        to: leader,
        kind: Some(call::Kind::LogStarts(Partitions { ids })),
    };
    let peer = group.peers.get(node_of(leader));
    let asked = async {
        let link = peer.link(Channel::Control).await;
        link.call(call).await.ok()?.result
    };
    let answer = tokio::time::timeout(group.tuning.election_max, asked).await;
    let Ok(Some(call_reply::Result::LogStarts(starts))) = answer else {
        return;
    };
    let known = partitions.into_iter().zip(starts.offsets);
    let deleted: Vec<_> = known.filter(|(p, start)| p.skip_to(*start)).collect();
    if deleted.is_empty() {
        return;
    }
    tracing::info!(group = %group.id, partitions = deleted.len(), "disk full: applying the Raft group's record deletions to this replica");
    let freeing = group.clone();
    let freed = off_reactor(move || {
        let prepared: Vec<_> = deleted
            .iter()
            .filter_map(|(p, _)| freeing.prepare_reclaim(p).transpose())
            .collect();
        prepared
            .into_iter()
            .try_for_each(|reclaim| reclaim?.submit())
    });
    if let Err(error) = freed.await {
        tracing::error!(%error, group = %group.id, "failed to reclaim disk space from deleted records");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENCE: Duration = Duration::from_secs(1);

    fn member(replica: u64, shortage: Shortage, lag_entries: u64) -> MemberProgress {
        MemberProgress {
            replica,
            node: 1,
            voter: true,
            lag_entries,
            caught_up: None,
            answered: Some(Duration::ZERO),
            shortage,
        }
    }

    #[track_caller]
    fn assert_verdict(members: &[MemberProgress], shortage: Shortage, spared: &[u64]) {
        let spared = spared.iter().copied().collect();
        let verdict = judge(members, false, SILENCE);
        assert_eq!(verdict, Verdict { shortage, spared });
    }

    #[test]
    fn a_group_relies_on_who_has_room() {
        use Shortage::{Everything, None, Records};
        let leader = member(1, None, 0);
        assert_verdict(&[leader, member(2, None, 5), member(3, None, 0)], None, &[]);
        assert_verdict(
            &[leader, member(2, None, 500), member(3, Records, 0)],
            None,
            &[3],
        );
        // All fill up at the same time: what is in the log must fit, or no deletion could follow it.
        let (second, third) = (member(2, Records, 2), member(3, Records, 1));
        assert_verdict(&[leader, second, third], Records, &[]);
        let third = member(3, Everything, 0);
        assert_verdict(&[leader, second, third], Records, &[3]);
        // One that was spared for long is not brought up to date on a full disk.
        let late = member(2, Records, 5000);
        let gone = MemberProgress {
            answered: Some(10 * SILENCE),
            ..member(3, None, 0)
        };
        assert_verdict(&[leader, late, gone], Records, &[2]);
        assert_verdict(&[leader, second, gone], Records, &[]);
        let learner = MemberProgress {
            voter: false,
            ..member(4, Records, 0)
        };
        assert_verdict(&[leader, learner], None, &[4]);
    }

    #[test]
    fn while_members_change_all_of_them_are_needed() {
        let members = [
            member(1, Shortage::None, 0),
            member(2, Shortage::None, 0),
            member(3, Shortage::Records, 0),
        ];
        let verdict = judge(&members, true, SILENCE);
        assert_eq!(verdict.shortage, Shortage::Records);
        assert!(verdict.spared.is_empty());
    }
}
