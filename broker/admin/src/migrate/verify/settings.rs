//! Compares the settings of a topic that decide what it keeps and accepts.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use ottla_proto::config::definitions::topic;
use ottla_proto::config::{Support, topic_setting_support};

use super::log::Retention;
use crate::migrate::report::{Finding, Severity};
use crate::migrate::topics::{
    AFTER_THE_COPY, Origin, Setting, Settings, must_follow_the_copy, value,
};

/// Compared whether they are set or inherited: always, or under the cleanup policy that uses them.
const EFFECTIVE: [(&str, Option<&str>); 10] = [
    ("cleanup.policy", None),
    ("compression.type", None),
    ("max.message.bytes", None),
    ("message.timestamp.before.max.ms", None),
    ("message.timestamp.type", None),
    ("retention.bytes", Some("delete")),
    ("retention.ms", Some("delete")),
    ("delete.retention.ms", Some("compact")),
    ("max.compaction.lag.ms", Some("compact")),
    ("min.compaction.lag.ms", Some("compact")),
];

pub fn has_policy(settings: &Settings, policy: &str) -> bool {
    let policies = value(settings, "cleanup.policy").unwrap_or_default();
    policies.split(',').any(|each| each.trim() == policy)
}

pub fn retention(settings: &Settings) -> Retention {
    let number = |key| value(settings, key)?.parse::<u64>().ok();
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Retention {
        deletes: has_policy(settings, "delete"),
        expired_before: number("retention.ms")
            .map(|ms| (now.as_millis() as u64).saturating_sub(ms) as i64),
        bytes: number("retention.bytes"),
    }
}

/// A list in any order is the same, and so is any negative retention.
fn normal<'a>(key: &str, value: &'a str) -> BTreeSet<&'a str> {
    match key.starts_with("retention.") && value.starts_with('-') {
        true => BTreeSet::from(["-1"]),
        false => value.split(',').map(str::trim).collect(),
    }
}

/// Whether the topic itself has a value that has an effect on Ottla.
fn is_set(key: &str, setting: &Setting) -> bool {
    let is_honoured = |value| topic_setting_support(key, value) == Support::Honoured;
    setting.origin == Origin::Topic && setting.value.as_deref().is_some_and(is_honoured)
}

/// Besides the effective settings, compares those that either topic sets and that have an effect on Ottla.
pub fn compare(source: &Settings, target: &Settings) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (key, setting) in source {
        let Some(wanted) = setting.value.as_deref() else {
            continue;
        };
        // Kafka 3 does not show that a topic's single limit supplies this one, but Ottla does. That limit is compared.
        let single = source.get("message.timestamp.difference.max.ms");
        if key == "message.timestamp.before.max.ms"
            && setting.origin != Origin::Topic
            && single.is_some_and(|single| single.origin == Origin::Topic)
        {
            continue;
        }
        let matters = match EFFECTIVE.iter().find(|(name, _)| name == key) {
            Some((_, policy)) => policy.is_none_or(|policy| has_policy(source, policy)),
            None => is_set(key, setting) || target.get(key).is_some_and(|copy| is_set(key, copy)),
        };
        // Older brokers do not list every key.
        let actual = value(target, key).or(topic::find(key).and_then(|def| def.default));
        if !matters || actual.is_some_and(|actual| normal(key, actual) == normal(key, wanted)) {
            continue;
        }
        // This depends on the replication factor, and Ottla always waits for a majority.
        let severity = match key.as_str() {
            "min.insync.replicas" => Severity::Note,
            _ => Severity::Difference,
        };
        let shown = actual.unwrap_or("unset");
        let message = format!("{key} is {wanted} on the source and {shown} on the target");
        let action = match must_follow_the_copy(key, wanted) {
            true => format!("Set {key}={wanted} on the target's topic {AFTER_THE_COPY}."),
            false => format!("Set {key}={wanted} on the target's topic."),
        };
        let finding = Finding::new(severity, "setting", message)
            .action(action)
            .with("key", &key[..])
            .with("source_value", wanted)
            .with("target_value", actual);
        findings.push(finding);
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_timestamp_limit_is_compared_once_and_applied_after_the_copy() {
        let settings = |before: &str, difference: &str| {
            let entries = [
                ("before", before, Origin::Default),
                ("difference", difference, Origin::Topic),
            ];
            Settings::from(entries.map(|(key, value, origin)| {
                let value = Some(value.to_owned());
                (
                    format!("message.timestamp.{key}.max.ms"),
                    Setting { value, origin },
                )
            }))
        };
        let source = settings(&i64::MAX.to_string(), "5");
        assert!(compare(&source, &settings("5", "5")).is_empty());
        let found = compare(&source, &settings("6", "6"));
        assert!(found.len() == 1 && format!("{found:?}").contains("only after the copy"));
    }
}
