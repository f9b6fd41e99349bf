//! Loads key stores and trust stores. The content decides the format, as Java opens JKS and PKCS #12 under either type.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::LazyLock;

use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::error::ErrorStack;
use openssl::pkey::{PKey, Private};
use openssl::provider::Provider;
use openssl::x509::X509;

use super::settings::{CRL_LOCATION, KEY_LOCATION, Source, StoreSettings};
use super::{jks, pem, pkcs12};
use crate::SettingsError;

/// A bundle of all public CAs has about 200 KiB.
const FILE_BYTES_MAX: usize = 16 << 20;
const JCEKS_MAGIC: [u8; 4] = [0xce; 4];
pub const DER_SEQUENCE: u8 = 0x30;
const KEY_STORE_PASSWORD: &str = "ssl.keystore.password";
const TRUST_STORE_PASSWORD: &str = "ssl.truststore.password";

#[derive(Clone)]
pub struct Identity {
    pub key: PKey<Private>,
    pub leaf: X509,
    pub issuers: Vec<X509>,
}

#[derive(Clone)]
pub struct Material {
    /// `None` stands for the system's CAs.
    pub trusted: Option<Vec<X509>>,
    pub identity: Option<Identity>,
}

enum Content {
    Pem(String),
    Jks(Vec<u8>),
    Pkcs12(Vec<u8>),
}

impl Material {
    pub fn load(settings: &StoreSettings) -> Result<Material, SettingsError> {
        let identity = identity(settings);
        Ok(Material {
            trusted: Material::load_trusted(settings)?,
            identity: identity?,
        })
    }

    pub fn load_trusted(settings: &StoreSettings) -> Result<Option<Vec<X509>>, SettingsError> {
        let password = settings.trust_store_password.as_deref();
        let trusted = settings.trust_store.as_ref().map(|source| {
            let trusted = read(source).and_then(|content| trusted(content, password));
            trusted.map_err(|cause| source.error(cause))
        });
        super::clear_errors();
        trusted.transpose()
    }
}

pub fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read the file: {error}"))?;
    if bytes.is_empty() {
        Err("the file is empty".into())
    } else if bytes.len() > FILE_BYTES_MAX {
        Err(format!("the file is larger than {FILE_BYTES_MAX} bytes"))
    } else {
        Ok(bytes)
    }
}

fn read(source: &Source) -> Result<Content, String> {
    let bytes = match source {
        Source::Inline { text, .. } => return Ok(Content::Pem(text.clone())),
        Source::File { path, .. } => read_file(path)?,
    };
    let text = String::from_utf8_lossy(&bytes);
    if bytes.starts_with(&jks::MAGIC) {
        Ok(Content::Jks(bytes))
    } else if bytes.starts_with(&JCEKS_MAGIC) {
        Err(
            "JCEKS is not supported. Convert it with keytool -importkeystore -deststoretype pkcs12"
                .into(),
        )
    } else if text.contains(pem::BEGIN) {
        Ok(Content::Pem(text.into_owned()))
    } else if bytes[0] == DER_SEQUENCE {
        Ok(Content::Pkcs12(bytes))
    } else {
        Err("it is not a JKS, PKCS #12 or PEM file".into())
    }
}

fn trusted(content: Content, password: Option<&str>) -> Result<Vec<X509>, String> {
    let certificates: Vec<_> = match content {
        Content::Pem(text) => {
            let certificates = pem::certificates(&text)?;
            if certificates.is_empty() {
                return Err("it contains no PEM certificate".into());
            }
            if text.contains(pem::CRL) {
                tracing::warn!(
                    "CRLs in a trust store are ignored, as in Kafka: set {CRL_LOCATION}"
                );
            }
            certificates
        }
        // Of a key entry, Java trusts only its own certificate.
        Content::Jks(file) => jks::entries(&file, password, TRUST_STORE_PASSWORD)?
            .into_iter()
            .filter_map(|entry| entry.chain.into_iter().next())
            .collect(),
        Content::Pkcs12(file) => {
            let store = pkcs12::open(&file, password, TRUST_STORE_PASSWORD)?;
            store.leaf.into_iter().chain(store.others).collect()
        }
    };
    match certificates.is_empty() {
        true => Err("it contains no certificate".into()),
        false => Ok(certificates),
    }
}

fn identity(settings: &StoreSettings) -> Result<Option<Identity>, SettingsError> {
    let Some(source) = &settings.key_store else {
        return match &settings.key {
            Some(key) => Err(key.error(
                "TLS needs both a certificate and a key: set ssl.keystore.location or ssl.keystore.certificate.chain",
            )),
            None => Ok(None),
        };
    };
    let store_password = settings.key_store_password.as_deref();
    let key_password = settings.key_password.as_deref().or(store_password);
    let separate_key = settings.key.as_ref().map(|source| {
        let key = read(source).and_then(|content| match content {
            Content::Pem(text) => pem::key(&text, key_password),
            _ => Err("it is not a PEM file".into()),
        });
        key.map_err(|cause| source.error(cause))
    });
    let separate_key = separate_key.transpose()?;
    let identity = read(source).and_then(|content| match (content, separate_key) {
        (Content::Pem(text), Some(key)) => pair(key, pem::certificates(&text)?),
        (Content::Pem(text), None) if !text.contains("PRIVATE KEY") => Err(format!(
            "it contains no PEM private key: add the key, or set ssl.keystore.key or {KEY_LOCATION}"
        )),
        (Content::Pem(text), None) => {
            pair(pem::key(&text, key_password)?, pem::certificates(&text)?)
        }
        (_, Some(_)) => Err("it must be a PEM file if the private key is set separately".into()),
        (Content::Jks(file), None) => from_jks(&file, store_password, key_password),
        (Content::Pkcs12(file), None) => from_pkcs12(&file, store_password.or(key_password)),
    });
    identity.map(Some).map_err(|cause| source.error(cause))
}

const NO_KEY: &str = "it contains no private key. Is it a trust store?";

/// Of several key entries, uses the first that has not expired.
fn from_jks(
    file: &[u8],
    store_password: Option<&str>,
    key_password: Option<&str>,
) -> Result<Identity, String> {
    let entries = jks::entries(file, store_password, KEY_STORE_PASSWORD)?;
    let keys = entries
        .into_iter()
        .filter_map(|entry| Some((entry.protected_key?, entry.chain)));
    let (key, chain) = keys
        .min_by_key(|(_, chain)| chain.first().is_none_or(|leaf| is_past(leaf.not_after())))
        .ok_or(NO_KEY)?;
    pair(jks::key(key, key_password.unwrap_or_default())?, chain)
}

fn from_pkcs12(file: &[u8], password: Option<&str>) -> Result<Identity, String> {
    let store = pkcs12::open(file, password, KEY_STORE_PASSWORD)?;
    let chain = match store.leaf {
        Some(leaf) => pkcs12::chain(leaf, store.others),
        None => store.others,
    };
    pair(store.key.ok_or(NO_KEY)?, chain)
}

fn pair(key: PKey<Private>, mut chain: Vec<X509>) -> Result<Identity, String> {
    if chain.is_empty() {
        return Err("it contains no certificate".into());
    }
    let is_leaf = |c: &X509| c.public_key().is_ok_and(|public| public.public_eq(&key));
    let leaf = chain.iter().position(is_leaf);
    let leaf = chain.remove(leaf.ok_or("the private key does not match the certificate")?);
    Ok(Identity {
        key,
        leaf,
        issuers: chain,
    })
}

/// Retries with OpenSSL's legacy provider, which has the RC2 and DES that Java 8 encrypts stores with.
pub fn with_legacy_ciphers<T>(
    decrypt: impl Fn() -> Result<T, ErrorStack>,
) -> Result<T, ErrorStack> {
    static LEGACY: LazyLock<Option<Provider>> =
        LazyLock::new(|| Provider::try_load(None, "legacy", true).ok());
    decrypt().or_else(|error| match *LEGACY {
        Some(_) => decrypt(),
        None => Err(error),
    })
}

pub fn is_past(time: &Asn1TimeRef) -> bool {
    Asn1Time::days_from_now(0).is_ok_and(|now| time <= now)
}
