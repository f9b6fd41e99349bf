//! Tiered storage, which does not exist here. Its keys are accepted without effect.

use super::super::{ConfigDef, TIERED, boolean, double, int, long, text, text_unset};

pub(super) static DEFS: &[ConfigDef] = &[
    boolean(
        "remote.log.storage.system.enable",
        "false",
        "Turns tiered storage on.",
    )
    .no_effect(TIERED),
    text_unset(
        "remote.log.storage.manager.class.name",
        "The Java class that stores remote data.",
    )
    .no_effect(TIERED),
    text_unset(
        "remote.log.storage.manager.class.path",
        "Class path of the remote storage manager.",
    )
    .no_effect(TIERED),
    text(
        "remote.log.storage.manager.impl.prefix",
        "rsm.config.",
        "Prefix of the keys passed to the remote storage manager.",
    )
    .no_effect(TIERED),
    text(
        "remote.log.metadata.manager.class.name",
        "org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager",
        "The Java class that manages remote log metadata.",
    )
    .no_effect(TIERED),
    text_unset(
        "remote.log.metadata.manager.class.path",
        "Class path of the remote log metadata manager.",
    )
    .no_effect(TIERED),
    text(
        "remote.log.metadata.manager.impl.prefix",
        "rlmm.config.",
        "Prefix of the keys passed to the remote log metadata manager.",
    )
    .no_effect(TIERED),
    text_unset(
        "remote.log.metadata.manager.listener.name",
        "The listener that the remote log metadata manager uses.",
    )
    .no_effect(TIERED),
    int(
        "remote.log.metadata.custom.metadata.max.bytes",
        "128",
        "Bytes of metadata that a plug-in may add.",
    )
    .no_effect(TIERED),
    long(
        "remote.log.index.file.cache.total.size.bytes",
        "1073741824",
        "Disk space for remote indexes.",
    )
    .no_effect(TIERED)
    .cluster_wide(),
    long(
        "remote.log.index.file.cache.ttl.ms",
        "900000",
        "How long a remote index stays on disk.",
    )
    .no_effect(TIERED),
    int(
        "remote.log.manager.thread.pool.size",
        "2",
        "Threads of the remote log manager.",
    )
    .no_effect(TIERED),
    int(
        "remote.log.manager.follower.thread.pool.size",
        "2",
        "Threads that followers use.",
    )
    .no_effect(TIERED)
    .cluster_wide(),
    int(
        "remote.log.manager.copier.thread.pool.size",
        "10",
        "Threads that copy to remote storage.",
    )
    .no_effect(TIERED)
    .cluster_wide(),
    int(
        "remote.log.manager.expiration.thread.pool.size",
        "10",
        "Threads that delete remote data.",
    )
    .no_effect(TIERED)
    .cluster_wide(),
    long(
        "remote.log.manager.task.interval.ms",
        "30000",
        "Interval of the tasks that copy and delete remote data.",
    )
    .no_effect(TIERED),
    long(
        "remote.log.manager.task.retry.backoff.ms",
        "500",
        "Initial retry backoff of those tasks.",
    )
    .no_effect(TIERED),
    long(
        "remote.log.manager.task.retry.backoff.max.ms",
        "30000",
        "Maximum retry backoff of those tasks.",
    )
    .no_effect(TIERED),
    double(
        "remote.log.manager.task.retry.jitter",
        "0.2",
        "Jitter of the retry backoff.",
    )
    .no_effect(TIERED),
    long(
        "remote.log.manager.copy.max.bytes.per.second",
        "9223372036854775807",
        "Maximum bytes per second copied to remote storage.",
    )
    .no_effect(TIERED)
    .cluster_wide(),
    int(
        "remote.log.manager.copy.quota.window.num",
        "11",
        "Number of samples for the remote copy quota.",
    )
    .no_effect(TIERED),
    int(
        "remote.log.manager.copy.quota.window.size.seconds",
        "1",
        "Length of a sample for the remote copy quota.",
    )
    .no_effect(TIERED),
    long(
        "remote.log.manager.fetch.max.bytes.per.second",
        "9223372036854775807",
        "Maximum bytes per second fetched from remote storage.",
    )
    .no_effect(TIERED)
    .cluster_wide(),
    int(
        "remote.log.manager.fetch.quota.window.num",
        "11",
        "Number of samples for the remote fetch quota.",
    )
    .no_effect(TIERED),
    int(
        "remote.log.manager.fetch.quota.window.size.seconds",
        "1",
        "Length of a sample for the remote fetch quota.",
    )
    .no_effect(TIERED),
    int(
        "remote.log.reader.threads",
        "10",
        "Threads that read remote data.",
    )
    .no_effect(TIERED)
    .cluster_wide(),
    int(
        "remote.log.reader.max.pending.tasks",
        "100",
        "Maximum number of queued remote reads.",
    )
    .no_effect(TIERED),
    int(
        "remote.fetch.max.wait.ms",
        "500",
        "How long a fetch waits for remote data.",
    )
    .no_effect(TIERED)
    .cluster_wide(),
    long(
        "remote.list.offsets.request.timeout.ms",
        "30000",
        "How long a search for remote offsets may take.",
    )
    .no_effect(TIERED)
    .cluster_wide(),
    boolean(
        "follower.fetch.last.tiered.offset.enable",
        "false",
        "Whether a new replica skips what is remote.",
    )
    .no_effect(TIERED)
    .cluster_wide(),
];
