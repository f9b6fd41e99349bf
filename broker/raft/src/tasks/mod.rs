//! Background tasks of a node's Raft groups.

pub mod failure_detector;
pub mod heartbeats;
pub mod producer_eviction;
pub mod producer_expiry;
pub mod repair;
