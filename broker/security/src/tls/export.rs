//! Key stores and trust stores for libraries that run their own handshakes: librdkafka and reqwest.

use openssl::error::ErrorStack;
use openssl::x509::X509;
use reqwest::{Certificate, ClientBuilder, Identity};

use super::reasons;
use super::settings::{CRL_LOCATION, StoreSettings, value, verifies_hostname};
use super::store::Material;
use crate::{Lookup, SettingsError};

/// The stores that the `ssl.*` keys name, as PEM.
#[derive(PartialEq, Eq)]
pub struct Stores {
    /// `None` stands for the system's CAs.
    pub trusted: Option<String>,
    pub identity: Option<PemIdentity>,
}

#[derive(PartialEq, Eq)]
pub struct PemIdentity {
    /// The certificate, followed by its issuers.
    pub chain: String,
    /// Unencrypted PKCS #8.
    pub key: String,
}

impl Stores {
    pub fn load(lookup: Lookup) -> Result<Stores, SettingsError> {
        if value(lookup, CRL_LOCATION).is_some() {
            return Err(SettingsError(format!(
                "{CRL_LOCATION} is not supported here: this client cannot check CRLs"
            )));
        }
        Stores::of(Material::load(&StoreSettings::read(lookup)?)?)
    }

    pub(super) fn of(material: Material) -> Result<Stores, SettingsError> {
        Stores::encode(material).map_err(|error| {
            SettingsError(format!(
                "cannot convert a store to PEM: {}",
                reasons(&error)
            ))
        })
    }

    fn encode(material: Material) -> Result<Stores, ErrorStack> {
        let text = |pem: Vec<u8>| String::from_utf8_lossy(&pem).into_owned();
        let bundle = |certificates: Vec<X509>| -> Result<String, ErrorStack> {
            certificates.iter().map(|c| c.to_pem().map(text)).collect()
        };
        let identity = match material.identity {
            Some(identity) => Some(PemIdentity {
                chain: bundle([vec![identity.leaf], identity.issuers].concat())?,
                key: text(identity.key.private_key_to_pem_pkcs8()?),
            }),
            None => None,
        };
        Ok(Stores {
            trusted: material.trusted.map(bundle).transpose()?,
            identity,
        })
    }
}

/// Applies the stores and `ssl.endpoint.identification.algorithm` to an HTTP client. The files are read once.
pub fn configure_http(
    mut builder: ClientBuilder,
    lookup: Lookup,
) -> Result<ClientBuilder, SettingsError> {
    let unusable = |store: &str, error| SettingsError(format!("ssl.{store}: {error}"));
    let stores = Stores::load(lookup)?;
    if let Some(trusted) = stores.trusted {
        let certificates = Certificate::from_pem_bundle(trusted.as_bytes());
        builder = builder.tls_certs_only(certificates.map_err(|e| unusable("truststore", e))?);
    }
    if let Some(PemIdentity { chain, key }) = stores.identity {
        let identity = Identity::from_pkcs8_pem(chain.as_bytes(), key.as_bytes());
        builder = builder.identity(identity.map_err(|e| unusable("keystore", e))?);
    }
    Ok(builder.tls_danger_accept_invalid_hostnames(!verifies_hostname(lookup)))
}
