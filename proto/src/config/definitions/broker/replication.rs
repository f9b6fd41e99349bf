//! Replicas, quotas and metrics.

use super::super::{
    ConfigDef, RACK_AWARE_SELECTOR, THROTTLED, Valid, boolean, class_unset, int, int_unset, list,
    long, text,
};
use super::NO_JVM_METRICS;

const RAFT_STREAMS: &str = "replicas are fed by Raft streams, not by fetches";
const TELEMETRY: &str = "client telemetry (KIP-714) is not supported";

pub(super) static DEFS: &[ConfigDef] = &[
    long(
        "replica.lag.time.max.ms",
        "30000",
        "How long a replica may lag before it is no longer in sync.",
    )
    .at_least(1)
    .high(),
    int(
        "num.replica.fetchers",
        "1",
        "Threads that fetch from each leader.",
    )
    .at_least(1)
    .high()
    .no_effect(RAFT_STREAMS)
    .cluster_wide(),
    int_unset(
        "num.replica.alter.log.dirs.threads",
        "Threads that move replicas between directories.",
    )
    .no_effect("a broker has one log directory"),
    int(
        "replica.fetch.max.bytes",
        "1048576",
        "Bytes per partition that a follower fetches.",
    )
    .at_least(0)
    .no_effect(RAFT_STREAMS),
    int(
        "replica.fetch.min.bytes",
        "1",
        "Bytes that a follower waits for.",
    )
    .high()
    .no_effect(RAFT_STREAMS),
    int(
        "replica.fetch.response.max.bytes",
        "10485760",
        "Bytes that one fetch of a follower returns.",
    )
    .at_least(0)
    .no_effect(RAFT_STREAMS),
    int(
        "replica.fetch.wait.max.ms",
        "500",
        "How long a follower's fetch waits for data.",
    )
    .high()
    .no_effect(RAFT_STREAMS),
    int(
        "replica.fetch.backoff.ms",
        "1000",
        "The wait after a follower's failed fetch.",
    )
    .at_least(0)
    .no_effect(RAFT_STREAMS),
    long(
        "replica.high.watermark.checkpoint.interval.ms",
        "5000",
        "How often Kafka checkpoints high watermarks.",
    )
    .high()
    .no_effect("the high watermark is Raft's commit index"),
    int(
        "replica.socket.timeout.ms",
        "30000",
        "Socket timeout of a follower's requests.",
    )
    .high()
    .no_effect(RAFT_STREAMS),
    int(
        "replica.socket.receive.buffer.bytes",
        "65536",
        "SO_RCVBUF of a follower's connection.",
    )
    .high()
    .no_effect(RAFT_STREAMS),
    boolean(
        "ottla.broker.drain",
        "false",
        "Whether to drain the broker: it transfers its leaderships, takes no new replicas, and its replicas \
         are reassigned to other brokers. `ottla broker drain` sets it. Specific to Ottla.",
    )
    .per_broker(),
    long(
        "ottla.broker.replace.after.ms",
        "1800000",
        "Time after which the replicas of an offline broker are recreated on other brokers, in its rack if \
         possible. A rack whose brokers are all offline is not replaced. -1 is never. Specific to Ottla.",
    )
    .valid(Valid::AtLeast(-1))
    .cluster_wide(),
    boolean(
        "ottla.rebalance.enable",
        "true",
        "Whether Raft groups are split, merged and reassigned automatically to relieve full disks and spread load over \
         all brokers, such as new ones. Rack violations are repaired regardless. Specific to Ottla.",
    )
    .cluster_wide(),
    long(
        "ottla.rebalance.split.bytes",
        "107374182400",
        "Size above which a Raft group of several partitions is split, if there are more brokers than it has \
         replicas and a quarter of this size lies outside its largest partition. New partitions avoid larger groups. \
         Specific to Ottla.",
    )
    .valid(Valid::AtLeast(1))
    .cluster_wide(),
    long(
        "ottla.rebalance.window.ms",
        "1800000",
        "Time over which the balancer averages traffic. It balances by load once it has observed every Raft group for \
         a tenth of this time. Specific to Ottla.",
    )
    .valid(Valid::AtLeast(1000))
    .cluster_wide(),
    class_unset(
        "replica.selector.class",
        "Which replica a consumer reads from (KIP-392): the leader, or with RackAwareReplicaSelector an in-sync one \
         in the consumer's rack (`client.rack`, `broker.rack`).",
    )
    .only(
        &[
            "org.apache.kafka.common.replica.LeaderSelector",
            RACK_AWARE_SELECTOR,
        ],
        "Java classes cannot be loaded",
    ),
    int(
        "replication.quota.window.num",
        "11",
        "Number of samples for replication quotas.",
    )
    .at_least(1)
    .low()
    .no_effect("throttling counts bytes and uses no samples"),
    int(
        "replication.quota.window.size.seconds",
        "1",
        "Length of a sample for replication quotas.",
    )
    .at_least(1)
    .low()
    .no_effect("throttling counts bytes and uses no samples"),
    int(
        "alter.log.dirs.replication.quota.window.num",
        "11",
        "Number of samples for quotas on moves between log directories.",
    )
    .at_least(1)
    .low()
    .no_effect("a broker has one log directory"),
    int(
        "alter.log.dirs.replication.quota.window.size.seconds",
        "1",
        "Length of a sample for quotas on moves between log directories.",
    )
    .at_least(1)
    .low()
    .no_effect("a broker has one log directory"),
    long(
        "leader.replication.throttled.rate",
        "9223372036854775807",
        "Maximum total bytes per second of old records that this broker sends to new or recovering replicas. \
         At the default, the rate follows produce latency, and initial copies are limited to 100 MiB per second. \
         A voter that the majority needs is never throttled.",
    )
    .at_least(0)
    .cluster_wide(),
    long(
        "follower.replication.throttled.rate",
        "9223372036854775807",
        "Maximum bytes per second that throttled replicas on this broker read.",
    )
    .at_least(0)
    .cluster_wide()
    .no_effect(THROTTLED),
    long(
        "replica.alter.log.dirs.io.max.bytes.per.second",
        "9223372036854775807",
        "Maximum bytes per second moved between log directories.",
    )
    .at_least(0)
    .cluster_wide()
    .no_effect("a broker has one log directory"),
    int(
        "quota.window.num",
        "11",
        "Number of samples for client quotas. A client can save up the unused quota of one sample less than this.",
    )
    .at_least(1)
    .low(),
    int(
        "quota.window.size.seconds",
        "1",
        "Length of a sample for client quotas. Also the longest throttle time of `request_percentage`.",
    )
    .at_least(1)
    .low(),
    int(
        "controller.quota.window.num",
        "11",
        "Number of samples for controller mutation quotas.",
    )
    .at_least(1)
    .low(),
    int(
        "controller.quota.window.size.seconds",
        "1",
        "Length of a sample for controller mutation quotas.",
    )
    .at_least(1)
    .low(),
    class_unset(
        "client.quota.callback.class",
        "A Java class that decides client quotas.",
    )
    .low()
    .not_built("quota callbacks"),
    list(
        "metric.reporters",
        "org.apache.kafka.common.metrics.JmxReporter",
        "Java classes that report metrics.",
    )
    .low()
    .no_effect(NO_JVM_METRICS)
    .cluster_wide(),
    int("metrics.num.samples", "2", "Number of samples per metric.")
        .at_least(1)
        .low()
        .no_effect(NO_JVM_METRICS),
    text(
        "metrics.recording.level",
        "INFO",
        "The metrics recording level.",
    )
    .valid(Valid::OneOf(&["INFO", "DEBUG", "TRACE"]))
    .low()
    .no_effect(NO_JVM_METRICS),
    long(
        "metrics.sample.window.ms",
        "30000",
        "The length of a sample.",
    )
    .at_least(1)
    .low()
    .no_effect(NO_JVM_METRICS),
    list(
        "kafka.metrics.reporters",
        "",
        "Java classes that report Yammer metrics.",
    )
    .low()
    .no_effect(NO_JVM_METRICS),
    int(
        "kafka.metrics.polling.interval.secs",
        "10",
        "Polling interval of the Yammer metrics reporters.",
    )
    .at_least(1)
    .low()
    .no_effect(NO_JVM_METRICS),
    int(
        "telemetry.max.bytes",
        "1048576",
        "The largest metrics push of a client.",
    )
    .at_least(1)
    .low()
    .no_effect(TELEMETRY),
    list(
        "config.providers",
        "",
        "Names of the providers that resolve `${name:...}` in values at start-up. `config.providers.NAME.class` is \
         Kafka's FileConfigProvider, DirectoryConfigProvider or EnvVarConfigProvider.",
    )
    .low(),
];
