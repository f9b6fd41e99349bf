//! What the sinks share.

pub mod blame;
pub mod change;
pub mod context;
mod descriptor;
pub mod in_flight;

pub use descriptor::Descriptor;
