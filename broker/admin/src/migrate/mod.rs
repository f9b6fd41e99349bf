//! `ottla migrate`: checks a cluster before a migration and verifies the copy. See docs/reference/migrate.md.
//!
//! Both commands are ordinary Kafka clients, and change nothing unless they are asked to apply seeks.

mod check;
mod cluster;
mod groups;
mod report;
mod seeks;
mod topics;
mod verify;

pub use check::check;
pub use cluster::Cluster;
pub use report::Report;
pub use seeks::apply_seeks;
pub use verify::{Selection, verify};
