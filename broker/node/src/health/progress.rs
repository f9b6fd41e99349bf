//! Whether a group advances in a topic while records wait for it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ottla_coordinator::Partition;
use ottla_proto::peer::PartitionReport;
use tokio::time::Instant;
use uuid::Uuid;

use super::positions::{Position, TopicSample};
use super::starts::Readers;

/// Four intervals between checks, less a margin for their jitter.
const PATIENCE_MIN: Duration = Duration::from_secs(19);
const PATIENCE_MAX: Duration = Duration::from_secs(15 * 60);

/// What the leaders have answered in this check.
pub(super) type Reports = HashMap<Partition, Option<PartitionReport>>;

/// The time of a check on both clocks.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    pub instant: Instant,
    pub wall_ms: i64,
}

pub(super) struct Progress {
    pub topic: Arc<str>,
    pub topic_id: Uuid,
    is_abandoned: bool,
    /// `None` if a partition's leader did not answer.
    pub lag: Option<i64>,
    /// The partitions with lag.
    pub backlogs: BTreeMap<i32, Backlog>,
    pub readers: Readers,
    /// How long records waited before each of the last commits, in seconds.
    recent_waits: [u16; 8],
}

pub(super) struct Backlog {
    pub position: Position,
    pub lag: i64,
    /// The position has changed since the check before.
    pub is_new: bool,
    end_offset: i64,
    stable_offset: i64,
    open_producer_id: Option<i64>,
    /// No record before this offset waits.
    searched_to: i64,
    /// The timestamp of the record at that offset, once a search has found one.
    found_ms: Option<i64>,
    /// Since when a record may have been waiting at this position.
    since: Option<Moment>,
}

impl Progress {
    pub fn next(
        before: Option<Progress>,
        sample: TopicSample,
        reports: &Reports,
        now: Moment,
    ) -> Progress {
        let (mut earlier, mut recent_waits) = before
            .map(|before| (before.backlogs, before.recent_waits))
            .unwrap_or_default();
        let (mut lag, mut backlogs, mut longest_wait) = (Some(0i64), BTreeMap::new(), None);
        for (index, mut position) in sample.positions {
            let reader = sample.readers.get(&index);
            position.start_offset = reader.and_then(|r| r.start_offset).filter(|at| *at > 0);
            let mut backlog = earlier.remove(&index);
            if let Some(ended) = backlog.take_if(|backlog| backlog.position != position) {
                longest_wait = longest_wait.max(ended.since.map(|s| now.instant - s.instant));
            }
            let Some(Some(report)) = reports.get(&(sample.topic.id, index)) else {
                // One missed answer must not restart the wait.
                backlogs.extend(backlog.map(|backlog| (index, backlog)));
                lag = None;
                continue;
            };
            // Deleted records no longer wait.
            let next = position.next_offset().max(report.start_offset);
            let records = report.end_offset.saturating_sub(next) - position.finished;
            if records > 0 {
                lag = lag.map(|sum| sum.saturating_add(records));
                let is_new = backlog.is_none();
                let mut backlog = backlog.unwrap_or_else(|| Backlog::new(position, next));
                (backlog.lag, backlog.is_new) = (records, is_new);
                backlog.update(report, now);
                backlogs.insert(index, backlog);
            }
        }
        if let Some(wait) = longest_wait {
            recent_waits.rotate_right(1);
            recent_waits[0] = u16::try_from(wait.as_secs()).unwrap_or(u16::MAX);
        }
        Progress {
            topic: sample.topic.name.clone(),
            topic_id: sample.topic.id,
            is_abandoned: sample.is_abandoned,
            lag,
            backlogs,
            readers: sample.readers,
            recent_waits,
        }
    }

    /// The age of the oldest waiting record that has been found. `None` if it is unknown.
    pub fn lag_seconds(&self, now_ms: i64) -> Option<i64> {
        self.lag?;
        let found = self.backlogs.values().filter_map(|b| b.found_ms);
        match found.filter(|ms| *ms >= 0).min() {
            Some(oldest_ms) => Some(now_ms.saturating_sub(oldest_ms).max(0) / 1000),
            None => self.backlogs.values().all(Backlog::is_empty).then_some(0),
        }
    }

    /// The partitions in which a record has waited too long, and since when.
    pub fn stalls(&self, now: Moment) -> impl Iterator<Item = (i32, &Backlog, i64)> {
        // A group that commits once a minute is not stalled in between. A single long wait is no habit.
        let mut waits = self.recent_waits;
        waits.sort_unstable();
        let usual = Duration::from_secs(waits[waits.len() - 2].into());
        let patience = (2 * usual).clamp(PATIENCE_MIN, PATIENCE_MAX);
        self.backlogs.iter().filter_map(move |(index, backlog)| {
            let since = backlog.since.filter(|_| backlog.found_ms.is_some())?;
            let is_stalled = !self.is_abandoned && now.instant - since.instant >= patience;
            is_stalled.then_some((*index, backlog, since.wall_ms))
        })
    }
}

impl Backlog {
    fn new(position: Position, next_offset: i64) -> Backlog {
        Backlog {
            position,
            lag: 0,
            is_new: true,
            end_offset: next_offset,
            stable_offset: next_offset,
            open_producer_id: None,
            searched_to: next_offset,
            found_ms: None,
            since: None,
        }
    }

    fn update(&mut self, report: &PartitionReport, now: Moment) {
        if report.stable_offset != self.stable_offset && self.searched_to >= self.stable_offset {
            // The record may have been aborted, or could not be read until now.
            self.since = self.since.filter(|_| self.blocker().is_none());
            self.found_ms = None;
        }
        if report.start_offset > self.searched_to {
            (self.searched_to, self.found_ms) = (report.start_offset, None);
        }
        self.end_offset = report.end_offset;
        self.stable_offset = report.stable_offset;
        self.open_producer_id = report.open_producer_id;
        self.since = (!self.is_empty()).then(|| self.since.unwrap_or(now));
    }

    /// Whether the lag consists only of offsets that no consumer receives.
    fn is_empty(&self) -> bool {
        self.found_ms.is_none() && self.searched_to >= self.end_offset
    }

    /// Where the search for the first waiting record continues, unless it is complete.
    pub fn search_from(&self) -> Option<i64> {
        (self.found_ms.is_none() && !self.is_empty()).then_some(self.searched_to)
    }

    pub fn searched(&mut self, report: &PartitionReport) {
        (self.searched_to, self.found_ms) = (report.searched_to, report.found_timestamp_ms);
        self.since = self.since.filter(|_| !self.is_empty());
    }

    /// The producer whose open transaction hides the first waiting record from a read_committed consumer. A group
    /// that has committed beyond the last stable offset is not such a consumer.
    pub fn blocker(&self) -> Option<i64> {
        let offset = self.position.next_offset();
        let is_blocked = offset <= self.stable_offset && self.searched_to >= self.stable_offset;
        self.open_producer_id.filter(|_| is_blocked)
    }
}
