//! Limits of the transaction coordinator, and of the corrections after a recovery.

use super::Limit;

pub(super) static REACHABLE: &[&Limit] = &[
    &TRANSACTION_MEMORY,
    &TRANSACTION_RECORD_SIZE,
    &TRANSACTION_LIST_SIZE,
    &RECOVERY_REPORT_SIZE,
];

/// Open transactions must fit into the memory share of transactions. Idle transactional ids are evicted instead.
pub static TRANSACTION_MEMORY: Limit = Limit::new(
    "transaction_memory",
    "Open transactions may use 1/64 of ottla.memory.bytes. Raise it, or add brokers.",
);
/// See [`TRANSACTION_RECORD_BYTES`]. Kafka has this limit too.
pub static TRANSACTION_RECORD_SIZE: Limit = Limit::new(
    "transaction_record_size",
    "Write to fewer topics and partitions in one transaction.",
);
/// A ListTransactions response may take [`TRANSACTION_LIST_SHARES`] times the memory share of transactions.
pub static TRANSACTION_LIST_SIZE: Limit = Limit::new(
    "transaction_list_size",
    "Raise ottla.memory.bytes, lower transactional.id.expiration.ms, or filter the list.",
);

/// See [`RECOVERY_REPORT_BYTES`].
pub static RECOVERY_REPORT_SIZE: Limit = Limit::new(
    "recovery_report_size",
    "Further corrections are made, but not reported. Compare group offsets with the end offsets in GET /recoveries.",
);
/// The text of the corrections that one broker lists.
pub const RECOVERY_REPORT_BYTES: usize = 8 << 20;
/// Recovered partitions, or producer ids, in one call to another node.
pub const RECOVERY_ITEMS_PER_CALL: usize = 4000;
/// The pause between two such calls doubles from the first value to the second.
pub const RECOVERY_BACKOFF_MIN_MS: u64 = 250;
pub const RECOVERY_BACKOFF_MAX_MS: u64 = 5000;
/// Offsets with an older leader epoch, and open transactions, are still checked if they date from this long after a
/// recovery. It covers clock skew and clients that have not noticed yet.
pub const RECOVERY_GRACE_MS: i64 = 300_000;
/// For this long after a recovery of `__share_group_state`, a group without state is assumed to have lost it.
pub const RECOVERY_SHARE_STATE_MS: i64 = 3_600_000;

/// The record of one transaction in `__transaction_state`: its topic names, and four bytes per partition.
pub const TRANSACTION_RECORD_BYTES: usize = 1 << 20;
pub const TRANSACTION_LIST_SHARES: usize = 4;
/// The compiled size of a ListTransactions pattern.
pub const TRANSACTION_PATTERN_BYTES: usize = 1 << 20;
/// How long a request waits for the previous transaction's markers before it gets CONCURRENT_TRANSACTIONS.
pub const TRANSACTION_HOLD_MS: i64 = 500;
/// Requests that may wait in this way for one transactional id.
pub const TRANSACTION_HELD_REQUESTS: usize = 64;
/// Transactional ids that a shard aborts or scans while its commands wait.
pub const TRANSACTION_IDS_PER_TICK: usize = 256;
/// How often a broker starts the transaction coordinators that it should run, and stops the others.
pub const TRANSACTION_LEADERSHIP_CHECK_MS: u64 = 250;
/// How long a partition leader waits for the coordinator to verify a transaction.
pub const TRANSACTION_VERIFY_WAIT_MS: u64 = 5000;
/// How long a partition leader waits for markers to commit. The coordinator waits twice as long for its response.
pub const MARKER_COMMIT_WAIT_MS: u64 = 2000;
/// Markers in one call to another broker.
pub const MARKERS_PER_CALL: usize = 20_000;
/// The pause before a transaction's markers are sent again doubles from the first value to the second.
pub const MARKER_BACKOFF_MIN_MS: u64 = 5;
pub const MARKER_BACKOFF_MAX_MS: u64 = 1000;
/// The least time between two retries, on one broker, of transactions that have reached the longest pause.
pub const MARKER_RETRY_SPACING_MS: u64 = 2;
/// A transaction whose markers take this long is logged. A broker logs at most one per interval.
pub const MARKER_LOG_INTERVAL_MS: u64 = 10_000;
