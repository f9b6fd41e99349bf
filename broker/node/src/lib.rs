//! The services of one node: metadata, partitions, cleanup, coordinators, security and cluster membership.
//!
//! This crate is internal to Ottla: its items may change in any release.

pub mod base;
pub mod bootstrap;
pub mod cleanup;
pub mod cluster;
pub mod controller_client;
pub mod coordinator;
pub mod health;
pub mod links;
pub mod metadata;
pub mod partitions;
pub mod security;
pub mod share;
pub mod tiering;
pub mod transactions;
