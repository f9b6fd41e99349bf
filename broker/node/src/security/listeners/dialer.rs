//! Connects to other nodes as a Kafka client does: with the TLS and SASL settings of the listener at that address.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::BoxFuture;
use ottla_client::Backoff;
use ottla_peer::{Dial, Stream};
use ottla_proto::config::{HostPort, Migration, SecurityProtocol, ServerConfig};
use ottla_proto::limits::{PEER_REDIAL_MAX_MS, PEER_REDIAL_MIN_MS};
use ottla_proto::metadata::records;
use ottla_raft::ConnectError;
use ottla_security::SettingsError;
use ottla_security::sasl::Client;
use ottla_security::tls::Connector;
use tokio::time::Instant;

use super::handshakes::{Handshakes, Running};
use super::uses;
use crate::controller_client::LateMetadata;

const INTER_BROKER_MECHANISM: &str = "sasl.mechanism.inter.broker.protocol";
const CONTROLLER_MECHANISM: &str = "sasl.mechanism.controller.protocol";
/// An address that keeps failing is logged again after this long.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A dedicated controller logs no failure at a broker for this long, because the broker's offer may be on its way.
const OFFER_WAIT: Duration = Duration::from_secs(10);
/// The backoff of an address ends when it has not failed for this long.
const BACKOFF_RESET: Duration = Duration::from_secs(5);

pub struct Dialer {
    config: Arc<ServerConfig>,
    /// `config` with the latest dynamic settings of the stores.
    stores: Mutex<Arc<ServerConfig>>,
    metadata: LateMetadata,
    /// Built on first use: a node that runs alone needs no client settings.
    logins: Mutex<Vec<(Target, Login)>>,
    failures: Mutex<HashMap<(String, u16), Failures>>,
    handshakes: Handshakes<Result<ottla_client::Stream, ottla_client::Error>>,
}

/// A listener of another node.
#[derive(Clone, PartialEq, Eq)]
struct Target {
    listener: String,
    protocol: SecurityProtocol,
}

#[derive(Clone)]
struct Login {
    tls: Option<Connector>,
    sasl: Option<Client>,
}

/// The recent failed handshakes and logins at one address. Raft links and control calls share this backoff.
struct Failures {
    backoff: Backoff,
    retry_at: Instant,
    log_at: Instant,
    cause: String,
}

impl Dialer {
    pub fn new(config: Arc<ServerConfig>, metadata: LateMetadata) -> Dialer {
        Dialer {
            stores: Mutex::new(config.clone()),
            config,
            metadata,
            logins: Mutex::default(),
            failures: Mutex::default(),
            handshakes: Handshakes::new(),
        }
    }

    /// Checks the settings for the controller and inter-broker listeners. A dedicated controller needs none for the
    /// second, because the brokers offer it connections.
    pub fn check(&self) -> Result<(), SettingsError> {
        self.login(&self.controller())?;
        if self.config.roles.broker {
            self.login(&self.named(&self.config.listeners.inter_broker_name))?;
        }
        Ok(())
    }

    fn connectors(&self) -> Vec<(String, Connector)> {
        let logins = self.logins.lock().expect("never poisoned");
        let connector =
            |(target, login): &(Target, Login)| Some((target.listener.clone(), login.tls.clone()?));
        logins.iter().filter_map(connector).collect()
    }

    /// The warnings about connections to listeners that only other nodes have.
    pub(super) fn warnings(&self) -> Vec<SettingsError> {
        let config = &self.config;
        let mut warnings = Vec::new();
        for (listener, connector) in self.connectors() {
            if !uses::is_bound(config, &listener) && uses::asks_for_certificates(config, &listener)
            {
                warnings.extend(
                    connector
                        .warnings()
                        .iter()
                        .map(|w| to_listener(&listener, w)),
                );
            }
        }
        warnings
    }

    /// The keys that a dedicated controller needs for a broker that offers no connections.
    fn advice(&self, target: &Target) -> Option<String> {
        let Target { listener, protocol } = target;
        if self.config.roles.broker || *target == self.controller() {
            return None;
        }
        let prefix = format!("listener.name.{}", listener.to_lowercase());
        let sasl = protocol
            .uses_sasl()
            .then(|| format!("{INTER_BROKER_MECHANISM} and {prefix}.MECHANISM.sasl.jaas.config"));
        let tls = protocol.uses_tls().then(|| {
            format!("{prefix}.ssl.truststore.*, and {prefix}.ssl.keystore.* if it requires client certificates")
        });
        let keys = Vec::from_iter(sasl.into_iter().chain(tls)).join("; ");
        Some(format!(
            "This broker offers no connection to the controller, so the controller connects to its listener {listener}. Check \
             the broker's log. If it runs an older release, upgrade it, or give the controller its values of {keys}"
        ))
    }

    /// Applies changed stores wherever they can be used, and returns the last failure.
    pub(super) fn update(&self, config: &Arc<ServerConfig>) -> Result<(), SettingsError> {
        *self.stores.lock().expect("never poisoned") = config.clone();
        let mut outcome = Ok(());
        for (listener, connector) in self.connectors() {
            if let Err(error) = connector.update(&lookup(config, &listener)) {
                outcome = Err(to_listener(&listener, &error));
            }
        }
        outcome
    }

    /// Fails if [`Dialer::update`] would, and changes nothing.
    pub(super) fn check_update(&self, config: &ServerConfig) -> Result<(), SettingsError> {
        self.connectors()
            .iter()
            .try_for_each(|(listener, connector)| {
                let checked = connector.check_update(&lookup(config, listener));
                checked.map_err(|error| to_listener(listener, &error))
            })
    }

    fn named(&self, listener: &str) -> Target {
        let protocol = self.config.listeners.protocols.get(listener);
        Target {
            listener: listener.to_owned(),
            protocol: protocol.copied().unwrap_or(SecurityProtocol::Plaintext),
        }
    }

    fn controller(&self) -> Target {
        let listeners = &self.config.listeners;
        let name = listeners.controller_names.first();
        self.named(name.unwrap_or(&listeners.inter_broker_name))
    }

    /// An address is a broker's listener if this node advertises it or a broker has registered it, and otherwise a
    /// voter's. The local protocol map takes precedence over the registration.
    fn target(&self, address: &HostPort) -> Target {
        let is_at = |host: &str, port: u16| host == address.host && port == address.port;
        let mut own = self.config.listeners.advertised.iter();
        if let Some(own) = own.find(|l| is_at(&l.host, l.port)) {
            return self.named(&own.name);
        }
        let image = self.metadata.get().map(|metadata| metadata.current());
        let brokers = image.iter().flat_map(|image| image.brokers());
        let mut registered = brokers.flat_map(|broker| &broker.listeners);
        match registered.find(|l| is_at(&l.host, l.port)) {
            None => self.controller(),
            Some(l) if self.config.listeners.protocols.contains_key(&l.name) => self.named(&l.name),
            Some(l) => Target {
                listener: l.name.clone(),
                protocol: match l.security_protocol {
                    records::SecurityProtocol::Plaintext => SecurityProtocol::Plaintext,
                    records::SecurityProtocol::Ssl => SecurityProtocol::Ssl,
                    records::SecurityProtocol::SaslPlaintext => SecurityProtocol::SaslPlaintext,
                    records::SecurityProtocol::SaslSsl => SecurityProtocol::SaslSsl,
                },
            },
        }
    }

    /// `None` for plaintext.
    fn login(&self, target: &Target) -> Result<Option<Login>, SettingsError> {
        let Target { listener, protocol } = target;
        if *protocol == SecurityProtocol::Plaintext {
            return Ok(None);
        }
        let mut logins = self.logins.lock().expect("never poisoned");
        let login = match logins.iter().find(|(known, _)| known == target) {
            Some((_, login)) => login.clone(),
            None => {
                let login = self.build(target);
                let login = login.map_err(|error| to_listener(listener, &error))?;
                logins.push((target.clone(), login.clone()));
                login
            }
        };
        // Built even so: a mistake in these settings shows one rolling restart before they are needed.
        Ok((self.config.migration(listener) != Migration::Prepare).then_some(login))
    }

    fn build(&self, target: &Target) -> Result<Login, SettingsError> {
        let Target { listener, protocol } = target;
        let config = self.stores.lock().expect("never poisoned").clone();
        let lookup = lookup(&config, listener);
        let uses_controller_mechanism = config.listeners.controller_names.contains(listener)
            || !(config.roles.broker || config.values().is_set(INTER_BROKER_MECHANISM));
        let mechanism = lookup(match uses_controller_mechanism {
            true => CONTROLLER_MECHANISM,
            false => INTER_BROKER_MECHANISM,
        });
        let tls = protocol.uses_tls().then(|| {
            let connector = Connector::new(&lookup)?;
            connector.set_uses(uses::of(&config, listener, true));
            // A listener of this node reports the same files itself.
            let reports = *target == self.controller() && !uses::is_bound(&config, listener);
            Ok::<_, SettingsError>(match reports {
                true => connector.named(listener),
                false => connector,
            })
        });
        let sasl = || Client::for_peers(&lookup, listener, &mechanism.unwrap_or_default());
        Ok(Login {
            tls: tls.transpose()?,
            sasl: protocol.uses_sasl().then(sasl).transpose()?,
        })
    }

    fn failures(&self) -> MutexGuard<'_, HashMap<(String, u16), Failures>> {
        self.failures.lock().expect("never poisoned")
    }

    fn check_backoff(&self, address: &HostPort) -> Result<(), ConnectError> {
        match self.failures().get(&(address.host.clone(), address.port)) {
            Some(failures) if Instant::now() < failures.retry_at => {
                Err(ConnectError::Unreachable(failures.cause.clone()))
            }
            _ => Ok(()),
        }
    }

    fn fail(&self, address: &HostPort, cause: impl ToString) -> ConnectError {
        let (now, cause) = (Instant::now(), cause.to_string());
        let advice = self.advice(&self.target(address));
        let quiet = advice.as_ref().map_or(Duration::ZERO, |_| OFFER_WAIT);
        let mut all = self.failures();
        all.retain(|_, failures| now < failures.log_at + LOG_INTERVAL);
        let ms = Duration::from_millis;
        let failures = all.entry((address.host.clone(), address.port));
        let failures = failures.or_insert_with(|| Failures {
            backoff: Backoff::new(ms(PEER_REDIAL_MIN_MS), ms(PEER_REDIAL_MAX_MS)),
            retry_at: now,
            log_at: now + quiet,
            cause: String::new(),
        });
        if now > failures.retry_at + BACKOFF_RESET {
            failures.backoff.reset();
            failures.log_at = failures.log_at.max(now + quiet);
        }
        failures.retry_at = now + failures.backoff.next_delay();
        failures.cause.clone_from(&cause);
        if now >= failures.log_at {
            failures.log_at = now + LOG_INTERVAL;
            tracing::warn!(
                host = address.host,
                port = address.port,
                cause,
                advice,
                "failed to authenticate to a peer; retrying. The peer's log has its side; see docs/secure/peers.md"
            );
        }
        ConnectError::Unreachable(cause)
    }
}

fn to_listener(listener: &str, error: &SettingsError) -> SettingsError {
    SettingsError(format!(
        "connections to listener {listener} of other nodes: {error}"
    ))
}

/// A dedicated controller falls back to the settings of its controller listener.
fn lookup<'a>(config: &'a ServerConfig, listener: &'a str) -> impl Fn(&str) -> Option<String> + 'a {
    let controller = config.listeners.controller_names.first();
    let fallback = controller.filter(|_| !config.roles.broker);
    let fallback = fallback.map_or(listener, String::as_str);
    move |key| {
        let own = config.listener_override(listener, key);
        own.or_else(|| config.listener_value(fallback, key))
    }
}

impl Dial for Dialer {
    fn connect<'a>(
        &'a self,
        address: &'a HostPort,
    ) -> BoxFuture<'a, Result<Box<dyn Stream>, ConnectError>> {
        Box::pin(async move {
            self.check_backoff(address)?;
            let login = match self.login(&self.target(address)) {
                Ok(login) => login,
                Err(error) => {
                    // A refused connection tells the caller that the node is down.
                    ottla_peer::connect_tcp(address).await?;
                    return Err(self.fail(address, error));
                }
            };
            let Some(Login { tls, sasl }) = login else {
                let socket = ottla_peer::connect_tcp(address).await?;
                return Ok(Box::new(socket) as Box<dyn Stream>);
            };
            let running = match self.handshakes.resume(address) {
                Some(running) => running,
                None => {
                    let socket = ottla_peer::connect_tcp(address).await?;
                    let host = address.host.clone();
                    Running::start(address, async move {
                        ottla_client::log_in_on(socket, &host, tls.as_ref(), sasl.as_ref()).await
                    })
                }
            };
            match self.handshakes.finish(running).await {
                Some(Ok(stream)) => Ok(Box::new(stream) as Box<dyn Stream>),
                Some(Err(error)) => Err(self.fail(address, error)),
                None => Err(self.fail(address, "the TLS handshake or login timed out")),
            }
        })
    }

    fn first_call_failed(&self, address: &HostPort, status: &tonic::Status) {
        let first = std::error::Error::source(status);
        let root = std::iter::successors(first, |cause| cause.source()).last();
        match root {
            _ if status.code() == tonic::Code::PermissionDenied => {
                self.fail(address, status.message());
            }
            // With TLS 1.3, a client learns only after the handshake that its certificate was rejected.
            Some(cause) if matches!(self.login(&self.target(address)), Ok(Some(_))) => {
                self.fail(
                    address,
                    format!("the peer closed the connection after the handshake: {cause}"),
                );
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn failed_handshakes_and_logins_back_off() {
        const LOGIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required \
            username=\"node\" password=\"wrong\";";
        for protocol in [SecurityProtocol::Ssl, SecurityProtocol::SaslPlaintext] {
            let settings = [
                format!("{CONTROLLER_MECHANISM}=PLAIN"),
                format!("listener.name.controller.plain.sasl.jaas.config={LOGIN}"),
                "process.roles=broker,controller".to_owned(),
                "node.id=1".to_owned(),
                "controller.quorum.voters=1@127.0.0.1:9093".to_owned(),
                "controller.listener.names=CONTROLLER".to_owned(),
                "listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093".to_owned(),
            ];
            let mut config = ServerConfig::load(None, [], &settings).unwrap().0;
            config
                .listeners
                .protocols
                .insert("CONTROLLER".to_owned(), protocol);
            let dialer = Dialer::new(Arc::new(config), LateMetadata::default());
            dialer.check().unwrap();
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = HostPort {
                host: "127.0.0.1".into(),
                port: listener.local_addr().unwrap().port(),
            };
            let attempts = Cell::new(0);
            let reject = async {
                while listener.accept().await.is_ok() {
                    attempts.set(attempts.get() + 1);
                }
            };
            // A slow machine only makes fewer attempts while the fault lasts.
            let retry = async {
                let until = Instant::now() + Duration::from_millis(200);
                loop {
                    assert!(dialer.connect(&address).await.is_err());
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    if Instant::now() >= until {
                        break;
                    }
                }
            };
            tokio::select! {
                () = reject => panic!("the listener failed"),
                () = retry => {}
            }
            assert!(
                (1..=5).contains(&attempts.get()),
                "{protocol:?}: {attempts:?}"
            );
        }
    }
}
