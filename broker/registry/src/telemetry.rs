//! The registry's metrics. docs/reference/metrics.md describes them.

use metrics::{counter, describe_counter, describe_gauge, gauge};

pub const READY: &str = "ottla_registry_ready";
pub const SUBJECTS: &str = "ottla_registry_subjects";
pub const VERSIONS: &str = "ottla_registry_versions";
pub const REQUESTS: &str = "ottla_registry_requests_total";
pub const WRITE_RETRIES: &str = "ottla_registry_write_retries_total";
pub const SKIPPED_RECORDS: &str = "ottla_registry_skipped_records_total";

/// Exports every metric with the value 0.
pub fn register() {
    for (name, help) in [
        (
            READY,
            "1 if the schema registry is listening and has caught up with its topic, and retention cannot delete schemas.",
        ),
        (SUBJECTS, "Subjects, including soft-deleted ones."),
        (VERSIONS, "Schema versions, including soft-deleted ones."),
    ] {
        describe_gauge!(name, help);
        gauge!(name).set(0);
    }
    for (name, help) in [
        (WRITE_RETRIES, "Schema registry writes that were repeated."),
        (
            SKIPPED_RECORDS,
            "Records of the schema registry's topic that could not be used.",
        ),
    ] {
        describe_counter!(name, help);
        counter!(name).increment(0);
    }
    describe_counter!(REQUESTS, "Schema registry responses by HTTP status.");
    counter!(REQUESTS, "status" => "200").increment(0);
}
