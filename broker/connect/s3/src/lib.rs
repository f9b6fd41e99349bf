//! The S3 sink, the verification of its audit chains, and the restore of its archives.
//!
//! This crate is internal to Ottla: its items may change in any release.

pub mod audit;
pub mod connector;
#[cfg(test)]
mod histories;
pub mod restore;
