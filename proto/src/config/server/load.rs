//! Gathers the settings of a server from their sources, checks each, and says what has no effect.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    BOOTSTRAP, ConfigErrors, ConfigProblem, LOG_DIRS, NODE_ID, Problems, ROLES, ServerConfig,
    VOTERS, unknown,
};
use crate::config::check::{Fault, Shown, check, list};
use crate::config::definitions::broker::{self, Recognised};
use crate::config::definitions::{ConfigDef, Effect, Update};
use crate::config::environment::{self, CLUSTER_ID_VARIABLES};
use crate::config::properties::{self, PropertiesError, Property};
use crate::config::values::{Origin, Values};
use crate::limits::CLUSTER_ID_BYTES;

/// What a server is that was told nothing: a cluster of its own, on this machine only.
const EMBEDDED: &[(&str, &str)] = &[
    (ROLES, "broker,controller"),
    (NODE_ID, "1"),
    ("listeners", "PLAINTEXT://127.0.0.1:9092"),
    (LOG_DIRS, "./ottla-data"),
    ("offsets.topic.replication.factor", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
];

const PROVIDERS: &str = "config.providers";

/// Replaces the `${provider:...}` placeholders of one value. Its arguments are the `config.providers*` settings, the key
/// and the value. An error names the key.
pub type ResolvePlaceholders<'a> =
    &'a dyn Fn(&BTreeMap<String, String>, &str, &str) -> Result<String, String>;

/// A key that was set and has no effect, or not all of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub origin: Origin,
    pub key: String,
    /// Whether some of what the key says is done.
    pub in_part: bool,
    pub reason: &'static str,
}

impl Notice {
    /// Whatever a known key has to be said about it.
    fn of(def: &ConfigDef, origin: Origin, key: String) -> Option<Notice> {
        let (in_part, reason) = match def.effect {
            Effect::NoEffect(reason) => (false, reason),
            Effect::Partly(reason) => (true, reason),
            Effect::Honoured | Effect::Only(..) | Effect::NotBuilt(_) => return None,
        };
        Some(Notice {
            origin,
            key,
            in_part,
            reason,
        })
    }
}

/// The notices on one line, the keys gathered by reason; `None` if there are none.
pub fn notices_line(notices: &[Notice]) -> Option<String> {
    let gather = |in_part: bool| {
        let mut reasons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for notice in notices.iter().filter(|notice| notice.in_part == in_part) {
            reasons.entry(notice.reason).or_default().push(&notice.key);
        }
        let part = |(reason, keys): (&str, Vec<&str>)| format!("{} ({reason})", keys.join(", "));
        reasons.into_iter().map(part).collect::<Vec<_>>().join("; ")
    };
    let titled = |title, keys: String| (!keys.is_empty()).then(|| format!("{title}: {keys}"));
    let parts: Vec<_> = [
        titled("accepted without effect", gather(false)),
        titled("partly in effect", gather(true)),
    ]
    .into_iter()
    .flatten()
    .collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

struct Entry {
    origin: Origin,
    key: String,
    value: String,
}

/// What the entries came to.
#[derive(Default)]
struct Gathered {
    values: Values,
    failed: BTreeSet<String>,
    errors: Vec<ConfigProblem>,
    notices: Vec<Notice>,
    warnings: Vec<ConfigProblem>,
    /// The names in `config.providers`.
    providers: Vec<String>,
    /// `listener.name.` keys, until the listeners are known.
    listeners_named: Vec<(Origin, String)>,
}

impl ServerConfig {
    /// Reads the configuration of a server. `file` is a name for messages, and the text of a
    /// `server.properties`; `env` is the whole environment; `overrides` are `key=value`, from the
    /// command line. Later sources win: file, environment, overrides.
    ///
    /// Without a file, and where nothing says what the process's role or quorum is, the server is a
    /// broker and controller on its own. With a file, `process.roles` and `node.id` are required.
    ///
    /// Unknown keys are [`ServerConfig::warnings`]. If loading fails, they precede the errors, which they may explain.
    pub fn load(
        file: Option<(&str, &str)>,
        env: impl IntoIterator<Item = (String, String)>,
        overrides: &[String],
    ) -> Result<(ServerConfig, Vec<Notice>), ConfigErrors> {
        let refuse =
            |_: &_, key: &str, _: &str| Err(format!("{key}: placeholders are not resolved here"));
        ServerConfig::load_with_providers(file, env, overrides, &refuse)
    }

    /// As [`ServerConfig::load`], and resolves the placeholders of `config.providers`.
    pub fn load_with_providers(
        file: Option<(&str, &str)>,
        env: impl IntoIterator<Item = (String, String)>,
        overrides: &[String],
        resolve: ResolvePlaceholders<'_>,
    ) -> Result<(ServerConfig, Vec<Notice>), ConfigErrors> {
        let mut gathered = Gathered::default();
        let mut entries = Vec::new();
        if let Some((name, text)) = file {
            entries = read_file(name, text)?;
        }
        let env: BTreeMap<String, String> = env.into_iter().collect();
        read_environment(&env, &mut entries);
        read_overrides(overrides, &mut entries, &mut gathered.errors);
        let decisive = [ROLES, VOTERS, BOOTSTRAP];
        if file.is_none() && !entries.iter().any(|e| decisive.contains(&e.key.as_str())) {
            for (key, value) in EMBEDDED {
                gathered.values.set(key, value, Origin::Embedded);
            }
        }
        gathered.take(entries, resolve);
        let cluster_id = gathered.cluster_id(&env);
        let (mut config, notices) = gathered.finish()?;
        config.cluster_id = cluster_id;
        Ok((config, notices))
    }
}

/// Fails at once: half a file would only raise problems that follow from what is missing.
fn read_file(name: &str, text: &str) -> Result<Vec<Entry>, ConfigErrors> {
    let origin = |line| Origin::File {
        name: name.to_owned(),
        line,
    };
    let properties = properties::parse(text).map_err(|error| {
        let line = match error {
            PropertiesError::BadUnicode(line) => line,
            PropertiesError::TooLarge(_) => 1,
        };
        ConfigErrors(vec![ConfigProblem {
            origin: Some(origin(line)),
            text: error.to_string(),
        }])
    })?;
    let entry = |property: Property| Entry {
        origin: origin(property.line),
        key: property.key,
        value: property.value,
    };
    Ok(properties.into_iter().map(entry).collect())
}

fn read_environment(env: &BTreeMap<String, String>, entries: &mut Vec<Entry>) {
    let mut variables: Vec<_> = env.iter().collect();
    // The last entry of a key wins: a KAFKA_CFG_ variable, unless it is empty.
    variables.sort_by_key(
        |(variable, value)| match variable.starts_with("KAFKA_CFG_") {
            true if value.is_empty() => 0,
            false => 1,
            true => 2,
        },
    );
    let entry = |(variable, value): (&String, &String)| {
        Some(Entry {
            key: environment::key_of(variable, value)?,
            origin: Origin::Environment {
                variable: variable.clone(),
            },
            value: value.clone(),
        })
    };
    let mut found: Vec<_> = variables.into_iter().filter_map(entry).collect();
    found.sort_by(|a, b| a.key.cmp(&b.key));
    entries.append(&mut found);
}

fn read_overrides(overrides: &[String], entries: &mut Vec<Entry>, errors: &mut Vec<ConfigProblem>) {
    for text in overrides {
        match text.split_once('=').map(|(key, value)| (key.trim(), value)) {
            Some((key, value)) if !key.is_empty() => entries.push(Entry {
                origin: Origin::Override,
                key: key.to_owned(),
                value: value.to_owned(),
            }),
            _ => errors.push(ConfigProblem {
                origin: Some(Origin::Override),
                text: format!("{text}: not of the form key=value"),
            }),
        }
    }
}

impl Gathered {
    /// Checks the entries that count: of each key, the last.
    fn take(&mut self, entries: Vec<Entry>, resolve: ResolvePlaceholders<'_>) {
        let mut last = BTreeMap::new();
        let mut provider_settings = BTreeMap::new();
        for (index, entry) in entries.iter().enumerate() {
            last.insert(entry.key.clone(), index);
            if entry.key.starts_with(PROVIDERS) {
                provider_settings.insert(entry.key.clone(), entry.value.trim().to_owned());
            }
        }
        if let Some(names) = provider_settings.get(PROVIDERS) {
            self.providers = list(names).map(str::to_owned).collect();
        }
        let is_secured = entries
            .iter()
            .any(|e| unknown::secures_listeners(&e.key, &e.value));
        for (index, mut entry) in entries.into_iter().enumerate() {
            if last[&entry.key] != index || entry.key.starts_with("config.providers.") {
                continue;
            }
            // Without the broker's own security settings, these keys are a mistake that leaves it open.
            if is_secured && ["sasl.mechanism", "security.protocol"].contains(&entry.key.as_str()) {
                let text = format!("{} is ignored: it is a client setting", entry.key);
                self.warn(entry.origin, text);
                continue;
            }
            let used = self.providers_in(&entry.value);
            if !used.is_empty() && broker::find_with_prefix(&entry.key).is_some() {
                // A provider that no value uses may have any class.
                provider_settings.insert(PROVIDERS.to_owned(), used.join(","));
                match resolve(&provider_settings, &entry.key, &entry.value) {
                    Ok(value) => entry.value = value,
                    Err(text) => {
                        self.fail(entry, text);
                        continue;
                    }
                }
            }
            self.take_one(entry);
        }
    }

    /// The configured providers that a value has placeholders for.
    fn providers_in(&self, value: &str) -> Vec<String> {
        let is_used = |provider: &&String| value.contains(&format!("${{{provider}:"));
        self.providers.iter().filter(is_used).cloned().collect()
    }

    fn take_one(&mut self, entry: Entry) {
        match broker::recognise(&entry.key) {
            Recognised::Known(def) => self.take_known(def, entry),
            Recognised::PerListener(def) => self.take_per_listener(def, entry),
            Recognised::Foreign(reason) => {
                if entry.key == "zookeeper.connect" {
                    // Kept for what it says about the file; see `roles`.
                    self.values
                        .set(&entry.key, &entry.value, entry.origin.clone());
                }
                let Entry { origin, key, .. } = entry;
                self.warn(origin.clone(), format!("{key} is ignored: {reason}"));
                self.notices.push(Notice {
                    origin,
                    key,
                    in_part: false,
                    reason,
                });
            }
            Recognised::NotBuilt(_) if unknown::is_off(&entry.value) => {
                let text = unknown::explain(&entry.key, &entry.origin);
                self.warn(entry.origin, text);
            }
            Recognised::NotBuilt(what) => {
                let text = format!("{}: not supported: {what}", entry.key);
                self.fail(entry, text);
            }
            Recognised::Unknown => {
                let text = unknown::explain(&entry.key, &entry.origin);
                match unknown::danger(&entry.key, &entry.value) {
                    Some(why) => self.fail(entry, format!("{text} ({why})")),
                    None => self.warn(entry.origin, text),
                }
            }
        }
    }

    fn cluster_id(&mut self, env: &BTreeMap<String, String>) -> Option<String> {
        let (variable, id) = CLUSTER_ID_VARIABLES.iter().find_map(|variable| {
            let id = env.get(*variable)?.trim();
            (!id.is_empty()).then_some((*variable, id))
        })?;
        let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'\\';
        if id.len() <= CLUSTER_ID_BYTES && id.bytes().all(is_plain) {
            return Some(id.to_owned());
        }
        // Other software uses the name CLUSTER_ID too, so this is not an error.
        let variable = variable.to_owned();
        let text = format!(
            "ignored: a cluster id has at most {CLUSTER_ID_BYTES} ASCII characters, without spaces or backslashes"
        );
        self.warn(Origin::Environment { variable }, text);
        None
    }

    /// Why a value would be misread if it were taken literally.
    fn unreadable(&self, entry: &Entry) -> Option<&'static str> {
        let is_variable = matches!(entry.origin, Origin::Environment { .. });
        if entry.origin == Origin::DynamicBroker && !self.providers_in(&entry.value).is_empty() {
            Some("placeholders of config.providers are not supported in dynamic configs")
        } else if is_variable && entry.value.contains(char::REPLACEMENT_CHARACTER) {
            Some("its value is not UTF-8")
        } else {
            None
        }
    }

    fn take_known(&mut self, def: &'static ConfigDef, entry: Entry) {
        // An empty value of a key that is unset by default leaves it unset, whatever its type.
        if def.default.is_none() && entry.value.trim().is_empty() {
            return;
        }
        if let Some(why) = self.unreadable(&entry) {
            let text = format!("{}: {why}", entry.key);
            return self.fail(entry, text);
        }
        if let Err(fault) = check(def, &entry.value) {
            return self.fail_value(def, entry, &fault);
        }
        self.values
            .set(&entry.key, &entry.value, entry.origin.clone());
        self.notices
            .extend(Notice::of(def, entry.origin, entry.key));
    }

    fn take_per_listener(&mut self, def: &'static ConfigDef, entry: Entry) {
        self.listeners_named
            .push((entry.origin.clone(), entry.key.clone()));
        if let Some(why) = self.unreadable(&entry) {
            let text = format!("{}: {why}", entry.key);
            return self.fail(entry, text);
        }
        // An empty value unsets the broker's value for this listener.
        let unsets = def.default.is_none() && entry.value.trim().is_empty();
        if let (false, Err(fault)) = (unsets, check(def, &entry.value)) {
            return self.fail_value(def, entry, &fault);
        }
        if broker::is_per_listener(def) {
            let key = entry.key.to_ascii_lowercase();
            self.values.set(&key, &entry.value, entry.origin.clone());
            return self
                .notices
                .extend(Notice::of(def, entry.origin, entry.key));
        }
        match def.effect {
            Effect::NoEffect(_) => self
                .notices
                .extend(Notice::of(def, entry.origin, entry.key)),
            // The check let only the default or an empty value through.
            Effect::NotBuilt(_) => {}
            Effect::Honoured | Effect::Partly(_) | Effect::Only(..) => {
                let text = format!(
                    "{} is ignored: values per listener are not supported; {} applies to all listeners",
                    entry.key, def.name
                );
                self.warn(entry.origin, text);
            }
        }
    }

    fn warn(&mut self, origin: Origin, text: String) {
        let origin = Some(origin);
        self.warnings.push(ConfigProblem { origin, text });
    }

    fn fail_value(&mut self, def: &ConfigDef, entry: Entry, fault: &Fault) {
        let shown = Shown(&entry.key, entry.value.trim(), def.is_sensitive());
        let text = format!("{shown}: {fault}");
        self.fail(entry, text);
    }

    fn fail(&mut self, entry: Entry, text: String) {
        self.failed.insert(entry.key);
        self.errors.push(ConfigProblem {
            origin: Some(entry.origin),
            text,
        });
    }

    fn finish(mut self) -> Result<(ServerConfig, Vec<Notice>), ConfigErrors> {
        let mut problems = Problems::new(self.failed);
        let mut config = ServerConfig::build(self.values, &mut problems);
        self.errors.extend(problems.into_errors(&config.values));
        for (origin, key) in self.listeners_named {
            let named = broker::listener_of(&key).unwrap_or_default();
            if !config.uses_listener(named) {
                let text = format!("{key} is ignored: there is no listener {named}");
                self.warnings
                    .retain(|warning| !warning.text.starts_with(&format!("{key} ")));
                self.warnings.push(ConfigProblem {
                    origin: Some(origin),
                    text,
                });
            }
        }
        if self.errors.is_empty() {
            config.warnings = self.warnings;
            return Ok((config, self.notices));
        }
        for warning in &mut self.warnings {
            warning.text.insert_str(0, "warning: ");
        }
        Err(ConfigErrors([self.warnings, self.errors].concat()))
    }
}

/// Lays dynamic configs over a configuration.
pub(super) fn with_dynamic(
    base: &ServerConfig,
    cluster: &BTreeMap<String, String>,
    broker: &BTreeMap<String, String>,
) -> Result<ServerConfig, ConfigErrors> {
    let mut gathered = Gathered {
        values: base.values.without_dynamic(),
        providers: base.values.list(PROVIDERS),
        ..Gathered::default()
    };
    let layers = [
        (cluster, Origin::DynamicDefaultBroker),
        (broker, Origin::DynamicBroker),
    ];
    for (settings, origin) in layers {
        for (key, value) in settings {
            let entry = Entry {
                origin: origin.clone(),
                key: key.clone(),
                value: value.clone(),
            };
            match broker::find_with_prefix(key) {
                Some(def) if def.update == Update::ReadOnly => {
                    let text = format!("{key}: read at start-up only");
                    gathered.fail(entry, text);
                }
                Some(def) if def.name == key => gathered.take_known(def, entry),
                Some(def) => gathered.take_per_listener(def, entry),
                None => {
                    let text = unknown::explain(key, &origin);
                    gathered.fail(entry, text);
                }
            }
        }
    }
    let (mut config, _) = gathered.finish()?;
    // Addresses cannot change; what start-up has filled in stays.
    config.listeners = base.listeners.clone();
    config.log_dir = base.log_dir.clone();
    config.cluster_id = base.cluster_id.clone();
    config.has_joined_brokers = base.has_joined_brokers;
    config.warnings = base.warnings.clone();
    Ok(config)
}
