//! The offset metadata of connectors that must survive when an operator moves their offsets, because the ids of
//! redelivered records depend on it. Workers, brokers and `ottla group` share these rules.

/// Begins the note of the webhook, SNS and OpenSearch sinks about what they have delivered. The prefix alone marks an
/// offset that no task has committed.
pub const MARK_PREFIX: &str = "source1:";

/// Replaces the metadata of a SQL rule whose alert ids lack the topic id, when its offset is altered or reset.
pub const UNSCOPED_IDS: &str = "sql-unscoped-ids";

/// Whether this offset metadata belongs to a SQL rule whose alert ids lack the topic id.
pub fn has_unscoped_ids(metadata: &str) -> bool {
    metadata == UNSCOPED_IDS
        || metadata.starts_with("sql1:") && !metadata.contains(r#""scoped":true"#)
}

/// What remains of an offset's metadata when the offset is moved. Empty unless it is a connector's.
pub fn kept_metadata(metadata: &str) -> &str {
    if metadata.starts_with(MARK_PREFIX) {
        metadata
    } else if has_unscoped_ids(metadata) {
        UNSCOPED_IDS
    } else {
        ""
    }
}
