//! Moves a member's current assignment one step towards its target.
//!
//! A member first revokes what it must give up, and stays in its epoch until it confirms that. It then enters the
//! target's epoch. It gets an active task once no other member runs it, and any task once no other member of its process
//! holds it, because they would share its state directory. A task that only changes its role stays with the member
//! throughout, so that its state stays open.

use std::sync::Arc;

use super::{Current, Edit, Role, StreamsChange, StreamsGroup, Task, Tasks};
use crate::consumer::Progress;

impl Edit<'_> {
    /// `owned` is what the member reports, if it does. Returns whether its assigned tasks changed.
    pub(super) fn reconcile(&mut self, id: &Arc<str>, owned: Option<&Tasks>) -> bool {
        let (group, current) = (self.group(), self.group().current(id));
        let may_advance = match current.progress {
            Progress::Stable => current.epoch != group.assignment_epoch(),
            Progress::Revoking => !owns_any(owned, &current.revoking),
            Progress::Waiting => true,
        };
        let Some(next) = may_advance.then(|| advance(group, id, owned)) else {
            return false;
        };
        let is_changed = next.assigned != current.assigned;
        if is_changed
            || (next.epoch, next.progress, &next.revoking)
                != (current.epoch, current.progress, &current.revoking)
        {
            self.write(StreamsChange::Current(id.clone(), Some(next)));
            self.watch_revocation(id);
        }
        if is_changed {
            self.endpoint_changed(id);
        }
        is_changed
    }
}

/// A member that reports nothing is assumed to own all that it was given. An active task is revoked once it is a standby.
fn owns_any(owned: Option<&Tasks>, tasks: &Tasks) -> bool {
    tasks.iter().any(|(task, role)| {
        owned.is_none_or(|owned| {
            owned
                .get(task)
                .is_some_and(|own| own.is_active() || !role.is_active())
        })
    })
}

fn advance(group: &StreamsGroup, id: &str, owned: Option<&Tasks>) -> Current {
    let (current, target) = (group.current(id), group.target(id));
    let (mut assigned, mut revoking) = (Tasks::new(), Tasks::new());
    for (task, role) in &current.assigned {
        let kept = target.get(task).map(|wanted| {
            if wanted.is_active() {
                *role
            } else {
                Role::Standby
            }
        });
        assigned.extend(kept.map(|role| (task.clone(), role)));
        revoking.extend((kept != Some(*role)).then(|| (task.clone(), *role)));
    }
    let previous_epoch = current.epoch;
    // A member that has just joined owns nothing, so it never stays in epoch 0.
    if owns_any(owned, &revoking) {
        let progress = Progress::Revoking;
        return Current {
            epoch: current.epoch,
            previous_epoch,
            progress,
            assigned,
            revoking,
        };
    }
    let (epoch, mut progress) = (group.assignment_epoch(), Progress::Stable);
    for (task, wanted) in target {
        if assigned
            .get(task)
            .is_some_and(|role| role.is_active() == wanted.is_active())
        {
            continue;
        } else if is_held_elsewhere(group, id, task, *wanted) {
            progress = Progress::Waiting;
        } else {
            assigned.insert(
                task.clone(),
                if wanted.is_active() {
                    Role::Active(epoch)
                } else {
                    Role::Standby
                },
            );
        }
    }
    Current {
        epoch,
        previous_epoch,
        progress,
        assigned,
        revoking: Tasks::new(),
    }
}

fn is_held_elsewhere(group: &StreamsGroup, id: &str, task: &Task, wanted: Role) -> bool {
    let process = |id: &str| group.members.get(id).map(|member| &member.process_id);
    let mut others = group.holders(task).filter(|(holder, _)| *holder != id);
    others.any(|(holder, is_active)| {
        (is_active && wanted.is_active()) || process(holder) == process(id)
    })
}
