//! A node that stops takes its replicas along. Where others are missing, too, it waits for them a while
//! (`ottla.shutdown.wait.ms`): without both a majority may be gone.

use std::time::Duration;

use ottla_proto::ids::NodeId;
use ottla_proto::metadata::{Group, Image};
use tokio::time::timeout;

use crate::cluster::quorum_readiness::Voting;
use crate::metadata::Metadata;
use crate::metadata::replicas::is_behind;

/// Returns once all others are in sync in what they share with this node, or time is up. The controller knows
/// already that this one stops.
pub async fn wait_for_others(metadata: &Metadata, voting: &Voting) {
    let wait_ms = metadata.config().lifecycle.shutdown_wait_ms;
    if wait_ms == 0 {
        return;
    }
    let whole = async { tokio::join!(wait_for_replicas(metadata), voting.wait_for_others()) };
    if timeout(Duration::from_millis(wait_ms), whole)
        .await
        .is_err()
    {
        tracing::warn!(
            "controlled shutdown timed out; stopping although replicas on other nodes have not caught up"
        );
    }
}

async fn wait_for_replicas(metadata: &Metadata) {
    let me = metadata.node_id();
    if misses_somebody(&metadata.current(), me) {
        tracing::info!(
            "controlled shutdown: replicas on other brokers have not caught up; waiting for them"
        );
        let mut image = metadata.watch();
        let _ = image.wait_for(|image| !misses_somebody(image, me)).await;
    }
}

fn misses_somebody(image: &Image, me: NodeId) -> bool {
    let leaves = |id| {
        let broker = image.broker(id);
        broker.is_some_and(|broker| broker.in_controlled_shutdown)
    };
    let mut used = image.groups().filter(|group| group.partitions > 0);
    used.any(|group| is_short(group, me, &leaves))
}

/// Whether another member is behind or gone. Where all others leave, everything is being stopped, and nobody comes back.
fn is_short(group: &Group, me: NodeId, leaves: &dyn Fn(NodeId) -> bool) -> bool {
    let others = || group.members.iter().copied().filter(|id| *id != me);
    group.members.contains(&me) && others().any(|id| is_behind(group, id)) && !others().all(leaves)
}

#[cfg(test)]
mod tests {
    use ottla_proto::ids::GroupId;

    use super::*;

    #[test]
    fn who_is_waited_for() {
        let group = |in_sync: &[NodeId]| Group {
            id: GroupId(3),
            members: [1, 2, 3].into(),
            former: [].into(),
            leaving: [].into(),
            founders: [].into(),
            leader: Some(1),
            leader_epoch: 1,
            in_sync: in_sync.into(),
            partitions: 1,
            by_hand: false,
            settled: Default::default(),
        };
        for (case, me, in_sync, leaving, expected) in [
            ("all are there", 1, &[1, 2, 3][..], &[][..], false),
            ("another is gone", 1, &[1, 2], &[], true),
            ("it is behind itself", 3, &[1, 2], &[], false),
            ("no member", 4, &[1, 2], &[], false),
            ("another restarts", 1, &[1, 2], &[1, 3], true),
            ("everybody stops", 1, &[1, 2], &[1, 2, 3], false),
        ] {
            let short = is_short(&group(in_sync), me, &|id| leaving.contains(&id));
            assert_eq!(short, expected, "{case}");
        }
    }
}
