//! Reads the `ssl.*` keys. Touches no file.

use std::path::{Path, PathBuf};

use super::jvm;
use super::mapping::Rules;
use super::protocols::Protocols;
use crate::{Lookup, SettingsError};

/// A PEM file with the private key, for certificates and keys that come as separate files.
pub const KEY_LOCATION: &str = "ottla.ssl.key.location";

/// A file of certificate revocation lists. The name is librdkafka's; Kafka has no such key.
pub const CRL_LOCATION: &str = "ssl.crl.location";

/// The keys of the key store and the trust store. They can change while a listener runs.
pub const STORE_KEYS: &[&str] = &[
    KEY_LOCATION,
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Server,
    Client,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    None,
    Requested,
    Required,
}

/// Where certificates or a key come from. `key` is the configuration key, for messages.
#[derive(Clone)]
pub enum Source {
    Inline { key: &'static str, text: String },
    File { key: &'static str, path: PathBuf },
}

impl Source {
    fn either(
        lookup: Lookup,
        inline: &'static str,
        file: &'static str,
    ) -> Result<Option<Source>, SettingsError> {
        match (value(lookup, inline), value(lookup, file)) {
            (Some(_), Some(_)) => Err(SettingsError(format!(
                "{inline} and {file} are both set: remove one"
            ))),
            (Some(text), None) => Ok(Some(Source::Inline { key: inline, text })),
            (None, Some(path)) => Ok(Some(Source::File {
                key: file,
                path: path.into(),
            })),
            (None, None) => Ok(None),
        }
    }

    /// An error that names this source.
    pub fn error(&self, cause: impl std::fmt::Display) -> SettingsError {
        SettingsError(match self {
            Source::Inline { key, .. } => format!("{key}: {cause}"),
            // Inline PEM under the wrong key may be a private key.
            Source::File { key, path } if path.to_string_lossy().contains("-----") => {
                format!("{key}: expected the path of a file, not PEM text")
            }
            Source::File { key, path } => format!("{key}: {}: {cause}", path.display()),
        })
    }
}

#[derive(Clone)]
pub struct StoreSettings {
    pub trust_store: Option<Source>,
    pub trust_store_password: Option<String>,
    pub key_store: Option<Source>,
    pub key_store_password: Option<String>,
    /// Set if the private key is not in the key store.
    pub key: Option<Source>,
    pub key_password: Option<String>,
}

impl StoreSettings {
    pub fn read(lookup: Lookup) -> Result<StoreSettings, SettingsError> {
        let password = |key: &str| match value(lookup, key) {
            Some(password) if password.contains('\0') => {
                Err(SettingsError(format!("{key} contains a NUL character")))
            }
            password => Ok(password),
        };
        Ok(StoreSettings {
            trust_store: Source::either(
                lookup,
                "ssl.truststore.certificates",
                "ssl.truststore.location",
            )?,
            trust_store_password: password("ssl.truststore.password")?,
            key_store: Source::either(
                lookup,
                "ssl.keystore.certificate.chain",
                "ssl.keystore.location",
            )?,
            key_store_password: password("ssl.keystore.password")?,
            key: Source::either(lookup, "ssl.keystore.key", KEY_LOCATION)?,
            key_password: password("ssl.key.password")?,
        })
    }

    pub fn files(&self) -> impl Iterator<Item = &Path> {
        let sources = [&self.trust_store, &self.key_store, &self.key];
        sources.into_iter().filter_map(|source| match source {
            Some(Source::File { path, .. }) => Some(path.as_path()),
            _ => None,
        })
    }
}

#[derive(Clone)]
pub struct Settings {
    pub role: Role,
    pub stores: StoreSettings,
    pub crl_file: Option<PathBuf>,
    pub protocols: Protocols,
    pub client_auth: ClientAuth,
    pub rules: Rules,
    pub verifies_hostname: bool,
    pub allows_subject_change: bool,
    pub allows_name_removal: bool,
}

impl Settings {
    pub fn read(role: Role, lookup: Lookup) -> Result<Settings, SettingsError> {
        let (protocols, client_auth) = match role {
            Role::Server => (Protocols::for_server(lookup)?, client_auth(lookup)?),
            Role::Client => (Protocols::for_client(lookup)?, ClientAuth::None),
        };
        let rules = value(lookup, "ssl.principal.mapping.rules");
        let rules = rules.filter(|_| client_auth != ClientAuth::None);
        // Only brokers have these keys, so other clients may change their certificate freely.
        let allows = |key: &str| {
            value(lookup, key).map_or(role == Role::Client, |v| v.eq_ignore_ascii_case("true"))
        };
        let settings = Settings {
            role,
            stores: StoreSettings::read(lookup)?,
            crl_file: value(lookup, CRL_LOCATION).map(PathBuf::from),
            protocols,
            client_auth,
            rules: Rules::parse(rules.as_deref().unwrap_or("DEFAULT"))
                .map_err(|cause| SettingsError(format!("ssl.principal.mapping.rules: {cause}")))?,
            verifies_hostname: verifies_hostname(lookup),
            allows_subject_change: allows("ssl.allow.dn.changes"),
            allows_name_removal: allows("ssl.allow.san.changes"),
        };
        jvm::check(&settings, lookup, &|variable| std::env::var(variable).ok())?;
        Ok(settings)
    }
}

/// False if `ssl.endpoint.identification.algorithm` is empty, as in Java, or `none`, as in librdkafka.
pub fn verifies_hostname(lookup: Lookup) -> bool {
    let algorithm = lookup("ssl.endpoint.identification.algorithm");
    !matches!(algorithm.as_deref().map(str::trim), Some("" | "none"))
}

fn client_auth(lookup: Lookup) -> Result<ClientAuth, SettingsError> {
    let given = value(lookup, "ssl.client.auth").map(|v| v.to_ascii_lowercase());
    match given.as_deref() {
        None | Some("none") => Ok(ClientAuth::None),
        Some("requested") => Ok(ClientAuth::Requested),
        Some("required") => Ok(ClientAuth::Required),
        Some(other) => Err(SettingsError(format!(
            "ssl.client.auth={other} is not valid: use none, requested or required"
        ))),
    }
}

/// The trimmed value of a key. An empty value counts as unset.
pub fn value(lookup: Lookup, key: &str) -> Option<String> {
    let value = lookup(key)?.trim().to_owned();
    (!value.is_empty()).then_some(value)
}
