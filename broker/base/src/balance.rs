//! The balancer's plan, as the active controller sends it to `ottla cluster balance`.

use serde::{Deserialize, Serialize};

/// A ListPartitionReassignments request with this tagged field gets the [`Plan`] as JSON in the same field.
pub const PLAN_TAG: i32 = 20_309;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Plan {
    /// `ottla.rebalance.enable`. If false, only the steps that repair placement happen.
    pub enabled: bool,
    /// Sizes or traffic are still being measured, so further steps may follow.
    pub measuring: bool,
    /// With the moves in progress counted at their destinations.
    pub brokers: Vec<BrokerLoad>,
    pub steps: Vec<Step>,
    /// The steps end at a split or at the limit of the listing.
    pub truncated: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BrokerLoad {
    pub id: i32,
    pub rack: Option<String>,
    pub groups: usize,
    pub stored_bytes: u64,
    /// Writes to all its replicas.
    pub replicated_bytes_per_second: u64,
    /// Writes to the partitions whose preferred leader it is.
    pub leader_bytes_per_second: u64,
    pub leader_partitions: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Step {
    pub action: Action,
    pub group: u32,
    pub partitions: u32,
    pub bytes: u64,
    /// The members before and after the step, the preferred leader first.
    pub from: Vec<i32>,
    pub to: Vec<i32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Action {
    /// A move that is in progress.
    Moving,
    Move,
    /// Changes the preferred leader, and copies nothing.
    Reorder,
    Split,
}

impl Action {
    pub fn name(self) -> &'static str {
        match self {
            Action::Moving => "moving",
            Action::Move => "move",
            Action::Reorder => "reorder",
            Action::Split => "split",
        }
    }
}

impl Step {
    pub fn new(action: Action, group: u32) -> Step {
        Step {
            action,
            group,
            partitions: 0,
            bytes: 0,
            from: Vec::new(),
            to: Vec::new(),
        }
    }
}
