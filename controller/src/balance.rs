//! Moves that the controller makes by itself, in order of urgency:
//!
//! 1. Replicas leave brokers that are drained, unregistered or offline for long (`balance/repair.rs`).
//! 2. Groups that violate rack placement are spread out (the same file).
//! 3. Replicas leave full disks, and the shares of the disks that are in use are evened out (`balance/by_space.rs`).
//! 4. Groups that are too large or too coarse are split (`balance/split.rs`).
//! 5. Load is evened out (`balance/by_load.rs`), or without much load the numbers of groups (`balance/even.rs`).
//! 6. Small groups are merged (`balance/merge.rs`).
//!
//! A move starts only if it fits (`space.rs`), and `balance/revert.rs` undoes those that have become harmful or needless.
//!
//! Groups move as a whole, like in a manual reassignment. A new member takes its predecessor's position in the member
//! list, and with it the preferred leadership. Manually placed groups move only for the first reason.
use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::ids::{GroupId, METADATA_GROUP, NodeId};
use ottla_proto::limits::GROUP_CHANGES_PER_DECISION;
use ottla_proto::metadata::{Group, Image, MetadataRecord};

use crate::empty_groups::{CopyTargets, merging_groups};
use crate::load::{Budget, Loads};
use crate::racks::Racks;
use crate::space::{Ledger, Reverted};
use crate::{Decision, reassignments};

mod by_load;
mod by_space;
mod disks;
mod even;
mod merge;
mod model;
mod preview;
mod repair;
mod revert;
mod sources;
mod split;

use disks::Disks;
pub(crate) use merge::Merge;
use model::{Model, Peers, weight};
pub(crate) use preview::preview;
pub use repair::{Blocked, Cause, Obstacle};

/// One replica's place, given to another broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replacement {
    pub group: GroupId,
    pub from: NodeId,
    pub to: NodeId,
}

/// What a broker's dynamic configs say, or the cluster's. `None`: what the broker was started with counts.
fn dynamic<'a>(image: &'a Image, id: NodeId, key: &str) -> Option<&'a str> {
    let configs = [image.broker_configs(Some(id)), image.broker_configs(None)];
    let found = configs.into_iter().find_map(|configs| configs.get(key));
    found.map(String::as_str)
}

/// Whether the broker is to be emptied.
pub fn is_drained(image: &Image, id: NodeId) -> bool {
    match dynamic(image, id, "ottla.broker.drain") {
        Some(drain) => drain == "true",
        None => image.broker(id).is_some_and(|broker| broker.drained),
    }
}

/// Whether the broker is to get no new replicas.
pub fn is_cordoned(image: &Image, id: NodeId) -> bool {
    let is_cordoned = match dynamic(image, id, "cordoned.log.dirs") {
        Some(cordoned) => cordoned == "*",
        None => image.broker(id).is_some_and(|broker| broker.cordoned),
    };
    is_cordoned || is_drained(image, id)
}

/// Whether a broker has a replica on its way to it and no disk space for that: nobody knows when this move will end.
fn waits_for_room(image: &Image, group: &Group, id: NodeId) -> bool {
    let is_full = image.broker(id).is_some_and(|broker| broker.disk_full);
    is_full && group.adding().any(|new| new == id) && !group.in_sync.contains(&id)
}

/// `gone`: brokers that have been offline for `ottla.broker.replace.after.ms`. `even_out`: whether replicas move for
/// nothing but balance.
pub fn decide(
    image: &Image,
    gone: &BTreeSet<NodeId>,
    even_out: bool,
) -> Decision<Vec<Replacement>> {
    plan(
        image,
        gone,
        &BTreeSet::new(),
        Ledger::default(),
        &Loads::default(),
        even_out,
    )
    .decision
}

pub(crate) struct Plan {
    pub decision: Decision<Vec<Replacement>>,
    /// The moves that cannot be made without an operator.
    pub blocked: Blocked,
    pub reverted: Vec<Reverted>,
    pub space: Ledger,
    /// The groups to split, of which this decision may record some.
    pub splits: BTreeSet<GroupId>,
    /// Those that are not split after all.
    pub indivisible: Vec<GroupId>,
    pub merges: Vec<Merge>,
    pub is_loaded: bool,
    /// The bytes that this decision takes from the budget.
    pub spent: u64,
    /// The budget, if a step waits for it.
    pub exhausted: Option<Budget>,
}

/// As [`decide`], within the free `space`. The brokers in `was_full` only replace members that must leave.
pub(crate) fn plan(
    image: &Image,
    gone: &BTreeSet<NodeId>,
    was_full: &BTreeSet<NodeId>,
    space: Ledger,
    loads: &Loads,
    even_out: bool,
) -> Plan {
    let mut balancer = Balancer::new(image, gone, space, loads);
    balancer.restart_filling_copy();
    balancer.repair(was_full, even_out);
    if even_out {
        balancer.balance();
    }
    let decision = Decision {
        records: balancer.records,
        reply: balancer.moves,
    };
    Plan {
        decision,
        blocked: balancer.blocked,
        reverted: balancer.reverted,
        space: balancer.space,
        splits: balancer.splits,
        indivisible: balancer.indivisible,
        merges: balancer.merges,
        is_loaded: balancer.model.is_loaded,
        spent: balancer.spent,
        exhausted: balancer.exhausted,
    }
}

#[cfg(test)]
fn blocked(image: &Image, gone: &BTreeSet<NodeId>) -> Blocked {
    plan(
        image,
        gone,
        &BTreeSet::new(),
        Ledger::default(),
        &Loads::default(),
        false,
    )
    .blocked
}

fn data_groups(image: &Image) -> impl Iterator<Item = &Group> {
    image.groups().filter(|group| group.id != METADATA_GROUP)
}

fn replaced(members: &[NodeId], from: NodeId, to: NodeId) -> Vec<NodeId> {
    let replace = |id: &NodeId| if *id == from { to } else { *id };
    members.iter().map(replace).collect()
}

fn has_majority(image: &Image, group: &Group) -> bool {
    let voters = group.home();
    let live = voters.iter().filter(|id| image.live_broker(**id).is_some());
    live.count() * 2 > voters.len()
}

/// Whether the group has a leader to change its members, and a majority to commit the change.
pub(crate) fn can_move(image: &Image, group: &Group) -> bool {
    let leader = group.leader.and_then(|id| image.live_broker(id));
    leader.is_some() && group.leader_epoch > 0 && has_majority(image, group)
}

/// Memberships are counted per kind, so that many small manual groups or empty ones do not displace standard groups.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Standard,
    Manual,
    Empty,
}

type GroupsOf<'a> = BTreeMap<NodeId, Vec<&'a Group>>;

struct Balancer<'a> {
    image: &'a Image,
    gone: &'a BTreeSet<NodeId>,
    racks: Racks,
    copy_targets: CopyTargets,
    merging: BTreeSet<GroupId>,
    drained: BTreeSet<NodeId>,
    /// Brokers that are compared with each other, and give up replicas for balance.
    balanced: BTreeSet<NodeId>,
    /// Those of them that take replicas.
    open: BTreeSet<NodeId>,
    /// Memberships once all moves are complete.
    load: BTreeMap<(Kind, NodeId), usize>,
    /// Automatic moves for which a broker sends or receives data.
    busy: BTreeMap<NodeId, usize>,
    /// A repair begins or waits for its turn, a manual reassignment is in progress, a move waits for a report, or a merge
    /// is changing the counts that are to be evened out.
    has_urgent_work: bool,
    /// Groups that have a record in this decision, or wait for a split.
    changed: BTreeSet<GroupId>,
    records: Vec<MetadataRecord>,
    moves: Vec<Replacement>,
    blocked: Blocked,
    space: Ledger,
    reverted: Vec<Reverted>,
    loads: &'a Loads,
    /// The load once all moves are complete.
    model: Model,
    disks: Disks,
    splits: BTreeSet<GroupId>,
    indivisible: Vec<GroupId>,
    merges: Vec<Merge>,
    spent: u64,
    exhausted: Option<Budget>,
}

impl<'a> Balancer<'a> {
    fn new(image: &'a Image, gone: &'a BTreeSet<NodeId>, space: Ledger, loads: &'a Loads) -> Self {
        let ids = image.brokers().map(|broker| broker.id);
        let active = image.brokers().filter(|b| b.is_active());
        let usable = active.filter(|b| !gone.contains(&b.id) && !is_cordoned(image, b.id));
        let usable: Vec<_> = usable.collect();
        let balanced = usable.iter().map(|b| b.id).collect();
        let open = usable
            .iter()
            .filter(|b| !b.disk_full)
            .map(|b| b.id)
            .collect();
        let racks = Racks::new(image);
        let peers = Peers::new(image, &racks, &balanced);
        let disks = Disks::new(image, &space, &peers, &balanced);
        let mut balancer = Balancer {
            image,
            gone,
            loads,
            model: Model::new(image, loads, &racks, &peers, &disks),
            disks,
            splits: BTreeSet::new(),
            indivisible: Vec::new(),
            merges: Vec::new(),
            spent: 0,
            exhausted: None,
            racks,
            copy_targets: CopyTargets::new(image),
            merging: merging_groups(image),
            balanced,
            drained: ids.filter(|id| is_drained(image, *id)).collect(),
            open,
            load: BTreeMap::new(),
            busy: BTreeMap::new(),
            has_urgent_work: false,
            changed: BTreeSet::new(),
            records: Vec::new(),
            moves: Vec::new(),
            blocked: Blocked::new(),
            space,
            reverted: Vec::new(),
        };
        data_groups(image).for_each(|group| balancer.count(group));
        balancer
    }

    fn balance(&mut self) {
        self.relieve_full_disks();
        self.split_large();
        if self.has_urgent_work || self.loads.is_incomplete {
            return;
        }
        self.even_out_disks();
        if !self.model.is_loaded {
            // Merges change the counts, so they come first.
            self.merge_small();
            if self.merges.is_empty() {
                self.even_out();
            }
        } else if !self.loads.is_unsteady {
            self.even_out_load();
            let is_idle = self.busy.is_empty() && self.changed.is_empty();
            let waits = self.has_urgent_work || self.exhausted.is_some();
            if is_idle && self.blocked.is_empty() && !waits {
                self.split_coarse();
            }
            self.merge_small();
        }
    }

    /// Notes a group's memberships and its move. A move that cannot make progress holds up no other one.
    fn count(&mut self, group: &Group) {
        let (image, kind) = (self.image, self.kind(group));
        for id in group.members.iter() {
            *self.load.entry((kind, *id)).or_default() += 1;
        }
        if group
            .members
            .iter()
            .any(|id| self.space.waiting.contains(&(group.id, *id)))
        {
            return;
        }
        let receives = |id: NodeId| image.live_broker(id).is_some_and(|b| !b.disk_full);
        if self.copy_targets.contains(group.id) && group.members.iter().all(|id| receives(*id)) {
            match group.by_hand || !self.model.is_loaded {
                true => self.has_urgent_work = true,
                false => *self.busy.entry(group.members[0]).or_default() += 1,
            }
        }
        if group.is_moving() && can_move(image, group) && group.adding().all(receives) {
            match self.moves_manually(group) {
                true => self.has_urgent_work |= kind != Kind::Empty,
                false => group.adding().for_each(|to| self.occupy(group, to)),
            }
        }
    }

    fn kind(&self, group: &Group) -> Kind {
        match group.by_hand {
            _ if self.copy_targets.is_empty_group(group) => Kind::Empty,
            true => Kind::Manual,
            false => Kind::Standard,
        }
    }

    fn load(&self, kind: Kind, id: NodeId) -> usize {
        self.load.get(&(kind, id)).copied().unwrap_or(0)
    }

    fn busy(&self, id: NodeId) -> usize {
        self.busy.get(&id).copied().unwrap_or(0)
    }

    /// Whether an operator has asked for the broker's replicas to move.
    fn is_retired(&self, id: NodeId) -> bool {
        self.drained.contains(&id) || self.image.broker(id).is_none()
    }

    fn is_retired_or_gone(&self, id: NodeId) -> bool {
        self.is_retired(id) || self.gone.contains(&id)
    }

    fn moves_manually(&self, group: &Group) -> bool {
        group.by_hand
            && self.image.replaced_replicas(group.id).is_empty()
            && !group.leaving.iter().any(|id| self.is_retired_or_gone(*id))
    }

    /// Whether the group's leader and `to` each take part in fewer than `limit` moves. An empty group has nothing to copy.
    fn has_turn(&self, group: &Group, to: NodeId, limit: usize) -> bool {
        let mut both = group.leader.into_iter().chain([to]);
        self.kind(group) == Kind::Empty || both.all(|id| self.busy(id) < limit)
    }

    fn occupy(&mut self, group: &Group, to: NodeId) {
        if self.kind(group) != Kind::Empty {
            for id in group.leader.into_iter().chain([to]) {
                *self.busy.entry(id).or_default() += 1;
            }
        }
    }

    fn is_batch_full(&self) -> bool {
        self.records.len() >= GROUP_CHANGES_PER_DECISION
    }

    /// Gives `from`'s position in `members` to `to`.
    fn exchange(&mut self, group: &Group, members: &mut [NodeId], from: NodeId, to: NodeId) {
        let place = members.iter_mut().find(|member| **member == from);
        *place.expect("a member gives its place away") = to;
        let kind = self.kind(group);
        *self.load.entry((kind, to)).or_default() += 1;
        *self.load.entry((kind, from)).or_default() -= 1;
        self.space.reserve(group, to);
        self.occupy(group, to);
        let group = group.id;
        self.moves.push(Replacement { group, from, to });
    }

    fn record(&mut self, group: &Group, members: &[NodeId]) {
        let record = reassignments::record(group, members, group.home(), group.by_hand);
        self.records.push(record);
        self.records.extend(self.replacement_record(group, members));
        self.changed.insert(group.id);
        self.shift(group, members);
    }

    /// Counts the group's load on these brokers from now on.
    fn shift(&mut self, group: &Group, members: &[NodeId]) {
        let (before, bytes) = (&*group.members, self.space.bytes(group).unwrap_or(0));
        self.model
            .change(&weight(group, self.loads), before, members);
        self.disks.change(bytes, before, members);
    }

    /// Whether giving the group's data to these brokers leaves the disks as even as they are.
    fn spares_disks(&self, group: &Group, members: &[NodeId]) -> bool {
        let bytes = self.space.bytes(group).unwrap_or(0);
        self.disks.allows(bytes, &group.members, members)
    }

    /// Takes a copy of the group from the budget, unless this many `budgets` are spent. The last copy may exceed them, so
    /// that no group is too large to move.
    fn spend(&mut self, group: &Group, budgets: u64) -> bool {
        let Some(Budget { bytes, spent }) = self.loads.budget else {
            return true;
        };
        let spent = spent.saturating_add(self.spent);
        if spent >= bytes.saturating_mul(budgets) {
            self.exhausted = Some(Budget { bytes, spent });
            return false;
        }
        self.spent = self.spent.saturating_add(self.loads.of(group.id).bytes);
        true
    }

    fn replace(&mut self, group: &Group, from: NodeId, to: NodeId) {
        let mut members = group.members.to_vec();
        self.exchange(group, &mut members, from, to);
        self.record(group, &members);
    }

    /// Whether the controller may choose other members for a group that has lost none.
    fn is_movable(&self, group: &Group) -> bool {
        !group.by_hand
            && !group.is_moving()
            && !self.changed.contains(&group.id)
            && !self.copy_targets.contains(group.id)
            && !self.merging.contains(&group.id)
            && can_move(self.image, group)
    }

    /// Whether the group is movable, and all its members are in sync and take replicas.
    fn is_at_rest(&self, group: &Group) -> bool {
        self.is_movable(group) && group.members.iter().all(|id| self.can_lead(group, *id))
    }

    fn movable(&self) -> Vec<&'a Group> {
        let groups = data_groups(self.image).filter(|group| self.kind(group) == Kind::Standard);
        groups.filter(|group| self.is_movable(group)).collect()
    }

    fn movable_by_member(&self) -> GroupsOf<'a> {
        let mut of_member = GroupsOf::new();
        for group in self.movable() {
            for id in group.members.iter() {
                of_member.entry(*id).or_default().push(group);
            }
        }
        of_member
    }
}

#[cfg(test)]
mod convergence_tests;
#[cfg(test)]
mod disk_tests;
#[cfg(test)]
mod group_count_tests;
#[cfg(test)]
mod load_tests;
#[cfg(test)]
mod repair_tests;
#[cfg(test)]
mod simulation;
#[cfg(test)]
pub(crate) mod tests;
