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

use ottla_sql::engine::Format;

use super::decide::Action;
use super::draft::{Draft, Job, Recovered};
use super::replay::{Log, abandoned_events, has_history};
use super::stored::Stored;
use super::{logs, reshape};
use crate::sql::fault::Fault;
use crate::sql::task::cluster::bounds;
use crate::sql::task::formats::checkpoint::Epoch;
use crate::sql::task::formats::epochs::Loss;
use crate::sql::task::formats::marks::{Mark, Marks};
use crate::sql::task::progress::unless_max;
use crate::sql::task::setup::Setup;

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
    let drafts = drafts.collect::<Result<Vec<_>, _>>()?;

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
    let job = Job {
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
        highest_floor: (marks.iter().map(|(_, mark)| mark.floor)).fold(i64::MIN, i64::max),
        floor: reshaped.or(floors.min()).unwrap_or(i64::MIN),
        unanswered: unanswered
            .chain(known.filter_map(|progress| progress.rebuild.unanswered()))
            .min(),
    };
    let mut partitions = BTreeMap::new();
    for draft in drafts {
        partitions.insert(draft.log.index, draft.finish(&job)?);
    }
    let has_repartitioned = |index: &i32| marks.mark(*index).is_some_and(|mark| mark.repartitions);
    if let Some(topic) = &setup.topics.repartition {
        logs::find_repartition_offsets(setup, &topic.name, &mut partitions, job.is_recovering)?;
    } else if indexes.iter().any(has_repartitioned) && !job.is_reshaped {
        // The statement no longer has state.
        for (index, first) in abandoned_events(setup)? {
            if let Some(partition) = partitions
                .get_mut(&index)
                .filter(|_| has_repartitioned(&index))
            {
                let (position, (low, _)) = (&mut partition.progress.position, ranges[&index]);
                position.seek(position.next().min(first.max(low)));
            }
        }
    }
    Ok(partitions)
}
