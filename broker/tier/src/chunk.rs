//! A chunk: consecutive batches and the aborted transactions that overlap them. It is the unit of reads and checksums.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use ottla_log::{BatchFacts, BatchKind};
use ottla_raft::AbortedTransaction;

pub(crate) const ABORTED_BYTES: usize = 32;
/// A batch's length field ends here, and counts the bytes after it.
const LENGTH_END: usize = 12;

#[derive(Debug)]
pub struct Chunk {
    /// Not empty.
    batches: Bytes,
    end_offset: i64,
    has_transactions: bool,
    pub aborted: Vec<AbortedTransaction>,
}

/// Stops at the first malformed batch.
fn split(all: &[u8]) -> impl Iterator<Item = (BatchFacts, Range<usize>)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let length = all.get(at + LENGTH_END - 4..at + LENGTH_END)?.get_u32();
        let range = at..(at + LENGTH_END).checked_add(length as usize)?;
        let facts = BatchFacts::of(all.get(range.clone())?)?;
        at = range.end;
        Some((facts, range))
    })
}

impl Chunk {
    /// `None` unless these are complete batches in offset order, at least one.
    pub fn new(batches: Bytes) -> Option<Chunk> {
        let (mut end_offset, mut bytes, mut has_transactions) = (0, 0, false);
        for (facts, range) in split(&batches) {
            if facts.base_offset < end_offset {
                return None;
            }
            (end_offset, bytes) = (facts.end(), range.end);
            has_transactions |= facts.kind != BatchKind::Plain;
        }
        (bytes > 0 && bytes == batches.len()).then_some(Chunk {
            batches,
            end_offset,
            has_transactions,
            aborted: Vec::new(),
        })
    }

    /// `None` unless they are in offset order, at least one.
    pub fn concat(chunks: &[Chunk]) -> Option<Chunk> {
        let batches = Vec::from_iter(chunks.iter().map(|chunk| &chunk.batches[..]));
        let mut aborted = Vec::from_iter(chunks.iter().flat_map(|chunk| &chunk.aborted).copied());
        aborted.sort_unstable_by_key(|row| (row.first_offset, row.marker_offset));
        aborted.dedup();
        Some(Chunk {
            aborted,
            ..Chunk::new(batches.concat().into())?
        })
    }

    pub(crate) fn decode(mut bytes: Bytes, batch_bytes: usize) -> Option<Chunk> {
        let rest = (batch_bytes <= bytes.len()).then(|| bytes.split_off(batch_bytes))?;
        let (rows, _) = rest.as_chunks::<ABORTED_BYTES>();
        let aborted = rows
            .iter()
            .map(|row| row.as_slice())
            .map(|mut row| AbortedTransaction {
                producer_id: row.get_i64(),
                first_offset: row.get_i64(),
                marker_offset: row.get_i64(),
                stable_offset: row.get_i64(),
            });
        Some(Chunk {
            aborted: aborted.collect(),
            ..Chunk::new(bytes)?
        })
    }

    /// The batches, and the aborted transactions.
    pub(crate) fn encode(&self) -> [Bytes; 2] {
        let mut rows = Vec::with_capacity(self.aborted.len() * ABORTED_BYTES);
        for row in &self.aborted {
            rows.put_i64(row.producer_id);
            rows.put_i64(row.first_offset);
            rows.put_i64(row.marker_offset);
            rows.put_i64(row.stable_offset);
        }
        [self.batches.clone(), rows.into()]
    }

    pub fn end_offset(&self) -> i64 {
        self.end_offset
    }

    pub(crate) fn batch_bytes(&self) -> usize {
        self.batches.len()
    }

    pub(crate) fn has_transactions(&self) -> bool {
        self.has_transactions
    }

    /// The batches that end after `offset`.
    pub(crate) fn batches(&self, offset: i64) -> impl Iterator<Item = (BatchFacts, Range<usize>)> {
        split(&self.batches).filter(move |(facts, _)| facts.end() > offset)
    }

    /// The batches of `offsets`, the first whatever its size. Unless they are nearly all, they are copied, so that a slow
    /// client holds little more memory than its response is charged for.
    pub(crate) fn read(&self, offsets: Range<i64>, max_bytes: usize) -> Vec<Bytes> {
        let mut ranges: Vec<Range<usize>> = Vec::new();
        for (facts, range) in self.batches(offsets.start) {
            let exceeds = |first: &Range<usize>| range.end - first.start > max_bytes;
            if facts.base_offset >= offsets.end || ranges.first().is_some_and(exceeds) {
                break;
            }
            ranges.push(range);
        }
        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else {
            return Vec::new();
        };
        let span = first.start..last.end;
        let mut copy = match span.len() >= self.batches.len() / 8 * 7 {
            true => self.batches.slice(span),
            false => Bytes::copy_from_slice(&self.batches[span]),
        };
        ranges
            .iter()
            .map(|range| copy.split_to(range.len()))
            .collect()
    }

    /// The chunk without the batches that end at or before `offset`. `None` if that leaves none.
    pub fn without_before(&self, offset: i64) -> Option<Chunk> {
        let (_, first) = self.batches(offset).next()?;
        let aborted = self
            .aborted
            .iter()
            .filter(|row| row.marker_offset >= offset);
        Some(Chunk {
            batches: self.batches.slice(first.start..),
            aborted: aborted.copied().collect(),
            ..*self
        })
    }
}
