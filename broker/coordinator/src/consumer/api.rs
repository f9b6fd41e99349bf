//! Requests, replies and settings of the consumer protocol.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::{Assignor, Viewer};
use crate::GroupState;

/// A topic id and a partition index.
pub type Partition = (Uuid, i32);
pub type Assignment = BTreeSet<Partition>;

/// The member epoch with which a member leaves.
pub const LEAVE_EPOCH: i32 = -1;
/// The member epoch with which a static member leaves and keeps its partitions until its session ends.
pub const STATIC_LEAVE_EPOCH: i32 = -2;

/// Groups partitions that are ordered by topic id.
pub fn by_topic<'a>(partitions: impl IntoIterator<Item = &'a Partition>) -> Vec<(Uuid, Vec<i32>)> {
    let mut topics: Vec<(Uuid, Vec<i32>)> = Vec::new();
    for &(topic, index) in partitions {
        match topics.last_mut().filter(|(last, _)| *last == topic) {
            Some((_, indexes)) => indexes.push(index),
            None => topics.push((topic, vec![index])),
        }
    }
    topics
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerConfig {
    /// `group.consumer.max.size`.
    pub max_size: usize,
    /// `group.consumer.assignors`. The first is the default.
    pub assignors: Vec<Assignor>,
    /// `group.consumer.migration.policy`: whether a classic group with members may be converted.
    pub may_upgrade: bool,
    /// The same for the conversion back.
    pub may_downgrade: bool,
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        ConsumerConfig {
            max_size: i32::MAX as usize,
            assignors: vec![Assignor::Uniform, Assignor::Range],
            may_upgrade: true,
            may_downgrade: true,
        }
    }
}

/// ConsumerGroupHeartbeat. `None` means unchanged since the member's last heartbeat.
#[derive(Debug, Clone, Default)]
pub struct ConsumerHeartbeat {
    pub group_id: String,
    pub member_id: String,
    /// 0 to join.
    pub member_epoch: i32,
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub rebalance_timeout_ms: Option<i32>,
    pub topics: Option<BTreeSet<String>>,
    /// A regular expression in RE2 syntax. Empty for none.
    pub pattern: Option<String>,
    pub assignor: Option<String>,
    pub owned: Option<Assignment>,
    pub client_id: String,
    pub client_host: String,
    /// v1+: the client generates its member id (KIP-1082).
    pub requires_member_id: bool,
    /// Restricts the member's regular expression. `None` if the broker has no authorizer.
    pub viewer: Option<Viewer>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeated {
    pub member_id: String,
    pub member_epoch: i32,
    pub heartbeat_interval_ms: i32,
    /// `None` if it is unchanged.
    pub assignment: Option<Assignment>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedConsumerGroup {
    pub state: GroupState,
    pub group_epoch: i32,
    pub assignment_epoch: i32,
    pub assignor: Assignor,
    pub members: Vec<DescribedConsumer>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedConsumer {
    pub member_id: String,
    pub member_epoch: i32,
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub topics: Vec<String>,
    pub pattern: String,
    /// Includes the partitions that the member has yet to revoke.
    pub assignment: Vec<AssignedTopic>,
    pub target: Vec<AssignedTopic>,
    pub is_classic: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedTopic {
    pub id: Uuid,
    pub name: String,
    pub partitions: Vec<i32>,
}
