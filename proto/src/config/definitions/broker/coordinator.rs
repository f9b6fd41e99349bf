//! Consumer groups, their offsets, producers and transactions.

use super::super::{ConfigDef, Valid, boolean, int, list, long, short, text};
use super::THREADS;
use crate::limits::PARTITIONS_PER_REQUEST;

/// The topics are made in one request.
const PARTITIONS: Valid = Valid::Between(1, PARTITIONS_PER_REQUEST as i64);
pub(super) const LOADED_FROM_STATE: &str = "coordinators read their state in bounded batches";
const WAITS_AT_COORDINATOR: &str =
    "the coordinator holds a request until the previous transaction completes";
pub(super) const APPEND_GATHERING: &str = "writes are batched while the previous one syncs";

pub(super) static DEFS: &[ConfigDef] = &[
    int(
        "offsets.topic.num.partitions",
        "50",
        "Partitions of `__consumer_offsets`. Never change it once the topic exists.",
    )
    .valid(PARTITIONS)
    .high(),
    short(
        "offsets.topic.replication.factor",
        "3",
        "Replicas of `__consumer_offsets`.",
    )
    .at_least(1)
    .high(),
    int(
        "offsets.topic.segment.bytes",
        "104857600",
        "`segment.bytes` of `__consumer_offsets` at creation, at least 1 MiB.",
    )
    .at_least(1)
    .high(),
    int(
        "offsets.topic.compression.codec",
        "0",
        "Compression of `__consumer_offsets`.",
    )
    .high()
    .no_effect("committed offsets are stored uncompressed"),
    int(
        "offsets.retention.minutes",
        "10080",
        "How long the offsets of an empty group are kept.",
    )
    .at_least(1)
    .high(),
    long(
        "offsets.retention.check.interval.ms",
        "600000",
        "How often the broker looks for expired offsets.",
    )
    .at_least(1)
    .high(),
    int(
        "offset.metadata.max.bytes",
        "4096",
        "Maximum size of the metadata that a client may commit with an offset.",
    )
    .at_least(0)
    .high(),
    int(
        "offsets.commit.timeout.ms",
        "5000",
        "How long a coordinator waits for its writes to be committed.",
    )
    .at_least(1)
    .high()
    .no_effect("a commit is acknowledged once it is on disk, without a timeout"),
    int(
        "offsets.load.buffer.size",
        "5242880",
        "Bytes that a coordinator reads at once when it loads its state.",
    )
    .at_least(1)
    .high()
    .no_effect(LOADED_FROM_STATE),
    int(
        "group.min.session.timeout.ms",
        "6000",
        "The shortest session timeout a member may ask for.",
    )
    .at_least(0),
    int(
        "group.max.session.timeout.ms",
        "1800000",
        "The longest session timeout a member may ask for.",
    )
    .at_least(0),
    int(
        "group.initial.rebalance.delay.ms",
        "3000",
        "How long a new group waits for more members before its first rebalance.",
    )
    .at_least(0),
    int(
        "group.max.size",
        "2147483647",
        "Maximum number of members in a classic group.",
    )
    .at_least(1),
    list(
        "group.coordinator.rebalance.protocols",
        "classic,consumer,streams",
        "The enabled group protocols: `classic`, `consumer` (KIP-848) and `streams` (KIP-1071). `share` is ignored.",
    )
    .valid(Valid::EachOf(&["classic", "consumer", "share", "streams"])),
    int(
        "group.coordinator.threads",
        "4",
        "Threads that coordinate groups.",
    )
    .at_least(1)
    .high()
    .no_effect(THREADS),
    int(
        "group.coordinator.background.threads",
        "2",
        "Threads for the group coordinator's background work.",
    )
    .at_least(1)
    .high()
    .no_effect(THREADS),
    int(
        "group.coordinator.append.linger.ms",
        "-1",
        "How long the group coordinator batches writes.",
    )
    .at_least(-1)
    .no_effect(APPEND_GATHERING),
    int(
        "group.coordinator.cached.buffer.max.bytes",
        "1048588",
        "The largest buffer that the group coordinator keeps for reuse.",
    )
    .at_least(524_288)
    .no_effect(APPEND_GATHERING)
    .cluster_wide(),
    int(
        "group.consumer.session.timeout.ms",
        "45000",
        "Session timeout of consumer group members.",
    )
    .at_least(1),
    int(
        "group.consumer.min.session.timeout.ms",
        "45000",
        "Minimum session timeout that a group may set.",
    )
    .at_least(1),
    int(
        "group.consumer.max.session.timeout.ms",
        "60000",
        "Maximum session timeout that a group may set.",
    )
    .at_least(1),
    int(
        "group.consumer.heartbeat.interval.ms",
        "5000",
        "Heartbeat interval of consumer group members.",
    )
    .at_least(1),
    int(
        "group.consumer.min.heartbeat.interval.ms",
        "5000",
        "Minimum heartbeat interval that a group may set.",
    )
    .at_least(1),
    int(
        "group.consumer.max.heartbeat.interval.ms",
        "15000",
        "Maximum heartbeat interval that a group may set.",
    )
    .at_least(1),
    int(
        "group.consumer.max.size",
        "2147483647",
        "Maximum number of members in a consumer group.",
    )
    .at_least(1),
    list(
        "group.consumer.assignors",
        "uniform,range",
        "The available server-side assignors; the first is the default.",
    )
    .partly("only the uniform and range assignors exist; Java classes are ignored"),
    text(
        "group.consumer.migration.policy",
        "bidirectional",
        "Allowed directions of migration between the classic and the consumer protocol for a non-empty group.",
    )
    .valid(Valid::OneOf(&[
        "bidirectional",
        "upgrade",
        "downgrade",
        "disabled",
    ])),
    int(
        "group.consumer.regex.refresh.interval.ms",
        "600000",
        "How often topics that match a group's patterns are looked up again.",
    )
    .at_least(10_000)
    .no_effect("patterns are matched again whenever topics change"),
    int(
        "group.consumer.assignment.interval.ms",
        "1000",
        "The interval between two assignments of a consumer group.",
    )
    .at_least(0)
    .cluster_wide(),
    int(
        "group.consumer.min.assignment.interval.ms",
        "0",
        "The shortest interval between two assignments of a consumer group.",
    )
    .at_least(0),
    int(
        "group.consumer.max.assignment.interval.ms",
        "15000",
        "The longest interval between two assignments of a consumer group.",
    )
    .at_least(0),
    int(
        "transaction.max.timeout.ms",
        "900000",
        "The longest transaction timeout a producer may ask for.",
    )
    .at_least(1)
    .high(),
    int(
        "transaction.state.log.num.partitions",
        "50",
        "Partitions of `__transaction_state`. Never change it once the topic exists.",
    )
    .valid(PARTITIONS)
    .high(),
    short(
        "transaction.state.log.replication.factor",
        "3",
        "Replicas of `__transaction_state`.",
    )
    .at_least(1)
    .high(),
    int(
        "transaction.state.log.min.isr",
        "2",
        "`min.insync.replicas` of `__transaction_state`.",
    )
    .at_least(1)
    .high(),
    int(
        "transaction.state.log.segment.bytes",
        "104857600",
        "`segment.bytes` of `__transaction_state` at creation, at least 1 MiB.",
    )
    .at_least(1)
    .high(),
    int(
        "transaction.state.log.load.buffer.size",
        "5242880",
        "Bytes that the transaction coordinator reads at once when it loads its state.",
    )
    .at_least(1)
    .high()
    .no_effect(LOADED_FROM_STATE),
    int(
        "transaction.abort.timed.out.transaction.cleanup.interval.ms",
        "10000",
        "How often transactions that have timed out are aborted.",
    )
    .at_least(1)
    .low()
    .no_effect("a transaction is aborted as soon as it times out"),
    int(
        "transaction.remove.expired.transaction.cleanup.interval.ms",
        "3600000",
        "How often expired transactional ids are removed.",
    )
    .at_least(1)
    .low(),
    boolean(
        "transaction.partition.verification.enable",
        "true",
        "Whether a partition verifies that a transaction is open before it accepts its records.",
    )
    .low()
    .no_effect("every partition is verified, which prevents hanging transactions")
    .cluster_wide(),
    boolean(
        "transaction.two.phase.commit.enable",
        "false",
        "Whether producers may take part in two-phase commits (KIP-939).",
    )
    .low()
    .no_effect("two-phase commit is not supported"),
    int(
        "transactional.id.expiration.ms",
        "604800000",
        "How long an idle transactional id is kept.",
    )
    .at_least(1)
    .high(),
    int(
        "producer.id.expiration.ms",
        "86400000",
        "How long a partition keeps the state of an idle producer.",
    )
    .at_least(1)
    .low()
    .cluster_wide(),
    int(
        "producer.id.expiration.check.interval.ms",
        "600000",
        "How often expired producer ids are removed.",
    )
    .at_least(1)
    .low()
    .no_effect("a partition checks a producer's expiry when the producer writes"),
    int(
        "add.partitions.to.txn.retry.backoff.ms",
        "20",
        "Initial retry backoff when verifying that a transaction is open.",
    )
    .at_least(0)
    .low()
    .no_effect(WAITS_AT_COORDINATOR),
    int(
        "add.partitions.to.txn.retry.backoff.max.ms",
        "100",
        "Maximum retry backoff when verifying that a transaction is open.",
    )
    .at_least(0)
    .low()
    .no_effect(WAITS_AT_COORDINATOR),
];
