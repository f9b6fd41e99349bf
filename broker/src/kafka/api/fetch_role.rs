//! The role in which a broker serves a partition of a fetch (KIP-392), and the offsets that it accepts in that role.

use kafka_protocol::error::ResponseError;
use ottla_proto::ids::NodeId;
use ottla_proto::metadata::Image;
use ottla_raft::{Bounds, node_of};

use crate::partitions::topics::{Replica, Unavailable};

/// As what this broker answers for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    /// The leader, to a consumer that had better ask this broker.
    Pointer(NodeId),
    /// A follower, to a consumer in its rack.
    Nearest,
}

impl Role {
    /// Whether the replica still is what it was taken for.
    pub(super) fn check(self, replica: &Replica) -> Result<(), Unavailable> {
        match self {
            Role::Leader | Role::Pointer(_) => replica.lead(-1).map(|_| ()),
            Role::Nearest => replica.epoch_base().map(|_| ()),
        }
    }
}

/// Another broker in the consumer's rack that has what the leader has. None if the leader is there, too.
pub(super) fn nearest(
    image: &Image,
    replica: &Replica,
    rack: &str,
    partition: i32,
) -> Option<NodeId> {
    let group = image.group(replica.group.id)?;
    let is_there = |id: &&NodeId| {
        let broker = image.broker(**id).filter(|broker| broker.is_active());
        broker.is_some_and(|broker| broker.rack.as_deref() == Some(rack))
    };
    let there: Vec<&NodeId> = group.in_sync.iter().filter(is_there).collect();
    match there.contains(&&replica.group.node()) || there.is_empty() {
        true => None,
        false => Some(*there[partition as usize % there.len()]),
    }
}

/// The leader that a follower has heard from, unless its process is known to be gone.
pub(super) fn other_leader(replica: &Replica) -> Option<NodeId> {
    let (leader, _) = replica.group.heard_leader()?;
    Some(node_of(leader)).filter(|node| *node != replica.group.node())
}

/// The error for a fetch at `offset`, if any. OFFSET_OUT_OF_RANGE makes a consumer reset its position, so it is
/// never the response for an offset that may have been acknowledged.
pub(super) fn range_error(
    role: Role,
    offset: i64,
    bounds: Bounds,
    log_end_offset: impl FnOnce() -> i64,
) -> Option<ResponseError> {
    match role {
        // Deletions are committed before any replica applies them.
        _ if offset < bounds.log_start_offset => Some(ResponseError::OffsetOutOfRange),
        _ if offset <= bounds.high_watermark => None,
        // A follower can be arbitrarily far behind, for example after a restart, and the consumer may still take it
        // for the leader. This error makes the consumer refresh its metadata and ask the leader.
        Role::Nearest => Some(ResponseError::NotLeaderOrFollower),
        // A follower can apply a committed entry, and serve it, before the leader does.
        Role::Leader | Role::Pointer(_) => {
            (offset > log_end_offset()).then_some(ResponseError::OffsetOutOfRange)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_that_may_be_acknowledged_is_never_out_of_range() {
        use ResponseError::{NotLeaderOrFollower, OffsetOutOfRange};
        let bounds = Bounds {
            log_start_offset: 10,
            high_watermark: 20,
        };
        for (offset, leader, follower) in [
            (9, Some(OffsetOutOfRange), Some(OffsetOutOfRange)),
            (10, None, None),
            (20, None, None),
            (21, None, Some(NotLeaderOrFollower)),
            (25, None, Some(NotLeaderOrFollower)),
            (26, Some(OffsetOutOfRange), Some(NotLeaderOrFollower)),
        ] {
            let error = |role| range_error(role, offset, bounds, || 25);
            assert_eq!(error(Role::Leader), leader, "offset {offset}");
            assert_eq!(error(Role::Pointer(2)), leader, "offset {offset}");
            assert_eq!(error(Role::Nearest), follower, "offset {offset}");
        }
    }
}
