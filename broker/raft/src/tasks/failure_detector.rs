//! What a group of several members does besides answering: it notices a leader whose process is gone, ends
//! a lease that is cut off, measures its followers and their disks, and lets go of rows that nobody needs.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use ottla_proto::limits::{DELETED_LOOK_MS, FIRST_ELECTION_WAIT_MS, GROUP_WATCH_MS};
use tokio::time::Instant;

use crate::group::Group;
use crate::group::disk_pressure;
use crate::tasks::heartbeats::{Heartbeats, next_tick};
use crate::transport::node_of;
use crate::transport::peers::Presence;

/// Rounds in which the preferred replica of a new group asks for votes before its timer would.
const FIRST_ROUNDS: u32 = 20;

/// Watches a group until it stops.
pub(crate) async fn run(group: Weak<Group>, origin: Instant) {
    let Some(mut changes) = group.upgrade().map(|group| group.peers.changes()) else {
        return;
    };
    let (mut state, period) = (State::default(), Duration::from_millis(GROUP_WATCH_MS));
    let mut due = next_tick(origin, period);
    loop {
        let tick = tokio::time::sleep_until(due);
        let changed = tokio::select! {
            biased;
            changed = changes.changed() => match changed {
                Ok(()) => true,
                Err(_) => return,
            },
            () = tick => false,
        };
        let Some(group) = group.upgrade() else { return };
        if group.raft.metrics().borrow_watched().running_state.is_err() {
            return;
        }
        if changed {
            state.heartbeats.set_idle(&group, false);
            group.end_lease_if_cut_off();
            group.look_for_room(group.role().0);
            group.exempt_needed_voters();
            group.replace_gone_leader().await;
        } else {
            state.tick(&group).await;
            due = next_tick(origin, period);
        }
    }
}

#[derive(Default)]
struct State {
    /// The term in which this replica has been without a majority for too long.
    lost_term: Option<u64>,
    /// The last term in which this replica led, and since when.
    leading: Option<(u64, Instant)>,
    /// Since when this replica has been seen to lead a term that it has handed over.
    handing_over: Option<(u64, Instant)>,
    heartbeats: Heartbeats,
    purged: u64,
    next_retry: Option<Instant>,
    next_look: Option<Instant>,
}

impl State {
    async fn tick(&mut self, group: &Arc<Group>) {
        let (leads, term) = group.role();
        self.heartbeats.pause_if_unanswered(group, leads, term);
        let is_idle = self.heartbeats.tick(group, leads).await;
        if leads {
            group.look_at_followers(term);
            if group.leader_epoch().is_none() {
                // Without a majority, the heartbeats that would end a pause are suspended for seconds.
                group.room.clear_all_rejections();
            }
            self.notice_loss(group, term);
            self.notice_refusal(group, term).await;
        } else {
            (self.lost_term, self.handing_over) = (None, None);
            if !is_idle {
                group.replace_silent_leader().await;
            }
        }
        group.look_for_room(leads);
        group.exempt_needed_voters();
        group.log.persist_commit();
        self.forget_deleted(group);
        self.make_snapshot_for_unreadable(group).await;
        self.purge(group, leads).await;
    }

    /// Tells who waits for an append that its outcome is unknown, once a majority has been silent long.
    fn notice_loss(&mut self, group: &Group, term: u64) {
        if group.is_alone() {
            return;
        }
        let long = group.tuning.election_max * 2;
        let known = self.leading.filter(|(of, _)| *of == term);
        let (_, since) = *self.leading.insert(known.unwrap_or((term, Instant::now())));
        // The followers of a new leader, as after a split, may not have had time to answer.
        let is_new = since.elapsed() < long && !group.lease.is_handed_over(term);
        let silent = !is_new && !group.lease.answered_within(&group.raft, long);
        match silent {
            false => self.lost_term = None,
            true if self.lost_term == Some(term) => {}
            true => {
                tracing::warn!(group = %group.id, term, "the leader has lost contact with a majority of its Raft group");
                self.lost_term = Some(term);
                group.lost.send_modify(|n| *n += 1);
            }
        }
    }

    /// A leader that hands over does nothing more in its term. If nobody takes over, as the one that was to is gone, others
    /// may lack too much to be elected: then this replica stands again.
    async fn notice_refusal(&mut self, group: &Group, term: u64) {
        if !group.lease.is_handed_over(term) {
            self.handing_over = None;
            return;
        }
        let known = self.handing_over.filter(|(of, _)| *of == term);
        let (_, since) = *self
            .handing_over
            .insert(known.unwrap_or((term, Instant::now())));
        let wait = group.slow_election.step_timeout();
        if since.elapsed() > wait.unwrap_or(group.tuning.election_max * 2) {
            self.handing_over = None;
            tracing::info!(group = %group.id, term, "leadership transfer timed out; starting an election");
            group.stand_again(term).await;
        }
    }

    /// On a full disk what the group has deleted goes, though the log does not say so here yet.
    fn forget_deleted(&mut self, group: &Arc<Group>) {
        let is_due = self.next_look.is_none_or(|at| Instant::now() >= at);
        if is_due && group.is_stuck() {
            self.next_look = Some(Instant::now() + Duration::from_millis(DELETED_LOOK_MS));
            tokio::spawn(disk_pressure::forget_deleted(group.clone()));
        }
    }

    /// Entries that can't be read back are purged, so that openraft sends a snapshot instead.
    async fn make_snapshot_for_unreadable(&mut self, group: &Group) {
        let upto = group.log.unreadable.load(Ordering::Acquire);
        if upto == 0 || self.next_retry.is_some_and(|at| Instant::now() < at) {
            return;
        }
        let covered = group
            .log
            .stored_checkpoint()
            .applied
            .map_or(0, |id| id.index + 1);
        if covered < upto {
            let _ = group.raft.trigger().snapshot().await;
        } else {
            let _ = group.raft.trigger().purge_log(upto - 1).await;
        }
        if group
            .log
            .log_state()
            .0
            .is_some_and(|id| id.index + 1 >= upto)
        {
            let unreadable = &group.log.unreadable;
            let _ = unreadable.compare_exchange(upto, 0, Ordering::AcqRel, Ordering::Acquire);
        }
        self.next_retry = Some(Instant::now() + group.tuning.heartbeat);
    }

    /// Purges rows that every member has, and beyond a bound those that somebody still lacks.
    async fn purge(&mut self, group: &Group, leads: bool) {
        let covered = group
            .log
            .stored_checkpoint()
            .applied
            .map_or(0, |id| id.index);
        let beyond = group
            .log
            .purgeable(group.tuning.keep_row_bytes)
            .unwrap_or(0);
        let everybody = match group.replicated() {
            (_, Some(matched)) if leads => {
                let others = matched.iter().filter(|(id, _)| **id != group.replica);
                others
                    .map(|(_, has)| has.saturating_sub(1))
                    .min()
                    .unwrap_or(covered)
            }
            _ => 0,
        };
        let upto = everybody.max(beyond).min(covered);
        if upto >= self.purged + group.tuning.purge_entries {
            self.purged = upto;
            let _ = group.raft.trigger().purge_log(upto).await;
        }
    }
}

/// Lets a replica that has started again ask for votes once no lease can rest on its own any more: one member after the
/// other, as two at a time would split the votes.
pub(crate) async fn elect_later(group: Weak<Group>) {
    let from = group.upgrade().map(|group| {
        let turn = group.turn(group.replica, &group.members().0);
        group.votes_from + group.tuning.stagger * turn.unwrap_or(0)
    });
    let Some(from) = from else { return };
    tokio::time::sleep_until(from).await;
    if let Some(group) = group.upgrade() {
        group.raft.runtime_config().elect(true);
    }
}

/// Has the preferred replica of a new group ask for votes at once, until somebody leads.
pub(crate) async fn lead_first(group: Weak<Group>) {
    for _ in 0..FIRST_ROUNDS {
        let Some(group) = group.upgrade() else { return };
        let (_, term) = group.role();
        if group.leader().is_some() && term > 0 {
            return;
        }
        let _ = group.raft.trigger().elect(true).await;
        let pause = group.tuning.heartbeat / 2;
        drop(group);
        tokio::time::sleep(pause).await;
    }
}

/// Enables elections on a replica of a new group once the group has a leader, or the preferred replica is down or too
/// late. A busy broker can take longer than an election timeout to start its replica, and would otherwise lead nothing
/// until the next leader rebalance.
pub(crate) async fn elect_after_preferred(group: Weak<Group>, preferred: u64) {
    let deadline = Instant::now() + Duration::from_millis(FIRST_ELECTION_WAIT_MS);
    while let Some(group) = group.upgrade() {
        let has_leader = group.leader().is_some() && group.role().1 > 0;
        let is_down = group.peers.presence(node_of(preferred)) == Presence::Gone;
        if has_leader || is_down || Instant::now() >= deadline {
            return group.raft.runtime_config().elect(true);
        }
        drop(group);
        tokio::time::sleep(Duration::from_millis(GROUP_WATCH_MS)).await;
    }
}
