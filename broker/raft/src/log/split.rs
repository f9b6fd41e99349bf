//! Turns a stopped replica of a group into replicas of its two children (decision 56).
//!
//! Each child gets the same vote and the same log ids, with only the commands and state of its own partitions. Batches and
//! indexes are stored by partition and stay in place.

use bytes::Bytes;
use ottla_log::{Op, StateKey, Store, StoreError, Tag};
use ottla_proto::ids::{GroupId, PartitionId};
use ottla_proto::limits::SPLIT_KEPT_ENTRIES;
use ottla_proto::metadata::Split;

use crate::format::producer_rows::{self, ProducerRows};
use crate::format::restored::Restored;
use crate::format::rows;
use crate::log::{REPLAY_READ_BYTES, truncate};
use crate::model::command::{GroupEntry, Payload};
use crate::model::step::partition_of;
use crate::model::types::{Entry, EntryPayload, LogId, Vote};

/// The rows of gaps and repairs set these bits in their partition's id.
const ROW_KINDS: u64 = 0b111 << 61;

/// What a node had of a group that was split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// Nothing that was not split before.
    None,
    Follower,
    Leader,
}

/// Takes effect in one atomic write, and does nothing when repeated. The parent keeps its vote, so that this node never
/// founds it again. Blocks on the disk.
pub fn split_replica(
    store: &dyn Store,
    parent: GroupId,
    split: &Split,
) -> Result<Role, StoreError> {
    let vote_of = |id| store.state(StateKey::group(Tag::Vote, id));
    let exists = |id| Ok::<_, StoreError>(vote_of(id)?.is_some() || truncate::has_rows(id, store)?);
    let [first, second] = split.children();
    if !exists(parent)? || exists(first)? || exists(second)? {
        return Ok(Role::None);
    }
    let mut ops = copy_producers(store, parent, split)?;
    move_log(store, parent, split, &mut ops)?;
    move_states(store, parent, split, &mut ops)?;
    let vote = vote_of(parent)?.map(|row| rows::decode_vote(&row));
    let vote = vote.transpose()?;
    if let Some(vote) = vote {
        // openraft would treat a committed vote as a promise to a running leader.
        let leader = vote.leader_id();
        let value = rows::encode_vote(&Vote::new(leader.term, leader.voted_for));
        ops.extend(for_both(split, StateKey::group(Tag::Vote, parent), &value));
    }
    let owner = store.state(StateKey::group(Tag::Replica, parent))?;
    let owner = owner.map(|row| rows::decode_replica(&row)).transpose()?;
    let value = first.0.to_be_bytes().to_vec().into();
    ops.push(Op::PutState {
        key: marker(parent),
        value,
    });
    store.write(ops)?;
    match vote.is_some_and(|v| v.is_committed() && Some(v.leader_id().voted_for) == owner) {
        true => Ok(Role::Leader),
        false => Ok(Role::Follower),
    }
}

/// The row with the id of a group's first child. It shares its tag with a row whose readers ignore other ids.
fn marker(parent: GroupId) -> StateKey {
    StateKey {
        id: 2,
        ..StateKey::group(Tag::Mended, parent)
    }
}

pub(crate) fn stored_descendants(
    store: &dyn Store,
    id: GroupId,
) -> Result<Vec<GroupId>, StoreError> {
    let row = store.state(marker(id))?;
    let first = row.and_then(|row| Some(GroupId(u32::from_be_bytes(*row.first_chunk()?))));
    let mut found = Vec::new();
    for child in first
        .into_iter()
        .flat_map(|first| Split::new(first, []).children())
    {
        found.extend(truncate::has_rows(child, store)?.then_some(child));
        found.extend(stored_descendants(store, child)?);
    }
    Ok(found)
}

fn for_both(split: &Split, key: StateKey, value: &Bytes) -> [Op; 2] {
    split.children().map(|group| Op::PutState {
        key: StateKey { group, ..key },
        value: value.clone(),
    })
}

/// Returns the writes that remain. Many rows are written ahead, because a child does not exist before its state does.
fn copy_producers(
    store: &dyn Store,
    parent: GroupId,
    split: &Split,
) -> Result<Vec<Op>, StoreError> {
    let mut ops = Vec::from(split.children().map(producer_rows::delete_group));
    let source = ProducerRows::read(parent, store)?;
    let mut after = None;
    loop {
        let (copies, last) = source.copy_page(store, after, |id| split.child_of(id))?;
        ops.extend(copies);
        if last.is_none() {
            ops.push(producer_rows::delete_group(parent));
            return Ok(ops);
        }
        store.write(std::mem::take(&mut ops))?;
        after = last;
    }
}

fn move_states(
    store: &dyn Store,
    parent: GroupId,
    split: &Split,
    ops: &mut Vec<Op>,
) -> Result<(), StoreError> {
    use Tag::{Checkpoint, Cleaner, Committed, Mended, Partition, Removed, Replica};
    let shared = [Checkpoint, Committed, Mended, Removed, Replica];
    let divided = [Partition, Cleaner, Tag::Staged, Tag::Tombstones];
    for tag in shared.into_iter().chain(divided) {
        for (id, value) in store.states(tag, parent)? {
            let key = |group| StateKey { tag, group, id };
            ops.push(Op::DeleteState { key: key(parent) });
            if shared.contains(&tag) {
                ops.extend(for_both(split, key(parent), &value));
            } else {
                let key = key(split.child_of(PartitionId(id & !ROW_KINDS)));
                ops.push(Op::PutState { key, value });
            }
        }
    }
    Ok(())
}

fn move_log(
    store: &dyn Store,
    parent: GroupId,
    split: &Split,
    ops: &mut Vec<Op>,
) -> Result<(), StoreError> {
    let (key, purged) = (
        StateKey::group(Tag::Purged, parent),
        purge_point(store, parent)?,
    );
    if let Some(purged) = &purged {
        ops.extend(for_both(split, key, &rows::encode_log_id(purged)));
    }
    let mut next = Some(purged.map_or(0, |id| id.index + 1));
    while let Some(from) = next.take() {
        for (index, row) in store.raft_rows(parent, from, u64::MAX, REPLAY_READ_BYTES)? {
            // A corrupt row stays corrupt in both children, which handle it as the parent would.
            let entry = rows::decode_entry(index, &row).ok();
            ops.extend(split.children().map(|group| {
                let own = entry
                    .as_ref()
                    .and_then(|entry| project(entry, split, group));
                let row = own.map_or_else(|| row.clone(), |own| rows::encode_entry(&own));
                Op::PutRaft { group, index, row }
            }));
            next = Some(index + 1);
        }
    }
    ops.push(Op::DeleteState { key });
    ops.push(Op::DeleteRaft {
        group: parent,
        from: 0,
        to: u64::MAX,
    });
    Ok(())
}

/// The last entry that the children do without. They keep some applied ones, so that a follower that stopped a moment
/// earlier needs no snapshot.
fn purge_point(store: &dyn Store, parent: GroupId) -> Result<Option<LogId>, StoreError> {
    let read = |tag| store.state(StateKey::group(tag, parent));
    let purged = read(Tag::Purged)?.map(|row| rows::decode_purged(&row));
    let purged = purged.transpose()?.flatten();
    let checkpoint = read(Tag::Checkpoint)?.map(|row| rows::decode_checkpoint(&row));
    let applied = checkpoint.transpose()?.and_then(|c| c.applied);
    let index = applied.and_then(|id| id.index.checked_sub(SPLIT_KEPT_ENTRIES));
    // The recovery from a loss reads every row.
    let Some(index) = index.filter(|_| matches!(Restored::needs_mending(parent, store), Ok(false)))
    else {
        return Ok(purged);
    };
    let found = store.raft_rows(parent, index, index + 1, 1)?;
    let found = found.first().map(|(at, row)| rows::decode_log_id(*at, row));
    Ok(purged.max(found.and_then(Result::ok)))
}

/// The entry with only the commands for `child`. `None` for an entry without commands.
fn project(entry: &Entry, split: &Split, child: GroupId) -> Option<Entry> {
    let EntryPayload::Normal(Payload(whole)) = &entry.payload else {
        return None;
    };
    let decided = whole.commands.iter().zip(whole.outcomes());
    let own = decided.filter(|(command, _)| split.child_of(partition_of(command)) == child);
    let (commands, outcomes) = own.map(|(c, outcome)| (c.clone(), *outcome)).unzip();
    let own = GroupEntry::new(whole.time_ms, whole.producer_expiration_ms, commands);
    Some(Entry {
        log_id: entry.log_id,
        payload: EntryPayload::Normal(Payload(own.decided(outcomes).into())),
    })
}
