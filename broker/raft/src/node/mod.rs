//! All Raft groups of one node, and its side of the peer protocol.

mod connectivity;
mod disk_monitor;
pub mod group_manager;
mod heartbeat;
pub mod memory_network;
mod raft_core;
pub mod rpc_handler;
pub mod snapshot_receive;
pub mod telemetry;
