//! One command of a group's log and the state of its partition: what becomes of it, and its taking in.

use bytes::{BufMut, Bytes, BytesMut};
use ottla_proto::ids::PartitionId;

use crate::model::command::{BatchMeta, Command, GroupEntry, Outcome};
use crate::model::mirror::MIRROR_ONLY;
use crate::model::remote::REMOTE_ONLY;
use crate::model::state::{EntryContext, PartitionState};
use crate::model::transactions::AbortedTransaction;
use crate::model::types::Entry;

pub(crate) fn partition_of(command: &Command) -> PartitionId {
    match command {
        Command::Append { meta, .. } => meta.partition,
        Command::Trim { partition, .. }
        | Command::ForgetProducers { partition, .. }
        | Command::Remove { partition }
        | Command::Release { partition, .. }
        | Command::Resume { partition, .. }
        | Command::StoreProducers { partition }
        | Command::ExpireProducers { partition, .. }
        | Command::CopyProducers { partition, .. }
        | Command::Adopt { partition, .. } => *partition,
    }
}

/// The stored producers that a command reads or changes. It must touch no others, because only these are loaded.
pub(crate) fn producers_of(command: &Command) -> impl Iterator<Item = i64> {
    let (appending, expired, copied): (_, &[_], &[_]) = match command {
        Command::Append { meta, .. } => (meta.producer.map(|p| p.id), &[], &[]),
        Command::ExpireProducers { ids, .. } => (None, ids.as_slice(), &[]),
        Command::CopyProducers { producers, .. } => (None, &[], &producers[..]),
        _ => (None, &[], &[]),
    };
    let named = appending.into_iter().chain(expired.iter().copied());
    named.chain(copied.iter().map(|(id, _)| *id))
}

/// Whether the command can turn a partition's inline producers into stored ones.
pub(crate) fn starts_storing(command: &Command) -> bool {
    match command {
        Command::Append { meta, .. } => meta.transaction.is_some() && meta.producer.is_some(),
        Command::StoreProducers { .. } | Command::CopyProducers { .. } => true,
        _ => false,
    }
}

/// The row of the aborted index that a decided command gets. Call it before [`advance`].
pub(crate) fn aborted_by(
    state: &PartitionState,
    command: &Command,
    outcome: &Outcome,
) -> Option<AbortedTransaction> {
    match (command, outcome) {
        (Command::Append { meta, .. }, Outcome::Appended { base_offset }) => {
            state.aborted_by(meta, *base_offset)
        }
        _ => None,
    }
}

pub(crate) fn context(entry: &Entry, group_entry: &GroupEntry) -> EntryContext {
    EntryContext {
        leader_epoch: entry.log_id.leader_id.term as i32,
        time_ms: group_entry.time_ms,
        producer_expiration_ms: group_entry.producer_expiration_ms,
    }
}

pub(crate) fn decide(state: &PartitionState, command: &Command, context: &EntryContext) -> Outcome {
    match command {
        Command::Append { meta, .. } => state.decide_append(meta, context),
        Command::Trim {
            log_start_offset, ..
        } => state.decide_trim(*log_start_offset),
        Command::ForgetProducers { .. } | Command::ExpireProducers { .. } => {
            Outcome::ProducersForgotten
        }
        Command::StoreProducers { .. } => state.decide_store_producers(),
        Command::CopyProducers { .. } => state.decide_adopt(state.log_end_offset),
        Command::Remove { .. } => Outcome::Removed,
        Command::Release { copy, .. } => state.decide_release(*copy),
        Command::Resume { copy, .. } => state.decide_resume(*copy),
        Command::Adopt {
            epoch_base: REMOTE_ONLY,
            state: proposed,
            ..
        } => state.decide_remote(proposed),
        Command::Adopt {
            epoch_base: MIRROR_ONLY,
            state: proposed,
            ..
        } => state.decide_mirror(proposed),
        Command::Adopt { end, .. } => state.decide_adopt(*end),
    }
}

/// Takes a decided command into a state; returns the index row it brings.
pub(crate) fn advance(
    state: &mut PartitionState,
    command: &Command,
    outcome: &Outcome,
    context: &EntryContext,
) -> Option<ottla_log::IndexRow> {
    match (command, outcome) {
        (Command::Append { meta, .. }, Outcome::Appended { base_offset }) => {
            return state.append(meta, *base_offset, context);
        }
        (Command::Trim { .. }, Outcome::Trimmed { log_start_offset }) => {
            state.trim(*log_start_offset)
        }
        (Command::Remove { .. }, Outcome::Removed) => {
            *state = PartitionState::gone();
        }
        (Command::Release { copy, .. }, Outcome::Released) => state.release(*copy),
        (Command::Resume { .. }, Outcome::Resumed) => state.resume(),
        (
            Command::Adopt {
                epoch_base: REMOTE_ONLY,
                state: proposed,
                ..
            },
            Outcome::Adopted,
        ) => state.adopt_remote(proposed),
        (
            Command::Adopt {
                epoch_base: MIRROR_ONLY,
                state: proposed,
                ..
            },
            Outcome::Adopted,
        ) => state.adopt_mirror(proposed, context.leader_epoch),
        (
            Command::Adopt {
                state: former,
                epoch_base,
                ..
            },
            Outcome::Adopted,
        ) => state.adopt(former, *epoch_base),
        (
            Command::ForgetProducers {
                silent_since_ms, ..
            },
            Outcome::ProducersForgotten,
        ) => state.producers.forget_silent_since(*silent_since_ms),
        (Command::StoreProducers { .. }, Outcome::Adopted) => state.producers.store(),
        (
            Command::ExpireProducers {
                silent_since_ms,
                ids,
                ..
            },
            Outcome::ProducersForgotten,
        ) => state.expire_producers(ids, *silent_since_ms),
        (Command::CopyProducers { producers, .. }, Outcome::Adopted) => {
            state.copy_producers(producers)
        }
        _ => {}
    }
    None
}

/// [`advance`] for the state that clients see. A peer or a recovery can supply that state, so only tests check it.
pub(crate) fn advance_committed(
    state: &mut PartitionState,
    command: &Command,
    outcome: &Outcome,
    context: &EntryContext,
) {
    let was_ordered = cfg!(debug_assertions) && has_ordered_offsets(state);
    let (start, end) = (state.first_offset(), state.log_end_offset);
    advance(state, command, outcome, context);
    debug_assert!(
        state.removed || (state.first_offset() >= start && state.log_end_offset >= end),
        "the log start offset and the high watermark never fall"
    );
    debug_assert!(
        !was_ordered || has_ordered_offsets(state),
        "no offset exceeds the high watermark, and only uploaded records leave the local tier early"
    );
}

fn has_ordered_offsets(state: &PartitionState) -> bool {
    let (start, end) = (state.log_start_offset, state.log_end_offset);
    let uploaded = state.remote().map_or(start, |remote| remote.end_offset);
    [state.first_offset(), start, uploaded, end].is_sorted() && state.last_stable_offset() <= end
}

pub(crate) fn put_head(
    heads: &mut BytesMut,
    base_offset: i64,
    meta: &BatchMeta,
    leader_epoch: i32,
) -> Bytes {
    heads.put_i64(base_offset);
    heads.put_i32(meta.size_bytes as i32 - 12);
    heads.put_i32(leader_epoch);
    heads.split().freeze()
}
