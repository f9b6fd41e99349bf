//! What Ottla does with a topic setting.

use super::check::is_default;
use super::definitions::{ConfigDef, Effect, topic};
use super::topic_config::validate_topic_config;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Support {
    /// The topic behaves as it does on Kafka.
    Honoured,
    /// The setting is accepted and DescribeConfigs returns it, but it has no effect.
    Stored { instead: String },
    /// CreateTopics and both AlterConfigs requests fail with this message.
    Refused { reason: String },
}

/// What a cluster at the highest `ottla.version` does with one setting of a topic.
pub fn topic_setting_support(key: &str, value: &str) -> Support {
    if let Err(error) = validate_topic_config(key, value) {
        let reason = error.to_string();
        return Support::Refused { reason };
    }
    match topic::find(key).and_then(|def| behaviour_instead(def, value)) {
        Some(instead) => Support::Stored {
            instead: instead.to_owned(),
        },
        None => Support::Honoured,
    }
}

/// What Ottla does instead of what a valid value asks for. A default asks for nothing.
pub(super) fn behaviour_instead(def: &ConfigDef, value: &str) -> Option<&'static str> {
    match def.effect {
        Effect::NoEffect(instead) if !is_default(def, value) => Some(instead),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Scope, ineffective_line};
    use super::*;

    #[test]
    fn a_setting_is_honoured_stored_or_refused() {
        for (key, value) in [
            ("compression.type", "zstd"),
            ("min.cleanable.dirty.ratio", "0.1d"),
            ("remote.storage.enable", "FALSE"),
        ] {
            assert_eq!(topic_setting_support(key, value), Support::Honoured);
        }
        let stored = topic_setting_support("preallocate", "true");
        assert!(
            matches!(stored, Support::Stored { instead } if instead.contains("not segment files"))
        );
        for (key, value) in [("retention.ms", "soon"), ("confluent.tier.enable", "true")] {
            let refused = topic_setting_support(key, value);
            assert!(matches!(refused, Support::Refused { reason } if reason.contains(key)));
        }
    }

    #[test]
    fn the_warning_names_exactly_the_stored_settings() {
        for def in topic::TOPIC.iter().chain(topic::UNLISTED) {
            for value in ["15", "true", "false", def.default.unwrap_or("1")] {
                let warning = ineffective_line(Scope::Topic, [(def.name, value)]);
                match topic_setting_support(def.name, value) {
                    Support::Honoured => assert_eq!(warning, None),
                    Support::Stored { instead } => assert!(warning.unwrap().contains(&instead)),
                    Support::Refused { .. } => {}
                }
            }
        }
    }
}
