//! The state of an assigned topic-partition. Dropping it cancels its requests.

use std::collections::{HashSet, VecDeque};

use ottla_connect::rotate::Commit;
use ottla_connect::rotate::segments::{Segments, Version};
use ottla_connect_sdk::clients::column_types::PORTABLE;

use super::place::Contents;
use super::recovery::Series;
use super::survivors::Search;
use super::uploads::{Probe, Upload};
use crate::connector::audit::{Chain, Opening};
use crate::connector::evolution::CurrentSchemas;

pub(super) struct Partition {
    pub segments: Segments<Contents>,
    pub schemas: CurrentSchemas,
    /// Of the first closed segments, as far as their uploads have begun.
    pub uploads: VecDeque<Upload>,
    pub probe: Probe,
    /// The names in the probed segment that another program's files have.
    pub foreign: HashSet<String>,
    /// Whether a finished segment of this task had an object that was not in the bucket yet.
    pub has_written: bool,
    /// With auditing, until `chain` is opened.
    pub opening: Option<Opening>,
    pub chain: Option<Chain>,
    /// It is not known yet where the chain continues.
    pub locating: bool,
    /// `None` if the next commit must be made even if it equals the last.
    pub committed: Option<Commit>,
    asked: Option<(Commit, Version)>,
    /// When the wall clock was last compared with the open segment's.
    pub clock_checked_ms: i64,
    /// When it last started an upload, in [`super::S3Sink::turns`].
    pub turn: u64,
    pub paused: bool,
    /// It takes no more records.
    pub halted: bool,
    /// It begins no more segments, because a request has failed.
    pub stuck: bool,
    /// Its offsets now refer to other records, so it commits nothing.
    pub replaced: bool,
    /// An upload that had begun was withdrawn, and its records must be read again.
    pub abandoned: bool,
    series: Series,
    /// Whether `ottla.column.types` defaults to `portable`.
    pub is_portable: bool,
    /// It was opened after a truncation, so objects of any series may have its names.
    pub is_truncated: bool,
    /// Whether an object has needed another name.
    pub has_renamed: bool,
    pub search: Option<Search>,
}

impl Partition {
    pub fn new(
        segments: Segments<Contents>,
        committed: Commit,
        opening: Option<Opening>,
        series: Series,
    ) -> Partition {
        Partition {
            segments,
            schemas: CurrentSchemas::default(),
            uploads: VecDeque::new(),
            probe: Probe::Due,
            foreign: HashSet::new(),
            has_written: false,
            chain: None,
            locating: opening.is_some(),
            opening,
            committed: Some(committed),
            asked: None,
            clock_checked_ms: 0,
            turn: 0,
            paused: false,
            halted: false,
            stuck: false,
            replaced: false,
            abandoned: false,
            series,
            is_portable: false,
            is_truncated: false,
            has_renamed: false,
            search: None,
        }
    }

    pub fn awaits_lookup(&self) -> bool {
        self.search.as_ref().is_some_and(Search::is_waiting)
    }

    fn commit(&self) -> (Commit, Version) {
        let (mut commit, version) = self.segments.commit();
        self.series.add_to(&mut commit);
        if self.is_portable {
            // It fits: a full plan has 15 segments or more, whose clocks each leave 3 of their 10 bytes unused.
            commit.metadata += PORTABLE;
        }
        (commit, version)
    }

    /// A plan with a chain must name the link that its first manifest will have.
    fn may_commit(&self) -> bool {
        !self.replaced && !self.locating
    }

    /// Whether there is a plan to commit, or the end of one.
    pub fn must_commit(&self) -> bool {
        let differs = |c: &Commit| c.metadata != self.commit().0.metadata;
        self.may_commit() && self.committed.as_ref().is_none_or(differs)
    }

    /// What is committed, if that has no plan and none is to come from the records that were read.
    pub fn idle_commit(&self) -> Option<&Commit> {
        let is_planned = self.segments.is_rebuilding() || self.segments.planned() > 0;
        let is_idle = !is_planned && !self.halted && self.may_commit() && !self.must_commit();
        self.committed.as_ref().filter(|_| is_idle)
    }

    pub fn pre_commit(&mut self) -> Option<Commit> {
        let (commit, version) = self.commit();
        let new = self.may_commit() && self.committed.as_ref() != Some(&commit);
        self.asked = new.then(|| (commit.clone(), version));
        new.then_some(commit)
    }

    pub fn note_committed(&mut self) {
        if let Some((commit, version)) = self.asked.take() {
            self.committed = Some(commit);
            self.segments.durable(version);
        }
    }

    /// Whether its plan can still make progress without further records.
    pub fn is_uploading(&self) -> bool {
        let needs_records = self.locating && self.segments.is_rebuilding();
        let waits = self.segments.planned() > 0 && !self.stuck && !needs_records;
        waits || self.uploads.iter().any(Upload::is_running)
    }

    /// Takes the segments out of the plan of which nothing can have reached the bucket.
    pub fn withdraw(&mut self) {
        let unsent =
            |uploads: &VecDeque<Upload>, index| uploads.get(index).is_none_or(Upload::revoke);
        while self.segments.withdraw(|index| unsent(&self.uploads, index)) {
            // A commit that seemed to fail may have stored the plan.
            self.committed = None;
            self.asked = None;
            self.abandoned |= self.uploads.len() > self.segments.planned();
            self.uploads.truncate(self.segments.planned());
        }
    }
}
