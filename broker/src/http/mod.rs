//! The HTTP endpoint for metrics and health checks.

pub mod metrics;
pub mod telemetry;
