//! The HTTP endpoint for metrics and health checks.

pub(crate) mod endpoint;
pub(crate) mod metrics;
pub mod telemetry;
