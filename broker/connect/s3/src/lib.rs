//! The S3 sink, and the verification of its audit chains.
//!
//! This crate is internal to Ottla: its items may change in any release.

pub mod audit;
pub mod connector;
#[cfg(test)]
mod histories;
