//! A running task: its rounds and commits.

mod copies;
mod delayed;
mod feed;
mod inflow;
mod outbox;
mod outputs;
mod partition;
mod process;
mod quality;
mod receive;
mod refresh;
mod rejects;
mod repeats;
mod slices;
mod splice;
mod upstream;
mod waits;
mod warnings;
mod watch;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ottla_connect::error::ConnectError;
use ottla_connect_sdk::base::job::{Counts, ROUND};
use ottla_sql::engine::{Format, Lookups, State};

use self::copies::Copies;
use self::feed::Feed;
use self::outbox::Outbox;
use self::partition::{Partition, Partitions};
use self::process::{Halt, Processor};
use self::quality::Quality;
use self::refresh::Refresh;
use self::repeats::Repeats;
use self::watch::Peers;
use crate::sql::decode::RecordDecoder;
use crate::sql::fault::Fault;
use crate::sql::task::cluster::Sink;
use crate::sql::task::formats::marks::Marks;
use crate::sql::task::formats::repartition::Advance;
use crate::sql::task::recovery::stored::Stored;
use crate::sql::task::recovery::{logs, reconcile};
use crate::sql::task::setup::Setup;
use crate::sql::task::time::chain::Reports;

/// The states are settled after this many events, or fewer with a low state limit, and before each commit.
const SETTLE_EVENTS: usize = 16_384;
/// The same with a remote model, which can take long for each.
const SCORED_EVENTS: usize = 1024;
/// A task with a greater lag has a backlog, in which throughput matters more than latency.
const BACKLOG_RECORDS: u64 = 20_000;
/// After an assignment, rows wait for this long for another task's first record, since it may have a backlog.
const FIRST_RECORD_MS: i64 = 30_000;
/// A round takes no further repartitioned records after this long, so that a slow model does not delay the commit.
const RECEIVE_MS: i64 = 1_000;
/// The grace that remains while the state is above half of its limit.
const SHORT_GRACE_MS: i64 = 30_000;

/// What a task borrows for a round.
pub struct Work<'a> {
    pub setup: &'a Setup,
    pub decoder: &'a mut RecordDecoder,
    pub lookups: &'a Lookups,
    pub counts: &'a mut Counts,
}

/// The parts of a task that a [`Processor`] borrows.
struct Shared {
    sink: Box<dyn Sink>,
    outbox: Option<Outbox>,
    closed: Vec<i64>,
    completed: i64,
    waiting: Option<ConnectError>,
    unsettled: usize,
    quality: Quality,
    repeats: Repeats,
}

impl Shared {
    fn processor<'a>(&'a mut self, work: &'a mut Work<'_>) -> Processor<'a> {
        Processor {
            setup: work.setup,
            decoder: work.decoder,
            lookups: work.lookups,
            counts: work.counts,
            sink: &mut *self.sink,
            outbox: &mut self.outbox,
            closed: &self.closed,
            completed: self.completed,
            waiting: &mut self.waiting,
            unsettled: &mut self.unsettled,
            quality: &mut self.quality,
            repeats: &self.repeats,
            outputs: Vec::new(),
            now: work.setup.cluster.now(),
        }
    }
}

/// Each round is [`Task::poll`] and [`Task::process`]. After an error, the task is dropped with its uncommitted work.
pub struct Task {
    shared: Shared,
    feed: Feed,
    partitions: Partitions,
    /// The input waits until the restored rows fit the statement.
    refresh: Option<Refresh>,
    peers: Peers,
    copies: Copies,
    upstream_rules: Rc<Reports>,
    /// Whether the lag includes many more events than the repartition topic has records.
    has_batched_lag: bool,
    is_shedding: bool,
    commit_ms: i64,
    /// When the last commit ended, and how long it took.
    committed: (i64, i64),
    started_at: i64,
    checked_at: i64,
    outputs_checked_at: i64,
    waits_checked_at: i64,
    /// When this task or another last moved.
    progressed_at: i64,
    /// Since when no record could be processed because of [`Feed::held_by`].
    held_since: Option<i64>,
}

/// What a task sends with its events.
fn progress_of(setup: &Setup, partitions: &Partitions) -> Advance {
    let backlogs = partitions
        .values()
        .filter(|partition| sorts_backlog(setup) && partition.queue.has_backlog());
    Advance {
        watermark: partitions
            .values()
            .map(|partition| partition.sent_watermark(setup))
            .fold(i64::MAX, i64::min),
        frontier: backlogs.map(Partition::time).fold(i64::MAX, i64::min),
        is_loading: partitions
            .values()
            .any(|partition| partition.progress.is_replaying()),
    }
}

fn settle_events(setup: &Setup) -> usize {
    let most = match setup.config.rule.program().has_remote_model() {
        true => SCORED_EVENTS,
        false => SETTLE_EVENTS,
    };
    most.min(setup.config.state_max_bytes >> 14)
}

/// Whether rows that are answered on arrival wait for earlier records in the backlog of other partitions.
fn sorts_backlog(setup: &Setup) -> bool {
    let rule = &setup.config.rule;
    setup.repartitions() && !rule.waits_for_watermark() && rule.format() > Format::V1
}

impl Task {
    /// `stored` has each assigned partition. `marks` are stable, and [`is_ready`] holds for them.
    pub fn start(
        work: &mut Work<'_>,
        mut sink: Box<dyn Sink>,
        stored: BTreeMap<i32, Stored>,
        marks: &Marks,
    ) -> Result<Task, Fault> {
        let setup = work.setup;
        let recovered = reconcile::reconcile(setup, stored, marks)?.into_iter();
        let mut partitions = Partitions::from_iter(
            recovered.map(|(index, it)| (index, Partition::new(setup, index, it))),
        );
        let repeats = Repeats::load(setup, marks, &partitions)?;
        let epoch = partitions
            .values()
            .next()
            .map(|partition| partition.progress.rebuild.epoch());
        let mut outbox = Outbox::new(setup, epoch.unwrap_or_default());
        for partition in partitions.values_mut() {
            if let Some(outbox) = outbox.as_mut().filter(|_| partition.must_move) {
                outbox.move_state(&mut *sink, partition)?;
                partition
                    .state
                    .reset(&setup.upstreams(partition.index), false);
            }
            if sorts_backlog(setup) && partition.has_state {
                partition.frontiers = vec![None; setup.topics.input.partitions as usize];
            }
            work.counts.lag += (partition.queue.end - partition.progress.position.next()) as u64;
        }
        let now = setup.cluster.now();
        let interval_ms = setup.config.commit_interval.as_millis() as i64;
        let quality = Quality::new(setup, marks, &partitions);
        let mut task = Task {
            feed: Feed::new(setup, &partitions)?,
            refresh: Refresh::new(setup, &partitions)?,
            peers: Peers::of(setup, marks, |index| partitions.contains_key(&index)),
            partitions,
            upstream_rules: Rc::default(),
            has_batched_lag: false,
            is_shedding: false,
            copies: Copies::default(),
            // A repartitioned event waits for two intervals, and also for a second commit and fetch.
            commit_ms: match outbox {
                Some(_) => interval_ms * 2 / 5,
                None => interval_ms,
            },
            committed: (now, 0),
            started_at: now,
            checked_at: 0,
            outputs_checked_at: 0,
            waits_checked_at: now,
            progressed_at: now,
            held_since: None,
            shared: Shared {
                sink,
                closed: if outbox.is_some() {
                    marks.closed()
                } else {
                    Vec::new()
                },
                outbox,
                completed: i64::MIN,
                waiting: None,
                unsettled: 0,
                quality,
                repeats,
            },
        };
        task.share_cache(setup);
        task.check_outputs(setup);
        task.commit(work)?;
        Ok(task)
    }

    /// Keeps the state in memory, in case the next assignment has the same partitions. Nothing may be uncommitted.
    pub fn suspend(self) -> BTreeMap<i32, Stored> {
        let stored = (self.partitions.into_iter())
            .map(|(index, it)| (index, Stored::suspended(it.state, &it.progress)));
        stored.collect()
    }

    pub fn indexes(&self) -> Vec<i32> {
        self.partitions.keys().copied().collect()
    }

    pub fn needs_commit(&self, setup: &Setup) -> bool {
        self.partitions.values().any(|partition| partition.is_dirty)
            || (self.shared.outbox.as_ref())
                .is_some_and(|outbox| outbox.has_news(progress_of(setup, &self.partitions)))
    }

    pub fn state_bytes(&self) -> usize {
        self.partitions
            .values()
            .map(|partition| partition.state.bytes())
            .sum()
    }

    /// The part of the states that a commit frees. It does not count towards the limit.
    fn uncommitted_bytes(&self) -> usize {
        let states = self.partitions.values().map(|partition| &partition.state);
        states.map(State::unsaved_bytes).sum()
    }

    /// Set while an input record waits for its schema.
    pub fn waiting(&self) -> Option<&ConnectError> {
        self.shared.waiting.as_ref()
    }

    /// For each partition of the repartition topic, the offset below which it is processed.
    pub fn received(&self) -> impl Iterator<Item = (i32, i64)> {
        self.partitions
            .values()
            .filter_map(|partition| Some((partition.index, partition.progress.repartition.next()?)))
    }

    fn has_backlog(&self, counts: &Counts) -> bool {
        counts.lag > BACKLOG_RECORDS
            && self
                .partitions
                .values()
                .any(|partition| partition.queue.has_backlog())
    }

    /// The milliseconds until the next commit is due. Slow commits must leave time for processing.
    fn until_commit(&self, setup: &Setup, counts: &Counts) -> i64 {
        let (ended, took) = self.committed;
        let mut pause = (self.commit_ms - took).max(self.commit_ms / 2);
        if self.has_backlog(counts) && self.feed.held_by.is_none() {
            pause = pause.max((5 * took).min(1_000));
        }
        match setup.cluster.now() - ended {
            // The clock was set back.
            ..0 => 0,
            passed => pause - passed,
        }
    }

    /// Buffers the records that have arrived, after waiting for the first. Returns whether there were any: the lookup
    /// tables must then catch up before the records are processed.
    pub fn poll(&mut self, setup: &Setup, counts: &Counts) -> Result<bool, Fault> {
        if self.refresh.is_some() || !self.feed.repartitioned.is_empty() || self.is_advancing() {
            self.restart_waits(setup);
            return Ok(false);
        }
        // The converter's wait paces the loop. The repartition topic needs no converter, so it is still read.
        if self.waiting().is_some() {
            self.restart_waits(setup);
            return Ok(setup.repartitions()
                && self
                    .feed
                    .poll(setup, &mut self.partitions, Duration::ZERO)?);
        }
        let mut wait = if self.feed.held_by.is_some() {
            ROUND / 5
        } else {
            ROUND
        };
        if self.feed.has_more {
            wait = Duration::ZERO;
        } else if self.needs_commit(setup) {
            // The client busy-waits for less than a millisecond.
            wait = wait.min(Duration::from_millis(
                self.until_commit(setup, counts).max(1) as u64,
            ));
        }
        self.feed.poll(setup, &mut self.partitions, wait)
    }

    fn restart_waits(&mut self, setup: &Setup) {
        let now = setup.cluster.now();
        self.partitions
            .values_mut()
            .for_each(|partition| partition.queue.restart_wait(now));
        self.held_since = None;
    }

    /// Processes buffered records unless `paused`, and commits if that is due.
    pub fn process(&mut self, work: &mut Work<'_>, paused: bool) -> Result<(), Fault> {
        self.share_cache(work.setup);
        let outcome = self.step(work, paused);
        self.check_stores(work.setup).and(outcome)
    }

    fn step(&mut self, work: &mut Work<'_>, paused: bool) -> Result<(), Fault> {
        let setup = work.setup;
        self.check_outputs(setup);
        let is_busy = paused || self.waiting().is_some() || work.counts.lag > BACKLOG_RECORDS;
        self.expire_repeats(setup, is_busy);
        let pauses_advance = paused && self.is_advancing();
        let (mut outcome, paused) = (Ok(()), paused || self.is_advancing());
        if paused {
            self.restart_waits(setup);
        } else {
            outcome = self.drain(work);
        }
        let outcome = outcome.and_then(|()| self.watch(work, paused || self.waiting().is_some()));
        let stop = match outcome {
            Ok(()) if pauses_advance && !self.needs_commit(setup) => return Ok(()),
            Ok(()) => None,
            Err(Halt::AfterCommit(fault)) => Some(fault),
            Err(Halt::Now(fault)) => return Err(fault),
        };
        if stop.is_some()
            || self.is_advancing()
            || self.until_commit(setup, work.counts) <= 0
            || self.uncommitted_bytes() > setup.config.state_max_bytes / 8
            || self.partitions.values().any(|it| it.state.wants_commit())
        {
            self.try_commit(work)?;
        } else if self.shared.unsettled >= settle_events(setup)
            || self.state_bytes() > setup.config.state_max_bytes
        {
            self.settle(work)?;
        }
        stop.map_or(Ok(()), Err)
    }

    fn drain(&mut self, work: &mut Work<'_>) -> Result<(), Halt> {
        let processor = &mut self.shared.processor(work);
        if let Some(refresh) = &mut self.refresh {
            if refresh.step(processor, &mut self.partitions)? {
                self.refresh = None;
            }
            return Ok(());
        }
        let cluster = &processor.setup.cluster;
        while cluster.now() - processor.now < RECEIVE_MS
            && let Some(record) = self.feed.repartitioned.pop_front()
        {
            if let Some(partition) = self.partitions.get_mut(&record.partition) {
                if !processor.repartitioned(partition, &record)? {
                    self.feed.repartitioned.push_front(record);
                    return Ok(());
                }
                // A record has thousands of events, each of which can open a window.
                if processor.setup.config.rule.has_windows() {
                    processor.settle(partition)?;
                }
                if partition.state.is_advancing() {
                    return Ok(());
                }
            }
        }
        let position = |partitions: &Partitions| {
            partitions
                .values()
                .fold(0_i64, |sum, p| sum.wrapping_add(p.progress.position.next()))
        };
        let before = position(&self.partitions);
        self.feed
            .drain(processor, &mut self.partitions, self.peers.slowest)?;
        if position(&self.partitions) != before {
            (self.progressed_at, self.held_since) = (processor.now, None);
        }
        self.held_since = self
            .feed
            .held_by
            .and(self.held_since.or(Some(processor.now)));
        Ok(())
    }

    /// Writes the rows that are due, expires state, and checks its size.
    fn settle(&mut self, work: &mut Work<'_>) -> Result<(), Fault> {
        let setup = work.setup;
        // A full cache must not shorten the grace.
        let bytes = match self.fits_cache(setup) {
            true => 0,
            false => self.state_bytes() + work.lookups.bytes(),
        };
        let limit = setup.config.state_max_bytes;
        self.is_shedding = bytes > limit / 4 * 3;
        let processor = &mut self.shared.processor(work);
        // Events that were in the repartition topic during an edit.
        if self.refresh.is_none()
            && let Some(mut refresh) = Refresh::new(setup, &self.partitions)?
        {
            while !refresh.step(processor, &mut self.partitions)? {
                if let Some(cause) = processor
                    .waiting
                    .take()
                    .filter(|waiting| waiting.cause.is_some())
                {
                    return Err(Fault::Retry(cause.to_string()));
                }
            }
        }
        let (mut completed, mut floor) = (self.peers.completed, self.peers.floor);
        for partition in self.partitions.values_mut() {
            let is_expected = processor.now - self.started_at < FIRST_RECORD_MS
                || partition.progress.repartition.loading().is_some();
            let unknown = if is_expected { i64::MIN } else { i64::MAX };
            let frontiers = partition
                .frontiers
                .iter()
                .map(|frontier| frontier.unwrap_or(unknown));
            partition
                .state
                .set_frontier(frontiers.fold(i64::MAX, i64::min));
            if bytes > limit / 2 {
                partition
                    .state
                    .shed(if self.is_shedding { 0 } else { SHORT_GRACE_MS });
            }
            processor.settle(partition)?;
            completed = completed.min(partition.completed());
            floor = floor.min(partition.floor());
        }
        for partition in self.partitions.values_mut() {
            partition.emitted.floor = if setup.repartitions() {
                floor
            } else {
                partition.floor()
            };
            let job_floor = &mut partition.progress.handover.job_floor;
            *job_floor = job_floor.map(|known| known.max(floor));
        }
        (self.shared.completed, self.shared.unsettled) = (completed, 0);
        let (sql, partitions) = (
            work.counts.sql.get_or_insert_default(),
            self.partitions.values(),
        );
        sql.waiting_rows = partitions
            .clone()
            .map(|partition| partition.state.waiting() as u64)
            .sum();
        sql.restoring = (self.refresh.is_some()
            || partitions
                .clone()
                .any(|partition| partition.progress.is_replaying()))
        .into();
        check_limit(
            setup,
            self.state_bytes() - self.uncommitted_bytes() + work.lookups.bytes(),
            work.counts,
        )
    }

    /// Commits, unless nothing has changed.
    pub fn commit(&mut self, work: &mut Work<'_>) -> Result<(), Fault> {
        let outcome = self.try_commit(work);
        self.check_stores(work.setup).and(outcome)
    }

    fn try_commit(&mut self, work: &mut Work<'_>) -> Result<(), Fault> {
        self.settle(work)?;
        let (setup, began) = (work.setup, work.setup.cluster.now());
        if !self.needs_commit(setup) {
            return Ok(());
        }
        let each = self
            .partitions
            .iter_mut()
            .map(|(index, it)| (*index, &mut it.progress));
        logs::advance(setup, &*self.feed.source, each.collect())?;
        self.list_changelog_ends(setup);
        let sink = &mut *self.shared.sink;
        if let Some(outbox) = &mut self.shared.outbox {
            outbox.send(
                sink,
                &self.partitions,
                progress_of(setup, &self.partitions),
                true,
            )?;
        }
        let (mut offsets, mut saved) = (Vec::new(), Vec::new());
        // Only a commit with an offset is fenced by the group's generation.
        let mut needs_offset = !self.partitions.values().any(|partition| partition.is_dirty);
        for partition in self.partitions.values_mut() {
            if std::mem::take(&mut needs_offset) || partition.is_dirty || partition.has_advanced() {
                let shares = self.shared.quality.shares(setup, partition.index);
                partition.save(setup, sink, &shares, &mut offsets)?;
                saved.push(partition.index);
            }
        }
        sink.commit(&offsets)?;
        let ended = setup.cluster.now();
        self.committed = (ended, (ended - began).max(0));
        work.counts.commits += 1;
        let newest = self
            .partitions
            .values()
            .filter_map(|partition| partition.progress.position.newest());
        work.counts.delivered_seconds = work.counts.delivered_seconds.max(seconds(newest.max()));
        self.advance_copies(setup, &saved)
    }
}

pub(in crate::sql) fn check_limit(
    setup: &Setup,
    bytes: usize,
    counts: &mut Counts,
) -> Result<(), Fault> {
    counts.sql.get_or_insert_default().state_bytes = bytes as u64;
    let (limit, rule) = (setup.config.state_max_bytes, &setup.config.rule);
    // Keys are larger in memory than in 5ebf9211. A state that fitted there must run until it can move to disk.
    let allowance = match rule.is_stateful() && rule.format() < Format::V3 {
        true => limit / 4,
        false => 0,
    };
    if bytes.saturating_sub(allowance) <= limit {
        return Ok(());
    }
    let ttl = if rule.history_ms() == i64::MAX && rule.settings().ttl_ms == i64::MAX {
        ", or set sql.state.ttl.ms"
    } else {
        ""
    };
    let tasks = match rule.program().is_flow() && rule.routing().is_empty() {
        true => " (the stages have no common key, so one task has all the state)".to_owned(),
        false => format!(" or tasks.max (up to {})", setup.shards()),
    };
    Err(Fault::permanent(format!(
        "the state and lookup tables need {bytes} bytes of memory, which exceeds sql.state.max.bytes ({limit}). Nothing is lost. \
         Raise the limit{tasks}{ttl}, and the connector continues from its last commit"
    )))
}

fn seconds(millis: Option<i64>) -> u64 {
    millis.map_or(0, |millis| u64::try_from(millis / 1000).unwrap_or(0))
}
