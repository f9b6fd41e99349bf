//! TLS as the JDBC drivers configure it. Files are read for each connection, so renewed ones need no restart.

use std::io::Read;

use openssl::error::ErrorStack;
use openssl::pkcs12::Pkcs12;
use openssl::pkey::PKey;
use openssl::ssl::{SslConnector, SslConnectorBuilder, SslMethod, SslVerifyMode, SslVersion};
use openssl::x509::X509;
use openssl::x509::store::X509StoreBuilder;
use ottla_connect::config::{Secret, Settings};
use postgres_openssl::MakeTlsConnector;
use tokio_postgres::config::SslMode;

use super::keys::NO_VERIFICATION;
use super::sql::Dialect;

const FILE_BYTES_MAX: u64 = 16 << 20;

pub struct Tls {
    pub mode: SslMode,
    pub verifies_chain: bool,
    pub verifies_host: bool,
    trusted: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
    password: Option<Secret>,
}

fn read(parameter: &str, path: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = std::fs::metadata(path).and_then(|metadata| {
        if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
            return Err(std::io::Error::other("not a certificate or key file"));
        }
        std::fs::File::open(path)?
            .take(FILE_BYTES_MAX)
            .read_to_end(&mut bytes)
    });
    read.map_err(|error| format!("{parameter}: cannot read {path}: {error}"))?;
    Ok(bytes)
}

fn certificates(parameter: &str, path: &str) -> Result<Vec<X509>, String> {
    let bytes = read(parameter, path)?;
    let pem = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    let pem = X509::stack_from_pem(pem).ok().filter(|all| !all.is_empty());
    pem.or_else(|| Some(vec![X509::from_der(&bytes).ok()?]))
        .ok_or_else(|| format!("{parameter}: {path} has no certificate in PEM or DER format"))
}

fn failed(error: ErrorStack) -> String {
    format!("cannot set up TLS: {error}")
}

impl Tls {
    pub fn of(settings: &Settings, dialect: Dialect) -> Result<Tls, String> {
        let given = |key| settings.text(key).filter(|text| !text.is_empty());
        let trusts_all = given("connection.sslfactory") == Some(NO_VERIFICATION);
        let verified = if trusts_all { "require" } else { "verify-full" };
        let mode = given("connection.sslmode").unwrap_or(
            match (settings.text("connection.ssl"), dialect) {
                (Some("false"), Dialect::Redshift) => "disable",
                (Some("false") | None, Dialect::Postgres) => "prefer",
                (Some("require"), _) => "require",
                _ => verified,
            },
        );
        if trusts_all && mode.starts_with("verify") {
            return Err(format!(
                "sslmode={mode} contradicts sslfactory={NO_VERIFICATION}"
            ));
        }
        let path = |key| given(key).map(str::to_owned);
        let trusted = path("connection.sslrootcert");
        let (certificate, key) = (path("connection.sslcert"), path("connection.sslkey"));
        if certificate.is_some() && key.is_none() {
            return Err("sslcert needs sslkey".into());
        }
        Ok(Tls {
            mode: match mode {
                "disable" => SslMode::Disable,
                "allow" | "prefer" => SslMode::Prefer,
                _ => SslMode::Require,
            },
            verifies_chain: mode.starts_with("verify") || trusted.is_some() && !trusts_all,
            verifies_host: mode == "verify-full",
            trusted: trusted.filter(|path| path != "system"),
            certificate,
            key,
            password: settings.secret("connection.sslpassword").cloned(),
        })
    }

    /// Blocks while it reads files.
    pub fn connector(&self) -> Result<MakeTlsConnector, String> {
        let mut builder = SslConnector::builder(SslMethod::tls_client()).map_err(failed)?;
        builder
            .set_min_proto_version(Some(SslVersion::TLS1_2))
            .map_err(failed)?;
        if !self.verifies_chain || self.mode == SslMode::Disable {
            builder.set_verify(SslVerifyMode::NONE);
        } else if let Some(path) = &self.trusted {
            let mut store = X509StoreBuilder::new().map_err(failed)?;
            for certificate in certificates("sslrootcert", path)? {
                store.add_cert(certificate).map_err(failed)?;
            }
            builder.set_cert_store(store.build());
        }
        if let Some(path) = self.key.as_ref().filter(|_| self.mode != SslMode::Disable) {
            self.identify(&mut builder, path)?;
        }
        let mut connector = MakeTlsConnector::new(builder.build());
        let verifies_host = self.verifies_host;
        connector.set_callback(move |connection, _| {
            connection.set_verify_hostname(verifies_host);
            Ok(())
        });
        Ok(connector)
    }

    fn identify(&self, builder: &mut SslConnectorBuilder, path: &str) -> Result<(), String> {
        let bytes = read("sslkey", path)?;
        // The OpenSSL bindings panic on a NUL.
        let password = self.password.as_ref().map(Secret::reveal);
        let password = password
            .filter(|text| !text.contains('\0'))
            .unwrap_or_default();
        let store = Pkcs12::from_der(&bytes).and_then(|store| store.parse2(password));
        // Parsing leaves errors in this thread's queue, where they would fail an unrelated TLS read.
        drop(openssl::error::ErrorStack::get());
        let (key, mut chain) = match store {
            Ok(store) => {
                let issuers = store.ca.into_iter().flatten();
                (store.pkey, store.cert.into_iter().chain(issuers).collect())
            }
            Err(_) => {
                let password = password.as_bytes();
                let key = PKey::private_key_from_pem_passphrase(&bytes, password)
                    .or_else(|_| PKey::private_key_from_der(&bytes))
                    .or_else(|_| PKey::private_key_from_pkcs8_passphrase(&bytes, password));
                (key.ok(), Vec::new())
            }
        };
        let key = key
            .ok_or_else(|| format!("sslkey: {path} has no private key, or sslpassword is wrong"))?;
        if let Some(path) = &self.certificate {
            chain = certificates("sslcert", path)?;
        }
        let mut chain = chain.into_iter();
        let own = chain.next().ok_or("sslkey needs sslcert")?;
        builder.set_certificate(&own).map_err(failed)?;
        for issuer in chain {
            builder.add_extra_chain_cert(issuer).map_err(failed)?;
        }
        let matched = builder
            .set_private_key(&key)
            .and_then(|()| builder.check_private_key());
        matched.map_err(|_| "sslkey is not the key of sslcert".to_owned())
    }
}
