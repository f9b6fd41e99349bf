//! Pairs the committed offsets of the source's groups with those on the target.

use std::collections::BTreeMap;

use serde_json::Value;

use super::log::Position;
use super::{Selection, Side};
use crate::migrate::cluster::Partition;
use crate::migrate::groups::{self, Committed, Group, Groups};
use crate::migrate::report::{Finding, Report, Severity};

#[derive(Default)]
pub struct Positions {
    pub by_partition: BTreeMap<Partition, Vec<(String, Position)>>,
    /// The name and the number of partitions of each group that has offsets in the compared topics.
    pub rows: Vec<Vec<Value>>,
}

/// `topics` is sorted.
pub(super) async fn read(
    source: &Side,
    target: &Side,
    topics: &[&str],
    selection: &Selection,
    report: &mut Report,
) -> Result<Positions, String> {
    let mut positions = Positions::default();
    let pattern = selection.groups.as_ref();
    let link = selection.link.as_ref();
    if pattern
        .into_iter()
        .chain(link.map(|link| &link.groups))
        .any(|pattern| pattern.is_empty())
    {
        return Ok(positions);
    }
    let (Some(originals), Some(copies)) = (list(source, report).await, list(target, report).await)
    else {
        return Ok(positions);
    };
    let exists = |name: &str| originals.all.contains_key(name);
    let names: Vec<&str> = originals.all.keys().map(String::as_str).collect();
    if let Some(part) = pattern.and_then(|pattern| pattern.unmatched(&names)) {
        return Err(format!(
            "--groups: '{part}' matches no group of the source. It must match a whole name; '' compares none"
        ));
    }
    if originals.may_hide && !pattern.is_some_and(|pattern| pattern.lists_only(exists)) {
        report.add(Finding::hidden("groups", "source"));
    }
    // Only a link copies the start offsets of share groups.
    let is_comparable = |group: &Group| link.is_some() || group.kind != "share";
    for (name, group) in &originals.all {
        if !is_comparable(group) && selection.has_group(name) {
            let message = "a share group has no committed offsets to compare";
            report.add(
                Finding::new(Severity::NotChecked, "group_position", message)
                    .with("group", &name[..]),
            );
        }
    }
    let wanted = |name: &str, group: &Group| {
        exists(name) && selection.has_group(name) && is_comparable(group)
    };
    let mut on_target = copies.committed(&target.cluster, wanted).await;
    for (name, on_source) in originals.committed(&source.cluster, wanted).await {
        let failed = |what, failure| {
            Finding::failed("group_position", what, &failure, "Describe on the group")
        };
        let selected = |mut offsets: Committed| {
            offsets.retain(|(topic, _), _| topics.binary_search(&topic.as_str()).is_ok());
            offsets
        };
        let on_source = on_source.map(selected);
        let on_target = on_target.remove(&name).map(|result| result.map(selected));
        let is_empty =
            |result: &Result<Committed, _>| result.as_ref().is_ok_and(BTreeMap::is_empty);
        if is_empty(&on_source) && on_target.as_ref().is_none_or(is_empty) {
            continue;
        }
        let count = on_source.as_ref().ok().map(BTreeMap::len);
        positions
            .rows
            .push(vec![name.as_str().into(), count.into()]);
        let finding = match (on_source, on_target) {
            (Err(failure), _) => Some(failed("its offsets on the source", failure)),
            (_, Some(Err(failure))) => Some(failed("its offsets on the target", failure)),
            (_, None) if copies.may_hide => Some(Finding::hidden("groups", "target")),
            (Ok(on_source), on_target) => {
                let mut on_target = on_target.and_then(Result::ok).unwrap_or_default();
                for (partition, source) in on_source {
                    let target = on_target.remove(&partition);
                    let groups = positions.by_partition.entry(partition).or_default();
                    groups.push((name.clone(), Position { source, target }));
                }
                on_target.retain(|(topic, _), _| !link.is_some_and(|link| link.is_promoted(topic)));
                report.extend(on_target.iter().map(|(partition, offset)| {
                    only_on_target(*offset)
                        .with("group", &name[..])
                        .at(partition)
                }));
                let message = "it has members on the source, so its offsets may have moved since they were read";
                originals.all[&name]
                    .has_members
                    .then(|| Finding::note("group_active", message))
            }
        };
        report.extend(finding.map(|finding| finding.with("group", name)));
    }
    Ok(positions)
}

fn only_on_target(offset: i64) -> Finding {
    let message = format!(
        "it resumes at target offset {offset}, but has no offset on the source, where auto.offset.reset applies"
    );
    Finding::difference("group_extra", message)
        .action("Unless the group has already moved, remove the offset with `ottla group delete-offsets`.")
        .with("target_offset", offset)
}

async fn list(side: &Side, report: &mut Report) -> Option<Groups> {
    let what = format!("the {}'s groups", side.cluster.side);
    let listed = groups::list(&side.cluster, &side.listing).await;
    let failed = |failure| {
        report.add(Finding::failed(
            "groups",
            what,
            &failure,
            "Describe on the cluster",
        ))
    };
    let listed = listed.map_err(failed).ok()?;
    if !listed.has_checked_coordinators {
        report.add(Finding::unchecked_coordinators(side.cluster.side));
    }
    Some(listed)
}

impl Positions {
    /// One finding for each group that has a position in a partition that was not compared.
    pub fn uncompared(&self) -> Vec<Finding> {
        let mut partitions: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for ((topic, index), groups) in &self.by_partition {
            for (group, _) in groups {
                partitions
                    .entry(group)
                    .or_default()
                    .push(format!("{topic}-{index}"));
            }
        }
        let finding = |(group, names): (&str, Vec<String>)| {
            let message = "it has offsets in partitions that are missing or cannot be read";
            let finding = Finding::new(Severity::NotChecked, "group_position", message);
            finding.with("group", group).names("partitions", names)
        };
        partitions.into_iter().map(finding).collect()
    }
}
