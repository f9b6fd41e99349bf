//! Creates librdkafka clients. Every Kafka client of a worker comes from a [`KafkaConfig`], which gives it the current
//! certificates, keeps its OAUTHBEARER token current, and notices when the brokers refuse it.
//!
//! A client keeps the certificates that it was created with. A task is restarted when they change, if its
//! configurations are in its [`Credentials`](super::credentials::Credentials). Any other long-lived client must be
//! replaced when [`Client::is_outdated`].

use std::ops::Deref;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ottla_client::Security;
use rdkafka::ClientConfig;
use rdkafka::client::ClientContext;
use rdkafka::config::FromClientConfigAndContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::producer::{FutureProducer, Producer as _, ProducerContext, ThreadedProducer};
use rdkafka::statistics::Statistics;
use tokio::runtime::Handle;

use super::certificates::lock;
use super::login::{Login, Verdict};
use super::native;
use crate::base::system::now_ms;

/// librdkafka's default `socket.timeout.ms`.
const REQUEST_TIMEOUT_MS: u64 = 60_000;

pub type Consumer = Client<BaseConsumer<Reporter>>;
pub type Producer = Client<FutureProducer<Reporter>>;

/// The configuration of a client, from [`client_config`](super::kafka::client_config). Clones share their [`Reporter`].
#[derive(Clone, Default)]
pub struct KafkaConfig {
    config: ClientConfig,
    /// Names the connector's owner to the brokers, whatever `client.id` is set to later.
    id_prefix: Option<String>,
    /// `None` for plaintext.
    login: Option<Arc<Login>>,
    trouble: Arc<Mutex<Trouble>>,
}

#[derive(Default)]
struct Trouble {
    /// A client was created or has reported an error, and no probe has been requested since.
    is_suspected: bool,
    /// When the pending probe was requested.
    requested: Option<Instant>,
    /// librdkafka rejects a broker's certificate under this version of the stores. It is stricter than the probe.
    distrust: Option<(u64, String)>,
    throttle: Option<Throttle>,
}

/// A delay that the brokers have imposed because of a quota. Times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub struct Throttle {
    pub reported_at: i64,
    pub delay_ms: i64,
}

impl KafkaConfig {
    pub(super) fn new(
        config: ClientConfig,
        login: Option<Arc<Login>>,
        id_prefix: Option<String>,
    ) -> KafkaConfig {
        KafkaConfig {
            config,
            id_prefix,
            login,
            trouble: Arc::default(),
        }
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.config.get(key)
    }

    /// The client id to send. A client with another one would not be restricted to the owner's rights.
    pub fn client_id(&self) -> String {
        let prefix = self.id_prefix.as_deref().unwrap_or_default();
        format!("{prefix}{}", self.get("client.id").unwrap_or("connect"))
    }

    /// Sets a key under librdkafka's name.
    pub fn set(&mut self, key: impl Into<String>, value: impl Into<String>) -> &mut KafkaConfig {
        self.config.set(key, value);
        self
    }

    pub fn remove(&mut self, key: &str) {
        self.config.remove(key);
    }

    /// The client's `request.timeout.ms`.
    pub fn request_timeout(&self) -> Duration {
        let given = self.get("socket.timeout.ms").and_then(|ms| ms.parse().ok());
        Duration::from_millis(given.unwrap_or(REQUEST_TIMEOUT_MS))
    }

    pub fn consumer(&self) -> KafkaResult<Consumer> {
        self.create(self.reporter())
    }

    pub fn producer(&self) -> KafkaResult<Producer> {
        self.create(self.reporter())
    }

    /// A client with its own context, whose `error` callback should call that of [`KafkaConfig::reporter`].
    pub fn create<T, C>(&self, context: C) -> KafkaResult<Client<T>>
    where
        T: FromClientConfigAndContext<C> + Native,
        C: ClientContext,
    {
        self.security().map_err(KafkaError::ClientCreation)?;
        let (mut config, login) = (self.config.clone(), self.login.clone());
        if self.id_prefix.is_some() {
            config.set("client.id", self.client_id());
        }
        let version = login.as_ref().map_or(0, |l| l.apply_stores(&mut config));
        let created = config.create_with_context::<C, T>(context);
        // librdkafka reads `ssl.ca.pem` until that fails, and leaves the error.
        ottla_security::tls::clear_errors();
        let inner = Arc::new(created?);
        if let Some(tokens) = login.as_ref().and_then(|login| login.tokens.as_ref()) {
            let failed = |e| KafkaError::ClientCreation(format!("failed to start a thread: {e}"));
            tokens.add(inner.clone()).map_err(failed)?;
        }
        // A client that has no token reports no errors.
        self.request_probe();
        Ok(Client {
            inner,
            login,
            version,
        })
    }

    pub fn reporter(&self) -> Reporter {
        Reporter {
            trouble: self.trouble.clone(),
            version: self.version(),
        }
    }

    /// The latest one of the clients that pass their statistics to a [`Reporter`].
    pub fn throttle(&self) -> Option<Throttle> {
        lock(&self.trouble).throttle
    }

    /// The same credentials for `ottla_client`, whose connections always use the current certificates.
    pub fn security(&self) -> Result<Security, String> {
        match self.login.as_ref().map(|login| &login.security) {
            None => Ok(Security::default()),
            Some(Ok(security)) => Ok(security.clone()),
            Some(Err(error)) => Err(error.to_string()),
        }
    }

    /// `HOST:PORT` of each bootstrap server.
    pub fn servers(&self) -> Vec<String> {
        addresses(self.get("bootstrap.servers").unwrap_or_default())
    }

    /// Has the next [`KafkaConfig::verdict`] check the login.
    pub(super) fn request_probe(&self) {
        lock(&self.trouble).is_suspected = true;
    }

    pub(super) fn is_secured(&self) -> bool {
        self.login.is_some()
    }

    pub(super) fn version(&self) -> u64 {
        version(self.login.as_deref())
    }

    /// Whether the brokers refuse the clients that were created from this configuration. Never blocks.
    pub(super) fn verdict(&self, runtime: &Handle) -> Verdict {
        let Some(login) = &self.login else {
            return Verdict::NotRefused;
        };
        let mut trouble = lock(&self.trouble);
        if let Some((version, cause)) = trouble.distrust.take()
            && version == self.version()
        {
            return Verdict::Refused(cause);
        }
        if trouble.requested.is_none() && std::mem::take(&mut trouble.is_suspected) {
            trouble.requested = Some(Instant::now());
        }
        let Some(since) = trouble.requested else {
            return Verdict::NotRefused;
        };
        let verdict = login.verdict(self.servers(), since, runtime);
        trouble.requested.take_if(|_| verdict != Verdict::Pending);
        trouble.is_suspected |= matches!(verdict, Verdict::Refused(_));
        verdict
    }
}

fn version(login: Option<&Login>) -> u64 {
    let certificates = login.and_then(|login| login.certificates.as_ref());
    certificates.map_or(0, |certificates| certificates.current().version)
}

/// An entry may have a listener name and lack the port.
fn addresses(servers: &str) -> Vec<String> {
    let entries = servers.split([',', ' ']).filter(|s| !s.is_empty());
    let entries = entries.map(|entry| {
        let address = entry.rsplit("://").next().unwrap_or(entry);
        match address.contains(':') && !address.ends_with(']') {
            true => address.to_owned(),
            false => format!("{address}:9092"),
        }
    });
    entries.collect()
}

/// The context that logs a client's errors and has its credentials checked after them.
pub struct Reporter {
    trouble: Arc<Mutex<Trouble>>,
    version: u64,
}

impl ClientContext for Reporter {
    fn stats(&self, statistics: Statistics) {
        let brokers = statistics.brokers.values();
        let delays = brokers.filter_map(|broker| Some(broker.throttle.as_ref()?.max));
        if let Some(delay_ms @ 1..) = delays.max() {
            let reported_at = now_ms();
            lock(&self.trouble).throttle = Some(Throttle {
                reported_at,
                delay_ms,
            });
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        if error.rdkafka_error_code() == Some(RDKafkaErrorCode::PartitionEOF) {
            return;
        }
        tracing::warn!("Kafka client: {error}: {reason}");
        let mut trouble = lock(&self.trouble);
        trouble.is_suspected = true;
        if reason.contains("certificate verify failed") {
            trouble.distrust = Some((self.version, reason.to_owned()));
        }
    }
}

impl ConsumerContext for Reporter {}

/// A consumer or producer of the `rdkafka` crate.
pub struct Client<T> {
    inner: Arc<T>,
    login: Option<Arc<Login>>,
    version: u64,
}

impl<T> Client<T> {
    /// Whether the certificates have changed since it was created.
    pub fn is_outdated(&self) -> bool {
        version(self.login.as_deref()) != self.version
    }
}

impl<T> Deref for Client<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.inner
    }
}

impl<T> Drop for Client<T> {
    fn drop(&mut self) {
        if let Some(tokens) = self.login.as_ref().and_then(|login| login.tokens.as_ref()) {
            tokens.remove(&self.inner);
        }
    }
}

/// The client types that [`KafkaConfig::create`] supports.
pub trait Native: Send + Sync + 'static {
    fn set_token(&self, token: &str, extensions: &[String]);
}

impl<C: ConsumerContext + 'static> Native for BaseConsumer<C> {
    fn set_token(&self, token: &str, extensions: &[String]) {
        native::set_token(self.client(), token, extensions);
    }
}

impl<C: ClientContext + 'static> Native for FutureProducer<C> {
    fn set_token(&self, token: &str, extensions: &[String]) {
        native::set_token(self.client(), token, extensions);
    }
}

impl<C: ProducerContext + 'static> Native for ThreadedProducer<C> {
    fn set_token(&self, token: &str, extensions: &[String]) {
        native::set_token(self.client(), token, extensions);
    }
}

#[cfg(test)]
mod tests {
    use openssl::ec::{EcGroup, EcKey};
    use openssl::{asn1::Asn1Time, error::ErrorStack, hash::MessageDigest, nid::Nid};
    use openssl::{pkey::PKey, x509::X509};

    use super::*;

    #[test]
    fn a_new_client_leaves_no_error_for_the_threads_other_tls_connections() {
        let curve = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap();
        let key = PKey::from_ec_key(EcKey::generate(&curve).unwrap()).unwrap();
        let (mut authority, now) = (
            X509::builder().unwrap(),
            Asn1Time::days_from_now(0).unwrap(),
        );
        authority.set_not_before(&now).unwrap();
        authority.set_not_after(&now).unwrap();
        authority.set_pubkey(&key).unwrap();
        authority.sign(&key, MessageDigest::sha256()).unwrap();
        let pem = String::from_utf8(authority.build().to_pem().unwrap()).unwrap();
        let mut config = KafkaConfig::default();
        config
            .set("security.protocol", "ssl")
            .set("ssl.ca.pem", pem);
        let _consumer = config.consumer().unwrap();
        assert_eq!(ErrorStack::get().errors().len(), 0);
    }

    #[test]
    fn bootstrap_servers_are_read_as_librdkafka_reads_them() {
        assert_eq!(
            addresses("a:1, SSL://b:2,c,[::1]:3 [::1],"),
            ["a:1", "b:2", "c:9092", "[::1]:3", "[::1]:9092"]
        );
    }
}
