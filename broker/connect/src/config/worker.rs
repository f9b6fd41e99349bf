//! Checks a worker's configuration.

use super::tables::connector::CONVERTER;
use super::tables::rest::{
    ADMIN_HTTPS, CRL_LOCATION, HTTPS, INGEST_HTTPS, KEY_LOCATION, REST, SSL_KEYS,
};
use super::tables::worker::CLIENT_PREFIXES;
use super::tables::{DISTRIBUTED, STANDALONE, WORKER};
use super::unknown::{self, Findings};
use super::{Definition, Props, Settings};

/// Whether unknown, removed and stray keys are errors.
pub const STRICT: &str = "ottla.connect.strict";

const CONVERTERS: [&str; 3] = ["key.converter.", "value.converter.", "header.converter."];
const PROVIDER_KEYS: [&str; 3] = ["class", "param.allowed.paths", "param.allowlist.pattern"];

/// Keys that Kafka Connect 3.0 removed, with what applies instead.
const REMOVED: &[(&str, &str)] = &[
    ("rest.port", LISTENERS),
    ("rest.host.name", LISTENERS),
    ("internal.key.converter", INTERNAL),
    ("internal.key.converter.schemas.enable", INTERNAL),
    ("internal.value.converter", INTERNAL),
    ("internal.value.converter.schemas.enable", INTERNAL),
];
const LISTENERS: &str = "use listeners. It applies only if listeners is not set";
const INTERNAL: &str = "the worker's own records are always JSON without schemas";

/// Checks all keys except those of Kafka clients. `mode` is [`STANDALONE`] or [`DISTRIBUTED`], and `variables`
/// are those of [`environment`].
pub fn check(mode: &[Definition], props: &Props, variables: &[Variable]) -> Findings {
    check_with(mode, props, variables, Vec::new())
}

/// As [`check`], with further keys that are `known`.
pub fn check_with(
    mode: &[Definition],
    props: &Props,
    variables: &[Variable],
    mut known: Vec<String>,
) -> Findings {
    let mut findings = Findings::default();
    for table in [WORKER, REST, mode] {
        findings
            .errors
            .extend(Settings::parse(table, props).err().unwrap_or_default());
    }
    known.extend(own_keys(mode, props));
    let defines = |table: &[Definition], key: &str| table.iter().any(|def| def.name == key);
    for (key, value) in props {
        if let Some((_, instead)) = REMOVED.iter().find(|(removed, _)| removed == key) {
            findings.warn(key, format!("{key} was removed in Kafka 3.0: {instead}"));
        } else if known.contains(key) || is_client_key(key) {
            continue;
        } else if defines(DISTRIBUTED, key) {
            findings.warn(key, format!("{key} applies only to distributed workers"));
        } else if defines(STANDALONE, key) {
            findings.warn(key, format!("{key} applies only to standalone workers"));
        } else {
            let nearest = unknown::nearest(key, known.iter().map(String::as_str));
            // A variable such as CONNECT_KMS_KEY may just hold a secret for `${env:..}`.
            let is_variable = variables.iter().any(|variable| variable.key == *key);
            if is_variable && nearest.is_none() && !key.starts_with("ottla.") {
                findings.warn(key, unknown::undefined(key, None));
            } else {
                findings.unknown(key, value, nearest);
            }
        }
    }
    findings
}

fn is_client_key(key: &str) -> bool {
    CLIENT_PREFIXES.iter().any(|p| key.starts_with(p)) && !key.starts_with(ADMIN_HTTPS)
}

fn own_keys(mode: &[Definition], props: &Props) -> Vec<String> {
    let mut known: Vec<_> = WORKER
        .iter()
        .chain(REST)
        .chain(mode)
        .map(|def| def.name.to_owned())
        .collect();
    for prefix in [HTTPS, ADMIN_HTTPS, INGEST_HTTPS] {
        known.extend(SSL_KEYS.map(|key| format!("{prefix}ssl.{key}")));
        known.extend([KEY_LOCATION, CRL_LOCATION].map(|key| format!("{prefix}{key}")));
    }
    for prefix in CONVERTERS {
        known.extend(CONVERTER.iter().map(|def| format!("{prefix}{}", def.name)));
    }
    let providers = props.get("config.providers").map_or("", String::as_str);
    for name in super::settings::list(providers) {
        known.extend(PROVIDER_KEYS.map(|key| format!("config.providers.{name}.{key}")));
    }
    known
}

/// An environment variable that sets a key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Variable {
    pub name: String,
    pub key: String,
    pub value: String,
}

/// The `CONNECT_*` variables among these, read as Confluent's and Debezium's images read them.
pub fn environment(variables: impl Iterator<Item = (String, String)>) -> Vec<Variable> {
    let variables = variables.filter_map(|(name, value)| {
        let key = ottla_base::key_with_prefix("CONNECT_", &name, &value)?;
        // A Secret that was made from a file usually ends with a line break.
        let value = value.trim_end_matches(['\r', '\n']).to_owned();
        // The images configure Java's logging with these.
        (!key.starts_with("log4j")).then_some(Variable { name, key, value })
    });
    let mut variables: Vec<_> = variables.collect();
    variables.sort();
    variables
}

/// What a worker without a file starts from: the variables without a prefix that Debezium's image reads, and its
/// default converters.
pub fn without_file(variable: impl Fn(&str) -> Option<String>) -> Props {
    const JSON: &str = "org.apache.kafka.connect.json.JsonConverter";
    let keys = [
        ("bootstrap.servers", None),
        ("group.id", None),
        ("config.storage.topic", None),
        ("offset.storage.topic", None),
        ("status.storage.topic", None),
        ("offset.flush.interval.ms", None),
        ("key.converter", Some(JSON)),
        ("value.converter", Some(JSON)),
    ];
    let settings = keys.into_iter().filter_map(|(key, default)| {
        let value = variable(&key.to_ascii_uppercase().replace('.', "_"));
        Some((key.to_owned(), value.or(default.map(str::to_owned))?))
    });
    settings.collect()
}
