//! Continues a job after an edit has changed a flow's inputs, or has made a flow of another rule or the reverse.
//!
//! The indexes then stand for other partitions, and the marks of a removed input are no longer read. Only event time
//! carries over: the new statement writes all rows after the lowest watermark of the old one.

use super::replay::Log;
use crate::sql::fault::Fault;
use crate::sql::task::cluster::{ASK_WAIT, At};
use crate::sql::task::formats::marks::Marks;
use crate::sql::task::setup::Setup;

/// That watermark, from the edit until the new state is loaded.
pub fn floor(setup: &Setup, marks: &Marks) -> Option<i64> {
    let marks = || marks.iter().map(|(_, mark)| mark);
    let reports = || marks().filter_map(|mark| mark.report);
    if !marks().any(|mark| mark.has_other_shape(setup))
        && !reports().any(|report| report.is_reshaping)
    {
        return None;
    }
    // The first task decides for all. An input that is added again has the marks of an old epoch.
    let epoch = reports().map(|report| report.epoch.number).max();
    let newest = reports().filter(|report| Some(report.epoch.number) == epoch);
    let of_job = newest.filter_map(|report| report.job_floor).min();
    // A stateless rule has no floor in an empty partition.
    let own = marks()
        .filter(|mark| mark.report.is_none_or(|report| report.job_floor.is_none()))
        .filter(|mark| mark.partitions > 0 || mark.floor != i64::MIN);
    let floor = of_job.or(own.map(|mark| mark.floor).min());
    Some(floor.unwrap_or(i64::MIN))
}

impl Log<'_> {
    /// Where the history of an added input ends: the rule would have read these records when it had this watermark.
    pub(super) fn history_end(&self, floor: i64) -> Result<i64, Fault> {
        let (cluster, config) = (&self.setup.cluster, &self.setup.config);
        let time = floor.saturating_add(config.rule.settings().lateness_ms);
        let at = At::Time(time.max(0));
        let found = cluster.offsets(&config.input, &[self.index], at, ASK_WAIT)?;
        Ok(found.into_values().fold(self.high, i64::min))
    }
}
