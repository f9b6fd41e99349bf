//! The load on each broker, and how much a change of a group's members would improve it (decision 56).
//!
//! A change must lower the *imbalance*, or lower the *rebuild excess* without raising the imbalance. Balancing therefore
//! converges for any fixed load. The loads are recent peaks, so one that repeats is fixed after its first round.
use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::ids::NodeId;
use ottla_proto::limits::FIRST_COPY_BYTES_PER_S;
use ottla_proto::metadata::{Group, Image};

use super::data_groups;
use super::disks::Disks;
use crate::load::Loads;
use crate::racks::{Rack, Racks};

/// Stored bytes and bytes per second of all replicas, then bytes per second and partitions of the preferred leader.
pub(super) type Vector = [f64; 4];
pub(super) const BYTES: usize = 0;
pub(super) const TRAFFIC: usize = 1;
/// The resources before this index are taken by every member.
const FIRST_OF_LEADER: usize = 2;

const MIB: f64 = (1 << 20) as f64;
/// Loads are measured relative to the mean broker, or to this if it is more, so that small differences move nothing.
const FLOOR: Vector = [1024.0 * MIB, MIB, MIB, 10.0];
/// A relative deviation up to this is no imbalance.
const BAND: f64 = 0.075;
/// Groups are split for balance only to close a gap of this much between two brokers.
const GAP: f64 = 0.2;
/// What a change must gain per unit of relative load that it shifts, and in any case.
const COST: f64 = 0.05;
const MIN_GAIN: f64 = 1e-5;
/// What one broker should have to send at most to rebuild another: 20 minutes of copying.
const REBUILD_BYTES: f64 = 1200.0 * FIRST_COPY_BYTES_PER_S as f64;
const REBUILD_WEIGHT: f64 = 20.0;

/// The sets of brokers among which replicas are evened out: all of them, and then each rack if every group needs all racks.
pub(super) struct Peers(BTreeMap<Option<Rack>, Vec<NodeId>>);

impl Peers {
    pub fn new(image: &Image, racks: &Racks, brokers: &BTreeSet<NodeId>) -> Peers {
        let mut sets: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for id in brokers {
            sets.entry(racks.of(*id)).or_default().push(*id);
        }
        let most_members = data_groups(image).map(|group| group.members.len()).max();
        if sets.len() > most_members.unwrap_or(0) {
            sets.clear();
        }
        sets.insert(None, brokers.iter().copied().collect());
        Peers(sets)
    }

    /// A broker's peers are those of the last set that contains it.
    pub fn sets(&self) -> impl Iterator<Item = &[NodeId]> {
        self.0.values().map(Vec::as_slice)
    }
}

pub(super) struct Model {
    brokers: Vec<NodeId>,
    pub loads: Vec<Vector>,
    targets: Vec<Vector>,
    scale: Vector,
    /// By source, then by lost broker: the bytes that the source would send.
    rebuilds: Vec<f64>,
    /// Whether the mean broker's bytes or traffic exceed the floor.
    pub is_loaded: bool,
}

/// What a group takes of each resource.
pub(super) fn weight(group: &Group, loads: &Loads) -> Vector {
    let load = loads.peak(group.id);
    let (bytes, rate) = (load.bytes as f64, load.bytes_per_s);
    [bytes, rate, rate, group.partitions.into()]
}

impl Model {
    pub fn new(image: &Image, loads: &Loads, racks: &Racks, peers: &Peers, disks: &Disks) -> Model {
        let brokers: Vec<_> = image.brokers().map(|broker| broker.id).collect();
        let count = brokers.len();
        let mut model = Model {
            brokers,
            loads: vec![Vector::default(); count],
            targets: Vec::new(),
            scale: FLOOR,
            rebuilds: vec![0.0; count * count],
            is_loaded: false,
        };
        for group in data_groups(image) {
            model.add(&group.members, &weight(group, loads), 1.0);
        }
        let means = (peers.0.iter()).map(|(rack, ids)| (*rack, model.mean(ids.iter().copied())));
        let means: BTreeMap<_, _> = means.collect();
        let mean = means[&None];
        model.scale = std::array::from_fn(|r| mean[r].max(FLOOR[r]));
        let hysteresis = if loads.was_loaded { 0.5 } else { 1.0 };
        model.is_loaded = (0..FIRST_OF_LEADER).any(|r| mean[r] >= hysteresis * FLOOR[r]);
        // Leaders can always change racks, and take no disk space.
        let target = |id: &NodeId| {
            let own = means.get(&racks.of(*id)).unwrap_or(&mean);
            std::array::from_fn(|r| match r < FIRST_OF_LEADER {
                true => own[r] * disks.portion(*id),
                false => mean[r],
            })
        };
        model.targets = model.brokers.iter().map(target).collect();
        model
    }

    fn mean(&self, brokers: impl Iterator<Item = NodeId>) -> Vector {
        let loads: Vec<_> = brokers
            .filter_map(|id| Some(self.loads[self.index(id)?]))
            .collect();
        let count = loads.len().max(1) as f64;
        std::array::from_fn(|r| loads.iter().map(|load| load[r]).sum::<f64>() / count)
    }

    /// `None` for a broker that is not registered.
    fn index(&self, id: NodeId) -> Option<usize> {
        self.brokers.binary_search(&id).ok()
    }

    /// Relative to the mean broker.
    pub fn deviation(&self, id: NodeId) -> Vector {
        self.index(id).map_or_else(Vector::default, |at| {
            std::array::from_fn(|r| (self.loads[at][r] - self.targets[at][r]) / self.scale[r])
        })
    }

    pub fn relative(&self, weight: &Vector) -> Vector {
        std::array::from_fn(|r| weight[r] / self.scale[r])
    }

    pub fn change(&mut self, weight: &Vector, before: &[NodeId], after: &[NodeId]) -> Change {
        let mut change = self.add(before, weight, -1.0);
        let added = self.add(after, weight, 1.0);
        change.imbalance += added.imbalance;
        change.variance += added.variance;
        change.rebuild += added.rebuild;
        change
    }

    fn trial(&mut self, weight: &Vector, before: &[NodeId], after: &[NodeId]) -> Change {
        let change = self.change(weight, before, after);
        self.change(weight, after, before);
        change
    }

    /// Higher is better.
    pub fn rank(&mut self, weight: &Vector, before: &[NodeId], after: &[NodeId]) -> f64 {
        self.trial(weight, before, after).rank()
    }

    /// The rank of a change, or `None` if it is not worth making.
    pub fn gain(&mut self, weight: &Vector, before: &[NodeId], after: &[NodeId]) -> Option<f64> {
        let change = self.trial(weight, before, after);
        let copies = after.iter().any(|id| !before.contains(id));
        let is_shifted = |r: &usize| match *r < FIRST_OF_LEADER {
            true => copies,
            false => before[0] != after[0],
        };
        let relative = self.relative(weight);
        let shifted = (0..relative.len()).filter(is_shifted).map(|r| relative[r]);
        let cost = MIN_GAIN + COST * shifted.fold(0.0, f64::max);
        let keeps_balance = change.imbalance <= MIN_GAIN * MIN_GAIN;
        let is_worthwhile = -change.imbalance > cost || keeps_balance && -change.rebuild > cost;
        is_worthwhile.then(|| change.rank())
    }

    /// A quick test of whether moving anything from one broker to the other can lower the imbalance.
    pub fn is_uneven(&self, from: NodeId, to: NodeId) -> bool {
        let mut both = self.deviation(from).into_iter().zip(self.deviation(to));
        both.any(|(from, to)| from > to && (from > BAND || to < -BAND))
    }

    pub fn has_gap(&self, from: NodeId, to: NodeId) -> bool {
        let mut both = self.deviation(from).into_iter().zip(self.deviation(to));
        both.any(|(from, to)| from - to > GAP)
    }

    /// A quick test of whether the group adds to a rebuild excess between `id` and another member.
    pub fn slows_rebuild(&self, members: &[NodeId], id: NodeId) -> bool {
        let (count, own) = (self.brokers.len(), self.index(id));
        let mut others = members
            .iter()
            .filter_map(|other| self.index(*other).zip(own));
        others.any(|(a, b)| {
            self.rebuilds[a * count + b].max(self.rebuilds[b * count + a]) > REBUILD_BYTES
        })
    }

    /// Adds a group's load, or with `sign` -1 removes it.
    fn add(&mut self, members: &[NodeId], weight: &Vector, sign: f64) -> Change {
        let (mut change, leader) = (Change::default(), self.index(members[0]));
        for id in members {
            let Some(at) = self.index(*id) else { continue };
            let resources = if Some(at) == leader {
                weight.len()
            } else {
                FIRST_OF_LEADER
            };
            for (r, weight) in weight.iter().enumerate().take(resources) {
                let target = self.targets.get(at).map_or(0.0, |target| target[r]);
                let before = (self.loads[at][r] - target) / self.scale[r];
                let after = before + sign * weight / self.scale[r];
                self.loads[at][r] += sign * weight;
                change.imbalance += excess(after.abs(), BAND) - excess(before.abs(), BAND);
                change.variance += after * after - before * before;
            }
            // The leader sends the data. If it is the one that is lost, any follower may succeed it.
            if let Some(leader) = leader.filter(|leader| *leader != at) {
                let (bytes, followers) = (sign * weight[BYTES], (members.len() - 1) as f64);
                change.rebuild += self.add_rebuild(leader, at, bytes);
                change.rebuild += self.add_rebuild(at, leader, bytes / followers);
            }
        }
        change
    }

    fn add_rebuild(&mut self, source: usize, lost: usize, bytes: f64) -> f64 {
        let total = &mut self.rebuilds[source * self.brokers.len() + lost];
        let before = excess(*total, REBUILD_BYTES);
        *total += bytes;
        REBUILD_WEIGHT * (excess(*total, REBUILD_BYTES) - before) / self.scale[BYTES].powi(2)
    }
}

/// How a change alters the sums of squares that the balancer lowers.
#[derive(Default)]
pub(super) struct Change {
    /// Of the deviations beyond the band.
    imbalance: f64,
    /// Of all deviations.
    variance: f64,
    /// Of what sources would send beyond [`REBUILD_BYTES`].
    rebuild: f64,
}

impl Change {
    /// Whether it raises the sums by less than any move must gain.
    pub fn is_harmless(&self) -> bool {
        self.imbalance.max(self.rebuild) <= MIN_GAIN
    }

    fn rank(&self) -> f64 {
        -self.imbalance - self.rebuild - self.variance
    }
}

pub(super) fn excess(value: f64, limit: f64) -> f64 {
    (value - limit).max(0.0).powi(2)
}
