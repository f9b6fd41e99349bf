//! Interval joins, and joins with a table's version at a row's time.

use super::item::{Item, Out, Tag};
use super::kept::{CHECKED, Kept, KeptRows};
use super::keyed::{Logic, lazy_timer};
use crate::engine::StateError;
use crate::engine::packed::Packed;
use crate::expr::Expr;
use crate::plan::flow::{IntervalJoin, VersionedJoin};
use crate::value::{Datum, Row};

/// Writes the rows of a join.
#[derive(Debug)]
struct Pairs {
    widths: [usize; 2],
    condition: Option<Expr>,
    /// For each side, whether the condition reads each value, up to the last one that it reads.
    tested: [Vec<bool>; 2],
    /// Has the values of the new row.
    row: Row,
    /// The pairs that were tested.
    operations: u64,
}

impl Pairs {
    fn new(widths: [usize; 2], condition: Option<&Expr>) -> Pairs {
        let mut tested = [Vec::new(), Vec::new()];
        if let Some(condition) = condition {
            condition.for_each_column(&mut |column| {
                let side = usize::from(column >= widths[0]);
                let (tested, index) = (&mut tested[side], column - side * widths[0]);
                tested.resize(tested.len().max(index + 1), false);
                tested[index] = true;
            });
        }
        Pairs {
            widths,
            condition: condition.cloned(),
            tested,
            row: vec![Datum::Null; widths[0] + widths[1]],
            operations: 0,
        }
    }

    fn columns(&self, side: usize) -> std::ops::Range<usize> {
        let start = side * self.widths[0];
        start..start + self.widths[side]
    }

    /// Takes the values of a new row. It precedes the calls of `pair` for that row.
    fn begin(&mut self, side: usize, values: &[Datum]) {
        let columns = self.columns(side);
        self.row[columns].clone_from_slice(values);
    }

    /// Writes the pair of the new row and a kept one, if it satisfies the condition. Returns whether it counts as a match.
    fn pair(&mut self, item: &Item, other: Kept, out: &mut Out) -> bool {
        self.operations += 1;
        let side = 1 - usize::from(item.side);
        let (columns, input) = (self.columns(side), &mut &*other.bytes);
        for (is_tested, value) in self.tested[side].iter().zip(&mut self.row[columns.clone()]) {
            match is_tested {
                true => *value = Datum::decode(input).expect(CHECKED),
                false => Datum::skip(input).expect(CHECKED),
            }
        }
        let condition = self.condition.as_ref();
        let holds = condition.map_or(Ok(true), |condition| condition.test(&self.row));
        if matches!(holds, Ok(false)) {
            return false;
        }
        let mut row = self.row.clone();
        let earlier = other.read(&mut row[columns]);
        let tag = item.tag.numbered(item.side.into()).with(earlier);
        out.push(tag, item.time, holds.map(|_| row));
        true
    }

    /// Writes a row without a match, with NULLs for the other side. `fill` sets its values and returns its tag.
    fn pad(&self, side: usize, time: i64, out: &mut Out, fill: impl FnOnce(&mut [Datum]) -> Tag) {
        let mut row = vec![Datum::Null; self.row.len()];
        let tag = fill(&mut row[self.columns(side)]);
        out.push(tag.numbered(side as u64), time, Ok(row));
    }

    fn pad_new(&self, item: &Item, values: &[Datum], out: &mut Out) {
        self.pad(item.side.into(), item.time, out, |row| {
            row.clone_from_slice(values);
            item.tag
        });
    }
}

fn has_null_key(item: &Item, keys: usize) -> bool {
    item.row[1..=keys].iter().any(Datum::is_null)
}

#[derive(Debug)]
pub(super) struct Interval {
    pairs: Pairs,
    outer: [bool; 2],
    keys: usize,
    /// For each side, the greatest difference of a matching row's time minus its own.
    reach: [i64; 2],
    scratch: Vec<u8>,
}

impl Interval {
    pub fn new(plan: &IntervalJoin, keys: usize) -> Interval {
        Interval {
            pairs: Pairs::new(plan.widths, plan.condition.as_ref()),
            outer: plan.outer,
            keys,
            reach: [plan.bounds.1, -plan.bounds.0],
            scratch: Vec::new(),
        }
    }

    /// The clock at which no further row can match.
    fn expires(&self, side: usize, time: i64) -> i64 {
        time.saturating_add(self.reach[side] + 1)
    }
}

impl Logic for Interval {
    type Value = [KeptRows; 2];

    fn add(
        &mut self,
        sides: &mut [KeptRows; 2],
        items: &mut [Item],
        clock: i64,
        out: &mut Out,
    ) -> bool {
        for item in &*items {
            let (side, values) = (usize::from(item.side), &item.row[1 + self.keys..]);
            let (others, mut is_matched) = (&mut sides[1 - side], false);
            if others.count > 0 {
                self.pairs.begin(side, values);
                // The rows that are too early have expired.
                others.mark(item.time.saturating_add(self.reach[side]), |other| {
                    let is_match = self.pairs.pair(item, other, out);
                    is_matched |= is_match;
                    is_match
                });
            }
            if self.expires(side, item.time) > clock && !has_null_key(item, self.keys) {
                sides[side].push(Kept::of(item, values, is_matched, &mut self.scratch));
            } else if self.outer[side] && !is_matched {
                self.pairs.pad_new(item, values, out);
            }
        }
        true
    }

    fn expire(&mut self, sides: &mut [KeptRows; 2], clock: i64, out: &mut Out) {
        for (side, rows) in sides.iter_mut().enumerate() {
            rows.remove_while(|kept| {
                let expires = self.expires(side, kept.time);
                if expires <= clock && self.outer[side] && !kept.is_marked {
                    self.pairs.pad(side, expires - 1, out, |row| kept.read(row));
                }
                expires <= clock
            });
        }
    }

    fn timer(&self, sides: &[KeptRows; 2]) -> Option<i64> {
        let timers = sides.iter().enumerate().filter_map(|(side, rows)| {
            let (first, reach) = (rows.front()?.time, self.reach[side]);
            // An active key drops its expired rows when the next one arrives, so its timer can wait.
            let (time, retention) = match self.outer[side] {
                true => (first, 0),
                false => (rows.last.min(first.saturating_add(reach / 2)), reach),
            };
            lazy_timer(self.expires(side, time.max(first)), retention)
        });
        timers.min()
    }

    fn is_pending(&self, sides: &[KeptRows; 2]) -> bool {
        (0..2).any(|side| self.outer[side] && sides[side].count > 0)
    }

    fn is_empty(sides: &[KeptRows; 2]) -> bool {
        sides.iter().all(|rows| rows.count == 0)
    }

    fn heap_size(sides: &[KeptRows; 2]) -> usize {
        sides.iter().map(KeptRows::heap_size).sum()
    }

    fn entries(sides: &[KeptRows; 2]) -> usize {
        sides[0].count + sides[1].count
    }

    fn operations(&self) -> u64 {
        self.pairs.operations
    }

    fn encode(&self, sides: &[KeptRows; 2], out: &mut Vec<u8>) {
        sides.iter().for_each(|rows| rows.encode(out));
    }

    fn decode(&mut self, input: &mut &[u8]) -> Result<[KeptRows; 2], StateError> {
        let [left, right] = self.pairs.widths;
        Ok([
            KeptRows::decode(input, left)?,
            KeptRows::decode(input, right)?,
        ])
    }
}

/// Rows arrive in time order, so only a key's latest version is needed. A deletion is kept for a while, which prevents
/// a late version from resurrecting the key.
#[derive(Debug)]
pub(super) struct Versioned {
    pairs: Pairs,
    is_outer: bool,
    tombstone_ms: i64,
    keys: usize,
    scratch: [Vec<u8>; 2],
}

impl Versioned {
    pub fn new(plan: &VersionedJoin, keys: usize) -> Versioned {
        Versioned {
            pairs: Pairs::new(plan.widths, plan.condition.as_ref()),
            is_outer: plan.is_outer,
            tombstone_ms: plan.tombstone_ms,
            keys,
            scratch: Default::default(),
        }
    }

    fn expires(&self, version: &Option<Packed>) -> Option<i64> {
        let tombstone = unpack(version).filter(|kept| kept.is_marked)?;
        Some(tombstone.time.saturating_add(self.tombstone_ms))
    }
}

fn unpack(version: &Option<Packed>) -> Option<Kept<'_>> {
    Some(Kept::take(&mut version.as_deref()?).expect(CHECKED))
}

fn pack(kept: Kept, buffer: &mut Vec<u8>) -> Option<Packed> {
    buffer.clear();
    kept.encode(buffer);
    Some(Packed::new(buffer))
}

impl Logic for Versioned {
    /// An encoded [`Kept`].
    type Value = Option<Packed>;

    fn add(
        &mut self,
        version: &mut Option<Packed>,
        items: &mut [Item],
        clock: i64,
        out: &mut Out,
    ) -> bool {
        for item in &*items {
            let values = &item.row[1 + self.keys..];
            let kept = unpack(version);
            if item.side == 0 {
                self.pairs.begin(0, values);
                let is_matched =
                    kept.is_some_and(|kept| !kept.is_marked && self.pairs.pair(item, kept, out));
                if self.is_outer && !is_matched {
                    self.pairs.pad_new(item, values, out);
                }
            } else if let [values @ .., is_deleted] = values
                && kept.is_none_or(|kept| kept.time <= item.time)
                && !has_null_key(item, self.keys)
            {
                let ([row, packed], is_deleted) =
                    (&mut self.scratch, *is_deleted == Datum::Boolean(true));
                *version = pack(Kept::of(item, values, is_deleted, row), packed);
            }
        }
        items[0].time >= clock
    }

    fn expire(&mut self, version: &mut Option<Packed>, clock: i64, _: &mut Out) {
        if self.expires(version).is_some_and(|time| time <= clock) {
            *version = None;
        }
    }

    fn timer(&self, version: &Option<Packed>) -> Option<i64> {
        lazy_timer(self.expires(version)?, self.tombstone_ms)
    }

    /// A late version still applies to later rows.
    fn takes_late(&self, item: &Item) -> bool {
        item.side == 1
    }

    fn is_empty(version: &Option<Packed>) -> bool {
        version.is_none()
    }

    fn heap_size(version: &Option<Packed>) -> usize {
        version.as_ref().map_or(0, Packed::heap_size)
    }

    fn entries(version: &Option<Packed>) -> usize {
        usize::from(version.is_some())
    }

    fn operations(&self) -> u64 {
        self.pairs.operations
    }

    fn encode(&self, version: &Option<Packed>, out: &mut Vec<u8>) {
        out.extend_from_slice(version.as_deref().unwrap_or_default());
    }

    fn decode(&mut self, input: &mut &[u8]) -> Result<Option<Packed>, StateError> {
        let kept = Kept::decode(input, self.pairs.widths[1])?;
        Ok(pack(kept, &mut self.scratch[0]))
    }
}
