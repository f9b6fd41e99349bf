//! The last fields of a partition's row. Only a partition that was moved or tiered has them.

use bytes::Bytes;
use ottla_log::StoreError;
use ottla_proto::ids::PartitionId;

use crate::format::codec::{RowReader, RowWriter};
use crate::model::migration_state::{Moved, Phase};
use crate::model::remote::RemoteLog;

pub(super) fn put(row: &mut RowWriter, moved: &Moved) {
    let (phase, copy) = match moved.phase {
        Phase::Served => (0, PartitionId(0)),
        Phase::Copying => (1, PartitionId(0)),
        Phase::Released(copy) => (2, copy),
    };
    row.i32(moved.epoch_base).u8(phase).u64(copy.0);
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
    let phase = match (row.u8()?, PartitionId(row.u64()?)) {
        (0, _) => Phase::Served,
        (1, _) => Phase::Copying,
        (2, copy) => Phase::Released(copy),
        (phase, _) => return Err(row.damaged(&format!("phase {phase} is not known"))),
    };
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
    })))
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
