//! One partition's part of the reconciliation: what it would do on its own, and then within the job.

use ottla_sql::engine::edit::Need;
use ottla_sql::engine::{Format, State};

use super::decide::{self, Action, Basis, Epochs, Evidence, Fit};
use super::editing;
use super::logs::Finding;
use super::replay::Log;
use super::stored::Stored;
use super::succession::Succession;
use crate::sql::fault::Fault;
use crate::sql::task::cluster::merged::SEPARATOR;
use crate::sql::task::formats::checkpoint::{Checkpoint, Epoch};
use crate::sql::task::formats::epochs::{Loss, Overlap, Recovery};
use crate::sql::task::formats::marks::{Mark, Marks};
use crate::sql::task::progress::emitted::Emitted;
use crate::sql::task::progress::{Position, Progress, earlier, unless_max};
use crate::sql::task::setup::Setup;
use crate::sql::task::time::clock::Clock;

/// What the partitions of a job that repartitions have in common.
pub(super) struct Job {
    /// Whether the epoch follows a loss.
    pub is_recovering: bool,
    /// Whether the epoch disregards what earlier ones have stored and written.
    pub is_reset: bool,
    pub is_reshaped: bool,
    pub has_new_shards: bool,
    pub epoch: Option<Epoch>,
    /// The number to begin with if no partition of the task has been in an epoch.
    pub first_epoch: u64,
    pub highest_floor: i64,
    /// The least values of all checkpoints.
    pub floor: i64,
    pub unanswered: Option<i64>,
    pub sessions_since: Option<i64>,
}

/// A partition that can be processed.
pub struct Recovered {
    pub progress: Progress,
    pub state: State,
    pub emitted: Emitted,
    /// The input's end offset.
    pub end: i64,
    /// Whether the state must be sent to the repartition topic.
    pub must_move: bool,
}

pub(super) struct Draft<'a> {
    pub log: Log<'a>,
    pub progress: Progress,
    pub action: Action,
    /// `None` if it has been in no epoch.
    pub epoch: Option<Epoch>,
    pub loss: Option<Loss>,
    state: State,
    basis: Basis,
    has_offset: bool,
    /// A changelog partition can have the checkpoint of a former input.
    has_checkpoint: bool,
    /// See [`Fit::was_direct`].
    was_direct: bool,
    /// Whether keys were repartitioned to other states than now.
    is_rerouted: bool,
}

/// What is stored about a partition, and what has happened to its logs since.
struct Facts<'a> {
    log: Log<'a>,
    marks: &'a Marks,
    mark: Option<&'a Mark>,
    /// For any input.
    last: Option<&'a Checkpoint>,
    /// The same, if it is for this input.
    checkpoint: Option<&'a Checkpoint>,
    findings: [Finding; 3],
}

impl Facts<'_> {
    fn committed(&self) -> Option<i64> {
        self.marks.offset(self.log.index)
    }

    /// Where new input begins.
    fn offset(&self) -> i64 {
        let [read, ..] = self.findings;
        let committed = self.committed().unwrap_or(self.log.low);
        read.lost_from.map_or(committed, |end| end.min(committed))
    }

    fn has_former_input(&self) -> bool {
        self.last.is_some() && self.checkpoint.is_none()
    }

    /// The epoch that the mark names, if it is one of the current changelog.
    fn marked_epoch(&self) -> Option<Epoch> {
        let (setup, report) = (self.log.setup, self.mark?.report?);
        let is_current = report.shape == setup.shape()
            && setup.topics.changelog.is_some()
            && report.epoch.lineage == setup.lineage();
        is_current.then_some(report.epoch)
    }

    /// Fails if the partition cannot start.
    fn check(&self) -> Result<(), Fault> {
        let (setup, topics) = (self.log.setup, &self.log.setup.topics);
        if setup.config.rule.format() == Format::V1 && self.last.is_some_and(|it| it.is_format_2) {
            // The broker that was asked may not have seen the new level yet.
            return Err(Fault::Retry(
                "the state has format 2 and cannot be converted back. Remove sql.state.format, or raise ottla.version to 2".to_owned(),
            ));
        }
        if (self.checkpoint).is_some_and(|stored| stored.topic_id != topics.input.id) {
            let changelog = topics.changelog.as_ref().map(|topic| topic.name.as_str());
            return Err(recreated(&topics.input.name, changelog));
        }
        // An added partition is read from its start.
        if self.committed().is_none()
            && setup.requires_offset
            && (self.checkpoint.is_some() || self.marks.iter().next().is_none())
        {
            return Err(Fault::permanent(format!(
                "{} has no committed offset, and auto.offset.reset is none",
                self.log.name()
            )));
        }
        self.log.check_range(self.offset())
    }

    fn evidence(&self, can_rebuild: bool) -> Evidence {
        let [read, received, written] = self.findings;
        let stamp = self.mark.map(|mark| mark.stamp);
        let matching = self.checkpoint.filter(|stored| Some(stored.stamp) == stamp);
        Evidence {
            offset: self.offset(),
            is_input_truncated: read.lost_from.is_some(),
            matching_offset: matching.map(|stored| Position::load(stored).committed()),
            repartition_end: received.lost_from,
            expects_checkpoint: self.marked_epoch().is_some() && !self.has_former_input(),
            is_suspect: self.log.setup.repartitions()
                && (received.is_recovered_or_moved || written.is_recovered_or_moved),
            can_rebuild,
        }
    }

    fn basis(&self, is_lost: bool) -> Basis {
        let stored = (self.checkpoint).map(|it| (it.stamp, Position::load(it).committed()));
        let offset = self.committed().map(|_| self.offset());
        decide::choose_basis(stored, self.mark.map(|mark| mark.stamp), offset, is_lost)
    }

    fn progress(&self, basis: Basis, is_lost: bool) -> Progress {
        let ([read, received, _], offset) = (self.findings, self.offset());
        let mut progress = match (basis, self.checkpoint) {
            (Basis::Checkpoint | Basis::SetForward, Some(stored)) => Progress::load(stored),
            _ => Progress::new(&self.log.setup.topics.input, offset),
        };
        match (basis, self.mark) {
            (Basis::SetForward, _) => progress.position.set_forward(offset, self.log.low),
            (Basis::Mark, Some(mark)) => {
                let stored = self.checkpoint.filter(|_| is_lost);
                let first = stored.map_or(0, |stored| stored.first.min(offset));
                progress.position.set_first(first);
                continue_from_mark(&mut progress, mark);
            }
            _ => {}
        }
        let report = self.mark.and_then(|mark| mark.report);
        // Unscoped ids would repeat at reused offsets.
        progress.layout.scoped = (self.checkpoint)
            .map_or(!self.marks.has_unscoped_ids, |stored| stored.scoped)
            || read.is_recovered_or_moved
            || report.is_some_and(|report| report.scoped);
        let (setup, rule) = (self.log.setup, &self.log.setup.config.rule);
        let last = self
            .last
            .filter(|last| last.epoch.lineage == setup.lineage());
        let ledger = last
            .and_then(|last| last.ledger.clone())
            .unwrap_or_default();
        progress.ledger = (rule.is_stateful() && rule.format() >= Format::V3).then_some(ledger);
        if let Some(last) = last.filter(|_| self.has_former_input()) {
            progress.rebuild.rejoined.clone_from(&last.rejoined);
        }
        progress.anchors = self.findings.map(|found| found.anchor);
        progress.recovery = report.and_then(|report| report.recovery);
        // A promotion raises the epochs of the outputs too, and loses none of their records.
        let is_promoted = self.findings.iter().any(|found| found.is_promoted);
        let outputs = report.filter(|_| !is_promoted).map(|report| report.outputs);
        progress.outputs = outputs.unwrap_or_default();
        let answers_again =
            received.lost_from.is_some() || (is_lost && received.is_recovered_or_moved);
        let overlaps = [
            report.and_then(|report| report.overlap),
            self.overlap(is_lost, answers_again),
        ];
        progress.overlap = overlaps.into_iter().flatten().reduce(Overlap::and);
        if answers_again {
            // Events that were on their way may be gone, so all after the watermark are answered again.
            progress.rebuild.answer_again_from(progress.written.floor());
        }
        progress
    }

    /// Set if the output can have rows that the partition is about to compute. After a failover, its mark is older than
    /// the output, which a rule without state can tell only from the leader epochs.
    fn overlap(&self, is_lost: bool, answers_again: bool) -> Option<Overlap> {
        let (setup, mark) = (self.log.setup, self.mark?);
        let report = mark.report?;
        let is_finished =
            !setup.repartitions() && self.offset() == self.log.high && report.due.is_none();
        if is_finished
            || !(is_lost
                || self
                    .findings
                    .iter()
                    .any(|found| found.is_recovered_or_moved))
        {
            return None;
        }
        let mut since = report.at?;
        if answers_again {
            // No record has a Kafka timestamp that is further before its event time.
            let leads = self
                .marks
                .iter()
                .filter_map(|(_, mark)| mark.report)
                .map(|it| it.lead);
            since = since.min(mark.floor.saturating_sub(leads.fold(i64::MIN, i64::max)));
        }
        Some(Overlap(since.max(0), setup.cluster.now()))
    }

    /// Points the progress at the current repartition topic.
    fn attach(&self, progress: &mut Progress, is_lost: bool) {
        let (setup, [_, received, _]) = (self.log.setup, self.findings);
        if self.mark.is_some_and(|mark| !mark.repartitions) || self.has_former_input() {
            let epoch = self.last.map_or(1, |last| last.epoch.number + 1);
            progress.repartition.ignore_before(epoch);
        }
        let id = setup.repartition_id().unwrap_or_default();
        let has_state = self.log.index < setup.shards();
        let same_topic = (self.last).filter(|last| last.repartition_id == id && has_state);
        let next = match is_lost {
            true => received.lost_from,
            false => same_topic.and_then(|last| last.repartition_next),
        };
        progress.repartition.attach(id, next);
    }
}

fn continue_from_mark(progress: &mut Progress, mark: &Mark) {
    progress.written.raise_floor(mark.floor);
    let Some(report) = mark.report else { return };
    progress.written.complete(report.completed.min(mark.floor));
    progress.rebuild.take_over(unless_max(report.unanswered));
    (progress.sessions).take_over(unless_max(report.sessions_since));
    progress.time.observe_lead(report.lead);
    progress.handover.closed = report.closed;
    progress.handover.direct_partitions = report.direct_partitions;
    progress.skipped = report.skipped;
}

/// Completes a checkpoint of release 6d19166e.
fn migrate(setup: &Setup, checkpoint: &mut Checkpoint, state: &State, mark: Option<&Mark>) {
    let repartitions = state.upstreams().len() > 1 || !checkpoint.repartition_id.is_empty();
    checkpoint.shards = match mark {
        Some(mark) => mark.partitions,
        None if repartitions => state.upstreams().len() as i32,
        None => setup.topics.input.partitions,
    };
    let layout = setup.layout_v1(
        checkpoint.shards,
        repartitions.then_some(&checkpoint.repartition_id),
    );
    checkpoint.content = (checkpoint.epoch.layout == layout).then(|| setup.content());
    checkpoint.key = setup.key();
    if checkpoint.watermark != i64::MIN {
        let time = checkpoint
            .watermark
            .saturating_add(setup.config.rule.settings().lateness_ms);
        checkpoint.clock = Clock::at(time, checkpoint.lag);
    }
}

impl<'a> Draft<'a> {
    /// See [`Evidence::can_rebuild`].
    pub fn new(
        log: Log<'a>,
        mut stored: Stored,
        marks: &Marks,
        findings: [Finding; 3],
        can_rebuild: bool,
    ) -> Result<Draft<'a>, Fault> {
        let (setup, mark) = (log.setup, marks.mark(log.index));
        if let Some(old) = stored.checkpoint.as_mut().filter(|it| it.content.is_none()) {
            migrate(setup, old, &stored.state, mark);
        }
        let last = stored.checkpoint.as_ref();
        let facts = Facts {
            log,
            marks,
            mark,
            last,
            checkpoint: last.filter(|last| last.topic == setup.topics.input.name),
            findings,
        };
        facts.check()?;
        let loss = decide::classify_loss(facts.evidence(can_rebuild));
        let is_lost = !matches!(loss, None | Some(Loss::Possible(_)));
        let basis = facts.basis(is_lost);
        let mut progress = facts.progress(basis, is_lost);

        let is_kept = matches!(basis, Basis::Checkpoint | Basis::SetForward);
        let (layout, topic_id) = (&progress.layout, progress.repartition.topic_id());
        let had_repartitioned = mark.map_or(!topic_id.is_empty(), |mark| mark.repartitions);
        let has_other_shards = layout.shards != setup.shards();
        if is_kept && setup.trusts_key_field() && (had_repartitioned || has_other_shards) {
            let cause = "the state was built for other partitions";
            return Err(Fault::Repartition(cause.to_owned()));
        }
        let was_direct =
            setup.repartitions() && mark.map_or(is_kept && !had_repartitioned, Mark::is_direct);
        let is_rerouted =
            is_kept && had_repartitioned && (has_other_shards || layout.key != setup.key());
        let fit = Fit {
            is_current: stored.is_complete
                && loss != Some(Loss::Possible(true))
                && layout.content == Some(setup.content())
                && !progress.rebuild.is_wanted(),
            was_direct,
            can_move: setup.config.rule.format() > Format::V1 && !progress.is_replaying(),
            has_other_topic: topic_id != setup.repartition_id().unwrap_or_default()
                || has_other_shards,
        };
        let action = decide::choose_action(basis, fit);
        let epochs = Epochs {
            stored: last.map(|last| last.epoch),
            wanted: last.and_then(|last| last.wanted_epoch),
            marked: facts.marked_epoch(),
        };
        let begin = |number| new_epoch(setup, number);
        let epoch = decide::choose_epoch(epochs, action, was_direct, loss.is_some(), begin);

        if was_direct {
            progress.handover.direct_partitions = mark.map_or(layout.shards, |it| it.partitions);
        }
        facts.attach(&mut progress, is_lost);
        Ok(Draft {
            log,
            progress,
            action,
            epoch,
            loss,
            basis,
            has_offset: facts.committed().is_some(),
            has_checkpoint: facts.checkpoint.is_some(),
            was_direct,
            is_rerouted,
            state: stored.state,
        })
    }

    /// Whether the stored state does not belong to the committed offset.
    pub fn is_reset(&self, is_reshaped: bool) -> bool {
        let is_unrelated = matches!(self.basis, Basis::Mark | Basis::Nothing);
        self.loss.is_some_and(Loss::rebuilds)
            || (self.has_checkpoint && is_unrelated && !is_reshaped)
    }

    /// The partitions of a job that repartitions share its epoch.
    pub fn join(&mut self, job: &Job) {
        if self.log.setup.repartitions()
            && std::mem::replace(&mut self.epoch, job.epoch) != job.epoch
            && self.action != Action::Clear
        {
            self.action = Action::Rebuild;
        }
    }

    pub fn finish(
        mut self,
        job: &Job,
        succession: &Succession,
        emitted: Emitted,
    ) -> Result<Recovered, Fault> {
        let Log { setup, index, .. } = self.log;
        if self.action == Action::Keep {
            let upstreams = setup.upstreams(index).into_iter();
            (self.state).observe(upstreams.map(|upstream| (upstream, i64::MIN)));
            // Another task can have run the previous statement for longer than this one knew.
            let (progress, epoch) = (&mut self.progress, self.epoch.unwrap_or_default());
            let ledger = progress
                .ledger
                .as_ref()
                .filter(|it| it.pending.is_some() && it.checks_until.is_some());
            if ledger.is_some()
                && self.state.watermark() == i64::MIN
                && succession.precedes(epoch.number)
            {
                self.log.succeed(succession, epoch.number, progress);
                progress.written.begin_epoch();
            }
        } else if setup.config.rule.is_stateful() {
            self.begin_epoch(
                job,
                succession,
                self.epoch
                    .unwrap_or_else(|| new_epoch(setup, job.first_epoch)),
            )?;
        }
        let mut progress = self.progress;
        editing::resume(setup, &emitted.outline, &mut progress, &mut self.state);
        self.log.resume(&mut progress)?;
        if let Some(loss) = self.loss {
            let recovery = Recovery {
                at: setup.cluster.now(),
                loss,
                epoch: progress.rebuild.epoch().number,
            };
            tracing::warn!("{}: {}", setup.group, recovery.describe(setup, index));
            progress.recovery = Some(recovery);
        }
        let layout = &mut progress.layout;
        layout.scoped |= job.is_recovering;
        (layout.content, layout.key) = (Some(setup.content()), setup.key());
        layout.shards = setup.shards();
        layout.is_format_2 = setup.config.rule.format() > Format::V1;
        let has_job_floor = setup.repartitions() && (setup.shape().is_some() || job.is_reshaped);
        progress.handover.job_floor = has_job_floor.then_some(job.floor);
        Ok(Recovered {
            progress,
            state: self.state,
            emitted,
            end: self.log.high,
            must_move: self.action == Action::Move,
        })
    }

    fn begin_epoch(
        &mut self,
        job: &Job,
        succession: &Succession,
        epoch: Epoch,
    ) -> Result<(), Fault> {
        let Log { setup, index, .. } = self.log;
        self.take_over(job);
        let progress = &mut self.progress;
        if job.is_reshaped {
            progress.repartition.reshape(epoch.number);
            if !self.has_offset && job.floor != i64::MIN {
                progress.position.seek(self.log.history_end(job.floor)?);
                self.action = Action::Rebuild;
            }
        }
        let is_known = self.log.succeed(succession, epoch.number, progress);
        let is_edit = job.is_reshaped
            || progress
                .layout
                .content
                .is_some_and(|old| old != setup.content());
        if is_edit && !is_known && !job.is_reset && job.floor != i64::MIN {
            let mut needs = succession.needs.iter().flatten();
            let can_differ = setup.shape().is_some()
                || job.is_reshaped
                || self.is_rerouted
                || needs.any(|it| it.has_chains);
            progress.rebuild.inferred_at = can_differ.then(|| setup.cluster.now());
        }
        if let Some(ledger) = &mut progress.ledger {
            ledger.planned_from = succession.newest();
            if job.is_reset {
                ledger.reset_epoch = epoch.number;
            }
        }
        progress.written.begin_epoch();
        progress.rebuild.begin(epoch, job.is_reshaped);
        let is_sent_history = setup.repartitions()
            && index < setup.shards()
            && setup.config.rule.format() > Format::V1;
        progress.repartition.begin_epoch(match is_sent_history {
            true => setup.upstreams(index),
            false => Vec::new(),
        });
        if editing::reuses(progress) {
            self.state.begin_edit(&setup.upstreams(index));
        } else if self.action != Action::Move {
            (self.state).reset(&setup.upstreams(index), progress.rebuild.knows_rows());
        }
        self.find_history(job, succession.needs[setup.config.rule.locate(index).0])
    }

    /// A state with other keys than before takes over what any of the old states had left to do.
    fn take_over(&mut self, job: &Job) {
        let (setup, progress) = (self.log.setup, &mut self.progress);
        let is_new = self.action == Action::Clear && !self.has_checkpoint;
        if self.was_direct {
            progress.handover.closed = progress.written.floor();
        }
        let is_rerouted = self.is_rerouted || job.is_reshaped || (is_new && job.has_new_shards);
        if job.is_reshaped || (setup.repartitions() && (self.was_direct || is_rerouted || is_new)) {
            progress.written.take_over(job.floor);
            let rerouted = unless_max(job.floor).filter(|_| is_rerouted);
            (progress.rebuild).take_over(earlier(job.unanswered, rerouted));
        }
        if setup.repartitions() {
            if is_new && job.floor != i64::MIN {
                progress.handover.added_at = Some(setup.cluster.now());
            }
            progress.sessions.take_over(job.sessions_since);
            progress.handover.highest_floor = job.highest_floor;
        }
    }

    /// Moves the position back to the history that a rebuilt state or a new rule needs.
    fn find_history(&mut self, job: &Job, need: Option<Need>) -> Result<(), Fault> {
        let Log { setup, low, .. } = self.log;
        let (rule, progress) = (&setup.config.rule, &mut self.progress);
        if self.action == Action::Rebuild {
            let floor = match setup.repartitions() {
                true => job.floor,
                false => progress.written.floor(),
            };
            self.log.rewind(progress, floor, need)?;
            let start =
                floor.saturating_sub(rule.history_ms().max(need.unwrap_or_default().millis));
            (self.state).set_history_start(start.saturating_sub(rule.grace_ms()));
        } else if let Some(start) = setup.starts_at
            && self.action == Action::Clear
            && self.has_offset
        {
            progress.written.set_history_end(start);
            if progress.position.next() > low {
                progress.position.set_first(0);
                let floor = start.saturating_sub(rule.settings().lateness_ms);
                self.log.rewind(progress, floor, need)?;
                // A new rule has never seen other rows.
                progress.rebuild.rejoined.clear();
                progress
                    .position
                    .set_first(low.min(progress.position.next()));
            }
        }
        Ok(())
    }
}

fn new_epoch(setup: &Setup, number: u64) -> Epoch {
    Epoch {
        lineage: setup.lineage(),
        number,
        layout: setup.layout(),
    }
}

pub fn recreated(topic: &str, changelog: Option<&str>) -> Fault {
    let remedy = changelog.map_or("Restart".to_owned(), |name| {
        format!("Delete topic {name} and restart")
    });
    let topic = topic.replace(SEPARATOR, " or ");
    Fault::permanent(format!(
        "topic {topic} was deleted and re-created, so its offsets now mean other records. {remedy} the connector to \
         process the new topic"
    ))
}
