//! Compares one partition: its records, and where each group would resume.

use std::sync::Arc;

use ottla_proto::limits::{MIGRATE_KEYS_PER_PASS, MIGRATE_PARTITION_RESTARTS};

use super::link::Mirror;
use super::log::{Bounds, Comparison, Digest, Log, Position, Resume};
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
    /// Set if a link made the copy.
    pub mirror: Option<Mirror>,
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
        // A promoted target has transactions of its own.
        let [_, copied] = self.compared();
        for (side, bounds) in [(source.side, self.source), (target.side, copied)] {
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
        if let Some(mirror) = self.mirror {
            let is_equal = findings.iter().all(|f| f.severity == Severity::Note);
            findings.extend(
                mirror
                    .judge_bounds(self.source, self.target)
                    .filter(|_| is_equal),
            );
            match self.count_late(source, progress).await {
                Ok(count) => findings.extend(mirror.judge_late(count)),
                Err(failure) => findings.push(Finding::failed(
                    "records",
                    "the source's later records",
                    &failure,
                    READ,
                )),
            }
        }
        for (index, (group, position)) in self.groups.iter().enumerate() {
            let comparison = result.as_ref().ok();
            let resume = comparison.and_then(|comparison| comparison.resumes[index]);
            let is_empty = comparison.is_some_and(|c| c.source.count == 0 && c.target.count == 0);
            let finding = match self.mirror {
                Some(mirror) => mirror.judge_group(*position),
                None => judge_group(*position, resume, self.source, self.target, is_empty),
            };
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

    /// The parts of the source and the target that must have the same records.
    pub fn compared(&self) -> [Bounds; 2] {
        let both = [self.source, self.target];
        self.mirror.map_or(both, |mirror| mirror.shared(both))
    }

    /// The committed records that the source has from the fork on.
    async fn count_late(&self, source: &Cluster, progress: &Progress) -> Result<u64, Failure> {
        let Some(Mirror::Promoted { fork }) = self.mirror else {
            return Ok(0);
        };
        let start = fork.max(self.source.start);
        let bounds = Bounds {
            start,
            ..self.source
        };
        let (mut reader, mut count) = (Reader::new(source, &self.partition, bounds, progress), 0);
        while reader.next().await?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    async fn compare(
        &self,
        source: &Cluster,
        target: &Cluster,
        progress: &Progress,
    ) -> Result<Comparison, Failure> {
        let reader = |cluster, bounds| {
            Reader::new(cluster, &self.partition, bounds, progress)
                .hashing_offsets(self.mirror.is_some())
        };
        let [on_source, on_target] = self.compared();
        let (mut originals, mut copies) = (reader(source, on_source), reader(target, on_target));
        let positions: Vec<Position> = self.groups.iter().map(|group| group.1).collect();
        // Evaluated now, because more records have expired by the time of a restart.
        let topic = self.settings.as_deref();
        let retention = topic.map(settings::retention).unwrap_or_default();
        if !topic.is_some_and(|topic| settings::has_policy(topic, "compact")) {
            return sequence::compare(&mut originals, &mut copies, &positions, retention).await;
        }
        if let Some(comparison) =
            sequence::if_identical(&mut originals, &mut copies, &positions).await?
        {
            return Ok(comparison);
        }
        let mut fork = None;
        if let Some(Mirror::Promoted { fork: offset }) = self.mirror {
            let start = on_source.start.max(self.source.start);
            originals = reader(
                source,
                Bounds {
                    start,
                    ..self.source
                },
            );
            (copies, fork) = (reader(target, self.target), Some(offset));
        }
        keys::compare(
            &mut originals,
            &mut copies,
            &positions,
            retention,
            fork,
            MIGRATE_KEYS_PER_PASS,
        )
        .await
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
