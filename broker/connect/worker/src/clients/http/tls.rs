//! Certificates and keys of connections.

use ottla_connect::config::Settings;
use ottla_connect::error::ConnectError;
use reqwest::ClientBuilder;

pub const CHOSEN: &str = "OpenSSL selects the protocol and ciphers";
pub const STORE_TYPES: &[&str] = &["PEM", "JKS", "PKCS12", "pem", "jks", "pkcs12"];

/// What the keys of [`tls_keys`] with this prefix say.
pub fn configure(
    builder: ClientBuilder,
    prefix: &str,
    settings: &Settings,
) -> Result<ClientBuilder, ConnectError> {
    let lookup = |key: &str| {
        let name = format!("{prefix}{key}");
        let value = match key {
            "ssl.endpoint.identification.algorithm" => Some(settings.required_text(&name)),
            "ssl.truststore.location" | "ssl.keystore.location" => settings.text(&name),
            "ssl.truststore.certificates"
            | "ssl.truststore.password"
            | "ssl.keystore.certificate.chain"
            | "ssl.keystore.key"
            | "ssl.keystore.password"
            | "ssl.key.password" => settings.secret(&name).map(|secret| secret.reveal()),
            _ => None,
        };
        value.map(str::to_owned)
    };
    ottla_security::tls::configure_http(builder, &lookup).map_err(|error| {
        // The message names keys without their prefix.
        let message = format!(" {error}").replace(" ssl.", &format!(" {prefix}ssl."));
        ConnectError::config(message.trim_start())
    })
}

/// The keys of certificates, behind a prefix.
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
pub(crate) use tls_keys;
