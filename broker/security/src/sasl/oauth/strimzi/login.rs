//! The options of Strimzi's login handler. Kafka's own keys take precedence over them.

use reqwest::Url;

use super::{CLIENT_ID, EXTENSION, Options, Unsupported, of_process};
use crate::jaas::Entry;
use crate::sasl::oauth::endpoint::Endpoint;
use crate::sasl::settings::{self, STRIMZI_LOGIN};
use crate::{Lookup, SettingsError};

const KAFKA_URL: &str = "sasl.oauthbearer.token.endpoint.url";
const KAFKA_CLIENT_IDS: [&str; 2] = [
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.client.id",
];
const URL: &str = "oauth.token.endpoint.uri";
const SECRET: &str = "oauth.client.secret";
const TOKEN_FILE: &str = "oauth.access.token.location";
const SCOPE: &str = "oauth.scope";
const AUDIENCE: &str = "oauth.audience";
const MAX_LIFETIME: &str = "oauth.max.token.expiry.seconds";

pub const OPTIONS: &[&str] = &[
    URL,
    CLIENT_ID,
    SECRET,
    TOKEN_FILE,
    SCOPE,
    AUDIENCE,
    MAX_LIFETIME,
];

const USE_SECRET: &str =
    "use oauth.client.id and oauth.client.secret, or oauth.access.token.location";
pub const UNSUPPORTED: &Unsupported = &[
    (
        "oauth.access.token",
        "put the token in a file, and set oauth.access.token.location",
    ),
    ("oauth.client.assertion", USE_SECRET),
    ("oauth.client.assertion.location", USE_SECRET),
    ("oauth.client.assertion.type", USE_SECRET),
    ("oauth.client.credentials.grant.type", USE_SECRET),
    ("oauth.password.grant.password", USE_SECRET),
    ("oauth.password.grant.username", USE_SECRET),
    ("oauth.refresh.token", USE_SECRET),
    ("oauth.refresh.token.location", USE_SECRET),
];

/// Empty if the client has another handler.
#[derive(Default)]
pub struct Login {
    pub endpoint: Option<Endpoint>,
    pub client_id: Option<String>,
    pub client_secret: Option<String>,
    pub scope: Option<String>,
    pub audience: Option<String>,
    pub max_lifetime_seconds: Option<u32>,
    /// `name=value`.
    pub extensions: Vec<String>,
}

impl Login {
    pub fn read(lookup: Lookup, entries: &[Entry]) -> Result<Login, SettingsError> {
        let handler = settings::text(lookup, "sasl.login.callback.handler.class");
        if handler.as_deref() != Some(STRIMZI_LOGIN) {
            return Ok(Login::default());
        }
        let options = Options::new(lookup, entries, UNSUPPORTED)?;
        let has_kafka_id = settings::option(entries, "clientId").is_some()
            || (KAFKA_CLIENT_IDS.iter()).any(|key| settings::text(lookup, key).is_some());
        if !has_kafka_id {
            refuse_mixed_credentials(entries)?;
        }
        let credential = |name: &str| options.text(name).filter(|_| !has_kafka_id);
        let (setting, url) = location(&options, credential(TOKEN_FILE))?;
        let endpoint = options.endpoint(setting, &url)?;
        let (client_id, client_secret) = (credential(CLIENT_ID), credential(SECRET));
        let has_credentials = has_kafka_id || client_id.is_some() && client_secret.is_some();
        let problem = match endpoint {
            Endpoint::File(_) if setting == URL => Some("must start with https: or http:".into()),
            Endpoint::Http(..) if !has_credentials => {
                Some(format!("needs {CLIENT_ID} and {SECRET}"))
            }
            _ => None,
        };
        if let Some(problem) = problem {
            return Err(SettingsError(format!("{setting} {problem}")));
        }
        let extensions = entries.iter().flat_map(Entry::options);
        let extensions = extensions
            .filter_map(|(name, value)| Some(format!("{}={value}", name.strip_prefix(EXTENSION)?)));
        // Zero and negative values mean no limit.
        let max_lifetime = u32::try_from(options.number(MAX_LIFETIME, 0_i64)?);
        Ok(Login {
            endpoint: Some(endpoint),
            client_id,
            client_secret,
            scope: options.text(SCOPE),
            audience: options.text(AUDIENCE),
            max_lifetime_seconds: max_lifetime.ok().filter(|seconds| *seconds > 0),
            extensions: extensions.collect(),
        })
    }
}

/// The URL of the token, and the setting that gives it.
fn location(
    options: &Options,
    file: Option<String>,
) -> Result<(&'static str, String), SettingsError> {
    if let Some(url) = settings::text(options.lookup, KAFKA_URL) {
        return Ok((KAFKA_URL, url));
    }
    let Some(file) = file else {
        let missing = || SettingsError(format!("OAUTHBEARER needs {URL} or {TOKEN_FILE}"));
        return Ok((URL, options.text(URL).ok_or_else(missing)?));
    };
    let path = std::path::absolute(file).ok();
    let url = path.and_then(|path| Url::from_file_path(path).ok());
    let url = url.ok_or_else(|| SettingsError(format!("{TOKEN_FILE}: not a path")))?;
    Ok((TOKEN_FILE, url.into()))
}

/// Strimzi lets the process's credentials replace those of a JAAS entry. A connector with its own entry would then run
/// as its worker or broker.
fn refuse_mixed_credentials(entries: &[Entry]) -> Result<(), SettingsError> {
    let own = |name: &str| settings::option(entries, name);
    if own(CLIENT_ID).or(own(TOKEN_FILE)).is_none() {
        return Ok(());
    }
    let is_replaced = |name: &&str| {
        let other = settings::text(&of_process, name);
        other.is_some_and(|other| own(name) != Some(other.as_str()))
    };
    match [CLIENT_ID, TOKEN_FILE].into_iter().find(is_replaced) {
        Some(name) => Err(SettingsError(format!(
            "{name} in the environment or KAFKA_OPTS would replace the login of the JAAS entry. Remove one, or use the \
             JAAS options clientId and clientSecret"
        ))),
        None => Ok(()),
    }
}
