//! Merges small groups that a broker leads beyond its usual number (decision 56).
//!
//! All partitions of one group are copied into another one with the same preferred leader, and `empty_groups.rs` then
//! removes the first.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::{GROUP_CHANGES_PER_DECISION, MERGE_PARTITIONS, SPLIT_PARTITIONS};
use ottla_proto::metadata::{Group, Partition};

use super::model::{BYTES, TRAFFIC, Vector, weight};
use super::split::COARSE;
use super::{Balancer, Kind, data_groups};
use crate::empty_groups::copies;
use crate::partition_moves;
use crate::placement::groups_per_broker;
use crate::space::Fit;

/// A group is small below the split size divided by this. With its target it must stay below half of the split size,
/// which the children of a split for size exceed together.
const SMALL_DIVISOR: u64 = 16;
/// Only a group with at most this share of the mean broker's load may end up in one that is heavy enough to be split.
const NEGLIGIBLE: f64 = 0.002;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Merge {
    pub source: GroupId,
    pub target: GroupId,
}

impl<'a> Balancer<'a> {
    /// At most one merge for each idle leader.
    pub(super) fn merge_small(&mut self) {
        // A copy that starts over has taken the next partition id.
        let waits = !self.reverted.is_empty() || self.has_urgent_work || !self.disks.is_complete();
        let Some(limit) = self.loads.split_bytes.filter(|_| !waits) else {
            return;
        };
        let sources: BTreeSet<_> = copies(self.image).map(|(source, _)| source).collect();
        let mut led: BTreeMap<(usize, NodeId), Vec<&'a Group>> = BTreeMap::new();
        let mut counts: BTreeMap<usize, usize> = BTreeMap::new();
        for group in data_groups(self.image) {
            if self.kind(group) == Kind::Standard && !sources.contains(&group.id) {
                let factor = group.members.len();
                led.entry((factor, group.members[0]))
                    .or_default()
                    .push(group);
                *counts.entry(factor).or_default() += 1;
            }
        }
        let brokers = self.image.brokers().count() - self.drained.len();
        let mut room = GROUP_CHANGES_PER_DECISION.saturating_sub(self.records.len());
        for ((factor, leader), mut groups) in led {
            // With fewer groups, new topics or splits would add them again.
            let (count, wanted) = (counts.entry(factor).or_default(), groups_per_broker(factor));
            if groups.len() <= wanted || *count <= wanted * brokers || self.busy(leader) > 0 {
                continue;
            }
            groups.retain(|g| self.loads.observed.contains(&g.id) && self.is_at_rest(g));
            let Some((source, target)) = self.pair(groups, limit) else {
                continue;
            };
            if source.partitions as usize <= room && self.spend(source, 1) {
                room -= source.partitions as usize;
                *count -= 1;
                self.shift(source, &target.members);
                *self.busy.entry(leader).or_default() += 1;
                self.merges.push(Merge {
                    source: source.id,
                    target: target.id,
                });
            }
        }
        self.record_merges();
    }

    /// The source has as few partitions as possible, and the target as many of its members.
    fn pair(&mut self, mut groups: Vec<&'a Group>, limit: u64) -> Option<(&'a Group, &'a Group)> {
        groups.sort_by_key(|group| group.partitions);
        for &source in &groups {
            if !self.is_small(source, limit) {
                continue;
            }
            let mut targets = groups.clone();
            targets.retain(|target| target.id != source.id);
            targets.sort_by_key(|target| {
                let shared = target.members.iter().filter(|id| source.has_replica(**id));
                Reverse(shared.count())
            });
            let mut targets = targets.into_iter();
            if let Some(target) = targets.find(|target| self.can_take(target, source, limit)) {
                return Some((source, target));
            }
        }
        None
    }

    /// Judged by its peaks, so that a group that is idle at night is not merged.
    fn is_small(&self, group: &Group, limit: u64) -> bool {
        let share = self.model.relative(&weight(group, self.loads));
        group.partitions <= MERGE_PARTITIONS
            && self.loads.peak(group.id).bytes < limit / SMALL_DIVISOR
            && share[BYTES].max(share[TRAFFIC]) <= COARSE
    }

    /// Whether the partitions fit, and no other goal would move them back or split them off again.
    fn can_take(&mut self, target: &Group, source: &Group, limit: u64) -> bool {
        let (before, after) = (&*source.members, &*target.members);
        let bytes = |group: &Group| self.loads.peak(group.id).bytes;
        let crowding = |members: &[NodeId]| {
            let sharing = members
                .iter()
                .map(|id| self.racks.sharing(members, *id, *id));
            sharing.sum::<usize>()
        };
        let fits = bytes(source).saturating_add(bytes(target)) < limit / 2
            && (source.partitions + target.partitions) as usize <= SPLIT_PARTITIONS
            && crowding(after) <= crowding(before)
            && after
                .iter()
                .all(|id| self.space.fit_copy(source, *id) == Fit::Yes)
            && self.spares_disks(source, after);
        if !fits || !self.model.is_loaded {
            return fits;
        }
        let (part, rest) = (weight(source, self.loads), weight(target, self.loads));
        let whole: Vector = std::array::from_fn(|r| part[r] + rest[r]);
        let (own, both) = (self.model.relative(&part), self.model.relative(&whole));
        let is_light = |r: usize| own[r] <= NEGLIGIBLE || both[r] <= COARSE;
        if !is_light(BYTES) || !is_light(TRAFFIC) {
            return false;
        }
        let is_harmless = self.model.change(&part, before, after).is_harmless()
            && !self.is_coarse(target, &whole);
        self.model.change(&part, after, before);
        is_harmless
    }

    fn record_merges(&mut self) {
        if self.merges.is_empty() {
            return;
        }
        let image = self.image;
        let mut partitions: BTreeMap<GroupId, Vec<&Partition>> = BTreeMap::new();
        partitions.extend(self.merges.iter().map(|merge| (merge.source, Vec::new())));
        for partition in image.topics().flat_map(|topic| &topic.partitions) {
            if let Some(list) = partitions.get_mut(&partition.group) {
                list.push(partition);
            }
        }
        let mut ids = (image.next_partition_id().0..).map(PartitionId);
        self.merges.retain(|merge| {
            let copies = partitions[&merge.source].iter().zip(&mut ids);
            let records: Option<Vec<_>> = copies
                .map(|(partition, id)| partition_moves::copy(image, partition, id, merge.target))
                .collect();
            records.map(|list| self.records.extend(list)).is_some()
        });
    }
}
