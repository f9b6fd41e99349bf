//! Who belongs to a group, how closely each follows, and how that changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{EmptyNode, Instant as _};
use ottla_proto::ids::{GroupId, LogPosition, NodeId};
use ottla_proto::limits::{GROUP_MEMBERS, GROUP_WATCH_MS};
use ottla_proto::peer::{Call, call};
use tokio::time::Instant;

use crate::format::wire;
use crate::group::Group;
use crate::log::lock;
use crate::model::types::{LogId, TypeConfig};
use crate::transport::peers::Presence;
use crate::transport::shortage::Shortage;
use crate::transport::{Channel, node_of};

/// Entries that a follower may lack and still count as caught up: what is on its way at a time.
const NEARLY: u64 = 8;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("this replica is not the Raft group's leader")]
    NotLeader,
    #[error("another membership change of the Raft group is in progress")]
    InProgress,
    #[error("replica {0} is not a member of the Raft group")]
    NotMember(u64),
    #[error("the data of replica {0} is corrupt")]
    Damaged(u64),
    #[error("a Raft group must have 1 to {GROUP_MEMBERS} voters, not {0}")]
    Size(usize),
    /// It may or may not happen: look at the members.
    #[error("timed out; the outcome is unknown")]
    Late,
    #[error("the Raft group has stopped: {0}")]
    Stopped(String),
}

/// One member as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    pub replica: u64,
    pub node: NodeId,
    pub voter: bool,
    /// Entries of the leader's log that the member is not known to have.
    pub lag_entries: u64,
    /// How long ago it had all that the leader had; `None`: not since this leader was elected.
    pub caught_up: Option<Duration>,
    /// How long ago the leader asked what the member answered last; `None`: it has not answered this leader.
    pub answered: Option<Duration>,
    /// Of disk space, on another node.
    pub shortage: Shortage,
}

/// A group as its leader sees it. Positions count the entries of its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    pub leader_epoch: i32,
    /// Where the leader's log ends.
    pub end: u64,
    /// Where what a majority has ends.
    pub committed: u64,
    pub members: Vec<MemberProgress>,
}

/// Which members have the whole log, or when they last had it.
#[derive(Default)]
pub(crate) struct Followers {
    term: u64,
    caught_up: BTreeMap<u64, Instant>,
    /// Since when each has lacked something that the leader had at the look before.
    behind: BTreeMap<u64, Instant>,
    /// The end of the leader's log at the last look, and when that was.
    last_look: Option<(u64, Instant)>,
}

fn position(id: &LogId) -> LogPosition {
    LogPosition {
        term: id.leader_id.term,
        index: id.index,
    }
}

type Failure = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

fn error(failure: Failure) -> MembershipError {
    match failure {
        RaftError::Fatal(fatal) => MembershipError::Stopped(fatal.to_string()),
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => MembershipError::NotLeader,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(e)) => match e {
            ChangeMembershipError::InProgress(_)
            | ChangeMembershipError::UncommittedLeaderLog(_) => MembershipError::InProgress,
            ChangeMembershipError::LearnerNotFound(missing) => {
                MembershipError::NotMember(missing.node_id)
            }
            _ => MembershipError::Size(0),
        },
        RaftError::APIError(_) => MembershipError::Late,
    }
}

/// The first is another one in each group: else all that a broker leads would fall to one other when it is gone.
fn turn(group: GroupId, replica: u64, among: &BTreeSet<u64>) -> Option<u32> {
    let (place, count) = (among.iter().position(|id| *id == replica)?, among.len());
    let first = (group.0 as usize + count - 1) % count;
    Some(((place + count - first) % count) as u32)
}

impl Group {
    /// Voters and learners, as this replica knows them.
    pub fn members(&self) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let metrics = self.raft.server_metrics();
        let seen = metrics.borrow_watched();
        let membership = seen.membership_config.membership();
        (
            membership.voter_ids().collect(),
            membership.non_write_voter_ids().collect(),
        )
    }

    /// How many of these come before the replica where one of them is to lead.
    pub fn turn(&self, replica: u64, among: &BTreeSet<u64>) -> Option<u32> {
        turn(self.id, replica, among)
    }

    /// Those that are voters whichever way a change of members ends.
    fn lasting_voters(&self) -> BTreeSet<u64> {
        self.see_voter_sets(|sets| {
            let mut voters = sets.iter().cloned();
            let first = voters.next().unwrap_or_default();
            voters.fold(first, |lasting, config| &lasting & &config)
        })
    }

    /// The size of the smallest set of voters: a majority of it may be all that has an entry.
    pub fn fewest_voters(&self) -> usize {
        self.see_voter_sets(|sets| sets.iter().map(BTreeSet::len).min().unwrap_or(0))
    }

    /// Sets of voters, of each of which a majority decides: two while members change, or have begun to and nobody goes on
    /// with it, as the leader that did is gone or has given up waiting.
    pub fn voter_sets(&self) -> Vec<BTreeSet<u64>> {
        self.see_voter_sets(<[_]>::to_vec)
    }

    /// Looks at the sets where they are: every produce asks for their size.
    pub(crate) fn see_voter_sets<T>(&self, look: impl FnOnce(&[BTreeSet<u64>]) -> T) -> T {
        let metrics = self.raft.server_metrics();
        let seen = metrics.borrow_watched();
        look(seen.membership_config.membership().get_joint_config())
    }

    /// The voters, once they are applied here and nothing else is under way, and how far this leader's log says so: every
    /// other membership up to there was never committed, though a replica that nobody writes to may still know one.
    pub fn settled_voters(&self) -> Option<(BTreeSet<u64>, LogPosition)> {
        let metrics = self.raft.server_metrics();
        let effective = *metrics.borrow_watched().membership_config.log_id();
        let applied = lock(&self.log.applied);
        let membership = &applied.checkpoint.membership;
        let is_joint = membership.membership().get_joint_config().len() != 1;
        if effective.is_none() || *membership.log_id() != effective || is_joint {
            return None;
        }
        let voters = membership.membership().voter_ids().collect();
        Some((voters, position(applied.checkpoint.applied.as_ref()?)))
    }

    /// The replica that leads, as far as this one knows.
    pub fn leader(&self) -> Option<u64> {
        let metrics = self.raft.server_metrics();
        metrics.borrow_watched().current_leader
    }

    /// The replica that leads, unless its process is known to be gone: then another one soon will.
    pub fn present_leader(&self) -> Option<u64> {
        self.heard_leader().map(|(replica, _)| replica)
    }

    /// The same with its leader epoch: members hear of a new leader before the controller does.
    pub fn heard_leader(&self) -> Option<(u64, i32)> {
        let metrics = self.raft.server_metrics();
        let (leader, term) = {
            let seen = metrics.borrow_watched();
            (seen.current_leader?, seen.vote.leader_id().term)
        };
        let is_gone = self.peers.presence(node_of(leader)) == Presence::Gone;
        (!is_gone).then_some((leader, term as i32))
    }

    /// Every member's progress. Empty on a replica that does not lead.
    pub fn progress(&self) -> Vec<MemberProgress> {
        let (voters, learners) = self.members();
        let (last, matched) = self.replicated();
        let Some(matched) = matched else {
            return Vec::new();
        };
        // Before the first look of a term, any follower with an append in flight would count as out of sync.
        let (_, term) = self.role();
        if lock(&self.followers).term != term {
            self.look_at_followers(term);
        }
        let answers = self.answers();
        let followers = self
            .followers
            .lock()
            .expect("no code panics while it holds the followers");
        let member = |replica: &u64| {
            let own = *replica == self.replica;
            let has = if own {
                last
            } else {
                matched.get(replica).copied().unwrap_or(0)
            };
            let lag_entries = last.saturating_sub(has);
            let answered = match own {
                true => Some(Duration::ZERO),
                false => answers.get(replica).copied(),
            };
            let had_all = match lag_entries {
                0 => Some(Duration::ZERO),
                _ => followers.caught_up.get(replica).map(|at| at.elapsed()),
            };
            // Where nothing is appended, one whose host is gone lags behind nothing: only its silence tells. Of one that
            // is connected late answers count, too.
            let silent = match self.peers.presence(node_of(*replica)) {
                Presence::Connected => Duration::ZERO,
                Presence::Unknown | Presence::Gone => answered.unwrap_or_default(),
            };
            let caught_up = had_all.map(|ago| ago.max(silent));
            MemberProgress {
                replica: *replica,
                node: node_of(*replica),
                voter: voters.contains(replica),
                lag_entries,
                caught_up,
                answered,
                shortage: match own {
                    true => Shortage::None,
                    false => self.shortage(*replica),
                },
            }
        };
        voters.union(&learners).map(member).collect()
    }

    /// Where the group stands. `None` on a replica that does not lead.
    pub fn status(&self) -> Option<GroupStatus> {
        let leader_epoch = self.leader_epoch()?;
        let committed = {
            let metrics = self.raft.data_metrics();
            let seen = metrics.borrow_watched();
            seen.cluster_committed.map_or(0, |id| id.index + 1)
        };
        let members = self.progress();
        let (end, _) = self.replicated();
        Some(GroupStatus {
            leader_epoch,
            end: end.max(committed),
            committed,
            members,
        })
    }

    /// How long ago the leader asked what each follower has answered last.
    fn answers(&self) -> BTreeMap<u64, Duration> {
        let metrics = self.raft.data_metrics();
        let seen = metrics.borrow_watched();
        let answers = seen.heartbeat.iter().flatten();
        let answers = answers.filter_map(|(id, at)| Some((*id, at.as_deref()?.elapsed())));
        answers.collect()
    }

    /// Voters that had the whole log within `max_lag` (`replica.lag.time.max.ms`), this one among them:
    /// the in-sync replicas. A process that is known to be gone is not in sync, and has to catch up when it
    /// is back. While members change, those count that are voters before and after.
    pub fn in_sync(&self, max_lag: Duration) -> Vec<u64> {
        let there = |m: &MemberProgress| {
            m.replica == self.replica || self.peers.presence(m.node) != Presence::Gone
        };
        let progress = self.progress();
        let lasting = self.lasting_voters();
        let within = progress.iter().filter(|m| {
            lasting.contains(&m.replica)
                && m.caught_up.is_some_and(|ago| ago <= max_lag)
                && there(m)
        });
        self.without_degraded(within.map(|m| m.replica).collect())
    }

    /// Waits until this many voters have all that is applied here by now. False once fewer are in sync: they will not
    /// have it soon.
    pub async fn wait_for_copies(&self, copies: usize, max_lag: Duration) -> bool {
        let wanted = self.log.applied().applied.map_or(0, |id| id.index + 1);
        let mut news = self.raft.data_metrics();
        loop {
            let (_, Some(matched)) = self.replicated() else {
                return false;
            };
            // The followers can commit an entry before the leader has synced it.
            let has = |id: &&u64| matched.get(*id) >= Some(&wanted);
            if self.lasting_voters().iter().filter(has).count() >= copies {
                return true;
            }
            if self.in_sync(max_lag).len() < copies {
                return false;
            }
            // Who is not in sync any more is told by time alone.
            let look = Duration::from_millis(GROUP_WATCH_MS);
            if let Ok(Err(_stopped)) = tokio::time::timeout(look, news.changed()).await {
                return false;
            }
        }
    }

    /// Where the log ends (entries so far), and what each follower has of it.
    pub(crate) fn replicated(&self) -> (u64, Option<BTreeMap<u64, u64>>) {
        let metrics = self.raft.data_metrics();
        let seen = metrics.borrow_watched();
        let entries = |id: &Option<LogId>| id.map_or(0, |id| id.index + 1);
        let matched = seen.replication.as_ref();
        let matched = matched.map(|m| m.iter().map(|(id, at)| (*id, entries(at))).collect());
        (entries(&seen.last_log), matched)
    }

    /// Notes who has the whole log now.
    pub(crate) fn look_at_followers(&self, term: u64) {
        let (last, matched) = self.replicated();
        let now = Instant::now();
        let (voters, _) = self.members();
        let mut followers = self
            .followers
            .lock()
            .expect("no code panics while it holds the followers");
        if followers.term != term {
            // A new leader takes the voters for in sync until it knows better, as Kafka's does.
            let caught_up = voters.iter().map(|id| (*id, now)).collect();
            *followers = Followers {
                term,
                caught_up,
                behind: BTreeMap::new(),
                last_look: None,
            };
        }
        let matched = matched.unwrap_or_default();
        followers
            .caught_up
            .retain(|id, _| self.peers.presence(node_of(*id)) != Presence::Gone);
        let is_member = |id: &u64| voters.contains(id) || matched.contains_key(id);
        followers.caught_up.retain(|id, _| is_member(id));
        followers.behind.retain(|id, _| is_member(id));
        for (id, has) in matched {
            let (end, at) = match followers.last_look {
                _ if has >= last => (last, now),
                Some(look) => look,
                None => continue,
            };
            if has >= end {
                followers.caught_up.insert(id, at);
                followers.behind.remove(&id);
            } else {
                followers.behind.entry(id).or_insert(now);
            }
        }
        followers.last_look = Some((last, now));
    }

    /// For how long members have lacked something, as their leader sees it. Who keeps up is not among them.
    pub(crate) fn behind(&self) -> BTreeMap<u64, Duration> {
        let followers = self
            .followers
            .lock()
            .expect("no code panics while it holds the followers");
        let behind = followers.behind.iter();
        behind.map(|(id, since)| (*id, since.elapsed())).collect()
    }

    /// Adds a replica that receives the log and does not vote.
    pub async fn add_learner(
        &self,
        replica: u64,
        timeout: Duration,
    ) -> Result<(), MembershipError> {
        self.write_learner(replica, timeout).await.map(drop)
    }

    /// Writes that a replica is a learner; where that stands in the log.
    async fn write_learner(
        &self,
        replica: u64,
        timeout: Duration,
    ) -> Result<LogId, MembershipError> {
        if self.log.has_offline_partition() {
            return Err(MembershipError::Damaged(self.replica));
        }
        let added = self.raft.add_learner(replica, EmptyNode {}, false);
        let added = tokio::time::timeout(timeout, added).await;
        let done = added.map_err(|_| MembershipError::Late)?.map_err(error)?;
        Ok(done.log_id)
    }

    /// Waits until a member has (nearly) all that this leader has. A learner has to answer for an entry of now: it may have
    /// left, as its group's move was called back, and have come back with nothing, of which its leader hears only if there
    /// is something to send.
    pub async fn wait_caught_up(
        &self,
        replica: u64,
        timeout: Duration,
    ) -> Result<(), MembershipError> {
        let deadline = Instant::now() + timeout;
        let least = match self.members().1.contains(&replica) {
            // It changes nothing, and is an entry.
            true => self.write_learner(replica, timeout).await?.index + 1,
            false => 1,
        };
        loop {
            let (last, matched) = self.replicated();
            let Some(matched) = matched else {
                return Err(MembershipError::NotLeader);
            };
            let Some(has) = matched.get(&replica) else {
                return Err(MembershipError::NotMember(replica));
            };
            if *has >= least && last - (*has).min(last) <= NEARLY {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(MembershipError::Late);
            }
            tokio::time::sleep(Duration::from_millis(GROUP_WATCH_MS / 4)).await;
        }
    }

    /// Makes `voters` the group's voters, by joint consensus unless all their majorities overlap. New ones must be learners that have caught
    /// up; those left out are told that they are removed.
    pub async fn change_membership(
        &self,
        voters: BTreeSet<u64>,
        timeout: Duration,
    ) -> Result<(), MembershipError> {
        if voters.is_empty() || voters.len() > GROUP_MEMBERS {
            return Err(MembershipError::Size(voters.len()));
        }
        let (before, learners) = self.members();
        let removed: Vec<u64> = before
            .union(&learners)
            .filter(|m| !voters.contains(m))
            .copied()
            .collect();
        // Learners that are no voters to be stay: only voters are changed.
        let removed = removed.into_iter().filter(|m| before.contains(m));
        let change = self.raft.change_membership(voters.clone(), false);
        let change = tokio::time::timeout(timeout, change).await;
        let done = change.map_err(|_| MembershipError::Late)?.map_err(error)?;
        for replica in removed.filter(|m| *m != self.replica) {
            self.tell_removed(replica, done.log_id);
        }
        Ok(())
    }

    /// Takes a learner out of the group.
    pub async fn remove_learner(
        &self,
        replica: u64,
        timeout: Duration,
    ) -> Result<(), MembershipError> {
        let change = openraft::ChangeMembers::RemoveNodes(BTreeSet::from([replica]));
        let change = self.raft.change_membership(change, false);
        let change = tokio::time::timeout(timeout, change).await;
        let done = change.map_err(|_| MembershipError::Late)?.map_err(error)?;
        self.tell_removed(replica, done.log_id);
        Ok(())
    }

    /// Tells a replica that it is no member any more. It may be away: whoever decided the change tells
    /// it again when it comes back.
    fn tell_removed(&self, replica: u64, at: LogId) {
        let peer = self.peers.get(node_of(replica));
        let call = Call {
            id: 0,
            group: self.id.0,
            from: self.replica,
            to: replica,
            kind: Some(call::Kind::Removed(wire::put_log_id(&at))),
        };
        let wait = self.tuning.election_max;
        tokio::spawn(async move {
            let told = async {
                let link = peer.link(Channel::Control).await;
                link.call(call).await.ok()
            };
            let _ = tokio::time::timeout(wait, told).await;
        });
    }

    pub(crate) fn note_removed(&self, at: LogId) {
        let metrics = self.raft.server_metrics();
        let known = *metrics.borrow_watched().membership_config.log_id();
        if known < Some(at) {
            self.removed.send_replace(Some(at));
        }
    }

    /// The membership that no longer has this replica, once a leader has said so.
    pub fn removed_at(&self) -> Option<LogPosition> {
        let at = (*self.removed.borrow()).map(|at| position(&at));
        at.filter(|at| self.knows_none_after(*at))
    }

    /// Whether this replica knows no later membership than that. One that does may be a member again, and others
    /// count on what it has.
    pub fn knows_none_after(&self, at: LogPosition) -> bool {
        let metrics = self.raft.server_metrics();
        let known = *metrics.borrow_watched().membership_config.log_id();
        known.is_none_or(|known| position(&known) <= at)
    }

    /// Hands leadership to another voter, and waits until it has it.
    pub async fn transfer_leader(&self, to: u64, timeout: Duration) -> Result<(), MembershipError> {
        if self.leader() != Some(self.replica) {
            return Err(MembershipError::NotLeader);
        }
        if !self.members().0.contains(&to) {
            return Err(MembershipError::NotMember(to));
        }
        if self.is_suspect(to) {
            return Err(MembershipError::Damaged(to));
        }
        self.lease.hand_over(self.role().1);
        let asked = self.raft.trigger().transfer_leader(to).await;
        asked.map_err(|e| MembershipError::Stopped(e.to_string()))?;
        let mut metrics = self.raft.server_metrics();
        let led = async {
            while metrics.borrow_watched().current_leader != Some(to) {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        let done = tokio::time::timeout(timeout, led).await;
        done.map_err(|_| MembershipError::Late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_take_over_what_one_has_led() {
        // As they are made on three brokers: group 3 and then every third one are led by the third.
        for gone in 1..=3 {
            let others: BTreeSet<u64> = (1..=3).filter(|id| *id != gone).collect();
            let first = |group| {
                others
                    .iter()
                    .find(|id| turn(group, **id, &others) == Some(0))
            };
            let led = (0..4).map(|round| GroupId(gone as u32 + 3 * round));
            let next: BTreeSet<_> = led.filter_map(first).collect();
            assert_eq!(next.len(), 2, "without {gone}");
        }
        let all = BTreeSet::from([5, 6, 7]);
        let turns = all.iter().filter_map(|id| turn(GroupId(9), *id, &all));
        assert_eq!(turns.collect::<BTreeSet<_>>(), [0, 1, 2].into());
        assert_eq!(turn(GroupId(9), 8, &all), None);
    }
}
