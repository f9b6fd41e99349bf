//! Adds and removes voters of the metadata quorum on request (KIP-853). A change takes effect with its metadata record:
//! from then on, every leader works towards it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_client::Backoff;
use ottla_controller::{AppendError, ControllerError};
use ottla_proto::config::QuorumVoter;
use ottla_proto::ids::{NodeId, replica_id};
use ottla_proto::limits::{CONTROL_CALL_WAIT_MS, GROUP_MEMBERS, PREFERRED_LAG_MS};
use ottla_proto::metadata::{Image, OTTLA_VERSION};
use ottla_proto::peer::IntroduceReply;
use ottla_raft::{GroupStatus, MemberProgress, node_of};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout_at};
use uuid::Uuid;

use crate::base::identity::{directory_text, list};
use crate::base::voter_list::{LEVEL, VoterList, VoterRecord};
use crate::cluster::quorum_members::QuorumMembers;
use crate::controller_client::Controllers;
use crate::metadata::voters::Candidate;

/// A broker that forwards the request must get the response before it gives up.
const WAIT_MAX: Duration = Duration::from_millis(CONTROL_CALL_WAIT_MS - 2000);
const RESPONSE_WAIT: Duration = Duration::from_millis(PREFERRED_LAG_MS);

#[derive(Debug, thiserror::Error)]
pub enum VoterError {
    #[error(transparent)]
    Controller(#[from] ControllerError),
    #[error("changing voters needs {OTTLA_VERSION} {LEVEL}; raise it with `ottla feature upgrade`")]
    Level,
    #[error("the request names cluster {0}, which is not this one")]
    OtherCluster(String),
    #[error("node {0} is already a voter")]
    Duplicate(NodeId),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    TimedOut(String),
}

type Result<T> = std::result::Result<T, VoterError>;

pub struct VoterChanges {
    members: Arc<QuorumMembers>,
    controllers: Arc<Controllers>,
    changing: Mutex<()>,
}

/// The quorum at the start of a change.
struct Start<'a> {
    _only: MutexGuard<'a, ()>,
    image: Arc<Image>,
    /// The nodes that are to vote.
    listed: BTreeSet<NodeId>,
    /// The replica with which the node of the request votes.
    replica: Option<u64>,
}

/// Paces a wait for a condition.
struct Poll(Backoff, Instant);

impl Poll {
    fn until(deadline: Instant) -> Poll {
        Poll(
            Backoff::new(Duration::from_millis(20), Duration::from_millis(250)),
            deadline,
        )
    }

    /// Pauses, or fails with this message after the deadline.
    async fn pause(&mut self, message: String) -> Result<()> {
        if Instant::now() >= self.1 {
            return Err(VoterError::TimedOut(message));
        }
        sleep(self.0.next_delay()).await;
        Ok(())
    }
}

impl VoterChanges {
    pub fn new(members: Arc<QuorumMembers>, controllers: Arc<Controllers>) -> VoterChanges {
        VoterChanges {
            members,
            controllers,
            changing: Mutex::default(),
        }
    }

    /// Returns once the node votes. A nil `directory` stands for any.
    pub async fn add(
        &self,
        cluster_id: Option<&str>,
        voter: QuorumVoter,
        directory: Uuid,
        wait: Duration,
    ) -> Result<()> {
        let (id, deadline) = (voter.id, Instant::now() + wait.min(WAIT_MAX));
        let mut start = self.begin(cluster_id, id, deadline).await?;
        if start.listed.remove(&id) && start.replica.is_some() {
            return Err(VoterError::Duplicate(id));
        }
        if start.listed.len() >= GROUP_MEMBERS {
            return Err(VoterError::Invalid(format!(
                "the quorum has {GROUP_MEMBERS} voters, which is the maximum; remove one first"
            )));
        }
        let Some(reply) = self.members.introduce(&voter).await else {
            return Err(VoterError::TimedOut(format!(
                "controller {voter} does not respond. Start it first, and check the address of its controller listener"
            )));
        };
        let theirs = check_candidate(&start.image, &voter, directory, &reply)?;
        let record = self.record(&start, id, &theirs)?;
        let mut voters = record.list.voters.clone();
        voters.retain(|other| other.id != id);
        voters.push(voter.clone());

        let (known, replica) = (self.members.metadata.known_voters(), reply.replica);
        known.set_candidate(Some(Candidate { voter, replica }));
        let (since, mut poll) = (Instant::now(), Poll::until(deadline));
        while !self.following(since)?.contains(&replica) {
            let message = format!(
                "controller {id} has not caught up with the metadata yet; repeat the request"
            );
            poll.pause(message).await?;
        }
        self.commit(&start, record, &voters).await?;
        let added = self.wait_until(id, true, deadline).await;
        known.set_candidate(None);
        added
    }

    /// Returns once the node no longer votes. A nil `directory` stands for any.
    pub async fn remove(
        &self,
        cluster_id: Option<&str>,
        id: NodeId,
        directory: Uuid,
    ) -> Result<()> {
        let deadline = Instant::now() + WAIT_MAX;
        let start = self.begin(cluster_id, id, deadline).await?;
        if id < 0 {
            return Err(VoterError::Invalid(format!("{id} is not a node id")));
        }
        let refuse = |why: &str| Err(VoterError::NotFound(format!("node {id} {why}")));
        if start
            .replica
            .is_some_and(|replica| !is_in(replica, directory))
        {
            return refuse(&format!(
                "does not vote with directory {}",
                directory_text(directory)
            ));
        }
        if start.listed.contains(&id) {
            if start.listed.len() == 1 {
                return refuse("is the only voter; add another one first");
            }
            let record = self.record(&start, id, &VoterList::default())?;
            let mut voters = record.list.voters.clone();
            voters.retain(|voter| voter.id != id);
            self.commit(&start, record, &voters).await?;
        } else if start.replica.is_none() {
            return refuse(&format!(
                "is not a voter; the voters are {}",
                names(&start.listed)
            ));
        }
        self.wait_until(id, false, deadline).await
    }

    /// Waits for earlier changes. One that concerns node `id` need not finish, so that it can be repeated or reverted.
    async fn begin(
        &self,
        cluster_id: Option<&str>,
        id: NodeId,
        deadline: Instant,
    ) -> Result<Start<'_>> {
        // First, because this also explains why forwarding to an older controller has failed.
        let image = self.members.metadata.current();
        if image.cluster_id().is_some() && image.feature(OTTLA_VERSION) < LEVEL {
            return Err(VoterError::Level);
        }
        let busy = |_| VoterError::TimedOut("another change of the voters is in progress".into());
        let only = timeout_at(deadline, self.changing.lock())
            .await
            .map_err(busy)?;
        let mut poll = Poll::until(deadline);
        loop {
            self.members.controller.committed_offset().await?;
            let image = self.members.metadata.current();
            if let Some(other) = cluster_id.filter(|_| cluster_id != image.cluster_id()) {
                return Err(VoterError::OtherCluster(other.to_owned()));
            }
            let mut voters = self.status()?.members;
            voters.retain(|member| member.voter);
            let present: BTreeSet<_> = voters.iter().map(|voter| voter.node).collect();
            let record = VoterRecord::read(image.quorum_configs());
            let listed = record.map_or_else(|| present.clone(), |record| record.list.ids());
            let pending = &listed ^ &present;
            if pending.is_empty() || pending.contains(&id) {
                let replica = voters.iter().find(|v| v.node == id).map(|v| v.replica);
                return Ok(Start {
                    _only: only,
                    image,
                    listed,
                    replica,
                });
            }
            let (present, listed) = (names(&present), names(&listed));
            let message = format!(
                "the voters are still changing from {present} to {listed}. Start the missing controllers, or revert that change"
            );
            poll.pause(message).await?;
        }
    }

    /// The stored record, or the first one. `theirs` is the list of node `id`, if that is being added.
    fn record(&self, start: &Start<'_>, id: NodeId, theirs: &VoterList) -> Result<VoterRecord> {
        if let Some(record) = VoterRecord::read(start.image.quorum_configs()) {
            return Ok(record);
        }
        let own = self.members.metadata.known_voters().list();
        // A sole voter may know itself by a loopback address, or by none.
        let lists = if start.listed.len() == 1 {
            [theirs, &own]
        } else {
            [&own, theirs]
        };
        let mut record = VoterRecord::default();
        for other in &start.listed {
            let found = lists.iter().find_map(|list| list.find(*other));
            if found.is_none() && *other != id {
                return Err(VoterError::Invalid(format!(
                    "the active controller's configuration does not name voter {other}. Finish the rolling change of the \
                     voters first, or remove that voter"
                )));
            }
            record.list.voters.extend(found.cloned());
        }
        Ok(record)
    }

    /// Stores the new voters, if a majority of them is in sync.
    async fn commit(
        &self,
        start: &Start<'_>,
        record: VoterRecord,
        voters: &[QuorumVoter],
    ) -> Result<()> {
        let record = record.replaced_by(voters);
        let (mut ids, since) = (record.list.ids(), Instant::now());
        // Listed nodes that have not joined, as after a recovery, count only once they have caught up.
        let members = self.status()?.members;
        ids.retain(|id| {
            members
                .iter()
                .any(|m| m.node == *id && (m.voter || !start.listed.contains(id)))
        });
        let mut poll = Poll::until(since + RESPONSE_WAIT);
        loop {
            let absent = &ids - &self.following(since)?.into_iter().map(node_of).collect();
            if absent.len() * 2 < ids.len() {
                return Ok(self.members.store(&start.image, record).await?);
            }
            let message = format!(
                "voters {} would have no majority without {}. Start or remove the voters that are down or lagging first",
                names(&ids),
                names(&absent)
            );
            let paused = poll.pause(message).await;
            paused.map_err(|error| VoterError::Invalid(error.to_string()))?;
        }
    }

    /// Asks whichever node leads, because this one hands over before it is removed.
    async fn wait_until(&self, id: NodeId, votes: bool, deadline: Instant) -> Result<()> {
        let mut poll = Poll::until(deadline);
        loop {
            let voters = match self.members.metadata.is_leader() {
                true => self.members.metadata.voters(),
                false => self.controllers.voters(false).await,
            };
            if voters.is_some_and(|all| all.iter().any(|v| node_of(v.replica) == id) == votes) {
                return Ok(());
            }
            poll.pause(format!(
                "the change of voter {id} is accepted, and still in progress"
            ))
            .await?;
        }
    }

    fn status(&self) -> Result<GroupStatus> {
        let status = self.members.metadata.quorum();
        Ok(status.ok_or(ControllerError::Append(AppendError::NotController))?)
    }

    /// The replicas that have answered, and have had the whole log, since then.
    fn following(&self, since: Instant) -> Result<Vec<u64>> {
        let is_recent = |ago: Option<Duration>| ago.is_some_and(|ago| ago <= since.elapsed());
        let follows = |m: &MemberProgress| is_recent(m.answered) && is_recent(m.caught_up);
        let members = self.status()?.members.into_iter();
        Ok(members.filter(follows).map(|m| m.replica).collect())
    }
}

fn names(ids: &BTreeSet<NodeId>) -> String {
    list(&Vec::from_iter(ids))
}

fn is_in(replica: u64, directory: Uuid) -> bool {
    directory.is_nil() || replica == replica_id(node_of(replica), directory)
}

/// Checks that the node at the voter's address is the one that the request means. Returns its voter list.
fn check_candidate(
    image: &Image,
    voter: &QuorumVoter,
    directory: Uuid,
    reply: &IntroduceReply,
) -> Result<VoterList> {
    let about = |why: &str| format!("the node at {}:{} {why}", voter.host, voter.port);
    let refuse = |why: &str| Err(VoterError::Invalid(about(why)));
    if reply.node_id != voter.id {
        return refuse(&format!("is node {}, not {}", reply.node_id, voter.id));
    }
    if reply.cluster_id.is_empty() || reply.starting {
        return Err(VoterError::TimedOut(about(
            "is still starting; repeat the request",
        )));
    }
    if Some(&*reply.cluster_id) != image.cluster_id() {
        return refuse(
            "belongs to another cluster. Start it on an empty data directory, and list both this cluster's controllers \
             and itself in its configuration",
        );
    }
    if !is_in(reply.replica, directory) {
        return refuse(&format!(
            "does not have directory {}",
            directory_text(directory)
        ));
    }
    if let Some(broker) = image.broker(voter.id) {
        if broker.replica_id() != reply.replica {
            return refuse(
                "has the id of a broker with another data directory. Choose another id, or unregister that broker",
            );
        }
        if broker.listeners.iter().any(|l| l.port == voter.port) {
            return refuse(
                "listens there as a broker. Give it the controller role, and name its controller listener",
            );
        }
    }
    match VoterList::parse(&reply.voters) {
        Some(list) if list.epoch.is_some() => Ok(list),
        _ => refuse(&format!(
            "does not support {OTTLA_VERSION} {LEVEL}; upgrade it"
        )),
    }
}
