//! Evens out bytes, traffic and leaders in a cluster whose load matters more than its number of groups.
use std::collections::BTreeMap;

use ottla_proto::ids::NodeId;
use ottla_proto::limits::BALANCE_MOVES;
use ottla_proto::metadata::Group;

use super::Balancer;
use super::model::weight;
use crate::space::Fit;

/// The least loaded idle brokers of each rack that are tried as destinations.
const DESTINATIONS_PER_RACK: usize = 32;

impl<'a> Balancer<'a> {
    pub(super) fn even_out_load(&mut self) {
        // Leadership first, because it copies nothing.
        for group in self.movable() {
            self.choose_leader(group);
        }
        let of_member = self.movable_by_member();
        let sum = |id: &NodeId| self.model.deviation(*id).iter().sum::<f64>();
        let mut brokers: Vec<_> = self.balanced.iter().copied().collect();
        brokers.sort_by(|a, b| sum(a).total_cmp(&sum(b)));
        for from in brokers.iter().rev() {
            if let Some(groups) = of_member.get(from).filter(|_| !self.is_batch_full()) {
                self.move_best(*from, groups, &self.destinations(&brokers));
            }
        }
    }

    fn choose_leader(&mut self, group: &Group) {
        let (before, weight) = (&*group.members, weight(group, self.loads));
        if !self.can_lead(group, before[0]) || self.is_batch_full() {
            return;
        }
        let places = (1..before.len()).filter(|place| self.can_lead(group, before[*place]));
        let places: Vec<_> = places.collect();
        let orders = places.into_iter().filter_map(|place| {
            let mut after = before.to_vec();
            after.swap(0, place);
            Some((self.model.gain(&weight, before, &after)?, after))
        });
        if let Some((_, members)) = orders.max_by(|a, b| a.0.total_cmp(&b.0)) {
            self.record(group, &members);
        }
    }

    pub(super) fn destinations(&self, by_load: &[NodeId]) -> Vec<NodeId> {
        let mut taken = BTreeMap::new();
        let open = by_load.iter().filter(|id| self.open.contains(id));
        let idle = open.filter(|id| self.busy(**id) < BALANCE_MOVES);
        let sample = idle.filter(|id| {
            let taken: &mut usize = taken.entry(self.racks.of(**id)).or_default();
            *taken += 1;
            *taken <= DESTINATIONS_PER_RACK
        });
        sample.copied().collect()
    }

    /// Starts the most useful move of one of `from`'s replicas.
    fn move_best(&mut self, from: NodeId, groups: &[&'a Group], destinations: &[NodeId]) {
        let mut uneven = destinations.to_vec();
        uneven.retain(|to| self.model.is_uneven(from, *to));
        let (mut best, mut too_large, mut after) = (None, None, Vec::new());
        for &group in groups {
            let is_busy = group
                .leader
                .is_some_and(|id| self.busy(id) >= BALANCE_MOVES);
            if is_busy || self.changed.contains(&group.id) {
                continue;
            }
            let (before, weight) = (&*group.members, weight(group, self.loads));
            let candidates = match self.model.slows_rebuild(before, from) {
                true => destinations,
                false => &uneven,
            };
            for &to in candidates {
                if !self.racks.preserves(before, from, to) {
                    continue;
                }
                after.clear();
                after.extend(before.iter().map(|id| if *id == from { to } else { *id }));
                let gain = self.model.gain(&weight, before, &after);
                if gain > best.map(|(gain, _, _)| gain) && self.spares_disks(group, &after) {
                    match self.space.fit(group, to) {
                        Fit::Yes => best = gain.map(|gain| (gain, group, to)),
                        Fit::No => too_large = Some((group, to)),
                        Fit::Unknown => self.has_urgent_work = true,
                    }
                }
            }
        }
        match (best, too_large) {
            (Some((_, group, to)), _) if self.spend(group, 1) => self.replace(group, from, to),
            (None, Some((group, to))) if !uneven.is_empty() => self.block_for_space(group, to),
            _ => {}
        }
    }
}
