//! The security settings of listeners, and the migration from plaintext.

use super::listeners::{INTER_BROKER, INTER_BROKER_PROTOCOL, PROTOCOL_MAP};
use super::{Problems, SecurityProtocol, ServerConfig};
use crate::config::Origin;
use crate::config::definitions::broker;

const MIGRATION: &str = "ottla.security.migration";
const MIGRATION_LISTENERS: &str = "ottla.security.migration.listeners";

/// The step of a listener's rolling change from plaintext to TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Migration {
    Off,
    /// The listener also accepts plaintext, and this node connects to it on other nodes in plaintext.
    Prepare,
    /// The listener also accepts plaintext.
    Switch,
}

impl ServerConfig {
    pub fn has_authorizer(&self) -> bool {
        self.values.is_set("authorizer.class.name")
    }

    /// Adds a topic of one of this node's roles to `ottla.protected.topics`.
    pub fn protect_topic(&mut self, topic: &str) {
        const KEY: &str = "ottla.protected.topics";
        let list = format!("{},{topic}", self.values.get(KEY).unwrap_or_default());
        let origin = self.values.origin(KEY).cloned().unwrap_or(Origin::Embedded);
        self.values.set(KEY, list.trim_start_matches(','), origin);
    }

    /// Whether there is an authorizer, or a listener with TLS or SASL.
    pub fn is_secured(&self) -> bool {
        let mut listeners = self.listeners.bound();
        self.has_authorizer() || listeners.any(|l| l.protocol != SecurityProtocol::Plaintext)
    }

    /// `Off` for a listener that `ottla.security.migration.listeners` does not name.
    pub fn migration(&self, listener: &str) -> Migration {
        let named = self.values.list(MIGRATION_LISTENERS);
        match named.iter().any(|name| name.eq_ignore_ascii_case(listener)) {
            true => self.migration_step(),
            false => Migration::Off,
        }
    }

    fn migration_step(&self) -> Migration {
        match self.values.get(MIGRATION) {
            Some("prepare") => Migration::Prepare,
            Some("switch") => Migration::Switch,
            _ => Migration::Off,
        }
    }

    /// False on a dedicated controller that is not told the brokers' inter-broker listener. Kafka's controllers never
    /// connect to brokers, so their files need not name it.
    pub fn knows_inter_broker_listener(&self) -> bool {
        let is_set = |key| self.values.is_set(key);
        self.roles.broker || is_set(INTER_BROKER) || is_set(INTER_BROKER_PROTOCOL)
    }

    /// The value of `listener.name.<listener>.<key>` alone.
    pub fn listener_override(&self, listener: &str, key: &str) -> Option<String> {
        let name = format!("listener.name.{listener}.{key}").to_ascii_lowercase();
        Some(self.values.settings_of(&name).first()?.value.clone())
    }

    /// A listener's own value of a key, or else the broker's, or else the default. A key with a mechanism prefix, such
    /// as `plain.sasl.jaas.config`, exists only per listener.
    pub fn listener_value(&self, listener: &str, key: &str) -> Option<String> {
        let shared = || self.values.get(key).map(str::to_owned);
        self.listener_override(listener, key).or_else(shared)
    }

    /// Whether settings with this listener's prefix can have an effect.
    pub(super) fn uses_listener(&self, name: &str) -> bool {
        let mut bound = self.listeners.bound();
        bound.any(|listener| listener.name.eq_ignore_ascii_case(name))
            || self.serves_peers(name)
            || !self.knows_inter_broker_listener()
            || name.eq_ignore_ascii_case("metrics")
    }
}

/// Whether the key is `listener.name.<listener>.[<mechanism>.]<key>` for a key that listeners can override.
pub(in crate::config) fn is_listener_override(key: &str) -> bool {
    broker::find(key).is_none()
        && broker::find_with_prefix(key).is_some_and(broker::is_per_listener)
}

pub(super) fn check(config: &ServerConfig, problems: &mut Problems) {
    let listeners = &config.listeners;
    if let Some(name) = listeners.controller_names.first()
        && config.is_secured()
        && !listeners.protocols.contains_key(name)
        && !config.roles.controller
    {
        let text = format!("has no protocol for the controller listener {name}");
        problems.add(&[PROTOCOL_MAP], text);
    }
    if config.migration_step() != Migration::Off {
        check_migration(config, problems);
    }
}

fn check_migration(config: &ServerConfig, problems: &mut Problems) {
    let names = config.values.list(MIGRATION_LISTENERS);
    if names.is_empty() {
        let text = format!(
            "set {MIGRATION_LISTENERS} to the listeners that are changing from plaintext to TLS"
        );
        problems.add(&[MIGRATION, MIGRATION_LISTENERS], text);
    }
    for name in names {
        let text = match config.listeners.protocols.get(&name.to_uppercase()) {
            Some(protocol) if protocol.uses_tls() => continue,
            // It may be the listener that the brokers register.
            None if !config.knows_inter_broker_listener() => continue,
            _ => format!("{name} must be mapped to SSL or SASL_SSL in {PROTOCOL_MAP}"),
        };
        problems.add(&[MIGRATION_LISTENERS, PROTOCOL_MAP], text);
    }
}
