//! `ottla migrate`: checks a cluster before a migration and verifies the copy. See docs/reference/migrate.md.
//!
//! Both commands are ordinary Kafka clients, and send only requests that change nothing.

mod check;
mod cluster;
mod groups;
mod report;
mod topics;
mod verify;

pub use check::check;
pub use cluster::Cluster;
pub use report::Report;
pub use verify::{Selection, verify};
