//! The stored state of a group: the last value of each record key, and indexes of them. As in the consumer protocol, it
//! is the same in whatever order compaction leaves the keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Member, Role, State, Task, Tasks, Topology};
use crate::GroupError;
use crate::consumer::{FIRST_EPOCH, Progress, Tally, TargetEpoch, add, replace};
use crate::memory::{
    CONSUMER_GROUP_BYTES, CONSUMER_MEMBER_BYTES, OWNED_TASK_BYTES, STREAMS_NAME_BYTES, TASK_BYTES,
};

/// What an epoch was raised for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GroupEpoch {
    pub(crate) epoch: i32,
    /// Hash of the topology's topics that existed.
    pub(crate) topics_hash: i64,
    /// The topology's epoch, if it could run.
    pub(crate) validated: Option<i32>,
    /// The settings of the assignor.
    pub(crate) configs: BTreeMap<String, String>,
}

/// A member's epoch and the tasks that it owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Current {
    pub(crate) epoch: i32,
    pub(crate) previous_epoch: i32,
    pub(crate) progress: Progress,
    pub(crate) assigned: Tasks,
    /// An active task that becomes a standby is in both.
    pub(crate) revoking: Tasks,
}

static JOINING: Current = Current {
    epoch: 0,
    previous_epoch: -1,
    progress: Progress::Stable,
    assigned: Tasks::new(),
    revoking: Tasks::new(),
};

impl Current {
    pub(super) fn held(&self) -> impl Iterator<Item = (&Task, &Role)> {
        self.assigned.iter().chain(&self.revoking)
    }
}

/// One record of a group. `None` is a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StreamsChange {
    Topology(Option<Topology>),
    Epoch(Option<GroupEpoch>),
    Member(Arc<str>, Option<Box<Member>>),
    TargetEpoch(Option<TargetEpoch>),
    Target(Arc<str>, Option<Tasks>),
    Current(Arc<str>, Option<Current>),
}

#[derive(Debug, Default)]
pub(crate) struct StreamsGroup {
    pub(super) topology: Option<Topology>,
    pub(super) epoch: Option<GroupEpoch>,
    pub(super) target_epoch: Option<TargetEpoch>,
    pub(super) members: BTreeMap<Arc<str>, Box<Member>>,
    pub(super) targets: BTreeMap<Arc<str>, Tasks>,
    pub(super) currents: BTreeMap<Arc<str>, Current>,

    /// Instance id and member id of the static members.
    instances: Tally<(String, Arc<str>)>,
    /// A task, whether it is active, and the member that holds it.
    held: Tally<(Task, bool, Arc<str>)>,
    /// The epochs of the members that have their whole target.
    stable_epochs: Tally<i32>,
    bytes: usize,
    /// The part of the memory that grows with the tasks.
    pub(super) task_bytes: usize,
}

impl Member {
    pub(super) fn weight(&self, member_id: &str) -> usize {
        let optional = self.instance_id.iter().chain(&self.rack_id);
        let texts = optional.chain(self.endpoint.iter().map(|endpoint| &endpoint.host));
        let texts = texts.chain([&self.client_id, &self.client_host, &self.process_id]);
        CONSUMER_MEMBER_BYTES
            + 4 * member_id.len()
            + 2 * texts.map(String::len).sum::<usize>()
            + pairs_weight(&self.tags)
    }
}

fn pairs_weight(pairs: &BTreeMap<String, String>) -> usize {
    pairs
        .iter()
        .map(|(key, value)| STREAMS_NAME_BYTES + key.len() + value.len())
        .sum()
}

/// The tasks of one subtopology share its id.
pub(super) fn tasks_weight<T>(tasks: &BTreeMap<Task, T>, task_bytes: usize) -> usize {
    let mut last = None;
    let ids = tasks
        .keys()
        .map(|(id, _)| id)
        .filter(|id| last.replace(*id) != Some(*id));
    tasks.len() * task_bytes + ids.map(|id| 2 * id.len()).sum::<usize>()
}

impl StreamsGroup {
    pub(crate) fn apply(&mut self, change: StreamsChange) {
        use StreamsChange as C;
        self.index(&change, 1);
        let old = match change {
            C::TargetEpoch(new) => return self.target_epoch = new,
            C::Epoch(new) => C::Epoch(std::mem::replace(&mut self.epoch, new)),
            C::Topology(new) => C::Topology(std::mem::replace(&mut self.topology, new)),
            C::Member(id, new) => C::Member(id.clone(), replace(&mut self.members, id, new)),
            C::Target(id, new) => C::Target(id.clone(), replace(&mut self.targets, id, new)),
            C::Current(id, new) => C::Current(id.clone(), replace(&mut self.currents, id, new)),
        };
        self.index(&old, -1);
    }

    /// Adds a value to the indexes, or with -1 removes it.
    fn index(&mut self, change: &StreamsChange, by: i32) {
        match change {
            StreamsChange::Topology(Some(topology)) => add(&mut self.bytes, topology.weight(), by),
            StreamsChange::Epoch(Some(epoch)) => {
                add(&mut self.bytes, pairs_weight(&epoch.configs), by)
            }
            StreamsChange::Member(id, Some(member)) => {
                let instance = member.instance_id.clone().map(|name| (name, id.clone()));
                self.instances.count(&instance, by);
                add(&mut self.bytes, member.weight(id), by);
            }
            StreamsChange::Target(_, Some(target)) => {
                add(&mut self.task_bytes, tasks_weight(target, TASK_BYTES), by)
            }
            StreamsChange::Current(id, Some(current)) => {
                for (task, role) in current.held() {
                    self.held
                        .count([&(task.clone(), role.is_active(), id.clone())], by);
                }
                if current.progress == Progress::Stable {
                    self.stable_epochs.count([&current.epoch], by);
                }
                for tasks in [&current.assigned, &current.revoking] {
                    add(
                        &mut self.task_bytes,
                        tasks_weight(tasks, OWNED_TASK_BYTES),
                        by,
                    );
                }
            }
            _ => {}
        }
    }

    /// The records that make this state. In reverse, it is an order in which Kafka can replay their tombstones.
    pub(crate) fn changes(&self) -> impl DoubleEndedIterator<Item = StreamsChange> {
        use StreamsChange as C;
        let topology = self
            .topology
            .iter()
            .map(|topology| C::Topology(Some(topology.clone())));
        let epoch = self.epoch.iter().map(|epoch| C::Epoch(Some(epoch.clone())));
        let members = (self.members.iter()).map(|(k, v)| C::Member(k.clone(), Some(v.clone())));
        let target_epoch = self.target_epoch.map(|epoch| C::TargetEpoch(Some(epoch)));
        let targets = (self.targets.iter()).map(|(k, v)| C::Target(k.clone(), Some(v.clone())));
        let currents = (self.currents.iter()).map(|(k, v)| C::Current(k.clone(), Some(v.clone())));
        topology
            .chain(epoch)
            .chain(members)
            .chain(target_epoch)
            .chain(targets)
            .chain(currents)
    }

    pub(crate) fn is_void(&self) -> bool {
        let has_epoch = self.epoch.is_some() || self.target_epoch.is_some();
        !has_epoch && !self.has_members() && self.targets.is_empty() && self.topology.is_none()
    }

    /// A member whose own record was unreadable still holds its tasks until its session ends.
    pub(crate) fn has_members(&self) -> bool {
        !self.members.is_empty() || !self.currents.is_empty()
    }

    pub(crate) fn weight(&self) -> usize {
        CONSUMER_GROUP_BYTES + self.bytes + self.task_bytes
    }

    pub(super) fn group_epoch(&self) -> i32 {
        self.epoch.as_ref().map_or(FIRST_EPOCH, |e| e.epoch)
    }

    pub(super) fn assignment_epoch(&self) -> i32 {
        self.target_epoch.map_or(FIRST_EPOCH, |e| e.epoch)
    }

    pub(crate) fn state(&self) -> State {
        let validated = self.epoch.as_ref().and_then(|epoch| epoch.validated);
        let stable = self.stable_epochs.0.get(&self.assignment_epoch());
        if !self.has_members() {
            State::Empty
        } else if self
            .topology
            .as_ref()
            .is_none_or(|topology| Some(topology.epoch) != validated)
        {
            State::NotReady
        } else if self.group_epoch() > self.assignment_epoch() {
            State::Assigning
        } else if stable.is_some_and(|count| *count as usize == self.members.len()) {
            State::Stable
        } else {
            State::Reconciling
        }
    }

    pub(super) fn current(&self, member_id: &str) -> &Current {
        self.currents.get(member_id).unwrap_or(&JOINING)
    }

    pub(super) fn target(&self, member_id: &str) -> &Tasks {
        static NONE: Tasks = Tasks::new();
        self.targets.get(member_id).unwrap_or(&NONE)
    }

    /// The members that hold a task, each with whether it is active there.
    pub(super) fn holders<'a>(&'a self, task: &'a Task) -> impl Iterator<Item = (&'a str, bool)> {
        let from = self.held.0.range((task.clone(), false, Arc::from(""))..);
        let of_task = from
            .map(|(key, _)| key)
            .take_while(move |key| key.0 == *task);
        of_task.map(|(_, is_active, member_id)| (&**member_id, *is_active))
    }

    /// The topics that the group consumes while it has members.
    pub(crate) fn subscribed_topics(&self) -> impl Iterator<Item = &String> {
        let topology = self.topology.iter().filter(|_| self.has_members());
        topology
            .flat_map(|topology| &topology.subtopologies)
            .flat_map(|one| one.inputs())
    }

    pub(super) fn static_member(&self, instance_id: &str) -> Option<&Arc<str>> {
        self.instances.owner(instance_id)
    }

    /// The member that a request names, unless another has taken over its instance id.
    pub(super) fn member(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<&Member, GroupError> {
        self.instances.check_owner(member_id, instance_id)?;
        let member = self
            .members
            .get(member_id)
            .ok_or(GroupError::UnknownMemberId)?;
        Ok(member)
    }
}
