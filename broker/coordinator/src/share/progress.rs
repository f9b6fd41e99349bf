//! The durable part of a share group's position in one partition.

use bytes::{BufMut, BytesMut};

use crate::ReplayError;
use crate::records::Reader;
use crate::records::wire::put_compact_array;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// All earlier records are finished. Negative until the group has a position.
    pub start_offset: i64,
    /// Consecutive ranges from the start offset on. Later records were never delivered.
    pub spans: Vec<Span>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub length: i64,
    /// Failed deliveries so far. `None` if the records are finished: accepted, rejected or archived. The two
    /// highest bits mark records that wait for their dead letters.
    pub deliveries: Option<u8>,
}

/// In an encoded span: the records are finished.
const FINISHED: u8 = u8::MAX;

impl Progress {
    pub const UNSET: Progress = Progress::at(-1);

    pub const fn at(start_offset: i64) -> Progress {
        Progress {
            start_offset,
            spans: Vec::new(),
        }
    }

    /// Whether every span has records, and their offsets do not overflow.
    pub fn is_valid(&self) -> bool {
        let add = |end: i64, span: &Span| end.checked_add(span.length).filter(|_| span.length > 0);
        self.spans
            .iter()
            .try_fold(self.start_offset.max(0), add)
            .is_some()
    }

    /// Finished offsets after the start offset.
    pub fn finished(&self) -> i64 {
        let finished = self.spans.iter().filter(|span| span.deliveries.is_none());
        finished.map(|span| span.length).sum()
    }

    /// The offset from which on no record was delivered.
    pub(super) fn end_offset(&self) -> i64 {
        self.start_offset + self.spans.iter().map(|span| span.length).sum::<i64>()
    }

    /// Forgets the records from `end_offset` on.
    pub(super) fn truncate(&mut self, end_offset: i64) {
        self.start_offset = self.start_offset.min(end_offset);
        let mut left = end_offset - self.start_offset;
        self.spans.retain_mut(|span| {
            span.length = span.length.min(left);
            left -= span.length;
            span.length > 0
        });
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_i64(self.start_offset);
        put_compact_array(out, &self.spans, |out, span| {
            out.put_i64(span.length);
            out.put_u8(span.deliveries.unwrap_or(FINISHED));
        });
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Result<Progress, ReplayError> {
        let span = |input: &mut Reader<'_>| {
            let (length, [deliveries]) = (input.i64("span length")?, input.array("deliveries")?);
            let deliveries = (deliveries != FINISHED).then_some(deliveries);
            Ok(Span { length, deliveries })
        };
        let progress = Progress {
            start_offset: input.i64("start offset")?,
            spans: input.compact_array("spans", span)?,
        };
        progress
            .is_valid()
            .then_some(progress)
            .ok_or(ReplayError::BadLength("span"))
    }
}
