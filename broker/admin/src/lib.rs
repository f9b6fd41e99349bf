//! Operations on a Kafka cluster, shared by the command line and the web console.

pub mod acls;
mod cluster;
pub mod controllers;
mod error;
pub mod groups;
pub mod health;
#[doc(hidden)]
pub mod history;
#[doc(hidden)]
pub mod links;
mod log_dirs;
pub mod metadata;
#[doc(hidden)]
pub mod migrate;
mod names;
pub mod offsets;
#[doc(hidden)]
pub mod operations;
#[doc(hidden)]
pub mod own_topics;
#[doc(hidden)]
pub mod problems;
pub mod records;
mod rights;
pub mod schemas;
#[cfg(test)]
mod testing;
#[doc(hidden)]
pub mod tiers;
pub mod topics;
pub mod users;

pub use cluster::{Cluster, client_config, retry};
pub use error::{Error, ErrorKind, Result, Warnings, check};
pub use names::Named;
