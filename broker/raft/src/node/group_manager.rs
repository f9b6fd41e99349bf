//! All replication groups of a broker, with what they share: storage, memory, peers, time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Config, EmptyNode, SnapshotPolicy};
use ottla_base::supervisor;
use ottla_log::{StateKey, Store, StoreError, Tag, Trouble};
use ottla_proto::ids::{GroupId, LogPosition, METADATA_GROUP, NodeId, PartitionId};
use ottla_proto::limits::GROUP_ENTRY_BYTES;
use ottla_proto::memory::MemoryShares;
use ottla_proto::metadata::{Image, Split};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;

use crate::disk::DiskHealth;
use crate::disk::store::MonitoredStore;
use crate::group::Group;
use crate::group::directory::Directory;
use crate::log::GroupLog;
use crate::log::history;
use crate::log::hold::ChooseHeld;
use crate::log::loss_recovery::{self, Remains};
use crate::log::slow_election::SlowElection;
use crate::log::split::{self, Role, split_replica};
use crate::log::storage::{LogStorage, StateMachine};
use crate::log::truncate;
use crate::model::tuning::{Clock, Tuning};
use crate::node::{raft_core, rpc_handler};
use crate::off_reactor;
use crate::partition::TailCache;
use crate::partition::producer_memory::ProducerMemory;
use crate::replication::Raft;
use crate::replication::catch_up::GroupThrottle;
use crate::replication::disk_state::Room;
use crate::replication::lease::Lease;
use crate::replication::network::Network;
use crate::replication::sequencer;
use crate::tasks::failure_detector;
use crate::tasks::producer_eviction;
use crate::tasks::producer_expiry;
use crate::tasks::repair;
use crate::transport::peers::Peers;
use crate::transport::{Channel, Connection, NoTransport, Transport};

#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("Raft group {0} failed to start: {1}")]
    Start(GroupId, String),
    #[error("this node is shutting down")]
    Stopping,
}

pub struct Groups {
    store: Arc<dyn Store>,
    tail_cache: Arc<TailCache>,
    producers: Arc<ProducerMemory>,
    permits: Arc<Semaphore>,
    append_queue_bytes: usize,
    clock: Clock,
    producer_expiration_ms: Arc<AtomicI64>,
    directory: Arc<Directory>,
    /// Set before the first group leaves the directory: whoever misses it there must not start it anew, while it
    /// still writes.
    stopping: AtomicBool,
    pub(super) peers: Arc<Peers>,
    /// False for a node that runs alone: its groups keep nothing for followers.
    clustered: bool,
    tuning: Tuning,
    checks_history: bool,
    /// The periodic tasks of all groups count their ticks from here.
    started: Instant,
}

impl Groups {
    /// Groups of a node that runs alone.
    pub fn new(store: Arc<dyn Store>, clock: Clock, memory: &MemoryShares) -> Groups {
        let (nobody, tuning) = (Arc::new(NoTransport), Tuning::default());
        let mut groups = Groups::clustered(store, clock, memory, nobody, tuning);
        groups.clustered = false;
        groups
    }

    /// Groups whose replicas on other nodes are reached over `transport`.
    pub fn clustered(
        store: Arc<dyn Store>,
        clock: Clock,
        memory: &MemoryShares,
        transport: Arc<dyn Transport>,
        tuning: Tuning,
    ) -> Groups {
        let disk = Arc::new(DiskHealth::new(memory.append_queue_bytes));
        Groups {
            store: Arc::new(MonitoredStore {
                inner: store,
                disk: disk.clone(),
            }),
            tail_cache: Arc::new(TailCache::new(memory.tail_cache_bytes)),
            producers: Arc::new(ProducerMemory::new(memory.producer_bytes)),
            permits: Arc::new(Semaphore::new(memory.append_queue_bytes)),
            append_queue_bytes: memory.append_queue_bytes,
            clock,
            producer_expiration_ms: Arc::new(AtomicI64::new(86_400_000)),
            directory: Arc::default(),
            stopping: AtomicBool::new(false),
            peers: Peers::new(transport, disk, memory.peer_bytes, tuning.seed),
            clustered: true,
            tuning,
            checks_history: true,
            started: Instant::now(),
        }
    }

    /// A fault for simulations to find: replicas follow a leader whose history differs from what they have committed,
    /// as in release 0.1.0.
    #[doc(hidden)]
    pub fn without_history_checks(mut self) -> Groups {
        self.checks_history = false;
        self
    }

    /// Whether other nodes may have replicas of these groups.
    pub fn is_clustered(&self) -> bool {
        self.clustered
    }

    /// `producer.id.expiration.ms` for entries built from now on.
    pub fn set_producer_expiration_ms(&self, expiration_ms: i64) {
        self.producer_expiration_ms
            .store(expiration_ms, Ordering::Relaxed);
    }

    /// Bytes of old records that may leave this node in a second for other replicas, all together. `None`: the rate
    /// follows commit latency, and first copies for learners stay within [`ottla_proto::limits::FIRST_COPY_BYTES_PER_S`].
    pub fn set_old_records_rate(&self, bytes_per_second: Option<u64>) {
        self.peers.throttle.set(bytes_per_second);
    }

    /// Gives [`Group::is_deleted`] this node's metadata. Only the first call has an effect.
    pub fn follow_deletions(&self, images: watch::Receiver<Arc<Image>>) {
        self.peers.deletions.follow(images);
    }

    /// Why the store does not take every write now.
    pub fn trouble(&self) -> Option<Trouble> {
        self.store.trouble()
    }

    pub fn disk(&self) -> &Arc<DiskHealth> {
        &self.peers.disk
    }

    /// The store. Reads and writes through this handle count towards [`Groups::disk`].
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// Bytes that may be on their way from one peer.
    pub fn peer_bytes(&self) -> usize {
        self.peers.in_flight_bytes
    }

    /// See [`Store::room_bytes`].
    pub fn room_bytes(&self) -> Option<u64> {
        self.store.room_bytes()
    }

    /// Bytes of records in the tail cache.
    pub fn tail_cache_bytes(&self) -> usize {
        self.tail_cache.bytes()
    }

    /// Bytes that idempotent producers take.
    pub fn producer_bytes(&self) -> usize {
        self.producers.bytes()
    }

    /// Waits for room for `bytes` of records. Taking it before [`Group::append`] bounds what is queued.
    pub async fn reserve(&self, bytes: usize) -> OwnedSemaphorePermit {
        let bytes = bytes.min(self.append_queue_bytes) as u32;
        self.permits
            .clone()
            .acquire_many_owned(bytes)
            .await
            .expect("the semaphore is never closed")
    }

    pub fn get(&self, id: GroupId) -> Option<Arc<Group>> {
        self.directory.get(id)
    }

    pub fn all(&self) -> Vec<Arc<Group>> {
        let groups = self.directory.running.read().expect("never poisoned");
        groups.values().cloned().collect()
    }

    /// The groups whose replica here has diverged from its leader. They are not started again, and keep their data.
    pub fn diverged(&self) -> watch::Receiver<BTreeSet<GroupId>> {
        self.directory.diverged.subscribe()
    }

    /// The groups that no longer replicate here, because they diverged or failed.
    pub fn stopped_groups(&self) -> BTreeSet<GroupId> {
        let has_failed = |g: &Arc<Group>| g.raft.metrics().borrow_watched().running_state.is_err();
        let mut stopped: BTreeSet<_> = self
            .all()
            .into_iter()
            .filter(has_failed)
            .map(|g| g.id)
            .collect();
        stopped.extend(self.directory.diverged.borrow().iter());
        stopped
    }

    /// Serves a connection that `node` has opened, until it ends.
    pub async fn serve(&self, node: NodeId, channel: Channel, connection: Connection) {
        let _inbound = self.clustered.then(|| self.peers.inbound(node));
        let here = rpc_handler::Here {
            directory: self.directory.clone(),
            store: self.store.clone(),
            peers: self.peers.clone(),
        };
        rpc_handler::serve(here, node, channel, connection).await;
    }

    /// Starts a group whose only member is `replica`, or continues it if it was here before.
    pub async fn start_alone(&self, id: GroupId, replica: u64) -> Result<Arc<Group>, GroupError> {
        self.start_only(id, replica, &[replica]).await
    }

    /// As [`Groups::start`], of a group that no other node has a replica of: where data was lost, it goes on with what
    /// is left.
    pub async fn start_only(
        &self,
        id: GroupId,
        replica: u64,
        members: &[u64],
    ) -> Result<Arc<Group>, GroupError> {
        self.start_holding(id, replica, members, true, None).await
    }

    /// Prepares a group that no other node has for [`Groups::start_only`] where this node has lost all of it: if the
    /// operator accepts that, it begins anew, in terms above `term`. `moved`: the partitions in it whose leader epochs have
    /// more than the term in them, and how much.
    pub async fn begin_again(
        &self,
        id: GroupId,
        replica: u64,
        term: u64,
        moved: Vec<(PartitionId, i32)>,
    ) -> Result<Remains, StoreError> {
        let store = self.store.clone();
        off_reactor(move || loss_recovery::begin_again(id, replica, &*store, term, moved)).await
    }

    /// Starts this node's replica of a group, or continues it. A group that has never run begins with
    /// `members`, which every one of them is given alike; the first is preferred to lead. Without
    /// members the replica waits until a leader adds it.
    pub async fn start(
        &self,
        id: GroupId,
        replica: u64,
        members: &[u64],
    ) -> Result<Arc<Group>, GroupError> {
        self.start_holding(id, replica, members, false, None).await
    }

    /// Whether data was lost since another replica of this node had the group: then `replica` begins with nothing,
    /// if others have it.
    pub async fn has_lost(&self, id: GroupId, replica: u64) -> Result<bool, StoreError> {
        let store = self.store.clone();
        off_reactor(move || truncate::has_lost(id, replica, &*store)).await
    }

    /// As [`Groups::start_only`] if `only_here`, and else as [`Groups::start`]. After a recovery, the partitions that
    /// `held` names are not served until [`Group::end_hold`].
    pub async fn start_holding(
        &self,
        id: GroupId,
        replica: u64,
        members: &[u64],
        only_here: bool,
        held: Option<ChooseHeld>,
    ) -> Result<Arc<Group>, GroupError> {
        let only_here = only_here || !self.clustered;
        if self.stopping.load(Ordering::Acquire) {
            return Err(GroupError::Stopping);
        }
        let fail = |e: String| GroupError::Start(id, e);
        let store = self.store.clone();
        // `ottla recover rejoin` discards the marker with the rest of the replica.
        let is_marked = move || {
            Ok(history::is_marked(id, &*store)? && !truncate::has_lost(id, replica, &*store)?)
        };
        if off_reactor(is_marked).await? {
            self.directory.note_diverged(id);
            return Err(fail(
                "this replica has diverged from its leader. The data directory may hold the only copy of \
                 acknowledged records: keep it, and see docs/operate/recover.md"
                    .to_owned(),
            ));
        }
        let (store, cache) = (self.store.clone(), self.tail_cache.clone());
        let producers = self.producers.clone();
        let open = move || {
            let log = GroupLog::open(id, replica, store, cache, producers, only_here)?;
            held.map_or(Ok(()), |choose| log.hold(choose)).map(|()| log)
        };
        let opened = off_reactor(open).await?;
        let log = Arc::new(opened);
        if !self.checks_history {
            log.history.skip_checks();
        }
        let config = self.config(id).map_err(|e| fail(e.to_string()))?;
        // Brokers that start wait for the metadata, whatever else is on its way.
        let throttle = match id {
            METADATA_GROUP => Arc::default(),
            _ => self.peers.throttle.clone(),
        };
        let throttle = GroupThrottle::new(throttle, self.clock.clone());
        let slow_election = Arc::new(SlowElection::new(log.clone(), self.peers.clone()));
        let storage = LogStorage {
            log: log.clone(),
            slow_election,
            append_bytes: GROUP_ENTRY_BYTES.min(self.peers.in_flight_bytes),
        };
        let machine = StateMachine::new(log.clone()).await;
        let lease = Arc::new(Lease::new(replica, self.tuning.lease));
        let room = Arc::new(Room::default());
        let network = Network {
            log: log.clone(),
            lease: lease.clone(),
            room: room.clone(),
            replica,
            peers: self.peers.clone(),
            throttle: throttle.clone(),
        };
        let seed = self.tuning.seed ^ replica ^ (id.0 as u64) << 48;
        let raft = raft_core::start(seed, replica, config, network, storage.clone(), machine);
        let raft = raft.await.map_err(fail)?;
        let _ = storage.slow_election.metrics.set(raft.server_metrics());
        let known = raft
            .is_initialized()
            .await
            .map_err(|e| fail(e.to_string()))?;
        // Before others reach it: a leader's first message would make it one that waits for a snapshot, and has no vote.
        if !known && members.contains(&replica) {
            let nodes: BTreeMap<_, _> = members.iter().map(|m| (*m, EmptyNode {})).collect();
            let began = raft.initialize(nodes).await;
            began.map_err(|e| fail(e.to_string()))?;
        }
        let group = self.run(id, (lease, room, throttle), storage, raft.clone(), known);
        let weak = Arc::downgrade(&group);
        // The metadata quorum has no preferred leader.
        let other_preferred = members
            .first()
            .filter(|first| **first != replica && id != METADATA_GROUP);
        if known && !group.is_alone() {
            tokio::spawn(supervisor::task(
                "raft-election",
                failure_detector::elect_later(weak),
            ));
        } else if let Some(preferred) = other_preferred.filter(|_| !known) {
            tokio::spawn(supervisor::task(
                "raft-election",
                failure_detector::elect_after_preferred(weak, *preferred),
            ));
        } else {
            raft.runtime_config().elect(true);
        }
        if known && group.is_alone() {
            // Nobody can be deposed by this.
            let elected = raft.trigger().elect(false).await;
            elected.map_err(|e| fail(e.to_string()))?;
        } else if !known && members.first() == Some(&replica) && members.len() > 1 {
            tokio::spawn(failure_detector::lead_first(Arc::downgrade(&group)));
        }
        Ok(group)
    }

    fn run(
        &self,
        id: GroupId,
        (lease, room, throttle): (Arc<Lease>, Arc<Room>, Arc<GroupThrottle>),
        LogStorage {
            log, slow_election, ..
        }: LogStorage,
        raft: Raft,
        known: bool,
    ) -> Arc<Group> {
        let (requests, receiver) = mpsc::unbounded_channel();
        let lost = watch::Sender::new(0);
        let (clock, expiration) = (self.clock.clone(), self.producer_expiration_ms.clone());
        let sequencer = sequencer::Sequencer {
            raft: raft.clone(),
            clock: clock.clone(),
            producer_expiration_ms: expiration.clone(),
            lost: lost.subscribe(),
            failures: Arc::default(),
            throttle: (id != METADATA_GROUP).then(|| throttle.node.clone()),
            disk: self.disk().clone(),
        };
        let append_failures = sequencer.failures.clone();
        let proposer = sequencer::run(sequencer, receiver);
        tokio::spawn(supervisor::task("raft-sequencer", proposer));
        let group = Arc::new(Group {
            id,
            replica: lease.replica,
            log,
            raft,
            requests,
            append_failures,
            peers: self.peers.clone(),
            throttle,
            tuning: self.tuning,
            lease,
            room,
            slow_election,
            freed_term: AtomicU64::new(0),
            votes_from: match known {
                // No lease is longer than the shortest silence after which somebody looks for another leader.
                true => Instant::now() + self.tuning.election_min,
                false => Instant::now(),
            },
            followers: Mutex::default(),
            lost,
            removed: watch::Sender::new(None),
            receiving: tokio::sync::Mutex::new(()),
            suspects: Mutex::default(),
            corrupt: Mutex::default(),
            heartbeat_at: Mutex::default(),
            is_split: Arc::default(),
        });
        let (swept, memory) = (Arc::downgrade(&group), self.producers.clone());
        tokio::spawn(supervisor::task(
            "producer-eviction",
            producer_eviction::run(swept.clone(), memory.clone()),
        ));
        tokio::spawn(supervisor::task(
            "producer-expiry",
            producer_expiry::run(swept, memory, clock, expiration),
        ));
        if self.clustered {
            tokio::spawn(supervisor::task(
                "raft-failure-detector",
                failure_detector::run(Arc::downgrade(&group), self.started),
            ));
        }
        tokio::spawn(supervisor::task(
            "raft-repair",
            repair::run(Arc::downgrade(&group), self.started),
        ));
        let mut groups = self.directory.running.write().expect("never poisoned");
        groups.insert(id, group.clone());
        group
    }

    fn config(&self, id: GroupId) -> Result<Arc<Config>, openraft::ConfigError> {
        let ms = |d: Duration| d.as_millis() as u64;
        // Alone, a checkpoint purges. With followers the group's watch does: they may still need rows.
        let keep = if self.clustered { u64::MAX } else { 0 };
        let config = Config {
            cluster_name: id.to_string(),
            heartbeat_interval: ms(self.tuning.heartbeat),
            election_timeout_min: ms(self.tuning.election_min),
            election_timeout_max: ms(self.tuning.election_max),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.tuning.checkpoint_entries),
            max_in_snapshot_log_to_keep: keep,
            purge_batch_size: 256,
            enable_pre_vote: Some(true),
            // Not before this replica may: `start_holding` says when.
            enable_elect: false,
            // Its own election at start gives each life of a leader its own leader epoch.
            enable_leader_restore: Some(false),
            // Without this a leader never refills a follower whose log got shorter: a learner that left and came back,
            // or a voter restored from an old copy of its disk. `log/history.rs` keeps that voter from electing a
            // leader that lacks what it had acknowledged.
            allow_log_reversion: Some(true),
            // Followers get an entry while the leader syncs it.
            broadcast_submitted_on_append: self.clustered.then_some(true),
            // Each entry is a write of its own, so that the first is synced while the next are copied.
            api_batch_capacity: Some(1),
            max_append_entries: Some(1),
            ..Config::default()
        };
        Ok(Arc::new(config.validate()?))
    }

    /// Whether this node's disk has anything of a group.
    pub async fn has_rows(&self, id: GroupId) -> Result<bool, StoreError> {
        let store = self.store.clone();
        off_reactor(move || truncate::has_rows(id, &*store)).await
    }

    /// Whether a replica of this node has ever had a part in a group: its vote stays when it has left.
    pub async fn has_voted(&self, id: GroupId) -> Result<bool, StoreError> {
        let store = self.store.clone();
        off_reactor(move || Ok(store.state(StateKey::group(Tag::Vote, id))?.is_some())).await
    }

    /// Stops one group here, after a last checkpoint. Its rows stay.
    pub async fn stop(&self, id: GroupId) {
        self.stopped(id).await;
    }

    async fn stopped(&self, id: GroupId) -> Option<Arc<Group>> {
        let group = self
            .directory
            .running
            .write()
            .expect("never poisoned")
            .remove(&id)?;
        group.shutdown().await;
        Some(group)
    }

    /// Stops a group that this node is no member of any more since the membership at `at`, and deletes its rows and
    /// all of its partitions' data. Its vote stays: if it comes back, an old leader must not find it without memory.
    /// False: the replica knows a later membership, which may have it again, and goes on.
    pub async fn leave(&self, id: GroupId, at: LogPosition) -> Result<bool, GroupError> {
        if self.get(id).is_some_and(|g| g.log.history.has_diverged()) {
            return Ok(false);
        }
        if let Some(group) = self.stopped(id).await {
            // Only now nothing more is acknowledged that others could count on.
            if !group.knows_none_after(at) || group.log.history.has_diverged() {
                self.start(id, group.replica, &[]).await?;
                return Ok(false);
            }
            // A pass of compaction that is under way writes nothing any more.
            let partitions = group.log.partitions();
            partitions.iter().for_each(|p| p.retire());
        }
        let store = self.store.clone();
        off_reactor(move || store.write(truncate::leave(id, &*store)?)).await?;
        Ok(true)
    }

    /// Stops this node's replica of `parent`, if it runs, and turns it into replicas of the children. Neither child may
    /// start before this has succeeded.
    pub async fn split(&self, parent: GroupId, split: &Split) -> Result<Role, GroupError> {
        let running = {
            let mut groups = self.directory.running.write().expect("never poisoned");
            groups.remove(&parent)
        };
        match running {
            Some(group) => group.seal().await?,
            None if self.stopping.load(Ordering::Acquire) => return Err(GroupError::Stopping),
            None => {}
        }
        let (store, split) = (self.store.clone(), split.clone());
        let role = off_reactor(move || split_replica(&*store, parent, &split)).await?;
        // The children have its marker.
        let diverged = &self.directory.diverged;
        diverged.send_if_modified(|groups| groups.remove(&parent));
        if role != Role::None {
            metrics::counter!("ottla_raft_splits_total").increment(1);
        }
        Ok(role)
    }

    /// The groups with rows here that came from `id` by splits on this node.
    pub async fn stored_descendants(&self, id: GroupId) -> Result<Vec<GroupId>, StoreError> {
        let store = self.store.clone();
        off_reactor(move || split::stored_descendants(&*store, id)).await
    }

    /// The partitions in the group's stored checkpoint.
    pub async fn stored_partitions(&self, id: GroupId) -> Result<Vec<PartitionId>, StoreError> {
        let store = self.store.clone();
        let rows = off_reactor(move || store.states(Tag::Partition, id)).await?;
        Ok(rows.iter().map(|(id, _)| PartitionId(*id)).collect())
    }

    /// Stops every group after a last checkpoint, so that the next start replays nothing.
    pub async fn shutdown(&self) {
        self.stopping.store(true, Ordering::Release);
        let groups: Vec<_> = {
            let mut groups = self.directory.running.write().expect("never poisoned");
            groups.drain().collect()
        };
        for (_, group) in groups {
            group.shutdown().await;
        }
        self.peers.close();
    }
}
