//! Finds a mechanism's settings and JAAS entries, and refuses Java classes that have no built-in equivalent.

use std::str::FromStr;

use super::Mechanism;
use crate::jaas::{self, CONFIG_KEY, Entry};
use crate::{Lookup, SettingsError};

const KAFKA_PACKAGE: &str = "org.apache.kafka.common.security.";
pub const STRIMZI_VALIDATOR: &str =
    "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler";
pub const STRIMZI_LOGIN: &str = "io.strimzi.kafka.oauth.client.JaasClientOauthLoginCallbackHandler";

/// For each key, Kafka's own classes without [`KAFKA_PACKAGE`], and Strimzi's in full.
type Classes = [(&'static str, &'static [&'static str])];

pub const SERVER_CLASSES: &Classes = &[
    (
        "sasl.server.callback.handler.class",
        &[
            "plain.internals.PlainServerCallbackHandler",
            "scram.internals.ScramServerCallbackHandler",
            "oauthbearer.OAuthBearerValidatorCallbackHandler",
            "oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
            STRIMZI_VALIDATOR,
        ],
    ),
    (
        "sasl.oauthbearer.jwt.validator.class",
        &[
            "oauthbearer.DefaultJwtValidator",
            "oauthbearer.BrokerJwtValidator",
        ],
    ),
];

pub const CLIENT_CLASSES: &Classes = &[
    (
        "sasl.login.callback.handler.class",
        &[
            "oauthbearer.OAuthBearerLoginCallbackHandler",
            "oauthbearer.secured.OAuthBearerLoginCallbackHandler",
            STRIMZI_LOGIN,
        ],
    ),
    (
        "sasl.client.callback.handler.class",
        &[
            "authenticator.SaslClientCallbackHandler",
            "oauthbearer.internals.OAuthBearerSaslClientCallbackHandler",
        ],
    ),
    (
        "sasl.login.class",
        &[
            "authenticator.DefaultLogin",
            "oauthbearer.internals.OAuthBearerRefreshingLogin",
        ],
    ),
    (
        "sasl.oauthbearer.jwt.retriever.class",
        &[
            "oauthbearer.DefaultJwtRetriever",
            "oauthbearer.ClientCredentialsJwtRetriever",
            "oauthbearer.FileJwtRetriever",
        ],
    ),
];

const MSK_ADVICE: &str =
    "Only clients of Amazon MSK can log in with IAM; see docs/secure/msk-iam.md";

/// A trimmed value. An empty one counts as unset.
pub fn text(lookup: Lookup, key: &str) -> Option<String> {
    lookup(key)
        .map(|value| value.trim().to_owned())
        .filter(|value| !value.is_empty())
}

pub fn list(lookup: Lookup, key: &str) -> Vec<String> {
    let value = lookup(key).unwrap_or_default();
    let items = value
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty());
    items.map(str::to_owned).collect()
}

pub fn number<T: FromStr>(lookup: Lookup, key: &str, default: T) -> Result<T, SettingsError> {
    let invalid = |_| SettingsError(format!("{key}: expected an integer of at least 0"));
    text(lookup, key).map_or(Ok(default), |value| value.parse().map_err(invalid))
}

/// Looks up `mechanism.key`, and then `key`.
pub fn of_mechanism(lookup: Lookup<'_>, mechanism: Mechanism) -> impl Fn(&str) -> Option<String> {
    let prefix = mechanism.name().to_ascii_lowercase();
    move |key| lookup(&format!("{prefix}.{key}")).or_else(|| lookup(key))
}

/// The start of a value, for an error message. If lines were joined by mistake, the rest may be a password.
fn first_word(value: &str) -> String {
    match value.split_once([' ', '\t', '=', ';', ',']) {
        Some((word, _)) => format!("{word}..."),
        None => value.to_owned(),
    }
}

/// Parses the mechanism `name`, which is the value of `key`.
pub fn mechanism(key: &str, name: &str) -> Result<Mechanism, SettingsError> {
    let name = name.trim();
    Mechanism::from_name(&name.to_ascii_uppercase()).ok_or_else(|| {
        let advice = match name.to_ascii_uppercase().as_str() {
            "GSSAPI" => ". GSSAPI (Kerberos) is Kafka's default for this key".to_owned(),
            "AWS_MSK_IAM" => format!(". {MSK_ADVICE}"),
            _ => String::new(),
        };
        SettingsError(format!(
            "{key}={} is not built in: set it to PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER{advice}",
            first_word(name)
        ))
    })
}

pub fn check_classes(
    lookup: Lookup,
    mechanism: Mechanism,
    classes: &Classes,
) -> Result<(), SettingsError> {
    for (key, known) in classes {
        if key.starts_with("sasl.oauthbearer.") && mechanism != Mechanism::OAuthBearer {
            continue;
        }
        let Some(class) = text(lookup, key) else {
            continue;
        };
        let name = match class.as_str() {
            name @ (STRIMZI_VALIDATOR | STRIMZI_LOGIN) => Some(name),
            name => name.strip_prefix(KAFKA_PACKAGE),
        };
        if name.is_some_and(|name| known.contains(&name)) {
            continue;
        }
        let why = if class.contains("OAuthBearerUnsecured") {
            "unsecured tokens are not supported, because anybody can forge them".to_owned()
        } else if class.starts_with("software.amazon.msk.") {
            format!("Java classes cannot be loaded. {MSK_ADVICE}")
        } else {
            format!(
                "Java classes cannot be loaded. Remove the key to use the built-in {mechanism} login"
            )
        };
        return Err(SettingsError(format!(
            "{key}={}: {why}",
            first_word(&class)
        )));
    }
    Ok(())
}

pub fn login_module(mechanism: Mechanism) -> String {
    let class = match mechanism {
        Mechanism::Plain => "plain.PlainLoginModule",
        Mechanism::Scram(_) => "scram.ScramLoginModule",
        Mechanism::OAuthBearer => "oauthbearer.OAuthBearerLoginModule",
    };
    format!("{KAFKA_PACKAGE}{class}")
}

pub fn jaas_key(listener: &str, mechanism: Mechanism) -> String {
    format!("listener.name.{listener}.{mechanism}.{CONFIG_KEY}").to_ascii_lowercase()
}

/// The JAAS entries of one mechanism on one listener. `lookup` resolves the listener's prefix.
///
/// The order is Kafka's: the key with the mechanism's prefix, then the file's sections `listener.KafkaServer` and
/// `KafkaServer`. Kafka ignores `sasl.jaas.config` without that prefix; here it applies if there is nothing else.
pub fn server_entries(
    lookup: Lookup,
    listener: &str,
    mechanism: Mechanism,
) -> Result<Vec<Entry>, SettingsError> {
    let module = login_module(mechanism);
    let unprefixed = text(lookup, CONFIG_KEY);
    let inline = text(&of_mechanism(lookup, mechanism), CONFIG_KEY);
    let is_prefixed = inline.is_some() && inline != unprefixed;
    let key = if is_prefixed {
        jaas_key(listener, mechanism)
    } else {
        CONFIG_KEY.to_owned()
    };
    if !is_prefixed {
        for name in [
            &format!("{}.KafkaServer", listener.to_ascii_lowercase()),
            "KafkaServer",
        ] {
            if let Some(mut entries) = jaas::section(name)? {
                entries.retain(|entry| entry.module == module);
                return Ok(entries);
            }
        }
    }
    let Some(inline) = inline else {
        return Ok(Vec::new());
    };
    let entry = jaas::parse_one(&key, &inline)?;
    if entry.module == module {
        Ok(vec![entry])
    } else if !is_prefixed
        && Mechanism::ALL
            .into_iter()
            .any(|other| entry.module == login_module(other))
    {
        Ok(Vec::new())
    } else {
        Err(SettingsError(format!(
            "{key}: the login module {} is not supported for {mechanism}; use {module}",
            first_word(&entry.module)
        )))
    }
}

/// The first value of an option in `entries`. An empty one counts as unset.
pub fn option<'a>(entries: &'a [Entry], name: &str) -> Option<&'a str> {
    entries
        .iter()
        .find_map(|entry| entry.option(name))
        .filter(|value| !value.is_empty())
}
