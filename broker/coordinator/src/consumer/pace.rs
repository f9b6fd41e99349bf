//! When a member looks for its next assignment.
//!
//! A response cannot be pushed, so it carries a shorter heartbeat interval if the member's assignment may change sooner.
//!
//! librdkafka's consumer also takes that interval as its request timeout, and keeps it until it gets another response. With
//! less than its round trip, it never gets one. So in the consumer protocol, only members with a known round trip get a
//! shorter interval. That of a joining member is unknown, and the coordinator holds its response instead.

use std::collections::HashMap;
use std::sync::Arc;

use super::{Assignment, Edit, Heartbeated, Progress, TargetEpoch, Timing};
use crate::timers::Timer;
use crate::{Decision, GroupError, Now, Response, Shard, Token};

/// A member that waits for another's partitions asks again after a quarter of the target's age, but no sooner than this.
const POLL_MS_MIN: i64 = 250;
/// The shortest interval in the consumer protocol, unless a shorter one is configured.
const CONSUMER_INTERVAL_MS_MIN: i64 = 500;
/// The longest time for which a response is held. It is also at most half the heartbeat interval.
const HOLD_MS_MAX: i32 = 2_500;

/// The time until a member's assignment may change, at most the configured heartbeat interval.
///
/// While assignments are delayed, this is the end of the delay even if none is pending: a member that joins later in the
/// delay will need partitions from this one.
pub(crate) fn next_check_ms(
    now: Now,
    timing: Timing,
    initial_delay_until_ms: Option<i64>,
    target: Option<TargetEpoch>,
    progress: Progress,
) -> i32 {
    let initial = initial_delay_until_ms.map(|until_ms| until_ms - now.steady_ms);
    let delay = initial.filter(|left_ms| *left_ms > 0);
    let delay = delay.or_else(|| target?.interval_left_ms(now, timing));
    let awaited = target.filter(|_| progress == Progress::Waiting);
    let age_ms = awaited.and_then(|target| target.age_ms(now));
    let poll = age_ms.map(|age_ms| (age_ms / 4).max(POLL_MS_MIN));
    let configured = i64::from(timing.heartbeat_interval_ms);
    delay.into_iter().chain(poll).fold(configured, i64::min) as i32
}

/// The members of one group of the consumer protocol. A member's entries go when it is removed.
#[derive(Debug, Default)]
pub(super) struct Paces {
    answered: HashMap<Arc<str>, Answered>,
    held: HashMap<Arc<str>, Held>,
}

/// A member's last response.
#[derive(Debug, Clone, Copy)]
struct Answered {
    at_ms: i64,
    /// The shortest time from a response to the next heartbeat, which is at least a round trip. Clients confirm an
    /// assignment at once, so it is then no more than that. It is forgotten with each full interval.
    round_trip_ms: Option<i64>,
}

/// A join that has no response yet.
#[derive(Debug, Clone, Copy)]
struct Held {
    token: Token,
    until_ms: i64,
}

impl Shard {
    /// Does for a held join what the member's next heartbeat would do.
    pub(crate) fn on_held_join(
        &mut self,
        now: Now,
        decision: &mut Decision,
        id: &str,
        member_id: &str,
    ) {
        self.edit(now, decision, id, |edit| {
            let held = edit.checked.paces.held.remove(member_id);
            let held = held.expect("the timer ends with its join");
            edit.assign();
            edit.reconcile(member_id, Some(&Assignment::new()), false);
            let waits = edit.group().current(member_id).progress == Progress::Waiting;
            let is_held = (waits || edit.is_target_delayed()) && edit.hold(member_id, held);
            if !is_held {
                edit.renew_session(member_id);
                let response = Response::ConsumerHeartbeat(edit.answer(member_id, true));
                edit.decision.reply(held.token, Ok(response));
            }
        });
    }
}

impl Edit<'_> {
    pub(super) fn next_check_ms(&self, member_id: &str) -> i32 {
        let group = self.group();
        next_check_ms(
            self.now,
            self.timing(),
            self.checked.delayed_until_ms,
            group.target_epoch,
            group.current(member_id).progress,
        )
    }

    /// The response to a ConsumerGroupHeartbeat that is sent now.
    pub(super) fn answer(&mut self, member_id: &str, with_assignment: bool) -> Heartbeated {
        let heartbeat_interval_ms = self.consumer_interval_ms(member_id);
        let current = self.group().current(member_id);
        Heartbeated {
            member_id: member_id.to_owned(),
            member_epoch: current.epoch,
            heartbeat_interval_ms,
            assignment: with_assignment.then(|| current.assigned.keys().copied().collect()),
        }
    }

    fn consumer_interval_ms(&mut self, member_id: &str) -> i32 {
        let (at_ms, configured) = (self.now.steady_ms, self.timing().heartbeat_interval_ms);
        let wanted = i64::from(self.next_check_ms(member_id));
        let answered = &mut self.checked.paces.answered;
        let Some(last) = answered.get_mut(member_id) else {
            let first = Answered {
                at_ms,
                round_trip_ms: None,
            };
            answered.insert(member_id.into(), first);
            return configured;
        };
        let round_trip_ms = (at_ms - last.at_ms).min(last.round_trip_ms.unwrap_or(i64::MAX));
        let safe = wanted.max(CONSUMER_INTERVAL_MS_MIN).max(2 * round_trip_ms);
        let interval = safe.min(configured.into()) as i32;
        *last = Answered {
            at_ms,
            round_trip_ms: (interval < configured).then_some(round_trip_ms),
        };
        interval
    }

    /// Holds the response to a join if the assignment interval leaves the member without partitions. Returns whether it does.
    pub(super) fn hold_join(&mut self, member_id: &str, token: Token) -> bool {
        let hold_ms = HOLD_MS_MAX.min(self.timing().heartbeat_interval_ms / 2);
        let until_ms = self.now.steady_ms + i64::from(hold_ms);
        self.is_target_delayed() && self.hold(member_id, Held { token, until_ms })
    }

    fn hold(&mut self, member_id: &str, held: Held) -> bool {
        let at_ms = self.now.steady_ms + i64::from(self.next_check_ms(member_id));
        let holds = at_ms <= held.until_ms && self.group().current(member_id).assigned.is_empty();
        if holds {
            self.checked.paces.held.insert(member_id.into(), held);
            let timer = self.hold_timer(member_id);
            self.shard.timers.set(timer, at_ms);
        }
        holds
    }

    /// Fails the member's held join, because it has sent another request or is removed.
    pub(super) fn abandon_join(&mut self, member_id: &str) {
        if let Some(held) = self.checked.paces.held.remove(member_id) {
            let timer = self.hold_timer(member_id);
            self.shard.timers.cancel(timer);
            let error = GroupError::UnknownMemberId.into();
            self.decision.reply(held.token, Err(error));
        }
    }

    /// For a member whose client is gone.
    pub(super) fn forget_pace(&mut self, member_id: &str) {
        self.abandon_join(member_id);
        self.checked.paces.answered.remove(member_id);
    }

    fn hold_timer(&self, member_id: &str) -> Timer {
        Timer::HeldJoin {
            group: self.id.clone(),
            member: member_id.into(),
        }
    }
}
