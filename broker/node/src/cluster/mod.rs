//! Tasks that bring this node in line with the cluster metadata, and the controller's RPC service.

mod blocked_repairs;
pub mod connection_offers;
pub mod control_service;
pub mod controlled_shutdown;
pub mod controller_reachability;
pub mod controller_takeover;
pub mod controller_tasks;
pub mod deletion_wait;
pub mod disk_usage;
pub mod fenced_takeover;
pub mod group_removal;
pub mod leader_monitor;
pub mod membership;
pub mod partition_migration;
pub mod preferred_leader;
pub mod quorum_members;
pub mod quorum_readiness;
pub mod reconcile;
mod recoveries;
pub mod session_monitor;
mod session_service;
mod splits;
pub mod storage_failure;
pub mod voter_changes;
