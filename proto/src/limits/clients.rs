//! Limits of client connections, requests and responses.

use super::Limit;

pub static REQUEST_SIZE_LIMIT: Limit = Limit::new(
    "request_size",
    "Send smaller requests, or raise ottla.memory.bytes or queued.max.request.bytes. Requests other than Produce have at most 16 MiB.",
);
pub static REQUEST_ELEMENTS_LIMIT: Limit =
    Limit::new("request_elements", "Split the request into several.");
pub static RESPONSE_SIZE_LIMIT: Limit = Limit::new(
    "response_size",
    "Request fewer items at once. Below 32 MiB, a higher ottla.memory.bytes raises the limit.",
);
pub static RESPONSE_MEMORY_LIMIT: Limit = Limit::new(
    "response_memory",
    "Find the clients that read their responses slowly, or raise ottla.memory.bytes.",
);
pub static DECOMPRESSED_BATCH_LIMIT: Limit =
    Limit::new("decompressed_batch", "Lower the producer's batch.size.");
pub static DECOMPRESSION_BACKLOG_LIMIT: Limit = Limit::new(
    "decompression_backlog",
    "The producer retries. Lower its batch.size, or raise ottla.memory.bytes.",
);
pub static CONNECTIONS_LIMIT: Limit = Limit::new(
    "connections",
    "Add brokers, or fix clients that leak connections.",
);
pub static FETCH_SESSION_MEMORY_LIMIT: Limit = Limit::new(
    "fetch_session_memory",
    "The consumer continues with full fetch requests, which cost more CPU. Raise ottla.memory.bytes.",
);

pub(super) static REACHABLE: &[&Limit] = &[
    &REQUEST_SIZE_LIMIT,
    &REQUEST_ELEMENTS_LIMIT,
    &RESPONSE_SIZE_LIMIT,
    &RESPONSE_MEMORY_LIMIT,
    &DECOMPRESSED_BATCH_LIMIT,
    &DECOMPRESSION_BACKLOG_LIMIT,
    &CONNECTIONS_LIMIT,
    &FETCH_SESSION_MEMORY_LIMIT,
];

/// Longest value of a configuration key. Kafka has no such bound, but a string of its older encodings
/// holds no more, and DescribeConfigs and Metadata must be answered in those too.
pub const CONFIG_VALUE_BYTES: usize = i16::MAX as usize;
/// Longest secret, which no answer shows: a key with its chain of certificates.
pub const CONFIG_SECRET_BYTES: usize = 64 << 10;
/// Longest cluster id; Kafka's have 22 characters.
pub const CLUSTER_ID_BYTES: usize = 255;
/// Longest error message in a response; a string of Kafka's older encodings ends at 32767 bytes.
pub const ERROR_MESSAGE_BYTES: usize = 4096;
/// How long a Metadata answer waits for topics that it made. Clients come back sooner or later than
/// this.
pub const TOPIC_CREATION_WAIT_MS: u64 = 2000;
/// How long `ottla broker` waits for an answer, how large that may be, and how often it looks again.
pub const ADMIN_CALL_WAIT_MS: u64 = 30_000;
pub const ADMIN_ANSWER_BYTES: usize = 256 << 20;
pub const ADMIN_LOOK_MS: u64 = 500;
/// While no broker is reachable, it fails after waiting for this many intervals of [`ADMIN_LOOK_MS`].
pub const ADMIN_SILENT_LOOKS: usize = 120;
/// Its longest delay between retries meanwhile, and that wait in total.
pub const ADMIN_BACKOFF_MAX_MS: u64 = 2_000;
pub const ADMIN_BACKOFF_TOTAL_MS: u64 = ADMIN_SILENT_LOOKS as u64 * ADMIN_LOOK_MS;
/// Producer ids handed to a broker at a time (Kafka's number).
pub const PRODUCER_ID_BLOCK: i64 = 1000;
/// Record bytes one partition gives to one read from disk.
pub const FETCH_READ_BYTES: usize = 4 << 20;
/// The fetch session cache holds at most the memory budget divided by this.
pub const FETCH_SESSION_MEMORY_DIVISOR: u64 = 128;
/// A fetch session can be evicted once it has been unused, or in use, for this long (Kafka's value).
pub const FETCH_SESSION_EVICTION_MS: u64 = 120_000;
/// The expansion limit: what one record batch may decompress to, whatever the memory budget.
pub const EXPANDED_BATCH_BYTES: usize = 384 << 20;
/// Invalid records that one Produce response names.
pub const RECORD_ERRORS_PER_RESPONSE: usize = 100_000;
/// A warning that clients can cause is logged once in this time for each client.
pub const CLIENT_WARNING_INTERVAL_MS: u64 = 60_000;
/// Warnings of one kind in that time, over all clients.
pub const CLIENT_WARNINGS_PER_INTERVAL: usize = 20;
/// The most decompressed records of one batch that are held in memory; on a small budget it is less. A batch that
/// expands further is read as a stream.
pub const DECOMPRESSED_BATCH_BYTES: usize = 64 << 20;
/// Batches that are decompressed at a time, if one may become as large as that.
pub const BATCH_INSPECTIONS: usize = 2;
/// What a batch may decompress to among many others; one that needs more waits for its turn.
pub const SMALL_INSPECTION_BYTES: usize = 1 << 20;
pub const SMALL_INSPECTIONS: usize = 16;
/// A compressed batch up to this size is looked into where its request is handled.
pub const INSPECTION_IN_PLACE_BYTES: usize = 32 << 10;
/// Time that a Produce with acks=all has at least, whatever it asks for.
pub const PRODUCE_WAIT_MS_MIN: u64 = 1000;
/// Answers that can be much larger than their requests and are made at a time.
pub const LARGE_ANSWERS: usize = 2;
/// The largest of them; a part that does not fit gets POLICY_VIOLATION.
pub const LARGE_ANSWER_BYTES: usize = 32 << 20;
/// What is asked for by name and is not more than this never counts as one of them.
pub const SMALL_ANSWER_PARTS: usize = 100;
/// How long an answer waits for room in memory before its connection is closed.
pub const ANSWER_ROOM_WAIT_MS: u64 = 10_000;
/// Requests of one connection that are read but not answered. Above it the client is not read.
pub const REQUESTS_IN_FLIGHT_PER_CONNECTION: usize = 64;
/// Requests that one connection may have in memory, unanswered, without asking for room. A larger one
/// waits until all before it are answered, but for Produce, whose records the sequencers account for.
pub const READ_BUFFER_BYTES: usize = 16 << 10;
/// Produce requests up to this size take room as their bytes come.
pub const ORDINARY_REQUEST_BYTES: usize = 4 << 20;
/// The largest request that is no Produce.
pub const OTHER_REQUEST_BYTES: usize = 16 << 20;
/// How often a connection that is not read is looked at: its client may have closed it.
pub const CLOSED_CHECK_MS: u64 = 1000;
/// How long an answer may take for a client that has closed its side; then the connection goes.
pub const CLOSED_CLIENT_WAIT_MS: u64 = 10_000;
/// The same once one answer has taken longer.
pub const CLOSED_CLIENT_LATE_WAIT_MS: u64 = 100;
/// A client that takes no byte of its answer for this long is disconnected.
pub const RESPONSE_WAIT_MS: u64 = 60_000;
/// An answer that takes longer to send is a slow client's: what it keeps in memory counts.
pub const SLOW_ANSWER_MS: u64 = 5000;
/// A slow client takes so much in that time, or is disconnected when the room is needed.
pub const SLOW_ANSWER_BYTES_MIN: usize = 320 << 10;
/// Fetches that can read from disk as much as one may. Those above it read less.
pub const FETCHES_OF_FULL_SIZE: usize = 16;
/// A fetch that gets no more room than this to read from disk still reads.
pub const FETCH_ROOM_BYTES_MIN: usize = 64 << 10;
/// The first `READ_BUFFER_BYTES` of a frame must have come after this long.
pub const FRAME_WAIT_MS: u64 = 60_000;
/// From there on, a twelfth of the frame comes in each of these, and at least so much.
pub const FRAME_STEP_MS: u64 = 5000;
pub const FRAME_STEPS: usize = 12;
pub const FRAME_STEP_BYTES_MIN: usize = 16 << 10;
/// Partitions of which the record with the highest timestamp is remembered.
pub const NEWEST_RECORDS: usize = 10_000;
/// Parallel lookups of aborted transactions within one fetch.
pub const COLD_READS_PER_FETCH: usize = 4;
/// How long a stopping broker waits for requests that are being answered.
pub const SHUTDOWN_WAIT_MS: u64 = 10_000;
/// Pause after a connection that could not be accepted: mostly there are no file descriptors left.
pub const ACCEPT_RETRY_MS: u64 = 100;
/// First batches of producers that a connection remembers until they are written.
pub const FIRST_BATCHES: usize = 10_000;
/// How long a client that connects while the broker starts is kept waiting.
pub const CLIENT_START_WAIT_MS: u64 = 1000;
/// Files and sockets a broker asks the system for.
pub const OPEN_FILES: u64 = 65_536;
/// Slices of responses given to one system call. Linux takes 1,024.
pub const WRITE_SLICES: usize = 256;
/// Frames up to this size are read into one buffer from the start.
pub const WHOLE_FRAME_BYTES: usize = 1 << 20;
/// Frames up to this size are copied out of the connection's buffer: a small batch that is kept must not
/// keep what was read with it. Larger ones have a buffer of their own.
pub const COPIED_FRAME_BYTES: usize = 4 << 10;
/// Read of a connection at first: most requests are smaller, and an idle one keeps no more.
pub const SMALL_READ_BYTES: usize = 512;
/// What a batch in memory costs beside its bytes: its places in queues and caches, and the rest of the
/// read buffer that it keeps alive.
pub const BATCH_OVERHEAD_BYTES: usize = 512;
/// Connections a broker takes, whatever `max.connections` says: fewer than `OPEN_FILES`.
pub const CONNECTIONS: u32 = 60_000;

#[deprecated(note = "the listener no longer polls for the first bytes")]
pub const PREFACE_WAIT_MS: u64 = 10;
#[deprecated(note = "see HTTP_CONNECTIONS_MAX")]
pub const METRICS_CONNECTIONS: usize = 16;
#[deprecated(note = "see HTTP_LOGIN_WAIT_MS")]
pub const METRICS_HEADER_WAIT_MS: u64 = 5_000;
#[deprecated(note = "see HTTP_LOGIN_WAIT_MS")]
pub const METRICS_CONNECTION_WAIT_MS: u64 = 10_000;
#[deprecated(note = "see HTTP_HEADER_BYTES")]
pub const METRICS_REQUEST_BYTES: usize = 16 << 10;
