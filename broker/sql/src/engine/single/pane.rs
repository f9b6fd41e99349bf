//! The aggregates of one key over one slide of a window, or over one session.

use crate::engine::changelog::{Changelog, PENDING, Place, SEPARATE};
use crate::engine::event::take_time;
use crate::engine::packed::{Packed, allocation};
use crate::engine::{Origin, StateError};
use crate::expr::aggregate::Accumulator;
use crate::plan::Window;
use crate::value::Datum;
use crate::value::binary::{put_bytes, put_signed, put_unsigned, take_bytes, take_unsigned};

/// A pane of more bytes, such as a large COUNT DISTINCT, is written as a snapshot and then deltas.
const LARGE: usize = 4096;

/// What a delta costs beyond its bytes: a record, a tombstone and a segment in memory.
const DELTA_OVERHEAD: usize = 128;

/// How a pane is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// Whole, in a shared segment.
    Small = 0,
    /// Whole, in its own segment.
    Snapshot = 1,
    /// The events since the previous snapshot or delta, in their own segment.
    Delta = 2,
}

#[derive(Debug)]
pub(super) struct Pane {
    /// The time of the earliest event.
    pub first: i64,
    /// The time and record of the latest event.
    pub last: (i64, Origin),
    /// The key's values as the latest event has them: equal keys can differ, as 1.0 and 1.00 do.
    pub key: Packed,
    pub accumulators: Box<[Accumulator]>,
    /// Its location in the changelog.
    pub location: u32,
    large: Option<Box<Large>>,
}

#[derive(Debug)]
struct Large {
    /// The locations of the snapshot and its deltas.
    pieces: Vec<u32>,
    /// The bytes that deltas can take before a new snapshot is cheaper.
    budget: usize,
    /// The events that are not yet written.
    delta: Box<[Accumulator]>,
}

pub(super) fn accumulators(window: &Window) -> Box<[Accumulator]> {
    let calls = window.aggregates.iter();
    calls
        .map(|call| call.aggregate.accumulator(false))
        .collect()
}

pub(super) fn merge(into: &mut [Accumulator], from: &[Accumulator]) {
    for (into, from) in into.iter_mut().zip(from) {
        into.merge(from);
    }
}

fn heap_size(accumulators: &[Accumulator]) -> usize {
    let inner = accumulators.iter().map(Accumulator::heap_size);
    allocation::<Accumulator>(accumulators.len()) + inner.sum::<usize>()
}

impl Pane {
    /// A pane for an event, which must then be added.
    pub fn new(window: &Window, time: i64, origin: Origin) -> Pane {
        Pane {
            first: time,
            last: (time, origin),
            key: Packed::new(&[]),
            accumulators: accumulators(window),
            location: PENDING,
            large: None,
        }
    }

    /// Adds an event's values: those of the key, then the stored ones.
    pub fn add(
        &mut self,
        window: &Window,
        at: (i64, Origin),
        values: &[Datum],
        scratch: &mut Vec<u8>,
    ) {
        let (key, stored) = values.split_at(window.key.len());
        self.first = self.first.min(at.0);
        if at >= self.last {
            self.last = at;
            self.key = Packed::from_values(key, scratch);
        }
        let row = Datum::Boolean(true);
        for (index, call) in window.aggregates.iter().enumerate() {
            let value = call.argument.map_or(&row, |argument| &stored[argument]);
            self.accumulators[index].add(value);
            if let Some(large) = &mut self.large {
                large.delta[index].add(value);
            }
        }
    }

    /// Marks the pane for the next commit.
    pub fn touch(&mut self, slot: u32, log: &mut Changelog) {
        if self.location != PENDING {
            log.release(self.location);
            self.location = PENDING;
            log.changed(self.place(slot));
        }
    }

    /// Any time within the pane finds it, also after it has grown.
    pub fn place(&self, slot: u32) -> Place {
        Place {
            slot,
            time: self.first,
            rank: 0,
        }
    }

    /// Joins an adjacent session or an overlapping pane to this pending one.
    pub fn absorb(&mut self, mut next: Pane, log: &mut Changelog) {
        next.release(log);
        self.release(log);
        if heap_size(&next.accumulators) > heap_size(&self.accumulators) {
            std::mem::swap(&mut self.accumulators, &mut next.accumulators);
        }
        merge(&mut self.accumulators, &next.accumulators);
        self.first = self.first.min(next.first);
        if next.last >= self.last {
            (self.last, self.key) = (next.last, next.key);
        }
    }

    /// Ends the life of everything that was written for this pane.
    pub fn release(&mut self, log: &mut Changelog) {
        log.release(std::mem::replace(&mut self.location, PENDING));
        for piece in self
            .large
            .take()
            .map_or_else(Vec::new, |large| large.pieces)
        {
            log.release(piece);
        }
    }

    pub fn write(&mut self, window: &Window, key: &[u8], slot: u32, log: &mut Changelog) {
        let place = self.place(slot);
        let mut bytes = Vec::with_capacity(128);
        let form = match &self.large {
            Some(large) if large.budget > 0 => {
                self.encode(Form::Delta, key, &large.delta, &mut bytes);
                Form::Delta
            }
            _ => {
                self.release(log);
                self.encode(Form::Small, key, &self.accumulators, &mut bytes);
                if bytes.len() <= LARGE {
                    self.location = log.append(place, |out| out.extend_from_slice(&bytes));
                    return;
                }
                bytes[0] = Form::Snapshot as u8;
                Form::Snapshot
            }
        };
        let location = log.append_separately(place, &bytes);
        self.stored(window, form, location, bytes.len());
    }

    /// Records that a form of this pane, of `size` bytes, is at a location.
    pub fn stored(&mut self, window: &Window, form: Form, location: u32, size: usize) {
        self.location = SEPARATE;
        match (form, &mut self.large) {
            (Form::Small, _) => self.location = location,
            (Form::Delta, Some(large)) => {
                large.pieces.push(location);
                large.budget = large.budget.saturating_sub(size + DELTA_OVERHEAD);
                large.delta = accumulators(window);
            }
            _ => {
                self.large = Some(Box::new(Large {
                    pieces: vec![location],
                    budget: size,
                    delta: accumulators(window),
                }));
            }
        }
    }

    /// Applies a decoded delta.
    pub fn apply(&mut self, delta: Pane) -> Result<(), StateError> {
        if self.large.is_none() || delta.first > self.first || delta.last < self.last {
            return Err(StateError::damaged("a window's delta fits no snapshot"));
        }
        merge(&mut self.accumulators, &delta.accumulators);
        (self.first, self.last, self.key) = (delta.first, delta.last, delta.key);
        Ok(())
    }

    pub fn encode(&self, form: Form, key: &[u8], accumulators: &[Accumulator], out: &mut Vec<u8>) {
        put_unsigned(out, form as u64);
        put_bytes(out, key);
        put_signed(out, self.first);
        put_signed(out, self.last.0);
        self.last.1.encode(out);
        put_bytes(out, &self.key);
        for accumulator in accumulators {
            accumulator.encode(out);
        }
    }

    pub fn decode<'a>(
        window: &Window,
        input: &mut &'a [u8],
    ) -> Result<(Form, &'a [u8], Pane), StateError> {
        let form = match take_unsigned(input)? {
            0 => Form::Small,
            1 => Form::Snapshot,
            2 => Form::Delta,
            _ => return Err(StateError::damaged("a window has an unknown form")),
        };
        let key = take_bytes(input)?;
        let pane = Pane {
            first: take_time(input)?,
            last: (take_time(input)?, Origin::decode(input)?),
            key: Packed::checked(take_bytes(input)?, window.key.len())?,
            accumulators: (window.aggregates.iter())
                .map(|call| call.aggregate.decode(input))
                .collect::<Result<_, _>>()?,
            location: PENDING,
            large: None,
        };
        Ok((form, key, pane))
    }

    pub fn heap_size(&self) -> usize {
        let large = self.large.as_ref().map_or(0, |large| {
            allocation::<Large>(1)
                + allocation::<u32>(large.pieces.capacity())
                + heap_size(&large.delta)
        });
        self.key.heap_size() + heap_size(&self.accumulators) + large
    }
}
