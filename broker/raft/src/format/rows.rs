//! The rows a group keeps: one per log entry, one per partition and one for the group at each
//! checkpoint, and its vote. An entry's row holds its decisions, never record data.

use std::collections::BTreeSet;

use bytes::Bytes;
use openraft::vote::RaftLeaderId;
use ottla_log::StoreError;
use ottla_proto::ids::PartitionId;

use crate::format::codec::{RowReader, RowWriter};
use crate::format::producer_rows::{get_producers, put_producer, put_producers};
use crate::format::{moved_fields, transaction_fields};
use crate::model::command::{
    BatchMeta, Command, Copied, GroupEntry, Outcome, Payload, ProducerMeta,
};
use crate::model::id_set::IdSet;
use crate::model::max_timestamps::{Maxima, Maximum};
use crate::model::state::{EpochStart, PartitionState};
use crate::model::transactions::Transactions;
use crate::model::types::{self, Entry, EntryPayload, LogId, Membership, StoredMembership, Vote};

pub(crate) const VERSION: u8 = 1;
/// The version of a partition's row if its producers are stored. It has the same fields, and lists no producers.
const STORED_PRODUCERS_VERSION: u8 = 2;
/// The version of a partition's row that begins with its transactions, and with whether its producers are stored.
const TRANSACTIONS_VERSION: u8 = 3;
type Result<T> = std::result::Result<T, StoreError>;

/// Encodes an entry that this replica has appended.
pub(crate) fn encode_entry(entry: &Entry) -> Bytes {
    match &entry.payload {
        EntryPayload::Blank => header(entry, 0, 0).finish(),
        EntryPayload::Membership(membership) => {
            let mut row = header(entry, 2, 64);
            put_membership(&mut row, membership);
            row.finish()
        }
        EntryPayload::Normal(payload) => {
            let group_entry = &payload.0;
            let mut row = header(entry, 1, 20 + group_entry.commands.len() * 64);
            row.i64(group_entry.time_ms)
                .i64(group_entry.producer_expiration_ms);
            row.u32(group_entry.commands.len() as u32);
            for (command, outcome) in group_entry.commands.iter().zip(group_entry.outcomes()) {
                put_command(&mut row, command);
                put_outcome(&mut row, outcome);
            }
            row.finish()
        }
    }
}

fn header(entry: &Entry, kind: u8, capacity: usize) -> RowWriter {
    let mut row = RowWriter::new(VERSION, 9 + capacity);
    row.u64(entry.log_id.leader_id.term).u8(kind);
    row
}

/// Decodes a row. Bodies of appends are empty: the record data stands in the `log` rows.
pub(crate) fn decode_entry(index: u64, row: &[u8]) -> Result<Entry> {
    let mut row = RowReader::new("a raft row", VERSION, row)?;
    let log_id = types::log_id(row.u64()?, index);
    let payload = match row.u8()? {
        0 => EntryPayload::Blank,
        1 => EntryPayload::Normal(Payload(decode_group_entry(&mut row)?.into())),
        2 => EntryPayload::Membership(get_membership(&mut row)?),
        kind => return Err(row.damaged(&format!("kind {kind} is not known"))),
    };
    row.end()?;
    Ok(Entry { log_id, payload })
}

/// A decoded entry that stays without bodies. Nobody else has the payload yet.
pub(crate) fn without_data(payload: Payload) -> Result<GroupEntry> {
    let entry = std::sync::Arc::into_inner(payload.0).ok_or_else(|| StoreError::Damaged {
        what: "a raft row".to_owned(),
        detail: "its entry is shared".to_owned(),
    })?;
    Ok(entry.stripped())
}

/// Only the log id of a row.
pub(crate) fn decode_log_id(index: u64, row: &[u8]) -> Result<LogId> {
    let mut row = RowReader::new("a raft row", VERSION, row)?;
    Ok(types::log_id(row.u64()?, index))
}

fn decode_group_entry(row: &mut RowReader) -> Result<GroupEntry> {
    let (time_ms, producer_expiration_ms) = (row.i64()?, row.i64()?);
    let count = row.count(18)?;
    let mut commands = Vec::with_capacity(count);
    let mut outcomes = Vec::with_capacity(count);
    for _ in 0..count {
        commands.push(get_command(row)?);
        outcomes.push(get_outcome(row)?);
    }
    Ok(GroupEntry::new(time_ms, producer_expiration_ms, commands).decided(outcomes))
}

fn put_command(row: &mut RowWriter, command: &Command) {
    match command {
        Command::Append { meta, .. } => {
            // A release that knows no copies or no transactions refuses them.
            let tag = match (&meta.copied, &meta.transaction) {
                (None, None) => 0,
                (Some(_), None) => 4,
                (None, Some(_)) => 11,
                (Some(_), Some(_)) => 12,
            };
            row.u8(tag)
                .u64(meta.partition.0)
                .i32(meta.offsets)
                .i64(meta.max_timestamp_ms);
            row.u32(meta.size_bytes).u8(meta.producer.is_some() as u8);
            if let Some(p) = &meta.producer {
                row.i64(p.id)
                    .i16(p.epoch)
                    .i32(p.base_sequence)
                    .i32(p.last_sequence);
            }
            if let Some(copied) = &meta.copied {
                row.i64(copied.after)
                    .i64(copied.base_offset)
                    .i32(copied.leader_epoch);
            }
            if let Some(transaction) = &meta.transaction {
                transaction_fields::put_meta(row, transaction);
            }
        }
        Command::Trim {
            partition,
            log_start_offset,
        } => {
            row.u8(1).u64(partition.0).i64(*log_start_offset);
        }
        Command::Remove { partition } => {
            row.u8(2).u64(partition.0);
        }
        Command::ForgetProducers {
            partition,
            silent_since_ms,
        } => {
            row.u8(3).u64(partition.0).i64(*silent_since_ms);
        }
        Command::Release { partition, copy } => {
            row.u8(5).u64(partition.0).u64(copy.0);
        }
        Command::Resume { partition, copy } => {
            row.u8(6).u64(partition.0).u64(copy.0);
        }
        Command::Adopt {
            partition,
            end,
            epoch_base,
            state,
        } => {
            row.u8(7).u64(partition.0).i64(*end).i32(*epoch_base);
            row.bytes(&encode_partition(state));
        }
        Command::StoreProducers { partition } => {
            row.u8(8).u64(partition.0);
        }
        Command::ExpireProducers {
            partition,
            silent_since_ms,
            ids,
        } => {
            row.u8(9).u64(partition.0).i64(*silent_since_ms);
            row.u32(ids.len() as u32);
            for id in ids {
                row.i64(*id);
            }
        }
        Command::CopyProducers {
            partition,
            producers,
        } => {
            row.u8(10).u64(partition.0);
            put_producers(row, producers);
        }
    }
}

fn get_command(row: &mut RowReader) -> Result<Command> {
    let tag = row.u8()?;
    let partition = PartitionId(row.u64()?);
    match tag {
        0 | 4 | 11 | 12 => {
            let (offsets, max_timestamp_ms, size_bytes) = (row.i32()?, row.i64()?, row.u32()?);
            let producer = match row.u8()? {
                0 => None,
                _ => Some(ProducerMeta {
                    id: row.i64()?,
                    epoch: row.i16()?,
                    base_sequence: row.i32()?,
                    last_sequence: row.i32()?,
                }),
            };
            let copied = match tag {
                4 | 12 => Some(Copied {
                    after: row.i64()?,
                    base_offset: row.i64()?,
                    leader_epoch: row.i32()?,
                }),
                _ => None,
            };
            let transaction = (tag > 4).then(|| transaction_fields::get_meta(row));
            let meta = BatchMeta {
                partition,
                offsets,
                max_timestamp_ms,
                size_bytes,
                producer,
                copied,
                transaction: transaction.transpose()?,
            };
            Ok(Command::Append {
                meta,
                body: Bytes::new(),
            })
        }
        1 => Ok(Command::Trim {
            partition,
            log_start_offset: row.i64()?,
        }),
        2 => Ok(Command::Remove { partition }),
        3 => Ok(Command::ForgetProducers {
            partition,
            silent_since_ms: row.i64()?,
        }),
        5 => Ok(Command::Release {
            partition,
            copy: PartitionId(row.u64()?),
        }),
        6 => Ok(Command::Resume {
            partition,
            copy: PartitionId(row.u64()?),
        }),
        7 => Ok(Command::Adopt {
            partition,
            end: row.i64()?,
            epoch_base: row.i32()?,
            state: decode_partition(row.bytes()?)?.into(),
        }),
        8 => Ok(Command::StoreProducers { partition }),
        9 => Ok(Command::ExpireProducers {
            partition,
            silent_since_ms: row.i64()?,
            ids: (0..row.count(8)?)
                .map(|_| row.i64())
                .collect::<Result<_>>()?,
        }),
        10 => Ok(Command::CopyProducers {
            partition,
            producers: get_producers(row)?.into(),
        }),
        tag => Err(row.damaged(&format!("command {tag} is not known"))),
    }
}

fn put_outcome(row: &mut RowWriter, outcome: &Outcome) {
    let (tag, value) = match *outcome {
        Outcome::Appended { base_offset } => (0, base_offset),
        Outcome::Duplicate { base_offset } => (1, base_offset),
        Outcome::OutOfOrderSequence { expected } => (2, expected as i64),
        Outcome::InvalidProducerEpoch { current } => (3, current as i64),
        Outcome::Trimmed { log_start_offset } => (4, log_start_offset),
        Outcome::OffsetOutOfRange => (5, 0),
        Outcome::Removed => (6, 0),
        Outcome::UnknownPartition => (7, 0),
        Outcome::TooManyProducers => (8, 0),
        Outcome::ProducersForgotten => (9, 0),
        Outcome::Released => (10, 0),
        Outcome::Resumed => (11, 0),
        Outcome::Adopted => (12, 0),
        Outcome::Away => (13, 0),
        Outcome::InvalidTransactionState => (14, 0),
        Outcome::CoordinatorFenced { current } => (15, current.into()),
    };
    row.u8(tag).i64(value);
}

fn get_outcome(row: &mut RowReader) -> Result<Outcome> {
    let (tag, value) = (row.u8()?, row.i64()?);
    Ok(match tag {
        0 => Outcome::Appended { base_offset: value },
        1 => Outcome::Duplicate { base_offset: value },
        2 => Outcome::OutOfOrderSequence {
            expected: value as i32,
        },
        3 => Outcome::InvalidProducerEpoch {
            current: value as i16,
        },
        4 => Outcome::Trimmed {
            log_start_offset: value,
        },
        5 => Outcome::OffsetOutOfRange,
        6 => Outcome::Removed,
        7 => Outcome::UnknownPartition,
        8 => Outcome::TooManyProducers,
        9 => Outcome::ProducersForgotten,
        10 => Outcome::Released,
        11 => Outcome::Resumed,
        12 => Outcome::Adopted,
        13 => Outcome::Away,
        14 => Outcome::InvalidTransactionState,
        15 => Outcome::CoordinatorFenced {
            current: value as i32,
        },
        tag => return Err(row.damaged(&format!("outcome {tag} is not known"))),
    })
}

fn put_membership(row: &mut RowWriter, membership: &Membership) {
    row.u32(membership.get_joint_config().len() as u32);
    for config in membership.get_joint_config() {
        row.u32(config.len() as u32);
        for id in config {
            row.u64(*id);
        }
    }
    row.u32(membership.nodes().count() as u32);
    for (id, _) in membership.nodes() {
        row.u64(*id);
    }
}

fn get_membership(row: &mut RowReader) -> Result<Membership> {
    let configs = (0..row.count(4)?)
        .map(|_| get_ids(row))
        .collect::<Result<Vec<_>>>()?;
    let nodes = get_ids(row)?;
    types::membership(configs, nodes).ok_or_else(|| row.damaged("a voter is not a member"))
}

fn get_ids(row: &mut RowReader) -> Result<BTreeSet<u64>> {
    (0..row.count(8)?).map(|_| row.u64()).collect()
}

fn put_log_id(row: &mut RowWriter, log_id: Option<&LogId>) {
    let (term, index) = log_id.map_or((0, 0), |id| (id.leader_id.term, id.index));
    row.u8(log_id.is_some() as u8).u64(term).u64(index);
}

fn get_log_id(row: &mut RowReader) -> Result<Option<LogId>> {
    let (present, term, index) = (row.u8()?, row.u64()?, row.u64()?);
    Ok((present != 0).then(|| types::log_id(term, index)))
}

pub(crate) fn encode_log_id(log_id: &LogId) -> Bytes {
    let mut row = RowWriter::new(VERSION, 17);
    put_log_id(&mut row, Some(log_id));
    row.finish()
}

pub(crate) fn decode_purged(row: &[u8]) -> Result<Option<LogId>> {
    get_log_id(&mut RowReader::new("a purge mark", VERSION, row)?)
}

pub(crate) fn encode_replica(replica: u64) -> Bytes {
    let mut row = RowWriter::new(VERSION, 8);
    row.u64(replica);
    row.finish()
}

pub(crate) fn decode_replica(row: &[u8]) -> Result<u64> {
    RowReader::new("a replica's id", VERSION, row)?.u64()
}

pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    let mut row = RowWriter::new(VERSION, 17);
    let leader = vote.leader_id();
    row.u64(leader.term())
        .u64(*leader.node_id())
        .u8(vote.is_committed() as u8);
    row.finish()
}

pub(crate) fn decode_vote(row: &[u8]) -> Result<Vote> {
    let mut row = RowReader::new("a vote", VERSION, row)?;
    let (term, node, committed) = (row.u64()?, row.u64()?, row.u8()?);
    Ok(if committed != 0 {
        Vote::new_committed(term, node)
    } else {
        Vote::new(term, node)
    })
}

/// A group's checkpoint: what its partitions' rows stand for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checkpoint {
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
}

pub(crate) fn encode_checkpoint(checkpoint: &Checkpoint) -> Bytes {
    let mut row = RowWriter::new(VERSION, 128);
    put_log_id(&mut row, checkpoint.applied.as_ref());
    put_log_id(&mut row, checkpoint.membership.log_id().as_ref());
    put_membership(&mut row, checkpoint.membership.membership());
    row.finish()
}

pub(crate) fn decode_checkpoint(row: &[u8]) -> Result<Checkpoint> {
    let mut row = RowReader::new("a checkpoint", VERSION, row)?;
    let applied = get_log_id(&mut row)?;
    let log_id = get_log_id(&mut row)?;
    let membership = StoredMembership::new(log_id, get_membership(&mut row)?);
    row.end()?;
    Ok(Checkpoint {
        applied,
        membership,
    })
}

pub(crate) fn encode_removed(removed: &IdSet) -> Bytes {
    let ranges = removed.ranges();
    let mut row = RowWriter::new(VERSION, 4 + ranges.len() * 16);
    row.u32(ranges.len() as u32);
    for (first, end) in ranges {
        row.u64(first).u64(end);
    }
    row.finish()
}

pub(crate) fn decode_removed(row: &[u8]) -> Result<IdSet> {
    let mut row = RowReader::new("the removed partitions", VERSION, row)?;
    let ranges = (0..row.count(16)?).map(|_| Ok((row.u64()?, row.u64()?)));
    let ranges = ranges.collect::<Result<Vec<_>>>()?;
    row.end()?;
    IdSet::of(ranges).ok_or_else(|| row.damaged("its ranges are out of order"))
}

pub(crate) fn encode_partition(state: &PartitionState) -> Bytes {
    let version = match state.producers.is_stored() {
        _ if state.transactions != Transactions::default() => TRANSACTIONS_VERSION,
        true => STORED_PRODUCERS_VERSION,
        false => VERSION,
    };
    let inline = state.producers.inline_len();
    let mut row = RowWriter::new(version, 80 + inline * 160);
    if version == TRANSACTIONS_VERSION {
        transaction_fields::put_state(&mut row, &state.transactions);
        row.u8(state.producers.is_stored().into());
    }
    row.i64(state.log_start_offset).i64(state.log_end_offset);
    row.i64(state.max_timestamp_ms())
        .i64(state.max_timestamp_offset());
    row.u64(state.position_bytes)
        .u64(state.start_position_bytes);
    row.u64(state.indexed_position_bytes.unwrap_or(u64::MAX));
    row.u32(state.epochs.len() as u32);
    for e in &state.epochs {
        row.i32(e.epoch).i64(e.start_offset);
    }
    row.u32(inline as u32);
    for (id, producer) in state.producers.iter().take(inline) {
        put_producer(&mut row, id, producer);
    }
    put_maxima(&mut row, state);
    if let Some(moved) = &state.moved {
        moved_fields::put(&mut row, moved);
    }
    row.finish()
}

fn put_maxima(row: &mut RowWriter, state: &PartitionState) {
    let maxima = state.maxima.list();
    row.i64(state.unindexed_timestamp_ms)
        .u32(maxima.len() as u32);
    for max in maxima {
        row.i64(max.timestamp_ms)
            .i64(max.offset)
            .i64(max.last_offset);
    }
}

fn get_maxima(row: &mut RowReader, state: &mut PartitionState) -> Result<()> {
    state.unindexed_timestamp_ms = row.i64()?;
    let mut maxima = Vec::new();
    for _ in 0..row.count(24)? {
        maxima.push(Maximum {
            timestamp_ms: row.i64()?,
            offset: row.i64()?,
            last_offset: row.i64()?,
        });
    }
    state.maxima = Maxima::of(maxima);
    Ok(())
}

/// Rows of earlier builds end with the highest timestamp ever: it holds for the whole log.
fn old_maxima(timestamp_ms: i64, offset: i64, state: &mut PartitionState) {
    state.unindexed_timestamp_ms = timestamp_ms;
    state
        .maxima
        .append(timestamp_ms, offset, state.log_end_offset - 1);
}

pub(crate) fn decode_partition(row: &[u8]) -> Result<PartitionState> {
    let version = match row.first() {
        Some(&version @ (STORED_PRODUCERS_VERSION | TRANSACTIONS_VERSION)) => version,
        _ => VERSION,
    };
    let mut row = RowReader::new("a partition's checkpoint", version, row)?;
    let (transactions, is_stored) = match version {
        TRANSACTIONS_VERSION => (transaction_fields::get_state(&mut row)?, row.u8()? != 0),
        _ => (Transactions::default(), version == STORED_PRODUCERS_VERSION),
    };
    let (log_start_offset, log_end_offset) = (row.i64()?, row.i64()?);
    let (max_timestamp_ms, max_timestamp_offset) = (row.i64()?, row.i64()?);
    let mut state = PartitionState {
        log_start_offset,
        log_end_offset,
        transactions,
        position_bytes: row.u64()?,
        start_position_bytes: row.u64()?,
        indexed_position_bytes: Some(row.u64()?).filter(|p| *p != u64::MAX),
        ..PartitionState::new()
    };
    for _ in 0..row.count(12)? {
        state.epochs.push(EpochStart {
            epoch: row.i32()?,
            start_offset: row.i64()?,
        });
    }
    for (id, producer) in get_producers(&mut row)? {
        state.producers.insert(id, producer);
    }
    if is_stored {
        if !state.producers.is_empty() {
            return Err(row.damaged("it has both inline and stored producers"));
        }
        state.producers.store();
    }
    match row.end() {
        Ok(()) => old_maxima(max_timestamp_ms, max_timestamp_offset, &mut state),
        Err(_) => get_maxima(&mut row, &mut state)?,
    }
    state.moved = moved_fields::get(&mut row)?;
    row.end()?;
    Ok(state)
}

#[cfg(test)]
mod tests;
