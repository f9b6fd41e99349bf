//! The Kafka protocol: connections and API handlers.

pub mod api;
mod log_limit;
pub(crate) mod net;
pub(crate) mod services;
