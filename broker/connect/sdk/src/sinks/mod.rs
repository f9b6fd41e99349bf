//! What the sinks share.

pub mod context;
pub mod in_flight;
