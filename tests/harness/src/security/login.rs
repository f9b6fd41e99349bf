//! How the test client connects: TLS, and the client side of SASL.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use openssl::hash::{MessageDigest, hash};
use openssl::pkey::PKey;
use openssl::sign::Signer;
use openssl::ssl::{Ssl, SslContext, SslMethod, SslMode, SslVerifyMode, SslVersion};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

use super::{Authority, Identity};
use crate::client::{ClientError, Connection, checked, text};

/// The default is PLAINTEXT.
#[derive(Clone, Default)]
pub struct Login {
    pub tls: Option<Tls>,
    pub sasl: Option<Sasl>,
}

impl Login {
    /// TLS without a client certificate.
    pub fn tls(trusted: &Authority) -> Login {
        let tls = Tls {
            trusted: trusted.clone(),
            identity: None,
            version: None,
        };
        Login {
            tls: Some(tls),
            sasl: None,
        }
    }

    /// Mutual TLS.
    pub fn with_certificate(mut self, identity: &Identity) -> Login {
        self.tls.as_mut().expect("a TLS login").identity = Some(identity.clone());
        self
    }

    /// Offers only this version of TLS.
    pub fn with_version(mut self, version: SslVersion) -> Login {
        self.tls.as_mut().expect("a TLS login").version = Some(version);
        self
    }

    pub fn with_sasl(mut self, sasl: Sasl) -> Login {
        self.sasl = Some(sasl);
        self
    }
}

/// What [`Connection::open`] uses for the brokers of this process's tests.
static DEFAULTS: Mutex<BTreeMap<SocketAddr, Weak<Login>>> = Mutex::new(BTreeMap::new());

/// Makes [`Connection::open`] use `login` for `address`, for as long as the caller keeps it.
pub fn set_default_login(address: SocketAddr, login: &Arc<Login>) {
    let mut defaults = DEFAULTS.lock().expect("no holder panics");
    defaults.insert(address, Arc::downgrade(login));
}

pub(crate) fn default_login(address: SocketAddr) -> Arc<Login> {
    let defaults = DEFAULTS.lock().expect("no holder panics");
    let login = defaults.get(&address).and_then(Weak::upgrade);
    login.unwrap_or_default()
}

#[derive(Clone)]
pub struct Tls {
    trusted: Authority,
    identity: Option<Identity>,
    version: Option<SslVersion>,
}

impl Tls {
    /// Verifies the server's certificate against its IP address. With TLS 1.3, a server's refusal of the client
    /// certificate shows only at the first read.
    pub async fn connect(&self, stream: TcpStream) -> io::Result<SslStream<TcpStream>> {
        // SslConnector would load the system's authorities for every connection, which is slow.
        let mut context = SslContext::builder(SslMethod::tls_client())?;
        context.set_mode(SslMode::ACCEPT_MOVING_WRITE_BUFFER | SslMode::ENABLE_PARTIAL_WRITE);
        context.set_verify(SslVerifyMode::PEER);
        let root = self.trusted.root.certificate.clone();
        context.cert_store_mut().add_cert(root)?;
        if let Some(identity) = &self.identity {
            context.set_certificate(&identity.certificate)?;
            context.set_private_key(&identity.key)?;
        }
        if self.version.is_some() {
            context.set_min_proto_version(self.version)?;
            context.set_max_proto_version(self.version)?;
        }
        let mut session = Ssl::new(&context.build())?;
        session.param_mut().set_ip(stream.peer_addr()?.ip())?;
        let mut stream = SslStream::new(session, stream)?;
        let connected = Pin::new(&mut stream).connect().await;
        connected.map_err(io::Error::other)?;
        Ok(stream)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scram {
    Sha256 = 1,
    Sha512 = 2,
}

impl Scram {
    fn digest(self) -> MessageDigest {
        match self {
            Scram::Sha256 => MessageDigest::sha256(),
            Scram::Sha512 => MessageDigest::sha512(),
        }
    }

    pub fn salted_password(self, password: &str, salt: &[u8], iterations: usize) -> Vec<u8> {
        let (digest, password) = (self.digest(), password.as_bytes());
        let mut salted = vec![0; digest.size()];
        openssl::pkcs5::pbkdf2_hmac(password, salt, iterations, digest, &mut salted)
            .expect("PBKDF2");
        salted
    }

    fn hmac(self, key: &[u8], message: &str) -> Vec<u8> {
        let key = PKey::hmac(key).expect("a key");
        let mut signer = Signer::new(self.digest(), &key).expect("a signer");
        let signature = signer.sign_oneshot_to_vec(message.as_bytes());
        signature.expect("an HMAC")
    }
}

#[derive(Debug, Clone)]
pub enum Sasl {
    /// User and password.
    Plain(String, String),
    Scram(Scram, String, String),
    /// A token.
    Bearer(String),
}

impl Sasl {
    pub fn plain(user: &str, password: &str) -> Sasl {
        Sasl::Plain(user.to_owned(), password.to_owned())
    }

    pub fn scram(hash: Scram, user: &str, password: &str) -> Sasl {
        Sasl::Scram(hash, user.to_owned(), password.to_owned())
    }

    pub fn mechanism(&self) -> &'static str {
        match self {
            Sasl::Plain(..) => "PLAIN",
            Sasl::Scram(Scram::Sha256, ..) => "SCRAM-SHA-256",
            Sasl::Scram(Scram::Sha512, ..) => "SCRAM-SHA-512",
            Sasl::Bearer(_) => "OAUTHBEARER",
        }
    }
}

impl Connection {
    /// Authenticates, or re-authenticates. Returns the session lifetime in milliseconds, 0 if it has none.
    pub async fn log_in(&mut self, sasl: &Sasl) -> Result<i64, ClientError> {
        self.sasl_handshake(sasl.mechanism()).await?;
        let last = match sasl {
            Sasl::Plain(user, password) => {
                let message = format!("\0{user}\0{password}");
                self.sasl_authenticate(message).await?
            }
            Sasl::Scram(hash, user, password) => self.scram(*hash, user, password).await?,
            Sasl::Bearer(token) => {
                let message = format!("n,,\x01auth=Bearer {token}\x01\x01");
                let response = self.sasl_authenticate(message).await?;
                if !response.auth_bytes.is_empty() {
                    // RFC 7628: the server describes the failure, and fails once the client acknowledges it.
                    self.sasl_authenticate("\x01").await?;
                    panic!("the login succeeded after {:?}", response.auth_bytes);
                }
                response
            }
        };
        Ok(last.session_lifetime_ms)
    }

    pub async fn sasl_handshake(&mut self, mechanism: &str) -> Result<(), ClientError> {
        let request = SaslHandshakeRequest::default().with_mechanism(text(mechanism));
        let response = self.call(1, &request).await?;
        checked("SaslHandshake", response.error_code, ())
    }

    /// One step of a login. An error code becomes [`ClientError::Login`].
    pub async fn sasl_authenticate(
        &mut self,
        message: impl Into<Bytes>,
    ) -> Result<SaslAuthenticateResponse, ClientError> {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let response = self.call(2, &request).await?;
        match response.error_code {
            0 => Ok(response),
            code => Err(ClientError::Login {
                code,
                message: response.error_message.unwrap_or_default().to_string(),
            }),
        }
    }

    /// RFC 5802. Panics if the server does not prove that it knows the credential.
    async fn scram(
        &mut self,
        scram: Scram,
        user: &str,
        password: &str,
    ) -> Result<SaslAuthenticateResponse, ClientError> {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        let own_nonce = uuid::Uuid::new_v4().simple().to_string();
        let first = format!("n={user},r={own_nonce}");
        let challenge = self.sasl_authenticate(format!("n,,{first}")).await?;
        let challenge = std::str::from_utf8(&challenge.auth_bytes).expect("UTF-8");
        let field = |prefix: &str| {
            let found = challenge.split(',').find_map(|f| f.strip_prefix(prefix));
            found.unwrap_or_else(|| panic!("no {prefix} in {challenge}"))
        };
        assert!(field("r=").starts_with(&own_nonce), "{challenge}");
        let salt = STANDARD.decode(field("s=")).expect("base64");
        let salted = scram.salted_password(password, &salt, field("i=").parse().expect("a count"));

        let last = format!("c=biws,r={}", field("r="));
        let transcript = format!("{first},{challenge},{last}");
        let key = scram.hmac(&salted, "Client Key");
        let signature = scram.hmac(&hash(scram.digest(), &key).expect("a hash"), &transcript);
        let proof: Vec<u8> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let last = format!("{last},p={}", STANDARD.encode(proof));
        let response = self.sasl_authenticate(last).await?;

        let expected = scram.hmac(&scram.hmac(&salted, "Server Key"), &transcript);
        let expected = format!("v={}", STANDARD.encode(expected));
        assert_eq!(response.auth_bytes, expected, "the server's signature");
        Ok(response)
    }
}
