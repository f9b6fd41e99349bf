//! Leader hints in Produce and Fetch responses (KIP-951).
//!
//! A client follows a hint without a backoff, so no hint is better than an outdated one.

use ottla_node::metadata::replicas::newest_leader;
use ottla_proto::ids::NodeId;
use ottla_proto::metadata::Topic;

use super::brokers::endpoint;
use crate::kafka::services::Services;

pub(super) struct LeaderHint {
    pub leader_id: NodeId,
    pub leader_epoch: i32,
    pub host: String,
    pub port: i32,
    pub rack: Option<String>,
}

/// The partition's leader and its endpoint for `listener`, if another broker is known to lead it.
pub(super) fn leader_hint(
    services: &Services,
    listener: &str,
    topic: &Topic,
    index: i32,
) -> Option<LeaderHint> {
    // The caller's `topic` may predate a move of the partition.
    let image = services.metadata.current();
    let partitions = &image.topic_by_id(topic.id)?.partitions;
    let partition = partitions.get(usize::try_from(index).ok()?)?;
    // During a move, the old group stops serving the partition before the metadata names the new one.
    if image.partition_move(partition.id).is_some() {
        return None;
    }
    let group = image.group(partition.group)?;
    // A local replica that follows no leader knows better than the metadata: the leader is gone, or an election is on.
    let heard = match services.topics.groups().get(group.id) {
        Some(own) => Some(own.heard_leader()?),
        None => None,
    };
    let (leader, term) = newest_leader(group, heard);
    let leader_id = leader.filter(|id| *id != services.metadata.node_id())?;
    let broker = image.live_broker(leader_id)?;
    let endpoint = endpoint(broker, listener)?;
    Some(LeaderHint {
        leader_id,
        leader_epoch: term + partition.epoch_base,
        host: endpoint.host.clone(),
        port: endpoint.port.into(),
        rack: broker.rack.clone(),
    })
}
