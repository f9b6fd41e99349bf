//! What state format 3 stores for the next edit: which statement a state belongs to, and which rows are written.
//! `docs/internals/decisions/0063-rule-edits.md` has the design.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut};
use ottla_sql::engine::edit::{Outline, Reuse};
use serde::{Deserialize, Serialize};

use super::checkpoint::WRITTEN_PREFIX;

/// Identifies an input partition, whatever the other inputs are.
pub type Place = u64;

/// For each input partition, the first offset that the state has received since an edit.
pub type Fresh = BTreeMap<Place, i64>;

/// By topic, the partitions and offsets of events that were in the repartition topic at an edit, behind the watermark.
pub type Delayed = BTreeMap<String, BTreeSet<(i32, i64)>>;

/// A part of the checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    /// The last statement whose state was complete.
    pub version: Option<Version>,
    /// Set until the state of the current statement is complete.
    pub pending: Option<Pending>,
    /// The id of each outlet of the current statement. An outlet that continues another has its id.
    pub ids: Vec<u32>,
    /// The `row_id` of the current statement's plan.
    pub row_id: String,
    pub frontiers: Vec<Frontier>,
    /// Rows are compared with those of earlier epochs until none with this own time can come. It is the highest
    /// watermark of the states that can have had this one's keys.
    pub checks_until: Option<i64>,
    /// The last epoch that began because of a loss, or of offsets that were set back. Nothing from before it counts.
    pub reset_epoch: u64,
    pub pages: Pages,
    /// The epoch of the newest version from which this epoch's replay was planned.
    #[serde(default)]
    pub planned_from: u64,
    /// By the layout of its epochs, the inputs of each statement since the version.
    #[serde(default)]
    pub inputs: BTreeMap<u64, String>,
}

impl Ledger {
    /// While a state with the same keys is rebuilt, its predecessor's [`Version::advancing_to`].
    #[inline]
    pub fn interrupted_at(&self) -> Option<i64> {
        self.pending.as_ref().filter(|it| !it.is_rerouted)?;
        self.version.as_ref()?.advancing_to
    }

    /// The ids of the earlier outlets that are linked to this one. See [`Frontier::links`].
    pub fn linked(&self, id: u32) -> impl Iterator<Item = u32> {
        let links = self.frontiers.iter().flat_map(|it| &it.links);
        links.filter_map(move |(own, earlier)| (*own == id).then_some(*earlier))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub outline: Outline,
    pub ids: Vec<u32>,
    pub epoch: u64,
    /// See [`Setup::placement`](crate::sql::task::setup::Setup::placement).
    pub placement: Option<u64>,
    /// The input partition with the state's index.
    pub place: Place,
    /// The state's watermark.
    pub floor: i64,
    /// Between two slices, the later watermark whose rows are written in part.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advancing_to: Option<i64>,
    /// The rows that earlier watermarks have written are in no page.
    pub recorded_since: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// How much of the version's state is still there.
    pub reuse: Reuse,
    /// For each outlet, the own time from which the replay writes rows.
    pub owed: Vec<i64>,
    pub fresh: Fresh,
    /// Whether the previous statement had no state.
    pub follows_stateless: bool,
    /// Whether the events that were in the repartition topic can be replayed to other states, or with other indexes.
    pub is_rerouted: bool,
    /// Those that the replay has not brought here yet.
    pub delayed: Delayed,
}

/// The rows that the statement before an edit has dealt with. They have no fresh record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frontier {
    /// That of the edit.
    pub epoch: u64,
    /// By outlet id, the own time before which all rows are final, and the same for rows that wait for no time-out.
    pub outlets: BTreeMap<u32, (i64, i64)>,
    /// The id of an outlet, and that of an earlier one that has written some of its rows. An edit links outlets when it
    /// changes the stage after a union, or its windows.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub links: BTreeSet<(u32, u32)>,
    /// Later such times of input partitions that had their own state.
    pub closed: BTreeMap<Place, i64>,
    pub fresh: Fresh,
    /// It covers no later row.
    pub until: i64,
}

/// The numbers of the pages in the changelog. They expire in two groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pages {
    /// The first that is not deleted, the first of each group, and the next.
    pub first: u64,
    pub starts: [u64; 2],
    pub next: u64,
    /// For each group, the latest own time that a statement can give one of its rows, and the greatest lag of their outlets.
    pub newest: [Option<(i64, i64)>; 2],
}

/// A written row: a hash of its outlet and its latest record, then `RowIdentity::others` or zeros.
pub type Entry = (u64, u32, u32);

/// A changelog record with rows that one commit has written.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    pub epoch: u64,
    /// As in [`Pages::newest`].
    pub newest: i64,
    pub entries: Vec<Entry>,
}

impl Page {
    pub fn key(number: u64) -> Vec<u8> {
        [&[WRITTEN_PREFIX], &number.to_be_bytes()[..]].concat()
    }

    pub fn number(key: &[u8]) -> Option<u64> {
        Some(u64::from_be_bytes(
            key.strip_prefix(&[WRITTEN_PREFIX])?.try_into().ok()?,
        ))
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(16 + 16 * self.entries.len());
        bytes.put_u64(self.epoch);
        bytes.put_i64(self.newest);
        for &(row, salting, salt) in &self.entries {
            bytes.put_u64(row);
            bytes.put_u32(salting);
            bytes.put_u32(salt);
        }
        bytes
    }

    pub fn decode(mut bytes: &[u8]) -> Option<Page> {
        (!bytes.is_empty() && bytes.len().is_multiple_of(16)).then(|| Page {
            epoch: bytes.get_u64(),
            newest: bytes.get_i64(),
            entries: (bytes.chunks(16))
                .map(|mut it| (it.get_u64(), it.get_u32(), it.get_u32()))
                .collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_are_refused_or_read_exactly() {
        for length in 0..100_u8 {
            let bytes =
                Vec::from_iter((0..length).map(|at| at.wrapping_mul(length) ^ WRITTEN_PREFIX));
            let page = Page::decode(&bytes).map(|page| page.encode());
            assert_eq!(
                page.as_ref(),
                (length > 0 && length.is_multiple_of(16)).then_some(&bytes)
            );
            assert_eq!(
                Page::number(&bytes).map(Page::key),
                (length == 9).then_some(bytes)
            );
        }
    }
}
