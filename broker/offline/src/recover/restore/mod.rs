//! Restores a cluster from volume snapshots that were taken at different times (decision 47).
//!
//! Each node makes an [`Inventory`]. One [`Plan`] is computed from all of them, and each node applies it. Only
//! `commands.rs` uses files, the clock or random numbers, so a simulation can run the rest.

mod apply;
pub(super) mod commands;
mod document;
mod inventory;
mod partitions;
mod plan;
mod report;
mod volumes;

use ottla_log::StoreError;
use ottla_node::base::identity::IdentityError;
use ottla_proto::ids::{GroupId, NodeId};

pub(super) use apply::is_interrupted;
pub use inventory::Inventory;
pub use plan::Plan;
pub use report::Report;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the metadata cannot be read: {0}. Use the same release of ottla for all steps")]
    Metadata(String),
    #[error("no inventory has readable metadata. Check the data directories with `ottla doctor`")]
    NoMetadata,
    #[error("no inventory belongs to a broker, so there are no records to restore")]
    NoBroker,
    #[error(
        "node {0} has Raft group {1} from a split that the newest readable metadata lacks. Use an earlier snapshot of \
         that node, or a later one of another node"
    )]
    UnknownSplit(NodeId, GroupId),
    #[error(
        "there are two inventories of node {0}. Use only that of the data directory that it will start on"
    )]
    Duplicate(NodeId),
    #[error("node {node} belongs to cluster {found}, but {other} belongs to cluster {expected}")]
    OtherCluster {
        node: NodeId,
        found: String,
        other: String,
        expected: String,
    },
    #[error(
        "no inventory for node {0}. Add the missing ones or, if those volumes are gone, name them in --lost"
    )]
    Missing(String),
    #[error("--lost names node {0}, which has an inventory")]
    NotLost(NodeId),
    #[error("{0} names node {1}, which is not part of this cluster")]
    UnknownNode(&'static str, NodeId),
    #[error("partition {0} has too few leader epochs left to be restored")]
    NoEpochs(String),
    #[error(
        "the plan has no inventory of node {0}. Make a new plan that includes it, or start it on an empty directory"
    )]
    NotPlanned(NodeId),
    #[error(
        "this is not the data directory that the inventory of node {0} was made from: its directory.id differs"
    )]
    OtherDirectory(NodeId),
    #[error(
        "Raft group {0} has changed since the inventory was made: the node has run, or this is another snapshot. Put \
         the snapshot back, or begin again with new inventories"
    )]
    Changed(GroupId),
    #[error(
        "another plan, {0}, has been applied to this data directory. All nodes need the same plan: use that one, or put \
         the snapshot back"
    )]
    OtherPlan(String),
    #[error("--node-id is only for the controller that the plan starts on an empty directory")]
    NodeIdNotNeeded,
}

#[cfg(test)]
mod tests;
