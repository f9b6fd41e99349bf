//! What a cluster link must keep besides the records: topic ids, and the offsets of records and groups.

use std::collections::BTreeMap;

use ottla_proto::links::{LinkStatus, MirrorState, TopicStatus};

use super::log::{Bounds, Position};
use super::selection::Pattern;
use crate::migrate::cluster::Partition;
use crate::migrate::report::{Finding, Report, Severity, counted};
use crate::migrate::topics::Listing;

pub struct Link {
    name: String,
    source_cluster_id: String,
    topics: Pattern,
    excluded: Pattern,
    pub groups: Pattern,
    mirrors: BTreeMap<String, TopicStatus>,
}

impl Link {
    pub fn new(status: LinkStatus) -> Result<Link, String> {
        let pattern = |text| Pattern::new("a pattern of the link", text);
        let mirrors = status.mirrors.into_iter();
        Ok(Link {
            name: status.name,
            source_cluster_id: status.source_cluster_id,
            topics: pattern(&status.definition.topics)?,
            excluded: pattern(&status.definition.excluded_topics)?,
            groups: pattern(&status.definition.groups)?,
            mirrors: mirrors.map(|topic| (topic.topic.clone(), topic)).collect(),
        })
    }

    pub fn check_source(&self, source: &Listing) -> Result<(), String> {
        let (wanted, actual) = (
            &self.source_cluster_id,
            source.cluster_id.as_deref().unwrap_or_default(),
        );
        match wanted == actual {
            true => Ok(()),
            false => Err(format!(
                "link {} belongs to cluster {wanted}, but the source's address leads to cluster {actual}. Pass --source",
                self.name
            )),
        }
    }

    /// Whether the topic is mirrored, or should be.
    pub fn has_topic(&self, source: &Listing, name: &str) -> bool {
        self.mirrors.contains_key(name)
            || (self.topics.matches(name)
                && !self.excluded.matches(name)
                && !source.is_infrastructure(name))
    }

    pub fn is_promoted(&self, topic: &str) -> bool {
        let mirror = self.mirrors.get(topic);
        mirror.is_some_and(|mirror| mirror.state == MirrorState::Writable)
    }

    /// `None` if the link does not have the topic, or a promoted partition's leader has not answered.
    pub fn mirror(&self, (topic, index): &Partition) -> Option<Mirror> {
        let partitions = &self.mirrors.get(topic)?.partitions;
        match self.is_promoted(topic) {
            true => Some(Mirror::Promoted {
                fork: partitions.get(*index as usize)?.fork_offset?,
            }),
            false => Some(Mirror::Following),
        }
    }

    pub fn deleted_on_source(&self, source: &Listing) -> Option<Finding> {
        let names = self
            .mirrors
            .keys()
            .filter(|name| !source.topics.contains_key(*name));
        let names = Vec::from_iter(names.cloned());
        let note = Finding::note(
            "skipped",
            "mirrors whose topic the source does not list are not compared",
        );
        (!names.is_empty()).then(|| note.names("topics", names))
    }

    /// Reports and removes the partitions that cannot be compared by offset. Both listings have all of them.
    pub fn retain_mirrored(
        &self,
        partitions: &mut Vec<Partition>,
        source: &Listing,
        target: &Listing,
        report: &mut Report,
    ) {
        partitions.retain(|partition| {
            let (name, index) = partition;
            let (original, copy) = (source.topics[name].id, target.topics[name].id);
            let of_topic = if !self.mirrors.contains_key(name) {
                let message = format!("it exists on the target, but is no mirror of link {}", self.name);
                Finding::difference("not_mirrored", message).action("Delete it on the target, or exclude it from the link.")
            } else if !original.is_nil() && original != copy {
                Finding::difference("topic_id", "its id differs, so it was re-created on the source")
                    .action("Save the mirror's records that you need. Then fail it over, and delete it.")
            } else if self.mirror(partition).is_none() {
                let message = "its fork offset is unknown: it has no leader, or was added after the promotion";
                report.add(Finding::new(Severity::NotChecked, "records", message).at(partition));
                return false;
            } else {
                return true;
            };
            report.extend((*index == 0).then(|| of_topic.with("topic", &name[..])));
            false
        });
    }

    /// Replaces the advice for MirrorMaker.
    pub fn advise(&self, finding: Finding) -> Finding {
        let (name, is_promoted) = (&self.name, self.is_promoted(finding.text("topic")));
        let status = format!("`ottla link status {name}`");
        let action = match (finding.kind, is_promoted) {
            ("still_written", true) => "Stop the producers, or move them to the target.".into(),
            ("still_written", false) => format!("Stop the producers, wait for link {name} and verify again."),
            ("setting", true) => "The link no longer copies settings. Set it on the target, unless you changed it there.".into(),
            ("group_missing" | "group_lags", true) => {
                "Unless the group was reset on the target, set its offset with `ottla group seek`.".into()
            }
            ("written_after_fork", _) => format!(
                "Stop their producers, and copy what you need. Between Ottla clusters, `ottla link reverse {name}` exports them."
            ),
            ("missing_records" | "extra_records" | "records_differ" | "keys_differ" | "end_offset", true) => {
                format!("A failover aborts open transactions, which the source may have committed. {status} lists them.")
            }
            ("missing_topic", _) => format!("See {status}. An ended link adds no topics, and a deleted mirror is not created again."),
            (
                "setting" | "partition_count" | "missing_records" | "extra_records" | "records_differ" | "keys_differ"
                | "end_offset" | "group_missing" | "group_lags" | "group_skips",
                false,
            ) => format!("Wait for the link and verify again. If the difference stays, see {status}."),
            _ => return finding,
        };
        finding.action(action)
    }
}

/// One partition of a link.
#[derive(Clone, Copy)]
pub enum Mirror {
    Following,
    /// Also after a failover. `fork` is the offset after the last mirrored record.
    Promoted {
        fork: i64,
    },
}

impl Mirror {
    /// Limits the source and the target to what they share. The owner of a promoted topic may delete its records.
    pub fn shared(self, [source, target]: [Bounds; 2]) -> [Bounds; 2] {
        let Mirror::Promoted { fork } = self else {
            return [source, target];
        };
        let start = source.start.max(target.start);
        [Bounds { start, ..source }, target].map(|bounds| Bounds {
            start: bounds.start.min(fork),
            end: bounds.end.min(fork),
            high_watermark: bounds.high_watermark.min(fork),
        })
    }

    /// What equal committed records do not show.
    pub fn judge_bounds(self, source: Bounds, target: Bounds) -> Option<Finding> {
        let (original, copy) = (source.high_watermark, target.high_watermark);
        match self {
            Mirror::Following => (original != copy).then(|| {
                let message =
                    format!("the source ends at offset {original}, and the target at {copy}");
                Finding::difference("end_offset", message)
                    .with("source_offset", original)
                    .with("target_offset", copy)
            }),
            Mirror::Promoted { fork } => (source.start < target.start.min(fork)).then(|| {
                let message = format!(
                    "the target has deleted the records before offset {}; they are not compared",
                    target.start
                );
                Finding::note("target_trimmed", message).with("target_offset", target.start)
            }),
        }
    }

    /// `count` is the number of the source's records from the fork on.
    pub fn judge_late(self, count: u64) -> Option<Finding> {
        let (Mirror::Promoted { fork }, 1..) = (self, count) else {
            return None;
        };
        let records = counted(count, "record");
        let message =
            format!("the link has not copied {records} that the source has from offset {fork} on");
        let finding = Finding::difference("written_after_fork", message);
        Some(finding.with("records", count).with("source_offset", fork))
    }

    /// After a promotion, a group may have read on. Its source offset counts only up to the fork.
    pub fn judge_group(self, Position { source, target }: Position) -> Option<Finding> {
        let (expected, may_be_ahead) = match self {
            Mirror::Following => (source, false),
            Mirror::Promoted { fork } => (source.min(fork), true),
        };
        let resumes =
            |to| format!("it resumes at source offset {source}, but at target offset {to}");
        let finding = match target {
            None => Finding::difference(
                "group_missing",
                format!("source offset {source} has no counterpart on the target"),
            ),
            Some(to) if to < expected => Finding::difference("group_lags", resumes(to)),
            Some(to) if to > expected && !may_be_ahead => {
                Finding::difference("group_skips", resumes(to))
            }
            Some(_) => return None,
        };
        let finding = finding
            .with("source_offset", source)
            .with("target_offset", target);
        Some(finding.with("expected_target_offset", expected))
    }
}
