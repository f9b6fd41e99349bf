//! The role in which a broker serves a partition of a fetch (KIP-392), and the offsets that it accepts in that role.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use ottla_node::partitions::topics::{Replica, Unavailable};
use ottla_proto::ids::NodeId;
use ottla_proto::metadata::Image;
use ottla_raft::{Bounds, node_of};

use crate::kafka::services::Services;

/// As what this broker answers for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    /// The leader, to a consumer that had better ask this broker.
    Pointer(NodeId),
    /// A follower, to a consumer in its rack.
    Nearest,
    /// The same, but it may have missed a revocation, and so refers the consumer to the leader.
    Stale,
}

/// The roles at one moment. Leadership is checked once per Raft group, not once per partition.
pub(super) struct Roles<'a> {
    image: Arc<Image>,
    /// The consumer's rack, if consumers may fetch from followers.
    rack: Option<&'a str>,
    is_in_rack: bool,
    /// The ACLs and users may be outdated. A leader then names no follower, which would send the consumer back.
    is_stale: bool,
    /// By the group's address, the partition's epoch base and the client's leader epoch.
    known: BTreeMap<(usize, Option<i32>, i32), Result<GroupRole, Unavailable>>,
}

enum GroupRole {
    /// With the brokers that the consumer should fetch from instead, if any.
    Leader(Vec<NodeId>),
    Nearest,
}

impl<'a> Roles<'a> {
    pub fn new(services: &Services, rack: Option<&'a str>) -> Roles<'a> {
        let metadata = &services.metadata;
        Roles {
            image: metadata.current(),
            rack,
            is_in_rack: rack.is_some() && metadata.config().rack.as_deref() == rack,
            is_stale: rack.is_some() && services.security.freshness.is_stale(),
            known: BTreeMap::new(),
        }
    }

    /// `client_epoch` is the leader epoch that the client knows, or -1.
    pub fn of(
        &mut self,
        replica: &Replica,
        partition: i32,
        client_epoch: i32,
    ) -> Result<Role, Unavailable> {
        let group = Arc::as_ptr(&replica.group).addr();
        let key = (group, replica.partition.epoch_base(), client_epoch);
        let check = || match replica.lead(client_epoch) {
            Ok(_) => {
                let nearer = self.rack.map(|rack| nearer(&self.image, replica, rack));
                Ok(GroupRole::Leader(nearer.unwrap_or_default()))
            }
            Err(Unavailable::NotLeader) if self.is_in_rack => {
                let follows = replica.follow(&self.image, client_epoch);
                follows.map(|()| GroupRole::Nearest)
            }
            Err(error) => Err(error),
        };
        match self.known.entry(key).or_insert_with(check) {
            Ok(GroupRole::Leader(nearer)) if nearer.is_empty() || self.is_stale => Ok(Role::Leader),
            Ok(GroupRole::Leader(nearer)) => {
                Ok(Role::Pointer(nearer[partition as usize % nearer.len()]))
            }
            Ok(GroupRole::Nearest) if self.is_stale => Ok(Role::Stale),
            Ok(GroupRole::Nearest) => Ok(Role::Nearest),
            Err(error) => Err(*error),
        }
    }
}

/// The in-sync replicas in the consumer's rack that are not under repair. Empty if the leader is in that rack too.
fn nearer(image: &Image, replica: &Replica, rack: &str) -> Vec<NodeId> {
    let is_there = |id: &NodeId| {
        let broker = image.broker(*id).filter(|broker| broker.is_active());
        broker.is_some_and(|broker| broker.rack.as_deref() == Some(rack))
    };
    let in_sync = image
        .group(replica.group.id)
        .map(|group| &group.in_sync[..]);
    let in_sync = in_sync.unwrap_or_default().iter().copied();
    let is_intact = |id: &NodeId| !replica.group.is_repairing(*id);
    let there: Vec<NodeId> = in_sync.filter(is_there).filter(is_intact).collect();
    match there.contains(&replica.group.node()) {
        true => Vec::new(),
        false => there,
    }
}

/// The leader that a follower has heard from, unless its process is known to be gone.
pub(super) fn other_leader(replica: &Replica) -> Option<NodeId> {
    let (leader, _) = replica.group.heard_leader()?;
    Some(node_of(leader)).filter(|node| *node != replica.group.node())
}

/// The error for a fetch at `offset`, if any. A follower leaves the offsets that it is repairing to the leader.
pub(super) fn offset_error(
    role: Role,
    replica: &Replica,
    offset: i64,
    bounds: Bounds,
) -> Option<ResponseError> {
    let partition = &replica.partition;
    range_error(role, offset, bounds, || partition.log_end_offset()).or_else(|| {
        let is_under_repair = role == Role::Nearest && offset < replica.group.repair_end(partition);
        is_under_repair.then_some(ResponseError::NotLeaderOrFollower)
    })
}

/// The error for an offset outside the log. OFFSET_OUT_OF_RANGE makes a consumer reset its position, so it is
/// never the response for an offset that may have been acknowledged.
fn range_error(
    role: Role,
    offset: i64,
    bounds: Bounds,
    log_end_offset: impl FnOnce() -> i64,
) -> Option<ResponseError> {
    match role {
        Role::Stale => Some(ResponseError::NotLeaderOrFollower),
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
            assert_eq!(error(Role::Stale), Some(NotLeaderOrFollower));
        }
    }
}
