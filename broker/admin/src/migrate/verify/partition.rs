//! Compares one partition: its records, and where each group would resume.

use std::sync::Arc;

use ottla_proto::limits::{MIGRATE_KEYS_PER_PASS, MIGRATE_PARTITION_RESTARTS};

use super::log::{Bounds, Comparison, Digest, Position, Resume};
use super::progress::Progress;
use super::reader::Reader;
use super::{keys, sequence, settings};
use crate::migrate::cluster::{Cluster, Failure, Partition};
use crate::migrate::report::{Finding, Severity, counted};
use crate::migrate::topics::{self, Mark, Settings};

pub struct Job {
    pub partition: Partition,
    pub source: Bounds,
    pub target: Bounds,
    /// `None` if neither cluster shows them. The records must then match exactly.
    pub settings: Option<Arc<Settings>>,
    pub groups: Vec<(String, Position)>,
}

pub struct Outcome {
    pub partition: Partition,
    /// Of the source and the target. `None` if the records could not be read.
    pub digests: Option<(Digest, Digest)>,
    pub findings: Vec<Finding>,
}

pub const READ: &str = "Describe and Read on the topic";

impl Job {
    pub async fn run(mut self, source: &Cluster, target: &Cluster, progress: &Progress) -> Outcome {
        let mut result = self.compare(source, target, progress).await;
        for _ in 0..MIGRATE_PARTITION_RESTARTS {
            if !matches!(result, Err(Failure::OutOfRange)) {
                break;
            }
            for (cluster, bounds) in [(source, &mut self.source), (target, &mut self.target)] {
                let starts = topics::offsets(
                    cluster,
                    std::slice::from_ref(&self.partition),
                    Mark::LogStart,
                )
                .await;
                if let Some(Ok(start)) = starts.get(&self.partition) {
                    bounds.start = *start;
                }
            }
            result = self.compare(source, target, progress).await;
        }
        progress.finished_partition();
        let mut findings = Vec::new();
        for (side, bounds) in [(source.side, self.source), (target.side, self.target)] {
            if bounds.end < bounds.high_watermark {
                let message = format!(
                    "a transaction is open at {side} offset {}; later records are not compared",
                    bounds.end
                );
                let finding = Finding::difference("open_transaction", message)
                    .action("Stop its producer, and wait until the transaction ends or times out.");
                findings.push(finding.with(&format!("{side}_offset"), bounds.end));
            }
        }
        match &result {
            Ok(comparison) => findings.extend_from_slice(&comparison.findings),
            Err(failure) => findings.push(Finding::failed("records", "the records", failure, READ)),
        }
        for (index, (group, position)) in self.groups.iter().enumerate() {
            let comparison = result.as_ref().ok();
            let resume = comparison.and_then(|comparison| comparison.resumes[index]);
            let is_empty = comparison.is_some_and(|c| c.source.count == 0 && c.target.count == 0);
            let finding = judge_group(*position, resume, self.source, self.target, is_empty);
            findings.extend(finding.map(|finding| finding.with("group", &group[..])));
        }
        Outcome {
            digests: result
                .ok()
                .map(|comparison| (comparison.source, comparison.target)),
            findings: findings
                .into_iter()
                .map(|finding| finding.at(&self.partition))
                .collect(),
            partition: self.partition,
        }
    }

    async fn compare(
        &self,
        source: &Cluster,
        target: &Cluster,
        progress: &Progress,
    ) -> Result<Comparison, Failure> {
        let source = &mut Reader::new(source, &self.partition, self.source, progress);
        let target = &mut Reader::new(target, &self.partition, self.target, progress);
        let positions: Vec<Position> = self.groups.iter().map(|group| group.1).collect();
        // Evaluated now, because more records have expired by the time of a restart.
        let topic = self.settings.as_deref();
        let retention = topic.map(settings::retention).unwrap_or_default();
        if !topic.is_some_and(|topic| settings::has_policy(topic, "compact")) {
            return sequence::compare(source, target, &positions, retention).await;
        }
        match sequence::if_identical(source, target, &positions).await? {
            Some(comparison) => Ok(comparison),
            None => {
                keys::compare(source, target, &positions, retention, MIGRATE_KEYS_PER_PASS).await
            }
        }
    }
}

/// `is_empty`: neither side has a record to compare.
pub fn judge_group(
    position: Position,
    resume: Option<Resume>,
    source: Bounds,
    target: Bounds,
    is_empty: bool,
) -> Option<Finding> {
    let from = position.source;
    let expected = resume.and_then(|resume| resume.expected);
    let repair = |finding: Finding| {
        match expected {
        Some(offset) if expected != position.target => finding.action(format!(
            "Stop the group and wait for MirrorMaker, or reset its target offset to {offset} with --apply-seeks or `ottla group seek`."
        )),
        Some(_) => finding.action("The target has deleted these records. Let the group read them on the source first."),
        None => finding.action("Wait until the target has the source's records."),
    }
    };
    let usable = position.target.filter(|offset| target.contains(*offset));
    let finding = match (position.target, usable, resume) {
        (_, None, _) if !source.contains(from) => Finding::note(
            "group_reset",
            format!(
                "source offset {from} is outside the log, so auto.offset.reset applies on both clusters"
            ),
        ),
        // MirrorMaker translates an offset only once it has copied a record.
        (None, ..) if is_empty => Finding::note(
            "group_reset",
            "the partition is empty and the target has no offset, so auto.offset.reset applies",
        ),
        (None, ..) => repair(Finding::difference(
            "group_missing",
            format!("source offset {from} has no counterpart on the target"),
        )),
        (Some(to), None, _) => repair(Finding::difference(
            "group_out_of_range",
            format!("target offset {to} is outside the log, so auto.offset.reset would apply"),
        )),
        (.., None) => Finding::new(
            Severity::NotChecked,
            "group_position",
            "its position cannot be compared, because the records differ or cannot be read",
        ),
        (
            Some(to),
            _,
            Some(Resume {
                skipped: records @ 1..,
                ..
            }),
        ) => {
            let what = counted(records, "record");
            let message = format!(
                "would SKIP {what}: it resumes at source offset {from}, but at target offset {to}"
            );
            repair(Finding::difference("group_skips", message).with("records", records))
        }
        // A group before the source's log start has not read what the target still holds.
        (
            Some(to),
            _,
            Some(Resume {
                reread: records @ 1..,
                ..
            }),
        ) if from >= source.start => {
            let what = counted(records, "record");
            let message = format!(
                "would re-read {what}: it resumes at source offset {from}, but at target offset {to}"
            );
            repair(Finding::difference("group_lags", message).with("records", records))
        }
        _ => return None,
    };
    let finding = finding
        .with("source_offset", from)
        .with("target_offset", position.target);
    Some(finding.with("expected_target_offset", expected))
}
