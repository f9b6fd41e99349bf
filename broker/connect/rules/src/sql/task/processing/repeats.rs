//! Withholds output that the rule has written before the brokers lost the commit. The task reads the records of that
//! period from its output topics, at each start until it has passed them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use ottla_connect::data::RawRecord;
use ottla_connect::time::iso_timestamp;

use super::Task;
use super::partition::Partitions;
use super::process::MAX_SKEW_MS;
use crate::sql::fault::Fault;
use crate::sql::task::cluster::{ASK_WAIT, At, Outgoing, Scan};
use crate::sql::task::formats::epochs::Overlap;
use crate::sql::task::formats::marks::Marks;
use crate::sql::task::setup::Setup;
use crate::sql::task::time::chain;

/// The most offsets that a task reads of each topic. It keeps 8 bytes for each record.
const OFFSETS_MAX: i64 = 2_000_000;
/// The records are forgotten once the task has been without a backlog for this long.
const KEPT_MS: i64 = 600_000;
/// These headers name the input record of a late record or a dead letter.
const SOURCE_HEADERS: [&str; 7] = [
    "__connect.late.topic",
    "__connect.late.partition",
    "__connect.late.offset",
    "__connect.errors.topic",
    "__connect.errors.partition",
    "__connect.errors.offset",
    "__connect.errors.connector.name",
];

#[derive(Default)]
pub struct Repeats {
    /// Sorted.
    written: Vec<u64>,
    /// The latest event time of the rows among them.
    newest: Option<i64>,
    busy_at: i64,
    pub warnings: Vec<String>,
}

/// The members `_alert_id` and `_rule` of a row. They follow its columns, which can have the same text.
fn row_id(json: &[u8]) -> Option<&str> {
    let (_, rest) = str::from_utf8(json).ok()?.rsplit_once("\"_alert_id\":")?;
    Some(rest.split_once(",\"_rule_version\":")?.0)
}

/// `None` for a dead letter that does not name its record, because another record can have the same bytes.
fn fingerprint(record: &Outgoing<'_>) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    record.topic.hash(&mut hasher);
    let source = record
        .headers
        .iter()
        .filter(|it| SOURCE_HEADERS.contains(&&*it.key));
    match Vec::from_iter(source.map(|header| header.value.as_deref())) {
        source if source.is_empty() => row_id(record.value?)?.hash(&mut hasher),
        source => (source, record.key, record.value).hash(&mut hasher),
    }
    Some(hasher.finish())
}

/// The offsets of each partition that can have records of this period.
fn ranges(
    setup: &Setup,
    topic: &str,
    Overlap(since, until): Overlap,
) -> Result<BTreeMap<i32, (i64, i64)>, Fault> {
    let cluster = &*setup.cluster;
    let indexes = Vec::from_iter(0..cluster.partitions(topic)?);
    if indexes.is_empty() {
        return Ok(BTreeMap::new());
    }
    let list = |at| cluster.offsets(topic, &indexes, at, ASK_WAIT);
    let starts = list(At::Time(since.saturating_sub(MAX_SKEW_MS).max(0)))?;
    let (later, stable) = (
        list(At::Time(until.saturating_add(MAX_SKEW_MS)))?,
        list(At::Stable)?,
    );
    if stable.len() < indexes.len() {
        return Err(Fault::Retry(format!(
            "a partition of {topic} has no leader"
        )));
    }
    // Another producer's future timestamp would end a range early, so `until` applies only if it must.
    let total: i64 = starts
        .iter()
        .map(|(index, start)| stable[index] - start)
        .sum();
    let ranges = starts.into_iter().map(|(index, start)| {
        let later = later.get(&index).filter(|_| total > OFFSETS_MAX);
        (
            index,
            (start, stable[&index].min(*later.unwrap_or(&i64::MAX))),
        )
    });
    Ok(ranges.filter(|(_, (start, end))| start < end).collect())
}

impl Repeats {
    pub fn load(setup: &Setup, marks: &Marks, partitions: &Partitions) -> Result<Repeats, Fault> {
        let mut repeats = Repeats::default();
        let overlaps = partitions.values().filter_map(|it| it.progress.overlap);
        let Some(overlap) = overlaps.reduce(Overlap::and) else {
            return Ok(repeats);
        };
        let has_new_ids = partitions.values().any(|it| {
            it.progress.layout.scoped && marks.report(it.index).is_some_and(|report| !report.scoped)
        });
        let topics = setup
            .config
            .rule
            .targets()
            .iter()
            .chain(&setup.config.late_topic);
        for topic in BTreeSet::from_iter(topics.chain(&setup.handler.policy.dead_letter_topic)) {
            let cause = match repeats.read(setup, topic, overlap) {
                Ok(true) if has_new_ids => "their ids are those of an earlier release".to_owned(),
                Ok(true) => continue,
                Ok(false) => format!("there are more than {OFFSETS_MAX}"),
                // Otherwise a rule needs no right to read its output.
                Err(Fault::Fail(error)) => error.message,
                Err(fault) => return Err(fault),
            };
            let warning = format!(
                "if there was a failover or a recovery, topic {topic} can get its records since {} again, because the rule \
                 could not compare them: {cause}",
                iso_timestamp(overlap.0)
            );
            tracing::warn!("{}: {warning}", setup.group);
            repeats.warnings.push(warning);
        }
        repeats.written.sort_unstable();
        repeats.written.shrink_to_fit();
        repeats.busy_at = setup.cluster.now();
        Ok(repeats)
    }

    /// Returns whether the period was within the limit. Of a longer one, it reads the newest records.
    fn read(&mut self, setup: &Setup, topic: &str, overlap: Overlap) -> Result<bool, Fault> {
        let mut ranges = ranges(setup, topic, overlap)?;
        let total: i64 = ranges.values().map(|(start, end)| end - start).sum();
        if total > OFFSETS_MAX {
            for (start, end) in ranges.values_mut() {
                *start = *end - (*end - *start).saturating_mul(OFFSETS_MAX) / total;
            }
        }
        if total > 0 {
            let mut scan = Scan::new(&*setup.cluster, topic, &ranges)?;
            while let Some(record) = scan.next(&*setup.cluster)? {
                self.add(setup, &record, overlap.1);
            }
        }
        Ok(total <= OFFSETS_MAX)
    }

    fn add(&mut self, setup: &Setup, record: &RawRecord, until: i64) {
        if record.timestamp <= Some(until.saturating_add(MAX_SKEW_MS)) {
            self.newest = self.newest.max(chain::own_row_time(setup, record));
        }
        self.written.extend(fingerprint(&Outgoing {
            topic: &record.topic,
            partition: None,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &record.headers,
        }));
    }

    #[inline]
    pub fn contains(&self, record: &Outgoing<'_>) -> bool {
        !self.written.is_empty()
            && fingerprint(record).is_some_and(|it| self.written.binary_search(&it).is_ok())
    }
}

impl Task {
    /// `is_busy`: the input that gave those records may not be processed yet.
    pub(super) fn expire_repeats(&mut self, setup: &Setup, is_busy: bool) {
        if self
            .partitions
            .values()
            .all(|it| it.progress.overlap.is_none())
        {
            return;
        }
        let (repeats, now) = (&mut self.shared.repeats, setup.cluster.now());
        // Records that are lost can have closed a window that is still open here.
        let is_behind = self.partitions.values().any(|it| {
            it.progress.is_replaying()
                || it.progress.repartition.loading().is_some()
                || (it.state.has_pending_output() && Some(it.completed()) <= repeats.newest)
        });
        if is_busy || is_behind {
            repeats.busy_at = now;
        } else if now - repeats.busy_at > KEPT_MS {
            repeats.written = Vec::new();
            for partition in self.partitions.values_mut() {
                partition.is_dirty |= partition.progress.overlap.take().is_some();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #[test]
        fn columns_do_not_change_the_id_of_a_row(text: String, cut: prop::sample::Index) {
            let nested = json!({"_alert_id": text, "_rule": "r", "_rule_version": 1});
            let row = json!({"n": nested, "_alert_id": "a1", "_rule": text, "_rule_version": "v"}).to_string();
            let expected = format!("\"a1\",\"_rule\":{}", json!(text));
            prop_assert_eq!(row_id(row.as_bytes()), Some(&*expected));
            let part = &row.as_bytes()[..cut.index(row.len())];
            prop_assert!(row_id(part).is_none_or(|id| row.contains(id)));
        }
    }
}
