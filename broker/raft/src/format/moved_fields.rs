//! The last fields of a partition's row. Only a partition that was moved, tiered or mirrored has them.

use bytes::Bytes;
use ottla_log::StoreError;
use ottla_proto::ids::PartitionId;

use crate::format::codec::{RowReader, RowWriter};
use crate::model::migration_state::{Moved, Phase};
use crate::model::mirror::{Mirror, MirrorMode};
use crate::model::remote::RemoteLog;

/// Set in the phase's byte if the fields of a mirror follow. Requires `ottla.version` 3.
const HAS_MIRROR: u8 = 0x80;
const MODES: [MirrorMode; 4] = [
    MirrorMode::ReadOnly,
    MirrorMode::Following,
    MirrorMode::Closing,
    MirrorMode::Writable,
];

pub(super) fn put(row: &mut RowWriter, moved: &Moved) {
    let (phase, copy) = match moved.phase {
        Phase::Served => (0, PartitionId(0)),
        Phase::Copying => (1, PartitionId(0)),
        Phase::Released(copy) => (2, copy),
    };
    let flags = moved.mirror.as_ref().map_or(0, |_| HAS_MIRROR);
    row.i32(moved.epoch_base).u8(phase | flags).u64(copy.0);
    if let Some(mirror) = &moved.mirror {
        put_mirror(row, mirror);
    }
    if let Some(remote) = &moved.remote {
        row.u64(remote.version)
            .i64(remote.start_offset)
            .i64(remote.end_offset);
        row.bytes(&remote.index);
    }
}

pub(super) fn get(row: &mut RowReader) -> Result<Option<Box<Moved>>, StoreError> {
    if row.end().is_ok() {
        return Ok(None);
    }
    let epoch_base = row.i32()?;
    let flags = row.u8()?;
    let phase = match (flags & !HAS_MIRROR, PartitionId(row.u64()?)) {
        (0, _) => Phase::Served,
        (1, _) => Phase::Copying,
        (2, copy) => Phase::Released(copy),
        (phase, _) => return Err(row.damaged(&format!("phase {phase} is not known"))),
    };
    let mirror = (flags & HAS_MIRROR != 0).then(|| get_mirror(row));
    let mirror = mirror.transpose()?;
    let remote = match row.end() {
        Ok(()) => None,
        Err(_) => Some(RemoteLog {
            version: row.u64()?,
            start_offset: row.i64()?,
            end_offset: row.i64()?,
            index: Bytes::copy_from_slice(row.bytes()?),
        }),
    };
    Ok(Some(Box::new(Moved {
        epoch_base,
        phase,
        remote,
        mirror,
    })))
}

fn put_mirror(row: &mut RowWriter, mirror: &Mirror) {
    row.u32(mirror.generation)
        .u8(mirror.mode as u8)
        .i32(mirror.since_epoch)
        .i64(mirror.source_end_offset)
        .i64(mirror.complete_ms)
        .i64(mirror.missed_offsets)
        .i64(mirror.diverged_offset.unwrap_or(-1))
        .i64(mirror.fork_offset)
        .u32(mirror.aborted.len() as u32);
    for (producer_id, first_offset) in &mirror.aborted {
        row.i64(*producer_id).i64(*first_offset);
    }
}

fn get_mirror(row: &mut RowReader) -> Result<Mirror, StoreError> {
    let (generation, mode) = (row.u32()?, row.u8()?);
    let Some(&mode) = MODES.get(usize::from(mode)) else {
        return Err(row.damaged(&format!("mirror mode {mode} is not known")));
    };
    Ok(Mirror {
        generation,
        mode,
        since_epoch: row.i32()?,
        source_end_offset: row.i64()?,
        complete_ms: row.i64()?,
        missed_offsets: row.i64()?,
        diverged_offset: Some(row.i64()?).filter(|offset| *offset >= 0),
        fork_offset: row.i64()?,
        aborted: (0..row.count(16)?)
            .map(|_| Ok((row.i64()?, row.i64()?)))
            .collect::<Result<_, StoreError>>()?,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::format::rows::{decode_partition, encode_partition};
    use crate::model::state::PartitionState;

    proptest! {
        #[test]
        fn a_remote_log_round_trips(version: u64, start_offset: i64, end_offset: i64, index: Vec<u8>) {
            let (mut state, index) = (PartitionState::new(), index.into());
            state.set_remote(RemoteLog { version, start_offset, end_offset, index });
            prop_assert_eq!(decode_partition(&encode_partition(&state)).unwrap(), state);
        }
    }
}
