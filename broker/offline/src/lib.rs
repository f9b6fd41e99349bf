//! `ottla doctor` and `ottla recover`, which work on the data directory of a stopped node.
//!
//! This crate is internal to Ottla: its items may change in any release.

pub mod doctor;
pub mod recover;
