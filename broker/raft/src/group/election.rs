//! When a replica ends its lease or starts an election before openraft's timers would.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use ottla_proto::limits::GROUP_WATCH_MS;

use crate::group::Group;
use crate::model::types::{self, RaftState, TypeConfig, Vote};
use crate::transport::node_of;
use crate::transport::peers::Presence;

/// Rounds of votes that a follower asks for when its leader's process is gone; then its timer goes on.
const QUICK_ROUNDS: u32 = 5;

impl Group {
    /// Whether this replica leads, and its term.
    pub(crate) fn role(&self) -> (bool, u64) {
        let metrics = self.raft.server_metrics();
        let seen = metrics.borrow_watched();
        (seen.state.is_leader(), seen.vote.leader_id().term)
    }

    /// True while this replica is about to serve or to learn its successor: it was just elected, is transferring
    /// leadership, or its lease has only just lapsed.
    pub fn is_changing_leader(&self) -> bool {
        if self.is_alone() || self.leader_epoch().is_some() {
            return false;
        }
        let recently = self.tuning.election_max * 2;
        let is_transferring = self.lease.handed_over_within(recently);
        match self.role() {
            (true, term) => {
                is_transferring
                    || (self.log.applied_term() != term
                        && self.lease.elected_within(term, recently))
                    || self.lease.answered_within(&self.raft, recently)
            }
            (false, _) => is_transferring && self.leader().is_none(),
        }
    }

    /// A leader that has lost its connections to a majority may be taken for gone: it stops to serve
    /// until a majority answers again.
    pub(crate) fn end_lease_if_cut_off(&self) {
        let (voters, _) = self.members();
        let there = |voter: &&u64| {
            **voter == self.replica || self.peers.presence(node_of(**voter)) == Presence::Connected
        };
        let connected = voters.iter().filter(there).count();
        if self.role().0 && connected * 2 <= voters.len() {
            self.lease.end();
        }
    }

    /// Where the leader's process is gone, this follower need not wait for it: it frees itself of its
    /// promise, and after its turn asks the others. They grant it if they have seen the same and its log
    /// is as long as theirs.
    pub(crate) async fn replace_gone_leader(&self) {
        let Some((vote, leader)) = self.gone_leader() else {
            return;
        };
        let (mut voters, _) = self.members();
        voters.remove(&leader);
        let Some(turn) = self.turn(self.replica, &voters) else {
            return;
        };
        // Addressed to the one who can't take it, a transfer does nothing but end the promise.
        let free = TransferLeaderRequest::new(vote, leader, None);
        let _ = self.raft.handle_transfer_leader(free).await;
        tokio::time::sleep(self.tuning.stagger * (turn + 1)).await;
        for _ in 0..QUICK_ROUNDS {
            if self.gone_leader() != Some((vote, leader)) {
                return;
            }
            tracing::info!(group = %self.id, leader, "the leader's process is gone; starting an election");
            let _ = self.raft.trigger().elect(true).await;
            tokio::time::sleep(self.tuning.stagger * voters.len() as u32).await;
        }
    }

    /// Where the leader's host is gone nothing tells of it but silence. Once no promise to it holds any more, this follower
    /// asks for votes after its turn. openraft's timers are drawn: they ask while promises hold, and then only after as
    /// long again.
    pub(crate) async fn replace_silent_leader(&self) {
        let Some((vote, heard_at)) = self.heard_leader_at().await else {
            return;
        };
        let free = self.tuning.election_max;
        let next_look = Duration::from_millis(GROUP_WATCH_MS);
        let silent = heard_at.elapsed();
        // Who is not elected soon leaves it to the timers.
        if silent + next_look < free || silent > free * 2 {
            return;
        }
        let (mut voters, _) = self.members();
        voters.remove(&vote.leader_id().voted_for);
        let Some(turn) = self.turn(self.replica, &voters) else {
            return;
        };
        let wait = (free + self.tuning.stagger * (turn + 1)).saturating_sub(silent);
        tokio::time::sleep(wait).await;
        if self.heard_leader_at().await == Some((vote, heard_at)) {
            let leader = vote.leader_id().voted_for;
            tracing::info!(group = %self.id, leader, "timed out waiting for the leader; starting an election");
            let _ = self.raft.trigger().elect(true).await;
        }
    }

    /// The vote of the leader that this replica follows, and when that was last heard.
    async fn heard_leader_at(&self) -> Option<(Vote, types::Instant)> {
        let heard = |state: &RaftState| (*state.vote_ref(), state.vote_last_modified());
        let (vote, heard_at) = self.raft.with_raft_state(heard).await.ok()?;
        let follows = vote.is_committed() && vote.leader_id().voted_for != self.replica;
        heard_at.filter(|_| follows).map(|at| (vote, at))
    }

    /// openraft ignores a leader's request to campaign, and does so by itself only after a transfer that it knows of. So the
    /// leader steps down first, by a vote in the next term for somebody who has not asked.
    pub(crate) async fn stand_again(&self, term: u64) {
        if !self.is_in_term(term).await {
            return;
        }
        let (voters, _) = self.members();
        let Some(other) = voters.into_iter().find(|voter| *voter != self.replica) else {
            return;
        };
        let last = self.raft.data_metrics().borrow_watched().last_log;
        let mut request = VoteRequest::new(Vote::new(term + 1, other), last);
        self.override_lease(&mut request).await;
        let _ = self.raft.vote(request).await;
        let _ = self.raft.trigger().elect(false).await;
    }

    /// Makes a request part of a leadership transfer from this replica's leader, whose lease then does not hold it back.
    /// The peer protocol does not name that leader. A delayed request cannot depose a later one, because its term is too low.
    pub(crate) async fn override_lease(&self, request: &mut VoteRequest<TypeConfig>) {
        let vote = self.raft.with_raft_state(|state| *state.vote_ref());
        request.leadership_transfer_from = vote.await.ok();
    }

    /// Whether the leader that this replica follows may count on it not to vote. openraft keeps that promise, but for one
    /// case: once it was freed of it in [`Group::replace_gone_leader`] it is free for as long as the term lasts, though the
    /// leader may be heard again.
    pub(crate) async fn has_promised(&self) -> bool {
        let Some((vote, heard_at)) = self.heard_leader_at().await else {
            return false;
        };
        let leader = vote.leader_id();
        leader.term != self.freed_term.load(Ordering::Acquire)
            && heard_at.elapsed() < self.tuning.election_max
            && !self.peers.is_process_gone(node_of(leader.voted_for))
    }

    /// The vote that the leader holds, and the leader, if its process is seen to be gone.
    fn gone_leader(&self) -> Option<(Vote, u64)> {
        let metrics = self.raft.server_metrics();
        let seen = metrics.borrow_watched();
        let leader = seen
            .current_leader
            .filter(|leader| *leader != self.replica)?;
        let gone = self.peers.is_process_gone(node_of(leader));
        (gone && seen.vote.is_committed()).then_some((seen.vote, leader))
    }
}
