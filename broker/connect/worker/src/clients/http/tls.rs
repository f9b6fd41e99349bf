//! Certificates and keys of connections.

use ottla_connect::config::Settings;
use ottla_connect::error::ConnectError;
use reqwest::{Certificate, ClientBuilder, Identity};

pub const CHOSEN: &str = "OpenSSL selects the protocol and ciphers";
/// Certificates and keys are some kilobytes.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// What the keys of [`tls_keys`] with this prefix say.
pub fn configure(
    mut builder: ClientBuilder,
    prefix: &str,
    settings: &Settings,
) -> Result<ClientBuilder, ConnectError> {
    let key = |name: &str| format!("{prefix}ssl.{name}");
    let pem = |text: &str, file: &str| -> Result<Option<String>, ConnectError> {
        match (settings.secret(&key(text)), settings.text(&key(file))) {
            (Some(_), Some(_)) => {
                let (text, file) = (key(text), key(file));
                Err(ConnectError::config(format!(
                    "{text} and {file} are both set"
                )))
            }
            (Some(text), None) => Ok(Some(text.reveal().to_owned())),
            (None, Some(path)) => read(&key(file), path).map(Some),
            (None, None) => Ok(None),
        }
    };
    if let Some(trusted) = pem("truststore.certificates", "truststore.location")? {
        let wrong = |e| ConnectError::config(format!("{}: {e}", key("truststore")));
        let certificates = Certificate::from_pem_bundle(trusted.as_bytes()).map_err(wrong)?;
        if certificates.is_empty() {
            let message = format!("{} contains no PEM certificate", key("truststore"));
            return Err(ConnectError::config(message));
        }
        builder = builder.tls_certs_only(certificates);
    }
    if let Some(chain) = pem("keystore.certificate.chain", "keystore.location")? {
        // A file has both, the key in its own place.
        let own = settings.secret(&key("keystore.key"));
        let private = own.map_or(private_key(&chain), |s| s.reveal());
        let identity = Identity::from_pkcs8_pem(chain.as_bytes(), private.as_bytes());
        let wrong = |e| {
            let e = crate::clients::egress_policy::trace(&e);
            ConnectError::config(format!(
                "{}: expected a certificate and a PKCS #8 key in PEM format: {e}",
                key("keystore")
            ))
        };
        builder = builder.identity(identity.map_err(wrong)?);
    }
    let algorithm = key("endpoint.identification.algorithm");
    if settings.required_text(&algorithm).is_empty() {
        builder = builder.tls_danger_accept_invalid_hostnames(true);
    }
    Ok(builder)
}

/// The part of a file that is the key.
fn private_key(file: &str) -> &str {
    let start = file.find("-----BEGIN PRIVATE KEY").unwrap_or(0);
    const END: &str = "-----END PRIVATE KEY-----";
    let end = file[start..].find(END).map(|at| start + at + END.len());
    &file[start..end.unwrap_or(file.len())]
}

fn read(key: &str, path: &str) -> Result<String, ConnectError> {
    use std::io::Read;
    let wrong = |e: std::io::Error| ConnectError::config(format!("{key}: {path}: {e}"));
    let mut text = String::new();
    let file = std::fs::File::open(path).map_err(wrong)?;
    file.take(FILE_BYTES_MAX)
        .read_to_string(&mut text)
        .map_err(wrong)?;
    Ok(text)
}

/// The keys of certificates, behind a prefix.
macro_rules! tls_keys {
    ($prefix:literal) => {
        &[
            key(
                concat!($prefix, "ssl.truststore.location"),
                Kind::String,
                NULL,
                "Path of the trusted certificates, in PEM format.",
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
            )
            .without_effect("PEM files have no store password"),
            key(
                concat!($prefix, "ssl.truststore.type"),
                Kind::String,
                text("PEM"),
                "Format of the trust store.",
            )
            .only(&["PEM"], "Java key stores are not supported"),
            key(
                concat!($prefix, "ssl.keystore.location"),
                Kind::String,
                NULL,
                "Path of the client certificate and key, in PEM format.",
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
                "Client key, inline as PKCS #8 in PEM format.",
            ),
            key(
                concat!($prefix, "ssl.keystore.password"),
                Kind::Password,
                NULL,
                "Password of a Java key store.",
            )
            .without_effect("PEM files have no store password"),
            key(
                concat!($prefix, "ssl.keystore.type"),
                Kind::String,
                text("PEM"),
                "Format of the key store.",
            )
            .only(&["PEM"], "Java key stores are not supported"),
            key(
                concat!($prefix, "ssl.key.password"),
                Kind::Password,
                NULL,
                "Password of the client key.",
            )
            .refused("encrypted keys are not supported"),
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
