//! Limits of idempotent producer state.

use super::Limit;

pub(super) static REACHABLE: &[&Limit] = &[
    &DESCRIBED_PRODUCERS_LIMIT,
    &PRODUCER_MEMORY_LIMIT,
    &PRODUCERS_PER_PARTITION_LIMIT,
    &SNAPSHOT_PRODUCER_CHANGES_LIMIT,
];

const RAISE_VERSION: &str =
    "Raise the feature ottla.version to 1, which removes this limit; see docs/operate/upgrade.md.";

pub static DESCRIBED_PRODUCERS_LIMIT: Limit = Limit::new(
    "described_producers",
    "Raise ottla.memory.bytes, or lower producer.id.expiration.ms.",
);
pub static PRODUCER_MEMORY_LIMIT: Limit = Limit::new("producer_memory", RAISE_VERSION);
pub static PRODUCERS_PER_PARTITION_LIMIT: Limit =
    Limit::new("producers_per_partition", RAISE_VERSION);
pub static SNAPSHOT_PRODUCER_CHANGES_LIMIT: Limit = Limit::new(
    "snapshot_producer_changes",
    "The transfer is retried. If it keeps failing, raise ottla.memory.bytes on this broker.",
);

/// Batches remembered per producer and partition to recognise a retry (Kafka's number).
pub const PRODUCER_REMEMBERED_BATCHES: usize = 5;
/// Idempotent producers per partition at `ottla.version` 0. Above it, new ones are refused.
pub const PRODUCERS_PER_PARTITION: usize = 10_000;
/// At `ottla.version` 0, producers that were idle for this long make room for new ones: many times the two minutes of
/// clients' `delivery.timeout.ms`, after which none of them retries.
pub const PRODUCER_SILENT_MS: i64 = 900_000;
/// How often expired producers are looked for, and how often at most where new ones are refused.
pub const PRODUCER_SWEEP_MS: u64 = 60_000;
pub const PRODUCER_SWEEP_PRESSED_MS: u64 = 1000;
/// A partition's producer rows are scanned at most this many times per `producer.id.expiration.ms`.
pub const PRODUCER_SCANS_PER_EXPIRATION: i64 = 16;
/// What one producer costs in memory in one partition, with five batches and its places in the maps.
pub const PRODUCER_MEMORY_BYTES: usize = 320;
/// Pause between two attempts to shrink a full producer cache.
pub const PRODUCER_EVICTION_PAUSE_MS: u64 = 20;
/// Producers in one page of a scan, a snapshot or a partition move, about.
pub const PRODUCER_PAGE_ROWS: usize = 4096;
/// Producer rows that one blocking task reads before an append.
pub const PRODUCER_LOAD_ROWS: usize = 512;
/// Earlier producer states that outgoing snapshots may keep, if the producer cache holds fewer.
pub const SNAPSHOT_PRODUCER_CHANGES_MIN: usize = 65_536;
/// The time that a coordinator has to abort a transaction after its timeout (Kafka's number).
pub const LATE_TRANSACTION_GRACE_MS: i64 = 300_000;
