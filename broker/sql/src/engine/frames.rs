//! One key's events in time order, and aggregates over ranges of them.

use std::collections::VecDeque;
use std::ops::Range;

use super::changelog::{Changelog, PENDING, Place};
use super::header::Retention;
use super::keys::make_room;
use super::packed::{Packed, allocation};
use crate::expr::aggregate::{Accumulator, Aggregate, Kind};
use crate::plan::{Frame, Over, OverCall};
use crate::value::{DataError, Datum, Row, Type};

/// A frame of up to this many events is scanned. A longer one gets running accumulators, which stay
/// until the key has half as many events.
const SCAN: usize = 16;

/// The id in a history entry that has no row.
pub(super) const NO_ROW: u32 = u32::MAX;

#[derive(Debug)]
pub(super) struct Entry {
    pub time: i64,
    /// Its order among the key's events with this time.
    pub rank: u32,
    /// Its location in the changelog.
    pub location: u32,
    /// The stage's stored values.
    pub values: Packed,
    /// The id of its row, which is valid while its time is not before the horizon.
    pub row: u32,
}

impl Entry {
    pub fn place(&self, slot: u32) -> Place {
        Place {
            slot,
            time: self.time,
            rank: self.rank,
        }
    }

    /// In the changelog, the entry replaces the one that had this rank.
    pub fn set_rank(&mut self, rank: u32, slot: u32, log: &mut Changelog) {
        self.rank = rank;
        log.release(std::mem::replace(&mut self.location, PENDING));
        log.changed(self.place(slot));
    }
}

/// The aggregates that share a frame. `COUNT(*)` is not among them: it is the frame's length.
#[derive(Debug)]
pub(super) struct Group {
    pub frame: Frame,
    pub members: Vec<Member>,
    /// The number of stored values that must be decoded.
    width: usize,
}

#[derive(Debug)]
pub(super) struct Member {
    /// An index in the stage's calls.
    pub call: usize,
    aggregate: Aggregate,
    argument: usize,
}

impl Group {
    pub fn all(over: &Over) -> Vec<Group> {
        let mut groups: Vec<Group> = Vec::new();
        for (index, call) in over.calls.iter().enumerate() {
            let OverCall::Aggregate { call, frame } = call else {
                continue;
            };
            let Some(argument) = call.argument else {
                continue;
            };
            let known = groups.iter().position(|group| group.frame == *frame);
            let position = known.unwrap_or_else(|| {
                groups.push(Group {
                    frame: *frame,
                    members: Vec::new(),
                    width: 0,
                });
                groups.len() - 1
            });
            let group = &mut groups[position];
            group.width = group.width.max(argument + 1);
            group.members.push(Member {
                call: index,
                aggregate: call.aggregate.clone(),
                argument,
            });
        }
        groups
    }

    /// Whether the entry gives an undeclared MIN or MAX a value such as "n/a", which could be the
    /// result for a whole frame. The other aggregates convert their values before the stage.
    pub fn is_spoiled_by(&self, entry: &Entry) -> bool {
        let mut extremes = self.members.iter().filter(|member| {
            matches!(member.aggregate.kind(), Kind::Min | Kind::Max)
                && member.aggregate.ty() == Type::Any
        });
        extremes.any(|member| {
            let value = entry.values.values().nth(member.argument);
            let value = value.unwrap_or_default();
            !value.is_null() && value.number().is_none() && value.to_timestamp().is_err()
        })
    }

    fn reset(&self, accumulators: &mut Vec<Accumulator>, removable: bool) {
        accumulators.clear();
        let members = self.members.iter();
        accumulators.extend(members.map(|member| member.aggregate.accumulator(removable)));
    }

    /// Calls `change` on each accumulator with its argument from each entry.
    fn feed<'a>(
        &self,
        accumulators: &mut [Accumulator],
        entries: impl IntoIterator<Item = &'a Entry>,
        change: impl Fn(&mut Accumulator, &Datum),
        work: &mut Work,
    ) {
        for entry in entries {
            work.operations += 1;
            for (index, value) in entry.values.values().take(self.width).enumerate() {
                for (member, accumulator) in self.members.iter().zip(&mut *accumulators) {
                    if member.argument == index {
                        change(accumulator, &value);
                    }
                }
            }
        }
    }

    fn results(&self, accumulators: &[Accumulator], out: &mut [Datum]) -> Result<(), DataError> {
        for (member, accumulator) in self.members.iter().zip(accumulators) {
            out[member.call] = member.aggregate.result(accumulator)?;
        }
        Ok(())
    }
}

/// What all keys share while they compute.
#[derive(Debug, Default)]
pub(super) struct Work {
    pub operations: u64,
    scanned: Vec<Accumulator>,
}

/// A group's accumulators over the entries that its frame last covered.
#[derive(Debug)]
struct Running {
    group: usize,
    range: Range<usize>,
    accumulators: Vec<Accumulator>,
}

impl Running {
    /// Moves both ends, in either direction, or starts over if that reads fewer entries.
    fn slide(
        &mut self,
        to: Range<usize>,
        group: &Group,
        entries: &VecDeque<Entry>,
        work: &mut Work,
    ) {
        let mut from = std::mem::replace(&mut self.range, to.clone());
        if from.start.abs_diff(to.start) + from.end.abs_diff(to.end) >= to.len() {
            group.reset(&mut self.accumulators, true);
            from = to.start..to.start;
        }
        let between = |start: usize, end: usize| entries.range(start..end.max(start));
        let added = between(to.start, from.start).chain(between(from.end, to.end));
        group.feed(&mut self.accumulators, added, Accumulator::add, work);
        let removed = between(from.start, to.start).chain(between(to.end, from.end));
        group.feed(&mut self.accumulators, removed, Accumulator::remove, work);
    }
}

/// A key's events, ordered by time and then by rank.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Change it through `insert` and `remove` once frames have been computed.
    pub entries: VecDeque<Entry>,
    running: Vec<Running>,
}

impl History {
    /// The rank of an entry with this time at this position.
    pub fn rank_at(&self, position: usize, time: i64) -> u32 {
        let previous = position.checked_sub(1).map(|at| &self.entries[at]);
        let tie = previous.filter(|previous| previous.time == time);
        match (tie, self.entries.get(position)) {
            (Some(tie), _) => tie.rank.saturating_add(1),
            (None, Some(next)) if next.time == time => next.rank,
            (None, _) => 0,
        }
    }

    /// Raises the ranks of the entries from `from` on that have the time of the new entry before them.
    pub fn renumber(&mut self, from: usize, slot: u32, log: &mut Changelog) {
        let time = self.entries[from - 1].time;
        let ties = self.entries.range_mut(from..);
        let mut ties = ties.take_while(|entry| entry.time == time).peekable();
        while let Some(entry) = ties.next() {
            let rank = entry.rank.saturating_add(1);
            // The place of a pending entry is already listed.
            let is_listed = |next: &&mut Entry| next.location == PENDING && next.rank == rank;
            match entry.location == PENDING && ties.peek().is_some_and(is_listed) {
                true => entry.rank = rank,
                false => entry.set_rank(rank, slot, log),
            }
        }
    }

    pub fn insert(&mut self, position: usize, entry: Entry, groups: &[Group], work: &mut Work) {
        let entries = &mut self.entries;
        for running in &mut self.running {
            let range = &mut running.range;
            if position <= range.start {
                *range = range.start + 1..range.end + 1;
            } else if position < range.end {
                range.end += 1;
                let accumulators = &mut running.accumulators;
                groups[running.group].feed(accumulators, [&entry], Accumulator::add, work);
            }
        }
        work.operations += 1 + position.min(entries.len() - position) as u64;
        make_room(entries);
        entries.insert(position, entry);
    }

    pub fn remove(&mut self, position: usize, groups: &[Group], work: &mut Work) -> Entry {
        let entry = self.entries.remove(position).expect("the entry exists");
        work.operations += 1;
        if self.entries.len() <= SCAN / 2 {
            self.running = Vec::new();
        }
        for running in &mut self.running {
            let range = &mut running.range;
            if position < range.start {
                *range = range.start - 1..range.end - 1;
            } else if position < range.end {
                range.end -= 1;
                let accumulators = &mut running.accumulators;
                groups[running.group].feed(accumulators, [&entry], Accumulator::remove, work);
            }
        }
        entry
    }

    /// The entries in a frame of the entry at `position`. With `peers`, RANGE has the later entries with its time.
    pub fn frame(&self, position: usize, frame: Frame, ttl: i64, peers: bool) -> Range<usize> {
        let time = self.entries[position].time;
        let back = |rows: u64| usize::try_from(rows).unwrap_or(usize::MAX);
        let (start, end) = match frame {
            Frame::Range { start, end: 0 } if !peers => {
                (self.first_at(time.saturating_sub(start)), position + 1)
            }
            Frame::Range { start, end } => (
                self.first_at(time.saturating_sub(start)),
                self.first_at(time.saturating_sub(end - 1)),
            ),
            Frame::Rows { start, end } => {
                let (start, oldest) = (
                    position.saturating_sub(back(start)),
                    time.saturating_sub(ttl),
                );
                let expired = self.entries[start].time < oldest;
                (
                    if expired {
                        self.first_at(oldest)
                    } else {
                        start
                    },
                    (position + 1).saturating_sub(back(end)),
                )
            }
        };
        start.min(end)..end
    }

    /// The position of the first entry at or after a time.
    pub fn first_at(&self, time: i64) -> usize {
        self.entries.partition_point(|entry| entry.time < time)
    }

    /// Computes the aggregates of `groups[index]` over a range, into their calls' places in `out`.
    pub fn aggregate(
        &mut self,
        groups: &[Group],
        index: usize,
        range: Range<usize>,
        out: &mut [Datum],
        work: &mut Work,
    ) -> Result<(), DataError> {
        let group = &groups[index];
        let known = self.running.iter().position(|other| other.group == index);
        // A short frame leaves running accumulators as they are: it may belong to an event that is
        // far out of order, and the next frame is then long again.
        if range.len() <= SCAN && (known.is_none() || range.len() <= SCAN / 2) {
            let mut scanned = std::mem::take(&mut work.scanned);
            group.reset(&mut scanned, false);
            group.feed(
                &mut scanned,
                self.entries.range(range),
                Accumulator::add,
                work,
            );
            let result = group.results(&scanned, out);
            work.scanned = scanned;
            return result;
        }
        let position = known.unwrap_or_else(|| {
            self.running.reserve_exact(1);
            self.running.push(Running {
                group: index,
                range: 0..0,
                accumulators: Vec::with_capacity(group.members.len()),
            });
            self.running.len() - 1
        });
        let running = &mut self.running[position];
        running.slide(range, group, &self.entries, work);
        group.results(&running.accumulators, out)
    }

    /// The heap memory, without that of the entries' values.
    pub fn heap_size(&self) -> usize {
        let running = self.running.iter().map(|running| {
            let inner = running.accumulators.iter().map(Accumulator::heap_size);
            allocation::<Accumulator>(running.accumulators.capacity()) + inner.sum::<usize>()
        });
        allocation::<Entry>(self.entries.capacity())
            + allocation::<Running>(self.running.capacity())
            + running.sum::<usize>()
    }
}

/// The watermark at which a key's oldest entry expires, and the retention that decides it.
pub(super) fn expiry(history: &History, retention: Retention) -> Option<(i64, i64)> {
    let oldest = history.entries.front()?.time;
    let after = |millis: i64| (oldest.saturating_add(millis).saturating_add(1), millis);
    let by_range = after(retention.range);
    if retention.rows == 0 {
        return Some(by_range);
    }
    // An event at or after the watermark is placed after every entry up to the watermark.
    let index = usize::try_from(retention.rows).unwrap_or(usize::MAX);
    let by_rows = match history.entries.get(index) {
        Some(successor) => after(retention.ttl).min((successor.time, retention.range)),
        None => after(retention.ttl),
    };
    Some(by_range.max(by_rows))
}

/// The OVER calls of a stage.
#[derive(Debug)]
pub(super) struct Calls {
    calls: Vec<OverCall>,
    pub groups: Vec<Group>,
    pub work: Work,
    results: Row,
}

impl Calls {
    pub fn new(over: &Over) -> Calls {
        Calls {
            calls: over.calls.clone(),
            groups: Group::all(over),
            work: Work::default(),
            results: vec![Datum::Null; over.calls.len()],
        }
    }

    /// Appends their results to the row of the entry at `position`. See [`History::frame`] for `ttl` and `peers`.
    pub fn answer(
        &mut self,
        history: &mut History,
        position: usize,
        ttl: i64,
        peers: bool,
        row: &mut Row,
    ) -> Result<(), DataError> {
        for (index, group) in self.groups.iter().enumerate() {
            let range = history.frame(position, group.frame, ttl, peers);
            history.aggregate(
                &self.groups,
                index,
                range,
                &mut self.results,
                &mut self.work,
            )?;
        }
        row.reserve(self.results.len());
        for (call, result) in self.calls.iter().zip(&mut self.results) {
            let value = match call {
                OverCall::Aggregate { call, frame } => match call.argument {
                    Some(_) => std::mem::take(result),
                    None => {
                        Datum::Integer(history.frame(position, *frame, ttl, peers).len() as i64)
                    }
                },
                OverCall::Lag {
                    value,
                    offset,
                    default,
                } => {
                    let frame = Frame::Rows {
                        start: *offset,
                        end: *offset,
                    };
                    match (history.frame(position, frame, ttl, peers).next(), default) {
                        (Some(earlier), _) => {
                            let mut values = history.entries[earlier].values.values();
                            values.nth(*value).unwrap_or_default()
                        }
                        (None, Some(default)) => default.eval(row)?,
                        (None, None) => Datum::Null,
                    }
                }
            };
            row.push(value);
        }
        Ok(())
    }
}
