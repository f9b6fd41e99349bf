//! An edit of the time column or of a union, after which the old watermark does not tell which rows are written.

use super::replay::unprocessed;
use super::succession::{Succession, reset_epoch};
use super::tails::Checkpoints;
use crate::sql::fault::Fault;
use crate::sql::task::cluster::At;
use crate::sql::task::formats::marks::Marks;
use crate::sql::task::progress::{unless_max, unless_min};
use crate::sql::task::setup::Setup;

/// Why an operator must accept the edit. The first task that begins it decides for all.
pub(super) fn cause(
    setup: &Setup,
    marks: &Marks,
    checkpoints: &Checkpoints,
) -> Result<Option<String>, Fault> {
    let reports = || marks.iter().filter_map(|(_, mark)| mark.report);
    let (epoch, content) = (
        reports().map(|it| it.epoch.number).max(),
        Some(setup.content()),
    );
    let has_begun = reports().any(|it| Some(it.epoch.number) == epoch && it.content == content);
    let has_events = reports().any(|it| unless_min(it.lead).is_some());
    if has_begun || !has_events || marks.iter().any(|(_, mark)| mark.partitions == 0) {
        return Ok(None);
    }
    let outline = setup.outline();
    let succession = Succession::of(setup, &outline, checkpoints, reset_epoch(checkpoints));
    let Some(old) = succession.retimed().next() else {
        let cause = "the edit changes the branches of a UNION ALL or the stage after it, so alerts from around the edit \
            can be missing or repeated";
        return Ok(succession.has_unmatched_union().then(|| cause.to_owned()));
    };
    if setup.config.rule.is_stateful() {
        let cause = "the edit changes the time column or its unit, so alerts from around the edit can be missing or repeated";
        return Ok(Some(cause.to_owned()));
    }
    // A rule without state can continue by offsets, if the rows of all records before them are written.
    let is_prompt = old.placement.is_none()
        && old.outline.outlets().iter().all(|it| it.timing == 0)
        && reports().all(|it| unless_max(it.unanswered).is_none());
    let is_finished = is_prompt
        || (reports().all(|it| it.is_drained)
            && (old.placement.is_none() || unprocessed(setup, At::Stable)?.is_empty()));
    let cause = "the edit removes the last stage together with its time column, so the alerts of waiting events can be \
        missing or repeated. To avoid that, name the previous time column in sql.time.field";
    Ok((!is_finished).then(|| cause.to_owned()))
}
