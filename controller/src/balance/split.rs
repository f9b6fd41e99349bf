//! Splits the groups that are too large to rebuild quickly, or too coarse to balance (decision 56).
//!
//! One decision asks a group's leader for the load of each partition, and a later one records the split.
use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::{
    GROUPS_PER_BROKER, SPLIT_GROUPS_LIMIT, SPLIT_GROUPS_PER_BROKER, SPLIT_PARTITIONS,
};
use ottla_proto::metadata::{Group, Image, Split};
use ottla_proto::peer::PartitionSizes;

use super::model::weight;
use super::{Balancer, Kind, data_groups};

/// A group with a smaller share of the mean broker's load is not split for balance.
const COARSE: f64 = 0.05;
/// In a cluster without much load, a group is split if it has this many times its share of partitions, and this many.
const CROWDED: f64 = 1.5;
const CROWDED_PARTITIONS: u32 = 4;

impl Balancer<'_> {
    /// Continues the splits that are under way, and starts those that size or the number of brokers calls for.
    pub(super) fn split_large(&mut self) {
        let Some(limit) = self.loads.split_bytes else {
            return;
        };
        let standard = data_groups(self.image).filter(|group| self.kind(group) == Kind::Standard);
        let standard: Vec<_> = standard.collect();
        let mut by_factor: BTreeMap<usize, (usize, u32)> = BTreeMap::new();
        for group in &standard {
            let (groups, partitions) = by_factor.entry(group.members.len()).or_default();
            (*groups, *partitions) = (*groups + 1, *partitions + group.partitions);
        }
        for group in standard {
            let (factor, brokers) = (group.members.len(), self.open.len());
            let (groups, partitions) = by_factor[&factor];
            let wanted = brokers * if factor == 1 { 1 } else { GROUPS_PER_BROKER };
            let share = (f64::from(partitions) / wanted as f64).ceil();
            let is_crowded = !self.model.is_loaded
                && groups < wanted
                && group.partitions >= CROWDED_PARTITIONS
                && f64::from(group.partitions) > CROWDED * share;
            let is_large = self.loads.of(group.id).bytes > limit;
            if brokers > factor && (is_large || is_crowded)
                || self.loads.splits.contains_key(&group.id)
            {
                self.want_split(group);
            }
        }
        self.record_splits();
    }

    /// For a cluster that no move improves: splits each broker's heaviest group of which a part is worth moving.
    pub(super) fn split_coarse(&mut self) {
        let mut heaviest: BTreeMap<NodeId, (f64, &Group)> = BTreeMap::new();
        for group in data_groups(self.image) {
            let relative = self.model.relative(&weight(group, self.loads));
            let share = relative.into_iter().fold(0.0, f64::max);
            let is_heavier = heaviest
                .get(&group.members[0])
                .is_none_or(|(most, _)| share > *most);
            if share > COARSE && is_heavier && self.can_split(group) && self.part_would_move(group)
            {
                heaviest.insert(group.members[0], (share, group));
            }
        }
        for (_, group) in heaviest.into_values() {
            self.want_split(group);
        }
    }

    /// Tries half of the group and a quarter, with another leader and with another member.
    fn part_would_move(&mut self, group: &Group) -> bool {
        let (before, whole) = (&*group.members, weight(group, self.loads));
        let mut alternatives = Vec::new();
        for (place, from) in before.iter().enumerate() {
            let mut reordered = before.to_vec();
            reordered.swap(0, place);
            alternatives.push(reordered);
            for to in &self.open {
                if self.model.has_gap(*from, *to) && self.racks.preserves(before, *from, *to) {
                    let mut moved = before.to_vec();
                    moved[place] = *to;
                    alternatives.push(moved);
                }
            }
        }
        alternatives
            .retain(|after| after[0] == before[0] || self.model.has_gap(before[0], after[0]));
        let mut parts = [2, 4]
            .into_iter()
            .filter(|parts| *parts <= group.partitions);
        parts.any(|parts| {
            let part = whole.map(|load| load / f64::from(parts));
            alternatives
                .iter()
                .any(|after| self.model.gain(&part, before, after).is_some())
        })
    }

    /// A member that lags would need two snapshots afterwards, and one that is offline would delay the elections.
    fn can_split(&self, group: &Group) -> bool {
        let follows = |id: &NodeId| group.in_sync.contains(id) && self.open.contains(id);
        group.partitions > 1 && self.is_movable(group) && group.members.iter().all(follows)
    }

    fn want_split(&mut self, group: &Group) {
        if !self.can_split(group) {
            return;
        }
        let is_full = |id: &&NodeId| self.load(Kind::Standard, **id) >= SPLIT_GROUPS_PER_BROKER;
        if let Some(id) = group.members.iter().find(is_full) {
            return SPLIT_GROUPS_LIMIT.reached(format_args!(
                "Raft group {} is not split, because broker {id} is in {SPLIT_GROUPS_PER_BROKER} groups",
                group.id
            ));
        }
        for id in group.members.iter() {
            *self.load.entry((Kind::Standard, *id)).or_default() += 1;
        }
        self.changed.insert(group.id);
        self.splits.insert(group.id);
    }

    /// At most one per broker, because a broker makes its splits one after another while their partitions pause.
    fn record_splits(&mut self) {
        let (mut taken, mut listed) = (BTreeSet::new(), 0);
        let mut first = self.image.next_group_id();
        for group in self.splits.iter().filter_map(|id| self.image.group(*id)) {
            let Some(Some(sizes)) = self.loads.splits.get(&group.id) else {
                continue;
            };
            if listed >= SPLIT_PARTITIONS || group.members.iter().any(|id| taken.contains(id)) {
                continue;
            }
            let second = divide(self.image, group.id, sizes);
            listed += second.len();
            self.records
                .push(Split::new(first, second).record(group.id));
            taken.extend(group.members.iter().copied());
            first.0 += 2;
        }
    }
}

/// The partitions of the second child. Both children get about the same bytes, traffic and number of partitions.
fn divide(image: &Image, group: GroupId, sizes: &PartitionSizes) -> Vec<PartitionId> {
    let partitions = image.topics().flat_map(|topic| &topic.partitions);
    let weigh = |id: PartitionId| {
        let size = sizes.partitions.get(&id.0).copied().unwrap_or_default();
        (id, [size.bytes as f64, size.bytes_per_s as f64, 1.0])
    };
    let mut partitions: Vec<_> = partitions
        .filter(|p| p.group == group)
        .map(|p| weigh(p.id))
        .collect();
    for r in 0..3 {
        let total = partitions.iter().map(|(_, w)| w[r]).sum::<f64>().max(1.0);
        partitions.iter_mut().for_each(|(_, w)| w[r] /= total);
    }
    let overlap = |a: &[f64; 3], b: &[f64; 3]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f64>();
    partitions.sort_by(|(_, a), (_, b)| overlap(b, b).total_cmp(&overlap(a, a)));
    let (mut sums, mut second) = ([[0.0; 3]; 2], Vec::new());
    for (id, weight) in partitions {
        let is_second = overlap(&sums[1], &weight) < overlap(&sums[0], &weight)
            && second.len() < SPLIT_PARTITIONS;
        let sum = &mut sums[usize::from(is_second)];
        *sum = std::array::from_fn(|r| sum[r] + weight[r]);
        second.extend(is_second.then_some(id));
    }
    second
}
