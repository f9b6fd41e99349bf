//! Tombstones that compaction has taken out of a partition, once they were kept for their time.
//!
//! A replica that was away as long has older records of their keys, which nothing would delete any more: where
//! its data ends at or before such a tombstone, all of it is replaced (`log/snapshot_install.rs`, `snapshot_send.rs`). So
//! each replica keeps the offset behind the last one that its data lacks, whoever took it out. It only rises.

use std::collections::HashMap;

use bytes::Bytes;
use ottla_log::{Op, StateKey, Store, StoreError, Tag};
use ottla_proto::ids::{GroupId, PartitionId};

pub(crate) fn decode(row: &[u8]) -> Result<i64, StoreError> {
    let end = row.try_into().map(i64::from_be_bytes);
    end.map_err(|_| StoreError::Damaged {
        what: "the end of tombstones".to_owned(),
        detail: format!("{} bytes", row.len()),
    })
}

/// Whether a row can be one.
pub(crate) fn check(row: &[u8]) -> Result<(), StoreError> {
    decode(row).map(drop)
}

/// The offset behind the last tombstone that was taken out of the partition; 0 if none was. Blocks on the disk.
pub fn tombstones_end(
    store: &dyn Store,
    group: GroupId,
    partition: PartitionId,
) -> Result<i64, StoreError> {
    let row = store.state(StateKey::tombstones(group, partition))?;
    row.map_or(Ok(0), |row| decode(&row))
}

/// As [`tombstones_end`], of all partitions that lack one.
pub(crate) fn ends(
    store: &dyn Store,
    group: GroupId,
) -> Result<HashMap<PartitionId, i64>, StoreError> {
    let rows = store.states(Tag::Tombstones, group)?.into_iter();
    rows.map(|(id, row)| Ok((PartitionId(id), decode(&row)?)))
        .collect()
}

/// Notes a new end. To be written with, or before, what takes the tombstones out.
pub fn put_tombstones_end(group: GroupId, partition: PartitionId, end: i64) -> Op {
    Op::PutState {
        key: StateKey::tombstones(group, partition),
        value: Bytes::copy_from_slice(&end.to_be_bytes()),
    }
}
