//! The TLS and SASL state that Kafka clients with the same security keys share.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kafka_protocol::messages::MetadataRequest;
use ottla_client::{Config, ConfigError, Connection, Security, librdkafka_settings};
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_security::SettingsError;
use ottla_security::sasl::Mechanism;
use ottla_security::tls::Protocols;
use rdkafka::ClientConfig;
use tokio::runtime::Handle;

use super::certificates::{Certificates, Keys, Shared, lock};
use super::tokens::Tokens;
use crate::base::secrets;

pub(super) const CIPHER_SUITES: &str = "ssl.cipher.suites";
/// librdkafka cannot disable TLS 1.2. OpenSSL does not offer this suite without a pre-shared key, so none is left.
const NO_TLS12_CIPHER: &str = "PSK-AES256-GCM-SHA384";
/// Timeout of each step of a probe.
const PROBE_WAIT: Duration = Duration::from_secs(5);
/// The shortest time between two probes of the same brokers.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A broker that keeps refusing is logged again after this long.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// What the brokers say to a client's credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Also if no broker can be reached.
    NotRefused,
    Pending,
    Refused(String),
}

/// The failure of a task whose client is refused.
pub fn refused(cause: &str) -> ConnectError {
    let message = format!("Authentication with the brokers failed: {cause}");
    secrets::hide_error(ConnectError::new(ErrorKind::Connect, message))
}

/// When it began; then when it ended, and how.
type Probe = (Instant, Arc<OnceLock<(Instant, Verdict)>>);

pub(super) struct Login {
    /// Under librdkafka's names.
    pub settings: Vec<(&'static str, String)>,
    /// An error matters only when a client is created: a worker may lack the credentials of a role that it never uses.
    pub security: Result<Security, ConfigError>,
    pub certificates: Option<Certificates>,
    pub tokens: Option<Arc<Tokens>>,
    /// The latest for each list of bootstrap servers.
    probes: Mutex<HashMap<Vec<String>, Probe>>,
}

impl Login {
    pub fn of(keys: Keys) -> Result<Arc<Login>, ConnectError> {
        static ALL: Shared<Login> = Shared::new();
        ALL.get(keys, Login::load)
            .map_err(|error| ConnectError::config(error.to_string()))
    }

    fn load(keys: &Keys) -> Result<Login, ConfigError> {
        super::aws::msk::install();
        let get = |key: &str| keys.get(key).map(String::as_str);
        let mut settings = Vec::from_iter(librdkafka_settings(get)?);
        settings.extend(ciphers(keys)?.map(|list| (CIPHER_SUITES, list)));
        let security = Security::from_properties(get);
        let usable = security.as_ref().ok();
        let connector = usable.and_then(Security::tls).cloned();
        let sasl = usable.and_then(Security::sasl);
        let sasl = sasl.filter(|client| client.mechanism() == Mechanism::OAuthBearer);
        Ok(Login {
            settings,
            certificates: connector.map(Certificates::new).transpose()?,
            tokens: sasl.cloned().map(Tokens::new),
            security,
            probes: Mutex::default(),
        })
    }

    /// Puts the current stores into a client's configuration, and returns their version.
    pub fn apply_stores(&self, config: &mut ClientConfig) -> u64 {
        let Some(loaded) = self.certificates.as_ref().map(Certificates::current) else {
            return 0;
        };
        if let Some(trusted) = &loaded.stores.trusted {
            config.set("ssl.ca.pem", trusted);
        }
        if let Some(identity) = &loaded.stores.identity {
            config.set("ssl.certificate.pem", &identity.chain);
            config.set("ssl.key.pem", &identity.key);
        }
        loaded.version
    }

    /// The result of a recent probe that began after `since`. Starts one if there is none. Never blocks.
    ///
    /// librdkafka reports a refused certificate as a transport error, and a connection that breaks during a login as
    /// an authentication error. A login of our own tells them apart.
    pub fn verdict(&self, servers: Vec<String>, since: Instant, runtime: &Handle) -> Verdict {
        let Ok(security) = &self.security else {
            return Verdict::NotRefused;
        };
        let mut probes = lock(&self.probes);
        if let Some((began, outcome)) = probes.get(&servers) {
            let Some((ended, verdict)) = outcome.get() else {
                return Verdict::Pending;
            };
            if ended.elapsed() < PROBE_INTERVAL {
                return match *began >= since {
                    true => verdict.clone(),
                    false => Verdict::Pending,
                };
            }
        }
        let outcome = Arc::new(OnceLock::new());
        probes.insert(servers.clone(), (Instant::now(), outcome.clone()));
        let security = security.clone();
        runtime.spawn(async move {
            let verdict = match probe(&servers, &security).await {
                Ok(()) => Verdict::NotRefused,
                Err(error) => Verdict::Refused(error.to_string()),
            };
            outcome.get_or_init(|| (Instant::now(), verdict));
        });
        Verdict::Pending
    }
}

/// librdkafka's cipher list, which covers only TLS 1.2.
fn ciphers(keys: &Keys) -> Result<Option<String>, SettingsError> {
    let protocols = Protocols::for_client(&|key| keys.get(key).cloned())?;
    if !protocols.tls13 {
        tracing::warn!(
            "{CIPHER_SUITES} has no TLS 1.3 suite, but librdkafka cannot disable TLS 1.3"
        );
    } else if protocols.tls13_ciphers.is_some() {
        tracing::warn!(
            "librdkafka offers all of OpenSSL's TLS 1.3 suites, whatever {CIPHER_SUITES} lists"
        );
    }
    Ok(match protocols.tls12 {
        true => protocols.tls12_ciphers,
        false => Some(NO_TLS12_CIPHER.to_owned()),
    })
}

/// Fails if the login is refused and no server accepts it. Other brokers that refuse it are only logged, because a task
/// may never use them.
async fn probe(servers: &[String], security: &Security) -> Result<(), ottla_client::Error> {
    let brokers = log_in_to_any(servers, security).await?;
    let outcomes = join_all(brokers.iter().map(|address| log_in(address, security))).await;
    for (address, outcome) in brokers.iter().zip(outcomes) {
        if let Some(error) = outcome.err().filter(|error| error.is_refusal()) {
            log_refusal(address, &error);
        }
    }
    Ok(())
}

fn log_refusal(address: &str, error: &ottla_client::Error) {
    static LOGGED: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
    let mut logged = lock(&LOGGED);
    logged.retain(|_, at| at.elapsed() < REFUSAL_LOG_INTERVAL);
    if !logged.contains_key(address) {
        logged.insert(address.to_owned(), Instant::now());
        tracing::warn!(
            "broker {address} refuses a login that another broker accepts; tasks that need it wait: {error}"
        );
    }
}

/// The brokers that the first server to accept the login names. Fails if none accepts it and one refuses it.
pub async fn log_in_to_any(
    servers: &[String],
    security: &Security,
) -> Result<Vec<String>, ottla_client::Error> {
    let mut refusal = None;
    for address in servers {
        match log_in(address, security).await {
            Ok(brokers) => return Ok(brokers),
            Err(error) if error.is_refusal() => refusal = Some(error),
            Err(error) => tracing::debug!("{error}"),
        }
    }
    refusal.map_or(Ok(Vec::new()), Err)
}

/// Sends a request too, because under TLS 1.3 a client learns only afterwards that its certificate is refused.
async fn log_in(address: &str, security: &Security) -> Result<Vec<String>, ottla_client::Error> {
    let config = Config {
        client_id: "connect".to_owned(),
        security: security.clone(),
        max_response_bytes: RESPONSE_BYTES_MAX,
    };
    let mut connection = Connection::open(address, &config, PROBE_WAIT).await?;
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    let response = connection.call(4..=12, &request, PROBE_WAIT).await?;
    let brokers = response.brokers.iter();
    Ok(brokers.map(|b| format!("{}:{}", b.host, b.port)).collect())
}
