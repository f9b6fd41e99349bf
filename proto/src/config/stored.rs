//! Rules for topic configs and dynamic broker configs that are about to be stored in the metadata.

use super::alter::Scope;
use super::check::{Fault, is_default};
use super::definitions::{ConfigDef, Kind, broker, group, topic};
use super::error::ConfigError;
use super::server::{Notice, notices_line};
use super::support::behaviour_instead;
use super::values::Origin;

const NEEDS_LEVEL_1: &str = "brokers of release 0.1.0 cannot read this setting. Upgrade every node, then run \
    `kafka-features.sh upgrade --feature ottla.version=1`";

const NEEDS_LEVEL_2: &str = "brokers of earlier releases cannot read this setting. Upgrade every node, then run \
    `kafka-features.sh upgrade --feature ottla.version=2`";

/// Topic configs that need level 2.
const LEVEL_2_TOPIC: &[&str] = &[
    "max.decompressed.message.bytes",
    "remote.copy.lag.bytes",
    "remote.copy.lag.ms",
    "errors.deadletterqueue.group.enable",
];

/// Dynamic broker configs that need level 2.
const LEVEL_2_DYNAMIC: &[&str] = &[
    "log.remote.copy.lag.bytes",
    "log.remote.copy.lag.ms",
    "max.decompressed.message.bytes",
    "ottla.rebalance.split.bytes",
    "ottla.rebalance.window.ms",
];

/// Topic configs of which release 0.1.0 reads only the default.
const LEVEL_0_DEFAULT_ONLY: &[&str] = &[
    "compression.type",
    "local.retention.bytes",
    "local.retention.ms",
    "remote.log.copy.disable",
    "remote.log.delete.on.disable",
    "remote.storage.enable",
    "unclean.leader.election.enable",
];
const LEVEL_0_SEGMENT_BYTES_MIN: i64 = 1 << 20;

/// Dynamic broker configs of which release 0.1.0 reads only the default.
const LEVEL_0_DYNAMIC_DEFAULT_ONLY: &[&str] = &[
    "compression.type",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// The other dynamic broker configs of release 0.1.0.
const LEVEL_0_DYNAMIC: &[&str] = &[
    "cordoned.log.dirs",
    "follower.replication.throttled.rate",
    "leader.replication.throttled.rate",
    "log.cleaner.delete.retention.ms",
    "log.cleaner.max.compaction.lag.ms",
    "log.cleaner.min.cleanable.ratio",
    "log.cleaner.min.compaction.lag.ms",
    "log.cleanup.policy",
    "log.message.timestamp.after.max.ms",
    "log.message.timestamp.before.max.ms",
    "log.message.timestamp.type",
    "log.retention.bytes",
    "log.retention.ms",
    "max.connection.creation.rate",
    "max.connections",
    "max.connections.per.ip",
    "max.connections.per.ip.overrides",
    "message.max.bytes",
    "min.insync.replicas",
    "ottla.broker.drain",
    "ottla.broker.replace.after.ms",
    "ottla.rebalance.enable",
    "producer.id.expiration.ms",
];

fn find(scope: Scope, key: &str) -> Option<&'static ConfigDef> {
    match scope {
        Scope::Topic => topic::find(key),
        Scope::Broker | Scope::ClusterDefault => broker::find_with_prefix(key),
        Scope::Group => group::find(key),
    }
}

/// Refuses valid configs that a node at this level of `ottla.version` may be unable to read. Such a node would ignore
/// all configs of the resource, including its retention and cleanup policy.
pub fn check_feature_level<'a>(
    level: i16,
    scope: Scope,
    configs: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> Result<(), ConfigError> {
    for (key, value) in configs {
        let Some(def) = find(scope, key) else {
            continue;
        };
        let reason = if level < 2 && needs_level_2(scope, def) {
            NEEDS_LEVEL_2
        } else if level < 1 && !is_readable_at_level_0(scope, def, value) {
            NEEDS_LEVEL_1
        } else {
            continue;
        };
        return Err(ConfigError::invalid(def, value, Fault::NotBuilt(reason)));
    }
    Ok(())
}

fn needs_level_2(scope: Scope, def: &ConfigDef) -> bool {
    match scope {
        Scope::Topic => LEVEL_2_TOPIC.contains(&def.name),
        Scope::Group => group::LEVEL_2.iter().any(|key| key.def.name == def.name),
        Scope::Broker | Scope::ClusterDefault => LEVEL_2_DYNAMIC.contains(&def.name),
    }
}

fn is_readable_at_level_0(scope: Scope, def: &ConfigDef, value: &str) -> bool {
    match (scope, def.name) {
        (Scope::Group, _) => false,
        // Such as `0.5d`.
        _ if def.kind == Kind::Double && value.trim().parse::<f64>().is_err() => false,
        (Scope::Topic, "segment.bytes") => {
            let bytes = value.trim().parse::<i64>();
            bytes.is_ok_and(|bytes| bytes >= LEVEL_0_SEGMENT_BYTES_MIN)
        }
        (Scope::Topic, key) if LEVEL_0_DEFAULT_ONLY.contains(&key) => is_default(def, value),
        (Scope::Topic, key) => topic::UNLISTED.iter().all(|def| def.name != key),
        (_, key) if LEVEL_0_DYNAMIC_DEFAULT_ONLY.contains(&key) => is_default(def, value),
        (_, key) => LEVEL_0_DYNAMIC.contains(&key),
    }
}

/// One line that names the configs which differ from their defaults but have no effect, and what happens instead.
pub fn ineffective_line<'a>(
    scope: Scope,
    configs: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Option<String> {
    let notice = |(key, value): (&str, &str)| {
        let reason = behaviour_instead(find(scope, key)?, value)?;
        Some(Notice {
            origin: Origin::DynamicBroker,
            key: key.to_owned(),
            in_part: false,
            reason,
        })
    };
    notices_line(&configs.into_iter().filter_map(notice).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn level_0_refuses_what_release_0_1_0_cannot_read() {
        for (scope, key, value, readable) in [
            (Scope::Topic, "retention.ms", "5", true),
            (Scope::Topic, "compression.type", "producer", true),
            (Scope::Topic, "compression.type", "lz4", false),
            (Scope::Topic, "compression.zstd.level", "9", true),
            (Scope::Topic, "local.retention.ms", "-2", true),
            (Scope::Topic, "local.retention.ms", "1", false),
            (Scope::Topic, "remote.storage.enable", "FALSE", true),
            (
                Scope::Topic,
                "unclean.leader.election.enable",
                "true",
                false,
            ),
            (Scope::Topic, "min.cleanable.dirty.ratio", "0.1", true),
            (Scope::Topic, "min.cleanable.dirty.ratio", "0.1d", false),
            (Scope::Topic, "segment.bytes", "1048576", true),
            (Scope::Topic, "segment.bytes", "1048575", false),
            (Scope::Topic, "message.format.version", "3.0-IV1", false),
            (Scope::Broker, "log.retention.ms", "5", true),
            (Scope::Broker, "num.io.threads", "8", false),
            (Scope::Group, "consumer.session.timeout.ms", "45000", false),
            (Scope::ClusterDefault, "compression.type", "producer", true),
            (Scope::ClusterDefault, "compression.type", "gzip", false),
        ] {
            let configs = BTreeMap::from([(key.to_owned(), value.to_owned())]);
            let checked = check_feature_level(0, scope, &configs);
            assert_eq!(checked.is_ok(), readable, "{key}={value}");
            assert_eq!(check_feature_level(1, scope, &configs), Ok(()));
        }
    }

    #[test]
    fn the_keys_of_kafka_4_4_need_level_2() {
        for (scope, key) in [
            (Scope::Topic, "errors.deadletterqueue.group.enable"),
            (Scope::Group, "errors.deadletterqueue.topic.name"),
            (Scope::Topic, "remote.copy.lag.ms"),
            (Scope::ClusterDefault, "max.decompressed.message.bytes"),
        ] {
            let configs = BTreeMap::from([(key.to_owned(), "true".to_owned())]);
            let error = check_feature_level(1, scope, &configs).unwrap_err();
            assert!(error.to_string().contains("ottla.version=2"), "{error}");
            assert_eq!(check_feature_level(2, scope, &configs), Ok(()));
        }
    }

    #[test]
    fn only_changed_configs_without_effect_are_named() {
        let configs = [
            ("retention.ms", "5"),
            ("preallocate", "false"),
            ("segment.index.bytes", "1000"),
        ];
        let line = ineffective_line(Scope::Topic, configs).unwrap();
        let expected = "accepted without effect: segment.index.bytes (";
        assert!(line.starts_with(expected), "{line}");
        assert!(!line.contains("preallocate"), "{line}");
        assert_eq!(ineffective_line(Scope::Topic, [configs[0]]), None);
    }
}
