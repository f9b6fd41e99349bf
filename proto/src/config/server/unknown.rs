//! Explains keys that are not in the table, and tells the harmless ones from those that ask for protection.

use crate::config::check::{Fault, check, is_default};
use crate::config::definitions::{ConfigDef, broker, topic};
use crate::config::environment;
use crate::config::nearest;
use crate::config::values::Origin;

const UNPROTECTED: &str = "the protection that it asks for would be missing";

/// Says that the key is unknown, and what was probably meant.
pub(super) fn explain(key: &str, origin: &Origin) -> String {
    let shown: String = key.chars().take(200).collect();
    let spelled = |name: &str| match origin {
        Origin::Environment { .. } => format!("{name} ({})", environment::variable_of(name)),
        _ => name.to_owned(),
    };
    if let Some(def) = topic::find(key) {
        return match def.synonyms.first() {
            Some(synonym) => format!(
                "{shown} is a topic config; its default for all topics is {}",
                spelled(synonym.key)
            ),
            None => format!("{shown} is a topic config"),
        };
    }
    let hint = match meant(key) {
        _ if key == "cluster.id" => "; the variable CLUSTER_ID names a new cluster".to_owned(),
        Some(def) => format!("; did you mean {}?", spelled(def.name)),
        None => String::new(),
    };
    format!("{shown} is not a configuration key{hint}")
}

/// Why a broker must not start without an unknown key: it asks for protection, or misspells the data directory.
pub(super) fn danger(key: &str, value: &str) -> Option<String> {
    // The last two are the users of Bitnami's image.
    let is_access =
        key.starts_with("authorizer.") || ["client.users", "client.passwords"].contains(&key);
    let is_misspelt = meant(key).is_some_and(|def| def.name == "authorizer.class.name");
    if is_access && !is_misspelt && !is_off(value) {
        return Some("access would not be restricted as it asks".to_owned());
    }
    let is_revocation = |part: &str| ["crl", "ocsp", "revocation"].contains(&part);
    if key.split('.').any(is_revocation) && !is_off(value) {
        return Some("revocation is checked only with ssl.crl.location".to_owned());
    }
    let def = match key {
        "security.protocol" => broker::find("security.inter.broker.protocol")?,
        // The directory of Kafka's application logs.
        "logs.dir" | "kafka.logs.dir" => return None,
        _ => meant(key)?,
    };
    let is_secure = || {
        let value = value.to_ascii_uppercase();
        let mut entries = value.split(',').map(str::trim);
        let protocols = ["SSL", "SASL_PLAINTEXT", "SASL_SSL"];
        entries.any(|entry| {
            entry
                .split(':')
                .any(|part| protocols.contains(&part.trim()))
        })
    };
    match def.name {
        "log.dirs" | "log.dir" => Some("the broker would not find its data".to_owned()),
        "listeners" | "advertised.listeners" | "listener.security.protocol.map" if is_secure() => {
            Some(UNPROTECTED.to_owned())
        }
        "security.inter.broker.protocol" if is_secure() => Some(UNPROTECTED.to_owned()),
        name if is_protection(name) && !is_off(value) && !is_default(def, value) => {
            Some(UNPROTECTED.to_owned())
        }
        _ => match check(def, value) {
            Err(fault @ (Fault::NotBuilt(_) | Fault::Only(..))) => Some(fault.to_string()),
            _ => None,
        },
    }
}

/// The keys that turn a protection on or supply its credentials.
fn is_protection(key: &str) -> bool {
    let switches = [
        "authorizer.class.name",
        "ssl.client.auth",
        "sasl.enabled.mechanisms",
        "sasl.jaas.config",
        "sasl.oauthbearer.jwks.endpoint.url",
    ];
    switches.contains(&key) || key.ends_with("store.location")
}

/// Whether a setting enables SASL mechanisms or names a key store, for any listener.
pub(super) fn secures_listeners(key: &str, value: &str) -> bool {
    let keys = ["sasl.enabled.mechanisms", "ssl.keystore.location"];
    keys.iter().any(|each| key.ends_with(each)) && !is_off(value)
}

/// Whether a value turns its key off, as in `KAFKA_SSL_ENABLED=false`.
pub(super) fn is_off(value: &str) -> bool {
    let off = ["", "false", "no", "none"];
    off.iter().any(|off| value.trim().eq_ignore_ascii_case(off))
}

fn meant(key: &str) -> Option<&'static ConfigDef> {
    // A variable's name in a file, or a key in the wrong letter case.
    let key = environment::key_of(key, "").unwrap_or_else(|| key.to_ascii_lowercase());
    let without_prefix = || key.strip_prefix("kafka.").and_then(broker::find);
    let near = || broker::find(nearest(&key, broker::all().map(|def| def.name))?);
    broker::find(&key).or_else(without_prefix).or_else(near)
}
