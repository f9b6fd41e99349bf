//! The records that one share group has in flight in one partition.
//!
//! A record is *available*, *locked* by one member, or *finished*. Each delivery locks it. Accepting or rejecting it
//! finishes it. A release or an expired lock makes it available again, or finishes it at the delivery limit. The start
//! offset is the first record that is not finished.
//!
//! With a dead-letter queue, a rejected or exhausted record is *archiving* until its dead letter is written.

use std::ops::Range;
use std::sync::Arc;

use super::{Archiving, Cause, Progress, Span, dead_letters};

/// The most offsets of one batch that a fetch acquires. It bounds the state of a window, whatever the size of a batch.
const BATCH_OFFSETS_MAX: i64 = 10_000;

// Acknowledge types of the protocol.
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// The group's settings.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    pub lock_ms: i64,
    pub delivery_limit: u8,
    /// No batch that starts this far after the start offset is delivered for the first time.
    pub max_locks: i64,
    pub may_renew: bool,
}

/// What one fetch asks of one partition.
#[derive(Debug, Clone)]
pub struct Demand {
    pub member: Arc<str>,
    pub max_records: i64,
    /// KIP-1206: `max_records` is exact. Otherwise the last batch is acquired whole.
    pub is_exact: bool,
    /// An acquired range ends at the first batch boundary after this many records.
    pub batch_size: i64,
}

/// A record batch of the log.
#[derive(Debug, Clone)]
pub struct Batch {
    pub offsets: Range<i64>,
    /// A transaction marker, or aborted records that the group does not read.
    pub is_hidden: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acquired {
    pub offsets: Range<i64>,
    /// Including this one.
    pub deliveries: u8,
}

/// An acknowledgement batch of the protocol.
#[derive(Debug, Clone, Copy)]
pub struct Acknowledgement<'a> {
    pub first_offset: i64,
    pub last_offset: i64,
    /// One type for all offsets, or one for each.
    pub types: &'a [i8],
}

impl Acknowledgement<'_> {
    /// Checks what needs no state. `renews` is whether the request may renew locks.
    pub fn validate(all: &[Acknowledgement<'_>], renews: bool) -> Result<(), AcknowledgeError> {
        let known = 0..=if renews { RENEW } else { REJECT };
        let mut previous = -1;
        for one in all {
            let is_ordered = previous <= one.first_offset && one.first_offset <= one.last_offset;
            let is_each =
                one.last_offset.checked_sub(one.first_offset) == Some(one.types.len() as i64 - 1);
            if !is_ordered
                || !(one.types.len() == 1 || is_each)
                || !one.types.iter().all(|t| known.contains(t))
            {
                return Err(AcknowledgeError::Malformed);
            }
            previous = one.last_offset;
        }
        Ok(())
    }
}

/// No acknowledgement of the partition took effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AcknowledgeError {
    #[error("The acknowledgement batches are out of order, or their types are invalid.")]
    Malformed,
    #[error("The offsets are past the acquired records.")]
    NeverDelivered,
    #[error("The member does not hold the lock of the record.")]
    NotLocked,
    #[error("Renewing acquisition locks is not enabled for the group.")]
    RenewDisabled,
}

/// Numbers of records, for metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    pub accepted: u64,
    pub released: u64,
    pub rejected: u64,
    pub renewed: u64,
    pub expired: u64,
    /// Finished because they reached the delivery limit.
    pub exhausted: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Available {
        deliveries: u8,
    },
    Locked {
        deliveries: u8,
        member: Arc<str>,
        until_ms: i64,
    },
    Archiving {
        deliveries: u8,
        cause: Cause,
    },
    Finished,
}

static UNTOUCHED: State = State::Available { deliveries: 0 };

/// Offsets in one state, from the end of the previous run.
#[derive(Debug)]
struct Run {
    end: i64,
    state: State,
}

/// New states for ascending, disjoint ranges.
type Changes = Vec<(Range<i64>, State)>;

#[derive(Debug)]
pub struct Window {
    start: i64,
    /// The first is not finished. Neighbours differ.
    runs: Vec<Run>,
    /// Counts the changes that must be stored.
    revision: i64,
    tally: Tally,
    has_dead_letter_queue: bool,
}

fn length(range: &Range<i64>) -> i64 {
    range.end - range.start
}

impl Window {
    /// `progress` must be valid and have a position.
    pub fn new(progress: &Progress) -> Window {
        let mut window = Window {
            start: progress.start_offset,
            runs: Vec::new(),
            revision: 0,
            tally: Tally::default(),
            has_dead_letter_queue: false,
        };
        for span in &progress.spans {
            let state = match span.deliveries.map(dead_letters::decode) {
                Some((deliveries, None)) => State::Available { deliveries },
                Some((deliveries, Some(cause))) => State::Archiving { deliveries, cause },
                None => State::Finished,
            };
            window.push(window.end() + span.length, state);
        }
        window
    }

    /// A delivery that is in progress is not counted, as in Kafka.
    pub fn progress(&self) -> Progress {
        let mut spans: Vec<Span> = Vec::new();
        for (range, state) in self.pieces(self.start..self.end()) {
            let deliveries = match state {
                State::Available { deliveries } => Some(*deliveries),
                State::Locked { deliveries, .. } => Some(deliveries - 1),
                State::Archiving { deliveries, cause } => {
                    Some(dead_letters::encode(*deliveries, *cause))
                }
                State::Finished => None,
            };
            match spans
                .last_mut()
                .filter(|last| last.deliveries == deliveries)
            {
                Some(last) => last.length += length(&range),
                None => spans.push(Span {
                    length: length(&range),
                    deliveries,
                }),
            }
        }
        spans.pop_if(|last| last.deliveries == Some(0));
        Progress {
            start_offset: self.start,
            spans,
        }
    }

    pub fn start_offset(&self) -> i64 {
        self.start
    }

    pub fn has_locks(&self, by: &str) -> bool {
        let holds =
            |run: &Run| matches!(&run.state, State::Locked { member, .. } if **member == *by);
        self.runs.iter().any(holds)
    }

    /// Applies to the records that fail from now on.
    pub fn set_dead_letter_queue(&mut self, exists: bool) {
        self.has_dead_letter_queue = exists;
    }

    /// The records that wait for their dead letters, in order.
    pub fn archiving(&self) -> impl Iterator<Item = Archiving> {
        let pieces = self.pieces(self.start..self.end());
        pieces.filter_map(|(offsets, state)| match *state {
            State::Archiving { deliveries, cause } => Some(Archiving {
                offsets,
                deliveries,
                cause,
            }),
            _ => None,
        })
    }

    /// Finishes records of [`Window::archiving`] whose dead letters are written.
    pub fn archive(&mut self, written: &[Archiving]) {
        let pieces = written.iter().flat_map(|w| self.pieces(w.offsets.clone()));
        let finished = pieces.map(|(range, _)| (range, State::Finished));
        self.change(finished.collect());
    }

    /// Grows whenever [`Window::progress`] changes.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// What has happened since the last call.
    pub fn take_tally(&mut self) -> Tally {
        std::mem::take(&mut self.tally)
    }

    /// Heap memory.
    pub fn weight(&self) -> usize {
        self.runs.capacity() * size_of::<Run>()
    }

    /// When the first lock expires. `None` without locks.
    pub fn next_expiry_ms(&self) -> Option<i64> {
        let until = |run: &Run| match run.state {
            State::Locked { until_ms, .. } => Some(until_ms),
            _ => None,
        };
        self.runs.iter().filter_map(until).min()
    }

    /// The offsets to read in order to acquire `max_records`. `None` if nothing can be acquired, whatever the log holds.
    pub fn wanted(&self, max_records: i64, rules: &Rules) -> Option<Range<i64>> {
        let limit = self.start.saturating_add(rules.max_locks);
        let (mut wanted, mut left) = (None::<Range<i64>>, max_records);
        for (range, state) in self.pieces(self.start..i64::MAX) {
            let State::Available { deliveries } = *state else {
                continue;
            };
            let end = if deliveries == 0 {
                range.end.min(limit)
            } else {
                range.end
            };
            let count = left.min(end - range.start);
            if count <= 0 {
                break;
            }
            left -= count;
            wanted.get_or_insert(range.clone()).end = range.start + count;
        }
        wanted
    }

    /// Finishes the records before the log start offset, except those that wait for their dead letters.
    pub fn truncate(&mut self, log_start_offset: i64) {
        if log_start_offset > self.start {
            let open = self
                .pieces(self.start..log_start_offset)
                .filter(|(_, state)| !matches!(state, State::Archiving { .. } | State::Finished));
            self.change(open.map(|(range, _)| (range, State::Finished)).collect());
        }
    }

    /// Locks available records for a member. `batches` are all batches that overlap `read`, in order. The other offsets
    /// in `read` were compacted away; like those of hidden batches, they are finished without a delivery.
    pub fn acquire(
        &mut self,
        now_ms: i64,
        demand: &Demand,
        rules: &Rules,
        read: Range<i64>,
        batches: &[Batch],
    ) -> Vec<Acquired> {
        let visible = || {
            batches
                .iter()
                .filter(|batch| !batch.is_hidden)
                .map(|batch| &batch.offsets)
        };
        // A leading gap moves the start offset, and with it the limit.
        let mut at = visible().next().map_or(read.end, |first| first.start);
        self.change(self.finish_available(read.start..at).collect());
        let limit = self.start.saturating_add(rules.max_locks);
        let throttled_from = rules.delivery_limit.div_ceil(2).max(2);
        let (mut changes, mut acquired) = (Changes::new(), Vec::<Acquired>::new());
        let mut left = demand.max_records;
        'batches: for batch in visible() {
            if left <= 0 {
                break;
            }
            changes.extend(self.finish_available(at..batch.start));
            at = batch.end;
            for (range, state) in self.pieces(batch.clone()) {
                let State::Available { deliveries } = *state else {
                    continue;
                };
                let is_throttled = deliveries >= throttled_from;
                let room = if deliveries == 0 {
                    limit - range.start
                } else {
                    i64::MAX
                };
                if left <= 0 || room <= 0 || (is_throttled && !acquired.is_empty()) {
                    break 'batches;
                }
                let mut count = length(&range).min(BATCH_OFFSETS_MAX);
                if demand.is_exact {
                    count = count.min(left).min(room);
                }
                // Records that keep failing are delivered in ever smaller groups, and alone on their last attempt, so
                // that one bad record does not exhaust its neighbours.
                if is_throttled {
                    let halved = length(batch) >> (deliveries - throttled_from + 1).min(62);
                    let is_last = deliveries >= rules.delivery_limit - 1;
                    count = count.min(if is_last { 1 } else { halved.max(1) });
                }
                let (offsets, deliveries) = (
                    range.start..range.start + count,
                    deliveries.saturating_add(1),
                );
                let (member, until_ms) = (demand.member.clone(), now_ms + rules.lock_ms);
                changes.push((
                    offsets.clone(),
                    State::Locked {
                        deliveries,
                        member,
                        until_ms,
                    },
                ));
                let continues = |last: &&mut Acquired| {
                    (last.offsets.end, last.deliveries) == (offsets.start, deliveries)
                        && (demand.is_exact || length(&last.offsets) < demand.batch_size)
                };
                match acquired.last_mut().filter(continues) {
                    Some(last) => last.offsets.end = offsets.end,
                    None => acquired.push(Acquired {
                        offsets,
                        deliveries,
                    }),
                }
                left -= count;
                if is_throttled || count < length(&range) {
                    break 'batches;
                }
            }
        }
        self.change(changes);
        acquired
    }

    /// Applies all of a member's [valid](Acknowledgement::validate) acknowledgements, or none. Offsets before the start
    /// offset are ignored.
    pub fn acknowledge(
        &mut self,
        now_ms: i64,
        by: &str,
        rules: &Rules,
        all: &[Acknowledgement<'_>],
    ) -> Result<(), AcknowledgeError> {
        let (mut changes, mut tally) = (Changes::new(), self.tally);
        for one in all.iter().filter(|one| one.last_offset >= self.start) {
            let is_repeated = changes
                .last()
                .is_some_and(|(last, _)| one.first_offset < last.end);
            if self.runs.is_empty() || is_repeated {
                return Err(AcknowledgeError::NotLocked);
            } else if one.last_offset >= self.end() {
                return Err(AcknowledgeError::NeverDelivered);
            }
            let mut from = one.first_offset;
            for same in one.types.chunk_by(|a, b| a == b) {
                let to = if one.types.len() == 1 {
                    one.last_offset + 1
                } else {
                    from + same.len() as i64
                };
                for (range, state) in self.pieces(from..to) {
                    let (deliveries, member) = match state {
                        State::Locked {
                            deliveries, member, ..
                        } if **member == *by => (*deliveries, member.clone()),
                        _ => return Err(AcknowledgeError::NotLocked),
                    };
                    let count = length(&range) as u64;
                    let state = match same[0] {
                        ACCEPT => {
                            tally.accepted += count;
                            State::Finished
                        }
                        REJECT => {
                            tally.rejected += count;
                            self.failed(deliveries, Cause::Rejected)
                        }
                        RELEASE => {
                            tally.released += count;
                            self.unlocked(deliveries, count, rules, &mut tally)
                        }
                        RENEW if rules.may_renew => {
                            tally.renewed += count;
                            let until_ms = now_ms + rules.lock_ms;
                            State::Locked {
                                deliveries,
                                member,
                                until_ms,
                            }
                        }
                        RENEW => return Err(AcknowledgeError::RenewDisabled),
                        // The client found no record at these offsets.
                        _ => State::Finished,
                    };
                    changes.push((range, state));
                }
                from = to;
            }
        }
        self.tally = tally;
        self.change(changes);
        Ok(())
    }

    /// Releases all locks of a member.
    pub fn release(&mut self, by: &str, rules: &Rules) {
        self.unlock(rules, |member, _| member == by);
    }

    /// Releases the locks that have expired.
    pub fn expire(&mut self, now_ms: i64, rules: &Rules) {
        let expired = self.unlock(rules, |_, until_ms| until_ms <= now_ms);
        self.tally.expired += expired;
    }

    fn unlock(&mut self, rules: &Rules, ends: impl Fn(&str, i64) -> bool) -> u64 {
        let (mut changes, mut tally, mut total) = (Changes::new(), self.tally, 0);
        for (range, state) in self.pieces(self.start..self.end()) {
            if let State::Locked {
                deliveries,
                member,
                until_ms,
            } = state
                && ends(member, *until_ms)
            {
                let count = length(&range) as u64;
                total += count;
                changes.push((range, self.unlocked(*deliveries, count, rules, &mut tally)));
            }
        }
        self.tally = tally;
        self.change(changes);
        total
    }

    /// The state of records whose delivery has failed.
    fn unlocked(&self, deliveries: u8, count: u64, rules: &Rules, tally: &mut Tally) -> State {
        if deliveries < rules.delivery_limit {
            return State::Available { deliveries };
        }
        tally.exhausted += count;
        self.failed(deliveries, Cause::Exhausted)
    }

    fn failed(&self, deliveries: u8, cause: Cause) -> State {
        match self.has_dead_letter_queue {
            true => State::Archiving { deliveries, cause },
            false => State::Finished,
        }
    }

    fn finish_available(&self, range: Range<i64>) -> impl Iterator<Item = (Range<i64>, State)> {
        let available = self
            .pieces(range)
            .filter(|(_, state)| matches!(state, State::Available { .. }));
        available.map(|(range, _)| (range, State::Finished))
    }

    fn end(&self) -> i64 {
        self.runs.last().map_or(self.start, |run| run.end)
    }

    /// The part of `range` from the start offset on, split by state.
    fn pieces(&self, range: Range<i64>) -> impl Iterator<Item = (Range<i64>, &State)> {
        let mut at = range.start.max(self.start);
        let mut runs = self.runs[self.runs.partition_point(|run| run.end <= at)..].iter();
        std::iter::from_fn(move || {
            let (end, state) = runs
                .next()
                .map_or((i64::MAX, &UNTOUCHED), |run| (run.end, &run.state));
            let piece = at..end.min(range.end);
            at = at.max(piece.end);
            (!piece.is_empty()).then_some((piece, state))
        })
    }

    fn change(&mut self, changes: Changes) {
        if changes.is_empty() {
            return;
        }
        let is_stored = |(_, state): &(_, State)| !matches!(state, State::Locked { .. });
        self.revision += i64::from(changes.iter().any(is_stored));
        let old = Window {
            runs: std::mem::take(&mut self.runs),
            ..*self
        };
        let keep = |window: &mut Window, until: i64| {
            for (range, state) in old.pieces(window.end()..until) {
                window.push(range.end, state.clone());
            }
        };
        for (range, state) in changes {
            keep(self, range.start);
            self.push(range.end, state);
        }
        keep(self, old.end());
    }

    fn push(&mut self, end: i64, state: State) {
        match self.runs.last_mut() {
            None if state == State::Finished => self.start = end,
            Some(last) if last.state == state => last.end = end,
            _ => self.runs.push(Run { end, state }),
        }
    }
}
