//! Builds a TLS connector from certificates and keys in PEM format.

use std::fs::File;
use std::io::Read;

use tokio_native_tls::TlsConnector;
use tokio_native_tls::native_tls::{self, Certificate, Identity};

use crate::error::ConfigError;
use crate::settings::{HOSTNAME_CHECK, Settings};

const FILE_BYTES_MAX: usize = 1 << 20;

pub fn connector(settings: &Settings) -> Result<TlsConnector, ConfigError> {
    let mut builder = native_tls::TlsConnector::builder();
    if let Some(pem) = pem(settings, "ssl.ca.pem", "ssl.ca.location")? {
        builder.disable_built_in_roots(true);
        for certificate in trusted(&pem)? {
            builder.add_root_certificate(certificate);
        }
    }
    let chain = pem(settings, "ssl.certificate.pem", "ssl.certificate.location")?;
    let key = pem(settings, "ssl.key.pem", "ssl.key.location")?;
    match (chain, key) {
        (None, None) => {}
        (Some(chain), Some(key)) => {
            builder.identity(identity(&chain, &key)?);
        }
        _ => {
            return Err(ConfigError(
                "TLS client authentication needs both a certificate and a key: set ssl.keystore.location to \
                 a PEM file with both".into(),
            ));
        }
    }
    builder.danger_accept_invalid_hostnames(settings.contains_key(HOSTNAME_CHECK));
    let connector = builder.build().map(TlsConnector::from);
    connector.map_err(|error| {
        ConfigError(format!(
            "cannot set up TLS: {error}. Check the ssl.* settings"
        ))
    })
}

fn trusted(pem: &str) -> Result<Vec<Certificate>, ConfigError> {
    match Certificate::stack_from_pem(pem.as_bytes()) {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) => Err(ConfigError(
            "ssl.truststore holds no PEM certificate: add the CA of the brokers".into(),
        )),
        Err(error) => Err(ConfigError(format!(
            "ssl.truststore is not valid PEM: {error}"
        ))),
    }
}

fn identity(chain: &str, key: &str) -> Result<Identity, ConfigError> {
    // Certificates may precede the key, but `from_pkcs8` expects it first.
    let Some(start) = key.find("-----BEGIN PRIVATE KEY-----") else {
        return Err(ConfigError(
            "ssl.keystore holds no unencrypted PKCS #8 key, and ssl.key.password is not supported. Convert \
             the key with: openssl pkcs8 -topk8 -nocrypt".into(),
        ));
    };
    Identity::from_pkcs8(chain.as_bytes(), &key.as_bytes()[start..])
        .map_err(|error| ConfigError(format!("ssl.keystore is not valid PEM: {error}")))
}

/// The value of the key `inline`, or else the content of the file that the key `location` names.
fn pem(settings: &Settings, inline: &str, location: &str) -> Result<Option<String>, ConfigError> {
    match settings.get(inline) {
        Some(text) => Ok(Some(text.clone())),
        None => settings
            .get(location)
            .map(|path| read_pem(path))
            .transpose(),
    }
}

fn read_pem(path: &str) -> Result<String, ConfigError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| ConfigError(format!("cannot read {path}: {error}")))?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(ConfigError(format!(
            "cannot read {path}: it is larger than {FILE_BYTES_MAX} bytes"
        )));
    }
    let text = String::from_utf8_lossy(&bytes);
    if !text.contains("-----BEGIN ") {
        return Err(ConfigError(format!(
            "{path} is not a PEM file. Convert a Java key store with keytool -importkeystore \
             -deststoretype pkcs12, then openssl pkcs12 -nodes"
        )));
    }
    Ok(text.into_owned())
}
