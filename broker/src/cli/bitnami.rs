//! The security variables of Bitnami's image. The image's start script turns them into keys; this does the same, for keys
//! that are not set. Unlike the image, it has no default passwords.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ottla_proto::config::{key_of, properties, variable_of};

use super::settings::read;

type Map = BTreeMap<String, String>;

const CLIENT_USERS: &str = "KAFKA_CLIENT_USERS";
const CLIENT_PASSWORDS: &str = "KAFKA_CLIENT_PASSWORDS";
const CERTIFICATE_PASSWORD: &str = "KAFKA_CERTIFICATE_PASSWORD";
const TLS_TYPE: &str = "KAFKA_TLS_TYPE";
const CLIENT_AUTH: &str = "KAFKA_TLS_CLIENT_AUTH";
const TRUST_STORE: &str = "KAFKA_TLS_TRUSTSTORE_FILE";
const MOUNTED_DIRECTORY: &str = "KAFKA_MOUNTED_CONF_DIR";
/// The variables of a node's login, and its default user.
const INTER_BROKER: [&str; 3] = [
    "KAFKA_INTER_BROKER_USER",
    "KAFKA_INTER_BROKER_PASSWORD",
    "user",
];
const CONTROLLER: [&str; 3] = [
    "KAFKA_CONTROLLER_USER",
    "KAFKA_CONTROLLER_PASSWORD",
    "controller_user",
];
/// With the suffix `_FILE`, each names a file that holds the value.
const VARIABLES: [&str; 12] = [
    CLIENT_USERS,
    CLIENT_PASSWORDS,
    INTER_BROKER[0],
    INTER_BROKER[1],
    CONTROLLER[0],
    CONTROLLER[1],
    CERTIFICATE_PASSWORD,
    TLS_TYPE,
    CLIENT_AUTH,
    TRUST_STORE,
    MOUNTED_DIRECTORY,
    // It only configures the image's command-line tools.
    "KAFKA_CLIENT_LISTENER_NAME",
];

const MECHANISMS: &str = "sasl.enabled.mechanisms";
const DEFAULT_MECHANISMS: &str = "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512";
const INITIAL_USERS: &str = "ottla.scram.initial.users";
const MODULES: &str = "org.apache.kafka.common.security";

#[derive(Clone)]
struct User {
    name: String,
    password: String,
}

struct Expansion {
    mounted: PathBuf,
    variables: Map,
    /// The keys of the file, the environment and the command line.
    given: Map,
    added: Map,
    /// The protocol of each listener that the node has or connects to.
    listeners: Map,
}

/// Replaces these variables by those of their keys. `file` is the text of the broker's file. Returns warnings.
pub fn expand(
    environment: &mut Map,
    file: &str,
    overrides: &[String],
) -> Result<Vec<String>, String> {
    expand_with_mount("/bitnami/kafka/config", environment, file, overrides)
}

fn expand_with_mount(
    default_mount: &str,
    environment: &mut Map,
    file: &str,
    overrides: &[String],
) -> Result<Vec<String>, String> {
    let listeners = listeners(&given_keys(environment, file, overrides));
    keep_underscores(environment, &listeners);
    let variables = take_variables(environment, &listeners)?;
    let mut expansion = Expansion {
        mounted: PathBuf::from(
            variables
                .get(MOUNTED_DIRECTORY)
                .map_or(default_mount, |path| path),
        ),
        variables,
        given: given_keys(environment, file, overrides),
        added: Map::new(),
        listeners,
    };
    let java_options = environment.get("KAFKA_OPTS");
    let has_jaas_file = java_options.is_some_and(|o| o.contains("java.security.auth.login.config"));
    let has_variables = !expansion.variables.is_empty();
    // The image requires client certificates even if none of its variables is set.
    if has_variables || expansion.certificate_file("kafka.keystore.jks").exists() {
        expansion.tls()?;
    }
    let mut warnings = Vec::new();
    if has_variables {
        warnings.extend(expansion.sasl(has_jaas_file)?);
        warnings.extend(expansion.unused_logins());
    }
    let added = expansion.added.into_iter();
    environment.extend(added.map(|(key, value)| (variable_of(&key), value)));
    Ok(warnings)
}

/// The keys that have a value, in lower case.
fn given_keys(environment: &Map, file: &str, overrides: &[String]) -> Map {
    let in_file = properties::parse(file).unwrap_or_default().into_iter();
    let mut variables = Vec::from_iter(environment);
    variables.sort_by_key(|(name, _)| name.starts_with("KAFKA_CFG_"));
    let variables = variables.into_iter();
    let variables =
        variables.filter_map(|(name, value)| Some((key_of(name, value)?, value.clone())));
    let overrides = overrides.iter().filter_map(|text| text.split_once('='));
    in_file
        .map(|entry| (entry.key, entry.value))
        .chain(variables)
        .chain(overrides.map(|(key, value)| (key.to_owned(), value.to_owned())))
        .map(|(key, value)| (key.trim().to_lowercase(), value.trim().to_owned()))
        .filter(|(_, value)| !value.is_empty())
        .collect()
}

/// The items of a list, in upper case.
fn items(keys: &Map, key: &str) -> Vec<String> {
    let items = keys.get(key).into_iter().flat_map(|list| list.split(','));
    items.map(|item| item.trim().to_uppercase()).collect()
}

fn listeners(given: &Map) -> Map {
    let map = items(given, "listener.security.protocol.map");
    let map = BTreeMap::from_iter(map.iter().filter_map(|entry| entry.split_once(':')));
    let (bound, controllers) = (
        items(given, "listeners"),
        items(given, "controller.listener.names"),
    );
    let names = bound.iter().chain(&controllers);
    let names = names.filter_map(|listener| listener.split(':').next());
    names
        .map(|name| {
            (
                name.to_owned(),
                map.get(name).unwrap_or(&name).trim().to_owned(),
            )
        })
        .collect()
}

/// In the image's `KAFKA_CFG_` variables, these two listener names keep their underscore.
fn keep_underscores(environment: &mut Map, listeners: &Map) {
    for name in ["SASL_SSL", "SASL_PLAINTEXT"] {
        if !listeners.contains_key(name) || listeners.contains_key("SASL") {
            continue;
        }
        let prefix = format!("KAFKA_CFG_LISTENER_NAME_{name}_");
        let escaped = prefix.replace(name, &name.replace('_', "__"));
        for variable in Vec::from_iter(environment.keys().cloned()) {
            // More underscores continue the name, as in SASL_SSL__HOST.
            if let Some(rest) = variable
                .strip_prefix(&prefix)
                .filter(|rest| !rest.starts_with('_'))
                && let Some(value) = environment.remove(&variable)
            {
                environment
                    .entry(format!("{escaped}{rest}"))
                    .or_insert(value);
            }
        }
    }
}

fn client_auth_variable(listener: &str) -> String {
    format!("KAFKA_TLS_{listener}_CLIENT_AUTH")
}

fn take_variables(environment: &mut Map, listeners: &Map) -> Result<Map, String> {
    let names = VARIABLES.map(str::to_owned).into_iter();
    let mut variables = Map::new();
    for name in names.chain(listeners.keys().map(|name| client_auth_variable(name))) {
        let mut value = environment.remove(&name).unwrap_or_default();
        let file = environment.remove(&format!("{name}_FILE"));
        if let Some(path) = file.filter(|path| !path.is_empty()) {
            let (_, text) =
                read(Path::new(&path)).map_err(|error| format!("{name}_FILE: {error}"))?;
            value = text.trim_end_matches(['\r', '\n']).to_owned();
        }
        if !value.is_empty() {
            variables.insert(name, value);
        }
    }
    Ok(variables)
}

impl Expansion {
    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned()
    }

    fn has(&self, keys: &[&str]) -> bool {
        keys.iter().any(|key| self.given.contains_key(*key))
    }

    fn add(&mut self, key: &str, value: Option<String>) {
        if let Some(value) = value.filter(|_| !self.has(&[key])) {
            self.added.insert(key.to_owned(), value);
        }
    }

    fn is_controller_only(&self) -> bool {
        items(&self.given, "process.roles") == ["CONTROLLER"]
    }

    /// Names the nodes' passwords that no listener asks for.
    fn unused_logins(&self) -> Vec<String> {
        let (listeners, controllers) = (
            self.listeners_with("SASL"),
            items(&self.given, "controller.listener.names"),
        );
        let logins = [(CONTROLLER[1], true), (INTER_BROKER[1], false)].into_iter();
        logins
            .filter(|(name, is_controller)| {
                self.variables.contains_key(*name)
                    && (*is_controller || !self.is_controller_only())
                    && !listeners
                        .iter()
                        .any(|listener| controllers.contains(listener) == *is_controller)
            })
            .map(|(name, _)| format!("{name} is ignored, because its listener does not use SASL"))
            .collect()
    }

    fn listeners_with(&self, layer: &str) -> Vec<String> {
        let listeners = self.listeners.iter();
        let listeners =
            listeners.filter(|(_, protocol)| protocol.split('_').any(|part| part == layer));
        listeners.map(|(name, _)| name.clone()).collect()
    }

    /// The image copies the mounted directory over its own. A missing file is reported under the second path.
    fn certificate_file(&self, name: &str) -> PathBuf {
        let mounted = self.mounted.join("certs").join(name);
        match mounted.exists() {
            true => mounted,
            false => Path::new("/opt/bitnami/kafka/config/certs").join(name),
        }
    }

    fn tls(&mut self) -> Result<(), String> {
        let listeners = self.listeners_with("SSL");
        if listeners.is_empty() {
            return match self.variable(CLIENT_AUTH) {
                Some(mode) if !mode.eq_ignore_ascii_case("none") && !self.is_controller_only() => {
                    Err(format!(
                        "{CLIENT_AUTH} asks for client certificates, but no listener uses SSL or SASL_SSL"
                    ))
                }
                _ => Ok(()),
            };
        }
        let suffix = match self
            .variable(TLS_TYPE)
            .map(|kind| kind.to_uppercase())
            .as_deref()
        {
            None | Some("JKS") => "jks",
            Some("PEM") => "pem",
            Some(_) => return Err(format!("{TLS_TYPE} must be JKS or PEM")),
        };
        let text = |path: PathBuf| Some(path.display().to_string());
        let password = self.variable(CERTIFICATE_PASSWORD);
        let key_store = self.certificate_file(&format!("kafka.keystore.{suffix}"));
        let is_key_store = |key: &String| {
            key.ends_with("ssl.keystore.location")
                || key.ends_with("ssl.keystore.certificate.chain")
        };
        let bound = items(&self.given, "listeners");
        let is_bound = |name: &String| bound.iter().any(|l| l.starts_with(&format!("{name}:")));
        let lacks_key_store =
            listeners.iter().any(is_bound) && !self.given.keys().any(is_key_store);
        // A node that names all its stores itself does not get the image's defaults.
        let has_defaults = key_store.exists() || lacks_key_store;
        if has_defaults && !self.has(&["ssl.keystore.location", "ssl.keystore.certificate.chain"]) {
            self.add("ssl.keystore.location", text(key_store));
            if suffix == "pem" && !self.has(&["ssl.keystore.key"]) {
                let key = self.certificate_file("kafka.keystore.key");
                self.add("ottla.ssl.key.location", text(key));
            }
        }
        if has_defaults {
            self.add("ssl.key.password", password.clone());
            self.add("ssl.keystore.password", password.clone());
        }
        let default = self.certificate_file(&format!("kafka.truststore.{suffix}"));
        let trust_store = self.variable(TRUST_STORE);
        if let Some(path) = trust_store.or(text(default).filter(|_| has_defaults)) {
            if !self.has(&["ssl.truststore.certificates"]) {
                self.add("ssl.truststore.location", Some(path));
            }
            self.add("ssl.truststore.password", password);
        }
        let default = has_defaults.then(|| "required".to_owned());
        self.add("ssl.client.auth", self.variable(CLIENT_AUTH).or(default));
        for listener in listeners {
            let key = format!("listener.name.{}.ssl.client.auth", listener.to_lowercase());
            self.add(&key, self.variable(&client_auth_variable(&listener)));
        }
        Ok(())
    }

    fn clients(&self) -> Result<Vec<User>, String> {
        let list = |variable| {
            let text = self.variable(variable).unwrap_or_default();
            let words = text.split(|c: char| c == ',' || c == ';' || c.is_whitespace());
            Vec::from_iter(words.filter(|word| !word.is_empty()).map(str::to_owned))
        };
        let (mut names, passwords) = (list(CLIENT_USERS), list(CLIENT_PASSWORDS));
        if names.is_empty() && !passwords.is_empty() {
            names.push("user".to_owned());
        }
        if names.len() != passwords.len() {
            return Err(format!(
                "{CLIENT_PASSWORDS} must have one password for each of the {} users in {CLIENT_USERS}, but has {}",
                names.len(),
                passwords.len()
            ));
        }
        let users = names.into_iter().zip(passwords);
        Ok(users
            .map(|(name, password)| User { name, password })
            .collect())
    }

    fn node_user(&self, [name, password, default]: [&str; 3]) -> Result<Option<User>, String> {
        match (self.variable(name), self.variable(password)) {
            (Some(_), None) => Err(format!(
                "{name} needs {password}: there is no default password"
            )),
            (name, password) => Ok(password.map(|password| User {
                name: name.unwrap_or_else(|| default.to_owned()),
                password,
            })),
        }
    }

    /// Returns a warning if the clients' users are not used.
    fn sasl(&mut self, has_jaas_file: bool) -> Result<Option<String>, String> {
        let (listeners, clients) = (self.listeners_with("SASL"), self.clients()?);
        // A dedicated controller stores the SCRAM users for its brokers.
        let is_controller_only = self.is_controller_only();
        let controllers = items(&self.given, "controller.listener.names");
        if !is_controller_only
            && !clients.is_empty()
            && listeners.iter().all(|name| controllers.contains(name))
        {
            return Err(format!(
                "{CLIENT_USERS} is set, but no listener uses SASL_PLAINTEXT or SASL_SSL for clients, so access would \
                 not be restricted as it asks"
            ));
        }
        let enabled = self.given.get(MECHANISMS).cloned();
        let enabled = enabled.unwrap_or_else(|| DEFAULT_MECHANISMS.to_owned());
        let defaults = Map::from([(MECHANISMS.to_owned(), enabled)]);
        let inter_broker = [
            "inter.broker.listener.name",
            "security.inter.broker.protocol",
        ];
        let inter_broker = inter_broker.iter().find_map(|key| self.given.get(*key));
        let inter_broker = inter_broker.map_or("INTERNAL".to_owned(), |name| name.to_uppercase());
        // Pairs of a mechanism and a user.
        let mut stored = Vec::new();
        let mut store = |mechanism: &str, users: &[User]| {
            stored.extend(
                users
                    .iter()
                    .map(|user| (mechanism.to_owned(), user.clone())),
            );
        };
        if is_controller_only {
            for mechanism in items(&defaults, MECHANISMS) {
                store(&mechanism, &clients);
            }
        }
        let mut warning = None;
        for listener in listeners {
            let prefix = format!("listener.name.{}", listener.to_lowercase());
            let own_mechanisms = format!("{prefix}.{MECHANISMS}");
            let is_controller = controllers.contains(&listener);
            let (variables, node_mechanism) = match is_controller {
                true => (Some(CONTROLLER), "sasl.mechanism.controller.protocol"),
                false => (
                    (listener == inter_broker).then_some(INTER_BROKER),
                    "sasl.mechanism.inter.broker.protocol",
                ),
            };
            let node_mechanism = items(&self.given, node_mechanism);
            let has_jaas = has_jaas_file
                || self.has(&["sasl.jaas.config", &format!("{prefix}.sasl.jaas.config")]);
            let mechanisms = match items(&self.given, &own_mechanisms) {
                own if !own.is_empty() => own,
                _ if is_controller && !has_jaas => node_mechanism.clone(),
                _ => items(&defaults, MECHANISMS),
            };
            let clients = if is_controller { &[] } else { &clients[..] };
            for mechanism in &mechanisms {
                store(mechanism, clients);
                let key = format!("{prefix}.{}.sasl.jaas.config", mechanism.to_lowercase());
                if has_jaas || self.has(&[&key]) {
                    if mechanism == "PLAIN" && !clients.is_empty() {
                        warning = Some(format!(
                            "{CLIENT_USERS} is ignored for PLAIN on listener {listener}, which has its own JAAS entry"
                        ));
                    }
                    continue;
                }
                let node = variables
                    .map(|names| self.node_user(names))
                    .transpose()?
                    .flatten();
                if node_mechanism.contains(mechanism) {
                    store(mechanism, node.as_slice());
                }
                if is_controller && node.is_some() {
                    self.add(&own_mechanisms, Some(mechanism.clone()));
                }
                self.add(&key, jaas_entry(mechanism, node.as_ref(), clients));
            }
            self.add(MECHANISMS, Some(DEFAULT_MECHANISMS.to_owned()));
        }
        self.add(INITIAL_USERS, scram_users(stored)?);
        Ok(warning)
    }
}

/// `None` if the entry would say nothing.
fn jaas_entry(mechanism: &str, node: Option<&User>, clients: &[User]) -> Option<String> {
    let mut options = Vec::new();
    if let Some(User { name, password }) = node {
        options.extend([
            ("username".to_owned(), name),
            ("password".to_owned(), password),
        ]);
    }
    let module = match mechanism {
        "PLAIN" => {
            let users = clients.iter().chain(node);
            options.extend(users.map(|user| (format!("user_{}", user.name), &user.password)));
            "plain.PlainLoginModule"
        }
        "SCRAM-SHA-256" | "SCRAM-SHA-512" => "scram.ScramLoginModule",
        _ => return None,
    };
    let quoted = |text: &str| {
        let text = text.replace('\\', r"\\").replace('"', r#"\""#);
        format!("\"{}\"", text.replace('\n', r"\n").replace('\r', r"\r"))
    };
    let options = options.iter();
    let options =
        Vec::from_iter(options.map(|(name, value)| format!("{}={}", quoted(name), quoted(value))));
    (!options.is_empty()).then(|| format!("{MODULES}.{module} required {};", options.join(" ")))
}

/// The value of `ottla.scram.initial.users`. Of two users with one name and mechanism, the first counts.
fn scram_users(users: Vec<(String, User)>) -> Result<Option<String>, String> {
    let field = |text: &str| match text.contains('"') {
        false => Ok(format!("\"{text}\"")),
        true if !text.starts_with('"') && !text.contains([',', ']']) => Ok(text.to_owned()),
        true => Err(format!(
            "a SCRAM name or password of Bitnami's variables starts with a double quote, or has one together with `,` \
             or `]`, which {INITIAL_USERS} cannot hold: choose another"
        )),
    };
    let (mut seen, mut entries) = (BTreeSet::new(), Vec::new());
    for (mechanism, User { name, password }) in users {
        if mechanism.starts_with("SCRAM-") && seen.insert((mechanism.clone(), name.clone())) {
            entries.push(format!(
                "{mechanism}=[name={},password={}]",
                field(&name)?,
                field(&password)?
            ));
        }
    }
    Ok((!entries.is_empty()).then(|| entries.join(";")))
}
