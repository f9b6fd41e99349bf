//! AlterPartitionReassignments and ListPartitionReassignments (KIP-455).
//!
//! A partition's replicas are its group's members, and its records are in the group's log. Where a request names all of
//! a group's partitions, with the same replicas, the group moves as a whole; a partition that leaves others behind
//! is copied to another group (`partition_moves.rs`). The record of a group's move says who the members are to be, who they were ([`Group::former`]) and who else may still vote
//! ([`Group::leaving`]); the group's leader brings the voters there, and once it says that they are
//! (`leaders.rs`), the move is done. Until then it can be cancelled, which is a move back.
//!
//! A request pins its partitions, unless it only adds or removes replicas (`pins.rs`).
use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::metadata::{Group, Image, MetadataRecord, Partition, pin_records, records};
use thiserror::Error;

use crate::Decision;
use crate::assignment::{self, AssignmentError};
use crate::partition_moves::PartitionMoves;
use crate::placement::PlacementError;

/// Partitions that an error names, at most.
const NAMED: usize = 10;
/// Once this many manual groups, or standard groups, have the same members, a request adds no further one and copies the
/// partitions instead. Otherwise reassigning every new topic would add groups without end.
pub(crate) const SAME_MEMBERS_GROUPS: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlterReassignments {
    /// By topic and partition index: the replicas that are wanted, preferred leader first; `None` cancels.
    pub topics: BTreeMap<String, BTreeMap<i32, Option<Vec<NodeId>>>>,
    /// Whether a partition may get more or fewer replicas than it has.
    pub allow_factor_change: bool,
}

/// One per partition, in the order of the request.
pub type Reply = Vec<(String, i32, Result<(), ReassignError>)>;

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ReassignError {
    /// UNKNOWN_TOPIC_OR_PARTITION
    #[error("The topic does not exist.")]
    UnknownTopic,
    /// UNKNOWN_TOPIC_OR_PARTITION
    #[error("The partition does not exist.")]
    UnknownPartition,
    /// NO_REASSIGNMENT_IN_PROGRESS
    #[error("No partition reassignment is in progress.")]
    NotMoving,
    /// INVALID_REPLICA_ASSIGNMENT
    #[error(
        "The partition is reassigned together with its replication group, and these partitions of the group \
         are not in the request: {0}. Cancel all of them"
    )]
    Shared(String),
    /// INVALID_REPLICA_ASSIGNMENT
    #[error("The partition cannot be reassigned because it has never had a leader")]
    NeverLed,
    /// INVALID_REPLICATION_FACTOR
    #[error(
        "The request does not allow a change of the replication factor, but asks for {asked} instead of \
         {now} replica(s)"
    )]
    Factor { now: usize, asked: usize },
    /// INVALID_REPLICA_ASSIGNMENT
    #[error(transparent)]
    Assignment(#[from] AssignmentError),
    /// POLICY_VIOLATION
    #[error("{}", PlacementError::TooManyGroups(*.0))]
    TooManyGroups(NodeId),
    /// INVALID_REPLICATION_FACTOR, and POLICY_VIOLATION for too many groups
    #[error(transparent)]
    Placement(#[from] PlacementError),
}

/// What a request wants of one group, partition by partition.
type Wanted<'a> = BTreeMap<(&'a str, i32), Option<&'a [NodeId]>>;

pub fn decide(image: &Image, request: &AlterReassignments) -> Decision<Reply> {
    decide_pinning(image, request, false)
}

/// With `pins_all`, a change of the replication factor pins too.
pub(crate) fn decide_pinning(
    image: &Image,
    request: &AlterReassignments,
    pins_all: bool,
) -> Decision<Reply> {
    let mut groups: BTreeMap<GroupId, Wanted> = BTreeMap::new();
    let mut places = Vec::new();
    for (name, partitions) in &request.topics {
        for (index, replicas) in partitions {
            let place = find(image, name, *index).map(|partition| partition.group);
            if let Ok(group) = &place {
                let wanted = groups.entry(*group).or_default();
                wanted.insert((name, *index), replicas.as_deref());
            }
            places.push((name, *index, place));
        }
    }
    let mut moves = Moves {
        image,
        allow_factor_change: request.allow_factor_change,
        pins_all,
        records: Vec::new(),
        pinned: Vec::new(),
        single: PartitionMoves::new(image),
    };
    let mut decided = BTreeMap::new();
    for (id, wanted) in &groups {
        let group = image.group(*id).expect("replay keeps a partition's group");
        decided.extend(moves.decide(group, wanted));
    }
    let reply = places.into_iter().map(|(name, index, place)| {
        let result = place.and_then(|_| decided[&(name.as_str(), index)].clone());
        (name.clone(), index, result)
    });
    let reply = reply.collect();
    let mut records = moves.records;
    records.extend(moves.single.into_records());
    if image.stores_pins() {
        records.extend(pin_records(records::PinState::AfterMove, moves.pinned));
    }
    Decision { records, reply }
}

pub(crate) fn find<'a>(
    image: &'a Image,
    name: &str,
    index: i32,
) -> Result<&'a Partition, ReassignError> {
    image.topic(name).ok_or(ReassignError::UnknownTopic)?;
    let partition = image.partition(name, index);
    partition.ok_or(ReassignError::UnknownPartition)
}

struct Moves<'a> {
    image: &'a Image,
    allow_factor_change: bool,
    pins_all: bool,
    /// Of whole groups.
    records: Vec<MetadataRecord>,
    /// The partitions and copies to pin.
    pinned: Vec<PartitionId>,
    single: PartitionMoves<'a>,
}

/// What becomes of each partition.
type Decided<'r> = Vec<((&'r str, i32), Result<(), ReassignError>)>;

impl Moves<'_> {
    fn decide<'r>(&mut self, group: &Group, wanted: &Wanted<'r>) -> Decided<'r> {
        let mut all = wanted.values();
        let first = all.next().expect("a group that is asked for");
        let names_all = wanted.len() == group.partitions as usize;
        let is_whole = names_all
            && all.all(|replicas| replicas == first)
            && !self.single.targets.contains(group.id);
        let whole = first.filter(|replicas| is_whole && *group.members != **replicas);
        let whole = whole.filter(|replicas| !self.would_duplicate(group, replicas));
        if let Some(replicas) = whole {
            let result = self.move_to(group, replicas, wanted);
            return wanted.keys().map(|key| (*key, result.clone())).collect();
        }
        let keeps = wanted.values().any(|to| *to == Some(&*group.members));
        let pins_in_place = keeps && self.pins(group, &group.members);
        let may_stay = !pins_in_place || !self.image.stores_pins() || self.admit_pins(group);
        if wanted.values().any(Option::is_none) && !group.former.is_empty() {
            let result = self.cancel(group, wanted);
            let one = |(key, replicas): (&(&'r str, i32), &Option<&[NodeId]>)| {
                let result = match replicas {
                    None if self.single.end(key.0, key.1) => Ok(()),
                    None => result.clone(),
                    Some(replicas) => self.move_one(group, *key, replicas, may_stay),
                };
                (*key, result)
            };
            return wanted.iter().map(one).collect();
        }
        if names_all && pins_in_place && !self.image.stores_pins() {
            self.pin_group(group);
        }
        let one = |(key, replicas): (&(&'r str, i32), &Option<&[NodeId]>)| {
            let result = match replicas {
                Some(replicas) => self.move_one(group, *key, replicas, may_stay),
                None if self.single.end(key.0, key.1) => Ok(()),
                None => Err(ReassignError::NotMoving),
            };
            (*key, result)
        };
        wanted.iter().map(one).collect()
    }

    /// Whether sending a partition of the group to these replicas pins it.
    fn pins(&self, group: &Group, replicas: &[NodeId]) -> bool {
        self.pins_all || !changes_only_factor(group.home(), replicas)
    }

    /// Whether a standard group must not move to these replicas, because an existing one can take its partitions.
    fn would_duplicate(&self, group: &Group, replicas: &[NodeId]) -> bool {
        match self.pins(group, replicas) {
            _ if group.by_hand => false,
            true => self.single.placer.prefers_existing(replicas),
            false => self.single.groups_on(replicas, false).len() >= SAME_MEMBERS_GROUPS,
        }
    }

    /// Whether partitions can be pinned in this group, which makes it a manual one.
    fn admit_pins(&mut self, group: &Group) -> bool {
        let members = &*group.members;
        group.by_hand
            || (self.single.groups_on(members, true).len() < SAME_MEMBERS_GROUPS
                && self.single.placer.admit_move(group, members).is_ok())
    }

    /// Where only groups have pins: marks a standard group because all partitions that it keeps were assigned to its members.
    fn pin_group(&mut self, group: &Group) {
        let members = &*group.members;
        if !group.by_hand
            && !self.would_duplicate(group, members)
            && self.single.placer.admit_move(group, members).is_ok()
        {
            self.records
                .push(record(group, members, group.home(), true));
        }
    }

    fn check(&self, group: &Group, index: i32, replicas: &[NodeId]) -> Result<(), ReassignError> {
        let now = group.home().len();
        if !self.allow_factor_change && replicas.len() != now && !replicas.is_empty() {
            let asked = replicas.len();
            return Err(ReassignError::Factor { now, asked });
        }
        Ok(assignment::check(
            self.image,
            index,
            replicas,
            replicas.len(),
        )?)
    }

    /// A partition that may leave others of its group.
    fn move_one(
        &mut self,
        group: &Group,
        (name, index): (&str, i32),
        replicas: &[NodeId],
        may_stay: bool,
    ) -> Result<(), ReassignError> {
        let (partition, pins) = (find(self.image, name, index)?, self.pins(group, replicas));
        if *group.members == *replicas && may_stay {
            self.single.end(name, index);
            self.pinned.extend(pins.then_some(partition.id));
            return Ok(());
        }
        self.check(group, index, replicas)?;
        let is_pinned = pins || self.image.is_pinned(partition);
        let copy = self.single.begin(name, index, replicas, is_pinned)?;
        self.pinned.extend(pins.then_some(copy));
        Ok(())
    }

    /// All partitions of the group.
    fn move_to(
        &mut self,
        group: &Group,
        replicas: &[NodeId],
        wanted: &Wanted,
    ) -> Result<(), ReassignError> {
        let ((_, index), _) = wanted.first_key_value().expect("all of them");
        self.check(group, *index, replicas)?;
        if group.leader_epoch <= 0 {
            return Err(ReassignError::NeverLed);
        }
        let pins = self.pins(group, replicas);
        if group.by_hand || pins {
            let admitted = self.single.placer.admit_move(group, replicas);
            admitted.map_err(ReassignError::TooManyGroups)?;
        }
        self.single.moved.insert(group.id);
        for (name, index) in wanted.keys() {
            self.single.end(name, *index);
            let partition = self.image.partition(name, *index).filter(|_| pins);
            self.pinned.extend(partition.map(|partition| partition.id));
        }
        // Where partitions have pins, the mark by itself lasts only as long as the move.
        let by_hand = group.by_hand || pins || self.image.stores_pins();
        self.records
            .push(record(group, replicas, group.home(), by_hand));
        Ok(())
    }

    /// A move of the whole group. One that the controller began can be cancelled for any of its partitions, because nobody
    /// asked for the others to move.
    fn cancel(&mut self, group: &Group, wanted: &Wanted) -> Result<(), ReassignError> {
        let cancelled = wanted.iter().filter(|(_, replicas)| replicas.is_none());
        let cancelled: Wanted = cancelled.map(|(key, _)| (*key, None)).collect();
        let is_automatic = !group.by_hand && group.former.len() == group.members.len();
        if !is_automatic || cancelled.len() < wanted.len() {
            self.check_all_named(group, &cancelled)?;
        }
        self.records
            .push(record(group, &group.former, &group.former, group.by_hand));
        Ok(())
    }

    fn check_all_named(&self, group: &Group, wanted: &Wanted) -> Result<(), ReassignError> {
        if wanted.len() == group.partitions as usize {
            return Ok(());
        }
        let is_named = |name: &str, index| wanted.contains_key(&(name, index));
        let others = unnamed(self.image, group.id, is_named);
        others.map_or(Ok(()), |names| Err(ReassignError::Shared(names)))
    }
}

/// Lists the group's partitions that a request leaves out, if there are any.
pub(crate) fn unnamed(
    image: &Image,
    group: GroupId,
    is_named: impl Fn(&str, i32) -> bool,
) -> Option<String> {
    let all = image.topics().flat_map(|topic| {
        let partitions = (0..).zip(&topic.partitions);
        let of_group = partitions.filter(|(_, partition)| partition.group == group);
        of_group.map(|(index, _)| (&*topic.name, index))
    });
    let mut missing = all.filter(|(name, index)| !is_named(name, *index));
    let first = missing.by_ref().take(NAMED);
    let mut names: Vec<_> = first
        .map(|(name, index)| format!("{name}-{index}"))
        .collect();
    match missing.count() {
        0 => {}
        more => names.push(format!("and {more} more")),
    }
    (!names.is_empty()).then(|| names.join(", "))
}

/// Whether `after` only adds replicas to `before`, or only leaves some out.
fn changes_only_factor(before: &[NodeId], after: &[NodeId]) -> bool {
    let is_within = |few: &[NodeId], many: &[NodeId]| {
        few.len() < many.len() && few.iter().all(|id| many.contains(id))
    };
    is_within(before, after) || is_within(after, before)
}

/// A move of the group to these members, which a person chose or not. A move among the same replicas, to another order, is none.
pub(crate) fn record(
    group: &Group,
    members: &[NodeId],
    former: &[NodeId],
    by_hand: bool,
) -> MetadataRecord {
    let leaving = group.replicas().chain(former.iter().copied());
    let leaving: BTreeSet<_> = leaving.filter(|id| !members.contains(id)).collect();
    let set = |ids: &[NodeId]| ids.iter().copied().collect::<BTreeSet<_>>();
    let is_back = set(members) == set(former);
    MetadataRecord::Group(records::Group {
        group_id: group.id.0,
        members: members.to_vec(),
        former: if is_back { Vec::new() } else { former.to_vec() },
        leaving: leaving.into_iter().collect(),
        by_hand,
        ..records::Group::default()
    })
}

/// A partition that moves, with its group or by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reassignment {
    pub topic: String,
    pub index: i32,
    /// The replicas that are wanted, and those that leave.
    pub replicas: Vec<NodeId>,
    pub adding: Vec<NodeId>,
    pub removing: Vec<NodeId>,
}

/// A partition that goes from one group to another.
fn alone(from: &Group, to: &Group) -> Reassignment {
    let stays = |id: &NodeId| to.members.contains(id);
    let removing: Vec<_> = from.replicas().filter(|id| !stays(id)).collect();
    let adding = to.members.iter().filter(|id| !from.has_replica(**id));
    Reassignment {
        replicas: to.members.iter().chain(&removing).copied().collect(),
        adding: adding.copied().collect(),
        removing,
        ..Reassignment::default()
    }
}

/// Of these partitions, or of all: those that move.
pub fn list(
    image: &Image,
    partitions: Option<&BTreeMap<String, BTreeSet<i32>>>,
) -> Vec<Reassignment> {
    let told = |name: &str, index: i32, partition: &Partition| {
        let group = image.group(partition.group)?;
        let moving = match image.partition_move(partition.id) {
            Some(to) => alone(group, image.group(to.group)?),
            None if group.is_moving() => Reassignment {
                replicas: group.replicas().collect(),
                adding: group.adding().collect(),
                removing: group.leaving.to_vec(),
                ..Reassignment::default()
            },
            None => return None,
        };
        Some(Reassignment {
            topic: name.to_owned(),
            index,
            ..moving
        })
    };
    if !image.groups().any(Group::is_moving) && image.moves().next().is_none() {
        return Vec::new();
    }
    match partitions {
        None => {
            let all = image.topics().flat_map(|topic| {
                let partitions = (0..).zip(&topic.partitions);
                partitions.filter_map(|(index, p)| told(&topic.name, index, p))
            });
            all.collect()
        }
        Some(topics) => {
            let named = topics.iter().flat_map(|(name, indexes)| {
                let found = indexes
                    .iter()
                    .filter_map(|index| Some((*index, image.partition(name, *index)?)));
                found.filter_map(|(index, p)| told(name, index, p))
            });
            named.collect()
        }
    }
}

#[cfg(test)]
mod plan_tests;
#[cfg(test)]
mod tests;
