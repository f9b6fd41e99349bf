//! The row that a recovery leaves in a group until the cluster's metadata records it.

use ottla_log::{Op, StateKey, StoreError, Tag};
use ottla_proto::ids::{GroupId, PartitionId};

use crate::format::aborted_rows;
use crate::format::codec::{RowReader, RowWriter};
use crate::model::transactions::AbortedTransaction;

const VERSION: u8 = 1;
const ABORTED_BYTES: usize = 40;

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingRecovery {
    /// All records from before the recovery have this term or a lower one, and all later records a higher one.
    pub term: i32,
    /// The transactions that the recovery aborted.
    pub aborted: Vec<(PartitionId, AbortedTransaction)>,
}

/// It shares its tag with a row whose readers in older releases ignore other ids.
pub(crate) fn key(group: GroupId) -> StateKey {
    StateKey {
        id: 1,
        ..StateKey::group(Tag::Mended, group)
    }
}

impl PendingRecovery {
    pub(crate) fn put(&self, group: GroupId) -> Op {
        let mut row = RowWriter::new(VERSION, 8 + self.aborted.len() * ABORTED_BYTES);
        row.i32(self.term).u32(self.aborted.len() as u32);
        for (partition, aborted) in &self.aborted {
            aborted_rows::put_fields(row.u64(partition.0), aborted);
        }
        Op::PutState {
            key: key(group),
            value: row.finish(),
        }
    }

    pub(crate) fn decode(row: &[u8]) -> Result<PendingRecovery, StoreError> {
        let mut row = RowReader::new("pending recovery", VERSION, row)?;
        let (term, mut aborted) = (row.i32()?, Vec::new());
        for _ in 0..row.count(ABORTED_BYTES)? {
            aborted.push((PartitionId(row.u64()?), aborted_rows::get_fields(&mut row)?));
        }
        row.end()?;
        Ok(PendingRecovery { term, aborted })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_rows_fail_or_round_trip(term: i32, count in 0..3u32, words in prop::collection::vec(any::<u64>(), 0..11)) {
            let mut row = RowWriter::new(VERSION, 0);
            row.i32(term).u32(count);
            for word in words {
                row.u64(word);
            }
            let row = row.finish();
            if let Ok(read) = PendingRecovery::decode(&row) {
                let is_same = matches!(read.put(GroupId(1)), Op::PutState { value, .. } if value == row);
                prop_assert!(is_same);
            }
        }
    }
}
