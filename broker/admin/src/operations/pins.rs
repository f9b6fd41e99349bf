//! Shows and clears pins, which keep the balancer from moving a partition.

use kafka_protocol::ResponseError;
use ottla_proto::metadata::UNPIN_TAG;

use super::partitions::{self, Outcome, Placement};
use super::reassignments;
use crate::groups::Selection;
use crate::metadata::Metadata;
use crate::offsets::TopicPartition;
use crate::{Cluster, Error, Result, topics};

const UNSUPPORTED: &str = "pins cannot be shown or cleared: a broker is not Ottla, or runs an earlier release. Upgrade all nodes";

/// `None` if the broker does not report pins.
pub fn is_pinned(metadata: &Metadata, topic: &str, partition: i32) -> Option<bool> {
    let pinned = metadata.topics.get(topic)?.pinned.as_ref()?;
    Some(pinned.contains(&partition))
}

/// The pinned partitions among the selected ones.
pub async fn list(
    cluster: &Cluster,
    selections: &[Selection],
) -> Result<(Metadata, Vec<Placement>)> {
    let (metadata, mut placements) = partitions::select(cluster, selections).await?;
    if metadata.topics.values().any(|topic| topic.pinned.is_none()) {
        return Err(Error::invalid(UNSUPPORTED));
    }
    placements.retain(|p| is_pinned(&metadata, &p.topic, p.state.partition) == Some(true));
    Ok((metadata, placements))
}

pub async fn unpin(cluster: &Cluster, placements: &[Placement]) -> Result<Outcome> {
    let changes = placements.iter();
    let changes = changes.map(|p| (&p.topic[..], p.state.partition, Some(&[][..])));
    let mut outcome =
        reassignments::alter(cluster, "unpin", Some(UNPIN_TAG), changes.collect()).await?;
    for error in &mut outcome.errors {
        if error.code() == Some(ResponseError::InvalidReplicaAssignment) {
            *error = Error::invalid(UNSUPPORTED);
        }
    }
    wait_until_visible(cluster, &outcome.changed, false).await;
    Ok(outcome)
}

pub(super) async fn wait_until_visible(
    cluster: &Cluster,
    partitions: &[TopicPartition],
    pinned: bool,
) {
    topics::wait_until(|| async {
        let metadata = cluster.metadata().await?;
        let mut all = partitions.iter();
        Ok(all.all(|(topic, number)| is_pinned(&metadata, topic, *number) != Some(!pinned)))
    })
    .await;
}
