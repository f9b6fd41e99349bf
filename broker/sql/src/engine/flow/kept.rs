//! The encoded rows that a join keeps.

use super::item::{Item, Tag, take_count, take_row};
use crate::engine::StateError;
use crate::engine::packed::allocation;
use crate::value::Datum;
use crate::value::binary::{
    put_bytes, put_signed, put_unsigned, take_byte, take_bytes, take_signed,
};

pub(super) const CHECKED: &str = "the row was encoded or checked";

/// A view of a row. It is stored as its mark, its time and its bytes.
#[derive(Clone, Copy)]
pub(super) struct Kept<'a> {
    /// Set for a row that has had a match, and for a version that deletes its key.
    pub is_marked: bool,
    pub time: i64,
    /// The values, then the tag.
    pub bytes: &'a [u8],
}

impl<'a> Kept<'a> {
    pub fn of(item: &Item, values: &[Datum], is_marked: bool, buffer: &'a mut Vec<u8>) -> Kept<'a> {
        buffer.clear();
        values.iter().for_each(|value| value.encode(buffer));
        item.tag.encode(buffer);
        Kept {
            is_marked,
            time: item.time,
            bytes: buffer,
        }
    }

    /// Fills a slice that has the row's width.
    pub fn read(self, values: &mut [Datum]) -> Tag {
        let input = &mut &*self.bytes;
        values.fill_with(|| Datum::decode(input).expect(CHECKED));
        Tag::decode(input).expect(CHECKED)
    }

    pub fn encode(self, out: &mut Vec<u8>) {
        out.push(self.is_marked.into());
        put_signed(out, self.time);
        put_bytes(out, self.bytes);
    }

    #[inline]
    pub fn take(input: &mut &'a [u8]) -> Result<Kept<'a>, StateError> {
        Ok(Kept {
            is_marked: take_byte(input)? != 0,
            time: take_signed(input)?,
            bytes: take_bytes(input)?,
        })
    }

    /// Like `take`, and checks the values.
    pub fn decode(input: &mut &'a [u8], width: usize) -> Result<Kept<'a>, StateError> {
        let kept = Kept::take(input)?;
        let rest = &mut &*kept.bytes;
        take_row(rest, width)?;
        Tag::decode(rest)?;
        match rest.is_empty() {
            true => Ok(kept),
            false => Err(StateError::damaged("a row has too many values")),
        }
    }
}

/// One side's rows of a key, oldest first. They share an allocation, so that a scan reads adjacent memory.
#[derive(Debug, Default)]
pub(super) struct KeptRows {
    bytes: Vec<u8>,
    /// The bytes before this position are expired rows.
    start: usize,
    pub count: usize,
    /// The time of the newest row.
    pub last: i64,
}

impl KeptRows {
    /// The most that the mark, the time and the length of a row take.
    const HEAD_BYTES: usize = 16;

    pub fn front(&self) -> Option<Kept<'_>> {
        (self.count > 0).then(|| Kept::take(&mut &self.bytes[self.start..]).expect(CHECKED))
    }

    pub fn push(&mut self, kept: Kept) {
        let needed = KeptRows::HEAD_BYTES + kept.bytes.len();
        if self.bytes.len() + needed > self.bytes.capacity() {
            self.bytes.drain(..std::mem::take(&mut self.start));
            self.bytes.reserve_exact(needed + self.bytes.len() / 4);
        }
        kept.encode(&mut self.bytes);
        (self.count, self.last) = (self.count + 1, kept.time);
    }

    /// Removes rows from the front while `is_removed` holds.
    pub fn remove_while(&mut self, mut is_removed: impl FnMut(Kept) -> bool) {
        let rest = &mut &self.bytes[self.start..];
        while self.count > 0 && is_removed(Kept::take(rest).expect(CHECKED)) {
            (self.start, self.count) = (self.bytes.len() - rest.len(), self.count - 1);
        }
        if (self.bytes.len() - self.start) * 4 < self.bytes.capacity() {
            self.bytes.drain(..std::mem::take(&mut self.start));
            self.bytes.shrink_to(self.bytes.len() * 2);
        }
    }

    /// Visits the rows up to a time, and marks those for which `visit` returns true.
    pub fn mark(&mut self, until: i64, mut visit: impl FnMut(Kept) -> bool) {
        let mut position = self.start;
        while position < self.bytes.len() {
            let rest = &mut &self.bytes[position..];
            let kept = Kept::take(rest).expect(CHECKED);
            if kept.time > until {
                return;
            }
            let (is_marked, next) = (visit(kept), self.bytes.len() - rest.len());
            self.bytes[position] |= u8::from(is_marked);
            position = next;
        }
    }

    pub fn heap_size(&self) -> usize {
        allocation::<u8>(self.bytes.capacity())
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        ottla_budget::expect(self.bytes.len());
        put_unsigned(out, self.count as u64);
        out.extend_from_slice(&self.bytes[self.start..]);
    }

    pub fn decode(input: &mut &[u8], width: usize) -> Result<KeptRows, StateError> {
        let mut rows = KeptRows::default();
        for _ in 0..take_count(input)? {
            rows.push(Kept::decode(input, width)?);
        }
        Ok(rows)
    }
}
