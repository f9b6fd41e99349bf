//! The topics in which workers store their state. They hold every connector's secrets, so no connector may use them.

use ottla_connect::config::Props;

pub const PROTECTED: &str = "ottla.protected.topics";
const KEYS: [&str; 4] = [
    PROTECTED,
    "config.storage.topic",
    "offset.storage.topic",
    "status.storage.topic",
];
/// The topics of the `connect` role and of the Helm chart, which may share a cluster with this worker.
const DEFAULT_NAMES: [&str; 6] = [
    "connect-configs",
    "connect-offsets",
    "connect-status",
    "ottla-connect-config",
    "ottla-connect-offset",
    "ottla-connect-status",
];

#[derive(Clone, Debug, Default)]
pub struct StorageTopics(Vec<String>);

impl StorageTopics {
    pub fn of(worker: &Props) -> StorageTopics {
        let names = KEYS.iter().filter_map(|key| worker.get(*key));
        let names = names
            .flat_map(|list| list.split(','))
            .map(|name| trim(name).to_owned());
        StorageTopics(names.filter(|name| !name.is_empty()).collect())
    }

    pub fn configured(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    pub fn contains(&self, topic: &str) -> bool {
        let topic = trim(topic);
        DEFAULT_NAMES.contains(&topic) || self.0.iter().any(|name| name == topic)
    }

    /// Why a connector may not use this topic.
    pub fn check(&self, topic: &str) -> Result<(), String> {
        let topic = trim(topic);
        if self.contains(topic) {
            return Err(format!(
                "{topic} is an internal topic of Connect workers, which no connector may read or write"
            ));
        }
        // librdkafka would subscribe to it as a pattern.
        if topic.starts_with('^') {
            return Err(format!(
                "{topic} is not a topic name; patterns belong in topics.regex"
            ));
        }
        Ok(())
    }
}

/// Removes what either Rust's or Java's `trim` would.
fn trim(name: &str) -> &str {
    name.trim_matches(|c: char| c.is_whitespace() || c.is_control())
}
