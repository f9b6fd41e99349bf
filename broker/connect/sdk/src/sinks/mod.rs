//! The sinks, what they share, and the registry of connector classes.

mod confluent_http;
pub mod context;
pub mod in_flight;
pub mod opensearch;
pub mod registry;
pub mod s3;
pub mod sns;
pub mod webhook;
