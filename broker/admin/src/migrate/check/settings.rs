//! Judges topic and broker settings by the tables that a broker's own configuration is checked against.

use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::config::definitions::broker::{self, Recognised};
use ottla_proto::config::definitions::{Effect, topic};
use ottla_proto::config::{ServerConfig, Support, topic_setting_support};
use ottla_security::sasl::Mechanism;

use crate::migrate::report::Finding;
use crate::migrate::topics::{AFTER_THE_COPY, Origin, Settings, must_follow_the_copy, value};
use crate::tiers;

/// Stands for a secret, which brokers do not return.
const HIDDEN: &str = "[hidden]";
/// Kafka 3's single limit for old and future timestamps. Ottla's brokers ignore it.
const TIMESTAMP_DIFFERENCE: &str = "log.message.timestamp.difference.max.ms";

/// `topics` and `brokers` hold the effective settings by name and by id.
pub fn findings(
    topics: &BTreeMap<String, Settings>,
    brokers: &BTreeMap<String, Settings>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for ((key, value), names) in gather(topics, |origin| origin == Origin::Topic) {
        findings.extend(of_topic(key, value).map(|finding| finding.names("topics", names)));
    }
    let mut reported = BTreeSet::new();
    for ((key, value), names) in gather(topics, |origin| origin != Origin::Topic) {
        if let Some(finding) = inherited(key, value) {
            findings.push(finding.names("topics", names));
            let synonyms = topic::find(key).map_or(&[][..], |def| def.synonyms);
            reported.extend(synonyms.iter().map(|synonym| synonym.key));
        }
    }
    let mut without_effect = BTreeSet::new();
    for ((key, value), ids) in gather(brokers, |origin| origin == Origin::Broker) {
        if reported.contains(key) || is_not_carried_over(key) {
            continue;
        }
        match of_broker(key, value) {
            Verdict::Same => {}
            Verdict::NoEffect => drop(without_effect.insert(key.to_owned())),
            Verdict::Differs(finding) => {
                let finding = finding.with("key", key).with("value", shown(key, value));
                findings.push(finding.names("brokers", ids));
            }
        }
    }
    if !without_effect.is_empty() {
        let message = "these settings have no effect on Ottla; `ottla config KEY` says why";
        let keys = without_effect.into_iter().collect();
        findings.push(Finding::note("broker_setting", message).names("keys", keys));
    }
    let protocols: BTreeSet<String> = brokers.values().flat_map(protocols).collect();
    findings.extend(protocols.iter().filter_map(|protocol| listener(protocol)));
    findings
}

/// The names of the resources that have each key and value.
fn gather(
    resources: &BTreeMap<String, Settings>,
    wanted: fn(Origin) -> bool,
) -> BTreeMap<(&str, &str), Vec<String>> {
    let mut gathered: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (name, settings) in resources {
        for (key, setting) in settings.iter().filter(|(_, s)| wanted(s.origin)) {
            let value = setting.value.as_deref().unwrap_or(HIDDEN);
            gathered
                .entry((&key[..], value))
                .or_default()
                .push(name.clone());
        }
    }
    gathered
}

fn of_topic(key: &str, value: &str) -> Option<Finding> {
    let (message, action) = match topic_setting_support(key, value) {
        Support::Honoured if key == tiers::ENABLE && tiers::is_true(value) => (
            format!(
                "{key}={value} needs tiered storage on Ottla. The source's objects cannot be reused, so both tiers are copied"
            ),
            "Give Ottla's brokers a bucket before you copy; see docs/operate/tiered-storage.md. Otherwise their disks must \
             hold the remote records too.",
        ),
        Support::Honoured if key == "remote.log.copy.disable" && tiers::is_true(value) => (
            format!(
                "{key}={value} would keep all copied records on Ottla's disks, including the source's remote ones"
            ),
            "Add it to MirrorMaker's config.properties.exclude, or size the disks for both tiers.",
        ),
        Support::Honoured => return None,
        Support::Stored { instead } => (
            format!("{key}={value} is stored but has no effect: {instead}"),
            "Check that nothing depends on it. It does not block the migration.",
        ),
        Support::Refused { reason } => (
            format!("{key}={value} is refused: {reason}"),
            "Remove it, or add it to MirrorMaker's config.properties.exclude. Otherwise the topic is not created.",
        ),
    };
    let finding = Finding::difference("topic_setting", message).action(action);
    Some(finding.with("key", key).with("value", value))
}

/// A value that topics take from the brokers' configuration or from Kafka's defaults, and that is not Ottla's default.
fn inherited(key: &str, value: &str) -> Option<Finding> {
    let def = topic::find(key).filter(|def| !matches!(def.effect, Effect::NoEffect(_)))?;
    let (default, broker_key) = (def.default?, def.synonyms.first()?.key);
    if value == default {
        return None;
    }
    let message = format!(
        "topics inherit {key}={value} from the source's brokers, but Ottla's default is {default}"
    );
    let action = after_the_copy(broker_key, value).unwrap_or_else(|| {
        format!("Set {broker_key}={value} on Ottla's brokers before you copy: MirrorMaker may not copy an inherited value.")
    });
    let finding = Finding::difference("inherited_setting", message).action(action);
    Some(finding.with("key", key).with("value", value))
}

/// The advice for a broker setting that must not be in force during the copy.
fn after_the_copy(key: &str, value: &str) -> Option<String> {
    let settings = match key {
        TIMESTAMP_DIFFERENCE => format!(
            "log.message.timestamp.before.max.ms={value} and log.message.timestamp.after.max.ms={value}"
        ),
        _ => format!("{key}={value}"),
    };
    must_follow_the_copy(key.strip_prefix("log.")?, value)
        .then(|| format!("Set {settings} on Ottla's brokers {AFTER_THE_COPY}."))
}

/// Whether a key describes the source's nodes, its internal topics or its tuning. Clients do not depend on these, and
/// the source's values can cost Ottla durability or throughput.
fn is_not_carried_over(key: &str) -> bool {
    let prefixes = [
        "controller.quorum.",
        "controller.listener.",
        "advertised.",
        "offsets.topic.",
        "transaction.state.log.",
        "metadata.log.",
    ];
    let keys = "node.id broker.id broker.rack process.roles listeners listener.security.protocol.map \
                inter.broker.listener.name log.dir log.dirs cordoned.log.dirs socket.send.buffer.bytes \
                socket.receive.buffer.bytes leader.replication.throttled.rate";
    prefixes.iter().any(|prefix| key.starts_with(prefix)) || keys.split(' ').any(|each| each == key)
}

enum Verdict {
    Same,
    NoEffect,
    Differs(Finding),
}

fn shown<'a>(key: &str, value: &'a str) -> &'a str {
    match broker::recognise(key) {
        Recognised::Known(def) | Recognised::PerListener(def) if !def.is_sensitive() => value,
        _ => HIDDEN,
    }
}

/// What `ottla config check` says against one setting on its own.
fn refusal(key: &str, value: &str) -> Option<String> {
    let error = |key: &str| {
        let mut errors = ServerConfig::load(None, [], &[format!("{key}={value}")]).err()?;
        // Warnings come first.
        errors.0.pop().map(|problem| problem.text)
    };
    let is_refused = match broker::recognise(key) {
        // Related keys have their defaults here, and must not count. A value for a listener that does not exist is
        // checked by itself and compared with no other.
        Recognised::Known(def) | Recognised::PerListener(def) => {
            error(&format!("listener.name.unused.{}", def.name)).is_some()
        }
        Recognised::NotBuilt(_) => true,
        Recognised::Foreign(_) | Recognised::Unknown => false,
    };
    error(key).filter(|_| is_refused)
}

fn of_broker(key: &str, value: &str) -> Verdict {
    let differs = |message: String, action: &str| {
        Verdict::Differs(Finding::difference("broker_setting", message).action(action))
    };
    if let Some(refusal) = refusal(key, value) {
        return differs(
            refusal,
            "Leave it out of Ottla's configuration, and check what depends on it.",
        );
    }
    if let Some(missing) = missing_mechanisms(key, value) {
        return differs(
            format!("{key}={value}, but Ottla does not support {missing}"),
            "Move these clients to SCRAM, OAUTHBEARER or client certificates; see docs/operate/migrate.md.",
        );
    }
    let late = after_the_copy(key, value);
    if let (TIMESTAMP_DIFFERENCE, Some(action)) = (key, &late) {
        return differs(format!("{key}={value} has no effect on Ottla"), action);
    }
    let Recognised::Known(def) = broker::recognise(key) else {
        return Verdict::NoEffect;
    };
    if def.default.unwrap_or_default() == value {
        return Verdict::Same;
    }
    let (value, default) = (shown(key, value), def.default.unwrap_or("unset"));
    let message = format!("{key}={value}, but Ottla's default is {default}");
    let action = late.as_deref().unwrap_or("Set it on Ottla's brokers too.");
    match def.effect {
        Effect::NoEffect(_) => Verdict::NoEffect,
        Effect::Partly(what) => {
            differs(format!("{message}, and it applies in part: {what}"), action)
        }
        Effect::Honoured | Effect::Only(..) | Effect::NotBuilt(_) => differs(message, action),
    }
}

/// The `name:rest` entries of a list.
fn pairs<'a>(
    settings: &'a Settings,
    key: &str,
) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
    let entries = value(settings, key).unwrap_or_default().split(',');
    entries.filter_map(|entry| entry.trim().split_once(':'))
}

fn protocol(settings: &Settings, listener: &str) -> Option<String> {
    let mut map = pairs(settings, "listener.security.protocol.map");
    let (_, protocol) = map.find(|(name, _)| name.eq_ignore_ascii_case(listener))?;
    Some(protocol.to_ascii_uppercase())
}

/// The security protocols of a broker's listeners.
fn protocols(settings: &Settings) -> Vec<String> {
    let listeners = pairs(settings, "listeners");
    listeners
        .filter_map(|(name, _)| protocol(settings, name))
        .collect()
}

fn listener(protocol: &str) -> Option<Finding> {
    let message = format!("the source has a {protocol} listener, but Ottla's default is PLAINTEXT");
    let finding = Finding::difference("listener", message).with("protocol", protocol);
    (protocol != "PLAINTEXT").then(|| {
        finding.action(
            "Configure one with a certificate that the clients trust; see docs/secure/setup.md.",
        )
    })
}

/// The enabled SASL mechanisms that Ottla lacks, if `key` lists any.
fn missing_mechanisms(key: &str, value: &str) -> Option<String> {
    let names = value.split(',').map(str::trim);
    let missing: Vec<_> = names
        .filter(|name| !name.is_empty() && Mechanism::from_name(name).is_none())
        .collect();
    (key.ends_with("sasl.enabled.mechanisms") && !missing.is_empty()).then(|| missing.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migrate::topics::Setting;

    fn one(name: &str, entries: &[(&str, &str, Origin)]) -> BTreeMap<String, Settings> {
        let setting = |&(key, value, origin): &(&str, &str, Origin)| {
            let value = Some(value.to_owned());
            (key.to_owned(), Setting { value, origin })
        };
        BTreeMap::from([(name.into(), entries.iter().map(setting).collect())])
    }

    #[test]
    fn each_setting_is_reported_once_and_secrets_never() {
        let topics = one(
            "t",
            &[
                ("cleanup.policy", "compact", Origin::Topic),
                ("flush.ms", "5", Origin::Topic),
                ("vendor.key", "1", Origin::Topic),
                ("retention.ms", "-1", Origin::Broker),
                ("retention.bytes", "-1", Origin::Default),
            ],
        );
        let brokers = one(
            "1",
            &[
                ("log.retention.hours", "-1", Origin::Broker),
                ("node.id", "7", Origin::Broker),
                ("offsets.topic.replication.factor", "1", Origin::Broker),
                ("transaction.state.log.min.isr", "1", Origin::Broker),
                (
                    "transaction.state.log.replication.factor",
                    "1",
                    Origin::Broker,
                ),
                ("num.io.threads", "64", Origin::Broker),
                ("num.partitions", "12", Origin::Broker),
                ("authorizer.class.name", "Authorizer", Origin::Broker),
                (
                    "sasl.enabled.mechanisms",
                    "PLAIN, AWS_MSK_IAM",
                    Origin::Broker,
                ),
                ("ssl.key.password", "hunter2", Origin::Broker),
                ("listeners", "A://:1,B://:2", Origin::Broker),
                (
                    "listener.security.protocol.map",
                    "A:SASL_SSL,B:PLAINTEXT,C:SSL",
                    Origin::Broker,
                ),
            ],
        );
        let found = findings(&topics, &brokers);
        let expected = [
            "flush.ms=5 is stored but has no effect",
            "vendor.key=1 is refused",
            "topics inherit retention.ms=-1",
            "authorizer.class.name=Authorizer",
            "num.partitions=12, but Ottla's default is 1",
            "does not support AWS_MSK_IAM",
            "ssl.key.password=[hidden]",
            "(keys: num.io.threads)",
            "a SASL_SSL listener",
        ];
        assert_eq!(found.len(), expected.len(), "{found:#?}");
        for (finding, text) in found.iter().zip(expected) {
            assert!(finding.message.contains(text), "{finding:?}");
        }
        assert!(!format!("{found:?}").contains("hunter2"));
    }

    #[test]
    fn a_setting_is_refused_only_on_its_own_account() {
        for (key, value, expected) in [
            ("num.partitions", "0", Some("must be at least 1")),
            (
                "listener.name.a.num.partitions",
                "0",
                Some("must be at least 1"),
            ),
            (
                "delegation.token.secret.key",
                HIDDEN,
                Some("delegation tokens"),
            ),
            ("sasl.unheard.of", "x", Some("unknown SASL setting")),
            ("sasl.unheard.of", "false", None),
            ("num.partitions", "3", None),
            // It exceeds the default of group.max.session.timeout.ms, which the source may have raised too.
            ("group.min.session.timeout.ms", "99999999", None),
        ] {
            match (refusal(key, value), expected) {
                (Some(text), Some(end)) => {
                    assert!(text.starts_with(key) && text.ends_with(end), "{text}")
                }
                (found, _) => assert_eq!(found.as_deref(), expected, "{key}={value}"),
            }
        }
    }

    #[test]
    fn no_advice_for_a_link_concerns_mirrormaker() {
        let topics = one(
            "t",
            &[
                ("message.timestamp.type", "LogAppendTime", Origin::Broker),
                ("remote.log.copy.disable", "true", Origin::Topic),
                ("remote.storage.enable", "true", Origin::Topic),
                ("retention.ms", "-1", Origin::Broker),
                ("vendor.key", "1", Origin::Topic),
            ],
        );
        let brokers = one(
            "1",
            &[
                ("log.message.timestamp.before.max.ms", "5", Origin::Broker),
                (TIMESTAMP_DIFFERENCE, "5", Origin::Broker),
            ],
        );
        let found = findings(&topics, &brokers).into_iter();
        let found = Vec::from_iter(found.map(super::super::link::revise));
        assert_eq!(found.len(), 7);
        assert!(!format!("{found:?}").contains("MirrorMaker"), "{found:#?}");
    }

    #[test]
    fn a_tiered_topic_needs_a_bucket() {
        let found = |value| {
            let settings = [
                ("local.retention.ms", "5", Origin::Topic),
                ("remote.log.copy.disable", value, Origin::Topic),
                ("remote.storage.enable", value, Origin::Topic),
            ];
            findings(&one("t", &settings), &BTreeMap::new())
        };
        let [copy, enable] = &found("true")[..] else {
            panic!("{:?}", found("true"));
        };
        assert!(copy.message.contains("would keep all copied records"));
        assert!(enable.message.contains("needs tiered storage on Ottla"));
        assert!(found("false").is_empty());
    }

    #[test]
    fn dedicated_controllers_need_no_login_on_a_secured_inter_broker_listener() {
        let settings = [
            ("process.roles", "broker"),
            ("inter.broker.listener.name", "A"),
            ("listener.security.protocol.map", "A:SASL_PLAINTEXT"),
        ];
        let settings = settings.map(|(key, value)| (key, value, Origin::Broker));
        assert!(findings(&BTreeMap::new(), &one("1", &settings)).is_empty());
    }

    #[test]
    fn timestamp_settings_are_to_be_set_after_the_copy() {
        for (key, value) in [
            ("message.timestamp.type", "LogAppendTime"),
            ("message.timestamp.before.max.ms", "5"),
            ("message.timestamp.difference.max.ms", "5"),
        ] {
            let brokers = one("1", &[(&format!("log.{key}"), value, Origin::Broker)]);
            for topics in [one("t", &[(key, value, Origin::Broker)]), BTreeMap::new()] {
                let found = findings(&topics, &brokers);
                let text = format!("{found:?}");
                assert!(
                    found.len() == 1 && text.contains("only after the copy"),
                    "{text}"
                );
            }
        }
    }
}
