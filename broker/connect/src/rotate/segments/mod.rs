//! The objects of one topic-partition, from their first record until they are uploaded. Time is an argument.
//!
//! Every rotation closes all open objects. Together they are a *segment*: a range of offsets that no other object
//! touches. A segment is uploaded only after its plan is durable in the committed offset's metadata, and the offset
//! then moves past it. So what is committed never depends on the configuration, except while a plan is in flight.
//!
//! A task that inherits a plan reads its ranges again. If the records form the same *layout* (the same names, with
//! the same offsets in each), then each name is uploaded once, by whichever task comes first. Otherwise the task
//! fails before it uploads anything of the segment. The bytes may differ, and so may any key that leaves the layout
//! alone.

mod bounds;
mod error;
mod metadata;
mod open;
mod plans;
mod upgrade;

use std::collections::VecDeque;

pub use bounds::Bounds;
pub use error::SegmentError;
pub use metadata::{
    ChainEnd, KEYS_BYTES_MAX, Metadata, Origin, PLANNED_MAX, PlannedSegment, split_keys,
};
pub use open::Object;
pub use plans::Version;

use self::open::Open;
use self::upgrade::Upgrade;
use super::{Commit, Incoming};
use crate::audit::Counts;
use crate::sink::Passed;

/// With a manifest chain, a segment has at most so many objects: a manifest names them all, and its size is limited.
const CHAINED_OBJECTS_MAX: usize = 4000;

/// Who planned a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planner {
    ThisTask,
    /// Any of its objects may exist, or be uploaded at any time by a task that was paused.
    EarlierTask,
    /// The same, for an `ottla1:` plan. Its objects carry no upload id.
    FirstRelease,
}

/// A segment that takes no more records.
#[derive(Debug)]
pub struct Closed<T> {
    pub plan: PlannedSegment,
    pub planner: Planner,
    pub counts: Counts,
    /// The sink takes them out as it uploads them.
    pub objects: VecDeque<Object<T>>,
}

/// What a task knows of a topic-partition when it is assigned.
pub struct Start<'a> {
    pub bounds: Bounds,
    pub bucket: &'a str,
    pub origin: Origin,
    pub committed: &'a Commit,
    /// Random: upload ids count up from it.
    pub seed: u64,
}

#[derive(Debug)]
pub struct Segments<T> {
    bounds: Bounds,
    bucket: String,
    origin: Origin,
    chain: ChainEnd,
    /// The offset that is read next.
    next: i64,
    open: Open<T>,
    closed: VecDeque<Closed<T>>,
    /// How many of `closed` are in the plan.
    planned: usize,
    /// The configuration that rebuilds the plan.
    keys: Option<String>,
    /// Segments up to this offset are in a durable plan.
    durable: i64,
    /// Planned by an earlier task and not read to their ends yet. The first is `open`.
    inherited: VecDeque<PlannedSegment>,
    upgrade: Option<Upgrade>,
    /// The commit of an `ottla1:` plan, until its segment is uploaded.
    kept: Option<Commit>,
    /// The newest record time so far.
    stream_time_ms: Option<i64>,
    /// The last record reached a bound.
    full: bool,
    upload: u64,
}

impl<T> Segments<T> {
    pub fn restore(start: Start<'_>) -> Result<Segments<T>, SegmentError> {
        let offset = start.committed.offset;
        let metadata = Metadata::decode(start.committed)?;
        if start.origin.is_recreation_of(&metadata.origin) {
            return Err(SegmentError::Recreated { offset });
        }
        if let Some(segment) = metadata.segments.first().filter(|s| s.first != offset) {
            let first = segment.first;
            return Err(SegmentError::Moved { first, offset });
        }
        let chained = start.bounds.policy.chained;
        let upgrade = metadata.first_format.map(|plan| Upgrade::new(offset, plan));
        if let Some(upgrade) = &upgrade
            && chained
            && upgrade.has_uploaded_records()
        {
            let (first, last) = (upgrade.first, upgrade.last);
            return Err(SegmentError::Unchained { first, last });
        }
        let last = metadata.segments.last().map(|segment| segment.last);
        Ok(Segments {
            bounds: start.bounds,
            bucket: start.bucket.to_owned(),
            origin: start.origin.or(metadata.origin),
            chain: match chained {
                true => metadata.chain,
                false => ChainEnd::default(),
            },
            next: offset,
            open: Open::new(offset),
            closed: VecDeque::new(),
            planned: 0,
            keys: split_keys(&start.committed.metadata).0.map(str::to_owned),
            durable: last.or(upgrade.as_ref().map(|u| u.last)).unwrap_or(-1),
            inherited: metadata.segments.into(),
            kept: upgrade.is_some().then(|| start.committed.clone()),
            upgrade,
            stream_time_ms: None,
            full: false,
            upload: start.seed,
        })
    }

    pub fn origin(&self) -> Origin {
        self.origin
    }

    /// Whether the next records belong to an earlier task's plan. No bound applies to those.
    pub fn is_rebuilding(&self) -> bool {
        self.rebuilt_end().is_some()
    }

    /// Ends the open segment at `last`, as one did whose plan is lost, so that it forms the same objects. No bound applies
    /// to it. `clock_ms` is the time in its paths.
    pub fn repeat(&mut self, last: i64, clock_ms: i64) {
        if last >= self.next && !self.has_fixed_end() {
            self.open.end = last.checked_add(1);
            self.open.clock_ms.get_or_insert(clock_ms);
        }
    }

    /// Whether the open segment is rebuilt or repeated.
    pub fn has_fixed_end(&self) -> bool {
        self.is_rebuilding() || self.open.end.is_some()
    }

    /// The first and last offsets of the ranges that are not rebuilt yet.
    pub fn inherited(&self) -> Vec<(i64, i64)> {
        let upgrade = self.upgrade.iter().map(|u| (u.first, u.last));
        let planned = self.inherited.iter().map(|s| (s.first, s.last));
        upgrade.chain(planned).collect()
    }

    /// The inherited segment that the next record belongs to.
    pub fn rebuilt(&self) -> Option<&PlannedSegment> {
        self.inherited.front()
    }

    /// Whether the next records belong to an `ottla1:` plan, and so need the first release's outputs and names.
    pub fn is_upgrading(&self) -> bool {
        self.upgrade.is_some()
    }

    /// The output that an `ottla1:` plan gives a record whose path follows the wall clock.
    pub fn upgraded_output(&self, offset: i64, schema: u64) -> Option<&str> {
        self.upgrade.as_ref()?.output(offset, schema)
    }

    /// The time for the next record's path, if that follows the wall clock. It is the same throughout a segment.
    pub fn clock_ms(&self, now_ms: i64) -> i64 {
        let planned = self.inherited.front().map(|segment| segment.clock_ms);
        planned.or(self.open.clock_ms).unwrap_or(now_ms)
    }

    /// The offsets before `position` that were not appended are in no object, for this reason.
    pub fn advance(&mut self, position: i64, why: Passed) -> Result<(), SegmentError> {
        if position < self.next {
            let (offset, next) = (position, self.next);
            return Err(SegmentError::Order { offset, next });
        }
        while self.next < position {
            let end = self.rebuilt_end().or(self.open.end);
            let end = end.map_or(position, |end| end.min(position));
            self.open.counts.pass(why, (end - self.next) as u64);
            self.next = end;
            self.settle()?;
        }
        Ok(())
    }

    /// Announces the time of the next record. One that ends `rotate.interval.ms` starts the next segment.
    pub fn see_time(&mut self, time_ms: i64) {
        let Some(interval) = self.bounds.policy.record_interval_ms else {
            return;
        };
        // Counting from the newest time prevents each late record from making a segment of its own.
        let newest = self.stream_time_ms.map_or(time_ms, |t| t.max(time_ms));
        self.stream_time_ms = Some(newest);
        let due = |base: i64| newest.saturating_sub(base) >= interval;
        if self.open.base_time_ms.is_some_and(due) {
            self.close();
            self.open.base_time_ms = None;
        }
        self.open.base_time_ms.get_or_insert(newest);
    }

    /// The output's newest open object.
    pub fn newest(&self, output: &str) -> Option<&Object<T>> {
        self.open.newest(output)
    }

    /// Announces a tombstone. A reader of the output's objects, in the order of their first offsets, must find it after
    /// all earlier records and before all later ones, whatever their schemas.
    pub fn see_tombstone(&mut self, output: &str, schema: u64) {
        self.open.seal(output, schema);
    }

    /// Takes the record at the position of the last [`Segments::advance`], and returns where its bytes belong: `None`
    /// if it is uploaded already. [`Segments::settle`] must follow. `record.time_ms` is its Kafka timestamp.
    ///
    /// If the record's output and schema have no object, `start` gives the names and the empty contents of one with
    /// this first offset. If that fails, nothing is taken.
    pub fn append<E>(
        &mut self,
        record: Incoming<'_>,
        now_ms: i64,
        start: impl FnOnce(i64) -> Result<(Vec<String>, T), E>,
    ) -> Result<Option<&mut T>, E> {
        assert_eq!(record.offset, self.next, "advance comes first");
        let group = self.upgrade.as_mut().map(|upgrade| upgrade.group(&record));
        let (key, range) = match &group {
            None => (record.output, (record.offset, record.offset)),
            Some(Some(group)) => (group.key.as_str(), group.range),
            Some(None) => {
                self.next += 1;
                return Ok(None);
            }
        };
        let (open, policy) = (&mut self.open, &self.bounds.policy);
        let index = match open.find(key, record.schema) {
            Some(index) => index,
            None => {
                let (names, contents) = start(range.0)?;
                open.clock_ms.get_or_insert(now_ms);
                open.idle_since_ms.get_or_insert(now_ms);
                let deadline = || self.bounds.deadline_ms(now_ms);
                open.deadline_ms.get_or_insert_with(deadline);
                open.push(key, Object::new(names, record.schema, range, contents))
            }
        };
        self.next += 1;
        open.counts.written += 1;
        let crowded = policy.chained && open.objects.len() >= CHAINED_OBJECTS_MAX;
        let object = &mut open.objects[index];
        object.add(record.offset, record.time_ms, record.bytes, now_ms);
        let records = match self.bounds.count_per_object {
            true => object.records,
            false => open.counts.written,
        };
        self.full = crowded
            || policy.records_max.is_some_and(|most| records >= most)
            || policy.bytes_max.is_some_and(|most| object.bytes >= most);
        Ok(Some(&mut object.contents))
    }

    /// Closes the segment if the last offset completed it.
    pub fn settle(&mut self) -> Result<(), SegmentError> {
        let full = std::mem::take(&mut self.full);
        let has_ended = self.open.end.take_if(|end| *end == self.next).is_some();
        match self.rebuilt_end() {
            Some(end) if end == self.next => self.close_rebuilt()?,
            None if full || has_ended => self.close(),
            _ => {}
        }
        self.skip_passed();
        Ok(())
    }

    /// Closes the segment if a bound by the wall clock is reached.
    pub fn tick(&mut self, now_ms: i64) {
        if !self.can_close() {
            return;
        }
        let (open, policy) = (&mut self.open, &self.bounds.policy);
        // A chain also accounts for offsets that are in no object, by the same bounds.
        let deadline = || self.bounds.deadline_ms(now_ms);
        open.deadline_ms.get_or_insert_with(deadline);
        open.idle_since_ms.get_or_insert(now_ms);
        let offsets = (self.next - open.first) as u64;
        let many = open.objects.is_empty() && policy.records_max.is_some_and(|n| offsets >= n);
        if self.deadline_ms().is_some_and(|due| due <= now_ms) {
            self.open.idle_since_ms = self.open.least_recent_ms().or(self.open.idle_since_ms);
        }
        if many || self.deadline_ms().is_some_and(|due| due <= now_ms) {
            self.close();
        }
    }

    /// When [`Segments::tick`] may next have something to do.
    pub fn deadline_ms(&self) -> Option<i64> {
        let idle = self.open.idle_since_ms.zip(self.bounds.policy.idle_ms);
        let idle = idle.map(|(since, idle)| since.saturating_add(idle));
        let first = idle.into_iter().chain(self.open.deadline_ms).min();
        first.filter(|_| self.can_close())
    }

    /// Closes all open objects, unless the segment has a fixed end.
    pub fn close(&mut self) {
        if !self.can_close() {
            return;
        }
        self.upload = self.upload.wrapping_add(1);
        self.close_as(self.describe_open(), Planner::ThisTask);
    }

    /// The records in the open segment, and in the closed ones that are not completely uploaded.
    pub fn records(&self) -> u64 {
        let closed = self.closed.iter().map(|closed| closed.plan.records);
        self.open.records() + closed.sum::<u64>()
    }

    pub fn open_objects(&self) -> &[Object<T>] {
        &self.open.objects
    }

    /// Of all objects, open or closed, that the sink has not taken out.
    pub fn contents_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let closed = self.closed.iter_mut().flat_map(|c| &mut c.objects);
        let objects = closed.chain(&mut self.open.objects);
        objects.map(|object| &mut object.contents)
    }

    /// The offset after the range that is being rebuilt.
    fn rebuilt_end(&self) -> Option<i64> {
        let last = self.inherited.front().map(|segment| segment.last);
        let last = last.or(self.upgrade.as_ref().map(|upgrade| upgrade.last));
        last.map(|last| last.saturating_add(1))
    }

    fn can_close(&self) -> bool {
        let accounts = self.bounds.policy.chained && self.next > self.open.first;
        !self.has_fixed_end() && (accounts || !self.open.objects.is_empty())
    }

    fn describe_open(&self) -> PlannedSegment {
        PlannedSegment {
            first: self.open.first,
            last: self.next - 1,
            records: self.open.records(),
            clock_ms: self.open.clock_ms.unwrap_or(0),
            upload: self.upload,
            layout: self.open.layout(&self.bucket),
        }
    }

    /// After an error the inherited plan stays committed as it is.
    fn close_rebuilt(&mut self) -> Result<(), SegmentError> {
        let found = self.describe_open();
        let (first, last) = (found.first, found.last);
        if let Some(upgrade) = &self.upgrade {
            upgrade.check(&self.open.counts)?;
            self.upgrade = None;
            self.close_as(found, Planner::FirstRelease);
        } else {
            let plan = self.inherited[0];
            // With no record left there is nothing to duplicate, but a manifest would omit the uploaded objects.
            let expired = found.records == 0 && !self.bounds.policy.chained;
            if found.layout != plan.layout && !expired {
                return Err(match found.records < plan.records {
                    true => SegmentError::Lost { first, last },
                    false => SegmentError::Changed { first, last },
                });
            }
            self.inherited.pop_front();
            self.close_as(plan, Planner::EarlierTask);
        }
        self.planned += 1;
        Ok(())
    }

    fn close_as(&mut self, plan: PlannedSegment, planner: Planner) {
        let open = std::mem::replace(&mut self.open, Open::new(self.next));
        self.closed.push_back(Closed {
            plan,
            planner,
            counts: open.counts,
            objects: open.objects.into(),
        });
    }

    /// Without a chain, offsets that are in no object need no segment once everything before them is uploaded.
    fn skip_passed(&mut self) {
        let waits = !self.open.objects.is_empty() || !self.closed.is_empty();
        if !waits && !self.is_rebuilding() && !self.bounds.policy.chained {
            self.open.first = self.next;
            self.open.counts = Counts::default();
        }
    }
}

#[cfg(test)]
mod tests;
