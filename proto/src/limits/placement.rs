//! Limits of topics, replica placement and partition moves.

use super::Limit;

pub(super) static REACHABLE: &[&Limit] = &[
    &METADATA_BATCH_LIMIT,
    &PARTITIONS_PER_REQUEST_LIMIT,
    &PARTITIONS_PER_TOPIC_LIMIT,
    &PARTITIONS_PER_CLUSTER_LIMIT,
    &GROUP_MEMBERSHIPS_LIMIT,
    &GROUP_MEMBERS_LIMIT,
    &PARTITION_MOVES_LIMIT,
    &BALANCE_BUDGET_LIMIT,
];

pub static METADATA_BATCH_LIMIT: Limit = Limit::new(
    "metadata_batch_bytes",
    "Split the request, for example a reassignment plan into parts of 10,000 partitions.",
);
pub static PARTITIONS_PER_REQUEST_LIMIT: Limit = Limit::new(
    "partitions_per_request",
    "Create fewer topics per request, or create a large topic smaller and add partitions afterwards.",
);
pub static PARTITIONS_PER_TOPIC_LIMIT: Limit =
    Limit::new("partitions_per_topic", "Use several topics.");
pub static PARTITIONS_PER_CLUSTER_LIMIT: Limit = Limit::new(
    "partitions_per_cluster",
    "Delete unused topics, or add brokers if the cluster has fewer than 100.",
);
pub static GROUP_MEMBERSHIPS_LIMIT: Limit = Limit::new(
    "manual_groups_per_broker",
    "Each distinct replica list needs a Raft group. Use fewer distinct lists, or leave placement to the controller \
     and empty brokers with `ottla broker drain`.",
);
pub static GROUP_MEMBERS_LIMIT: Limit = Limit::new(
    "replication_factor",
    "Use a replication factor of at most 5, which tolerates two failures.",
);
pub static PARTITION_MOVES_LIMIT: Limit = Limit::new(
    "moves_per_partition",
    "Reassign all partitions of its Raft group to the same replicas, or recreate the topic.",
);
pub static BALANCE_BUDGET_LIMIT: Limit = Limit::new(
    "balance_bytes",
    "Balancing resumes by itself, and `ottla cluster balance` shows what waits. If this recurs, raise \
     ottla.rebalance.window.ms, so that brief changes of traffic move no replicas.",
);

/// Longest metadata record.
pub const METADATA_RECORD_BYTES: usize = 128 << 10;
/// All records of one decision, which the metadata quorum replicates as one batch.
pub const METADATA_BATCH_BYTES: usize = 960 << 10;
/// One batch of a snapshot of the metadata.
pub const METADATA_SNAPSHOT_BATCH_BYTES: usize = 256 << 10;
/// New partitions of one request (Kafka's number).
pub const PARTITIONS_PER_REQUEST: usize = 10_000;
pub const PARTITIONS_PER_TOPIC: usize = 50_000;
/// A cluster may have [`PARTITIONS_PER_BROKER`] for each registered broker, within these bounds. Every node keeps the
/// metadata of all partitions in memory.
pub const PARTITIONS_PER_CLUSTER: usize = 2_000_000;
pub const PARTITIONS_PER_SMALL_CLUSTER: usize = 200_000;
pub const PARTITIONS_PER_BROKER: usize = 20_000;
/// Replication groups of each number of replicas that the controller makes for each broker to lead. Several, so that others
/// can share what it leads when it is gone, and brokers that come later get their part; splits add more.
/// Of a single replica there is one: nobody else can lead it.
pub const GROUPS_PER_BROKER: usize = 2;
/// Automatic moves that one broker sends or receives data for at a time. The less urgent kinds start only below their
/// lower limits, so they never take all turns from the replacement of a drained or lost broker.
pub const GROUP_MOVES: usize = 4;
pub const RACK_REPAIR_MOVES: usize = 2;
pub const FULL_DISK_MOVES: usize = 2;
pub const BALANCE_MOVES: usize = 1;
/// The balancer's period, in multiples of `ottla.rebalance.window.ms`: a day by default.
pub const BALANCE_PERIOD_WINDOWS: u32 = 48;
/// In one period, balancing may copy as much as all replicas store, or this if it is more.
pub const BALANCE_BUDGET_BYTES_MIN: u64 = 1 << 30;
/// The most partitions of a group that is merged into another.
pub const MERGE_PARTITIONS: u32 = 1024;
/// How long the controller expects a broker to need to free the space of deleted records.
pub const DISK_RECLAIM_MS: u64 = 600_000;
/// Groups that the controller moves or removes in one decision, which must fit [`METADATA_BATCH_BYTES`].
pub const GROUP_CHANGES_PER_DECISION: usize = 4096;
/// Brokers that one decision fences. It has a record for each of their groups.
pub const BROKERS_FENCED_PER_DECISION: usize = 64;
/// Manually placed, non-empty replication groups that a request may make a broker a member of; each costs about 1.3 MB and
/// 8 tasks. Enough for every order of 3 of 10 brokers. Automatic placement, repairs and drains are exempt.
pub const GROUP_MEMBERSHIPS_PER_BROKER: usize = 256;
/// How long an empty group is kept for the next topic.
pub const EMPTY_GROUP_MS: u64 = 60_000;
/// The same for a manually placed one, which is unlikely to be used again.
pub const EMPTY_MANUAL_GROUP_MS: u64 = 5_000;
/// Members of the largest replication group.
pub const GROUP_MEMBERS: usize = 5;
/// How fast a broker sends new replicas their first copies, all together, unless `leader.replication.throttled.rate` is set.
pub const FIRST_COPY_BYTES_PER_S: u64 = 100 << 20;
/// A move starts only if this share of its destination's capacity stays free, or [`MOVE_HEADROOM_BYTES_MAX`] if that is less.
pub const MOVE_HEADROOM_PERCENT: u64 = 10;
pub const MOVE_HEADROOM_BYTES_MAX: u64 = 100 << 30;
/// A move is reverted once its completion would leave less than this share of that headroom.
pub const MOVE_REVERT_PERCENT: u64 = 20;
/// After a revert, no move to that broker starts for this long. It doubles up to [`FULL_DISK_REST_MS`].
pub const MOVE_RETRY_MS: u64 = 60_000;
/// How often a broker that takes part in a move reports its disk usage.
pub const MOVE_REPORT_MS: u64 = 250;
/// Partitions that a leader brings into its groups from others at a time.
pub const PARTITION_COPIES: usize = 8;
/// How often brokers look whether partitions are to come, and what is left of those that went.
pub const PARTITION_MOVE_LOOK_MS: u64 = 100;
/// Looks after which they look even if nothing seems to have changed.
pub const PARTITION_MOVE_LOOKS: u64 = 50;
/// How long the leader of a copy waits for an answer, and between two questions where there is nothing new.
pub const PARTITION_PULL_WAIT_MS: u64 = 20_000;
pub const PARTITION_PULL_PAUSE_MS: u64 = 20;
/// For how long after it was asked for a piece a partition is not compacted: its copy needs every tombstone.
pub const PARTITION_PULL_SILENCE_MS: u64 = 30_000;
/// How long clients wait for the rest of a copy. Then their partition takes records again, and another copy is begun.
pub const PARTITION_RELEASE_WAIT_MS: u64 = 10_000;
/// How much a partition's leader epochs rise when it goes to another group: more than the former group can have
/// elections until it is there.
pub const LEADER_EPOCHS_PER_GROUP: i32 = 1 << 16;
/// After its disk was full, a broker gets no replicas for rack repair or balance for this long.
pub const FULL_DISK_REST_MS: u64 = 3_600_000;
