//! Certificates and keys of connections.

use std::sync::Arc;

use ottla_connect::config::{Props, Settings};
use ottla_connect::error::ConnectError;
use ottla_security::SettingsError;
use ottla_security::tls::{Connector, configure_http};
use reqwest::ClientBuilder;

use crate::clients::certificates::{Certificates, Shared};

pub const CHOSEN: &str = "OpenSSL selects the protocol and ciphers";
pub const STORE_TYPES: &[&str] = &["PEM", "JKS", "PKCS12", "pem", "jks", "pkcs12"];

const FILE_KEYS: [&str; 2] = ["ssl.keystore.location", "ssl.truststore.location"];
const SECRET_KEYS: [&str; 6] = [
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.password",
    "ssl.truststore.certificates",
    "ssl.truststore.password",
];

fn certificates<'a>(
    get: impl Fn(&str) -> Option<&'a str>,
) -> Result<Arc<Certificates>, SettingsError> {
    static ALL: Shared<Certificates> = Shared::new();
    let keys = FILE_KEYS.into_iter().chain(SECRET_KEYS).filter_map(|key| {
        let value = get(key).map(str::trim).filter(|value| !value.is_empty())?;
        Some((key.to_owned(), value.to_owned()))
    });
    ALL.get(keys.collect(), |keys| {
        Certificates::new(Connector::new(&|key| keys.get(key).cloned())?)
    })
}

/// The stores in the files that a connector names under any prefix, except those of its Kafka clients.
pub fn named_in(connector: &Props) -> Vec<Arc<Certificates>> {
    let prefixes = connector.keys().filter_map(|key| {
        let prefix = FILE_KEYS.iter().find_map(|file| key.strip_suffix(file))?;
        (!prefix.ends_with(".override.")).then_some(prefix)
    });
    // Invalid stores are reported when the client is built, if it uses them.
    let stores = prefixes.filter_map(|prefix| {
        certificates(|key| connector.get(&format!("{prefix}{key}")).map(String::as_str)).ok()
    });
    stores.collect()
}

/// What the keys of [`tls_keys`] with this prefix say. While a task uses the stores, these are the last valid ones.
pub fn configure(
    builder: ClientBuilder,
    prefix: &str,
    settings: &Settings,
) -> Result<ClientBuilder, ConnectError> {
    let invalid = |error: SettingsError| {
        // The message names keys without their prefix.
        let message = format!(" {error}").replace(" ssl.", &format!(" {prefix}ssl."));
        ConnectError::config(message.trim_start())
    };
    let certificates = certificates(|key| {
        let name = format!("{prefix}{key}");
        match FILE_KEYS.contains(&key) {
            true => settings.text(&name),
            false => settings.secret(&name).map(|secret| secret.reveal()),
        }
    });
    let stores = certificates.map_err(invalid)?.current().stores;
    let identity = stores.identity.as_ref();
    let lookup = |key: &str| match key {
        "ssl.endpoint.identification.algorithm" => {
            Some(settings.required_text(&format!("{prefix}{key}")).to_owned())
        }
        "ssl.truststore.certificates" => stores.trusted.clone(),
        "ssl.keystore.certificate.chain" => identity.map(|own| own.chain.clone()),
        "ssl.keystore.key" => identity.map(|own| own.key.clone()),
        _ => None,
    };
    configure_http(builder, &lookup).map_err(invalid)
}

/// The keys of certificates, behind a prefix.
#[macro_export]
macro_rules! tls_keys {
    ($prefix:literal) => {
        &[
            key(
                concat!($prefix, "ssl.truststore.location"),
                Kind::String,
                NULL,
                "Path of the trust store: PEM, PKCS #12 or JKS.",
            ),
            key(
                concat!($prefix, "ssl.truststore.certificates"),
                Kind::Password,
                NULL,
                "Trusted certificates, inline in PEM format.",
            ),
            key(
                concat!($prefix, "ssl.truststore.password"),
                Kind::Password,
                NULL,
                "Password of a Java trust store.",
            ),
            key(
                concat!($prefix, "ssl.truststore.type"),
                Kind::String,
                text("PEM"),
                "Format of the trust store.",
            )
            .only(
                $crate::clients::http::tls::STORE_TYPES,
                "no other format is supported",
            ),
            key(
                concat!($prefix, "ssl.keystore.location"),
                Kind::String,
                NULL,
                "Path of the client certificate and key: PEM, PKCS #12 or JKS.",
            ),
            key(
                concat!($prefix, "ssl.keystore.certificate.chain"),
                Kind::Password,
                NULL,
                "Client certificate, inline in PEM format.",
            ),
            key(
                concat!($prefix, "ssl.keystore.key"),
                Kind::Password,
                NULL,
                "Client key, inline in PEM format.",
            ),
            key(
                concat!($prefix, "ssl.keystore.password"),
                Kind::Password,
                NULL,
                "Password of a Java key store.",
            ),
            key(
                concat!($prefix, "ssl.keystore.type"),
                Kind::String,
                text("PEM"),
                "Format of the key store.",
            )
            .only(
                $crate::clients::http::tls::STORE_TYPES,
                "no other format is supported",
            ),
            key(
                concat!($prefix, "ssl.key.password"),
                Kind::Password,
                NULL,
                "Password of the client key.",
            ),
            key(
                concat!($prefix, "ssl.endpoint.identification.algorithm"),
                Kind::String,
                text("https"),
                "https verifies the server's host name; empty disables the check.",
            )
            .only(&["https", "HTTPS", ""], "no other algorithm exists"),
            key(
                concat!($prefix, "ssl.protocol"),
                Kind::String,
                text("TLSv1.3"),
                "Version.",
            )
            .without_effect($crate::clients::http::tls::CHOSEN),
            key(
                concat!($prefix, "ssl.enabled.protocols"),
                Kind::List,
                text("TLSv1.2,TLSv1.3"),
                "Versions.",
            )
            .without_effect($crate::clients::http::tls::CHOSEN),
            key(
                concat!($prefix, "ssl.cipher.suites"),
                Kind::List,
                NULL,
                "Ciphers.",
            )
            .refused($crate::clients::http::tls::CHOSEN),
        ]
    };
}
pub use tls_keys;
