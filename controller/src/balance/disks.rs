//! The share of each disk that is in use, which is the balancer's first objective (decision 56).
//!
//! A disk has *excess* if its share is further from the mean share than its tolerance. `by_space.rs` lowers the excess,
//! and no other balancing may raise it.
use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::ids::NodeId;
use ottla_proto::metadata::Image;

use super::model::{Peers, excess};
use super::{can_move, data_groups};
use crate::space::Ledger;

/// The tolerance is this part of the capacity, and at least so many bytes, so that small differences move nothing.
const TOLERANCE: f64 = 0.05;
const TOLERANCE_BYTES: f64 = (1u64 << 30) as f64;
/// But it is at most this part of the space that is free at the mean share.
const TOLERANCE_OF_ROOM: f64 = 0.25;
/// The later objectives use only this part of the tolerance, so that sizes that fluctuate move nothing back and forth.
const USABLE: f64 = 0.8;
/// They aim at sizes within this part of it.
const AIMED: f64 = 0.5;
/// A full disk is relieved until no more than this share is in use, even if the mean is higher.
const RELIEVED: f64 = 0.9;

struct Disk {
    capacity: f64,
    /// What it would store at the mean share.
    even: f64,
    tolerance: f64,
    /// See [`Disks::portion`].
    portion: f64,
}

impl Disk {
    fn nearest_aim(&self, bytes: f64) -> f64 {
        let margin = AIMED * self.tolerance;
        bytes.clamp(self.even - margin, self.even + margin)
    }
}

pub(super) struct Disks {
    /// Once all moves are complete.
    stored: BTreeMap<NodeId, f64>,
    /// Those that are balanced and have a known capacity. None while a report is outstanding.
    disks: BTreeMap<NodeId, Disk>,
    is_complete: bool,
}

impl Disks {
    pub fn new(image: &Image, space: &Ledger, peers: &Peers, brokers: &BTreeSet<NodeId>) -> Disks {
        let mut disks = Disks {
            stored: BTreeMap::new(),
            disks: BTreeMap::new(),
            is_complete: !brokers.iter().any(|id| space.is_awaited(*id)),
        };
        for group in data_groups(image).filter(|group| group.partitions > 0) {
            match space.bytes(group) {
                Some(bytes) => disks.change(bytes, &[], &group.members),
                None => disks.is_complete &= !can_move(image, group),
            }
        }
        if disks.is_complete {
            peers.sets().for_each(|ids| disks.compare(ids, space));
        }
        disks
    }

    fn compare(&mut self, ids: &[NodeId], space: &Ledger) {
        let capacity = |id: &NodeId| Some((*id, space.capacity(*id)?.max(1) as f64));
        let capacities: Vec<_> = ids.iter().filter_map(capacity).collect();
        let total: f64 = capacities.iter().map(|(id, _)| self.stored(*id)).sum();
        let share = total / capacities.iter().map(|(_, bytes)| bytes).sum::<f64>();
        let disk = |(id, capacity): (NodeId, f64)| {
            let most = TOLERANCE_OF_ROOM * (1.0 - share).max(0.0) * capacity;
            let disk = Disk {
                capacity,
                even: share * capacity,
                tolerance: (TOLERANCE * capacity).max(TOLERANCE_BYTES).min(most),
                portion: 1.0,
            };
            (id, disk)
        };
        let mut disks: Vec<_> = capacities.into_iter().map(disk).collect();
        if total > 0.0 {
            // Finds the size that all store, except those whose aim is below or above it.
            let (mut low, mut high) = (0.0, total);
            for _ in 0..40 {
                let size = (low + high) / 2.0;
                match disks.iter().map(|(_, d)| d.nearest_aim(size)).sum::<f64>() < total {
                    true => low = size,
                    false => high = size,
                }
            }
            let mean = total / disks.len() as f64;
            for (_, disk) in &mut disks {
                disk.portion = disk.nearest_aim(high) / mean;
            }
        }
        self.disks.extend(disks);
    }

    fn stored(&self, id: NodeId) -> f64 {
        self.stored.get(&id).copied().unwrap_or(0.0)
    }

    /// Whether the sizes of all groups and disks are known.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// What a broker should hold, relative to the mean of its peers: the same, as far as the shares in use allow.
    pub fn portion(&self, id: NodeId) -> f64 {
        self.disks.get(&id).map_or(1.0, |disk| disk.portion)
    }

    /// The share in use less the mean share. `None` if either is unknown.
    pub fn deviation(&self, id: NodeId) -> Option<f64> {
        let disk = self.disks.get(&id)?;
        Some((self.stored(id) - disk.even) / disk.capacity)
    }

    pub fn has_excess(&self, id: NodeId) -> bool {
        self.excess(id, 0.0, 1.0) > 0.0
    }

    /// Whether a full disk is to lose more replicas than are leaving it already.
    pub fn needs_relief(&self, id: NodeId, capacity: u64) -> bool {
        let disk = self.disks.get(&id);
        let most = disk.map_or(f64::MAX, |disk| disk.even + disk.tolerance);
        self.stored(id) > most.min(RELIEVED * capacity as f64)
    }

    pub fn change(&mut self, bytes: u64, before: &[NodeId], after: &[NodeId]) {
        for (id, added) in differences(bytes, before, after) {
            *self.stored.entry(id).or_default() += added;
        }
    }

    pub fn improves(&self, bytes: u64, before: &[NodeId], after: &[NodeId]) -> bool {
        self.added_excess(bytes, before, after, 1.0) < 0.0
    }

    /// Whether a later objective may make this change.
    pub fn allows(&self, bytes: u64, before: &[NodeId], after: &[NodeId]) -> bool {
        let mut parts = [USABLE, 1.0].into_iter();
        parts.all(|part| self.added_excess(bytes, before, after, part) <= 0.0)
    }

    fn added_excess(&self, bytes: u64, before: &[NodeId], after: &[NodeId], part: f64) -> f64 {
        let added = |(id, added)| self.excess(id, added, part) - self.excess(id, 0.0, part);
        differences(bytes, before, after).map(added).sum()
    }

    /// With `added` more bytes, beyond a `part` of the tolerance. Its sum over all disks is least if their shares are equal.
    fn excess(&self, id: NodeId, added: f64, part: f64) -> f64 {
        self.disks.get(&id).map_or(0.0, |disk| {
            let deviation = self.stored(id) + added - disk.even;
            excess(deviation.abs(), part * disk.tolerance) / disk.capacity
        })
    }
}

/// The bytes that each broker gains or loses.
fn differences(
    bytes: u64,
    before: &[NodeId],
    after: &[NodeId],
) -> impl Iterator<Item = (NodeId, f64)> {
    let leaving = before.iter().filter(move |id| !after.contains(id));
    let coming = after.iter().filter(move |id| !before.contains(id));
    let losses = leaving.map(move |id| (*id, -(bytes as f64)));
    losses.chain(coming.map(move |id| (*id, bytes as f64)))
}
