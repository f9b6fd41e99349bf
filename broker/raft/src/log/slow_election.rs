//! Lets a group elect a leader when every majority includes a slow disk.
//!
//! openraft's timeouts are fixed, and it syncs a vote before it answers. A candidate therefore asks the voters ahead of
//! openraft, whose own request then needs no sync. Only the answers to that request count.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::VoteRequest;
use openraft::type_config::alias::WatchReceiverOf;
use ottla_log::StoreError;
use ottla_proto::limits::{DISK_WINDOW_MS, ELECTION_SLOW_SYNC_MS, ELECTION_TIMEOUT_MAX_MS};
use ottla_proto::peer::{self, Call, call, call_reply};
use tokio::time::{Instant, timeout};

use crate::disk::report::DiskState;
use crate::format::wire;
use crate::log::{GroupLog, lock};
use crate::model::types::{TypeConfig, Vote};
use crate::transport::peers::Peers;
use crate::transport::{Channel, node_of};

pub(crate) struct SlowElection {
    log: Arc<GroupLog>,
    peers: Arc<Peers>,
    /// Set once openraft runs.
    pub metrics: OnceLock<WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>>,
    voted_at: Mutex<Option<Instant>>,
}

impl SlowElection {
    pub fn new(log: Arc<GroupLog>, peers: Arc<Peers>) -> SlowElection {
        SlowElection {
            log,
            peers,
            metrics: OnceLock::new(),
            voted_at: Mutex::default(),
        }
    }

    /// Stores the vote. On slow disks, a candidate also waits for a majority to store it.
    pub async fn save_vote(&self, vote: &Vote) -> Result<(), StoreError> {
        let ask = async {
            if !vote.is_committed()
                && vote.leader_id().voted_for == self.log.replica
                && let Some(wait) = self.step_timeout()
            {
                let _ = timeout(wait, self.ask_ahead(*vote)).await;
            }
            Ok(())
        };
        tokio::try_join!(biased; self.log.save_vote(vote), ask)?;
        *lock(&self.voted_at) = Some(Instant::now());
        Ok(())
    }

    /// Whether the election of this replica's last vote may still be waiting for the disks.
    pub fn is_in_progress(&self) -> bool {
        let voted = self.step_timeout().zip(*lock(&self.voted_at));
        voted.is_some_and(|(wait, at)| at.elapsed() < wait)
    }

    /// The longest time between two steps of an election. `None` if a majority is fast, or none is reachable.
    pub fn step_timeout(&self) -> Option<Duration> {
        let (stalls, mut stall_ms) = (self.stalls_ms(), 0);
        for set in self.voter_sets() {
            let mut known = Vec::from_iter(set.iter().filter_map(|voter| stalls.get(voter)));
            known.sort();
            stall_ms = stall_ms.max(**known.get(set.len() / 2)?);
        }
        // The leader syncs and then its followers do, each behind a sync in progress. Without answers meanwhile,
        // it suspends its heartbeats for two election timeouts.
        let wait_ms = 4 * u64::from(stall_ms.min(DISK_WINDOW_MS)) + 3 * ELECTION_TIMEOUT_MAX_MS;
        (stall_ms >= ELECTION_SLOW_SYNC_MS).then(|| Duration::from_millis(wait_ms))
    }

    fn voter_sets(&self) -> Vec<BTreeSet<u64>> {
        self.metrics.get().map_or_else(Vec::new, |metrics| {
            let seen = metrics.borrow_watched();
            seen.membership_config
                .membership()
                .get_joint_config()
                .clone()
        })
    }

    /// The recent stalls of this replica and of the voters that can answer it.
    fn stalls_ms(&self) -> BTreeMap<u64, u32> {
        let mut reports = self.peers.disk_reports();
        reports.retain(|_, report| report.state != DiskState::Offline);
        let own = self.peers.disk.stall_ms.load(Ordering::Relaxed);
        let voters = self.voter_sets().into_iter().flatten();
        voters
            .filter_map(|voter| Some((voter, reports.get(&node_of(voter))?.stall_ms)))
            .chain([(self.log.replica, own)])
            .collect()
    }

    /// Returns once a majority has stored the vote, or all have answered.
    async fn ask_ahead(&self, vote: Vote) {
        let (me, last) = (self.log.replica, self.log.log_state().1);
        if !self.log.history.may_elect(last) {
            return;
        }
        let mut request = wire::put_vote_request(&VoteRequest::new(vote, last));
        let invited = self.log.invited.load(Ordering::Acquire);
        request.leadership_transfer = invited > 0 && invited == vote.leader_id().term - 1;
        let others = self.stalls_ms().into_keys().filter(|voter| *voter != me);
        let mut answers = FuturesUnordered::from_iter(others.map(|to| self.ask(to, &request)));
        let (sets, mut granted) = (self.voter_sets(), BTreeSet::from([me]));
        while sets
            .iter()
            .any(|set| (set & &granted).len() * 2 <= set.len())
            && let Some(answer) = answers.next().await
        {
            granted.extend(answer);
        }
    }

    /// Returns the voter if it grants the request.
    async fn ask(&self, to: u64, request: &peer::VoteRequest) -> Option<u64> {
        let call = Call {
            id: 0,
            group: self.log.id.0,
            from: self.log.replica,
            to,
            kind: Some(call::Kind::Vote(*request)),
        };
        let link = self.peers.get(node_of(to)).link(Channel::Control).await;
        match link.call(call).await.ok()?.result? {
            call_reply::Result::Vote(reply) => {
                wire::vote_reply(&reply).ok()?.vote_granted.then_some(to)
            }
            _ => None,
        }
    }
}
