//! The Kafka protocol: connections and API handlers.

pub mod api;
mod log_limit;
pub mod net;
pub mod services;
