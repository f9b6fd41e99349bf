//! TLS versions and cipher suites, translated from Java's names to OpenSSL's.

use openssl::error::ErrorStack;
use openssl::ssl::{SslContext, SslContextBuilder, SslMethod, SslVersion, cipher_name};

use super::settings::value;
use crate::{Lookup, SettingsError};

/// Forward secrecy and authenticated encryption only.
const SERVER_TLS12_CIPHERS: &str = "ECDHE+AESGCM:ECDHE+CHACHA20";
/// Java lists this among its cipher suites, but it is only a signal.
const RENEGOTIATION_SIGNAL: &str = "TLS_EMPTY_RENEGOTIATION_INFO_SCSV";

/// The result of `ssl.enabled.protocols`, `ssl.protocol` and `ssl.cipher.suites`. At least one version is enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocols {
    pub tls12: bool,
    pub tls13: bool,
    /// An OpenSSL cipher list. `None` leaves OpenSSL's default.
    pub tls12_ciphers: Option<String>,
    pub tls13_ciphers: Option<String>,
}

impl Protocols {
    pub(super) const ANY: Protocols = Protocols {
        tls12: true,
        tls13: true,
        tls12_ciphers: None,
        tls13_ciphers: None,
    };

    pub(super) fn for_server(lookup: Lookup) -> Result<Protocols, SettingsError> {
        let mut protocols = Protocols::read(lookup)?;
        let ciphers = &mut protocols.tls12_ciphers;
        ciphers.get_or_insert_with(|| SERVER_TLS12_CIPHERS.to_owned());
        Ok(protocols)
    }

    /// As in Java, `ssl.protocol=TLSv1.2` keeps a client from offering TLS 1.3, and does not restrict a server.
    pub fn for_client(lookup: Lookup) -> Result<Protocols, SettingsError> {
        let mut protocols = Protocols::read(lookup)?;
        if protocols.tls12 && value(lookup, "ssl.protocol").as_deref() == Some("TLSv1.2") {
            protocols.tls13 = false;
        }
        Ok(protocols)
    }

    fn read(lookup: Lookup) -> Result<Protocols, SettingsError> {
        let (mut tls12, mut tls13) = versions(value(lookup, "ssl.enabled.protocols"))?;
        let (mut old, mut new) = (Vec::new(), Vec::new());
        let suites = value(lookup, "ssl.cipher.suites").unwrap_or_default();
        for suite in items(&suites).filter(|suite| *suite != RENEGOTIATION_SIGNAL) {
            let name = openssl_name(suite)?;
            match name.starts_with("TLS_") {
                true => new.push(name),
                false => old.push(name),
            }
        }
        if !old.is_empty() || !new.is_empty() {
            tls12 &= !old.is_empty();
            // librdkafka's cipher lists say nothing about TLS 1.3.
            tls13 &= !new.is_empty() || !items(&suites).any(is_java_name);
        }
        if !tls12 && !tls13 {
            return Err(SettingsError(
                "ssl.cipher.suites has no suite for a version in ssl.enabled.protocols".into(),
            ));
        }
        let protocols = Protocols {
            tls12,
            tls13,
            tls12_ciphers: (!old.is_empty()).then(|| format!("{}:!aNULL:!eNULL", old.join(":"))),
            tls13_ciphers: (!new.is_empty()).then(|| new.join(":")),
        };
        if !suites.is_empty() {
            let builder = SslContext::builder(SslMethod::tls());
            builder
                .and_then(|mut builder| protocols.apply(&mut builder))
                .map_err(|_| SettingsError("ssl.cipher.suites has no usable suite".into()))?;
        }
        Ok(protocols)
    }

    pub(super) fn apply(&self, builder: &mut SslContextBuilder) -> Result<(), ErrorStack> {
        let (old, new) = (SslVersion::TLS1_2, SslVersion::TLS1_3);
        builder.set_min_proto_version(Some(if self.tls12 { old } else { new }))?;
        builder.set_max_proto_version(Some(if self.tls13 { new } else { old }))?;
        if let Some(ciphers) = &self.tls12_ciphers {
            builder.set_cipher_list(ciphers)?;
        }
        if let Some(ciphers) = &self.tls13_ciphers {
            builder.set_ciphersuites(ciphers)?;
        }
        Ok(())
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    let items = list.split([',', ':']).map(str::trim);
    items.filter(|item| !item.is_empty())
}

/// Whether TLS 1.2 and TLS 1.3 are enabled.
fn versions(list: Option<String>) -> Result<(bool, bool), SettingsError> {
    let Some(list) = list else {
        return Ok((true, true));
    };
    let mut enabled = (false, false);
    for version in items(&list) {
        match version {
            "TLSv1.2" => enabled.0 = true,
            "TLSv1.3" => enabled.1 = true,
            // Older files list these, and current JVMs disable them too.
            "TLSv1.1" | "TLSv1" | "SSLv3" | "SSLv2Hello" => {}
            _ => {
                return Err(SettingsError(format!(
                    "ssl.enabled.protocols: {version} is not a TLS version: use TLSv1.2 or TLSv1.3"
                )));
            }
        }
    }
    match enabled {
        (false, false) => Err(SettingsError(
            "ssl.enabled.protocols must include TLSv1.2 or TLSv1.3".into(),
        )),
        enabled => Ok(enabled),
    }
}

fn is_java_name(suite: &str) -> bool {
    suite.starts_with("TLS_") || suite.starts_with("SSL_")
}

/// Other names than Java's are taken to be OpenSSL's, as in librdkafka's files.
fn openssl_name(suite: &str) -> Result<&str, SettingsError> {
    let unknown = || {
        let suite = suite.escape_debug();
        SettingsError(format!(
            "ssl.cipher.suites: {suite} is not a supported cipher suite"
        ))
    };
    if suite.contains('\0') {
        return Err(unknown());
    }
    if !is_java_name(suite) {
        return Ok(suite);
    }
    match cipher_name(&format!("TLS_{}", &suite["TLS_".len()..])) {
        "(NONE)" => Err(unknown()),
        name => Ok(name),
    }
}
