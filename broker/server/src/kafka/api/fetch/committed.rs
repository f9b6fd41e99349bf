//! Lists the aborted transactions of a read_committed response (KIP-98).
//!
//! The batches and the aborted index are not read atomically, and the cleaner, retention and snapshots remove both.
//! Without its index entry an aborted record is shown, and an entry without its marker hides the producer's later
//! records. So the index is read after the batches, and the batches are sent only if they still exist after that:
//!
//! - An entry outlives the records of its transaction, so each aborted record that still exists had its entry.
//! - An entry is removed with its marker, so each entry that was found had its marker when the batches were read.

use bytes::{Buf, Bytes};
use futures_util::stream::{self, StreamExt};
use ottla_log::{BATCH_HEAD_BYTES, StoreError};
use ottla_node::base::memory_quota::FetchRoom;
use ottla_node::partitions::topics::Replica;
use ottla_proto::limits::COLD_READS_PER_FETCH;
use ottla_wire::batch::{BatchError, BatchHeader, HEADER_BYTES};
use ottla_wire::fetch::AbortedTransaction;

use super::read::Answer;
use crate::kafka::api::errors::Refusal;

/// A summary of consecutive batches. It changes if compaction removes any of their records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::kafka::api) struct Extent {
    /// The offset after the last batch.
    pub end_offset: i64,
    pub bytes: usize,
    records: i64,
    pub has_transactions: bool,
}

/// The header and the segments of each batch. A batch is one segment, or, in the tail cache, a head and a body.
pub(in crate::kafka::api) fn batches(
    mut segments: &[Bytes],
) -> impl Iterator<Item = Result<(BatchHeader, &[Bytes]), BatchError>> {
    std::iter::from_fn(move || {
        let (head, body, count) = match segments {
            [] => return None,
            [head, body, ..] if head.len() == BATCH_HEAD_BYTES => (&head[..], &body[..], 2),
            [batch, ..] => (&batch[..], &[][..], 1),
        };
        let parts = segments.split_off(..count)?;
        let (mut batch, mut header) = (Buf::chain(head, body), [0; HEADER_BYTES]);
        let header = &mut header[..batch.remaining().min(HEADER_BYTES)];
        batch.copy_to_slice(header);
        Some(BatchHeader::parse(header).map(|header| (header, parts)))
    })
}

impl Extent {
    pub fn of(segments: &[Bytes]) -> Result<Extent, BatchError> {
        let mut extent = Extent::default();
        for batch in batches(segments) {
            let (header, parts) = batch?;
            extent.bytes += parts.iter().map(Bytes::len).sum::<usize>();
            extent.end_offset = header.last_offset().saturating_add(1);
            extent.records += i64::from(header.record_count);
            extent.has_transactions |= header.is_transactional();
        }
        Ok(extent)
    }
}

/// The lookup of aborted transactions for one answer.
pub(in crate::kafka::api) struct Lookup<'a> {
    answer: usize,
    replica: &'a Replica,
    compactions: (u64, u64),
}

impl<'a> Lookup<'a> {
    /// Must be called before the batches are read.
    pub fn before_read(answer: usize, replica: &'a Replica) -> Lookup<'a> {
        Lookup {
            answer,
            replica,
            compactions: replica.partition.compactions(),
        }
    }

    /// The aborted transactions of the batches that were read from `offset`. `None` if some of the batches are gone.
    pub async fn run(
        &self,
        room: &FetchRoom,
        offset: i64,
        extent: Extent,
    ) -> Result<Option<Vec<(i64, i64)>>, StoreError> {
        let (replica, end) = (self.replica, extent.end_offset);
        let aborted = replica.aborted_transactions(offset, end).await?;
        let partition = &replica.partition;
        let (life, changes) = self.compactions;
        // The sizes are unknown during a compaction pass or a snapshot installation, and after a restart.
        let is_undisturbed = (changes == 0 || partition.knows_sizes())
            && partition.compactions() == self.compactions;
        if !is_undisturbed {
            // A read stops when another batch of the last one's size would not fit.
            let max_bytes = 2 * extent.bytes;
            let _permit = room.reserve_search(max_bytes).await;
            let again = replica.read_cold(offset, end, max_bytes).await?;
            if Extent::of(&again).ok() != Some(extent) || partition.life() != life {
                return Ok(None);
            }
        }
        Ok((partition.visible_bounds().log_start_offset <= offset).then_some(aborted))
    }
}

/// Adds the aborted transactions to the answers. An answer whose batches were removed meanwhile loses its records, and
/// the consumer fetches again. Batches of non-transactional producers need no lookup.
pub(super) async fn list_aborted(
    room: &FetchRoom,
    lookups: Vec<Lookup<'_>>,
    answers: &mut [Answer],
) {
    let mut running = Vec::new();
    for lookup in lookups {
        let answer = &mut answers[lookup.answer];
        let offset = answer.wanted.offset;
        match Extent::of(&answer.partition.records) {
            Ok(extent) if extent.has_transactions => {
                running
                    .push(async move { (lookup.answer, lookup.run(room, offset, extent).await) });
            }
            Ok(_) => {}
            Err(error) => fail(answer, error.into()),
        }
    }
    let mut done = stream::iter(running).buffered(COLD_READS_PER_FETCH);
    while let Some((i, result)) = done.next().await {
        let answer = &mut answers[i];
        match result {
            Ok(Some(aborted)) => answer.partition.aborted_transactions = Some(by_offset(aborted)),
            Ok(None) => answer.partition.records.clear(),
            Err(error) => fail(answer, error.into()),
        }
    }
}

fn by_offset(mut aborted: Vec<(i64, i64)>) -> Vec<AbortedTransaction> {
    aborted.sort_unstable_by_key(|(_, first_offset)| *first_offset);
    let transaction = |(producer_id, first_offset)| AbortedTransaction {
        producer_id,
        first_offset,
    };
    aborted.into_iter().map(transaction).collect()
}

fn fail(answer: &mut Answer, refusal: Refusal) {
    answer.partition.error_code = refusal.code;
    answer.partition.records.clear();
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// A batch of ten offsets.
    fn batch(base_offset: i64, record_count: i32, attributes: i16) -> Bytes {
        let header = BatchHeader {
            base_offset,
            last_offset_delta: 9,
            record_count,
            attributes,
            ..BatchHeader::parse(&[0; HEADER_BYTES]).unwrap()
        };
        [&header.to_bytes()[..], b"records"].concat().into()
    }

    #[test]
    fn cached_and_stored_batches_have_the_same_extent() {
        const TRANSACTIONAL: i16 = 1 << 4;
        let stored = [batch(0, 10, TRANSACTIONAL), batch(10, 10, 0)];
        let split = |batch: &Bytes| {
            [
                batch.slice(..BATCH_HEAD_BYTES),
                batch.slice(BATCH_HEAD_BYTES..),
            ]
        };
        let cached: Vec<_> = stored.iter().flat_map(split).collect();
        let expected = Extent {
            end_offset: 20,
            bytes: 2 * stored[0].len(),
            records: 20,
            has_transactions: true,
        };
        assert_eq!(Extent::of(&stored).unwrap(), expected);
        assert_eq!(Extent::of(&cached).unwrap(), expected);
        assert!(!Extent::of(&stored[1..]).unwrap().has_transactions);
        let compacted = [batch(0, 9, TRANSACTIONAL), batch(10, 10, 0)];
        assert_ne!(Extent::of(&compacted).unwrap(), expected);
    }

    proptest! {
        #[test]
        fn any_bytes_are_measured_or_rejected(segments in vec(vec(any::<u8>(), 0..100), 0..4)) {
            let segments: Vec<Bytes> = segments.into_iter().map(Bytes::from).collect();
            if let Ok(extent) = Extent::of(&segments) {
                prop_assert_eq!(extent.bytes, segments.concat().len());
            }
        }
    }
}
