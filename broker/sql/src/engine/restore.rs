//! Builds a state from its changelog.

use std::collections::{BTreeMap, BTreeSet};

use super::changelog::StoredSegment;
use super::header::{Header, RecordKey, Retention, Series};
use super::packed::allocation;
use super::{Rule, State, StateError};

/// What a changelog had for a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restored {
    /// No records.
    Empty,
    /// Everything that the rule reads.
    Complete,
    /// The state of another `state_id` or of other upstream partitions. The new state is empty,
    /// and its next `take_changes` deletes the old records.
    OtherRule,
    /// The state of shorter frames or of a shorter time to live. The new state has those events:
    /// call `discard` and replay the input silently, or stop. Its next `take_changes` marks the
    /// changelog as complete.
    ShortHistory,
}

/// By segment and part.
type Records = BTreeMap<(u64, u32), Vec<u8>>;

/// Collects the records of a changelog. They are decoded at the end, when the deleted ones are known.
#[derive(Debug)]
pub struct Restore {
    rule: Rule,
    upstreams: Vec<i32>,
    header: Option<Vec<u8>>,
    entries: Records,
    rows: Records,
    heap: usize,
}

impl Restore {
    /// The arguments are those of [`State::new`].
    pub fn new(rule: &Rule, upstreams: &[i32]) -> Restore {
        Restore {
            rule: rule.clone(),
            upstreams: upstreams.to_vec(),
            header: None,
            entries: Records::new(),
            rows: Records::new(),
            heap: 0,
        }
    }

    /// Takes the next committed record.
    pub fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StateError> {
        let RecordKey::Segment(series, id, part) = RecordKey::decode(key)? else {
            self.header = value.map(<[u8]>::to_vec);
            return Ok(());
        };
        let records = match series {
            Series::Entries => &mut self.entries,
            Series::Rows => &mut self.rows,
        };
        let replaced = match value {
            Some(value) => {
                self.heap += allocation::<u8>(value.len());
                records.insert((id, part), value.to_vec())
            }
            None => records.remove(&(id, part)),
        };
        self.heap -= allocation::<u8>(replaced.map_or(0, |value| value.len()));
        Ok(())
    }

    /// The memory that the records take so far.
    pub fn bytes(&self) -> usize {
        self.heap + self.count() * 2 * size_of::<((u64, u32), Vec<u8>)>()
    }

    fn row_segments(&mut self) -> Result<Vec<StoredSegment>, StateError> {
        std::iter::from_fn(|| next_segment(&mut self.rows)).collect()
    }

    fn count(&self) -> usize {
        self.entries.len() + self.rows.len()
    }

    /// Whether the header is missing, or counts other records than there are.
    pub fn is_partial(&self) -> bool {
        let header = self.header.as_deref().map(Header::decode);
        !matches!(header, Some(Ok(header)) if header.records == self.count() as u64)
    }

    /// An empty state, whose next `take_changes` deletes the records.
    pub fn discard(self) -> State {
        let mut state = State::new(&self.rule, &self.upstreams);
        for (series, records) in [(Series::Entries, self.entries), (Series::Rows, self.rows)] {
            for (id, part) in records.into_keys() {
                state.delete_record(series, id, part);
            }
        }
        state
    }

    /// Like `finish`, but a stored state keeps its own upstream partitions.
    pub fn finish_with_stored_upstreams(mut self) -> Result<(State, Restored), StateError> {
        if let Some(header) = &self.header {
            self.upstreams = Header::decode(header)?.upstreams.into_keys().collect();
        }
        self.finish()
    }

    pub fn finish(mut self) -> Result<(State, Restored), StateError> {
        let mut state = State::new(&self.rule, &self.upstreams);
        let header = match &self.header {
            Some(header) => Header::decode(header)?,
            None if self.count() == 0 => return Ok((state, Restored::Empty)),
            None => return Err(StateError::damaged("the changelog has no header")),
        };
        let upstreams = BTreeSet::from_iter(&self.upstreams);
        if header.state_id != self.rule.plan().state_id.as_bytes()
            || !header.upstreams.keys().eq(upstreams)
        {
            if let Some((horizon, _)) = header.expiry {
                state.load_foreign_rows(self.row_segments()?, horizon)?;
            }
            for (id, part) in self.entries.into_keys() {
                state.delete_record(Series::Entries, id, part);
            }
            return Ok((state, Restored::OtherRule));
        }
        if header.records != self.count() as u64 {
            return Err(StateError::Damaged(format!(
                "the changelog has {} segment records instead of {}; its topic must have \
                 cleanup.policy=compact and no other writer",
                self.count(),
                header.records
            )));
        }
        let restored = if header.retention.covers(Retention::of(&self.rule)) {
            Restored::Complete
        } else {
            Restored::ShortHistory
        };
        let rows = self.row_segments()?;
        let mut entries = std::iter::from_fn(|| next_segment(&mut self.entries));
        state.load(&header, &mut entries, rows)?;
        Ok((state, restored))
    }
}

/// Removes the oldest segment's records, and joins them.
fn next_segment(records: &mut Records) -> Option<Result<StoredSegment, StateError>> {
    let ((id, part), mut bytes) = records.pop_first()?;
    if part != 0 {
        return Some(Err(StateError::damaged("a segment lacks a record")));
    }
    let mut parts = 1;
    while let Some(next) = records.remove(&(id, parts)) {
        bytes.extend_from_slice(&next);
        parts += 1;
    }
    Some(Ok(StoredSegment { id, parts, bytes }))
}
