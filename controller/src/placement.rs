//! Which replication group a new partition goes to.
//!
//! Per replication factor each live broker is the preferred leader of up to [`GROUPS_PER_BROKER`]
//! groups, made when first needed. A topic's partitions go to the live brokers in turn, starting with
//! those that lead the fewest, so that leaders spread over the cluster and over each topic. A group's
//! other members follow its leader on a ring of all brokers on which racks alternate, each group of a leader begins with
//! another one. Cordoned brokers are on no ring, and the groups that they are members of get no new partitions. Nor do
//! those of brokers whose disk is full, as long as there are enough others, or groups that violate rack placement,
//! or groups above `ottla.rebalance.split.bytes`.
//!
//! These *standard* groups are never refused. Partitions whose replicas a request names go to *manual* groups, one per
//! replica list, of which a broker may be in [`GROUP_MEMBERSHIPS_PER_BROKER`].
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use ottla_proto::ids::{GroupId, METADATA_GROUP, NodeId};
use ottla_proto::limits::{
    GROUP_MEMBERS, GROUP_MEMBERSHIPS_PER_BROKER, GROUPS_PER_BROKER, PARTITIONS_PER_BROKER,
    PARTITIONS_PER_CLUSTER, PARTITIONS_PER_SMALL_CLUSTER, SPLIT_GROUPS_PER_BROKER,
};
use ottla_proto::metadata::{Group, Image, MetadataRecord, records};
use thiserror::Error;

use crate::empty_groups::{CopyTargets, merging_groups};
use crate::racks::Racks;
use crate::{balance, reassignments};

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum PlacementError {
    /// INVALID_REPLICATION_FACTOR
    #[error("Replication factor must be at least 1, or -1 for the default, not {0}")]
    NotPositive(i16),
    /// INVALID_REPLICATION_FACTOR
    #[error("Replication factor {0} is more than {GROUP_MEMBERS}, the most that is supported")]
    TooMany(i16),
    /// No longer returned: an even factor is kept where it cannot be rounded up.
    #[error(
        "Replication factor {asked} rounds up to {needed}, because a majority needs an odd number \
         of replicas, but only {registered} broker(s) are registered and not cordoned"
    )]
    RoundedUp {
        asked: i16,
        needed: usize,
        registered: usize,
    },
    /// INVALID_REPLICATION_FACTOR
    #[error(
        "Replication factor {needed} cannot be reached: only {registered} broker(s) are registered and not cordoned"
    )]
    TooFewBrokers { needed: usize, registered: usize },
    /// INVALID_REPLICATION_FACTOR
    #[error(
        "Replication factor {needed} needs {majority} live broker(s), but only {live} of \
         {registered} registered ones are live"
    )]
    TooFewLive {
        needed: usize,
        majority: usize,
        live: usize,
        registered: usize,
    },
    /// POLICY_VIOLATION
    #[error(
        "Broker {0} would be in more than {GROUP_MEMBERSHIPS_PER_BROKER} manually assigned replica lists, each of \
         which needs a Raft group. Use fewer distinct lists, or leave placement to the controller"
    )]
    TooManyGroups(NodeId),
}

/// How many members a partition's group is to have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationFactor {
    pub members: usize,
    /// For the user, where it is not what was asked for.
    pub note: Option<String>,
}

#[derive(Clone)]
struct Candidate {
    id: GroupId,
    members: Arc<[NodeId]>,
    partitions: u32,
    /// It may go back to other members.
    is_moving: bool,
    /// Balance leaves it where it is.
    by_hand: bool,
    /// Its only replica was on a disk that is gone: nobody leads it before an operator accepts that.
    is_lost: bool,
    violates_racks: bool,
    /// It neither holds a partition nor is about to.
    is_empty: bool,
}

/// How many groups each broker is a member of.
#[derive(Clone, Default)]
struct Memberships(BTreeMap<NodeId, usize>);

impl Memberships {
    fn add(&mut self, members: &[NodeId]) {
        for id in members {
            *self.0.entry(*id).or_default() += 1;
        }
    }

    fn at_limit(&self, members: &[NodeId]) -> Option<NodeId> {
        let count = |id: &NodeId| self.0.get(id).copied().unwrap_or(0);
        let mut members = members.iter().copied();
        members.find(|id| count(id) >= GROUP_MEMBERSHIPS_PER_BROKER)
    }
}

/// Places the partitions of one request. Each choice counts for the next.
#[derive(Clone)]
pub struct Placer {
    /// Live brokers as racks alternate.
    ring: Vec<NodeId>,
    racks: Racks,
    /// Who is on the ring.
    live: BTreeSet<NodeId>,
    /// Registered, but fenced, on their way out or without disk space: the last choice as followers.
    waiting: Vec<NodeId>,
    groups: Vec<Candidate>,
    /// Where in `groups` those are that a broker is the preferred leader of.
    of_leader: BTreeMap<NodeId, Vec<usize>>,
    /// Partitions of all groups that a broker is the preferred leader of.
    led: BTreeMap<NodeId, u32>,
    /// In manual groups that are not empty.
    manual: Memberships,
    manual_or_empty: Memberships,
    /// Empty manual groups that can be given other members, and where in `groups` they are.
    spare: BTreeMap<usize, Group>,
    cordoned: BTreeSet<NodeId>,
    /// Groups above the split size.
    oversized: BTreeSet<GroupId>,
    merging: BTreeSet<GroupId>,
    /// What each registered broker's replicas are called.
    replicas: BTreeMap<NodeId, u64>,
    next_group_id: u32,
    new_groups: Vec<MetadataRecord>,
}

impl Placer {
    pub fn new(image: &Image) -> Self {
        let is_open = |id: &NodeId| !balance::is_cordoned(image, *id);
        let mut ring = ring(image);
        let mut full: BTreeSet<_> = ring.iter().copied().collect();
        full.retain(|id| image.broker(*id).is_some_and(|broker| broker.disk_full));
        // Where most are full there is no better place.
        if full.len() * 2 < ring.len() {
            ring.retain(|id| !full.contains(id));
        } else {
            full.clear();
        }
        let waiting = image.brokers().filter(|b| !b.is_active()).map(|b| b.id);
        let waiting = waiting.filter(is_open).chain(full.iter().copied());
        let cordoned = image.brokers().map(|b| b.id);
        let cordoned = cordoned.filter(|id| !is_open(id));
        let replicas = image.brokers().map(|b| (b.id, b.replica_id()));
        let mut placer = Self {
            live: ring.iter().copied().collect(),
            ring,
            racks: Racks::new(image),
            waiting: waiting.collect(),
            cordoned: cordoned.collect(),
            oversized: BTreeSet::new(),
            merging: merging_groups(image),
            groups: Vec::new(),
            of_leader: BTreeMap::new(),
            led: BTreeMap::new(),
            manual: Memberships::default(),
            manual_or_empty: Memberships::default(),
            spare: BTreeMap::new(),
            replicas: replicas.collect(),
            next_group_id: image.next_group_id().0,
            new_groups: Vec::new(),
        };
        placer.add_groups_of(image);
        placer
    }

    /// Keeps new partitions out of the groups that exceed the split size.
    pub fn avoiding(self, oversized: BTreeSet<GroupId>) -> Self {
        Self { oversized, ..self }
    }

    fn add_groups_of(&mut self, image: &Image) {
        let targets = CopyTargets::new(image);
        let available = self.racks.sample(self.ring.iter().copied());
        for group in image.groups().filter(|group| group.id != METADATA_GROUP) {
            let is_empty = targets.is_empty_group(group);
            let at = self.add(Candidate {
                id: group.id,
                members: group.members.clone(),
                partitions: group.partitions,
                is_moving: group.is_moving(),
                by_hand: group.by_hand,
                is_lost: image.is_lost(group),
                violates_racks: !group.by_hand
                    && self.racks.is_violated(&group.members, &available),
                is_empty,
            });
            if group.by_hand && is_empty && !group.is_moving() && balance::can_move(image, group) {
                self.spare.insert(at, group.clone());
            }
        }
    }

    fn add(&mut self, group: Candidate) -> usize {
        let (at, leader) = (self.groups.len(), group.members[0]);
        self.of_leader.entry(leader).or_default().push(at);
        *self.led.entry(leader).or_default() += group.partitions;
        if group.by_hand {
            self.manual_or_empty.add(&group.members);
            if !group.is_empty {
                self.manual.add(&group.members);
            }
        }
        self.groups.push(group);
        at
    }

    /// How many partitions the cluster may have.
    pub fn partition_limit(&self) -> usize {
        let of_brokers = self.replicas.len() * PARTITIONS_PER_BROKER;
        of_brokers.clamp(PARTITIONS_PER_SMALL_CLUSTER, PARTITIONS_PER_CLUSTER)
    }

    /// Records of the groups that were made; they come before the partitions in them.
    pub fn into_new_groups(self) -> Vec<MetadataRecord> {
        self.new_groups
    }

    /// What `asked` amounts to. An even number of members tolerates no more failures than one less, so 2 and 4 round up
    /// if there are enough brokers.
    pub fn replication_factor(&self, asked: i16) -> Result<ReplicationFactor, PlacementError> {
        let members = usize::try_from(asked).ok().filter(|members| *members > 0);
        let members = members.ok_or(PlacementError::NotPositive(asked))?;
        if members > GROUP_MEMBERS {
            return Err(PlacementError::TooMany(asked));
        }
        let needed = match self.registered() > members {
            true => members | 1,
            false => members,
        };
        self.check_reachable(needed)?;
        let note = match needed == members {
            true => even_factor_note(members),
            false => Some(format!(
                "Replication factor {asked} was rounded up to {needed}, which tolerates one more \
                 broker failure"
            )),
        };
        Ok(ReplicationFactor {
            members: needed,
            note,
        })
    }

    /// Groups for `count` partitions of one topic. `placed` holds the preferred leaders of the
    /// partitions that the topic has.
    pub fn place(
        &mut self,
        members: usize,
        count: usize,
        placed: &[NodeId],
    ) -> Result<Vec<GroupId>, PlacementError> {
        self.check_reachable(members)?;
        let mut turns: BinaryHeap<_> = (self.ring.iter())
            .map(|id| {
                let of_topic = placed.iter().filter(|leader| *leader == id).count();
                Reverse((of_topic, self.led.get(id).copied().unwrap_or(0), *id))
            })
            .collect();
        let mut out = Vec::with_capacity(count);
        while out.len() < count {
            let Reverse((of_topic, led, leader)) = turns.pop().expect("a majority is live");
            let at = self.group_led_by(leader, members);
            out.push(self.take(at));
            turns.push(Reverse((of_topic + 1, led + 1, leader)));
        }
        Ok(out)
    }

    /// The manual group of exactly these members, the first of which is to lead. The order of the others matters only where
    /// tools compare it.
    pub fn place_on(
        &mut self,
        members: &[NodeId],
        in_order: bool,
    ) -> Result<GroupId, PlacementError> {
        if let Some(at) = self.find_manual(members, in_order) {
            return Ok(self.take(at));
        }
        if let Some(id) = self.manual.at_limit(members) {
            return Err(PlacementError::TooManyGroups(id));
        }
        let at = self.recycle(members);
        let at = at.unwrap_or_else(|| self.make(members.into(), true));
        Ok(self.take(at))
    }

    /// Whether [`Placer::place_on`] would rather use an existing group for these members than add one.
    pub fn prefers_existing(&self, members: &[NodeId]) -> bool {
        self.find_manual(members, true).is_some()
            || self.manual_or_empty.at_limit(members).is_some()
    }

    fn find_manual(&self, members: &[NodeId], in_order: bool) -> Option<usize> {
        let is_same = |others: &[NodeId]| match in_order {
            true => others == members,
            false => others.len() == members.len() && members.iter().all(|id| others.contains(id)),
        };
        let mut own = self.of_leader.get(members.first()?)?.iter().copied();
        own.find(|at| {
            let group = &self.groups[*at];
            group.by_hand && !group.is_moving && !group.is_lost && is_same(&group.members)
        })
    }

    /// Gives an empty group these members, if empty groups have brought one of them to the limit. This bounds their number
    /// at `ottla.version` 0, where they are never removed.
    fn recycle(&mut self, members: &[NodeId]) -> Option<usize> {
        let crowded = self.manual_or_empty.at_limit(members)?;
        let shared = |group: &Group| members.iter().filter(|id| group.has_replica(**id)).count();
        let spare = self.spare.iter();
        let spare = spare.filter(|(_, group)| group.has_replica(crowded));
        let at = *spare.max_by_key(|(_, group)| shared(group))?.0;
        let group = self.spare.remove(&at)?;
        let record = reassignments::record(&group, members, &group.members, true);
        self.new_groups.push(record);
        let recycled = Candidate {
            members: members.into(),
            ..self.groups[at].clone()
        };
        self.groups[at].is_moving = true;
        Some(self.add(recycled))
    }

    /// Makes room for a manual move of a whole group to these members. The error is a broker at the limit.
    pub fn admit_move(&mut self, group: &Group, members: &[NodeId]) -> Result<(), NodeId> {
        let is_new = |id: &NodeId| !group.by_hand || !group.members.contains(id);
        let new: Vec<_> = members.iter().copied().filter(is_new).collect();
        if let Some(id) = self.manual.at_limit(&new) {
            return Err(id);
        }
        self.manual.add(&new);
        // Partitions that the same request sends to its present members need another group.
        for at in &self.of_leader[&group.members[0]] {
            let candidate = &mut self.groups[*at];
            candidate.is_moving |= candidate.id == group.id;
        }
        Ok(())
    }

    #[cfg(test)]
    pub fn members_of(&self, id: GroupId) -> Option<&[NodeId]> {
        let group = self.groups.iter().find(|group| group.id == id)?;
        Some(&group.members)
    }

    fn take(&mut self, at: usize) -> GroupId {
        let group = &mut self.groups[at];
        group.partitions += 1;
        if std::mem::take(&mut group.is_empty) && group.by_hand {
            self.manual.add(&group.members);
            self.spare.remove(&at);
        }
        *self.led.entry(group.members[0]).or_default() += 1;
        group.id
    }

    /// The emptiest standard group that the broker is to lead, or a new one while it has too few or only oversized ones.
    fn group_led_by(&mut self, leader: NodeId, members: usize) -> usize {
        // Of the live brokers with room there are enough for a group.
        let has_choice = self.ring.len() >= members;
        let is_closed =
            |id: &NodeId| self.cordoned.contains(id) || has_choice && !self.live.contains(id);
        let usable = |group: &Candidate| {
            group.members.len() == members
                && !group.by_hand
                && !group.is_lost
                && !group.violates_racks
                && !group.members.iter().any(is_closed)
                && self.live_members(&group.members) > members / 2
        };
        let own = self.of_leader.get(&leader).into_iter().flatten().copied();
        let own = own.filter(|at| usable(&self.groups[*at]));
        let count = own.clone().count();
        let wanted = groups_per_broker(members);
        let in_use = own.clone().filter(|at| !self.groups[*at].is_empty).count();
        let is_oversized = |at: usize| self.oversized.contains(&self.groups[at].id);
        let best = own.min_by_key(|at| {
            let group = &self.groups[*at];
            // A new partition would keep it from being removed.
            let is_surplus = group.is_empty && in_use >= wanted || self.merging.contains(&group.id);
            (is_oversized(*at), is_surplus, group.partitions)
        });
        let is_at_limit = count * members >= SPLIT_GROUPS_PER_BROKER;
        match best {
            Some(at) if count >= wanted && (!is_oversized(at) || is_at_limit) => at,
            _ => self.make(self.members(leader, members, count), false),
        }
    }

    fn make(&mut self, members: Arc<[NodeId]>, by_hand: bool) -> usize {
        let id = GroupId(self.next_group_id);
        let next = self.next_group_id.checked_add(1);
        self.next_group_id = next.expect("a new group per second uses up the ids in 136 years");
        self.new_groups.push(MetadataRecord::Group(records::Group {
            group_id: id.0,
            members: members.to_vec(),
            by_hand,
            founders: members.iter().map(|id| self.replicas[id]).collect(),
            ..records::Group::default()
        }));
        self.add(Candidate {
            id,
            members,
            partitions: 0,
            is_moving: false,
            by_hand,
            is_lost: false,
            violates_racks: false,
            is_empty: true,
        })
    }

    /// The leader and those behind it on the ring, of which the first `skip` come last, and then waiting brokers. Racks
    /// are filled evenly.
    fn members(&self, leader: NodeId, count: usize, skip: usize) -> Arc<[NodeId]> {
        let start = self.ring.iter().position(|id| *id == leader);
        let start = start.expect("leaders are chosen from the ring");
        let mut order = self.ring.clone();
        order.rotate_left(start);
        let others = &mut order[1..];
        others.rotate_left(skip % others.len().max(1));
        let mut chosen = Vec::with_capacity(count);
        for brokers in [&order, &self.waiting] {
            for sharing in 0..count {
                for id in brokers {
                    if chosen.len() == count {
                        break;
                    }
                    if !chosen.contains(id) && self.racks.sharing(&chosen, *id, *id) == sharing {
                        chosen.push(*id);
                    }
                }
            }
        }
        assert_eq!(
            chosen.len(),
            count,
            "callers check that enough brokers exist"
        );
        chosen.into()
    }

    fn check_reachable(&self, needed: usize) -> Result<(), PlacementError> {
        let (registered, live) = (self.registered(), self.ring.len());
        let majority = needed / 2 + 1;
        if registered < needed {
            return Err(PlacementError::TooFewBrokers { needed, registered });
        }
        if live < majority {
            return Err(PlacementError::TooFewLive {
                needed,
                majority,
                live,
                registered,
            });
        }
        Ok(())
    }

    fn registered(&self) -> usize {
        self.ring.len() + self.waiting.len()
    }

    fn live_members(&self, members: &[NodeId]) -> usize {
        members.iter().filter(|id| self.live.contains(id)).count()
    }
}

/// How many standard groups of this many members each broker leads, unless sizes or load call for more.
pub(crate) fn groups_per_broker(members: usize) -> usize {
    match members {
        1 => 1,
        _ => GROUPS_PER_BROKER,
    }
}

/// The warning for partitions with an even number of replicas.
pub fn even_factor_note(members: usize) -> Option<String> {
    let tolerated = match members {
        2 => "no failure: a partition is unavailable while either of its brokers is down",
        4 => "only one failure, as 3 does",
        _ => return None,
    };
    Some(format!(
        "Replication factor {members} tolerates {tolerated}, because writes need a majority of the replicas"
    ))
}

/// Live brokers that are not cordoned: one of each rack in turn, in id order within a rack.
fn ring(image: &Image) -> Vec<NodeId> {
    let mut racks: BTreeMap<_, u32> = BTreeMap::new();
    let mut ring = Vec::new();
    let is_open = |id| !balance::is_cordoned(image, id);
    for broker in image.brokers().filter(|b| b.is_active() && is_open(b.id)) {
        let round = racks.entry(&broker.rack).or_default();
        *round += 1;
        ring.push((*round, &broker.rack, broker.id));
    }
    // Brokers without a rack form one long row; their order is that of their ids.
    ring.sort_unstable();
    ring.into_iter().map(|(_, _, id)| id).collect()
}

#[cfg(test)]
mod tests;
