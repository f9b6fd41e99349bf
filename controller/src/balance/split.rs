//! Splits the groups that are too large to rebuild quickly, or too coarse to balance (decision 56).
//!
//! One decision asks a group's leader for the load of each partition, and a later one records the split.
use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::{SPLIT_GROUPS_LIMIT, SPLIT_GROUPS_PER_BROKER, SPLIT_PARTITIONS};
use ottla_proto::metadata::{Group, Image, Split};
use ottla_proto::peer::{DataSize, PartitionSizes};

use super::model::{BYTES, Vector, weight};
use super::{Balancer, Kind, data_groups};
use crate::placement::groups_per_broker;

/// A group with a smaller share of the mean broker's load is not split for balance.
pub(super) const COARSE: f64 = 0.05;
/// A partition with more than this share of its group's load prevents an even split.
const DOMINANT: f64 = 0.6;
/// A split for size must be able to take the split size divided by this off the largest partition's group.
const REST_DIVISOR: u64 = 4;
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
        let (brokers, loads) = (self.open.len(), self.loads);
        for group in standard {
            let factor = group.members.len();
            let (groups, partitions) = by_factor[&factor];
            let wanted = brokers * groups_per_broker(factor);
            let share = (f64::from(partitions) / wanted as f64).ceil();
            let is_crowded = !self.model.is_loaded
                && brokers > factor
                && groups < wanted
                && group.partitions >= CROWDED_PARTITIONS
                && f64::from(group.partitions) > CROWDED * share;
            let is_large = brokers > factor && loads.of(group.id).bytes > limit;
            let is_wanted = match loads.splits.get(&group.id) {
                Some(Some(sizes)) => {
                    let helps = is_crowded
                        || is_large && beside_largest(sizes) >= limit / REST_DIVISOR
                        || self.model.is_loaded && self.divides_usefully(group, sizes);
                    self.indivisible.extend((!helps).then_some(group.id));
                    helps
                }
                Some(None) => true,
                None if is_crowded => !loads.is_incomplete,
                None => is_large && !loads.indivisible.contains(&group.id),
            };
            if is_wanted {
                self.want_split(group);
            }
        }
        self.record_splits();
    }

    /// Whether a child would be worth moving, or half of a child that no partition dominates.
    fn divides_usefully(&mut self, group: &Group, sizes: &PartitionSizes) -> bool {
        let (whole, mut parts) = (weight(group, self.loads), Vec::new());
        for child in self.divide(group.id, sizes) {
            let [bytes, rate, count] = child.shares;
            let part = [
                whole[0] * bytes,
                whole[1] * rate,
                whole[2] * rate,
                whole[3] * count,
            ];
            let is_divisible = (0..3).all(|r| child.largest[r] <= DOMINANT * child.shares[r]);
            parts.push(part);
            parts.extend(is_divisible.then(|| part.map(|load| load / 2.0)));
        }
        self.would_move(group, &parts)
    }

    /// For a cluster that no move improves: splits each broker's heaviest group of which a part is worth moving.
    pub(super) fn split_coarse(&mut self) {
        let mut heaviest: BTreeMap<NodeId, (f64, &Group)> = BTreeMap::new();
        for group in data_groups(self.image) {
            let whole = weight(group, self.loads);
            let share = self.model.relative(&whole).into_iter().fold(0.0, f64::max);
            let is_heavier = heaviest
                .get(&group.members[0])
                .is_none_or(|(most, _)| share > *most);
            let is_candidate = is_heavier && !self.loads.indivisible.contains(&group.id);
            if is_candidate && self.can_split(group) && self.is_coarse(group, &whole) {
                heaviest.insert(group.members[0], (share, group));
            }
        }
        for (_, group) in heaviest.into_values() {
            self.want_split(group);
        }
    }

    /// Whether a group with these members and this weight is heavy, and a half or a quarter of it is worth moving.
    pub(super) fn is_coarse(&mut self, group: &Group, whole: &Vector) -> bool {
        let parts = [2.0, 4.0].map(|parts| whole.map(|load| load / parts));
        self.model
            .relative(whole)
            .iter()
            .any(|share| *share > COARSE)
            && self.would_move(group, &parts)
    }

    /// Whether any of these parts of the group would get another leader or another member.
    fn would_move(&mut self, group: &Group, parts: &[Vector]) -> bool {
        let before = &*group.members;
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
        parts.iter().any(|part| {
            alternatives.iter().any(|after| {
                self.model.gain(part, before, after).is_some()
                    && self.disks.allows(part[BYTES] as u64, before, after)
            })
        })
    }

    /// A member that lags would need two snapshots afterwards, and one that is offline would delay the elections.
    fn can_split(&self, group: &Group) -> bool {
        group.partitions > 1 && self.is_at_rest(group)
    }

    /// Outside its busy hours, a group's recent traffic does not show which partitions cause its peak. All appends do.
    fn divide(&self, group: GroupId, sizes: &PartitionSizes) -> [Child; 2] {
        let is_quiet = 2.0 * self.loads.of(group).bytes_per_s < self.loads.peak(group).bytes_per_s;
        divide(self.image, group, sizes, |size| match is_quiet {
            true => size.appended_bytes,
            false => size.bytes_per_s,
        })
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
            let [
                _,
                Child {
                    partitions: second, ..
                },
            ] = self.divide(group.id, sizes);
            listed += second.len();
            self.records
                .push(Split::new(first, second).record(group.id));
            taken.extend(group.members.iter().copied());
            first.0 += 2;
        }
    }
}

/// The bytes of all partitions but the largest.
fn beside_largest(sizes: &PartitionSizes) -> u64 {
    let bytes = sizes.partitions.values().map(|size| size.bytes);
    bytes.clone().fold(0, u64::saturating_add) - bytes.max().unwrap_or(0)
}

#[derive(Default)]
struct Child {
    partitions: Vec<PartitionId>,
    /// Of the parent's bytes, traffic and partitions: in total, and the most in one partition.
    shares: [f64; 3],
    largest: [f64; 3],
}

/// Gives both children about the same shares.
fn divide(
    image: &Image,
    group: GroupId,
    sizes: &PartitionSizes,
    traffic: impl Fn(&DataSize) -> u64,
) -> [Child; 2] {
    let partitions = image.topics().flat_map(|topic| &topic.partitions);
    let weigh = |id: PartitionId| {
        let size = sizes.partitions.get(&id.0).copied().unwrap_or_default();
        (id, [size.bytes as f64, traffic(&size) as f64, 1.0])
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
    let mut children: [Child; 2] = Default::default();
    for (id, weight) in partitions {
        let [first, second] = &children;
        let is_second = overlap(&second.shares, &weight) < overlap(&first.shares, &weight)
            && second.partitions.len() < SPLIT_PARTITIONS;
        let child = &mut children[usize::from(is_second)];
        child.shares = std::array::from_fn(|r| child.shares[r] + weight[r]);
        child.largest = std::array::from_fn(|r| child.largest[r].max(weight[r]));
        child.partitions.push(id);
    }
    children
}
