//! The HTTP endpoint for metrics and health checks.

pub mod endpoint;
pub mod metrics;
pub mod telemetry;
