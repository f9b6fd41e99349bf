//! Delays the response to a topic's deletion until no broker that clients are sent to can acknowledge its records.
//!
//! A majority with one replica that knows of the deletion acknowledges nothing, so a stale broker delays only the
//! deletion of partitions that it can commit alone or with other stale ones.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ottla_client::Backoff;
use ottla_proto::ids::NodeId;
use ottla_proto::metadata::Image;
use ottla_raft::Groups;
use tokio::time::{Instant, sleep, timeout_at};
use uuid::Uuid;

use crate::controller_client::{ControlError, Controllers};
use crate::metadata::Metadata;

const FIRST_DELAY: Duration = Duration::from_millis(2);
const MAX_DELAY: Duration = Duration::from_millis(500);

/// On the active controller, after the deletion has committed.
pub struct DeletionWait<'a> {
    pub metadata: &'a Metadata,
    pub controllers: &'a Controllers,
    pub groups: &'a Groups,
}

impl DeletionWait<'_> {
    /// `before` has the topics. Returns those that can still take records at the deadline.
    pub async fn run(&self, before: &Image, mut topics: Vec<Uuid>, deadline: Instant) -> Vec<Uuid> {
        let offset = self.metadata.current().applied_offset();
        let sets = topics.iter().flat_map(|id| replica_sets(before, *id));
        let mut stale: BTreeSet<NodeId> = sets.flatten().copied().collect();
        stale.remove(&self.metadata.node_id());
        let mut current: FuturesUnordered<_> = stale
            .iter()
            .map(|node| self.until_current(*node, offset))
            .collect();
        loop {
            let is_stale =
                |set: &&[NodeId]| set.iter().filter(|n| stale.contains(n)).count() * 2 > set.len();
            topics.retain(|id| replica_sets(before, *id).iter().any(is_stale));
            if topics.is_empty() {
                return topics;
            }
            match timeout_at(deadline, current.next()).await {
                Ok(Some(node)) => stale.remove(&node),
                _ => return topics,
            };
        }
    }

    /// Also returns once the broker is fenced or has stopped: it catches up before clients are sent to it again.
    async fn until_current(&self, node: NodeId, offset: i64) -> NodeId {
        let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
        while self.metadata.current().live_broker(node).is_some()
            && !self.groups.is_process_gone(node)
        {
            match self.controllers.own_state_at(node).await {
                Ok(state) if state.metadata_offset >= offset => break,
                // An older release does not report its offset.
                Err(ControlError::Refused(_)) => break,
                _ => sleep(backoff.next_exact_delay()).await,
            }
        }
        node
    }
}

/// During a move, the former replicas can still form a majority.
fn replica_sets(image: &Image, topic: Uuid) -> BTreeSet<&[NodeId]> {
    let partitions = image
        .topic_by_id(topic)
        .into_iter()
        .flat_map(|topic| &topic.partitions);
    let groups = partitions.filter_map(|partition| image.group(partition.group));
    groups
        .flat_map(|group| [&*group.members, &*group.former])
        .collect()
}
