//! TLS and SASL of the group's own connection, by the keys that the client library gets for the others.

use bytes::Bytes;
use ottla_connect::error::ConnectError;
use rdkafka::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_native_tls::native_tls::{Certificate, Identity, TlsConnector};

use super::scram::{Hash, Scram};

/// A connection, secured or not.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

#[derive(Clone)]
pub struct Security {
    tls: Option<tokio_native_tls::TlsConnector>,
    pub sasl: Option<Sasl>,
}

#[derive(Clone)]
pub struct Sasl {
    pub mechanism: Mechanism,
    user: String,
    password: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    Plain,
    Scram(Hash),
}

impl Mechanism {
    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::Scram(Hash::Sha256) => "SCRAM-SHA-256",
            Mechanism::Scram(Hash::Sha512) => "SCRAM-SHA-512",
        }
    }
}

/// What is said to the broker, one message after the other.
pub enum Exchange<'a> {
    Plain(Bytes),
    Scram(Scram<'a>),
}

impl Sasl {
    pub fn exchange(&self) -> Exchange<'_> {
        match self.mechanism {
            Mechanism::Plain => {
                Exchange::Plain(format!("\0{}\0{}", self.user, self.password).into())
            }
            Mechanism::Scram(hash) => {
                let nonce: u128 = rand::random();
                Exchange::Scram(Scram {
                    hash,
                    user: &self.user,
                    password: &self.password,
                    nonce: format!("{nonce:032x}"),
                })
            }
        }
    }
}

impl Security {
    /// From the client library's keys.
    pub fn of(config: &ClientConfig) -> Result<Security, ConnectError> {
        let protocol = config
            .get("security.protocol")
            .unwrap_or("PLAINTEXT")
            .to_uppercase();
        let (tls, sasl) = match protocol.as_str() {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            other => {
                let why = format!("security.protocol={other} is not known");
                return Err(ConnectError::config(why));
            }
        };
        Ok(Security {
            tls: tls.then(|| connector(config)).transpose()?,
            sasl: sasl.then(|| credentials(config)).transpose()?,
        })
    }

    /// The connection, after its TLS handshake if there is one.
    pub async fn secure(&self, host: &str, stream: TcpStream) -> std::io::Result<Box<dyn Stream>> {
        match &self.tls {
            None => Ok(Box::new(stream)),
            Some(tls) => match tls.connect(host, stream).await {
                Ok(stream) => Ok(Box::new(stream)),
                Err(error) => Err(std::io::Error::other(crate::clients::egress_policy::trace(
                    &error,
                ))),
            },
        }
    }
}

fn credentials(config: &ClientConfig) -> Result<Sasl, ConnectError> {
    let mechanism = match config.get("sasl.mechanism").unwrap_or("GSSAPI") {
        "PLAIN" => Mechanism::Plain,
        "SCRAM-SHA-256" => Mechanism::Scram(Hash::Sha256),
        "SCRAM-SHA-512" => Mechanism::Scram(Hash::Sha512),
        other => {
            return Err(ConnectError::config(format!(
                "sasl.mechanism={other} is not built for connect-distributed: PLAIN, SCRAM-SHA-256 and \
                 SCRAM-SHA-512 are"
            )));
        }
    };
    let text = |key: &str| {
        let value = config.get(key).map(str::to_owned);
        value.ok_or_else(|| {
            ConnectError::config("sasl.jaas.config is required by security.protocol")
        })
    };
    Ok(Sasl {
        mechanism,
        user: text("sasl.username")?,
        password: text("sasl.password")?,
    })
}

/// The text of a PEM key, or of the file that another key names.
fn pem(config: &ClientConfig, inline: &str, file: &str) -> Result<Option<Vec<u8>>, ConnectError> {
    match (config.get(inline), config.get(file)) {
        (Some(text), _) => Ok(Some(text.as_bytes().to_vec())),
        (None, Some(path)) => {
            let read = crate::base::system::read_text(path.as_ref());
            let read = read.map_err(|e| ConnectError::config(format!("{path}: {e}")))?;
            Ok(Some(read.into_bytes()))
        }
        (None, None) => Ok(None),
    }
}

fn connector(config: &ClientConfig) -> Result<tokio_native_tls::TlsConnector, ConnectError> {
    let bad = |what: &str, e: &dyn std::fmt::Display| ConnectError::config(format!("{what}: {e}"));
    let mut tls = TlsConnector::builder();
    if let Some(pem) = pem(config, "ssl.ca.pem", "ssl.ca.location")? {
        let trusted = Certificate::stack_from_pem(&pem).map_err(|e| bad("ssl.truststore", &e))?;
        tls.disable_built_in_roots(true);
        for certificate in trusted {
            tls.add_root_certificate(certificate);
        }
    }
    let chain = pem(config, "ssl.certificate.pem", "ssl.certificate.location")?;
    let key = pem(config, "ssl.key.pem", "ssl.key.location")?;
    if let (Some(chain), Some(key)) = (chain, key) {
        if config.get("ssl.key.password").is_some() {
            let why = "ssl.key.password is not built for connect-distributed: its key must not be encrypted";
            return Err(ConnectError::config(why));
        }
        let own = Identity::from_pkcs8(&chain, private_key(&key));
        tls.identity(own.map_err(|e| bad("ssl.keystore (its key must be PKCS #8)", &e))?);
    }
    if config.get("ssl.endpoint.identification.algorithm") == Some("none") {
        tls.danger_accept_invalid_hostnames(true);
    }
    let tls = tls.build().map_err(|e| bad("TLS", &e))?;
    Ok(tls.into())
}

/// From where the key begins: its file may have certificates before it.
fn private_key(pem: &[u8]) -> &[u8] {
    const BEGIN: &[u8] = b"-----BEGIN PRIVATE KEY-----";
    let start = pem.windows(BEGIN.len()).position(|part| part == BEGIN);
    &pem[start.unwrap_or(0)..]
}
