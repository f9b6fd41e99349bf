//! Builds a batch of dead letters: Kafka's headers, and if the group asks for it the key and value of each record.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_coordinator::share::{Archiving, Cause};
use ottla_proto::limits::DEAD_LETTER_BATCH_BYTES;
use ottla_wire::batch::{self, BatchBuilder, BatchError, BatchHeader, Reading};

use super::Blocked;
use crate::partitions::inspection::ReadError;
use crate::partitions::topics::{Replica, Topics};

/// Says why a dead letter lacks the key and value that the group has asked for.
const OMITTED_HEADER: &str = "ottla.dlq.copy.omitted";
const TOO_LARGE: &str = "too_large";
const DELETED: &str = "deleted";
const UNREADABLE: &str = "unreadable";
/// More than the lengths, deltas and headers of a dead letter take, without the group id and the topic name.
const LETTER_OVERHEAD_BYTES: usize = 400;

/// A key and a value, or why they are omitted.
type Content = Result<(Option<Vec<u8>>, Option<Vec<u8>>), &'static str>;

/// The contents of the wanted records that the log still has before `end_offset`.
#[derive(Default)]
pub(super) struct Copies {
    contents: BTreeMap<i64, Content>,
    bytes: usize,
    end_offset: i64,
}

/// The records to copy.
#[derive(Clone)]
struct Wanted {
    /// Ascending.
    ranges: Arc<[Range<i64>]>,
    max_record_bytes: usize,
}

impl Wanted {
    fn overlaps(&self, offsets: Range<i64>) -> bool {
        let first = self.ranges.partition_point(|r| r.end <= offsets.start);
        self.ranges
            .get(first)
            .is_some_and(|r| r.start < offsets.end)
    }

    /// Copies from one batch, up to the size of a batch of dead letters.
    fn copy(&self, batch: &Bytes, reading: Reading) -> Result<Copies, BatchError> {
        let mut copies = Copies {
            end_offset: BatchHeader::parse(batch)?.last_offset() + 1,
            ..Copies::default()
        };
        let mut takes = |offset: i64, bytes: usize| {
            if offset >= copies.end_offset || !self.overlaps(offset..offset + 1) {
                return false;
            } else if copies.bytes >= DEAD_LETTER_BATCH_BYTES {
                copies.end_offset = offset;
                return false;
            }
            let fits = bytes <= self.max_record_bytes;
            copies.bytes += LETTER_OVERHEAD_BYTES + if fits { bytes } else { 0 };
            let placeholder = if fits {
                Ok((None, None))
            } else {
                Err(TOO_LARGE)
            };
            copies.contents.insert(offset, placeholder);
            fits
        };
        let records = match reading {
            Reading::Buffered(max_bytes) => {
                let records = batch::records(batch, max_bytes)?;
                for record in &records {
                    let record = record?;
                    takes(record.offset, record.raw.len());
                }
                records
            }
            Reading::Streamed(max_bytes) => {
                let kept = batch::retain_streamed(batch, max_bytes, usize::MAX, |record| {
                    takes(record.offset, record.size_bytes)
                })?;
                batch::records(kept.as_ref().unwrap_or(batch), max_bytes)?
            }
        };
        for record in &records {
            let record = record?;
            if let Some(Ok(content)) = copies.contents.get_mut(&record.offset) {
                *content = (record.key.map(Vec::from), record.value.map(Vec::from));
            }
        }
        Ok(copies)
    }
}

impl Copies {
    /// Covers at least the first of `records`.
    pub async fn read(
        topics: &Topics,
        source: &Replica,
        records: &[Archiving],
        max_record_bytes: usize,
    ) -> Result<Copies, Blocked> {
        let unreadable = |why: String| {
            let cause = format!("the records to copy cannot be read: {why}");
            Blocked::new(cause, "Check this broker's disk and log.")
        };
        // A batch can still hold records that were deleted.
        let log_start_offset = source.partition.visible_bounds().log_start_offset;
        let existing = |one: &Archiving| one.offsets.start.max(log_start_offset)..one.offsets.end;
        let ranges = records.iter().map(existing);
        let wanted = Wanted {
            ranges: ranges.filter(|range| !range.is_empty()).collect(),
            max_record_bytes,
        };
        let mut all = Copies {
            end_offset: i64::MAX,
            ..Copies::default()
        };
        let (Some(first), Some(last)) = (wanted.ranges.first(), wanted.ranges.last()) else {
            return Ok(all);
        };
        let read = source.read_cold(first.start, last.end, DEAD_LETTER_BATCH_BYTES);
        let segments = read.await.map_err(|e| unreadable(e.to_string()))?;
        let batches = match segments.is_empty() {
            true => Vec::new(),
            false => {
                batch::split(segments.concat().into()).map_err(|e| unreadable(e.to_string()))?
            }
        };
        drop(segments);
        for batch in batches {
            let header = BatchHeader::parse(&batch).map_err(|e| unreadable(e.to_string()))?;
            let offsets = header.base_offset..header.last_offset() + 1;
            all.end_offset = offsets.end;
            if !wanted.overlaps(offsets.clone()) {
                continue;
            }
            let work = wanted.clone();
            let copy = move |batch: &Bytes, reading| Ok(work.copy(batch, reading)?);
            match topics.inspector.read(&batch, 0, copy).await {
                Ok((mut copies, _)) => {
                    all.contents.append(&mut copies.contents);
                    (all.bytes, all.end_offset) = (all.bytes + copies.bytes, copies.end_offset);
                }
                Err(ReadError::Busy) => return Err(unreadable("the broker is busy".to_owned())),
                // Members cannot read such a batch either, which is how its records got here.
                Err(ReadError::Rejected(_)) => {
                    let overlap =
                        |r: &Range<i64>| r.start.max(offsets.start)..r.end.min(offsets.end);
                    let lost = wanted.ranges.iter().flat_map(overlap);
                    all.contents
                        .extend(lost.map(|offset| (offset, Err(UNREADABLE))));
                }
            }
            if all.bytes >= DEAD_LETTER_BATCH_BYTES {
                break;
            }
        }
        Ok(all)
    }
}

pub(super) struct Letters {
    pub batch: Bytes,
    pub count: u64,
    pub without_copy: u64,
    /// The offset of a record that was too large to copy.
    pub too_large: Option<i64>,
    /// The offset after the last record.
    pub end_offset: i64,
}

/// The group and partition of failed records.
pub(super) struct Origin<'a> {
    pub group_id: &'a str,
    pub topic: &'a str,
    pub index: i32,
}

impl Origin<'_> {
    /// The dead letters of the first `records`: as many as fit into `max_bytes`, and at least one.
    pub fn letters(
        &self,
        records: &[Archiving],
        mut copies: Option<Copies>,
        max_bytes: usize,
        now_ms: i64,
    ) -> Letters {
        let known_end = copies.as_ref().map_or(i64::MAX, |copies| copies.end_offset);
        let overhead = LETTER_OVERHEAD_BYTES + self.group_id.len() + self.topic.len();
        let mut builder = BatchBuilder::new();
        let (mut without_copy, mut too_large, mut end_offset) = (0, None, 0);
        let each = records
            .iter()
            .flat_map(|one| one.offsets.clone().map(move |offset| (offset, one)));
        for (offset, record) in each {
            let mut content = match &mut copies {
                Some(copies) => copies.contents.remove(&offset).unwrap_or(Err(DELETED)),
                None => Ok((None, None)),
            };
            let parts = content.iter().flat_map(|(key, value)| [key, value]);
            let bytes = overhead + parts.flatten().map(Vec::len).sum::<usize>();
            let is_full = builder.size_bytes() + bytes > max_bytes.min(DEAD_LETTER_BATCH_BYTES);
            if builder.record_count() > 0 && (is_full || offset >= known_end) {
                break;
            }
            self.append(&mut builder, offset, record, &content, now_ms);
            // Only the first can exceed the limit.
            if builder.size_bytes() > max_bytes && copies.is_some() && content.is_ok() {
                (builder, content) = (BatchBuilder::new(), Err(TOO_LARGE));
                self.append(&mut builder, offset, record, &content, now_ms);
            }
            without_copy += u64::from(content.is_err());
            too_large = too_large.or((content == Err(TOO_LARGE)).then_some(offset));
            end_offset = offset + 1;
        }
        Letters {
            batch: builder.build(),
            count: builder.record_count() as u64,
            without_copy,
            too_large,
            end_offset,
        }
    }

    fn append(
        &self,
        builder: &mut BatchBuilder,
        offset: i64,
        record: &Archiving,
        content: &Content,
        now_ms: i64,
    ) {
        let message = match record.cause {
            Cause::Rejected => "Offset rejected by client.",
            Cause::Exhausted => "Offset delivery count exceeded the threshold.",
        };
        let [index, offset, deliveries] =
            [self.index.into(), offset, record.deliveries.into()].map(|n: i64| n.to_string());
        let headers: [(&str, &str); 6] = [
            ("__dlq.errors.topic", self.topic),
            ("__dlq.errors.partition", &index),
            ("__dlq.errors.offset", &offset),
            ("__dlq.errors.group", self.group_id),
            ("__dlq.errors.delivery.count", &deliveries),
            ("__dlq.errors.message", message),
        ];
        let (key, value, omitted) = match content {
            Ok((key, value)) => (key.as_deref(), value.as_deref(), None),
            Err(reason) => (None, None, Some((OMITTED_HEADER, *reason))),
        };
        let headers = headers.into_iter().chain(omitted);
        let headers: Vec<_> = headers
            .map(|(key, value)| (key.as_bytes(), Some(value.as_bytes())))
            .collect();
        builder.append_with_headers(key, value, now_ms, &headers);
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::compress::Codec;

    use super::*;

    #[test]
    fn buffered_and_streamed_batches_give_the_same_bounded_copies() {
        const LARGE: usize = DEAD_LETTER_BATCH_BYTES;
        let wanted = Wanted {
            ranges: [11..12, 13..20].into(),
            max_record_bytes: LARGE + 100,
        };
        for codec in Codec::ALL {
            let mut builder = BatchBuilder::new();
            for bytes in [1, 2, 3, 2 * LARGE, LARGE, 4] {
                builder.append(Some(b"k"), Some(&vec![7; bytes]), 0);
            }
            let batch = builder.base_offset(10).codec(codec).build();
            for reading in [Reading::Buffered(8 * LARGE), Reading::Streamed(8 * LARGE)] {
                let copies = wanted.copy(&batch, reading).unwrap();
                let copy = |bytes| Ok((Some(b"k".to_vec()), Some(vec![7; bytes])));
                let expected = [(11, copy(2)), (13, Err(TOO_LARGE)), (14, copy(LARGE))];
                assert!(copies.contents == expected.into(), "{codec:?} {reading:?}");
                assert_eq!(copies.end_offset, 15);
            }
        }
    }
}
