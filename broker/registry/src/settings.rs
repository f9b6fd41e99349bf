//! The keys of `schema-registry.properties`, except those of listeners and logins.

use std::str::FromStr;
use std::time::Duration;

use ottla_budget::{KEY, MIN_BYTES};
use ottla_client::Security;
use ottla_security::Lookup;
use ottla_security::acl::rights::ENABLE;

use crate::compatibility::Level;

pub struct Settings {
    /// `HOST:PORT` of at least one broker.
    pub servers: Vec<String>,
    pub(crate) security: Security,
    pub topic: String,
    pub(crate) applies_acls: bool,
    pub(crate) replication_factor: i16,
    pub(crate) timeout: Duration,
    pub(crate) level: Level,
    pub(crate) memory_bytes: Option<usize>,
    pub(crate) is_mode_mutable: bool,
    pub(crate) is_read_only: bool,
    pub(crate) validates_defaults: bool,
}

impl Settings {
    pub fn read(
        lookup: Lookup,
        servers: Vec<String>,
        security: Security,
    ) -> Result<Settings, String> {
        let flag = |keys: &[&str]| value::<bool>(lookup, keys, str::to_lowercase, "true or false");
        let levels = "NONE, or BACKWARD, FORWARD or FULL with or without _TRANSITIVE";
        let level = value(
            lookup,
            &["schema.compatibility.level", "avro.compatibility.level"],
            str::to_uppercase,
            levels,
        )?;
        let timeout = value(
            lookup,
            &["kafkastore.timeout.ms"],
            str::to_owned,
            "a positive number",
        )?;
        let factor = value(
            lookup,
            &["kafkastore.topic.replication.factor"],
            str::to_owned,
            "a positive number",
        )?;
        let topic = value(lookup, &["kafkastore.topic"], str::to_owned, "a name")?;
        let topic: String = topic.unwrap_or_else(|| "_schemas".to_owned());
        if let Some(illegal) = topic
            .chars()
            .find(|c| !c.is_ascii_alphanumeric() && !"._-".contains(*c))
        {
            return Err(format!(
                "kafkastore.topic: a topic name cannot contain {illegal:?}"
            ));
        }
        let memory_bytes: Option<usize> =
            value(lookup, &[KEY], str::to_owned, "a number of bytes")?;
        if memory_bytes.is_some_and(|bytes| bytes < MIN_BYTES) {
            return Err(format!("{KEY} must be at least {MIN_BYTES}"));
        }
        Ok(Settings {
            memory_bytes,
            servers,
            security,
            topic,
            applies_acls: flag(&[ENABLE])?.unwrap_or(false),
            replication_factor: factor
                .map_or(-1, |factor: std::num::NonZeroU8| factor.get().into()),
            timeout: Duration::from_millis(
                timeout.map_or(10_000, std::num::NonZeroU32::get).into(),
            ),
            level: level.unwrap_or(Level::Backward),
            is_mode_mutable: flag(&["mode.mutability"])?.unwrap_or(true),
            is_read_only: flag(&["leader.eligibility", "master.eligibility"])? == Some(false),
            validates_defaults: flag(&["schema.providers.avro.validate.defaults"])?
                .unwrap_or(false),
        })
    }
}

/// The first of the keys that has a value.
fn value<T: FromStr>(
    lookup: Lookup,
    keys: &[&str],
    fold: fn(&str) -> String,
    expected: &str,
) -> Result<Option<T>, String> {
    let mut given = keys
        .iter()
        .filter_map(|key| Some((key, fold(lookup(key)?.trim()))));
    let given = given.find(|(_, text)| !text.is_empty());
    given
        .map(|(key, text)| {
            text.parse()
                .map_err(|_| format!("{key} must be {expected}"))
        })
        .transpose()
}
