//! Makes a replica the only voter of its group, after the others are lost. Works on a store that no group runs on.

pub mod rebuild;
pub mod restore;

use bytes::{Bytes, BytesMut};
use ottla_log::{BATCH_HEAD_BYTES, BatchFacts, Op, StateKey, Store, StoreError, Tag};
use ottla_proto::ids::{GroupId, PartitionId};
use ottla_proto::limits::LEADER_EPOCHS_PER_GROUP;

use super::Mend;
use crate::format::restored::Restored;
use crate::format::{rows, staged};
use crate::log::{history, truncate};
use crate::model::types::{self, LogId, StoredMembership};

/// Terms that a recovery skips. The lost replicas may have held elections that this one never saw, and clients detect
/// a truncation only in a leader epoch above all that they know. Rules and the registry recognise a recovery by this gap.
pub(super) const SKIPPED_TERMS: u64 = LEADER_EPOCHS_PER_GROUP as u64;

/// Commits the group's whole stored log and makes `replica` its only member, in one atomic write. `batch` is a record
/// batch to append to a partition in the same write. Does nothing for a group without a log. Blocks on the disk.
pub fn take_over(
    store: &dyn Store,
    id: GroupId,
    replica: u64,
    batch: Option<(PartitionId, Bytes)>,
) -> Result<(), StoreError> {
    match replay(store, id)? {
        (mend, Some(last)) => lead(mend, replica, last, batch),
        (_, None) => Ok(()),
    }
}

/// The group's state at the end of its stored log, and that end.
fn replay(store: &dyn Store, id: GroupId) -> Result<(Mend<'_>, Option<LogId>), StoreError> {
    settle_staged(store, id)?;
    let mut restored = Restored::read(id, store)?;
    let has_gaps = Restored::needs_mending(id, store)? || restored.hole(id, store)?.is_some();
    if !has_gaps {
        // Skip what the checkpoint covers: a repeated `Adopt` would count the later batches twice.
        restored.purged = restored.purged.max(restored.checkpoint.applied);
    }
    let mut mend = Mend::new(id, store, restored)?;
    let last = mend.raft_rows()?;
    if has_gaps && last.is_some() {
        mend.all_batches()?;
    }
    Ok((mend, last))
}

/// Appends `batches`, and writes the state as that of a group whose only member is `replica`.
fn lead(
    mut mend: Mend<'_>,
    replica: u64,
    last: LogId,
    batches: impl IntoIterator<Item = (PartitionId, Bytes)>,
) -> Result<(), StoreError> {
    let id = mend.id;
    let voted = mend.restored.vote.map_or(0, |vote| vote.leader_id().term);
    // No other replica has this log id, so each one that joins gets the changes below in a snapshot.
    let term = voted.max(last.leader_id.term) + SKIPPED_TERMS;
    let end = Some(types::log_id(term, last.index + 1));
    let alone = types::membership(vec![[replica].into()], [replica].into());
    let alone = alone.expect("its voter is its member");
    mend.restored.checkpoint.membership = StoredMembership::new(end, alone);
    for (partition, batch) in batches {
        mend.append(partition, &batch, term as i32)?;
    }
    // A removal that was not applied yet has left its batches behind.
    let removed = mend.restored.partitions.iter().filter(|(_, s)| s.removed);
    mend.ops
        .extend(removed.map(|(id, _)| truncate::all_of(*id)));
    let key = history::marker(id);
    mend.ops.push(Op::DeleteState { key });
    mend.ops.push(put_owner(id, replica));
    mend.finish(replica, end).map(drop)
}

/// Whether this is the row that marks a replica as diverged from its leader. [`take_over`] removes it.
pub fn is_divergence_marker(key: &StateKey) -> bool {
    *key == history::marker(key.group)
}

/// The replica that a group's stored rows belong to.
pub fn owner(store: &dyn Store, id: GroupId) -> Result<Option<u64>, StoreError> {
    let row = store.state(StateKey::group(Tag::Replica, id))?;
    row.map(|row| rows::decode_replica(&row)).transpose()
}

/// Records [`owner`] for a group that has no rows yet.
pub fn put_owner(id: GroupId, replica: u64) -> Op {
    Op::PutState {
        key: StateKey::group(Tag::Replica, id),
        value: rows::encode_replica(replica),
    }
}

/// Finishes an installed snapshot, and discards one that was still being received.
fn settle_staged(store: &dyn Store, id: GroupId) -> Result<(), StoreError> {
    for (number, row) in store.states(Tag::Staged, id)? {
        let (partition, row) = (PartitionId(number), staged::decode(&row)?);
        if row.moving {
            while let Some(ops) = staged::next_move(store, id, partition)? {
                store.write(ops)?;
            }
        } else {
            let key = staged::key(id, partition);
            let discard = staged::discard(partition, &row).into_iter();
            store.write(discard.chain([Op::DeleteState { key }]).collect())?;
        }
    }
    Ok(())
}

impl Mend<'_> {
    fn append(&mut self, id: PartitionId, batch: &Bytes, epoch: i32) -> Result<(), StoreError> {
        let facts = BatchFacts::of(batch).ok_or_else(|| StoreError::Io("not a batch".into()))?;
        let mut state = self.take(id);
        let facts = BatchFacts {
            base_offset: state.log_end_offset,
            leader_epoch: epoch,
            ..facts
        };
        let mut head = BytesMut::from(&batch[..BATCH_HEAD_BYTES]);
        head[..8].copy_from_slice(&facts.base_offset.to_be_bytes());
        head[12..].copy_from_slice(&epoch.to_be_bytes());
        self.ops.push(Op::PutBatch {
            partition: id,
            base_offset: facts.base_offset,
            head: head.freeze(),
            body: batch.slice(BATCH_HEAD_BYTES..),
        });
        self.take_stored(id, &mut state, &facts)?;
        self.restored.partitions.insert(id, state);
        Ok(())
    }
}
