//! One group's log and partitions on this replica: what openraft's storage traits act upon.
//! Hot path: `append` and `apply`. Reading entries back is in `log/read.rs`, letting go of
//! them in `log/truncate.rs`, snapshots in `log/snapshot_install.rs`.

pub mod checkpoint;
pub mod election_metrics;
pub mod gaps;
pub mod history;
pub mod hold;
pub mod loss_recovery;
pub mod partitions;
pub mod producers;
pub mod queued;
pub mod read;
pub mod repairs;
pub mod skip_corrupt;
pub mod slow_election;
pub mod snapshot_install;
pub mod split;
pub mod storage;
pub mod truncate;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::Duration;

use bytes::BytesMut;
use ottla_log::{BATCH_HEAD_BYTES, Done, Op, StateKey, Store, StoreError, Tag, Write};
use ottla_proto::ids::{GroupId, PartitionId};
use ottla_proto::limits::{
    BATCH_OVERHEAD_BYTES, PRODUCERS_PER_PARTITION, PRODUCERS_PER_PARTITION_LIMIT,
};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::format::aborted_rows;
use crate::format::producer_rows::ProducerRows;
use crate::format::restored::Restored;
use crate::format::rows::{self, Checkpoint};
use crate::log::gaps::Gaps;
use crate::log::history::History;
use crate::log::repairs::Repairs;
use crate::log::snapshot_install::Staging;
use crate::model::command::{Command, GroupEntry, Outcome};
use crate::model::id_set::IdSet;
use crate::model::state::PartitionState;
use crate::model::step::{
    aborted_by, advance, advance_committed, context, decide, partition_of, put_head,
};
use crate::model::types::{Entry, EntryPayload, LogId, Membership, StoredMembership, Vote};
use crate::partition::producer_memory::{ProducerAccount, ProducerMemory};
use crate::partition::{CachedAt, Partition, TailCache};

/// Bytes of rows read at a time when the log is replayed.
pub(crate) const REPLAY_READ_BYTES: usize = 1 << 20;

/// Entries between two marks of how many bytes of rows there were.
const ROW_MARK_ENTRIES: u64 = 16;

/// A busy group stores its commit index at most this often.
const COMMIT_INTERVAL: Duration = Duration::from_millis(20);

/// The log's ends, and the entries that are not applied yet.
#[derive(Default)]
pub(crate) struct Tail {
    pub(crate) last: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    /// Contiguous, ending at `last`; those before are read from their rows.
    pub(crate) recent: VecDeque<Entry>,
    /// Bytes of rows appended since the start, and how many there were before some of the entries.
    pub(crate) row_bytes: u64,
    pub(crate) row_marks: VecDeque<(u64, u64)>,
}

#[derive(Default)]
pub(crate) struct Applied {
    pub(crate) checkpoint: Checkpoint,
    /// Changed since the last checkpoint.
    pub(crate) dirty: HashSet<PartitionId>,
    /// Whether partitions were removed since the last checkpoint.
    pub(crate) removed: bool,
    /// See [`GroupLog::persist_commit`].
    committed: Option<LogId>,
    committed_at: Option<Instant>,
    /// The replica is being split, and writes no more rows.
    pub(crate) is_sealed: bool,
}

#[derive(Default)]
pub(crate) struct Partitions {
    pub(crate) live: HashMap<PartitionId, Arc<Partition>>,
    /// Removed at the high watermark. Their ids are never given again, and nothing is appended to them.
    pub(crate) removed: IdSet,
    /// Their state could not be rebuilt. They stay offline until they are removed or the process restarts.
    pub(crate) offline: BTreeMap<PartitionId, StoreError>,
}

pub(crate) struct GroupLog {
    pub(crate) id: GroupId,
    replica: u64,
    pub(crate) store: Arc<dyn Store>,
    tail_cache: Arc<TailCache>,
    pub(crate) partitions: RwLock<Partitions>,
    pub(crate) producers: Arc<ProducerAccount>,
    producer_rows: Mutex<ProducerRows>,
    /// The last generation of producer rows that was given to a snapshot.
    staged_generation: AtomicU32,
    pub(crate) tail: Mutex<Tail>,
    pub(crate) applied: Mutex<Applied>,
    /// This replica is the group's only member.
    pub(crate) is_alone: AtomicBool,
    vote: Mutex<Option<Vote>>,
    /// The term whose leader has asked this replica to take over.
    pub(crate) invited: AtomicU64,
    /// Term of the last applied entry: a leader serves once it has applied one of its own.
    pub(crate) applied_term: AtomicU64,
    /// What the last checkpoint on disk covers.
    pub(crate) stored_checkpoint: Arc<Mutex<Checkpoint>>,
    /// Entries below this index are in the store: what was submitted can't be read until then.
    pub(crate) written: Arc<AtomicU64>,
    pub(crate) is_closed: AtomicBool,
    /// A snapshot that is being received.
    pub(crate) staging: Mutex<Option<Staging>>,
    /// The last index of a snapshot whose installation is not finished.
    pub(crate) installing: watch::Sender<Option<u64>>,
    /// The highest entry that could not be read back with its record data, plus one; 0: none.
    pub(crate) unreadable: AtomicU64,
    pub(crate) history: History,
    pub(crate) repairs: Repairs,
    pub(crate) gaps: Gaps,
    /// Locked until openraft drops the state machine, which can outlive its shutdown.
    pub(crate) state_machine: Arc<tokio::sync::Mutex<()>>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .expect("no code panics while it holds a group's lock")
}

impl GroupLog {
    /// Restores the group from its checkpoint and the rows after it. Blocks on the disk. `replica` is
    /// this replica's id; `only_here`: no other node has one.
    pub(crate) fn open(
        id: GroupId,
        replica: u64,
        store: Arc<dyn Store>,
        tail_cache: Arc<TailCache>,
        producers: Arc<ProducerMemory>,
        only_here: bool,
    ) -> Result<GroupLog, StoreError> {
        truncate::adopt(id, replica, &*store, only_here)?;
        let mut restored = Restored::read(id, &*store)?;
        let is_broken = store.accepts_loss() && restored.hole(id, &*store)?.is_some();
        if is_broken || Restored::needs_mending(id, &*store)? {
            restored = loss_recovery::mend(id, replica, &*store, restored, only_here)?;
        }
        let Restored {
            checkpoint,
            vote,
            purged,
            last,
            partitions,
            removed,
            committed,
        } = restored;
        let producer_rows = ProducerRows::read(id, &*store)?;
        producer_rows.delete_staged(&*store)?;
        let gaps = Gaps::read(id, &*store)?;
        let repairs = Repairs::read(id, &*store)?;
        let producers = producers.open_account();
        let new = |p, state| Arc::new(Partition::new(p, id, state, producers.clone()));
        let live = partitions.into_iter().map(|(p, state)| (p, new(p, state)));
        let live = live.collect();
        let applied_term = checkpoint.applied.map_or(0, |id| id.leader_id.term);
        let log = GroupLog {
            id,
            replica,
            store,
            tail_cache,
            partitions: RwLock::new(Partitions {
                live,
                removed,
                offline: BTreeMap::new(),
            }),
            producers,
            producer_rows: Mutex::new(producer_rows),
            staged_generation: AtomicU32::new(producer_rows.generation),
            is_alone: AtomicBool::new(only_here || is_one(checkpoint.membership.membership())),
            tail: Mutex::new(Tail {
                last,
                purged,
                ..Tail::default()
            }),
            applied: Mutex::new(Applied {
                checkpoint: checkpoint.clone(),
                committed,
                ..Applied::default()
            }),
            vote: Mutex::new(vote),
            invited: AtomicU64::new(0),
            applied_term: AtomicU64::new(applied_term),
            stored_checkpoint: Arc::new(Mutex::new(checkpoint)),
            written: Arc::new(AtomicU64::new(last.map_or(0, |id| id.index + 1))),
            is_closed: AtomicBool::new(false),
            staging: Mutex::new(None),
            installing: watch::Sender::new(None),
            unreadable: AtomicU64::new(0),
            history: History::default(),
            repairs,
            gaps,
            state_machine: Arc::default(),
        };
        log.replay_tail()?;
        log.restore_staging()?;
        if log.store.accepts_loss() {
            log.give_up_damaged()?;
        }
        Ok(log)
    }

    /// Brings every partition's tail from the high watermark to the end of the log.
    pub(crate) fn replay_tail(&self) -> Result<(), StoreError> {
        let (applied, last) = (
            lock(&self.applied).checkpoint.applied,
            lock(&self.tail).last,
        );
        let mut next = applied.map_or(0, |id| id.index + 1);
        let end = last.map_or(0, |id| id.index + 1);
        while next < end {
            let found = self
                .store
                .raft_rows(self.id, next, end, REPLAY_READ_BYTES)?;
            for (index, row) in &found {
                if *index != next {
                    break;
                }
                let entry = rows::decode_entry(*index, row)?;
                self.note_members(&entry);
                if let EntryPayload::Normal(payload) = &entry.payload {
                    let context = context(&entry, &payload.0);
                    for (command, outcome) in payload.0.commands.iter().zip(payload.0.outcomes()) {
                        // Its rows begin here, so nothing of it is stored that they do not tell of.
                        let new = || Ok(PartitionState::new());
                        let partition = self.partition_or(partition_of(command), new)?;
                        for id in partition.pin_producers(command, *index) {
                            self.load_producer(&partition, id, *index)?;
                        }
                        partition.stage(|s| advance(s, command, outcome, &context));
                    }
                }
                next += 1;
            }
            if found.is_empty() || next < found.last().map_or(0, |(i, _)| *i) {
                let detail = format!(
                    "entry {next} is missing, the log ends at {}. To start with the intact data: ottla \
                     server --override ottla.storage.accept.loss=true",
                    end - 1
                );
                return Err(StoreError::Damaged {
                    what: format!("the log of group {}", self.id),
                    detail,
                });
            }
        }
        Ok(())
    }

    pub(crate) fn applied_term(&self) -> u64 {
        self.applied_term.load(Ordering::Acquire)
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        *lock(&self.vote)
    }

    /// The vote is on disk when this returns.
    pub(crate) async fn save_vote(&self, vote: &Vote) -> Result<(), StoreError> {
        let key = StateKey::group(Tag::Vote, self.id);
        let value = rows::encode_vote(vote);
        self.write(vec![Op::PutState { key, value }]).await?;
        let before = lock(&self.vote).replace(*vote);
        let is_own = vote.leader_id().voted_for == self.replica;
        self.producers.set_leader(is_own && vote.is_committed());
        let invited = self.invited.load(Ordering::Acquire);
        election_metrics::count_vote(self.replica, before.as_ref(), vote, invited);
        Ok(())
    }

    /// Writes and waits until it is on disk.
    pub(crate) async fn write(&self, ops: Vec<Op>) -> Result<(), StoreError> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        let sync = true;
        self.store.submit(Write { ops, sync, done });
        receiver.await.map_err(|_| StoreError::Closed)?
    }

    /// (last purged, last)
    pub(crate) fn log_state(&self) -> (Option<LogId>, Option<LogId>) {
        let tail = lock(&self.tail);
        (tail.purged, tail.last)
    }

    /// Decides and queues entries. They can be read when this returns; `done` tells when they are
    /// on disk. Call [`GroupLog::load_producers`] first.
    pub(crate) fn append(
        &self,
        entries: impl IntoIterator<Item = Entry>,
        done: Done,
    ) -> Result<(), StoreError> {
        // What is appended now takes the place of what was staged.
        let mut ops = self.discard_staging();
        let mut cached = Vec::new();
        let mut tail = lock(&self.tail);
        for entry in entries {
            let is_new = tail.last.is_none_or(|last| last.index < entry.log_id.index);
            debug_assert!(is_new, "an entry is replaced only after a truncation");
            self.note_members(&entry);
            if let EntryPayload::Normal(payload) = &entry.payload {
                self.decide(&entry, &payload.0, &mut ops, &mut cached)?;
            }
            let row = rows::encode_entry(&entry);
            tail.count(entry.log_id.index, row.len());
            ops.push(Op::PutRaft {
                group: self.id,
                index: entry.log_id.index,
                row,
            });
            tail.last = Some(entry.log_id);
            tail.recent.push_back(entry);
        }
        let end = tail.last.map_or(0, |id| id.index + 1);
        drop(tail);
        self.tail_cache.added(cached.into_iter());
        let written = self.written.clone();
        let done: Done = Box::new(move |result: Result<(), StoreError>| {
            if result.is_ok() {
                written.fetch_max(end, Ordering::AcqRel);
            }
            done(result);
        });
        self.store.submit(Write {
            ops,
            sync: true,
            done,
        });
        Ok(())
    }

    fn decide(
        &self,
        entry: &Entry,
        group_entry: &GroupEntry,
        ops: &mut Vec<Op>,
        cached: &mut Vec<CachedAt>,
    ) -> Result<(), StoreError> {
        let context = context(entry, group_entry);
        let is_own = |vote: Vote| vote.leader_id().voted_for == self.replica;
        let is_leader = self.vote().is_none_or(is_own);
        // One allocation holds the heads of all batches of the entry.
        let mut heads = BytesMut::with_capacity(group_entry.commands.len() * BATCH_HEAD_BYTES);
        let mut outcomes = Vec::with_capacity(group_entry.commands.len());
        for command in &group_entry.commands {
            let id = partition_of(command);
            let partition = self.partition_for(command)?;
            let (outcome, index_row, leader_epoch, is_mirror) = partition.stage(|state| {
                let outcome = decide(state, command, &context);
                let leader_epoch = match command {
                    Command::Append { meta, .. } => state.batch_epoch(meta, &context),
                    _ => context.leader_epoch,
                };
                let aborted = aborted_by(state, command, &outcome);
                ops.extend(aborted.map(|row| aborted_rows::put(id, &row)));
                let index_row = advance(state, command, &outcome, &context);
                (outcome, index_row, leader_epoch, state.is_following())
            });
            if outcome == Outcome::TooManyProducers {
                self.producers.memory.refused(
                    &PRODUCERS_PER_PARTITION_LIMIT,
                    format_args!(
                        "partition {id} has {PRODUCERS_PER_PARTITION} recently active ones"
                    ),
                );
            }
            outcomes.push(outcome);
            if let (Command::Append { meta, body }, Outcome::Appended { base_offset }) =
                (command, outcome)
            {
                let head = put_head(&mut heads, base_offset, meta, leader_epoch);
                let last_offset = base_offset + meta.offsets as i64 - 1;
                if let Some(copied) = &meta.copied {
                    ops.extend(self.note_compacted(id, (copied, is_mirror), &head, body));
                }
                match meta.copied {
                    // Readers come later, if at all.
                    Some(_) if !is_mirror => {}
                    _ if !is_leader && !partition.has_readers() => partition.evict(base_offset),
                    _ => {
                        match is_leader {
                            true => partition.cache(
                                base_offset,
                                last_offset,
                                head.clone(),
                                body.clone(),
                            ),
                            false => partition.cache_copy(base_offset, last_offset, &head, body),
                        }
                        let size = BATCH_HEAD_BYTES + body.len() + BATCH_OVERHEAD_BYTES;
                        cached.push((partition, base_offset, size));
                    }
                }
                ops.push(Op::PutBatch {
                    partition: id,
                    base_offset,
                    head,
                    body: body.clone(),
                });
            }
            ops.extend(index_row.map(|row| Op::PutIndex { partition: id, row }));
        }
        // An entry without data is in the log already, and is not appended again.
        match group_entry.set_outcomes(outcomes) && !group_entry.without_data {
            true => Ok(()),
            false => Err(StoreError::Damaged {
                what: format!("the log of group {}", self.id),
                detail: format!(
                    "entry {} was applied with two different outcomes",
                    entry.log_id.index
                ),
            }),
        }
    }

    /// Takes a committed entry into what clients see.
    pub(crate) fn apply(&self, entry: &Entry) -> Vec<Outcome> {
        let (mut outcomes, mut touched) = (Vec::new(), Vec::new());
        let mut applied = lock(&self.applied);
        let before = applied.checkpoint.applied.map(|id| id.index);
        assert!(
            before < Some(entry.log_id.index),
            "an entry is applied once"
        );
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => {
                applied.checkpoint.membership =
                    StoredMembership::new(Some(entry.log_id), membership.clone());
            }
            EntryPayload::Normal(payload) => {
                let context = context(entry, &payload.0);
                outcomes = payload.0.outcomes().to_vec();
                let commands = &payload.0.commands;
                assert_eq!(outcomes.len(), commands.len(), "each has an outcome");
                for (command, outcome) in commands.iter().zip(&outcomes) {
                    let partition = self.partition(partition_of(command));
                    let removed = *outcome == Outcome::Removed;
                    let bytes = removed.then(|| partition.with_state(|s| s.size_bytes()));
                    partition.commit((command, entry.log_id.index), |state| {
                        let aborted = aborted_by(state, command, outcome);
                        advance_committed(state, command, outcome, &context);
                        aborted
                    });
                    // Only now: whoever writes later can see that the partition is gone.
                    if let Some(bytes) = bytes {
                        self.note_committed(&mut applied, entry.log_id);
                        self.drop_data(&partition, bytes);
                        let mut all = self.partitions.write().expect("never poisoned");
                        all.live.remove(&partition.id);
                        applied.removed |= all.removed.insert(partition.id.0);
                    }
                    applied.dirty.insert(partition.id);
                    touched.push(partition);
                }
            }
        }
        applied.checkpoint.applied = Some(entry.log_id);
        self.applied_term
            .store(entry.log_id.leader_id.term, Ordering::Release);
        drop(applied);
        // Who reads several partitions finds the news of all.
        touched.iter().for_each(|partition| partition.wake());
        let kept_from = (entry.log_id.index + 1).min(self.written.load(Ordering::Acquire));
        let recent = &mut lock(&self.tail).recent;
        while recent.front().is_some_and(|e| e.log_id.index < kept_from) {
            recent.pop_front();
        }
        outcomes
    }

    /// Stores the commit index, without a sync. A restarted replica needs it to refuse a leader that lacks committed
    /// entries. It must also be stored before record data is deleted: a follower that lacks such entries needs a
    /// snapshot, and a snapshot ends where the log is known to be committed.
    pub(crate) fn persist_commit(&self) {
        let mut applied = lock(&self.applied);
        if let Some(upto) = applied.checkpoint.applied {
            self.note_committed(&mut applied, upto);
        }
    }

    /// [`GroupLog::persist_commit`], unless that was done a moment ago. The group's periodic task stores the rest.
    pub(crate) fn persist_commit_if_due(&self) {
        let mut applied = lock(&self.applied);
        let is_due = |at: Instant| at.elapsed() >= COMMIT_INTERVAL;
        if let Some(upto) = applied.checkpoint.applied
            && !self.is_alone.load(Ordering::Acquire)
            && applied.committed_at.is_none_or(is_due)
        {
            applied.committed_at = Some(Instant::now());
            self.note_committed(&mut applied, upto);
        }
    }

    fn note_committed(&self, applied: &mut Applied, upto: LogId) {
        let is_alone = self.is_alone.load(Ordering::Acquire);
        if is_alone || applied.is_sealed || applied.committed >= Some(upto) {
            return;
        }
        applied.committed = Some(upto);
        let note = Op::PutState {
            key: StateKey::group(Tag::Committed, self.id),
            value: rows::encode_log_id(&upto),
        };
        self.store.submit(Write {
            ops: vec![note],
            sync: false,
            done: Box::new(|_| ()),
        });
    }

    /// The stored commit index, if the log still goes so far.
    pub(crate) fn committed(&self) -> Result<Option<LogId>, StoreError> {
        let committed = lock(&self.applied).committed;
        match committed {
            Some(upto) if self.has(upto)? => Ok(Some(upto)),
            _ => Ok(None),
        }
    }

    /// A removed partition's rows go at once; trimmed ones when the owner asks (`Group::reclaim`).
    fn drop_data(&self, partition: &Partition, bytes: u64) {
        let ops = vec![
            Op::DeleteBatches {
                partition: partition.id,
                from: 0,
                to: i64::MAX,
                bytes,
            },
            Op::DeleteState {
                key: StateKey::cleaner(self.id, partition.id),
            },
            Op::DeleteState {
                key: StateKey::tombstones(self.id, partition.id),
            },
        ];
        self.store.submit(Write {
            ops,
            sync: false,
            done: Box::new(|_| ()),
        });
    }

    fn note_members(&self, entry: &Entry) {
        if let EntryPayload::Membership(membership) = &entry.payload {
            self.is_alone.store(is_one(membership), Ordering::Release);
        }
    }

    pub(crate) fn applied(&self) -> Checkpoint {
        lock(&self.applied).checkpoint.clone()
    }

    pub(crate) fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }
}

pub(crate) fn is_one(membership: &Membership) -> bool {
    membership.nodes().count() == 1
}

impl Tail {
    fn count(&mut self, index: u64, bytes: usize) {
        if self
            .row_marks
            .back()
            .is_none_or(|(last, _)| index >= last + ROW_MARK_ENTRIES)
        {
            self.row_marks.push_back((index, self.row_bytes));
        }
        self.row_bytes += bytes as u64;
    }
}
