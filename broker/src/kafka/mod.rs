//! The Kafka protocol: connections and API handlers.

pub mod api;
pub mod net;
pub mod services;
