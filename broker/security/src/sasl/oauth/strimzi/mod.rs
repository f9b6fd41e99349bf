//! The `oauth.*` options of Strimzi's callback handlers (strimzi-kafka-oauth).

mod login;
mod validator;

use std::str::FromStr;

pub use login::Login;
pub use validator::issuer;

use super::endpoint::{CONNECT_TIMEOUT, Endpoint, READ_TIMEOUT, jaas_options};
use crate::jaas::{self, Entry};
use crate::sasl::settings;
use crate::{Lookup, SettingsError};

const CLIENT_ID: &str = "oauth.client.id";
const ACCEPT_HEADER: &str = "oauth.include.accept.header";
const EXTENSION: &str = "oauth.sasl.extension.";

/// The options that both handlers read.
const COMMON: &[&str] = &[
    ACCEPT_HEADER,
    "oauth.connect.timeout.seconds",
    "oauth.read.timeout.seconds",
    "oauth.ssl.endpoint.identification.algorithm",
    "oauth.ssl.truststore.certificates",
    "oauth.ssl.truststore.location",
    "oauth.ssl.truststore.password",
    "oauth.ssl.truststore.type",
];

/// None of these restricts a login.
const WITHOUT_EFFECT: &[&str] = &[
    "oauth.access.token.is.jwt",
    "oauth.config.id",
    "oauth.crypto.provider.bouncycastle",
    "oauth.crypto.provider.bouncycastle.position",
    "oauth.enable.metrics",
    "oauth.fail.fast",
    "oauth.groups.claim",
    "oauth.groups.claim.delimiter",
    "oauth.http.retries",
    "oauth.http.retry.pause.millis",
    "oauth.jwks.ignore.key.use",
    "oauth.ssl.secure.random.implementation",
    "oauth.tokens.not.jwt",
];

/// Options that a handler cannot honour, each with the remedy.
type Unsupported = [(&'static str, &'static str)];

/// The options of one listener or client.
struct Options<'a> {
    lookup: Lookup<'a>,
    entries: &'a [Entry],
}

impl<'a> Options<'a> {
    /// Refuses unknown JAAS options, because they may ask for protection.
    fn new(
        lookup: Lookup<'a>,
        entries: &'a [Entry],
        unsupported: &Unsupported,
    ) -> Result<Options<'a>, SettingsError> {
        let options = Options { lookup, entries };
        let mut names = entries
            .iter()
            .flat_map(Entry::options)
            .map(|(name, _)| name);
        if let Some(name) = names.find(|name| is_unknown(name)) {
            let nearest = ottla_base::nearest(name, known());
            let hint = nearest.map(|nearest| format!("; did you mean {nearest}?"));
            return Err(SettingsError(format!(
                "the JAAS option {name} is not supported{}",
                hint.unwrap_or_default()
            )));
        }
        refuse_misspelt_process_options()?;
        let is_set = |(name, _): &&(&str, &str)| options.text(name).is_some();
        if let Some((name, remedy)) = unsupported.iter().find(is_set) {
            return Err(SettingsError(format!("{name} is not supported: {remedy}")));
        }
        if !options.boolean(ACCEPT_HEADER, true)? {
            return Err(SettingsError(format!(
                "{ACCEPT_HEADER}=false is not supported: requests always have an Accept header"
            )));
        }
        Ok(options)
    }

    /// As in Strimzi, the process's value takes precedence over the JAAS option.
    fn get(&self, name: &str) -> Option<String> {
        of_process(name).or_else(|| jaas_options(self.entries)(name))
    }

    fn text(&self, name: &str) -> Option<String> {
        settings::text(&|name| self.get(name), name)
    }

    fn number<T: FromStr>(&self, name: &str, default: T) -> Result<T, SettingsError> {
        settings::number(&|name| self.get(name), name, default)
    }

    fn boolean(&self, name: &str, default: bool) -> Result<bool, SettingsError> {
        let value = self.text(name).map(|value| value.to_ascii_lowercase());
        match value.as_deref() {
            None => Ok(default),
            Some("true" | "yes" | "y" | "1") => Ok(true),
            Some("false" | "no" | "n" | "0") => Ok(false),
            Some(_) => Err(SettingsError(format!("{name}: expected true or false"))),
        }
    }

    /// An endpoint with the timeouts and the trust store of these options.
    fn endpoint(&self, setting: &str, url: &str) -> Result<Endpoint, SettingsError> {
        let connect: u32 = self.number("oauth.connect.timeout.seconds", 0)?;
        let read: u32 = self.number("oauth.read.timeout.seconds", 0)?;
        let timeouts = |key: &str| match key {
            CONNECT_TIMEOUT if connect > 0 => Some(format!("{connect}000")),
            READ_TIMEOUT if read > 0 => Some(format!("{read}000")),
            key => (self.lookup)(key),
        };
        let kafkas = jaas_options(self.entries);
        let tls = |key: &str| self.get(&format!("oauth.{key}")).or_else(|| kafkas(key));
        Endpoint::parse(&timeouts, setting, url, &tls)
    }
}

fn known() -> impl Iterator<Item = &'static str> {
    let unsupported = validator::UNSUPPORTED.iter().chain(login::UNSUPPORTED);
    let supported = [COMMON, WITHOUT_EFFECT, validator::OPTIONS, login::OPTIONS];
    let supported = supported.into_iter().flatten().copied();
    supported.chain(unsupported.map(|(name, _)| *name))
}

fn is_unknown(name: &str) -> bool {
    name.starts_with("oauth.") && !name.starts_with(EXTENSION) && known().all(|each| each != name)
}

/// Other programs share the environment, so an unknown name is refused only if it is a likely typo or names a check.
fn refuse_misspelt_process_options() -> Result<(), SettingsError> {
    let java_options = std::env::var("KAFKA_OPTS").unwrap_or_default();
    let properties = java_options.split_whitespace().filter_map(|word| {
        let (name, _) = word
            .trim_matches(['"', '\''])
            .strip_prefix("-D")?
            .split_once('=')?;
        Some(name.to_owned())
    });
    let variables = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for given in properties.chain(variables) {
        let name = given.to_ascii_lowercase().replace('_', ".");
        if !is_unknown(&name) {
            continue;
        }
        let meant = known().find(|known| strsim::osa_distance(known, &name) <= 2);
        if meant.is_some() || name.starts_with("oauth.check.") {
            let hint = meant.map(|meant| format!("; did you mean {meant}?"));
            return Err(SettingsError(format!(
                "{given} is not an option of Strimzi's handlers{}",
                hint.unwrap_or_default()
            )));
        }
    }
    Ok(())
}

/// `-Doauth.client.id=` in `KAFKA_OPTS`, or else the variable `OAUTH_CLIENT_ID` or `oauth.client.id`.
fn of_process(name: &str) -> Option<String> {
    let variable = |name: &str| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
    let java_options = variable("KAFKA_OPTS").unwrap_or_default();
    jaas::system_property(&java_options, name)
        .map(str::to_owned)
        .or_else(|| variable(&name.to_ascii_uppercase().replace('.', "_")))
        .or_else(|| variable(name))
}
