//! What connectors are built from: Kafka, HTTP, AWS and schema clients, secrets, the spool and the sink context.
//!
//! This crate is internal to Ottla: its items may change in any release.

pub mod base;
pub mod clients;
pub mod sinks;
pub mod testing;
