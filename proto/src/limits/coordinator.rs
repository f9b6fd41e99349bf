//! Limits of the consumer group coordinator.

use super::Limit;

pub(super) static REACHABLE: &[&Limit] = &[
    &GROUP_MEMORY,
    &GROUP_RECORD_SIZE,
    &GROUP_LIST_SIZE,
    &GROUP_REGEX_SIZE,
];

/// Groups with members, with their offsets, must fit into the memory share of consumer groups. So must any one group.
pub static GROUP_MEMORY: Limit = Limit::new(
    "group_memory",
    "Active consumer groups may use a sixteenth of ottla.memory.bytes. Raise it, or add brokers.",
);
/// Kafka has this limit too.
pub static GROUP_RECORD_SIZE: Limit = Limit::new(
    "group_record_size",
    "Raise max.message.bytes of the topic __consumer_offsets.",
);
/// A ListGroups response may take twice the memory share of consumer groups.
pub static GROUP_LIST_SIZE: Limit = Limit::new(
    "group_list_size",
    "Raise ottla.memory.bytes, lower offsets.retention.minutes, or list only groups in states other than Empty.",
);
/// Counted repetitions may add 8,192 items to a subscription's regular expression, which limits the time to match it.
pub static GROUP_REGEX_SIZE: Limit = Limit::new(
    "group_regex_size",
    "Simplify the regular expression, or subscribe to the topics by name.",
);

/// Characters kept of a member's reason to join or leave (Kafka's number).
pub const GROUP_REASON_CHARS: usize = 255;
/// Commands that wait for one group coordinator shard. Above it their connections wait.
pub const COORDINATOR_QUEUE: usize = 256;
/// Commands whose records share one batch of `__consumer_offsets`.
pub const COORDINATOR_COMMANDS_PER_BATCH: usize = 256;
/// Keys and values of one batch of `__consumer_offsets`; a larger record has its own.
pub const COORDINATOR_BATCH_BYTES: usize = 256 << 10;
/// Batches that a shard appends atomically. Only a larger decision is split over several Raft entries.
pub const COORDINATOR_APPEND_BYTES: usize = 16 << 20;
/// How often one TxnOffsetCommit request is verified if markers keep overtaking it.
pub const TXN_OFFSET_VERIFICATIONS: usize = 3;
/// Appends of one shard on their way through replication. Above it its commands wait.
pub const COORDINATOR_APPENDS_IN_FLIGHT: usize = 16;
/// Partitions of `__consumer_offsets` that are loaded at a time.
pub const COORDINATOR_LOADS: usize = 4;
/// Records that a load reads at a time.
pub const COORDINATOR_LOAD_READ_BYTES: usize = 1 << 20;
/// Evicted rows that a shard reads at a time, while its other commands wait.
pub const COORDINATOR_PAGE_BYTES: usize = 64 << 10;
/// The most memory that one eviction frees, unless a single group is larger.
pub const COORDINATOR_EVICTION_BYTES_MAX: usize = 1 << 20;
/// Eviction keeps a sixteenth of the memory share free, and at least this much.
pub const COORDINATOR_HEADROOM_BYTES_MIN: usize = 1 << 20;
/// Shards that one ListGroups request scans at a time.
pub const GROUP_LIST_SHARDS: usize = 4;
/// Release 0.1.0's estimates of an offset, a group and a member, kept as public API. The coordinator crate now has its own.
pub const OFFSET_MEMORY_BYTES: usize = 128;
pub const GROUP_MEMORY_BYTES: usize = 512;
pub const MEMBER_MEMORY_BYTES: usize = 512;
/// Pause before a partition of `__consumer_offsets` that could not be loaded is tried again.
pub const COORDINATOR_RELOAD_WAIT_MS: u64 = 1000;
/// What a record batch adds to a group record, which must stay below `max.message.bytes`.
pub const GROUP_RECORD_OVERHEAD_BYTES: usize = 512;
/// How long a broker waits to serve `__consumer_offsets` once it was made.
pub const OFFSETS_TOPIC_WAIT_MS: u64 = 5000;
/// After a failure to make `__consumer_offsets`, clients are told so for this long.
pub const OFFSETS_TOPIC_RETRY_MS: i64 = 1000;
/// How often a coordinator looks how far its groups are behind, for `/metrics`.
pub const GROUP_LAG_LOOK_MS: u64 = 5000;
/// Committed offsets that one look covers in addition to those of groups with members.
pub const GROUP_LAG_LOOK_OFFSETS: usize = 100_000;
/// How many groups it tells by name, each with one topic, those that are furthest behind first; and how long their
/// names may be.
pub const GROUP_LAG_NAMES: usize = 1000;
pub const GROUP_LAG_NAME_BYTES: usize = 255;
