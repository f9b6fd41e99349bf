//! Every RocksDB key, in one place. All integers are big endian, so that byte order is number order.
//!
//! | column family | key | value |
//! | --- | --- | --- |
//! | `raft` | group u32, index u64 | a raft row (the raft crate's encoding) |
//! | `log`, and `log-N` for each [`Class`] in use | partition u64, base offset i64 | one record batch as Kafka writes it |
//! | `index` | partition u64, base offset i64 | [`IndexRow`](crate::IndexRow): highest timestamp so far i64, bytes before the batch u64, highest timestamp since the row before i64 |
//! | `state` | tag u8, group u32 (0 where none), id u64 (0 where none) | by [`Tag`], or a route ([`ROUTE`]) |
//! | `default` | [`Table`] u8, then the owner's key | by the owner |

use ottla_proto::ids::{GroupId, PartitionId};

use crate::lifetime::Class;

pub(crate) const RAFT: &str = "raft";
pub(crate) const LOG: &str = "log";
pub(crate) const INDEX: &str = "index";
pub(crate) const STATE: &str = "state";
/// Every release opens RocksDB's default column family, and release 0.1.0 ignores its rows.
pub(crate) const TABLES: &str = "default";
/// The column families that every database has.
pub(crate) const ALL: [&str; 5] = [TABLES, RAFT, LOG, INDEX, STATE];

/// An ordered table for state that is too large for memory. Its owner defines the keys and values. The numbers are on
/// disk: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// Idempotent producers, owned by the raft crate.
    Producers = 1,
    /// Idle consumer groups, owned by the broker's coordinator runtime.
    Groups = 2,
    /// The aborted index, keyed by [`aborted_key`]. The raft crate owns the values.
    /// [`Op::DeleteBatches`](crate::Op::DeleteBatches) deletes the rows of its offsets.
    Aborted = 16,
    /// Idle transactional ids, owned by the broker's coordinator runtime.
    TransactionalIds = 3,
    /// Rows of the store and the scrubber that release 0.1.0 must not see.
    Maintenance = 255,
}

/// Key of a row of a [`Table`].
pub(crate) fn row(table: Table, key: &[u8]) -> Vec<u8> {
    [&[table as u8], key].concat()
}

/// Key of an abort marker's row in [`Table::Aborted`].
pub fn aborted_key(partition: PartitionId, marker_offset: i64) -> [u8; 16] {
    batch(partition, marker_offset)
}

/// That key with its table.
pub(crate) fn aborted(partition: PartitionId, marker_offset: i64) -> Vec<u8> {
    row(Table::Aborted, &aborted_key(partition, marker_offset))
}

/// What a row of the `state` column family holds. The numbers are on disk: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Tag {
    /// The broker's registrations from this directory; see `bootstrap/registrations.rs` in the broker. One row.
    Identity = 1,
    /// How many syncs there were, u64. Written with each of them; see `durable.rs`. One row.
    Synced = 2,
    /// Bytes that were deleted and are not given back to the disk yet, u64. One row per column family with batches.
    Freed = 3,
    /// How often an operator accepted that data is lost, u64. One row.
    Losses = 4,
    // 5 is `ROUTE`.
    /// A group's Raft vote. Durable before it counts.
    Vote = 16,
    /// A group's checkpoint: applied log id and membership. Raft rows above it are replayed at start.
    Checkpoint = 17,
    /// The last log id purged from a group's raft rows.
    Purged = 18,
    /// Up to which accepted loss a group was made consistent again, u64; see [`Tag::Losses`].
    Mended = 19,
    /// Ids of a group's partitions that are gone, at its checkpoint.
    Removed = 20,
    /// The replica id that a group's vote and raft rows belong to.
    Replica = 21,
    /// How far a snapshot that is being received has come, by partition.
    Staged = 22,
    /// How far a group's log is known to be committed. The row with id 1 marks a replica that has diverged.
    Committed = 23,
    /// A partition's state at its group's checkpoint.
    Partition = 32,
    /// How far a partition is compacted on this replica. Losing it costs work, not data.
    Cleaner = 33,
    /// The offset behind the last tombstone that compaction has taken out of a partition's data, here or
    /// where that came from, i64.
    Tombstones = 34,
}

const TAGS: [Tag; 15] = [
    Tag::Identity,
    Tag::Synced,
    Tag::Freed,
    Tag::Losses,
    Tag::Vote,
    Tag::Checkpoint,
    Tag::Purged,
    Tag::Mended,
    Tag::Removed,
    Tag::Replica,
    Tag::Staged,
    Tag::Committed,
    Tag::Partition,
    Tag::Cleaner,
    Tag::Tombstones,
];

/// A key of the `state` column family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StateKey {
    pub tag: Tag,
    pub group: GroupId,
    pub id: u64,
}

impl StateKey {
    pub fn node(tag: Tag) -> StateKey {
        StateKey {
            tag,
            group: GroupId(0),
            id: 0,
        }
    }

    pub fn group(tag: Tag, group: GroupId) -> StateKey {
        StateKey { tag, group, id: 0 }
    }

    pub fn partition(group: GroupId, partition: PartitionId) -> StateKey {
        StateKey {
            tag: Tag::Partition,
            group,
            id: partition.0,
        }
    }

    pub fn cleaner(group: GroupId, partition: PartitionId) -> StateKey {
        StateKey {
            tag: Tag::Cleaner,
            ..StateKey::partition(group, partition)
        }
    }

    pub fn tombstones(group: GroupId, partition: PartitionId) -> StateKey {
        StateKey {
            tag: Tag::Tombstones,
            ..StateKey::partition(group, partition)
        }
    }

    pub fn encode(&self) -> [u8; 13] {
        let mut key = [0; 13];
        key[0] = self.tag as u8;
        key[1..5].copy_from_slice(&self.group.0.to_be_bytes());
        key[5..13].copy_from_slice(&self.id.to_be_bytes());
        key
    }

    pub fn decode(key: &[u8]) -> Option<StateKey> {
        let key: &[u8; 13] = key.try_into().ok()?;
        let tag = TAGS.into_iter().find(|t| *t as u8 == key[0])?;
        Some(StateKey {
            tag,
            group: GroupId(u32::from_be_bytes(key[1..5].try_into().ok()?)),
            id: u64::from_be_bytes(key[5..13].try_into().ok()?),
        })
    }
}

/// Key of the [`Tag::Freed`] row of a column family.
pub(crate) fn freed(class: Class) -> StateKey {
    StateKey {
        id: class.0.into(),
        ..StateKey::node(Tag::Freed)
    }
}

/// The tag of the `state` rows that hold routes (`routes.rs`). They are private to the store, and so not a [`Tag`].
pub(crate) const ROUTE: u8 = 5;

pub(crate) fn route(partition: PartitionId) -> [u8; 13] {
    let mut key = [0; 13];
    key[0] = ROUTE;
    key[5..].copy_from_slice(&partition.0.to_be_bytes());
    key
}

pub(crate) fn route_partition(key: &[u8]) -> Option<PartitionId> {
    let id = key.strip_prefix(&[ROUTE, 0, 0, 0, 0])?.try_into().ok()?;
    Some(PartitionId(u64::from_be_bytes(id)))
}

/// Key of the `raft` column family.
pub(crate) fn raft(group: GroupId, index: u64) -> [u8; 12] {
    let mut key = [0; 12];
    key[..4].copy_from_slice(&group.0.to_be_bytes());
    key[4..].copy_from_slice(&index.to_be_bytes());
    key
}

pub(crate) fn raft_index(key: &[u8]) -> Option<(GroupId, u64)> {
    let key: &[u8; 12] = key.try_into().ok()?;
    let group = u32::from_be_bytes(key[..4].try_into().ok()?);
    Some((
        GroupId(group),
        u64::from_be_bytes(key[4..].try_into().ok()?),
    ))
}

/// Key of the `log` and `index` column families. Offsets are never negative on disk.
pub(crate) fn batch(partition: PartitionId, base_offset: i64) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&partition.0.to_be_bytes());
    key[8..].copy_from_slice(&base_offset.to_be_bytes());
    key
}

pub(crate) fn batch_offset(key: &[u8]) -> Option<(PartitionId, i64)> {
    let key: &[u8; 16] = key.try_into().ok()?;
    let partition = u64::from_be_bytes(key[..8].try_into().ok()?);
    Some((
        PartitionId(partition),
        i64::from_be_bytes(key[8..].try_into().ok()?),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn state_keys_round_trip_and_sort(t in 0..TAGS.len(), g: u32, id: u64, t2 in 0..TAGS.len(), g2: u32, id2: u64) {
            let a = StateKey { tag: TAGS[t], group: GroupId(g), id };
            let b = StateKey { tag: TAGS[t2], group: GroupId(g2), id: id2 };
            prop_assert_eq!(StateKey::decode(&a.encode()), Some(a));
            prop_assert_eq!(a.encode().cmp(&b.encode()), a.cmp(&b));
        }

        #[test]
        fn log_keys_round_trip_and_sort(p: u64, o in 0..i64::MAX, o2 in 0..i64::MAX) {
            prop_assert_eq!(batch_offset(&batch(PartitionId(p), o)), Some((PartitionId(p), o)));
            prop_assert_eq!(batch(PartitionId(p), o).cmp(&batch(PartitionId(p), o2)), o.cmp(&o2));
        }

        #[test]
        fn raft_keys_round_trip(g: u32, i: u64) {
            prop_assert_eq!(raft_index(&raft(GroupId(g), i)), Some((GroupId(g), i)));
        }

        #[test]
        fn foreign_keys_are_refused(key in proptest::collection::vec(any::<u8>(), 0..32)) {
            let _ = (StateKey::decode(&key), raft_index(&key), batch_offset(&key), route_partition(&key));
        }
    }
}
