//! Batches the heartbeats of idle groups, and pauses those of a leader without a majority.
//!
//! openraft's heartbeat timers have a random phase, so every group wakes the process and sends frames of its own. Idle groups
//! turn them off and share one phase instead: one wake-up, and one frame per peer. Leases and promises are unchanged.

use std::time::Duration;

use tokio::time::Instant;

use crate::group::Group;
use crate::log::lock;

/// Ticks without a new entry after which a group is idle.
const IDLE_TICKS: u32 = 5;

/// The next multiple of `period` after `origin`.
pub(crate) fn next_tick(origin: Instant, period: Duration) -> Instant {
    let periods = origin.elapsed().as_nanos() / period.as_nanos() + 1;
    origin + Duration::from_nanos((periods * period.as_nanos()) as u64)
}

#[derive(Default)]
pub(crate) struct Heartbeats {
    /// The index of the last entry, and the ticks since it changed.
    last: (Option<u64>, u32),
    is_idle: bool,
    /// Since when this replica has led without an answer from a majority.
    unanswered_since: Option<Instant>,
    is_paused: bool,
}

impl Heartbeats {
    /// Returns whether the group is idle and in contact with its leader or its followers.
    pub async fn tick(&mut self, group: &Group, leads: bool) -> bool {
        let last = group.log.log_state().1.map(|id| id.index);
        let ticks = match self.last {
            (known, ticks) if known == last => ticks.saturating_add(1),
            _ => 0,
        };
        self.last = (last, ticks);
        let is_recent = |at: Instant| at.elapsed() < group.tuning.heartbeat * 2;
        let is_in_contact = match leads {
            true => group.leader_epoch().is_some(),
            false => lock(&group.heartbeat_at).is_some_and(is_recent),
        };
        let is_idle = ticks >= IDLE_TICKS && is_in_contact;
        // Also in the tick that turns openraft's timer on again.
        if leads && (is_idle || self.is_idle) {
            let _ = group.raft.trigger().heartbeat().await;
        }
        self.set_idle(group, is_idle);
        is_idle
    }

    /// A leader that is heard but hears nobody must fall silent, so that its followers can elect another. It sends
    /// heartbeats between the pauses, in case they have returned. openraft's `quorum_loss_probe_interval` would also hold
    /// back the entries that give it a majority again.
    pub fn pause_if_unanswered(&mut self, group: &Group, leads: bool, term: u64) {
        let (lease, timeout) = (&group.lease, group.tuning.election_max);
        let is_unanswered = leads
            && !lease.elected_within(term, timeout)
            && !lease.answered_within(&group.raft, timeout);
        let since = self.unanswered_since.unwrap_or_else(Instant::now);
        self.unanswered_since = is_unanswered.then_some(since);
        let phase = since.elapsed().as_nanos() / (2 * timeout).as_nanos();
        let is_paused = is_unanswered && phase.is_multiple_of(2);
        if std::mem::replace(&mut self.is_paused, is_paused) != is_paused {
            group.raft.runtime_config().heartbeat(!is_paused);
        }
    }

    /// Call it with `false` before anything that may delay the next tick.
    pub fn set_idle(&mut self, group: &Group, is_idle: bool) {
        if std::mem::replace(&mut self.is_idle, is_idle) != is_idle {
            group.raft.runtime_config().tick(!is_idle);
        }
    }
}
