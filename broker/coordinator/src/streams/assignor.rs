//! The sticky task assignor.
//!
//! The numbers of active tasks of any two members differ by at most one. Within that balance a task stays where it is,
//! or else goes to a process that has its state. No process gets two replicas of a task. Standby replicas go to the
//! processes whose tags differ most from those of the task's other replicas, and then follow the same preferences.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::{Member, Role, Task, TaskOffsets, Tasks};

/// One subtopology.
pub(super) struct Work<'a> {
    pub(super) id: &'a Arc<str>,
    pub(super) tasks: i32,
    /// For each task.
    pub(super) standbys: usize,
}

pub(super) struct Candidate<'a> {
    pub(super) member: &'a Member,
    pub(super) previous: &'a Tasks,
    pub(super) offsets: Option<&'a TaskOffsets>,
}

/// A task, and the members that have got a replica of it. The first has the active one.
struct Slot {
    task: Task,
    standbys: usize,
    holders: Vec<usize>,
    /// The member that had the active replica.
    previous: Option<usize>,
    /// The members that have its state, the most current first.
    warm: Vec<usize>,
}

/// Members are indexes into `candidates`.
struct Plan<'a> {
    candidates: &'a [Candidate<'a>],
    rack_tags: &'a [String],
    /// The members of each process.
    processes: Vec<Vec<usize>>,
    /// For each member, its process and its position in it.
    places: Vec<(usize, usize)>,
    targets: Vec<Tasks>,
    /// Number of tasks, position in the process, and member. The position spreads equal loads over processes.
    by_load: BTreeSet<(usize, usize, usize)>,
    /// Every member may have `share` tasks, and `extra` more members may have another one.
    share: usize,
    extra: usize,
}

/// Returns the target of each candidate. There must be at least one.
pub(super) fn assign(
    work: &[Work<'_>],
    candidates: &[Candidate<'_>],
    rack_tags: &[String],
) -> Vec<Tasks> {
    let mut plan = Plan::new(candidates, rack_tags);
    let mut slots = slots(work, candidates, plan.processes.len());
    // In this order, a member that must give up tasks keeps some of every subtopology.
    let mut across: Vec<usize> = (0..slots.len()).collect();
    across.sort_by_key(|index| slots[*index].task.1);

    plan.set_quota(slots.len());
    // And it first gives up those whose state is at a process that will take tasks.
    let takers = plan.takers();
    across.sort_by_cached_key(|index| {
        let mut warm = slots[*index].warm.iter();
        warm.any(|member| takers.contains(&plan.places[*member].0))
    });
    for &index in &across {
        if let Some(member) = slots[index]
            .previous
            .filter(|member| plan.has_room(*member))
        {
            plan.give(&mut slots[index], member);
        }
    }
    for &index in &across {
        if slots[index].holders.is_empty()
            && let Some(member) = plan.warm(&slots[index])
        {
            plan.give(&mut slots[index], member);
        }
    }
    for slot in slots.iter_mut().filter(|slot| slot.holders.is_empty()) {
        plan.give(slot, plan.least_loaded(slot));
    }

    plan.set_quota(slots.iter().map(|slot| 1 + slot.standbys).sum());
    for &index in &across {
        let slot = &mut slots[index];
        while slot.holders.len() <= slot.standbys
            && let Some(member) = plan.warm(slot)
        {
            plan.give(slot, member);
        }
    }
    for slot in &mut slots {
        while slot.holders.len() <= slot.standbys {
            plan.give(slot, plan.least_loaded(slot));
        }
    }
    plan.targets
}

fn slots(work: &[Work<'_>], candidates: &[Candidate<'_>], processes: usize) -> Vec<Slot> {
    /// A member's role, and then its reported offset.
    type Warmth = Reverse<(u8, i64)>;
    let mut warmth: HashMap<&Task, Vec<(Warmth, usize)>> = HashMap::new();
    let mut previous = HashMap::new();
    for (index, candidate) in candidates.iter().enumerate() {
        let offset = |task: &Task| {
            candidate
                .offsets
                .and_then(|offsets| offsets.get(task))
                .copied()
                .unwrap_or(0)
        };
        for (task, role) in candidate.previous {
            if role.is_active() {
                previous.insert(task, index);
            }
            let rank = 1 + u8::from(role.is_active());
            warmth
                .entry(task)
                .or_default()
                .push((Reverse((rank, offset(task))), index));
        }
        for (task, offset) in candidate.offsets.into_iter().flatten() {
            warmth
                .entry(task)
                .or_default()
                .push((Reverse((0, *offset)), index));
        }
    }
    let mut slots = Vec::new();
    for work in work {
        for partition in 0..work.tasks {
            let task = (work.id.clone(), partition);
            let mut warm = warmth.get(&task).cloned().unwrap_or_default();
            warm.sort_unstable();
            slots.push(Slot {
                standbys: work.standbys.min(processes - 1),
                holders: Vec::new(),
                previous: previous.get(&task).copied(),
                warm: warm.into_iter().map(|(_, member)| member).collect(),
                task,
            });
        }
    }
    slots
}

impl<'a> Plan<'a> {
    fn new(candidates: &'a [Candidate<'a>], rack_tags: &'a [String]) -> Plan<'a> {
        let (mut numbers, mut processes, mut places) =
            (BTreeMap::new(), Vec::<Vec<usize>>::new(), Vec::new());
        for (member, candidate) in candidates.iter().enumerate() {
            let process = *numbers
                .entry(&candidate.member.process_id)
                .or_insert(processes.len());
            processes.resize(numbers.len(), Vec::new());
            places.push((process, processes[process].len()));
            processes[process].push(member);
        }
        Plan {
            candidates,
            rack_tags,
            processes,
            by_load: places
                .iter()
                .enumerate()
                .map(|(member, (_, position))| (0, *position, member))
                .collect(),
            places,
            targets: vec![Tasks::new(); candidates.len()],
            share: 0,
            extra: 0,
        }
    }

    fn set_quota(&mut self, tasks: usize) {
        self.share = tasks / self.targets.len();
        let above = self
            .targets
            .iter()
            .filter(|target| target.len() > self.share)
            .count();
        self.extra = (tasks % self.targets.len()).saturating_sub(above);
    }

    /// The processes with a member that had less than its share of active tasks.
    fn takers(&self) -> BTreeSet<usize> {
        let members = self.candidates.iter().zip(&self.places);
        let below = members.filter(|(candidate, _)| {
            let roles = candidate.previous.values();
            roles.filter(|role| role.is_active()).count() < self.share
        });
        below.map(|(_, (process, _))| *process).collect()
    }

    fn has_room(&self, member: usize) -> bool {
        self.targets[member].len() < self.share + usize::from(self.extra > 0)
    }

    fn give(&mut self, slot: &mut Slot, member: usize) {
        let (load, position) = (self.targets[member].len(), self.places[member].1);
        if load == self.share {
            self.extra = self.extra.saturating_sub(1);
        }
        self.by_load.remove(&(load, position, member));
        self.by_load.insert((load + 1, position, member));
        let role = if slot.holders.is_empty() {
            Role::Active(0)
        } else {
            Role::Standby
        };
        self.targets[member].insert(slot.task.clone(), role);
        slot.holders.push(member);
    }

    /// In how many tags the member differs from all holders of the task. `None` if its process has a replica.
    fn distance(&self, slot: &Slot, member: usize) -> Option<usize> {
        let holders = || slot.holders.iter().copied();
        let tag = |member: usize, key: &String| self.candidates[member].member.tags.get(key);
        let differs = |key: &&String| {
            holders()
                .all(|holder| tag(member, key).is_some_and(|own| Some(own) != tag(holder, key)))
        };
        let is_free = holders().all(|holder| self.places[holder].0 != self.places[member].0);
        is_free.then(|| self.rack_tags.iter().filter(differs).count())
    }

    /// The least loaded of the members at the greatest distance. There must be a process without a replica.
    fn least_loaded(&self, slot: &Slot) -> usize {
        let mut best: Option<(usize, usize)> = None;
        for &(_, _, member) in &self.by_load {
            let distance = self.distance(slot, member);
            if distance > best.map(|(distance, _)| distance) {
                best = distance.map(|distance| (distance, member));
            }
            if distance == Some(self.rack_tags.len()) {
                break;
            }
        }
        best.expect("there are fewer replicas than processes").1
    }

    /// A member with room and at the greatest distance whose process has the task's state.
    fn warm(&self, slot: &Slot) -> Option<usize> {
        let greatest = self.distance(slot, self.least_loaded(slot));
        let far = slot
            .warm
            .iter()
            .copied()
            .filter(|member| self.distance(slot, *member) == greatest);
        far.flat_map(|member| {
            [member]
                .into_iter()
                .chain(self.processes[self.places[member].0].iter().copied())
        })
        .find(|member| self.has_room(*member))
    }
}
