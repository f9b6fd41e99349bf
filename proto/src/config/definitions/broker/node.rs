//! Who this process is: its roles, the metadata quorum, and how it starts and stops.

use super::super::{
    ConfigDef, Valid, boolean, int, int_unset, list, long, long_unset, text, text_unset,
};
use super::{FIXED_QUORUM, METADATA_KEPT, NO_ZOOKEEPER, PERIODIC, ROWS_NOT_FILES};
use crate::memory::MIN_MEMORY_BYTES;

pub(super) static DEFS: &[ConfigDef] = &[
    list(
        "process.roles",
        "",
        "The roles of this process: `broker`, `controller`, or both. A broker may also have the roles \
         `connect`, which runs connectors, and `registry`, which runs a schema registry.",
    )
    .valid(Valid::EachOf(&["broker", "controller", "connect", "registry"]))
    .high(),
    int("node.id", "-1", "The id of this process, unique in the cluster.")
        .at_least(-1)
        .high(),
    int(
        "broker.id",
        "-1",
        "The older name of `node.id`; if both are set they must be equal.",
    )
    .at_least(-1)
    .high(),
    text_unset(
        "broker.rack",
        "The rack or zone of this broker. Replicas of a partition are spread over racks.",
    ),
    list(
        "controller.quorum.voters",
        "",
        "The voters of the metadata quorum, as `id@host:port`, comma separated. All of them must be running \
         when the cluster first starts. After `add-controller` or `remove-controller`, a node uses the new voters \
         until this setting is edited.",
    )
    .high(),
    list(
        "controller.quorum.bootstrap.servers",
        "",
        "All controllers, as `host:port`. Without `controller.quorum.voters`, their ids are discovered from \
         these addresses. A combined broker and controller that names only one address forms a single-node \
         cluster.",
    )
    .high(),
    boolean(
        "controller.quorum.auto.join.enable",
        "false",
        "Whether a new controller adds itself to the voters.",
    )
    .low()
    .no_effect("add a controller with `ottla cluster add-controller`"),
    int(
        "controller.quorum.election.timeout.ms",
        "1000",
        "How long a controller waits to hear from a leader before it starts an election.",
    )
    .at_least(1)
    .high()
    .no_effect(FIXED_QUORUM),
    int(
        "controller.quorum.fetch.timeout.ms",
        "2000",
        "How long a controller goes without a successful fetch before it seeks a new leader.",
    )
    .at_least(1)
    .high()
    .no_effect(FIXED_QUORUM),
    int(
        "controller.quorum.election.backoff.max.ms",
        "1000",
        "The longest wait between two elections.",
    )
    .at_least(0)
    .high()
    .no_effect(FIXED_QUORUM),
    int(
        "controller.quorum.append.linger.ms",
        "25",
        "How long the leader batches metadata records before it syncs them.",
    )
    .at_least(0)
    .no_effect("writes are batched while the previous one syncs"),
    int(
        "controller.quorum.request.timeout.ms",
        "2000",
        "Timeout of requests between controllers.",
    )
    .at_least(0)
    .no_effect(FIXED_QUORUM),
    int(
        "controller.quorum.retry.backoff.ms",
        "20",
        "Retry backoff of requests to the quorum.",
    )
    .at_least(0)
    .low()
    .no_effect(FIXED_QUORUM),
    int(
        "controller.quorum.fetch.max.bytes",
        "1048576",
        "Bytes that one fetch between controllers returns.",
    )
    .at_least(1)
    .no_effect(FIXED_QUORUM),
    int(
        "controller.quorum.fetch.snapshot.max.bytes",
        "1048576",
        "Bytes of a snapshot that one fetch between controllers returns.",
    )
    .at_least(1)
    .no_effect(FIXED_QUORUM),
    long(
        "controller.performance.sample.period.ms",
        "60000",
        "How often the controller reports its slow events.",
    )
    .at_least(100)
    .no_effect(PERIODIC),
    long(
        "controller.performance.always.log.threshold.ms",
        "2000",
        "Controller events slower than this are logged.",
    )
    .at_least(0)
    .no_effect(PERIODIC),
    int(
        "controller.socket.timeout.ms",
        "30000",
        "The socket timeout of the ZooKeeper-era controller.",
    )
    .no_effect(NO_ZOOKEEPER),
    int(
        "initial.broker.registration.timeout.ms",
        "60000",
        "How long a starting broker tries to register before it exits.",
    )
    .at_least(1),
    int(
        "broker.heartbeat.interval.ms",
        "2000",
        "Interval of a broker's heartbeats to the controller.",
    )
    .at_least(1),
    int(
        "broker.session.timeout.ms",
        "9000",
        "Time without a heartbeat after which the controller fences a broker.",
    )
    .at_least(1),
    long(
        "server.max.startup.time.ms",
        "9223372036854775807",
        "How long start-up may take.",
    )
    .at_least(0)
    .no_effect("start-up ends when recovery ends"),
    boolean(
        "controlled.shutdown.enable",
        "true",
        "Whether a broker transfers its leaderships before it stops.",
    ),
    int(
        "ottla.shutdown.wait.ms",
        "0",
        "How long a controlled shutdown waits while other replicas of this node's partitions, or other \
         voters of the metadata quorum, are offline or lagging. Specific to Ottla.",
    )
    .at_least(0),
    boolean(
        "delete.topic.enable",
        "true",
        "Whether topics may be deleted. If not, DeleteTopics returns TOPIC_DELETION_DISABLED.",
    )
    .high(),
    boolean(
        "auto.leader.rebalance.enable",
        "true",
        "Whether leadership returns to the preferred replicas automatically.",
    )
    .high(),
    long(
        "leader.imbalance.check.interval.seconds",
        "300",
        "How often a broker returns leadership to preferred replicas that have been in sync for 10 seconds.",
    )
    .at_least(1)
    .high(),
    boolean(
        "unclean.leader.election.enable",
        "false",
        "Whether a replica that misses acknowledged records may become leader.",
    )
    .high()
    .no_effect(super::super::NO_UNCLEAN)
    .cluster_wide(),
    long(
        "unclean.leader.election.interval.ms",
        "300000",
        "How often the controller looks for partitions that need an unclean election.",
    )
    .at_least(1)
    .no_effect(super::super::NO_UNCLEAN),
    int(
        "background.threads",
        "10",
        "Threads for background work.",
    )
    .at_least(1)
    .high()
    .no_effect(super::THREADS)
    .cluster_wide(),
    text_unset(
        "metadata.log.dir",
        "The directory of the metadata log.",
    )
    .high()
    .no_effect("the metadata log is in the database of `log.dirs`"),
    long(
        "metadata.log.max.record.bytes.between.snapshots",
        "20971520",
        "Bytes of metadata records after which a snapshot is taken. Records that the snapshot covers are \
         then deleted.",
    )
    .at_least(1)
    .high(),
    long(
        "metadata.log.max.snapshot.interval.ms",
        "3600000",
        "Time after which a snapshot of the metadata is taken if there is anything new; 0 is never.",
    )
    .at_least(0)
    .high(),
    int(
        "metadata.log.segment.bytes",
        "1073741824",
        "The size of a file of the metadata log.",
    )
    .at_least(12)
    .high()
    .no_effect(ROWS_NOT_FILES),
    int(
        "metadata.log.segment.min.bytes",
        "8388608",
        "The least that `metadata.log.segment.bytes` may be.",
    )
    .at_least(12)
    .high()
    .no_effect(ROWS_NOT_FILES),
    long(
        "metadata.log.segment.ms",
        "604800000",
        "The time after which the metadata log starts a new file.",
    )
    .high()
    .no_effect(ROWS_NOT_FILES),
    long(
        "metadata.max.retention.bytes",
        "104857600",
        "Bytes of metadata log and snapshots that are kept.",
    )
    .high()
    .no_effect(METADATA_KEPT),
    long(
        "metadata.max.retention.ms",
        "604800000",
        "How long metadata log and snapshots are kept.",
    )
    .high()
    .no_effect(METADATA_KEPT),
    int(
        "metadata.max.idle.interval.ms",
        "500",
        "How often an idle controller writes an empty metadata record.",
    )
    .at_least(0)
    .low()
    .no_effect("an idle quorum uses Raft heartbeats"),
    int_unset(
        "internal.metadata.log.segment.bytes",
        "The size of a file of the metadata log, for Kafka's own tests.",
    )
    .low()
    .no_effect(ROWS_NOT_FILES),
    int(
        "internal.metadata.max.batch.size.in.bytes",
        "8388608",
        "The largest batch of metadata records, for Kafka's own tests.",
    )
    .low()
    .no_effect(ROWS_NOT_FILES),
    long(
        "internal.metadata.delete.delay.millis",
        "60000",
        "The wait before a metadata file is unlinked, for Kafka's own tests.",
    )
    .low()
    .no_effect(ROWS_NOT_FILES),
    list(
        "early.start.listeners",
        "",
        "Listeners that open before authorization is ready.",
    )
    .no_effect("peers are always served early, and clients only once the ACLs are current"),
    text(
        "ottla.security.migration",
        "off",
        "Secures a running cluster in rolling restarts. Under `prepare` and `switch`, the listeners in \
         ottla.security.migration.listeners also accept plaintext connections, as User:ANONYMOUS. Under `prepare`, this \
         node still connects to those listeners of its peers in plaintext. Specific to Ottla.",
    )
    .valid(Valid::OneOf(&["off", "prepare", "switch"])),
    list(
        "ottla.security.migration.listeners",
        "",
        "The SSL and SASL_SSL listeners that ottla.security.migration applies to. All others stay closed to plaintext. \
         Specific to Ottla.",
    ),
    boolean(
        "unstable.api.versions.enable",
        "false",
        "Whether API versions still in development are offered.",
    )
    .high()
    .no_effect("only released versions are offered"),
    boolean(
        "unstable.feature.versions.enable",
        "false",
        "Whether feature levels still in development may be finalized.",
    )
    .high()
    .no_effect("only released versions are offered"),
    text(
        "ottla.metrics.listener",
        "127.0.0.1:9644",
        "Where metrics are served over HTTP, as `host:port`; empty disables the listener. Specific to Ottla.",
    ),
    text_unset(
        "ottla.connect.config",
        "With the role `connect`: a properties file for a Kafka Connect distributed worker. Without it, the \
         REST API listens on port 8083 and the defaults in docs/pipelines/workers.md apply. Specific to Ottla.",
    ),
    text_unset(
        "ottla.registry.config",
        "With the role `registry`: a properties file for the schema registry. Without it, the registry listens on \
         port 8081 and the defaults in docs/use/schemas.md apply. Specific to Ottla.",
    ),
    text(
        "ottla.log.format",
        "auto",
        "Log format: `human`, `json`, or `auto`, which is `human` on a terminal and `json` elsewhere. \
         Specific to Ottla.",
    )
    .valid(Valid::OneOf(&["human", "json", "auto"])),
    long_unset(
        "ottla.memory.bytes",
        "Memory budget of the process, shared by memtables, caches, queued records, requests, fetches and \
         compaction. If unset: half of the machine's or the cgroup's memory, at most 2 GiB. Specific to \
         Ottla.",
    )
    .at_least(MIN_MEMORY_BYTES as i64),
    long(
        "ottla.disk.reserve.bytes",
        "-1",
        "Disk space to keep free, in addition to the data still to be flushed from memory. Below it, new \
         records are refused with KAFKA_STORAGE_ERROR, which clients retry; deletes, retention and reads \
         continue. Offset commits continue until half of the reserve is used and then fail with \
         COORDINATOR_NOT_AVAILABLE, which clients also retry. -1 is 5 % of the volume, at least 64 MiB and \
         at most 4 GiB. Specific to Ottla.",
    )
    .valid(Valid::AtLeast(-1)),
    long(
        "ottla.storage.erasure.ms",
        "2592000000",
        "Time within which deleted, expired and compacted records are removed from every file of the data \
         directory, including write-ahead logs. Every half of this time, the broker rewrites all files that \
         contain deleted data, so a short time causes heavy disk I/O. The default is 30 days. Specific to \
         Ottla.",
    )
    .at_least(10_000),
    boolean(
        "ottla.storage.direct.write",
        "true",
        "Whether large batches are written once, straight to their blob file. If false, they are also written \
         to the write-ahead log, which doubles the disk writes, but they are stored sorted by partition. Takes \
         effect from `ottla.version` 1, and can be changed at any restart. Specific to Ottla.",
    ),
    long_unset(
        "ottla.storage.page.cache.bytes",
        "How many bytes of the newest records stay in the page cache, in addition to `ottla.memory.bytes`. Older \
         ones are evicted as new ones are written. That saves CPU on a virtual machine whose host takes unused \
         memory back, but consumers that are further behind read from disk. The last three seconds always stay. \
         If unset or -1, the kernel evicts when it needs the memory. Has no effect if \
         `ottla.storage.direct.write` is false. Specific to Ottla.",
    )
    .at_least(-1),
    boolean(
        "ottla.storage.accept.loss",
        "false",
        "Whether to start even though acknowledged data is missing from the data directory. If false, the \
         broker refuses to start and reports where the corruption is. If true, every intact record is \
         served. Empty batches replace lost batches, and corrupt ones that no other replica has; their \
         offsets are logged. The corrupt write-ahead logs are saved. In a cluster, data that other brokers \
         hold is copied from them again once they have a leader without this broker. Partitions whose only \
         replica was on a previous disk of this broker are recreated empty, so first check that the disk is \
         not just unmounted. Needed for one start only. Specific to Ottla.",
    ),
];
