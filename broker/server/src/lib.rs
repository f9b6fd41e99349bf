//! A node's Kafka and HTTP listeners, its request handlers, and its startup and shutdown.
//!
//! This crate is internal to Ottla: its items may change in any release.

pub mod http;
pub mod kafka;
pub mod server;
#[cfg(test)]
mod simulation;
