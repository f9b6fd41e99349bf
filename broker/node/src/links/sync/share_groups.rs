//! Reads where the source's share groups continue.
//!
//! Kafka stores a start offset only with the next acknowledgement, and reveals none above it. So a group continues at
//! the end of a partition if its lag is 0, and otherwise gets again what it has acknowledged above the start offset.

use std::collections::{BTreeMap, BTreeSet};

use ottla_wire::streams::share_offsets::{AskedGroup, Group, ShareOffsetsRequest};

use super::groups::{Commit, SourceGroup, collect};
use crate::links::source::Source;

async fn describe(
    source: &Source,
    broker: &str,
    groups: &[SourceGroup],
) -> Result<Vec<Group>, String> {
    let asked = groups.iter().map(|group| AskedGroup {
        group_id: group.id.to_string(),
        topics: None,
    });
    let groups = asked.collect();
    let response = source
        .call(broker, 0..=1, &ShareOffsetsRequest { groups })
        .await;
    Ok(response?.groups)
}

pub(super) async fn read_start_offsets(
    source: &Source,
    broker: &str,
    groups: &mut [SourceGroup],
) -> Result<(), String> {
    let first = describe(source, broker, groups).await?;
    let topics = first.iter().flat_map(|group| &group.topics);
    let topics = BTreeSet::from_iter(topics.map(|topic| topic.topic_name.as_str()));
    // Read before the lag, so that a lag of 0 covers all offsets below them.
    let mut ends = BTreeMap::new();
    if !topics.is_empty() {
        let listing = source.list(Some(&Vec::from_iter(topics))).await?;
        ends = source.ends(&listing, false).await;
    }
    for answer in describe(source, broker, groups).await? {
        let Some(group) = groups
            .iter_mut()
            .find(|group| *group.id == *answer.group_id)
        else {
            continue;
        };
        let mut partitions = Vec::new();
        for topic in &answer.topics {
            for each in &topic.partitions {
                let name = (topic.topic_name.clone(), each.partition_index);
                let end = ends.get(&name).and_then(|end| end.clone().ok());
                let mut offset = each.start_offset;
                match end.zip(each.lag.0).filter(|_| offset >= 0) {
                    Some((end, 0)) => offset = offset.max(end),
                    Some((end, lag)) if end - offset > lag => group.repeats.push(name),
                    _ => {}
                }
                partitions.push((
                    &*topic.topic_name,
                    each.partition_index,
                    each.error_code,
                    Commit {
                        offset,
                        leader_epoch: None,
                        metadata: String::new(),
                    },
                ));
            }
        }
        group.offsets = collect(answer.error_code, partitions.into_iter());
    }
    Ok(())
}
