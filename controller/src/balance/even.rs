//! Evens out how many standard groups each broker is a member of, and then how many it is the preferred leader of.
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use ottla_proto::ids::NodeId;
use ottla_proto::limits::BALANCE_MOVES;
use ottla_proto::metadata::Group;

use super::model::{BYTES, weight};
use super::{Balancer, GroupsOf, Kind, replaced};
use crate::space::Fit;

impl<'a> Balancer<'a> {
    pub(super) fn even_out(&mut self) {
        let (of_member, mut of_leader) = (self.movable_by_member(), GroupsOf::new());
        for group in self.movable() {
            of_leader.entry(group.members[0]).or_default().push(group);
        }
        self.even_out_members(&of_member, &of_leader);
        if self.busy.is_empty() && !self.has_urgent_work {
            self.even_out_leaders(&of_leader);
        }
    }

    fn memberships(&self, id: NodeId) -> usize {
        self.load(Kind::Standard, id)
    }

    /// Moves replicas from the fullest brokers to those that have at least two fewer. A busy broker is waited for: passing
    /// it over would make moves that later ones undo.
    fn even_out_members(&mut self, of_member: &GroupsOf<'a>, of_leader: &GroupsOf<'a>) {
        let led = |id: NodeId| of_leader.get(&id).map_or(0, Vec::len);
        let mut givers: Vec<_> = self.balanced.iter().copied().collect();
        givers.sort_by_key(|id| Reverse((self.memberships(*id), *id)));
        let (mut takers, mut fullest) = (self.takers(), 0);
        for from in givers {
            let most = self.memberships(from);
            if most < fullest || self.is_batch_full() {
                return;
            }
            let groups = of_member.get(&from).map_or(&[][..], |groups| groups);
            let emptier = |to: &&NodeId| self.memberships(**to) + 2 <= most;
            let offers = takers.iter().take_while(emptier).filter_map(|to| {
                let group = self.to_give(groups, from, *to, led(*to) < led(from))?;
                Some((group, *to))
            });
            let mut offers = offers.peekable();
            let Some(first) = offers.peek().copied() else {
                continue;
            };
            let found = offers.find(|(group, to)| self.space.fit(group, *to) != Fit::No);
            let Some((group, to)) = found else {
                self.block_for_space(first.0, first.1);
                continue;
            };
            let fits = self.space.fit(group, to) == Fit::Yes;
            if fits && self.has_turn(group, to, BALANCE_MOVES) && self.spend(group, 1) {
                self.replace(group, from, to);
                takers = self.takers();
            }
            self.has_urgent_work |= self.space.fit(group, to) == Fit::Unknown;
            fullest = fullest.max(self.memberships(from));
        }
    }

    /// The emptiest brokers of each rack, emptiest first.
    fn takers(&self) -> Vec<NodeId> {
        let mut takers: Vec<_> = self.open.iter().copied().collect();
        takers.sort_by_cached_key(|id| (self.memberships(*id), self.busy(*id)));
        self.racks.sample(takers)
    }

    /// One of `from`'s groups that `to` can take over without making its spread over racks worse. Preferably one that
    /// brings their stored bytes closer together, and then one that it is to lead, if it is to lead more.
    fn to_give(
        &self,
        groups: &[&'a Group],
        from: NodeId,
        to: NodeId,
        wants_to_lead: bool,
    ) -> Option<&'a Group> {
        let fits = |group: &&Group| {
            !self.changed.contains(&group.id)
                && self.racks.preserves(&group.members, from, to)
                && self.spares_disks(group, &replaced(&group.members, from, to))
        };
        let gap = self.model.deviation(from)[BYTES] - self.model.deviation(to)[BYTES];
        let order = |group: &&Group| {
            let bytes = self.model.relative(&weight(group, self.loads))[BYTES];
            // Less if the move narrows the gap by a margin, and equal for a group without records.
            let widens_gap = (bytes * (1.5 * bytes - gap)).partial_cmp(&0.0);
            let waits = !self.has_turn(group, to, BALANCE_MOVES);
            let is_too_large = self.space.fit(group, to) == Fit::No;
            (
                is_too_large,
                widens_gap,
                waits,
                (group.members[0] == from) != wants_to_lead,
                group.id,
            )
        };
        groups.iter().copied().filter(fits).min_by_key(order)
    }

    /// Has a broker lead one group less, and one that leads two less than it one more. Where they share none, others that
    /// lead as many as before pass it on.
    fn even_out_leaders(&mut self, of_leader: &GroupsOf<'a>) {
        let led = |id: &NodeId| of_leader.get(id).map_or(&[][..], |groups| groups);
        let count = |id: &NodeId| (led(id).len(), *id);
        let mut by_count: Vec<_> = self.open.iter().map(count).collect();
        by_count.sort_unstable();
        let fewest = by_count.first().map_or(0, |(count, _)| *count);
        let many = by_count.into_iter().rev();
        for (most, from) in many.take_while(|(count, _)| fewest + 2 <= *count) {
            let mut reached = BTreeMap::from([(from, None)]);
            let mut next = VecDeque::from([from]);
            while let Some(leader) = next.pop_front() {
                if led(&leader).len() + 2 <= most {
                    return self.pass_on(&reached, leader);
                }
                for group in led(&leader) {
                    for id in group.members.iter().filter(|id| self.open.contains(id)) {
                        reached.entry(*id).or_insert_with(|| {
                            next.push_back(*id);
                            Some(*group)
                        });
                    }
                }
            }
        }
    }

    /// Each broker on the way to `to` hands on the group by which the next one was reached.
    fn pass_on(&mut self, reached: &BTreeMap<NodeId, Option<&Group>>, mut to: NodeId) {
        while let Some(group) = reached[&to] {
            let mut members = group.members.to_vec();
            let place = members.iter().position(|id| *id == to);
            members.swap(0, place.expect("it was reached as a member"));
            self.record(group, &members);
            to = group.members[0];
        }
    }
}
