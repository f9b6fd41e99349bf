//! Finds the input that a task must read again.

use std::collections::BTreeMap;

use ottla_connect::time::iso_timestamp;
use ottla_sql::engine::Rule;

use crate::sql::fault::Fault;
use crate::sql::task::cluster::{ASK_WAIT, At, Scan, bounds};
use crate::sql::task::formats::marks::Marks;
use crate::sql::task::formats::repartition;
use crate::sql::task::progress::{Position, Progress, unless_max};
use crate::sql::task::setup::Setup;
use crate::sql::topics::internal_name;

/// ROWS and LAG can read events of any age. A rebuild needs no operator if the input covers this much.
const ROWS_REQUIRED_MS: i64 = 86_400_000;

/// How far the events that a state reads go back before its watermark.
fn history_ms(rule: &Rule, floor: i64, sessions_since: Option<i64>) -> i64 {
    let sessions = sessions_since.map_or(0, |since| floor.saturating_sub(since));
    let sessions = sessions.clamp(0, rule.chain_limit_ms());
    match rule.program().is_flow() {
        // The first row of a session can come from stages that read earlier events.
        true => rule.history_ms().saturating_add(sessions),
        false => rule.history_ms().max(sessions),
    }
}

/// An input partition and its offset range.
#[derive(Clone, Copy)]
pub struct Log<'a> {
    pub setup: &'a Setup,
    pub index: i32,
    pub low: i64,
    pub high: i64,
}

impl Log<'_> {
    pub fn name(&self) -> String {
        self.setup.name(self.index)
    }

    pub fn check_range(&self, offset: i64) -> Result<(), Fault> {
        let cause = match offset {
            _ if offset < self.low => "records were deleted before the connector read them",
            _ if offset > self.high => "the topic was truncated or re-created",
            _ => return Ok(()),
        };
        Err(Fault::permanent(format!(
            "the connector needs offset {offset} of {}, which has offsets {} to {}: {cause}. Stop the connector, then \
             set its offsets to continue, or reset them to start again",
            self.name(),
            self.low,
            self.high
        )))
    }

    /// The first handled offset with a Kafka timestamp from `since` on, and whether earlier such records are deleted.
    fn find(&self, position: &Position, since: i64) -> Result<(i64, bool), Fault> {
        let found = (self.setup.cluster).offsets(
            &self.setup.config.input,
            &[self.index],
            At::Time(since),
            ASK_WAIT,
        )?;
        let start = found.into_values().fold(position.committed(), i64::min);
        let start = start.max(position.first()).max(self.low);
        let is_all_older = position.newest().is_some_and(|newest| newest < since);
        Ok((
            start,
            start == self.low && self.low > position.first() && !is_all_older,
        ))
    }

    /// Moves the position back to where the history begins that the statement reads at the watermark `floor`.
    pub fn rewind(
        &self,
        progress: &mut Progress,
        floor: i64,
        accept_gap: bool,
    ) -> Result<(), Fault> {
        let (setup, rule, until) = (
            self.setup,
            &self.setup.config.rule,
            progress.position.committed(),
        );
        // The lead was measured on the events of the old statement.
        let lead = match progress.time.lead() {
            Some(lead) if progress.layout.content == Some(setup.content()) => lead,
            lead => lead.unwrap_or(0).max(0),
        };
        let since = |millis: i64| floor.saturating_sub(millis).saturating_sub(lead).max(0);
        let history = history_ms(rule, floor, progress.sessions.since());
        let (start, has_gap) = self.find(
            &progress.position,
            since(history.saturating_add(rule.grace_ms())),
        )?;
        let (group, name) = (&setup.group, self.name());
        if has_gap && self.find(&progress.position, since(history))?.1 {
            let required = since(match rule.history_ms() {
                i64::MAX => rule.plan().history.millis.max(ROWS_REQUIRED_MS),
                millis => millis,
            });
            if !accept_gap && self.find(&progress.position, required)?.1 {
                return Err(Fault::permanent(format!(
                    "rebuilding the state needs the records of {name} since {}, but those before offset {} are deleted. \
                     Restore the previous statement. Or accept an incomplete history: stop the connector, set its \
                     offsets to their current values, and resume it",
                    iso_timestamp(required),
                    self.low
                )));
            }
            tracing::warn!(
                "{group}: the history is incomplete: the records of {name} before offset {} are deleted",
                self.low
            );
            progress.rebuild.incomplete_at = Some(setup.cluster.now());
        }
        if let Some(since) = progress.sessions.since()
            && floor.saturating_sub(since) > rule.chain_limit_ms()
            && start > progress.position.first()
        {
            progress.rebuild.chain_cut_at = Some(setup.cluster.now());
        }
        tracing::info!("{group}: rebuilding the state from offsets {start} to {until} of {name}");
        progress.replay_from(start);
        Ok(())
    }
}

/// Whether every input partition still has the records that a rebuild would read.
pub fn has_history(setup: &Setup, marks: &Marks) -> Result<bool, Fault> {
    let (cluster, input, rule) = (&*setup.cluster, &setup.topics.input, &setup.config.rule);
    let starts = marks.iter().map(|(_, mark)| {
        let sessions_since = mark
            .report
            .and_then(|report| unless_max(report.sessions_since));
        mark.floor
            .saturating_sub(history_ms(rule, mark.floor, sessions_since))
    });
    let lead = marks
        .iter()
        .filter_map(|(_, mark)| Some(mark.report?.lead))
        .fold(0, i64::max);
    let since = starts
        .min()
        .unwrap_or(0)
        .saturating_sub(lead)
        .saturating_sub(rule.grace_ms());
    let indexes = Vec::from_iter(setup.indexes());
    let firsts = cluster.offsets(&input.name, &indexes, At::Time(since.max(0)), ASK_WAIT)?;
    let mut ranges = bounds(cluster, &input.name, &indexes)?.into_iter();
    Ok(ranges.all(|(index, (low, high))| low == 0 || *firsts.get(&index).unwrap_or(&high) > low))
}

/// For each input partition, the first offset whose event was repartitioned and never processed.
pub fn abandoned_events(setup: &Setup) -> Result<BTreeMap<i32, i64>, Fault> {
    let (cluster, topic) = (&*setup.cluster, internal_name(&setup.group, "repartition"));
    let partitions = cluster
        .partitions(&topic)?
        .min(setup.topics.input.partitions);
    let marks = Marks::fetch(cluster, &setup.group, &topic, partitions, true)?;
    let ranges = (0..partitions).map(|index| (index, (marks.offset(index).unwrap_or(0), i64::MAX)));
    let mut scan = Scan::new(cluster, &topic, &ranges.collect())?;
    let mut firsts = BTreeMap::new();
    while let Some(record) = scan.next(cluster)? {
        for (upstream, offset) in repartition::new_events(&repartition::read(&record)?) {
            let first = firsts.entry(upstream).or_insert(offset);
            *first = offset.min(*first);
        }
    }
    Ok(firsts)
}
