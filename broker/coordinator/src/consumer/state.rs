//! The stored state of a group: the last value of each record key, and indexes of them.
//!
//! No record depends on another, and the indexes are counts. The state is therefore the same in whatever order
//! compaction leaves the keys.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::member::{JOINING, topics_weight};
use super::{Assignment, Current, Partition, Progress, Subscription};
use crate::memory::{CONSUMER_GROUP_BYTES, OWNED_PARTITION_BYTES, PATTERN_BYTES, TARGET_BYTES};
use crate::{GroupError, GroupState};

/// The epoch of a group without records, and of its empty target assignment.
pub(crate) const FIRST_EPOCH: i32 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupEpoch {
    pub(crate) epoch: i32,
    /// Hash of the subscribed topics that existed when the epoch began.
    pub(crate) topics_hash: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TargetEpoch {
    pub(crate) epoch: i32,
    /// When the target was computed, by the wall clock. 0 if unknown.
    pub(crate) timestamp_ms: i64,
}

/// The topics that match a regular expression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Matched {
    pub(crate) topics: BTreeSet<String>,
    pub(crate) catalog_version: i64,
    pub(crate) timestamp_ms: i64,
}

impl Matched {
    pub(super) fn weight(&self, pattern: &str) -> usize {
        PATTERN_BYTES + 2 * pattern.len() + topics_weight(&self.topics)
    }
}

/// One record of a group. `None` is a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ConsumerChange {
    Epoch(Option<GroupEpoch>),
    Member(Arc<str>, Option<Box<Subscription>>),
    TargetEpoch(Option<TargetEpoch>),
    Target(Arc<str>, Option<Assignment>),
    Current(Arc<str>, Option<Current>),
    Pattern(String, Option<Matched>),
}

/// A multiset.
#[derive(Debug)]
pub(crate) struct Tally<K>(pub(crate) BTreeMap<K, u32>);

impl<K> Default for Tally<K> {
    fn default() -> Self {
        Tally(BTreeMap::new())
    }
}

impl<K: Ord + Clone> Tally<K> {
    pub(crate) fn count<'a>(&mut self, keys: impl IntoIterator<Item = &'a K>, by: i32)
    where
        K: 'a,
    {
        for key in keys {
            match self.0.entry(key.clone()) {
                Entry::Occupied(last) if by < 0 && *last.get() == 1 => drop(last.remove()),
                entry => {
                    let count = entry.or_default();
                    *count = count.checked_add_signed(by).expect("counts are balanced");
                }
            }
        }
    }
}

/// Instance ids and their members.
impl Tally<(String, Arc<str>)> {
    pub(crate) fn owner(&self, instance_id: &str) -> Option<&Arc<str>> {
        let from = (instance_id.to_owned(), Arc::from(""));
        let ((instance, member_id), _) = self.0.range(from..).next()?;
        (instance == instance_id).then_some(member_id)
    }

    /// Fails if a request names an instance id that its member does not have.
    pub(crate) fn check_owner(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), GroupError> {
        match instance_id.map(|instance| self.owner(instance)) {
            Some(None) => Err(GroupError::UnknownMemberId),
            Some(Some(owner)) if **owner != *member_id => Err(GroupError::FencedInstanceId),
            _ => Ok(()),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ConsumerGroup {
    /// It is a share group: see share.rs.
    pub(crate) is_share: bool,
    pub(super) epoch: Option<GroupEpoch>,
    pub(super) target_epoch: Option<TargetEpoch>,
    pub(super) members: BTreeMap<Arc<str>, Box<Subscription>>,
    pub(super) targets: BTreeMap<Arc<str>, Assignment>,
    pub(super) currents: BTreeMap<Arc<str>, Current>,
    pub(super) patterns: BTreeMap<String, Matched>,

    /// Instance id and member id of the static members.
    instances: Tally<(String, Arc<str>)>,
    /// Topics that members name or that patterns match.
    topics: Tally<String>,
    used_patterns: Tally<String>,
    held: Tally<Partition>,
    /// The epochs of the members that have their whole target.
    stable_epochs: Tally<i32>,
    bytes: usize,
    /// The part of the memory that grows with the partitions.
    pub(super) partition_bytes: usize,
}

/// Sets or removes a value, and returns the old one.
pub(crate) fn replace<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    }
}

pub(crate) fn add(total: &mut usize, bytes: usize, by: i32) {
    *total = match by < 0 {
        true => *total - bytes,
        false => *total + bytes,
    };
}

impl ConsumerGroup {
    pub(crate) fn apply(&mut self, change: ConsumerChange) {
        self.index(&change, 1);
        let old = match change {
            ConsumerChange::Epoch(new) => return self.epoch = new,
            ConsumerChange::TargetEpoch(new) => return self.target_epoch = new,
            ConsumerChange::Member(id, new) => {
                ConsumerChange::Member(id.clone(), replace(&mut self.members, id, new))
            }
            ConsumerChange::Target(id, new) => {
                ConsumerChange::Target(id.clone(), replace(&mut self.targets, id, new))
            }
            ConsumerChange::Current(id, new) => {
                ConsumerChange::Current(id.clone(), replace(&mut self.currents, id, new))
            }
            ConsumerChange::Pattern(text, new) => {
                ConsumerChange::Pattern(text.clone(), replace(&mut self.patterns, text, new))
            }
        };
        self.index(&old, -1);
    }

    /// Adds a value to the indexes, or with -1 removes it.
    fn index(&mut self, change: &ConsumerChange, by: i32) {
        match change {
            ConsumerChange::Member(id, Some(member)) => {
                let instance = member.instance_id.clone().map(|name| (name, id.clone()));
                self.instances.count(&instance, by);
                self.topics.count(&member.topics, by);
                self.used_patterns.count([&member.pattern], by);
                add(&mut self.bytes, member.weight(id), by);
            }
            ConsumerChange::Target(_, Some(target)) => {
                add(&mut self.partition_bytes, target.len() * TARGET_BYTES, by);
            }
            ConsumerChange::Current(_, Some(current)) => {
                self.held.count(current.held(), by);
                if current.progress == Progress::Stable {
                    self.stable_epochs.count([&current.epoch], by);
                }
                let bytes = current.held().count() * OWNED_PARTITION_BYTES;
                add(&mut self.partition_bytes, bytes, by);
            }
            ConsumerChange::Pattern(text, Some(matched)) => {
                self.topics.count(&matched.topics, by);
                add(&mut self.bytes, matched.weight(text), by);
            }
            _ => {}
        }
    }

    /// The records that make this state.
    pub(crate) fn changes(&self) -> impl Iterator<Item = ConsumerChange> {
        use ConsumerChange as C;
        let epoch = self.epoch.map(|epoch| C::Epoch(Some(epoch)));
        let target_epoch = self.target_epoch.map(|epoch| C::TargetEpoch(Some(epoch)));
        let members = (self.members.iter()).map(|(k, v)| C::Member(k.clone(), Some(v.clone())));
        let patterns = (self.patterns.iter()).map(|(k, v)| C::Pattern(k.clone(), Some(v.clone())));
        let targets = (self.targets.iter()).map(|(k, v)| C::Target(k.clone(), Some(v.clone())));
        let currents = (self.currents.iter()).map(|(k, v)| C::Current(k.clone(), Some(v.clone())));
        let subscriptions = members.chain(patterns).chain(epoch);
        subscriptions
            .chain(targets)
            .chain(target_epoch)
            .chain(currents)
    }

    pub(crate) fn is_void(&self) -> bool {
        let has_epoch = self.epoch.is_some() || self.target_epoch.is_some();
        !has_epoch && !self.has_members() && self.targets.is_empty() && self.patterns.is_empty()
    }

    /// A member whose subscription record was unreadable still holds its partitions until its session ends.
    pub(crate) fn has_members(&self) -> bool {
        !self.members.is_empty() || !self.currents.is_empty()
    }

    pub(crate) fn weight(&self) -> usize {
        CONSUMER_GROUP_BYTES + self.bytes + self.partition_bytes
    }

    pub(super) fn group_epoch(&self) -> i32 {
        self.epoch.map_or(FIRST_EPOCH, |e| e.epoch)
    }

    pub(super) fn assignment_epoch(&self) -> i32 {
        self.target_epoch.map_or(FIRST_EPOCH, |e| e.epoch)
    }

    pub(crate) fn state(&self) -> GroupState {
        let stable = self.stable_epochs.0.get(&self.assignment_epoch());
        if !self.has_members() {
            GroupState::Empty
        } else if self.is_share {
            GroupState::Stable
        } else if self.group_epoch() > self.assignment_epoch() {
            GroupState::Assigning
        } else if stable.is_some_and(|count| *count as usize == self.members.len()) {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    pub(super) fn current(&self, member_id: &str) -> &Current {
        self.currents.get(member_id).unwrap_or(&JOINING)
    }

    pub(super) fn target(&self, member_id: &str) -> &Assignment {
        static NONE: Assignment = Assignment::new();
        self.targets.get(member_id).unwrap_or(&NONE)
    }

    pub(super) fn is_held(&self, partition: &Partition) -> bool {
        self.held.0.contains_key(partition)
    }

    pub(super) fn uses_pattern(&self, pattern: &str) -> bool {
        self.used_patterns.0.contains_key(pattern)
    }

    /// The topics that any member subscribes to, in order. They need not exist.
    pub(crate) fn subscribed_topics(&self) -> impl Iterator<Item = &String> {
        self.topics.0.keys()
    }

    /// The topics of one member. A topic that it names and matches comes twice.
    pub(super) fn topics_of<'a>(
        &'a self,
        member: &'a Subscription,
    ) -> impl Iterator<Item = &'a String> {
        let matched = self.patterns.get(&member.pattern).into_iter();
        member.topics.iter().chain(matched.flat_map(|m| &m.topics))
    }

    pub(super) fn static_member(&self, instance_id: &str) -> Option<&Arc<str>> {
        self.instances.owner(instance_id)
    }

    /// The member that a request names, unless another has taken over its instance id.
    pub(super) fn member(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<&Subscription, GroupError> {
        self.instances.check_owner(member_id, instance_id)?;
        match self.members.get(member_id) {
            Some(member) => Ok(member),
            None => Err(GroupError::UnknownMemberId),
        }
    }
}
