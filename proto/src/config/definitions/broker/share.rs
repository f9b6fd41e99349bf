//! Share groups (KIP-932) and their state. Release 0.1.0 accepts any number for these keys, so they have no ranges:
//! values are clamped when they are read.

use super::super::{ConfigDef, boolean, int, list, short, text};
use super::coordinator::{APPEND_GATHERING, LOADED_FROM_STATE};
use super::{BOUNDED_WAITS, THREADS};

const SNAPSHOTS: &str =
    "each record holds a partition's whole state, and compaction removes the older ones";

pub(super) static DEFS: &[ConfigDef] = &[
    boolean(
        "errors.deadletterqueue.auto.create.topics.enable",
        "false",
        "Whether a share group's dead-letter topic is created if it does not exist.",
    ),
    text(
        "errors.deadletterqueue.topic.name.prefix",
        "dlq.",
        "The prefix that the dead-letter topics of share groups must have. Empty: any name.",
    ),
    text(
        "group.share.dlq.manager.class.name",
        "org.apache.kafka.server.share.dlq.DefaultShareGroupDLQManager",
        "The Java class that writes dead letters.",
    )
    .no_effect("the broker writes dead letters itself"),
    boolean("group.share.enable", "false", "Turns share groups on.")
        .no_effect("the feature share.version enables share groups"),
    list(
        "group.share.assignors",
        "simple",
        "The assignor of share groups.",
    )
    .partly("only the simple assignor exists; Java classes are ignored"),
    int(
        "group.share.max.size",
        "200",
        "Maximum number of members in a share group.",
    ),
    short(
        "group.share.max.groups",
        "10",
        "Maximum number of share groups.",
    )
    .no_effect("only memory limits the number of share groups"),
    int(
        "group.share.session.timeout.ms",
        "45000",
        "Session timeout of share group members.",
    ),
    int(
        "group.share.min.session.timeout.ms",
        "45000",
        "Minimum session timeout of share group members.",
    ),
    int(
        "group.share.max.session.timeout.ms",
        "60000",
        "Maximum session timeout of share group members.",
    ),
    int(
        "group.share.heartbeat.interval.ms",
        "5000",
        "Heartbeat interval of share group members.",
    ),
    int(
        "group.share.min.heartbeat.interval.ms",
        "5000",
        "Minimum heartbeat interval of share group members.",
    ),
    int(
        "group.share.max.heartbeat.interval.ms",
        "15000",
        "Maximum heartbeat interval of share group members.",
    ),
    int(
        "group.share.initialize.retry.interval.ms",
        "30000",
        "The wait before share state is initialized again.",
    )
    .no_effect("the next heartbeat retries"),
    int(
        "group.share.delivery.count.limit",
        "5",
        "Maximum number of delivery attempts for a record.",
    ),
    int(
        "group.share.min.delivery.count.limit",
        "2",
        "Minimum value of a group's delivery count limit.",
    ),
    int(
        "group.share.max.delivery.count.limit",
        "10",
        "Maximum value of a group's delivery count limit.",
    ),
    int(
        "group.share.record.lock.duration.ms",
        "30000",
        "How long a delivered record is locked.",
    ),
    int(
        "group.share.min.record.lock.duration.ms",
        "15000",
        "Minimum record lock duration.",
    ),
    int(
        "group.share.max.record.lock.duration.ms",
        "60000",
        "Maximum record lock duration.",
    ),
    int(
        "group.share.partition.max.record.locks",
        "2000",
        "Maximum number of record locks per partition.",
    ),
    int(
        "group.share.min.partition.max.record.locks",
        "100",
        "Minimum value of a group's record lock limit.",
    ),
    int(
        "group.share.max.partition.max.record.locks",
        "4000",
        "Maximum value of a group's record lock limit.",
    ),
    int(
        "group.share.max.share.sessions",
        "2000",
        "Share sessions that a broker holds.",
    ),
    text(
        "group.share.persister.class.name",
        "org.apache.kafka.server.share.persister.DefaultStatePersister",
        "The Java class that keeps share state.",
    )
    .no_effect("share state is always stored in `__share_group_state`"),
    int(
        "group.share.assignment.interval.ms",
        "1000",
        "The interval between two assignments of a share group.",
    )
    .cluster_wide(),
    int(
        "group.share.min.assignment.interval.ms",
        "0",
        "The shortest interval between two assignments of a share group.",
    ),
    int(
        "group.share.max.assignment.interval.ms",
        "15000",
        "The longest interval between two assignments of a share group.",
    ),
    int(
        "share.coordinator.append.linger.ms",
        "-1",
        "How long the share coordinator batches writes.",
    )
    .no_effect(APPEND_GATHERING),
    int(
        "share.coordinator.cached.buffer.max.bytes",
        "1048588",
        "The largest buffer kept for reuse.",
    )
    .no_effect("the coordinator keeps no buffers")
    .cluster_wide(),
    int(
        "share.coordinator.cold.partition.snapshot.interval.ms",
        "300000",
        "How often idle share state is written out.",
    )
    .no_effect(SNAPSHOTS),
    int(
        "share.coordinator.load.buffer.size",
        "5242880",
        "Bytes read at once when share state is loaded.",
    )
    .no_effect(LOADED_FROM_STATE),
    int(
        "share.coordinator.snapshot.update.records.per.snapshot",
        "500",
        "Updates after which share state is written out.",
    )
    .no_effect(SNAPSHOTS),
    int(
        "share.coordinator.state.topic.compression.codec",
        "0",
        "Compression of `__share_group_state`.",
    )
    .no_effect("share state is not compressed"),
    short(
        "share.coordinator.state.topic.min.isr",
        "2",
        "`min.insync.replicas` of `__share_group_state`.",
    )
    .no_effect("share state commits once a majority of its replicas has it"),
    int(
        "share.coordinator.state.topic.num.partitions",
        "50",
        "Partitions of `__share_group_state`. Never change it once the topic exists.",
    ),
    int(
        "share.coordinator.state.topic.prune.interval.ms",
        "300000",
        "How often old share state is removed.",
    )
    .no_effect(SNAPSHOTS),
    short(
        "share.coordinator.state.topic.replication.factor",
        "3",
        "Replicas of `__share_group_state`. If unset, at most `offsets.topic.replication.factor`.",
    ),
    int(
        "share.coordinator.state.topic.segment.bytes",
        "104857600",
        "`segment.bytes` of `__share_group_state` at creation, at least 1 MiB.",
    ),
    int(
        "share.coordinator.threads",
        "1",
        "Threads of the share coordinator.",
    )
    .no_effect(THREADS),
    int(
        "share.coordinator.write.timeout.ms",
        "5000",
        "How long writing share state may take.",
    )
    .no_effect("a write is retried for 10 seconds"),
    int(
        "share.fetch.max.fetch.records",
        "2147483647",
        "Records that one share fetch returns.",
    )
    .no_effect("each request has its own limit"),
    int(
        "share.fetch.purgatory.purge.interval.requests",
        "1000",
        "Purge interval of the share fetch purgatory, in requests.",
    )
    .no_effect(BOUNDED_WAITS),
];
