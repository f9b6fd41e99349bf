//! A *segment* is a run of objects whose offsets overlap. This file puts their records in order, each once.
//!
//! Many formats store no offsets. An object's name then gives that of its first record, and a manifest or its metadata
//! that of its last. The other records fill the offsets between, earliest deadline first. That order agrees with all
//! that is known, so it is the original one wherever only one is possible.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;
use ottla_connect::audit::hex;
use prost::Message;
use sha2::{Digest, Sha256};

use super::fetch::Loaded;
use super::formats::{NO_OFFSET, Row};
use super::options::Finding;
use super::registry::{SchemaIds, frame};
use super::report::Report;
use super::scratch::{Frames, Scratch, Span};
use super::{Result, names, text};

pub const ORDER_NOTE: &str = "the objects did not keep offsets: where several of one partition interleave, the order \
                              of records is certain only within each object";
const EQUAL_NOTE: &str = "objects in different directories have an equal record where their offsets may overlap: both are \
                          restored, so it may be duplicated";
/// Further objects share one temporary file.
const OPEN_FILES_MAX: usize = 16;
const OBJECTS_MAX: usize = 100_000;

struct Member {
    name: String,
    rows: Span,
    count: u64,
    first: i64,
    last: Option<i64>,
    has_offsets: bool,
    schema_ids: SchemaIds,
}

impl Member {
    /// The lowest offset that a row can have.
    fn lowest(&self, index: u64) -> i64 {
        self.first.saturating_add_unsigned(index)
    }

    /// The last offset, or the lowest that it can be.
    fn reach(&self) -> i64 {
        self.last.unwrap_or(self.lowest(self.count - 1))
    }

    fn is_dense(&self) -> bool {
        self.last == Some(self.lowest(self.count - 1))
    }

    /// The offset of a row with this tag, if it is known.
    fn offset(&self, index: u64, tag: i64) -> Option<i64> {
        match tag {
            NO_OFFSET if index == 0 || self.is_dense() => Some(self.lowest(index)),
            NO_OFFSET => self.last.filter(|_| index + 1 == self.count),
            offset => Some(offset),
        }
    }

    /// Drops its first rows if they repeat `earlier` until either ends, and returns their number. `is_repeat` has the
    /// last word, and learns whether those rows differ from each other.
    fn trim(&mut self, earlier: &Member, is_repeat: impl FnOnce(bool) -> bool) -> Result<u64> {
        let (mut theirs, mut ours) = (earlier.rows.frames(2), self.rows.frames(2));
        let mut skipped = 0;
        while theirs
            .peek()?
            .is_some_and(|tag| tag.max(earlier.lowest(skipped)) < self.first)
        {
            theirs.next_body()?;
            skipped += 1;
        }
        let repeated = self.count.min(earlier.count - skipped);
        let (mut previous, mut is_varied) = (None, false);
        for _ in 0..repeated {
            let row = ours.next_body()?;
            if theirs.next_body()? != row {
                return Ok(0);
            }
            is_varied |= previous.is_some() && previous != row;
            previous = row;
        }
        if repeated == 0 || !is_repeat(is_varied) {
            return Ok(0);
        }
        self.first = ours.peek()?.unwrap_or(NO_OFFSET).max(self.lowest(repeated));
        self.count -= repeated;
        self.rows = ours.rest();
        Ok(repeated)
    }
}

pub struct Segment {
    pub first: i64,
    /// The last offset, or the lowest that it can be.
    pub reach: i64,
    pub duplicates: u64,
    /// Records that are taken to have offsets of their own.
    distinct: u64,
    members: Vec<Member>,
    shared: Option<Scratch>,
    contents: Sha256,
}

fn conflict(report: &Report, names: [&str; 2], hint: &str) -> Result<()> {
    let (one, other) = (names[0].min(names[1]), names[0].max(names[1]));
    let text = format!(
        "objects {one} and {other} have different records for the same offsets, as after a recovery or a re-created topic{hint}"
    );
    report.finding(Finding::Overlaps, &text)
}

impl Segment {
    pub fn new(first: i64) -> Segment {
        Segment {
            first,
            reach: first,
            duplicates: 0,
            distinct: 0,
            members: Vec::new(),
            shared: None,
            contents: Sha256::new(),
        }
    }

    /// Objects come in the order of their first offsets.
    pub fn add(&mut self, loaded: Loaded, schema_ids: SchemaIds, report: &Report) -> Result<()> {
        let Loaded {
            object,
            rows,
            found,
            contents,
        } = loaded;
        self.contents
            .update(format!("{} {} {contents}\n", object.first, rows.count));
        let mut new = Member {
            name: object.name().to_owned(),
            rows: rows.span,
            count: rows.count,
            first: object.first,
            last: rows.offsets.map(|(_, last)| last).or(object.last),
            has_offsets: rows.offsets.is_some(),
            schema_ids,
        };
        // Only Ottla's sink has several objects open in one directory, and only for different schemas.
        let is_sequential = object.is_foreign || found.depends_on_separator();
        let mut has_conflict = false;
        for (at, old) in self.members.iter().enumerate() {
            if new.count == 0 || !(old.first..=old.reach()).contains(&new.first) {
                continue;
            }
            let is_beside = || names::directory(&old.name) == names::directory(&new.name);
            let must_repeat =
                old.first == new.first || old.is_dense() || (is_sequential && is_beside());
            let may_repeat =
                (old.has_offsets || old.last.is_none()) && (self.duplicates > 0 || is_beside());
            let repeated = if must_repeat || may_repeat {
                new.trim(old, |_| true)?
            } else if (old.has_offsets || old.last.is_none()) && at + 1 == self.members.len() {
                // A sink that partitions by the wall clock repeats records in a later directory.
                new.trim(old, |is_varied| {
                    let is_repeat = is_varied || old.has_offsets;
                    if !is_repeat {
                        report.note(EQUAL_NOTE);
                    }
                    is_repeat
                })?
            } else {
                0
            };
            self.duplicates += repeated;
            if must_repeat && repeated == 0 {
                conflict(report, [&old.name, &new.name], found.split_hint())?;
                has_conflict = true;
            }
        }
        if new.count == 0 {
            return Ok(());
        }
        self.reach = self.reach.max(new.reach());
        if new.last.is_none() && !has_conflict {
            self.distinct += new.count;
            self.reach = self
                .reach
                .max(self.first.saturating_add_unsigned(self.distinct - 1));
        }
        match self.members.len() {
            OBJECTS_MAX => {
                return Err(format!(
                    "more than {OBJECTS_MAX} objects overlap at {}",
                    new.name
                ));
            }
            OPEN_FILES_MAX => self.shared = Some(Scratch::new()?),
            _ => {}
        }
        if let Some(shared) = &mut self.shared {
            new.rows = shared.copy(new.rows)?;
        }
        self.members.push(new);
        Ok(())
    }

    pub fn rows(&self) -> u64 {
        self.members.iter().map(|member| member.count).sum()
    }

    /// Equal fingerprints mean the same records in the same order.
    pub fn fingerprint(&self) -> String {
        hex(&self.contents.clone().finalize()[..16])
    }

    /// No record has an offset above `end`.
    pub fn is_order_certain(&self, end: i64) -> bool {
        let last = self
            .members
            .iter()
            .map(|member| member.last.unwrap_or(end))
            .fold(self.first, i64::max);
        let is_placed = |m: &&Member| {
            m.has_offsets || m.is_dense() || m.count <= 1 + u64::from(m.last.is_some())
        };
        match self
            .members
            .iter()
            .filter(|member| !is_placed(member))
            .count()
        {
            0 => true,
            1 => self.members.len() == 1 || self.rows() > last.abs_diff(self.first),
            _ => false,
        }
    }

    /// Visits each record with the lowest and the highest offset that it can have. None is above `end`.
    pub fn merge(
        &self,
        end: i64,
        report: &Report,
        mut visit: impl FnMut(Row, (i64, i64)) -> Result<()>,
    ) -> Result<()> {
        let count = self.members.len();
        let mut cursors: Vec<(Frames, u64)> = self
            .members
            .iter()
            .map(|m| (m.rows.frames(count), 0))
            .collect();
        // Members by the offset of their next row if that is known, and otherwise by their last offset.
        let firsts = self
            .members
            .iter()
            .enumerate()
            .map(|(at, m)| Reverse((m.first, at)));
        let (mut placed, mut unplaced) = (BinaryHeap::from_iter(firsts), BinaryHeap::new());
        let (mut position, mut previous) = (self.first, 0);
        loop {
            let is_placed = unplaced.is_empty()
                || placed
                    .peek()
                    .is_some_and(|Reverse((offset, _))| *offset <= position);
            let next = if is_placed {
                placed.pop()
            } else {
                unplaced.pop()
            };
            let Some(Reverse((offset, at))) = next else {
                return Ok(());
            };
            let (member, (frames, index)) = (&self.members[at], &mut cursors[at]);
            let offsets = if is_placed {
                if offset < position {
                    conflict(report, [&self.members[previous].name, &member.name], "")?;
                }
                position = offset;
                (offset, offset)
            } else {
                let lowest = member.lowest(*index);
                (
                    lowest,
                    lowest.max(offset.saturating_sub_unsigned(member.count - 1 - *index)),
                )
            };
            let body = frames.next_body()?.expect("a member in a heap has a row");
            let mut row = Row::decode(Bytes::from(body)).map_err(text)?;
            frame(&mut row, member.schema_ids);
            visit(row, offsets)?;
            (position, previous) = (position.saturating_add(1), at);
            *index += 1;
            match frames.peek()?.map(|tag| member.offset(*index, tag)) {
                Some(Some(offset)) => placed.push(Reverse((offset, at))),
                Some(None) => unplaced.push(Reverse((member.last.unwrap_or(end), at))),
                None => {}
            }
        }
    }
}
