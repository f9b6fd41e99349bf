//! After a failover or a recovery, the bucket can have objects beyond the committed offset. Their records are read again,
//! and rotation by the wall clock would put them into other objects. Each object names the end of its segment, so the
//! sink forms the same segments, and finds their objects delivered.

use std::collections::VecDeque;

use ottla_connect::data::SinkRecord;
use ottla_connect::sink::{Passed, Report, SinkError, Source, TopicPartition};

use super::S3Sink;
use super::earlier::Waiting;
use super::recovery::Series;
use super::transfer::segment_end;
use super::uploads::{Jobs, SMALL_UPLOADS_MAX, ended};
use crate::connector::buffer::Share;

/// A log that a link has copied, or that was recovered, has a leader epoch above this one.
const SKIPPED_EPOCHS: i32 = 1 << 9;
/// A partition is paused while more records wait.
const WAITING_MAX: usize = 10_000;

/// Lasts from the opening of a partition until its first segment that is not in the bucket.
pub(super) struct Search {
    series: Series,
    /// The log's end at the opening. A segment that reaches it has lost records.
    end: i64,
    /// Records below this offset have been looked up.
    next: i64,
    /// The objects of the open segment that are not in the bucket. Uploads overlap, so a later one can be.
    misses: usize,
    /// Whether such an object has begun. A bad record begins none.
    has_new_object: bool,
    /// Gives a segment's last offset and the time in its paths.
    lookup: Jobs<Option<(i64, i64)>>,
    /// What has arrived during the lookup, beginning with its record.
    waiting: VecDeque<(Waiting, Share)>,
}

impl Search {
    pub fn new(series: Series, source: &Source) -> Option<Search> {
        Some(Search {
            series,
            end: (source.end_offset).filter(|_| source.leader_epoch >= Some(SKIPPED_EPOCHS))?,
            next: 0,
            misses: 0,
            has_new_object: false,
            lookup: Jobs::new(),
            waiting: VecDeque::new(),
        })
    }

    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub fn needs_pause(&self, is_crowded: bool) -> bool {
        self.waiting.len() > if is_crowded { 0 } else { WAITING_MAX }
    }

    pub fn waiting(&self) -> impl Iterator<Item = &(Waiting, Share)> {
        self.waiting.iter()
    }
}

impl S3Sink {
    /// Whether the record must wait for a lookup. Starts one if it would begin an object.
    pub(super) fn look_up(
        &mut self,
        name: &TopicPartition,
        record: &SinkRecord,
        now_ms: i64,
    ) -> bool {
        let Some(partition) = self.open.get_mut(name).filter(|p| !p.halted) else {
            return false;
        };
        let Some(search) = &mut partition.search else {
            return false;
        };
        if search.is_waiting() {
            return true;
        }
        let (offset, segments) = (record.original.offset, &mut partition.segments);
        // Offsets without a record can end the open segment.
        if let Err(error) = segments.advance(offset, Passed::NoRecord) {
            self.fail_partition(name, &error);
            return false;
        }
        if offset < search.next || segments.has_fixed_end() {
            return false;
        }
        let is_open = !segments.open_objects().is_empty();
        let has_new_segment = std::mem::replace(&mut search.has_new_object, is_open) && !is_open;
        if offset >= search.end || search.misses >= SMALL_UPLOADS_MAX || has_new_segment {
            partition.search = None;
            return false;
        }
        let origin = segments.origin();
        let names = self.placer.possible_names(partition, record, now_ms);
        let Some(search) = partition.search.as_mut().filter(|_| !names.is_empty()) else {
            return false;
        };
        let (bucket, series, index) = (self.bucket.clone(), search.series, name.partition);
        let lookup = async move {
            for (name, clock_ms) in names {
                let found = bucket.head(&name).await;
                let found = found
                    .map_err(|error| SinkError::Fatal(bucket.concealment.error(&name, error)))?;
                if let Some(last) = found.and_then(|it| segment_end(&it, series, origin, index)) {
                    return Ok(Some((last, clock_ms)));
                }
            }
            Ok(None)
        };
        search.lookup.spawn_on(lookup, &self.around.runtime);
        search.next = offset + 1;
        true
    }

    pub(super) fn hold(&mut self, name: &TopicPartition, waiting: Waiting, bytes: usize) {
        if let Some(search) = self.open.get_mut(name).and_then(|p| p.search.as_mut()) {
            let share = Share::new(self.around.held_bytes.clone(), bytes);
            search.waiting.push_back((waiting, share));
        }
    }

    /// Takes the records whose lookup has ended.
    pub(super) fn collect_lookups(
        &mut self,
        report: &mut Report,
        now_ms: i64,
    ) -> Result<(), SinkError> {
        let (mut released, mut failure) = (Vec::new(), None);
        for (name, partition) in &mut self.open {
            let Some(search) = &mut partition.search else {
                continue;
            };
            match ended(&mut search.lookup) {
                None => continue,
                Some(Ok(Some((last, clock_ms)))) if last < search.end => {
                    partition.segments.repeat(last, clock_ms);
                    (search.misses, search.has_new_object) = (0, false);
                }
                Some(Ok(_)) => search.misses += 1,
                Some(Err(error)) => (partition.halted, failure) = (true, Some(error)),
            }
            released.push((name.clone(), std::mem::take(&mut search.waiting)));
        }
        if let Some(error) = failure {
            self.fail(error);
        }
        for (name, all) in released {
            for (waiting, _share) in all {
                match waiting {
                    Waiting::Record(record) => self.put_one(*record, report, now_ms),
                    Waiting::Passed(position, why) => self.passed(&name, position, why)?,
                }
            }
            self.spool();
        }
        Ok(())
    }
}
