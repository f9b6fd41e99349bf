//! Limits of share groups.

use super::Limit;

pub(super) static REACHABLE: &[&Limit] = &[
    &SHARE_STATE_MEMORY,
    &SHARE_DELIVERY_MEMORY,
    &SHARE_SESSIONS,
    &DEAD_LETTER_COPY,
];

/// The stored progress of the share groups that a broker coordinates must fit into its memory.
pub static SHARE_STATE_MEMORY: Limit = Limit::new(
    "share_state_memory",
    "Stored share group state may use a 64th of ottla.memory.bytes. Raise it, add brokers, or delete unused share groups.",
);
/// Share sessions and the records in flight on the partitions that a broker leads.
pub static SHARE_DELIVERY_MEMORY: Limit = Limit::new(
    "share_delivery_memory",
    "Share sessions and their locks may use a 64th of ottla.memory.bytes. Raise it, or add brokers.",
);
/// Kafka has this limit too.
pub static SHARE_SESSIONS: Limit =
    Limit::new("share_sessions", "Raise group.share.max.share.sessions.");
/// A dead letter that is too large with its record's key and value is written without them.
pub static DEAD_LETTER_COPY: Limit = Limit::new(
    "dead_letter_copy",
    "Raise max.message.bytes of the dead-letter topic. A copy may also use at most a 64th of ottla.memory.bytes.",
);

/// Each of the two memory limits is `ottla.memory.bytes` divided by this.
pub const SHARE_MEMORY_DIVISOR: u64 = 64;
/// The longest member id of a share session (Kafka's number).
pub const SHARE_MEMBER_ID_BYTES: usize = 36;
/// How long a partition's leader retries a write of share state before it drops its locks and reads the state again.
pub const SHARE_WRITE_MS: u64 = 10_000;
/// How long one call to the coordinator of share state may take.
pub const SHARE_CALL_MS: u64 = 3_000;
/// How long a heartbeat or an admin request retries such a call.
pub const SHARE_REQUEST_MS: u64 = 5_000;
/// The first and the longest backoff between such calls.
pub const SHARE_RETRY_FIRST_MS: u64 = 10;
pub const SHARE_RETRY_MAX_MS: u64 = 500;
/// Control requests with such calls that are in flight to one broker. Further calls queue, and share the next request.
pub const SHARE_BATCHES_IN_FLIGHT: usize = 4;
/// A control request takes no more calls once it has this size.
pub const SHARE_BATCH_BYTES: usize = 256 << 10;
/// Calls that wait for one broker. Above it their callers wait.
pub const SHARE_CALL_QUEUE: usize = 1024;
/// How often a partition that is fetched, but has nothing to store, checks that its lease on the stored state still holds.
pub const SHARE_LEASE_CHECK_MS: i64 = 5_000;
/// While memory is short, how long a session keeps a partition that has records for it before the next one gets a turn.
pub const SHARE_TURN_MS: i64 = 1_000;
/// How long a session keeps only some of its partitions before its client has to send all of them again.
pub const SHARE_PARTIAL_SESSION_MS: i64 = 5_000;
/// How long a shortage of memory affects share groups after it was last met.
pub const SHARE_SHORTAGE_MS: i64 = 5_000;
/// How long a partition that was closed without waiting records stays closed if none arrive.
pub const SHARE_DRAINED_MS: i64 = 30_000;
/// Batches of dead letters that a broker builds and writes at a time.
pub const DEAD_LETTER_WRITES: usize = 4;
/// The size of such a batch, unless it is a single larger dead letter.
pub const DEAD_LETTER_BATCH_BYTES: usize = 512 << 10;
/// How long its write may take.
pub const DEAD_LETTER_WRITE_MS: u64 = 10_000;
/// The first and the longest backoff after a failed write.
pub const DEAD_LETTER_RETRY_FIRST_MS: u64 = 50;
pub const DEAD_LETTER_RETRY_MAX_MS: u64 = 5_000;
/// How often a broker looks for pending dead letters in partitions that no member fetches.
pub const DEAD_LETTER_SWEEP_MS: u64 = 5_000;
