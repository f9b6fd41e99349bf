//! Moves replicas off full disks, and evens out the shares of the disks that are in use.
use ottla_proto::ids::NodeId;
use ottla_proto::limits::{BALANCE_MOVES, FULL_DISK_MOVES};
use ottla_proto::metadata::Group;

use super::model::weight;
use super::{Balancer, replaced};
use crate::space::Fit;

/// Evening out disks may copy this many budgets, so that the later objectives cannot use up its part.
const BUDGETS: u64 = 2;

/// What one broker can give another.
enum Offer<'a> {
    Ready(&'a Group),
    /// A group may fit, but a broker is busy, a report is outstanding, or its move would not help.
    Waits,
    /// Not even this smallest group fits.
    TooLarge(&'a Group),
    Nothing,
}

impl<'a> Balancer<'a> {
    /// Waits for no measurement of traffic, no other move and no budget: partitions may be refusing writes.
    pub(super) fn relieve_full_disks(&mut self) {
        let needs_relief = |id: &NodeId| {
            let capacity = self.space.capacity(*id);
            capacity.is_some_and(|bytes| self.disks.needs_relief(*id, bytes))
        };
        let full = (self.image.brokers()).filter(|b| b.is_active() && b.disk_full);
        let full = full
            .map(|b| b.id)
            .filter(|id| !self.is_retired_or_gone(*id));
        let full: Vec<_> = full.filter(needs_relief).collect();
        if full.is_empty() {
            return;
        }
        let of_member = self.movable_by_member();
        for from in full {
            let groups = of_member.get(&from).map_or(&[][..], |groups| groups);
            let (mut waits, mut too_large) = (false, None);
            for to in self.by_share(self.open.iter().copied()) {
                // A disk above the mean would have to pass the replica on.
                if waits && self.share(to) > 0.0 {
                    break;
                }
                match self.offer(groups, from, to, true) {
                    Offer::Ready(group) => {
                        self.replace(group, from, to);
                        too_large = None;
                        break;
                    }
                    Offer::Waits => waits = true,
                    Offer::TooLarge(group) => too_large = too_large.or(Some((group, to))),
                    Offer::Nothing => {}
                }
            }
            if let Some((group, to)) = too_large.filter(|_| !waits) {
                self.block_for_space(group, to);
            }
        }
    }

    /// Moves replicas from disks above the mean share to disks below it, where one of the two has excess.
    pub(super) fn even_out_disks(&mut self) {
        if !self.balanced.iter().any(|id| self.disks.has_excess(*id)) {
            return;
        }
        let of_member = self.movable_by_member();
        let brokers = self.by_share(self.balanced.iter().copied());
        for &from in brokers.iter().rev() {
            let Some(groups) = of_member.get(&from).filter(|_| self.share(from) > 0.0) else {
                continue;
            };
            let is_urgent = self.disks.has_excess(from);
            for to in self.destinations(&brokers) {
                let is_lacking = self.disks.has_excess(to);
                if self.share(to) >= 0.0 || !(is_urgent || is_lacking) {
                    continue;
                }
                match self.offer(groups, from, to, false) {
                    Offer::Ready(group) => {
                        if self.spend(group, BUDGETS) {
                            self.replace(group, from, to);
                        }
                        break;
                    }
                    Offer::TooLarge(group) if is_lacking => self.block_for_space(group, to),
                    _ => {}
                }
            }
        }
    }

    /// Relative to the mean share. A disk without a known limit counts as average.
    fn share(&self, id: NodeId) -> f64 {
        self.disks.deviation(id).unwrap_or(0.0)
    }

    /// The emptiest disks first.
    fn by_share(&self, brokers: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let mut brokers: Vec<_> = brokers.collect();
        brokers.sort_by(|a, b| self.share(*a).total_cmp(&self.share(*b)));
        brokers
    }

    /// Of the groups whose move helps the disks, the one that is best for the later objectives.
    fn offer(
        &mut self,
        groups: &[&'a Group],
        from: NodeId,
        to: NodeId,
        is_full: bool,
    ) -> Offer<'a> {
        let limit = if is_full {
            FULL_DISK_MOVES
        } else {
            BALANCE_MOVES
        };
        let (mut best, mut waits, mut smallest) = (None, false, None);
        for &group in groups {
            let (before, bytes) = (&*group.members, self.space.bytes(group).unwrap_or(0));
            if bytes == 0
                || self.changed.contains(&group.id)
                || !self.racks.preserves(before, from, to)
            {
                continue;
            }
            let after = replaced(before, from, to);
            match self.space.fit(group, to) {
                Fit::No if smallest.is_none_or(|(least, _)| bytes < least) => {
                    smallest = Some((bytes, group))
                }
                Fit::No => {}
                Fit::Yes
                    if self.has_turn(group, to, limit)
                        && !self.is_batch_full()
                        && (is_full || self.disks.improves(bytes, before, &after)) =>
                {
                    let rank = self.model.rank(&weight(group, self.loads), before, &after);
                    if best.is_none_or(|(most, _)| rank > most) {
                        best = Some((rank, group));
                    }
                }
                _ => waits = true,
            }
        }
        match (best, smallest) {
            (Some((_, group)), _) => Offer::Ready(group),
            _ if waits => Offer::Waits,
            (None, Some((_, group))) => Offer::TooLarge(group),
            (None, None) => Offer::Nothing,
        }
    }
}
