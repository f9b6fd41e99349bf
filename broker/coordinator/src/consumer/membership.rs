//! Admits, replaces and removes members, whichever protocol they use, and keeps their deadlines.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{ConsumerChange, ConsumerGroup, Current, Edit, Matched, Progress, Subscription};
use crate::timers::Timer;
use crate::{Decision, Event, GroupError, Now, Refusal, Shard};

/// A member that misses one of these is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Deadline {
    Session,
    Revoke,
    /// A classic member must send JoinGroup.
    Join,
    /// A classic member must send SyncGroup.
    Sync,
}

/// The changes that a heartbeat or JoinGroup request makes to its member.
pub(super) struct Update {
    pub(super) member_id: Arc<str>,
    /// The static member whose place it takes.
    pub(super) replaced: Option<Arc<str>>,
    /// `None` if it is unchanged. Set for a new member.
    pub(super) subscription: Option<Box<Subscription>>,
    /// The topics of a regular expression that is new to the group.
    pub(super) matched: Option<Matched>,
}

impl Shard {
    /// A static member that restarts is admitted to a full group, because it takes no more room.
    pub(super) fn check_size(
        &self,
        group: &ConsumerGroup,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), GroupError> {
        let is_full = group.members.len() >= self.config.consumer.max_size
            && !group.members.contains_key(member_id)
            && instance_id.and_then(|id| group.static_member(id)).is_none();
        match is_full {
            true => Err(GroupError::GroupMaxSizeReached),
            false => Ok(()),
        }
    }

    /// Checks that the update fits into a record and into memory. `group` need not be stored yet.
    pub(super) fn check_room(
        &self,
        id: &str,
        group: &ConsumerGroup,
        update: &Update,
        decision: &mut Decision,
    ) -> Result<(), GroupError> {
        let Some(new) = &update.subscription else {
            return Ok(());
        };
        let group_id = id.to_owned();
        let bytes = new.encode().len();
        if bytes > self.config.group_record_bytes_max {
            let refusal = Refusal::RecordSize { group_id, bytes };
            decision.refusals.push(refusal);
            return Err(GroupError::UnknownServerError);
        }
        let old_id = update.replaced.as_ref().unwrap_or(&update.member_id);
        let old = group.members.get(old_id).map(|old| old.weight(old_id));
        let stored = self.durable.consumer(id).map_or(0, ConsumerGroup::weight);
        let matched = update.matched.as_ref();
        let needed = new.weight(&update.member_id)
            + matched.map_or(0, |matched| matched.weight(&new.pattern))
            + (group.weight() - stored)
            + self.durable.bytes_to_pin(id);
        if !self.may_admit(id, needed, old) {
            decision.refusals.push(Refusal::Memory { group_id });
            return Err(GroupError::CoordinatorNotAvailable);
        }
        Ok(())
    }

    /// Gives the members of a loaded group new deadlines.
    pub(crate) fn restore_consumers(&mut self, now: Now, decision: &mut Decision, id: &str) {
        self.edit(now, decision, id, |edit| edit.start_deadlines());
    }

    pub(crate) fn on_deadline(
        &mut self,
        now: Now,
        decision: &mut Decision,
        id: &str,
        member_id: Arc<str>,
        deadline: Deadline,
    ) {
        let reason = match deadline {
            Deadline::Session => "its session expired",
            Deadline::Revoke => "it did not revoke its partitions within the rebalance timeout",
            Deadline::Join => "it did not rejoin within the rebalance timeout",
            Deadline::Sync => "it did not sync within the rebalance timeout",
        };
        self.edit(now, decision, id, |edit| {
            edit.remove(&member_id, reason);
            edit.members_left();
        });
    }
}

impl Edit<'_> {
    /// Stores the update and raises the group epoch if necessary. Returns whether the member's topics changed.
    pub(super) fn update(&mut self, update: Update) -> bool {
        let id = update.member_id;
        self.abandon_join(&id);
        if let Some(old_id) = update.replaced {
            self.replace(&old_id, &id);
        }
        let (mut resubscribed, mut has_new_assignor) = (false, false);
        if let Some(new) = update.subscription {
            let none = Box::default();
            let old = self.group().members.get(&id);
            let is_stored = old == Some(&new);
            let old = old.unwrap_or(&none);
            resubscribed = old.topics != new.topics || old.pattern != new.pattern;
            let pattern = new.pattern.clone();
            if !is_stored {
                let assignor = |edit: &Self| edit.group().assignor(&edit.shard.config.consumer);
                let before = (old.assignor != new.assignor).then(|| assignor(self));
                self.write(ConsumerChange::Member(id.clone(), Some(new)));
                has_new_assignor = before.is_some_and(|before| before != assignor(self));
            }
            if let Some(matched) = update.matched {
                self.set_pattern(pattern, matched);
            }
            self.drop_unused_patterns();
        }
        resubscribed |= self.refresh_pattern(&id);
        self.refresh_epoch(resubscribed || has_new_assignor);
        resubscribed
    }

    /// Moves a static member's subscription and partitions to its new id.
    fn replace(&mut self, old_id: &Arc<str>, id: &Arc<str>) {
        let group = self.group();
        let member = group.members[old_id].clone();
        let target = group.target(old_id).clone();
        let current = Current {
            epoch: 0,
            previous_epoch: 0,
            ..group.current(old_id).clone()
        };
        // The id may be that of another member, whose partitions then need a new owner.
        let displaces = group.members.contains_key(id);
        self.remove(old_id, "a new member took over its instance id");
        self.write(ConsumerChange::Member(id.clone(), Some(member)));
        self.write(ConsumerChange::Target(id.clone(), Some(target)));
        self.write(ConsumerChange::Current(id.clone(), Some(current)));
        if displaces {
            self.drop_unused_patterns();
            self.refresh_epoch(true);
        }
    }

    /// Frees the member's partitions. Follow it with [`Edit::members_left`].
    pub(super) fn remove(&mut self, id: &Arc<str>, reason: &str) {
        self.cancel_deadlines(id);
        self.remove_viewer(id);
        self.forget_pace(id);
        self.write(ConsumerChange::Current(id.clone(), None));
        self.write(ConsumerChange::Target(id.clone(), None));
        self.write(ConsumerChange::Member(id.clone(), None));
        self.decision.events.push(Event::MemberRemoved {
            group_id: self.id.to_string(),
            member_id: id.to_string(),
            reason: reason.to_owned(),
        });
    }

    pub(super) fn members_left(&mut self) {
        if !self.downgrade(true) {
            self.drop_unused_patterns();
            self.refresh_epoch(true);
        }
    }

    pub(super) fn start_deadlines(&mut self) {
        let group = self.group();
        let ids = group.members.keys().chain(group.currents.keys());
        for id in ids.cloned().collect::<BTreeSet<_>>() {
            self.renew_session(&id);
            let group = self.group();
            if let Some(member) = group.members.get(&id).filter(|m| m.classic.is_none())
                && let current = group.current(&id)
                && current.progress == Progress::Revoking
                && current.epoch >= 0
            {
                self.set_deadline(&id, Deadline::Revoke, member.rebalance_timeout_ms);
            }
        }
    }

    pub(super) fn renew_session(&mut self, id: &str) {
        let member = self.group().members.get(id);
        let timeout_ms = match member.and_then(|member| member.classic.as_ref()) {
            Some(classic) => classic.session_timeout_ms,
            None => self.timing().session_timeout_ms,
        };
        self.set_deadline(id, Deadline::Session, timeout_ms);
    }

    pub(super) fn set_deadline(&mut self, id: &str, deadline: Deadline, timeout_ms: i32) {
        let timer = self.timer(id, deadline);
        let at_ms = self.now.steady_ms + i64::from(timeout_ms);
        self.shard.timers.set(timer, at_ms);
    }

    pub(super) fn cancel_deadline(&mut self, id: &str, deadline: Deadline) {
        let timer = self.timer(id, deadline);
        self.shard.timers.cancel(timer);
    }

    pub(super) fn cancel_deadlines(&mut self, id: &str) {
        use Deadline::{Join, Revoke, Session, Sync};
        for deadline in [Session, Revoke, Join, Sync] {
            self.cancel_deadline(id, deadline);
        }
    }

    pub(super) fn timer(&self, id: &str, deadline: Deadline) -> Timer {
        let stored = self.group().members.get_key_value(id);
        Timer::Consumer {
            group: self.id.clone(),
            member: stored.map_or_else(|| id.into(), |(id, _)| id.clone()),
            deadline,
        }
    }
}
