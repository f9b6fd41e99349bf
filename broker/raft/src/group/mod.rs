//! A replication group as the broker uses it.

mod catch_up;
pub mod corruption;
pub mod directory;
pub mod disk_pressure;
pub mod election;
pub mod members;
pub mod migration;
mod recovery;
mod split;
mod transactions;
pub mod trim;
pub mod usage;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use ottla_log::{BatchRead, IndexRow, StoreError, Trouble};
use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::PRODUCER_MEMORY_LIMIT;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::disk::report::DiskState;
use crate::group::members::Followers;
use crate::log::GroupLog;
use crate::log::slow_election::SlowElection;
use crate::model::command::{Command, Outcome};
use crate::model::producers::ProducerPage;
use crate::model::tuning::Tuning;
use crate::model::types::LogId;
use crate::off_reactor;
use crate::partition::Partition;
use crate::replication::Raft;
use crate::replication::catch_up::GroupThrottle;
use crate::replication::disk_state::Room;
use crate::replication::lease::Lease;
use crate::replication::sequencer::{AppendError, AppendOrder, Request};
use crate::transport::node_of;
use crate::transport::peers::Peers;

/// An append whose place in the log order is taken; await its outcome, one per command.
pub struct Ticket {
    receiver: oneshot::Receiver<Result<Vec<Outcome>, AppendError>>,
    is_split: Arc<AtomicBool>,
}

impl Ticket {
    pub async fn outcome(self) -> Result<Vec<Outcome>, AppendError> {
        match self.receiver.await.unwrap_or(Err(AppendError::Stopped)) {
            Err(AppendError::Stopped) if self.is_split.load(Ordering::Acquire) => {
                Err(AppendError::Unknown)
            }
            outcome => outcome,
        }
    }
}

pub struct Group {
    pub id: GroupId,
    /// This replica's id in the group.
    pub replica: u64,
    pub(crate) log: Arc<GroupLog>,
    pub(crate) raft: Raft,
    pub(crate) requests: mpsc::UnboundedSender<Request>,
    /// See [`AppendOrder`]. The sequencer counts them.
    pub(crate) append_failures: Arc<AtomicU64>,
    pub(crate) peers: Arc<Peers>,
    /// Of the old records that it sends to others.
    pub(crate) throttle: Arc<GroupThrottle>,
    pub(crate) tuning: Tuning,
    pub(crate) lease: Arc<Lease>,
    pub(crate) room: Arc<Room>,
    pub(crate) slow_election: Arc<SlowElection>,
    /// Until then this replica votes for nobody, itself included: it may have promised so before it started again.
    pub(crate) votes_from: Instant,
    /// The last term whose leader has handed over: nothing is promised to it any more.
    pub(crate) freed_term: AtomicU64,
    /// Who follows, and how closely; kept while this replica leads.
    pub(crate) followers: Mutex<Followers>,
    /// Counts how often this replica led without a majority for too long.
    pub(crate) lost: watch::Sender<u64>,
    /// The membership that no longer has this replica, once its leader said so.
    pub(crate) removed: watch::Sender<Option<LogId>>,
    /// Held while a snapshot is received.
    pub(crate) receiving: tokio::sync::Mutex<()>,
    /// Replicas that said that their data is damaged, and when.
    pub(crate) suspects: Mutex<BTreeMap<u64, Instant>>,
    /// The partitions in which this replica has found corrupt data that is not repaired.
    pub(crate) corrupt: Mutex<Vec<PartitionId>>,
    /// Its children have replaced it.
    pub(crate) is_split: Arc<AtomicBool>,
    /// When this follower last accepted a heartbeat.
    pub(crate) heartbeat_at: Mutex<Option<Instant>>,
}

impl Group {
    /// As [`Group::try_partition`]; after an error, a partition that serves nothing.
    pub fn partition(&self, id: PartitionId) -> Arc<Partition> {
        self.log.partition(id)
    }

    /// The partition, created if the log has not seen it.
    ///
    /// # Errors
    /// Its state was lost and its stored batches cannot be read. It must stay offline.
    pub fn try_partition(&self, id: PartitionId) -> Result<Arc<Partition>, StoreError> {
        self.log.try_partition(id)
    }

    /// Every partition that the group's log or a caller has named.
    pub fn partition_ids(&self) -> Vec<PartitionId> {
        self.log.partition_ids()
    }

    /// Whether the metadata of this node, or of a follower that has received records for the partition, has deleted it.
    /// Call it after an append has committed, before acknowledging it.
    pub fn is_deleted(&self, partition: PartitionId) -> bool {
        self.peers.deletions.contains(partition)
    }

    /// The leader epoch in which this replica serves: it leads, has applied an entry of that term, and
    /// a majority has answered it within the lease. A reader that must not see an old leader's answer
    /// asks once more after it has read: a process that was paused in between finds its lease over.
    ///
    /// openraft shuts a group's instance down when its storage fails, and leaves the leader and the vote that it
    /// published: a replica alone in its group goes on to serve reads of what is committed, as
    /// nobody else can have been elected. With others its lease is not renewed any more.
    pub fn leader_epoch(&self) -> Option<i32> {
        if self.peers.disk.is_offline() || self.is_split.load(Ordering::Acquire) {
            return None;
        }
        let term = self.log.applied_term();
        let alone = {
            let metrics = self.raft.server_metrics();
            let seen = metrics.borrow_watched();
            let has_led =
                seen.state == ServerState::Shutdown && seen.current_leader == Some(self.replica);
            if !(seen.state.is_leader() || has_led) || seen.vote.leader_id().term != term {
                return None;
            }
            let voters = seen.membership_config.membership().get_joint_config();
            voters.len() == 1 && voters[0].len() == 1
        };
        (alone || self.lease.holds(&self.raft)).then_some(term as i32)
    }

    /// Waits while this leader's lease has lapsed but its followers still wait for it, so that it may yet be renewed.
    #[doc(hidden)]
    pub async fn wait_for_lease(&self) {
        let (lease, raft) = (&self.lease, &self.raft);
        let (began, limit) = (Instant::now(), self.tuning.election_max);
        while began.elapsed() < limit && lease.would_hold(raft, limit) && !lease.holds(raft) {
            tokio::time::sleep(self.tuning.heartbeat / 10).await;
        }
    }

    /// Waits until this replica serves as leader; the leader epoch.
    pub async fn wait_for_leadership(&self, timeout: Duration) -> Option<i32> {
        let deadline = tokio::time::Instant::now() + timeout;
        let mut applied = self.raft.metrics();
        loop {
            if let Some(epoch) = self.leader_epoch() {
                return Some(epoch);
            }
            // Applying is published after it happened, so a change may come a moment late.
            let soon = (tokio::time::Instant::now() + Duration::from_millis(20)).min(deadline);
            if let Ok(Err(_stopped)) = tokio::time::timeout_at(soon, applied.changed()).await {
                tokio::time::sleep_until(soon).await;
            }
            if tokio::time::Instant::now() >= deadline {
                return self.leader_epoch();
            }
        }
    }

    /// Takes the next place in the group's order for these commands, in the leader epoch of now. `bytes`
    /// is their record data.
    pub fn append(
        &self,
        commands: Vec<Command>,
        bytes: usize,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Ticket {
        match self.leader_epoch() {
            Some(epoch) => self.append_in_epoch(epoch, commands, bytes, permit),
            None => {
                let (reply, receiver) = oneshot::channel();
                let _ = reply.send(Err(AppendError::NotLeader));
                self.ticket(receiver)
            }
        }
    }

    /// As [`Group::append`], in the leader epoch that the caller has seen: under any other one nothing
    /// is appended, even if this replica leads again.
    pub fn append_in_epoch(
        &self,
        epoch: i32,
        commands: Vec<Command>,
        bytes: usize,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Ticket {
        self.append_in_order(self.append_order(epoch), commands, bytes, permit)
    }

    /// The order for appends that depend on no earlier one whose outcome is still unknown.
    pub fn append_order(&self, epoch: i32) -> AppendOrder {
        let failures = self.append_failures.load(Ordering::Acquire);
        AppendOrder { epoch, failures }
    }

    /// As [`Group::append_in_epoch`], for a caller that does not wait for one outcome before its next append.
    pub fn append_in_order(
        &self,
        order: AppendOrder,
        commands: Vec<Command>,
        bytes: usize,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Ticket {
        let (reply, receiver) = oneshot::channel();
        // A refused send drops `reply`, and the ticket says that the group has stopped.
        let _ = self.requests.send(Request {
            order,
            commands,
            bytes,
            reply,
            permit,
            queued: Instant::now(),
        });
        self.ticket(receiver)
    }

    fn ticket(&self, receiver: oneshot::Receiver<Result<Vec<Outcome>, AppendError>>) -> Ticket {
        let is_split = self.is_split.clone();
        Ticket { receiver, is_split }
    }

    /// Asks for room for a batch's producer, before anything is appended. A new inline producer is refused when those of
    /// the groups that this node leads fill their share of the memory.
    pub fn admit_producer(
        &self,
        partition: &Partition,
        producer_id: i64,
    ) -> Result<(), AppendError> {
        let memory = &self.log.producers.memory;
        if memory.has_room()
            || partition.stores_producers()
            || partition.knows_producer(producer_id)
        {
            return Ok(());
        }
        let why = format_args!("recently active ones fill their share of ottla.memory.bytes");
        memory.refused(&PRODUCER_MEMORY_LIMIT, why);
        Err(AppendError::TooManyProducers)
    }

    /// Whether the producer has written to the partition. Reads the disk if it is not in memory.
    pub async fn knows_producer(&self, partition: &Partition, id: i64) -> Result<bool, StoreError> {
        let is_in_memory = partition.knows_producer(id);
        if is_in_memory || !partition.stores_producers() {
            return Ok(is_in_memory);
        }
        let (store, rows, partition) = (
            self.log.store.clone(),
            self.log.producer_rows(),
            partition.id,
        );
        off_reactor(move || Ok(rows.get(&*store, partition, id)?.is_some())).await
    }

    /// A page of the partition's producers at the high watermark, from id `from` on.
    pub async fn producers(
        &self,
        partition: &Arc<Partition>,
        from: i64,
    ) -> Result<ProducerPage, StoreError> {
        self.log.producer_page(partition, from).await
    }

    /// Reads committed batches: the cache first, then the disk. Blocks on the disk; see
    /// [`Partition::read_cached`] for what is returned.
    pub fn read(
        &self,
        partition: &Partition,
        offset: i64,
        end_offset: i64,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        if let Some(found) = partition.read_cached(offset, end_offset, max_bytes) {
            return Ok(found);
        }
        let log = &self.log;
        let read = |end| log.committed_batches(partition.id, offset, end, max_bytes);
        let found = log.gaps.read_before(partition.id, offset..end_offset, read);
        found.map_err(|error| self.unreadable(error))
    }

    /// [`Group::read`] for partitions of any groups of one node, within the limits of
    /// [`Store::batches_of`](ottla_log::Store::batches_of). Blocks on the disk.
    #[doc(hidden)]
    pub fn read_together(
        reads: &[(&Group, &Partition, Range<i64>, usize)],
        max_bytes: usize,
    ) -> Vec<Result<Vec<Bytes>, StoreError>> {
        let Some((first, ..)) = reads.first() else {
            return Vec::new();
        };
        let stored = reads.iter().map(|(group, partition, offsets, max_bytes)| {
            let end = group.log.gaps.readable_end(partition.id, offsets.clone());
            BatchRead::new(partition.id, offsets.start..end, *max_bytes)
        });
        let results = first
            .log
            .store
            .batches_of(&Vec::from_iter(stored), max_bytes);
        let results = results.into_iter().zip(reads);
        let results = results.map(|(result, (group, partition, offsets, _))| match result {
            None => Ok(Vec::new()),
            // The offsets can be in a gap, or in a write that is still queued.
            Some(Ok(found)) if found.is_empty() => {
                group.read(partition, offsets.start, offsets.end, 1)
            }
            Some(result) => result.map_err(|error| group.unreadable(error)),
        });
        results.collect()
    }

    fn unreadable(&self, error: StoreError) -> StoreError {
        match error {
            // Clients try again, and soon find another leader, or this replica healed.
            StoreError::Damaged { .. } if !self.is_alone() => {
                StoreError::Healing(error.to_string().into())
            }
            error => error,
        }
    }

    /// The last row of the sparse index at or below `offset`. Blocks on the disk.
    pub fn index_at(
        &self,
        partition: PartitionId,
        offset: i64,
    ) -> Result<Option<IndexRow>, StoreError> {
        self.log.store().index_at(partition, offset)
    }

    /// Writes a checkpoint now.
    pub async fn checkpoint(&self) {
        if let Some(mut checkpoint) = self.log.checkpoint_unless_installing()
            && let Err(error) = checkpoint.stored().await
        {
            tracing::error!(%error, group = %self.id, "failed to write a Raft checkpoint");
        }
    }

    pub(crate) async fn shutdown(&self) {
        self.log.close();
        let has_failed = matches!(self.log.store().trouble(), Some(Trouble::Failed(_)));
        // A checkpoint only shortens the next start, and costs a sync for each group.
        if !has_failed && self.peers.disk.state() == DiskState::Healthy {
            self.checkpoint().await;
        }
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::error!(%error, group = %self.id, "a Raft group did not stop cleanly");
        }
    }

    /// True if this replica is the only voter there is.
    pub(crate) fn is_alone(&self) -> bool {
        let metrics = self.raft.server_metrics();
        let seen = metrics.borrow_watched();
        let mut voters = seen.membership_config.membership().voter_ids();
        voters.next() == Some(self.replica) && voters.next().is_none()
    }

    /// The node this replica lives on.
    pub fn node(&self) -> NodeId {
        node_of(self.replica)
    }
}
