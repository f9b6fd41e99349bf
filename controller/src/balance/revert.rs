//! Undoes moves that are filling a disk, and replacements of brokers that have returned.
use ottla_proto::ids::NodeId;
use ottla_proto::metadata::records::{Replacement, extension};
use ottla_proto::metadata::{Group, MetadataRecord, OTTLA_VERSION};

use super::{Balancer, waits_for_room};
use crate::partition_moves;
use crate::space::Reverted;

impl Balancer<'_> {
    pub(super) fn replacement_record(
        &self,
        group: &Group,
        members: &[NodeId],
    ) -> Option<MetadataRecord> {
        let (group_id, replicas) = (group.id.0, self.replaced_replicas(group, members));
        (!replicas.is_empty() && self.image.feature(OTTLA_VERSION) >= 2)
            .then(|| extension::Kind::Replacement(Replacement { group_id, replicas }).into())
    }

    /// The replicas that `members` leave out because their brokers were offline.
    fn replaced_replicas(&self, group: &Group, members: &[NodeId]) -> Vec<u64> {
        // An operator's reassignment is not undone by a broker's return.
        let earlier = self.image.replaced_replicas(group.id);
        if group.by_hand && !group.former.is_empty() && earlier.is_empty() {
            return Vec::new();
        }
        let left_out = group.home().iter().filter(|id| !members.contains(id));
        let brokers = left_out.filter_map(|id| self.image.broker(*id));
        let offline =
            brokers.filter(|b| self.gone.contains(&b.id) || earlier.contains(&b.replica_id()));
        offline.map(|broker| broker.replica_id()).collect()
    }

    /// Gives brokers that are back with the same disk their places again, unless their successors are in sync.
    pub(super) fn cancel_replacements(&mut self, group: &Group, members: &mut [NodeId]) {
        let replaced = self.image.replaced_replicas(group.id);
        for (&old, &new) in group.former.iter().zip(group.members.iter()) {
            let is_back = self.image.broker(old).is_some_and(|b| {
                b.is_active() && !b.disk_full && replaced.contains(&b.replica_id())
            });
            let is_unfinished = !group.former.contains(&new) && !group.in_sync.contains(&new);
            if is_back && is_unfinished && !self.is_retired_or_gone(old) && !members.contains(&old)
            {
                self.exchange(group, members, new, old);
            }
        }
    }

    /// Whether `id` is a new member that the rest of the group's data does not fit on.
    pub(super) fn lacks_room(&self, group: &Group, id: NodeId) -> bool {
        let is_waiting =
            self.space.waiting.contains(&(group.id, id)) && group.adding().any(|new| new == id);
        is_waiting || waits_for_room(self.image, group, id)
    }

    /// Takes new members whose disks are filling out of `members`, if no other broker has taken their places. The former
    /// members are still voters, so this also works if they are offline.
    pub(super) fn revert_filling(&mut self, group: &Group, members: &mut Vec<NodeId>) {
        let is_manual = self.moves_manually(group);
        for broker in group.adding() {
            let is_full = waits_for_room(self.image, group, broker) && !is_manual;
            if !is_full && !self.space.filling.contains(&(group.id, broker)) {
                continue;
            }
            self.has_urgent_work = true;
            self.reverted.push(Reverted {
                group: group.id,
                broker,
                is_cancelled: is_manual,
            });
            let Some(place) = members.iter().position(|id| *id == broker) else {
                continue;
            };
            match group.former.get(place) {
                Some(old) if !is_manual && !members.contains(old) => {
                    self.exchange(group, members, broker, *old)
                }
                _ => *members = group.former.to_vec(),
            }
        }
    }

    /// Deletes a partition's copy by starting another one, which waits for space.
    pub(super) fn restart_filling_copy(&mut self) {
        if let Some((copy, group, broker)) = self.space.filling_copy {
            self.records
                .extend(partition_moves::decide(self.image, copy, true).records);
            self.reverted.push(Reverted {
                group,
                broker,
                is_cancelled: false,
            });
        }
    }
}
