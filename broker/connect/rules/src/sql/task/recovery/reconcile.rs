//! Decides whether a partition's stored state fits the statement and the committed offset.
//!
//! | finding | action |
//! | --- | --- |
//! | no offset, or one that was set back | clear the state |
//! | another statement's state, too little history, or no state for a task's offset | rebuild it by replay |
//! | the brokers have lost input, repartitioned events or commits | rebuild it from what is left |
//! | the job has begun to repartition | move it |
//! | otherwise, including added partitions and an offset that was set forward | keep it |

use std::collections::BTreeMap;
use std::rc::Rc;

use ottla_sql::engine::Format;

use super::decide::Action;
use super::draft::{Draft, Job, Recovered};
use super::replay::{Demand, Log, abandoned_events, has_history, refuse_gaps, refuse_retiming};
use super::stored::Stored;
use super::succession::{Succession, reset_epoch};
use super::tails::{self, Checkpoints};
use super::{editing, logs, orphans, reshape};
use crate::sql::fault::Fault;
use crate::sql::task::cluster::bounds;
use crate::sql::task::formats::checkpoint::Epoch;
use crate::sql::task::formats::epochs::Loss;
use crate::sql::task::formats::marks::{Mark, Marks};
use crate::sql::task::progress::emitted::Emitted;
use crate::sql::task::progress::unless_max;
use crate::sql::task::setup::Setup;

/// The numbers of the epochs that interrupt an advance are multiples of this. A task that has not seen the advance, and
/// replays only for the operators that it cannot keep, has a lower one and starts again.
const INTERRUPTING_EPOCHS: u64 = 1 << 10;

/// The epoch of a partition that repartitions for the same statement.
fn shared_epoch(setup: &Setup, mark: &Mark) -> Option<Epoch> {
    let report = mark.report.filter(|_| mark.repartitions)?;
    (report.content == Some(setup.content())).then_some(report.epoch)
}

/// Whether a task can start. One that has only new partitions takes the job's epoch from partition 0.
pub fn is_ready(setup: &Setup, stored: &BTreeMap<i32, Stored>, marks: &Marks) -> bool {
    !setup.repartitions()
        || stored
            .iter()
            .any(|(index, stored)| *index == 0 || stored.checkpoint.is_some())
        || marks.mark(0).is_some_and(|mark| {
            shared_epoch(setup, mark).is_some()
                || (mark.report.is_none() && setup.config.rule.format() == Format::V1)
        })
}

pub fn reconcile(
    setup: &Setup,
    stored: BTreeMap<i32, Stored>,
    marks: &Marks,
) -> Result<BTreeMap<i32, Recovered>, Fault> {
    if setup.trusts_key_field() && marks.need_repartitioning() {
        return Err(Fault::Repartition("another task repartitions".to_owned()));
    }
    let indexes = Vec::from_iter(stored.keys().copied());
    let ranges = bounds(&*setup.cluster, &setup.config.input, &indexes)?;
    let findings = logs::examine(setup, &indexes, marks)?;
    // A restore skips epochs in all logs. A move must keep the state, because a replay can give another.
    let mut anchored = findings
        .values()
        .flatten()
        .filter(|found| found.anchor.is_some())
        .peekable();
    let can_rebuild = setup.repartitions()
        && anchored.peek().is_some()
        && anchored.all(|found| found.is_recovered_or_moved)
        && has_history(setup, marks)?;
    let own = stored.iter().filter(|_| setup.config.rule.is_stateful());
    let mut checkpoints = Checkpoints::from_iter(
        own.filter_map(|(index, it)| Some((*index, it.checkpoint.clone()?))),
    );
    let drafts = stored.into_iter().map(|(index, stored)| {
        let (low, high) = ranges[&index];
        Draft::new(
            Log {
                setup,
                index,
                low,
                high,
            },
            stored,
            marks,
            findings.get(&index).copied().unwrap_or_default(),
            can_rebuild,
        )
    });
    let mut drafts = drafts.collect::<Result<Vec<_>, _>>()?;

    let mut job = job(setup, &drafts, marks);
    drafts.iter_mut().for_each(|draft| draft.join(&job));
    let refreshed = editing::refreshed(setup, marks, &checkpoints)
        .filter(|_| drafts.iter().any(|draft| draft.action == Action::Keep));
    if refreshed.is_some() || drafts.iter().any(|draft| needs_others(draft, marks)) {
        tails::add_checkpoints(setup, marks, &mut checkpoints)?;
    }
    if let Some(demand) = refreshed {
        refuse_gaps(setup, marks, &checkpoints, &demand, u64::MAX)?;
    }
    let mut partitions = continue_job(setup, marks, drafts, &mut job, &checkpoints)?;
    orphans::adopt_delayed(setup, marks, &checkpoints, &mut partitions)?;
    let has_repartitioned = |index: &i32| marks.mark(*index).is_some_and(|mark| mark.repartitions);
    if let Some(topic) = &setup.topics.repartition {
        logs::find_repartition_offsets(setup, &topic.name, &mut partitions, job.is_recovering)?;
    } else if indexes.iter().any(has_repartitioned) && !job.is_reshaped {
        // The statement no longer has state.
        for (index, first) in abandoned_events(setup)? {
            if let Some(partition) = partitions
                .get_mut(&index)
                .filter(|it| has_repartitioned(&index) && it.progress.ledger.is_none())
            {
                let (position, (low, _)) = (&mut partition.progress.position, ranges[&index]);
                position.seek(position.next().min(first.max(low)));
            }
        }
    }
    Ok(partitions)
}

/// Whether the partitions that have not taken the current statement had one without state.
pub(super) fn follows_stateless(setup: &Setup, marks: &Marks) -> bool {
    let content = Some(setup.content());
    let old = marks
        .iter()
        .filter(|(_, mark)| mark.report.is_none_or(|report| report.content != content));
    setup.config.rule.is_stateful() && old.map(|(_, mark)| mark.partitions).max() == Some(0)
}

/// Whether the partition depends on the checkpoints of all others.
fn needs_others(draft: &Draft, marks: &Marks) -> bool {
    let ledger = draft.progress.ledger.as_ref();
    match draft.log.setup.config.rule.is_stateful() {
        true => draft.action != Action::Keep || ledger.is_some_and(|it| it.checks_until.is_some()),
        false => marks
            .mark(draft.log.index)
            .is_some_and(editing::follows_state),
    }
}

/// Changes no state before it knows that all partitions have the history that they need.
fn continue_job(
    setup: &Setup,
    marks: &Marks,
    mut drafts: Vec<Draft>,
    job: &mut Job,
    checkpoints: &Checkpoints,
) -> Result<BTreeMap<i32, Recovered>, Fault> {
    let (rule, mut reset) = (&setup.config.rule, reset_epoch(checkpoints));
    job.is_reset &= rule.is_stateful() && drafts.iter().any(|draft| draft.action != Action::Keep);
    if job.is_reset {
        // Other tasks can have begun this epoch for an edit, with the state that they have.
        let can_reuse = setup.shape().is_some() && rule.format() >= Format::V3;
        if let Some(epoch) = job
            .epoch
            .as_mut()
            .filter(|epoch| can_reuse && epoch.number > reset)
        {
            epoch.number += 1;
            drafts.iter_mut().for_each(|draft| draft.join(job));
        }
        reset = u64::MAX;
    }
    let emitted = Emitted::new(setup);
    let mut succession = Succession::of(setup, &emitted.outline, checkpoints, reset);
    succession.follows_stateless |= follows_stateless(setup, marks);
    if let Some(epoch) = &mut job.epoch
        && setup.shape().is_some()
        && drafts.iter().any(|draft| draft.action != Action::Keep)
        && succession.outdates(epoch.number, checkpoints)
    {
        epoch.number += 1;
        drafts.iter_mut().for_each(|draft| draft.join(job));
    }
    if let Some(epoch) = &mut job.epoch
        && setup.shape().is_some()
        && drafts.iter().any(|draft| draft.action != Action::Keep)
        && succession.interrupts(epoch.number)
    {
        epoch.number = epoch.number.next_multiple_of(INTERRUPTING_EPOCHS);
        drafts.iter_mut().for_each(|draft| draft.join(job));
    }
    let rebuilt = drafts.iter().filter(|it| {
        it.action == Action::Rebuild || (job.is_reshaped && it.action == Action::Clear)
    });
    if let Some(epoch) = rebuilt
        .map(|it| it.epoch.map_or(1, |epoch| epoch.number))
        .max()
        .filter(|_| rule.is_stateful())
    {
        job.floor = succession.floor.unwrap_or(job.floor);
        let demand = Demand {
            needs: &succession.needs,
            floor: setup.repartitions().then_some(job.floor),
            sessions_since: job.sessions_since,
        };
        // After a loss there is no other history.
        if !job.is_recovering {
            refuse_gaps(setup, marks, checkpoints, &demand, epoch)?;
        }
    }
    if !rule.is_stateful() {
        refuse_retiming(setup, marks, checkpoints)?;
    }
    let mut partitions = BTreeMap::new();
    for mut draft in drafts {
        let (log, mark) = (draft.log, marks.mark(draft.log.index));
        if let Some(mark) = mark.filter(|mark| !rule.is_stateful() && editing::follows_state(mark))
        {
            log.release_waiting(&succession, mark, &mut draft.progress)?;
        }
        partitions.insert(log.index, draft.finish(job, &succession, emitted.clone())?);
    }
    let checks = |it: &&mut Recovered| {
        it.progress
            .ledger
            .as_ref()
            .is_some_and(|it| it.checks_until.is_some())
    };
    let checking = Vec::from_iter(partitions.values_mut().filter(checks));
    if !checking.is_empty() {
        let current = job
            .epoch
            .filter(|_| setup.repartitions())
            .map(|epoch| epoch.number);
        let known = Rc::new(tails::written_rows(
            setup,
            checkpoints,
            reset_epoch(checkpoints),
            current,
        )?);
        checking
            .into_iter()
            .for_each(|it| it.emitted.known = known.clone());
    }
    Ok(partitions)
}

fn job(setup: &Setup, drafts: &[Draft], marks: &Marks) -> Job {
    let own = drafts.iter().filter_map(|draft| draft.epoch);
    let epochs = own.chain(
        marks
            .iter()
            .filter_map(|(_, mark)| shared_epoch(setup, mark)),
    );
    let known = drafts
        .iter()
        .filter(|draft| draft.action != Action::Clear)
        .map(|draft| &draft.progress);
    let floors = marks
        .iter()
        .map(|(_, mark)| mark.floor)
        .chain(known.clone().map(|progress| progress.written.floor()));
    let unanswered = marks
        .iter()
        .filter_map(|(_, mark)| unless_max(mark.report?.unanswered));
    let sessions = marks
        .iter()
        .filter_map(|(_, mark)| unless_max(mark.report?.sessions_since));
    let epoch = epochs.max_by_key(|epoch| epoch.number);
    let recoveries = marks.iter().filter_map(|(_, mark)| mark.report?.recovery);
    let mut recoveries = recoveries.filter(|recovery| recovery.loss.rebuilds());
    let reshaped = reshape::floor(setup, marks);
    // A partition that begins to repartition ignores the events of all epochs that it has been in.
    let follows_direct = setup.repartitions() && marks.iter().any(|(_, mark)| mark.is_direct());
    Job {
        is_reset: (marks.iter().next().is_none()
            && drafts.iter().all(|draft| draft.action == Action::Clear))
            || follows_stateless(setup, marks)
            || drafts
                .iter()
                .any(|draft| draft.is_reset(reshaped.is_some())),
        is_reshaped: reshaped.is_some(),
        has_new_shards: (marks.iter())
            .any(|(_, mark)| mark.repartitions && mark.partitions < setup.shards()),
        is_recovering: drafts
            .iter()
            .any(|draft| draft.loss.is_some_and(Loss::rebuilds))
            || recoveries.any(|recovery| Some(recovery.epoch) == epoch.map(|epoch| epoch.number)),
        sessions_since: sessions
            .chain(
                known
                    .clone()
                    .filter_map(|progress| progress.sessions.since()),
            )
            .min(),
        epoch,
        first_epoch: match follows_direct {
            true => Epoch::next_move(0) + 1,
            false => 1,
        },
        highest_floor: (marks.iter().map(|(_, mark)| mark.floor)).fold(i64::MIN, i64::max),
        floor: reshaped.or(floors.min()).unwrap_or(i64::MIN),
        unanswered: unanswered
            .chain(known.filter_map(|progress| progress.rebuild.unanswered()))
            .min(),
    }
}
