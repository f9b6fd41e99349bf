//! openraft's storage traits over [`GroupLog`].

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use ottla_proto::limits::RAFT_READ_BYTES;
use tokio::sync::OwnedMutexGuard;

use crate::format::rows::Checkpoint;
use crate::log::GroupLog;
use crate::log::checkpoint::PendingCheckpoint;
use crate::log::slow_election::SlowElection;
use crate::log::snapshot_install::Image;
use crate::model::types::{Entry, LogId, StoredMembership, TypeConfig, Vote};
use crate::off_reactor;

/// The log, and its reader.
#[derive(Clone)]
pub(crate) struct LogStorage {
    pub log: Arc<GroupLog>,
    pub slow_election: Arc<SlowElection>,
    /// The most that one append to a follower carries, unless a single entry is larger.
    pub append_bytes: usize,
}

impl RaftLogReader<TypeConfig> for LogStorage {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let from = match range.start_bound() {
            Bound::Included(i) => *i,
            Bound::Excluded(i) => i + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(i) => i + 1,
            Bound::Excluded(i) => *i,
            Bound::Unbounded => u64::MAX,
        };
        let mut entries = Vec::new();
        let mut next = from;
        while next < to {
            let found = self.log.entries(next, to, RAFT_READ_BYTES)?;
            let Some(last) = found.last() else { break };
            next = last.log_id.index + 1;
            entries.extend(found);
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.log.vote())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let max_bytes = self.append_bytes;
        if let Ok(recent) = self.log.recent_entries(start, end, max_bytes) {
            return Ok(recent);
        }
        let log = self.log.clone();
        let read = move || log.entries_with_data(start, end, max_bytes);
        Ok(off_reactor(read).await?)
    }
}

impl RaftLogStorage<TypeConfig> for LogStorage {
    type LogReader = LogStorage;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let (last_purged_log_id, last_log_id) = self.log.log_state();
        Ok(LogState {
            last_purged_log_id,
            last_log_id,
        })
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let log = self.log.clone();
        Ok(off_reactor(move || log.committed()).await?)
    }

    async fn get_log_reader(&mut self) -> LogStorage {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        Ok(self.slow_election.save_vote(vote).await?)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        self.log.installed().await;
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.log.load_producers(&entries).await?;
        let done = Box::new(move |result: Result<(), _>| {
            callback.io_completed(result.map_err(io::Error::from))
        });
        Ok(self.log.append(entries, done)?)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        Ok(self.log.truncate_after(last_log_id).await?)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.log.purge(log_id);
        Ok(())
    }
}

/// The state machine: applying moves high watermarks. Its snapshot is the group's checkpoint.
pub(crate) struct StateMachine {
    log: Arc<GroupLog>,
    _running: OwnedMutexGuard<()>,
}

impl StateMachine {
    pub(crate) async fn new(log: Arc<GroupLog>) -> StateMachine {
        let _running = log.state_machine.clone().lock_owned().await;
        StateMachine { log, _running }
    }
}

/// What a received snapshot carries. A sender takes its image only when the transfer begins.
pub(crate) struct SnapshotData(pub Option<Arc<Image>>);

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applied = self.log.applied();
        Ok((applied.applied, applied.membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let outcomes = self.log.apply(&entry);
            if let Some(responder) = responder {
                responder.send(outcomes);
            }
        }
        self.log.persist_commit_if_due();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        CheckpointBuilder(self.log.checkpoint())
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let empty = || io::Error::new(io::ErrorKind::InvalidData, "a snapshot without data");
        self.log.install(snapshot.0.ok_or_else(empty)?).await?;
        metrics::counter!("ottla_raft_snapshots_installed_total").increment(1);
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, SnapshotData>>, io::Error> {
        let checkpoint = self.log.applied();
        Ok(checkpoint.applied.is_some().then(|| snapshot(&checkpoint)))
    }
}

/// Waits for a checkpoint that was taken between two entries.
pub(crate) struct CheckpointBuilder(PendingCheckpoint);

impl RaftSnapshotBuilder<TypeConfig> for CheckpointBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotData>, io::Error> {
        Ok(snapshot(&self.0.stored().await?))
    }
}

fn snapshot(checkpoint: &Checkpoint) -> SnapshotOf<TypeConfig, SnapshotData> {
    let snapshot = SnapshotData(None);
    let meta = SnapshotMetaOf::<TypeConfig> {
        last_log_id: checkpoint.applied,
        last_membership: checkpoint.membership.clone(),
    };
    SnapshotOf::<TypeConfig, SnapshotData> { meta, snapshot }
}
