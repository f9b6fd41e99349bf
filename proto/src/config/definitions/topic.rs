//! The configs of a topic, in the order of their names.

use super::{
    ALWAYS_SYNCED, ConfigDef, FLUSH, NO_SEGMENTS, NO_UNCLEAN, ONE_LZ4_LEVEL, RETENTION, ROLL,
    ROLL_JITTER, THROTTLED, Valid, boolean, double, int, int_unset, list, long, synonym, text,
};

const ONE_FORMAT: &str = "records are always stored and served in message format 2";

/// The definition of a topic config.
pub fn find(name: &str) -> Option<&'static ConfigDef> {
    match TOPIC.binary_search_by(|def| def.name.cmp(name)) {
        Ok(at) => Some(&TOPIC[at]),
        Err(_) => UNLISTED.iter().find(|def| def.name == name),
    }
}

/// Configs of Kafka 3.9 and Amazon MSK, and an internal one of Kafka 4. DescribeConfigs lists them only for a topic
/// that sets them.
pub static UNLISTED: &[ConfigDef] = &[
    int_unset("internal.segment.bytes", "The size of a segment file, for Kafka's own tests.")
        .no_effect(NO_SEGMENTS),
    boolean(
        "message.downconversion.enable",
        "true",
        "Whether Kafka 3 converts records for consumers of older message formats.",
    )
    .no_effect(ONE_FORMAT),
    text(
        "message.format.version",
        "3.0-IV1",
        "The message format in which Kafka 2 stores records.",
    )
    .no_effect(ONE_FORMAT),
    long(
        "message.timestamp.difference.max.ms",
        "9223372036854775807",
        "Kafka 3's single limit for `message.timestamp.before.max.ms` and `message.timestamp.after.max.ms`. \
         Applies to each of the two that the topic does not set.",
    )
    .at_least(0),
    text(
        "remote.log.msk.disable.policy",
        "None",
        "Amazon MSK's key: `Delete` means `remote.log.delete.on.disable=true`.",
    ),
];

/// The topic configs of Kafka 4, sorted by name.
pub static TOPIC: &[ConfigDef] = &[
    list(
        "cleanup.policy",
        "delete",
        "What happens to old records: `delete` removes them by age and size, `compact` keeps the \
         newest record of each key, both together do both. An empty list keeps all records.",
    )
    .valid(Valid::EachOf(&["compact", "delete"]))
    .supplied_by(&[synonym("log.cleanup.policy")]),
    int(
        "compression.gzip.level",
        "-1",
        "The level at which the broker recompresses with gzip: 1 to 9. Any other value selects level 6.",
    )
    .supplied_by(&[synonym("compression.gzip.level")]),
    int(
        "compression.lz4.level",
        "9",
        "The level at which a broker would compress with LZ4.",
    )
    .valid(Valid::Between(1, 17))
    .no_effect(ONE_LZ4_LEVEL)
    .supplied_by(&[synonym("compression.lz4.level")]),
    text(
        "compression.type",
        "producer",
        "The codec of stored batches. `producer` stores them as they arrive. With any other value, the leader \
         recompresses a batch that arrives with a different codec.",
    )
    .valid(Valid::OneOf(COMPRESSION_TYPES))
    .supplied_by(&[synonym("compression.type")]),
    int(
        "compression.zstd.level",
        "3",
        "The level at which the broker recompresses with Zstandard.",
    )
    .valid(Valid::Between(-131_072, 22))
    .supplied_by(&[synonym("compression.zstd.level")]),
    long(
        "delete.retention.ms",
        "86400000",
        "How long a compacted topic keeps the tombstone of a key, so that a reader that started \
         before it still sees the deletion.",
    )
    .at_least(0)
    .supplied_by(&[synonym("log.cleaner.delete.retention.ms")]),
    boolean(
        "errors.deadletterqueue.group.enable",
        "false",
        "Whether share groups may write their dead letters to the topic.",
    ),
    long(
        "file.delete.delay.ms",
        "60000",
        "How long Kafka waits before it unlinks a deleted file.",
    )
    .at_least(0)
    .no_effect(NO_SEGMENTS)
    .supplied_by(&[synonym("log.segment.delete.delay.ms")]),
    long(
        "flush.messages",
        "9223372036854775807",
        "Messages after which Kafka forces a sync to disk.",
    )
    .at_least(1)
    .no_effect(ALWAYS_SYNCED)
    .supplied_by(&[synonym("log.flush.interval.messages")]),
    long(
        "flush.ms",
        "9223372036854775807",
        "Time after which Kafka forces a sync to disk.",
    )
    .at_least(0)
    .no_effect(ALWAYS_SYNCED)
    .supplied_by(FLUSH),
    list(
        "follower.replication.throttled.replicas",
        "",
        "Replicas (`partition:broker`, or `*`) whose catching up is throttled on the follower.",
    )
    .no_effect(THROTTLED),
    int(
        "index.interval.bytes",
        "4096",
        "Bytes between two entries of Kafka's offset index.",
    )
    .at_least(0)
    .no_effect(NO_SEGMENTS)
    .supplied_by(&[synonym("log.index.interval.bytes")]),
    list(
        "leader.replication.throttled.replicas",
        "",
        "Replicas (`partition:broker`, or `*`) whose catching up is throttled on the leader.",
    )
    .no_effect(THROTTLED),
    long(
        "local.retention.bytes",
        "-2",
        "Bytes kept on local disks when older data is in remote storage; -2 follows \
         `retention.bytes`.",
    )
    .at_least(-2)
    .supplied_by(&[synonym("log.local.retention.bytes")]),
    long(
        "local.retention.ms",
        "-2",
        "How long data stays on local disks when older data is in remote storage; -2 follows \
         `retention.ms`.",
    )
    .at_least(-2)
    .supplied_by(&[synonym("log.local.retention.ms")]),
    long(
        "max.compaction.lag.ms",
        "9223372036854775807",
        "The longest time a record of a compacted topic may stay uncompacted.",
    )
    .at_least(1)
    .supplied_by(&[synonym("log.cleaner.max.compaction.lag.ms")]),
    int(
        "max.decompressed.message.bytes",
        "2147483639",
        "The largest record that is accepted in a compressed batch, when decompressed. Stored records that exceed it \
         can still be compacted and searched by time.",
    )
    .valid(Valid::Between(1, 2_147_483_639))
    .supplied_by(&[synonym("max.decompressed.message.bytes")]),
    int(
        "max.message.bytes",
        "1048588",
        "The largest record batch that is accepted, both as it arrives (compressed) and after recompression.",
    )
    .at_least(0)
    .supplied_by(&[synonym("message.max.bytes")]),
    long(
        "message.timestamp.after.max.ms",
        "3600000",
        "How far a record's timestamp may lie ahead of the broker's clock. Applies to CreateTime.",
    )
    .at_least(0)
    .supplied_by(&[synonym("log.message.timestamp.after.max.ms")]),
    long(
        "message.timestamp.before.max.ms",
        "9223372036854775807",
        "How far a record's timestamp may lie behind the broker's clock. Applies to CreateTime.",
    )
    .at_least(0)
    .supplied_by(&[synonym("log.message.timestamp.before.max.ms")]),
    text(
        "message.timestamp.type",
        "CreateTime",
        "Whose clock a record's timestamp shows: the producer's or, with LogAppendTime, the \
         broker's.",
    )
    .valid(Valid::OneOf(&["CreateTime", "LogAppendTime"]))
    .supplied_by(&[synonym("log.message.timestamp.type")]),
    double(
        "min.cleanable.dirty.ratio",
        "0.5",
        "The share of a compacted log that must be uncompacted before it is compacted again.",
    )
    .valid(Valid::Ratio(0.0, 1.0))
    .supplied_by(&[synonym("log.cleaner.min.cleanable.ratio")]),
    long(
        "min.compaction.lag.ms",
        "0",
        "The shortest time a record of a compacted topic stays uncompacted.",
    )
    .at_least(0)
    .supplied_by(&[synonym("log.cleaner.min.compaction.lag.ms")]),
    int(
        "min.insync.replicas",
        "1",
        "Minimum number of in-sync replicas for a write with acks=all, capped at the replication factor. A \
         write is acknowledged once that many replicas, and at least a majority, have it. A leader without a \
         majority returns NOT_LEADER_OR_FOLLOWER.",
    )
    .at_least(1)
    .supplied_by(&[synonym("min.insync.replicas")]),
    boolean(
        "preallocate",
        "false",
        "Whether Kafka allocates a segment file in full when it creates it.",
    )
    .no_effect(NO_SEGMENTS)
    .supplied_by(&[synonym("log.preallocate")]),
    long(
        "remote.copy.lag.bytes",
        "-1",
        "Records are uploaded once this many bytes follow them, or after `remote.copy.lag.ms`. -1 is the local retention.",
    )
    .at_least(-1)
    .supplied_by(&[synonym("log.remote.copy.lag.bytes")]),
    long(
        "remote.copy.lag.ms",
        "0",
        "Records are uploaded at this age, or after `remote.copy.lag.bytes`. 0 is no delay, and -1 is the local retention.",
    )
    .at_least(-1)
    .supplied_by(&[synonym("log.remote.copy.lag.ms")]),
    boolean(
        "remote.log.copy.disable",
        "false",
        "Stops copying to remote storage while keeping it readable.",
    ),
    boolean(
        "remote.log.delete.on.disable",
        "false",
        "Deletes remote data when remote storage is turned off for the topic.",
    ),
    boolean(
        "remote.storage.enable",
        "false",
        "Moves old data of the topic to remote storage.",
    ),
    long(
        "retention.bytes",
        "-1",
        "Bytes a partition may hold before its oldest records are deleted; -1 is no limit.",
    )
    .supplied_by(&[synonym("log.retention.bytes")]),
    long(
        "retention.ms",
        "604800000",
        "How long records are kept before they are deleted; -1 is forever.",
    )
    .at_least(-1)
    .supplied_by(RETENTION),
    int(
        "segment.bytes",
        "1073741824",
        "Granularity of compaction by size: data written since the partition last passed a multiple of this \
         size stays uncompacted (there are no segment files). `retention.bytes` is accurate to 64 KB. Also limits the size of a \
         remote object.",
    )
    .at_least(14)
    .supplied_by(&[synonym("log.segment.bytes")]),
    int(
        "segment.index.bytes",
        "10485760",
        "The size of the index file of a Kafka segment.",
    )
    .at_least(4)
    .no_effect(NO_SEGMENTS)
    .supplied_by(&[synonym("log.index.size.max.bytes")]),
    long(
        "segment.jitter.ms",
        "0",
        "Jitter of the time after which Kafka starts a new segment file.",
    )
    .at_least(0)
    .no_effect(NO_SEGMENTS)
    .supplied_by(ROLL_JITTER),
    long(
        "segment.ms",
        "604800000",
        "Granularity of compaction by time: older records may be compacted even if `segment.bytes` would \
         hold them back. Records are deleted at most this long after `retention.ms` has passed, or a tenth \
         of `retention.ms` if that is less. A tiered topic uploads records at the latest after this time.",
    )
    .at_least(1)
    .supplied_by(ROLL),
    boolean(
        "unclean.leader.election.enable",
        "false",
        "Whether a replica that misses acknowledged records may become leader.",
    )
    .no_effect(NO_UNCLEAN)
    .supplied_by(&[synonym("unclean.leader.election.enable")]),
];

/// Every value that Kafka knows for `compression.type`.
pub(super) const COMPRESSION_TYPES: &[&str] =
    &["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"];
