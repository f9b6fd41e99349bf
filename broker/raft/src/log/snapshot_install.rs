//! Snapshots at the receiving end: data that is missing comes in, and then the state that says what it
//! means, in one write.
//!
//! Until that write the replica is what it was. Data at offsets behind the end of its log goes to its
//! place at once: nothing refers to it yet. Data at offsets where the replica has an uncommitted tail
//! waits beside it, under a partition number of its own (the top bit is set), because the tail may
//! count towards a majority until the snapshot is installed. A row per partition says how far it has
//! come, so that a transfer that broke off goes on where it was, after a crash, too. If the log grows
//! by other means meanwhile (a new leader sends entries), everything staged is thrown away.
//!
//! What waited beside a partition is moved into it after that write, a piece at a time, before anybody
//! is shown it; a start finishes what a crash left of that.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use ottla_log::{
    BATCH_HEAD_BYTES, Done, IndexRow, Op, StateKey, StoreError, Tag, Write, batch_span,
    has_lost_records,
};
use ottla_proto::ids::PartitionId;
use ottla_proto::peer::SnapshotData;

use crate::format::aborted_rows;
use crate::format::rows::{self, Checkpoint};
use crate::format::staged::{self, StagedRow};
use crate::format::tombstones::{self, put_tombstones_end};
use crate::format::wire::index_row;
use crate::log::producers::StagedProducers;
use crate::log::{GroupLog, is_one, lock};
use crate::model::id_set::IdSet;
use crate::model::state::PartitionState;
use crate::model::types::LogId;
use crate::off_reactor;
use crate::partition::Partition;
use crate::partition::producer_cache::FrozenProducers;

/// What a snapshot says: the group's state after a committed entry.
pub(crate) struct Image {
    pub checkpoint: Checkpoint,
    pub partitions: Vec<(PartitionId, PartitionState)>,
    pub removed: IdSet,
    /// The rows that the receiver has staged. `None` at the sender.
    pub producers: Option<StagedProducers>,
}

/// A snapshot that is being received.
#[derive(Default)]
pub(crate) struct Staging {
    partitions: BTreeMap<PartitionId, StagedRow>,
    /// Those that the snapshot has: data of no other is taken.
    announced: BTreeMap<PartitionId, Announced>,
    received: BTreeMap<PartitionId, Received>,
    /// What the sender of the current transfer could not read.
    gaps: BTreeMap<PartitionId, Range<i64>>,
}

/// What this process has staged of a partition.
struct Received {
    bytes: u64,
    /// It has no record that a tombstone before this offset deletes.
    clean_end: i64,
}

/// A partition of the snapshot, as the sender tells of it first.
#[derive(Clone, Copy)]
pub(crate) struct Announcement {
    pub id: PartitionId,
    pub log_start_offset: i64,
    pub tombstones_end: i64,
}

/// A partition of the snapshot.
#[derive(Clone, Copy)]
struct Announced {
    /// Up to here this replica has it, committed.
    from: i64,
    log_start_offset: i64,
    /// What its row says.
    tombstones_end: i64,
}

/// Of no leader: what is here must be replaced.
const NOT_A_PREFIX: i32 = -2;

/// What this replica has of a partition, all of it committed.
pub(crate) struct Have {
    pub end_offset: i64,
    pub leader_epoch: i32,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum StageError {
    #[error("the log grew during the snapshot transfer")]
    Superseded,
    #[error("data came out of order")]
    Order,
    #[error("the Raft group has stopped")]
    Stopped,
    #[error("data of partition {0}, which the snapshot does not have")]
    Unannounced(PartitionId),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl GroupLog {
    /// The group's applied state to be sent, and the stored producers of its partitions in their order.
    pub(crate) fn image(&self) -> (Image, Vec<FrozenProducers>) {
        let applied = lock(&self.applied);
        let mut partitions = self.partitions();
        partitions.sort_by_key(|p| p.id);
        let all = self.partitions.read().expect("never poisoned");
        let state =
            |p: &Arc<Partition>| (p.id, p.with_state(PartitionState::without_cached_producers));
        let image = Image {
            checkpoint: applied.checkpoint.clone(),
            removed: all.removed.clone(),
            partitions: partitions.iter().map(state).collect(),
            producers: None,
        };
        partitions.retain(|p| p.with_state(|state| state.producers.is_stored()));
        let frozen = partitions.into_iter().map(Partition::freeze_producers);
        (image, frozen.collect())
    }

    pub(crate) fn restore_staging(&self) -> Result<(), StoreError> {
        let mut staging = Staging::default();
        for (number, row) in self.store.states(Tag::Staged, self.id)? {
            let row = staged::decode(&row)?;
            let id = PartitionId(number);
            if row.moving {
                while let Some(ops) = staged::next_move(&*self.store, self.id, id)? {
                    self.store.write(ops)?;
                }
            } else {
                staging.partitions.insert(id, row);
            }
        }
        if !staging.partitions.is_empty() {
            *lock(&self.staging) = Some(staging);
        }
        Ok(())
    }

    /// Begins to receive a snapshot, or goes on: what this replica has of these partitions. Blocks on the disk.
    pub(crate) fn stage(&self, partitions: &[Announcement]) -> Result<Vec<Have>, StoreError> {
        let mut gone = tombstones::ends(&*self.store, self.id)?;
        let mut guard = lock(&self.staging);
        let staging = guard.get_or_insert_default();
        staging.announced.clear();
        staging.gaps.clear();
        let mut haves = Vec::with_capacity(partitions.len());
        for announcement in partitions {
            let id = &announcement.id;
            let partition = self.partition(*id);
            let tombstones_end = gone.remove(id).unwrap_or(0);
            let (end_offset, leader_epoch) = partition.with_state(|s| {
                let end = s.log_end_offset;
                (end, if end > 0 { s.epoch_at(end - 1) } else { -1 })
            });
            let announced = Announced {
                from: end_offset,
                log_start_offset: announcement.log_start_offset,
                tombstones_end,
            };
            staging.announced.insert(*id, announced);
            let mut have = Have {
                end_offset,
                leader_epoch,
            };
            // What has come of it counts, however little it is: what lies before it is told by its row.
            let staged = staging.partitions.get(id);
            if let Some(staged) = staged {
                have.end_offset = staged.next_offset;
                have.leader_epoch = staged.leader_epoch;
            }
            // What it had before may have records whose tombstones are not to be had any more, and so may what
            // came in an earlier transfer.
            let seen = staged.map_or(end_offset, |staged| staged.from);
            let lacks_tombstones = match staging.received.get(id) {
                Some(received) => {
                    announcement.tombstones_end > received.clean_end.max(have.end_offset)
                }
                None => announcement.tombstones_end.max(tombstones_end) > seen,
            };
            if lacks_tombstones {
                have.leader_epoch = NOT_A_PREFIX;
            }
            haves.push(have);
        }
        Ok(haves)
    }

    /// Takes in batches of one partition, and rows of its index. `replace`: what is here of the
    /// partition is no prefix of the leader's log.
    pub(crate) fn stage_data(&self, data: SnapshotData, done: Done) -> Result<(), StageError> {
        let (partition, replace) = (PartitionId(data.partition), data.replace);
        let index: Vec<IndexRow> = data.index.into_iter().map(index_row).collect();
        let mut batches = data.batches;
        let aborted = aborted_rows::split(&mut batches).ok_or(StageError::Order)?;
        let mut guard = lock(&self.staging);
        if self.is_closed.load(Ordering::Acquire) {
            return Err(StageError::Stopped);
        }
        let staging = guard.as_mut().ok_or(StageError::Superseded)?;
        let Some(announced) = staging.announced.get_mut(&partition) else {
            return Err(StageError::Unannounced(partition));
        };
        if data.end_offset > 0 {
            let staged = staging.partitions.get(&partition);
            let next = staged.map_or(announced.from, |staged| staged.next_offset);
            let start = if replace { 0 } else { next };
            staging.gaps.insert(partition, start..data.end_offset);
        }
        if batches.is_empty() && index.is_empty() && !replace {
            done(Ok(()));
            return Ok(());
        }
        let mut ops = Vec::new();
        if data.tombstones_end > announced.tombstones_end {
            announced.tombstones_end = data.tombstones_end;
            let end = data.tombstones_end;
            ops.push(put_tombstones_end(self.id, partition, end));
        }
        let announced = *announced;
        let here = self.partition(partition);
        let fresh = || StagedRow {
            from: announced.from,
            tail_end: here.tail_end(),
            next_offset: announced.from,
            leader_epoch: -1,
            replace: false,
            holes: false,
            moving: false,
        };
        let mut staged = match staging.partitions.get(&partition) {
            Some(staged) => *staged,
            None => fresh(),
        };
        if replace {
            ops.extend(staged::discard(partition, &staged));
            staging.received.remove(&partition);
            staged = StagedRow {
                replace: true,
                from: 0,
                next_offset: 0,
                holes: false,
                ..staged
            };
        }
        let beside_all = staged.replace;
        let place = |offset: i64| match beside_all || offset < staged.tail_end {
            true => staged::beside(partition),
            false => partition,
        };
        let (first, mut next) = (staged.next_offset, staged.next_offset);
        let bytes: usize = batches.iter().map(Bytes::len).sum();
        for batch in batches {
            let (base_offset, last) = batch_span(&batch).ok_or(StageError::Order)?;
            if base_offset < next || !staged::is_as_long_as_it_says(&batch) {
                return Err(StageError::Order);
            }
            let follows = base_offset <= next.max(announced.log_start_offset);
            staged.holes |= !follows || has_lost_records(&batch) == Some(true);
            next = last.checked_add(1).ok_or(StageError::Order)?;
            staged.leader_epoch = staged::batch_epoch(&batch);
            ops.push(Op::PutBatch {
                partition: place(base_offset),
                base_offset,
                head: batch.slice(..BATCH_HEAD_BYTES),
                body: batch.slice(BATCH_HEAD_BYTES..),
            });
        }
        if index
            .iter()
            .any(|r| !(first..next).contains(&r.base_offset))
        {
            return Err(StageError::Order);
        }
        ops.extend(index.into_iter().map(|row| Op::PutIndex {
            partition: place(row.base_offset),
            row,
        }));
        let aborted = aborted.iter();
        ops.extend(aborted.map(|row| aborted_rows::put(place(row.marker_offset), row)));
        staged.next_offset = next;
        staging.partitions.insert(partition, staged);
        let clean_end = data.tombstones_end;
        let received = staging.received.entry(partition);
        let received = received.or_insert(Received {
            bytes: 0,
            clean_end,
        });
        received.bytes += bytes as u64;
        received.clean_end = received.clean_end.min(clean_end);
        ops.push(Op::PutState {
            key: staged::key(self.id, partition),
            value: staged::encode(&staged),
        });
        // The write that installs the snapshot syncs this, too.
        let sync = false;
        self.store.submit(Write { ops, sync, done });
        Ok(())
    }

    pub(crate) fn staged_bytes(&self) -> u64 {
        let staging = lock(&self.staging);
        let received = staging.iter().flat_map(|s| s.received.values());
        received.map(|received| received.bytes).sum()
    }

    /// Takes no more data: whoever runs the group next must not find it come from elsewhere.
    pub(crate) fn close(&self) {
        let _no_data_now = lock(&self.staging);
        self.is_closed.store(true, Ordering::Release);
        self.producers.set_leader(false);
    }

    /// Forgets what was staged; the operations that delete it.
    pub(crate) fn discard_staging(&self) -> Vec<Op> {
        let Some(staging) = lock(&self.staging).take() else {
            return Vec::new();
        };
        let mut ops = Vec::new();
        for (partition, staged) in &staging.partitions {
            ops.extend(staged::discard(*partition, staged));
            let key = staged::key(self.id, *partition);
            ops.push(Op::DeleteState { key });
        }
        ops
    }

    /// Makes the replica what the snapshot says. One write: before it the replica is what it was.
    pub(crate) async fn install(self: &Arc<Self>, image: Arc<Image>) -> Result<(), StoreError> {
        let last = image.checkpoint.applied;
        let last = last.expect("a snapshot covers an entry");
        // Prevents a checkpoint of the old state from being written after the snapshot's.
        self.installing.send_replace(Some(last.index));
        let (log, planned) = (self.clone(), image.clone());
        let plan = off_reactor(move || log.plan(&planned, last)).await?;
        for id in &plan.renewed {
            self.partition(*id).begin_life();
        }
        self.write(plan.ops).await?;
        for (id, gap) in plan.gaps {
            self.gaps.set(id, gap);
        }
        for id in plan.moving {
            loop {
                let (store, group) = (self.store.clone(), self.id);
                match off_reactor(move || staged::next_move(&*store, group, id)).await? {
                    Some(ops) => self.write(ops).await?,
                    None => break,
                }
            }
        }
        *lock(&self.staging) = None;
        self.become_what(&image, last, &plan.renewed)?;
        self.installing.send_replace(None);
        Ok(())
    }

    /// Takes over in memory what the snapshot has made of the disk.
    fn become_what(
        &self,
        image: &Image,
        last: LogId,
        renewed: &BTreeSet<PartitionId>,
    ) -> Result<(), StoreError> {
        let mut applied = lock(&self.applied);
        applied.checkpoint = image.checkpoint.clone();
        image.producers.iter().for_each(StagedProducers::installed);
        // What the log's end had made of others, the snapshot does not know.
        self.partitions().iter().for_each(|p| p.rewind());
        for (id, state) in &image.partitions {
            self.partition(*id)
                .install(state.clone(), renewed.contains(id));
        }
        for gone in self.partitions() {
            if image.removed.contains(gone.id.0) {
                gone.install(PartitionState::gone(), true);
            }
        }
        {
            let mut all = self.partitions.write().expect("never poisoned");
            all.live.retain(|id, _| !image.removed.contains(id.0));
            all.removed = image.removed.clone();
        }
        (applied.dirty, applied.removed) = Default::default();
        let alone = is_one(image.checkpoint.membership.membership());
        self.is_alone.store(alone, Ordering::Release);
        *lock(&self.stored_checkpoint) = image.checkpoint.clone();
        self.written.fetch_max(last.index + 1, Ordering::AcqRel);
        self.applied_term
            .store(last.leader_id.term, Ordering::Release);
        drop(applied);
        let mut tail = lock(&self.tail);
        tail.purged = tail.purged.max(Some(last));
        tail.last = tail.last.max(Some(last));
        while tail
            .recent
            .front()
            .is_some_and(|e| e.log_id.index <= last.index)
        {
            tail.recent.pop_front();
        }
        let goes_on = tail.last > Some(last);
        drop(tail);
        if goes_on {
            // The log goes on behind the snapshot and fits it.
            self.replay_tail()?;
            self.partitions().iter().for_each(|p| p.drop_broken_cache());
        }
        Ok(())
    }

    /// What is to be written so that the disk says what the snapshot does. Blocks on the disk.
    fn plan(&self, image: &Image, last: LogId) -> Result<Plan, StoreError> {
        let mut plan = Plan::default();
        let log_goes_on = lock(&self.tail).last > Some(last);
        let (mut staged, mut gaps) = lock(&self.staging)
            .as_ref()
            .map(|staging| (staging.partitions.clone(), staging.gaps.clone()))
            .unwrap_or_default();
        for (id, state) in &image.partitions {
            let here = self.partition(*id);
            let staged = staged.remove(id);
            let replace = staged.is_some_and(|staged| staged.replace);
            if let Some(gap) = self.gaps.after_snapshot(*id, gaps.remove(id), replace) {
                plan.ops.extend(self.gaps.ops(*id, &gap));
                plan.gaps.push((*id, gap));
                plan.renewed.insert(*id);
            }
            self.plan_data(&here, state, staged.as_ref(), log_goes_on, &mut plan);
            plan.ops.push(Op::PutState {
                key: StateKey::partition(self.id, *id),
                value: rows::encode_partition(state),
            });
        }
        for (id, row) in staged {
            plan.ops.extend(staged::discard(id, &row));
            let key = staged::key(self.id, id);
            plan.ops.push(Op::DeleteState { key });
        }
        let in_image: BTreeSet<_> = image.partitions.iter().map(|(id, _)| *id).collect();
        let others = self.partitions().into_iter();
        for other in others.filter(|p| !in_image.contains(&p.id)) {
            if image.removed.contains(other.id.0) {
                self.plan_removal(&other, &mut plan);
            } else if !log_goes_on {
                let from = other.bounds().high_watermark;
                plan.ops.extend(tail_of(&other, from, i64::MAX));
            }
        }
        // Removed here since the last checkpoint, which would have deleted their rows.
        let dirty = lock(&self.applied).dirty.clone().into_iter();
        let removed = dirty.filter(|id| image.removed.contains(id.0));
        let keys = removed.map(|id| StateKey::partition(self.id, id));
        plan.ops.extend(keys.map(|key| Op::DeleteState { key }));
        plan.ops.push(Op::PutState {
            key: StateKey::group(Tag::Removed, self.id),
            value: rows::encode_removed(&image.removed),
        });
        plan.ops.push(Op::PutState {
            key: StateKey::group(Tag::Checkpoint, self.id),
            value: rows::encode_checkpoint(&image.checkpoint),
        });
        plan.ops.push(Op::PutState {
            key: StateKey::group(Tag::Purged, self.id),
            value: rows::encode_log_id(&last),
        });
        plan.ops.push(Op::DeleteRaft {
            group: self.id,
            from: 0,
            to: last.index + 1,
        });
        let staged_producers = image.producers.iter();
        plan.ops
            .extend(staged_producers.flat_map(StagedProducers::install_ops));
        Ok(plan)
    }

    /// One partition's batches. Its uncommitted tail goes: as far as the snapshot covers the log, or all of
    /// it where the log ends before the snapshot does.
    fn plan_data(
        &self,
        here: &Partition,
        state: &PartitionState,
        staged: Option<&StagedRow>,
        log_goes_on: bool,
        plan: &mut Plan,
    ) {
        let id = here.id;
        let covered_end = match log_goes_on {
            true => state.log_end_offset,
            false => i64::MAX,
        };
        let replace = staged.is_some_and(|s| s.replace);
        let holes = staged.is_some_and(|s| s.holes);
        if replace {
            plan.ops.push(Op::DeleteBatches {
                partition: id,
                from: 0,
                to: covered_end,
                bytes: here.size_bytes(),
            });
        } else {
            let from = staged.map_or(here.bounds().high_watermark, |s| s.from);
            plan.ops.extend(tail_of(here, from, covered_end));
        }
        if replace || holes {
            plan.renewed.insert(id);
            let key = StateKey::cleaner(self.id, id);
            plan.ops.push(match holes {
                // Says no more than that something was compacted.
                true => Op::PutState {
                    key,
                    value: Bytes::new(),
                },
                false => Op::DeleteState { key },
            });
        }
        let Some(staged) = staged else { return };
        let key = staged::key(self.id, id);
        let waits_beside = staged.replace || staged.tail_end > staged.from;
        plan.ops.push(match waits_beside {
            true => {
                plan.moving.push(id);
                let moving = StagedRow {
                    moving: true,
                    ..*staged
                };
                let value = staged::encode(&moving);
                Op::PutState { key, value }
            }
            false => Op::DeleteState { key },
        });
    }

    /// A partition that the group has removed.
    fn plan_removal(&self, here: &Partition, plan: &mut Plan) {
        let (group, id) = (self.id, here.id);
        plan.renewed.insert(id);
        plan.ops.push(Op::DeleteBatches {
            partition: id,
            from: 0,
            to: i64::MAX,
            bytes: here.size_bytes(),
        });
        let rows = [
            StateKey::cleaner(group, id),
            StateKey::tombstones(group, id),
            StateKey::partition(group, id),
        ];
        plan.ops.extend(rows.map(|key| Op::DeleteState { key }));
    }

    /// Waits until a snapshot that the log is already purged for is installed: what is appended next is
    /// decided on its state.
    pub(crate) async fn installed(&self) {
        if self.installing.borrow().is_some() {
            let mut installing = self.installing.subscribe();
            let _ = installing.wait_for(|upto| upto.is_none()).await;
        }
    }
}

/// What makes a snapshot the replica's state.
#[derive(Default)]
struct Plan {
    ops: Vec<Op>,
    /// What waits beside these has to be moved into them.
    moving: Vec<PartitionId>,
    /// Their data is not what it was, or has been compacted elsewhere.
    renewed: BTreeSet<PartitionId>,
    gaps: Vec<(PartitionId, Range<i64>)>,
}

/// Deletes a partition's batches from `from`, where the committed ones end, up to `to`.
fn tail_of(partition: &Partition, from: i64, to: i64) -> Option<Op> {
    let to = partition.tail_end().min(to);
    (from < to).then_some(Op::DeleteBatches {
        partition: partition.id,
        from,
        to,
        bytes: 0,
    })
}

#[cfg(test)]
#[path = "install_tests.rs"]
mod tests;
