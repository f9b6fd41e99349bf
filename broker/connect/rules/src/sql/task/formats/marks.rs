//! The metadata of committed offsets, through which a rule's tasks and the next rule see each partition's progress.

use ottla_connect_sdk::clients::mark;
use ottla_sql::engine::Format;
use serde::{Deserialize, Serialize};

use super::checkpoint::{Epoch, Tally};
use super::epochs::{Anchors, Outputs, Overlap, Recovery};
use crate::sql::columns::Columns;
use crate::sql::fault::Fault;
use crate::sql::task::cluster::Cluster;
use crate::sql::task::setup::Setup;
use crate::sql::task::time::clock::Delays;
use crate::sql::task::time::idle::{NOTHING_DUE, Times};

/// `sql1:PARTITIONS:STAMP:FLOOR:REPARTITIONS:REPORT`. Tools that set offsets drop it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The number of partitions that have state.
    pub partitions: i32,
    pub stamp: u64,
    pub floor: i64,
    pub repartitions: bool,
    /// Release 6d19166e writes none, and ignores it.
    pub report: Option<Report>,
}

/// The fields without a comment repeat those of the checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub scoped: bool,
    pub epoch: Epoch,
    pub content: Option<u64>,
    pub time: i64,
    pub horizon: i64,
    pub completed: i64,
    pub closed: i64,
    pub direct_partitions: i32,
    pub unanswered: i64,
    pub sessions_since: i64,
    pub lead: i64,
    pub skipped: Tally,
    #[serde(default)]
    pub anchors: Anchors,
    pub recovery: Option<Recovery>,
    #[serde(default)]
    pub outputs: Outputs,
    /// When it was committed.
    pub at: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overlap: Option<Overlap>,
    /// See [`Setup::shape`].
    pub shape: Option<u64>,
    pub job_floor: Option<i64>,
    #[serde(default)]
    pub is_reshaping: bool,
    /// The next offset that a rule without state reads again, for the rows that its predecessor had not written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replays_from: Option<i64>,
    /// A record has shown that `sql.key.field` does not hold.
    pub is_spread: bool,
    pub is_behind: bool,
    /// Whether partitions that are far ahead wait for it.
    pub is_awaited: bool,
    /// Whether it writes nothing until more input arrives.
    pub is_drained: bool,
    /// Whether it is not idle.
    #[serde(default)]
    pub is_active: bool,
    /// Whether the readers must wait for its state to catch up with the repartition topic.
    #[serde(default)]
    pub is_overloaded: bool,
    /// See [`ottla_sql::engine::State::due`].
    #[serde(default = "unknown_due")]
    pub due: Option<(i64, i64)>,
    #[serde(default)]
    pub delays: Delays,
}

/// Release 5ebf9211 does not say what waits.
fn unknown_due() -> Option<(i64, i64)> {
    Some((i64::MIN, i64::MAX))
}

impl Report {
    pub fn times(&self) -> Times {
        Times {
            active: self.is_active.then_some(self.time),
            newest: self.time,
            horizon: self.horizon,
            due: self.due.unwrap_or(NOTHING_DUE),
        }
    }
}

/// Further fields in a report's JSON, with texts of [`Columns::encode`]. Release 5ebf9211 ignores and drops them.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Shares {
    pub columns: String,
    /// Only index 0 has those of the lookup tables, with the time up to which their records are counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lookups: Option<(i64, String)>,
}

impl Shares {
    /// With these limits, a mark fits the default `offset.metadata.max.bytes` of 4096.
    pub const COLUMNS_BYTES: usize = 1700;
    pub const LOOKUPS_BYTES: usize = 700;
}

#[derive(Serialize)]
struct Extended<'a> {
    #[serde(flatten)]
    report: Option<Report>,
    #[serde(flatten)]
    shares: &'a Shares,
}

impl Mark {
    pub fn encode(&self, shares: &Shares) -> String {
        let report = self.report;
        let report =
            serde_json::to_string(&Extended { report, shares }).expect("a report is valid JSON");
        format!(
            "sql1:{}:{}:{}:{}:{report}",
            self.partitions, self.stamp, self.floor, self.repartitions
        )
    }

    fn decode(metadata: &str) -> Option<Mark> {
        let mut fields = metadata.strip_prefix("sql1:")?.splitn(5, ':');
        Some(Mark {
            partitions: fields.next()?.parse().ok()?,
            stamp: fields.next()?.parse().ok()?,
            floor: fields.next()?.parse().ok()?,
            repartitions: fields.next()?.parse().ok()?,
            report: fields
                .next()
                .and_then(|json| serde_json::from_str(json).ok()),
        })
    }

    /// Whether it was written before an edit changed a flow's inputs, or made a flow of another rule or the reverse.
    pub fn has_other_shape(&self, setup: &Setup) -> bool {
        self.report.and_then(|report| report.shape) != setup.shape()
    }

    /// Whether the partition keeps the state of its own records.
    pub fn is_direct(&self) -> bool {
        self.partitions > 0 && !self.repartitions
    }
}

/// A group's offsets for all partitions of a topic.
pub struct Marks {
    all: Vec<(i64, Option<Mark>)>,
    metadata: Vec<String>,
    /// Whether the rule began before alert ids included the topic id.
    pub has_unscoped_ids: bool,
}

impl Setup {
    /// See [`Cluster::committed`] for `stable`.
    pub fn marks(&self, stable: bool) -> Result<Marks, Fault> {
        let input = &self.topics.input;
        let mut marks = Marks::fetch(
            &*self.cluster,
            &self.group,
            &input.name,
            input.partitions,
            stable,
        )?;
        // The floor of a rule without state is a Kafka timestamp, which would make a delayed sender late. Earlier formats
        // need it, because they cannot tell which later rows are written.
        if self.config.rule.is_stateful() && self.config.rule.format() >= Format::V3 {
            let all = marks.all.iter_mut().flat_map(|(_, mark)| mark);
            for mark in all.filter(|mark| mark.partitions == 0) {
                let completed = mark
                    .report
                    .map(|report| report.completed)
                    .filter(|time| *time != i64::MIN);
                mark.floor = completed.map_or(mark.floor, |time| time.min(mark.floor));
            }
        }
        Ok(marks)
    }
}

impl Marks {
    pub fn fetch(
        cluster: &dyn Cluster,
        group: &str,
        topic: &str,
        partitions: i32,
        stable: bool,
    ) -> Result<Marks, Fault> {
        let mut has_unscoped_ids = false;
        let committed = cluster.committed(group, topic, partitions, stable)?;
        let all = Vec::from_iter(committed.iter().map(|(offset, metadata)| {
            let mark = Mark::decode(metadata).filter(|_| *offset >= 0);
            has_unscoped_ids |= mark::has_unscoped_ids(metadata);
            (*offset, mark)
        }));
        Ok(Marks {
            all,
            metadata: committed.into_iter().map(|(_, text)| text).collect(),
            has_unscoped_ids,
        })
    }

    pub fn offset(&self, index: i32) -> Option<i64> {
        Some(self.all.get(index as usize)?.0).filter(|offset| *offset >= 0)
    }

    /// `None` if an operator has set the offset.
    pub fn mark(&self, index: i32) -> Option<&Mark> {
        self.all.get(index as usize)?.1.as_ref()
    }

    pub fn report(&self, index: i32) -> Option<&Report> {
        self.mark(index)?.report.as_ref()
    }

    pub fn shares(&self, index: i32) -> Shares {
        let json = self
            .mark(index)
            .and_then(|_| self.metadata[index as usize].splitn(6, ':').nth(5));
        json.and_then(|json| serde_json::from_str(json).ok())
            .unwrap_or_default()
    }

    /// The columns of each input, with the stored shares of these indexes.
    pub(in crate::sql) fn columns(&self, setup: &Setup, indexes: &[i32]) -> Vec<Columns> {
        let rule = &setup.config.rule;
        let inputs = rule.program().inputs.iter().zip(rule.topics()).enumerate();
        let columns = inputs.map(|(input, (table, topic))| {
            let own = indexes
                .iter()
                .filter(|index| rule.locate(**index).0 == input);
            let stored = own.map(|&index| (rule.locate(index).1, self.shares(index).columns));
            Columns::new(&table.source, topic, &setup.optional_columns, stored)
        });
        columns.collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = (i32, &Mark)> {
        (0..)
            .zip(&self.all)
            .filter_map(|(index, (_, mark))| Some((index, mark.as_ref()?)))
    }

    /// Whether a key's state may not be in the partition that has its new records.
    pub fn need_repartitioning(&self) -> bool {
        self.iter().any(|(_, mark)| {
            mark.repartitions
                || ![0, self.all.len() as i32].contains(&mark.partitions)
                || mark.report.is_some_and(|report| report.is_spread)
        })
    }

    /// For each partition, the watermark that its state had when the job began to repartition. An added
    /// partition has the highest of them, because its keys come from any other.
    pub fn closed(&self) -> Vec<i64> {
        let closed = self.all.iter().map(|(_, mark)| match mark {
            Some(mark) if mark.is_direct() => mark.floor,
            mark => mark
                .and_then(|mark| mark.report)
                .map_or(i64::MIN, |report| report.closed),
        });
        let highest = closed.clone().fold(i64::MIN, i64::max);
        let counts = self.iter().map(|(_, mark)| match mark.is_direct() {
            true => mark.partitions,
            false => mark.report.map_or(0, |report| report.direct_partitions),
        });
        let mut closed = Vec::from_iter(closed.take(counts.fold(0, i32::max) as usize));
        closed.resize(self.all.len(), highest);
        closed
    }
}
