//! Copies the records of a plan, one partition after another, from where an earlier run has stopped.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use super::fetch::{self, Loaded};
use super::formats::Row;
use super::options::Finding;
use super::plan::{Object, Plan};
use super::registry::Registry;
use super::report::Total;
use super::scratch::Frames;
use super::segment::{ORDER_NOTE, Segment};
use super::{Job, Result, text};

/// Objects are loaded ahead until there are this many, or two and this many stored bytes.
const AHEAD_OBJECTS: usize = 16;
const AHEAD_BYTES: u64 = 16 << 20;
const TICK: Duration = Duration::from_millis(500);

/// How far a partition is restored. It does not depend on earlier objects, which may expire.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    /// The first offset of the current segment.
    pub segment: i64,
    /// Of that segment; empty before the first record.
    pub fingerprint: String,
    /// The segment's rows that are done, including those outside the range.
    pub rows: u64,
    /// The segment's reach, once all its rows are done. Its objects may then expire too.
    pub completed_to: Option<i64>,
    pub objects_before: u64,
    /// Written to the partition by all runs.
    pub records: u64,
}

/// Where records go.
pub trait Output {
    /// The position that is stored with the next commit.
    fn position(&mut self, partition: i32) -> &mut Position;
    fn is_compacted(&self) -> bool;
    fn write(&mut self, partition: i32, row: Row) -> Result<()>;
    /// Commits if that is due. The positions must match what was written.
    fn tick(&mut self) -> Result<()>;
}

/// The objects of a partition, loaded ahead of their use.
struct Queue<'a> {
    job: &'a Arc<Job>,
    planned: Frames,
    /// Objects before this offset are done.
    start: i64,
    /// Objects that were skipped or taken.
    passed: u64,
    loading: VecDeque<(Object, JoinHandle<Result<Option<Loaded>>>)>,
}

impl Queue<'_> {
    /// The first offset of the next object.
    fn peek(&mut self) -> Result<Option<i64>> {
        while self.has_room()
            && let Some(object) = self.planned.next_item::<Object>()?
        {
            if object.first < self.start {
                self.pass(&object);
            } else {
                let task = self
                    .job
                    .runtime
                    .spawn(fetch::load(self.job.clone(), object.clone()));
                self.loading.push_back((object, task));
            }
        }
        Ok(self.loading.front().map(|(object, _)| object.first))
    }

    fn has_room(&self) -> bool {
        let bytes: u64 = self.loading.iter().map(|(object, _)| object.bytes()).sum();
        self.loading.len()
            < if bytes < AHEAD_BYTES {
                AHEAD_OBJECTS
            } else {
                2
            }
    }

    fn pass(&mut self, object: &Object) {
        self.passed += 1;
        self.job.report.advance(object.bytes());
    }

    /// Keeps committing while it waits, so that a slow store does not time a transaction out.
    fn take(&mut self, output: &mut impl Output) -> Result<Option<Loaded>> {
        let (object, mut task) = self.loading.pop_front().expect("peek has found an object");
        loop {
            output.tick()?;
            let wait = async { tokio::time::timeout(TICK, &mut task).await };
            if let Ok(loaded) = self.job.runtime.block_on(wait) {
                self.pass(&object);
                return loaded.map_err(text)?;
            }
        }
    }
}

pub fn run(job: &Arc<Job>, plan: &Plan, output: &mut impl Output) -> Result<BTreeMap<i32, Total>> {
    let (mut registry, mut totals) = (Registry::new(job)?, BTreeMap::new());
    for (&partition, objects) in &plan.partitions {
        let copier = Copier {
            job,
            partition,
            output: &mut *output,
            total: Total::default(),
        };
        let total = copier.run(objects.frames(1), &mut registry);
        totals.insert(
            partition,
            total.map_err(|why| format!("partition {partition}: {why}"))?,
        );
    }
    Ok(totals)
}

struct Copier<'a, O> {
    job: &'a Arc<Job>,
    partition: i32,
    output: &'a mut O,
    total: Total,
}

impl<O: Output> Copier<'_, O> {
    fn run(mut self, planned: Frames, registry: &mut Registry<'_>) -> Result<Total> {
        let (job, stored) = (self.job, self.output.position(self.partition).clone());
        let mut queue = Queue {
            job,
            planned,
            start: stored.segment,
            passed: 0,
            loading: VecDeque::new(),
        };
        self.total.earlier = stored.records;
        let mut is_resuming = !stored.fingerprint.is_empty();
        if let Some((reach, first)) = stored.completed_to.zip(queue.peek()?) {
            is_resuming &= first <= reach || queue.passed > stored.objects_before;
        }
        while let Some(first) = queue.peek()? {
            let (mut segment, objects_before) = (Segment::new(first), queue.passed);
            let mut is_audited = true;
            while queue.peek()?.is_some_and(|next| next <= segment.reach) {
                let Some(loaded) = queue.take(self.output)? else {
                    continue;
                };
                loaded.found.announce(job)?;
                is_audited &= loaded.object.records.is_some();
                let ids = registry.ids(&loaded.found.schemas)?;
                segment.add(loaded, ids, &job.report)?;
            }
            let mut position = Position {
                segment: first,
                fingerprint: segment.fingerprint(),
                objects_before,
                ..Position::default()
            };
            if is_resuming {
                if position.fingerprint != stored.fingerprint
                    || objects_before > stored.objects_before
                {
                    break;
                }
                (position.rows, is_resuming) = (stored.rows, false);
            }
            let end = queue.peek()?.map_or(segment.reach, |next| next - 1);
            self.check_order(&segment, end)?;
            let present = self.write(&segment, end, position)?;
            self.count_absent((first, end), present, is_audited);
        }
        if is_resuming {
            return Err(format!(
                "the objects up to offset {} have changed since the restore reached them, so it cannot continue. \
                 Restore into a new topic",
                stored.segment
            ));
        }
        Ok(self.total)
    }

    fn check_order(&self, segment: &Segment, end: i64) -> Result<()> {
        if segment.is_order_certain(end) || !self.job.options.range.touches(segment.first, end) {
            return Ok(());
        }
        self.job.report.note(ORDER_NOTE);
        if !self.output.is_compacted() {
            return Ok(());
        }
        let text = "the order of records is uncertain and the topic is compacted, so an older value of a key could replace a newer one";
        self.job.report.finding(Finding::Reordering, text)
    }

    /// Writes the rows after those that `start` counts. Returns the number of all rows with offsets of the range.
    fn write(&mut self, segment: &Segment, end: i64, start: Position) -> Result<u64> {
        let (range, report) = (&self.job.options.range, &self.job.report);
        let (done, mut rows, mut start) = (start.rows, 0, Some(start));
        self.total.duplicates += segment.duplicates;
        let (mut present, all) = (0, segment.rows());
        segment.merge(end, report, |row, (lowest, highest)| {
            rows += 1;
            present += u64::from(range.touches(lowest, highest));
            if rows > done && range.touches(lowest, highest) && range.has_time(row.timestamp) {
                if lowest < range.first() || highest > range.last() {
                    report.note("the objects did not keep offsets: every record that may be in the range is restored");
                }
                self.output.write(self.partition, row)?;
                self.total.written += 1;
                let position = self.output.position(self.partition);
                if let Some(start) = start.take() {
                    *position = start;
                }
                (position.rows, position.records) = (rows, self.total.earlier + self.total.written);
                position.completed_to = (rows == all).then_some(segment.reach);
            }
            self.output.tick()
        })?;
        Ok(present)
    }

    fn count_absent(&mut self, (first, last): (i64, i64), present: u64, is_audited: bool) {
        let range = &self.job.options.range;
        let (first, last) = (first.max(range.first()), last.min(range.last()));
        let absent = (last.abs_diff(first) + 1).saturating_sub(present);
        if first > last || absent == 0 {
            return;
        }
        if self.total.absent == 0 && !is_audited {
            self.job.report.note(&format!(
                "partition {}: the first gap is {absent} of the offsets {first} to {last}. An object is missing, or \
                 these were transaction markers or records that were compacted or left out",
                self.partition
            ));
        }
        self.total.absent += absent;
    }
}
