//! Applies the offsets that `ottla migrate verify` has found for the target's groups.

use std::collections::BTreeMap;

use super::cluster::Partition;
use super::report::{Finding, Report, Severity};
use crate::groups::{self, Selection, Target};
use crate::{Cluster, Result};

type Offsets = BTreeMap<Partition, i64>;

/// A note can have an expected offset too, but its group resets on both clusters and is left alone.
fn seek(finding: &Finding) -> Option<(String, Partition, i64)> {
    if finding.severity != Severity::Difference {
        return None;
    }
    let number = |key: &str| finding.details.get(key)?.as_i64();
    let text = |key: &str| Some(finding.details.get(key)?.as_str()?.to_owned());
    let offset =
        number("expected_target_offset").filter(|to| Some(*to) != number("target_offset"))?;
    Some((
        text("group")?,
        (text("topic")?, number("partition")? as i32),
        offset,
    ))
}

async fn apply(target: &Cluster, group: &str, offsets: &Offsets) -> Result<()> {
    let mut topics = BTreeMap::<&str, Vec<i32>>::new();
    offsets
        .keys()
        .for_each(|(topic, index)| topics.entry(topic).or_default().push(*index));
    let topics = topics.into_iter().map(|(topic, partitions)| Selection {
        topic: topic.to_owned(),
        partitions: Some(partitions),
    });
    let mut plan = groups::plan_seek(target, group, &Vec::from_iter(topics), Target::Start).await?;
    for change in &mut plan.changes {
        change.new_offset = offsets[&(change.topic.clone(), change.partition)];
    }
    groups::apply_seek(target, &plan).await
}

/// Returns a finding for each group that the report has offsets for.
pub async fn apply_seeks(target: &Cluster, report: &Report) -> Vec<Finding> {
    let mut by_group = BTreeMap::<String, Offsets>::new();
    for (group, partition, offset) in report.findings().iter().filter_map(seek) {
        by_group.entry(group).or_default().insert(partition, offset);
    }
    let mut findings = Vec::new();
    for (group, offsets) in by_group {
        let finding = match apply(target, &group, &offsets).await {
            Ok(()) => Finding::note("group_moved", "its offsets on the target were set"),
            Err(error) => Finding::note("group_not_moved", error.to_string()),
        };
        findings.push(finding.with("group", group).with("count", offsets.len()));
    }
    findings
}
