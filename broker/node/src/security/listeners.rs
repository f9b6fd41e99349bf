//! The TLS and SASL settings of this node's listeners, and of its connections to other nodes.

mod dialer;
mod handshakes;
mod offers;
mod peer_access;
pub mod saved_stores;
mod updates;
mod uses;

use std::sync::Arc;
use std::time::Duration;

use ottla_proto::config::{Listener, Migration, ServerConfig, Setting};
use ottla_proto::limits::LOGIN_FRAME_BYTES;
use ottla_security::SettingsError;
use ottla_security::sasl::Mechanisms;
use ottla_security::tls::Acceptor;

use super::audit::Audit;
use super::credentials::Credentials;
use crate::metadata::Metadata;
pub use dialer::Dialer;
pub use offers::offer_connections;
pub use peer_access::PeerAccess;

/// What a connection must do before it is served on one listener with TLS or SASL.
pub struct SecuredListener {
    pub name: Arc<str>,
    pub tls: Option<Acceptor>,
    pub sasl: Option<Mechanisms>,
    /// `ottla.security.migration` lets plaintext connections in, as the anonymous user.
    pub accepts_plaintext: bool,
    /// False for a controller listener.
    pub serves_clients: bool,
    /// The largest frame of a login.
    pub frame_bytes: usize,
    /// `connection.failed.authentication.delay.ms`.
    pub failure_delay: Duration,
    pub audit: Audit,
}

impl SecuredListener {
    fn new(
        config: &ServerConfig,
        listener: &Listener,
        credentials: &Credentials,
        audit: &Audit,
    ) -> Result<SecuredListener, SettingsError> {
        let Listener { name, protocol, .. } = listener;
        let tls = protocol.uses_tls().then(|| {
            let lookup = tls_lookup(config, name, protocol.uses_sasl());
            Acceptor::new(&lookup).map(|acceptor| acceptor.named(name))
        });
        let lookup = |key: &str| config.listener_value(name, key);
        let sasl = protocol.uses_sasl().then(|| {
            let store = Arc::new(credentials.clone());
            let mechanisms = Mechanisms::new(&lookup, name, config.serves_peers(name), store)?;
            check_issuer(config, name, &mechanisms).map(|()| mechanisms)
        });
        let number = |key| lookup(key).and_then(|value| value.parse::<usize>().ok());
        let frame_bytes = number("sasl.server.max.receive.size").unwrap_or(usize::MAX);
        let delay_ms = number("connection.failed.authentication.delay.ms").unwrap_or(0);
        Ok(SecuredListener {
            name: name.as_str().into(),
            tls: tls.transpose()?,
            sasl: sasl.transpose()?,
            accepts_plaintext: protocol.uses_tls() && config.migration(name) != Migration::Off,
            serves_clients: config.listeners.broker.iter().any(|l| l.name == *name),
            frame_bytes: frame_bytes.min(LOGIN_FRAME_BYTES),
            failure_delay: Duration::from_millis(delay_ms as u64),
            audit: audit.clone(),
        })
    }
}

/// Kafka requires an expected issuer by default. Earlier releases did not, so only an explicit `false` does here.
fn check_issuer(
    config: &ServerConfig,
    listener: &str,
    mechanisms: &Mechanisms,
) -> Result<(), SettingsError> {
    const ALLOW: &str = "sasl.oauthbearer.allow.unverified.issuer";
    const ISSUER: &str = "sasl.oauthbearer.expected.issuer";
    let explicit = |key: &str| {
        let is_set = config.values().is_set(key);
        let own = config.listener_override(listener, &format!("oauthbearer.{key}"));
        own.or_else(|| config.listener_override(listener, key))
            .or_else(|| config.listener_value(listener, key).filter(|_| is_set))
            .filter(|value| !value.trim().is_empty())
    };
    if mechanisms.names().contains(&"OAUTHBEARER")
        && explicit(ALLOW).is_some_and(|value| value.trim().eq_ignore_ascii_case("false"))
        && explicit("sasl.oauthbearer.jwks.endpoint.url").is_some()
        && explicit(ISSUER).is_none()
    {
        return Err(SettingsError(format!("{ALLOW}=false requires {ISSUER}")));
    }
    Ok(())
}

/// With SASL, the principal comes from the login, and client certificates are requested only if the listener's own
/// `ssl.client.auth` says so (KIP-684).
fn tls_lookup<'a>(
    config: &'a ServerConfig,
    listener: &'a str,
    uses_sasl: bool,
) -> impl Fn(&str) -> Option<String> + 'a {
    move |key| match key {
        "ssl.client.auth" if uses_sasl => config.listener_override(listener, key),
        "ssl.principal.mapping.rules" if uses_sasl => None,
        _ => config.listener_value(listener, key),
    }
}

fn in_listener(name: &str, error: &SettingsError) -> SettingsError {
    SettingsError(format!("listener {name}: {error}"))
}

/// The listeners that are not PLAINTEXT.
#[derive(Clone, Default)]
pub struct SecuredListeners {
    all: Vec<Arc<SecuredListener>>,
    /// Its stores change together with the listeners'.
    dialer: Option<Arc<Dialer>>,
}

impl SecuredListeners {
    pub fn new(
        config: &ServerConfig,
        credentials: &Credentials,
        audit: &Audit,
    ) -> Result<SecuredListeners, SettingsError> {
        let secured = config.listeners.bound();
        let secured = secured.filter(|l| l.protocol.uses_tls() || l.protocol.uses_sasl());
        let build = |listener: &Listener| {
            let built = SecuredListener::new(config, listener, credentials, audit);
            built
                .map(Arc::new)
                .map_err(|e| in_listener(&listener.name, &e))
        };
        let all = secured.map(build).collect::<Result<_, _>>()?;
        Ok(SecuredListeners { all, dialer: None })
    }

    /// From now on, new certificates are also tried in their uses between nodes. Returns warnings about the current
    /// ones, which cover these uses only if the node `has_peers`.
    pub fn join(
        &mut self,
        config: &ServerConfig,
        dialer: Arc<Dialer>,
        has_peers: bool,
    ) -> Vec<SettingsError> {
        let alone = (!has_peers).then(|| self.warnings());
        for (listener, acceptor) in self.acceptors() {
            let name = &*listener.name;
            // These roles reach their broker as another broker would.
            let has_own_clients = (config.roles.connect || config.roles.registry)
                && name == config.listeners.inter_broker_name;
            if config.serves_peers(name) {
                acceptor.set_uses(uses::of(config, name, has_peers || has_own_clients));
            }
        }
        self.dialer = Some(dialer);
        alone.unwrap_or_else(|| self.warnings())
    }

    /// Certificates that fail a test handshake, and stale CRLs. They do not prevent a start, because other nodes may
    /// have other settings than the test assumes.
    fn warnings(&self) -> Vec<SettingsError> {
        let of_listeners = self.acceptors().flat_map(|(listener, acceptor)| {
            let warnings = acceptor.warnings().into_iter();
            warnings.map(|warning| in_listener(&listener.name, &warning))
        });
        let of_dialer = self.dialer.iter().flat_map(|dialer| dialer.warnings());
        of_listeners.chain(of_dialer).collect()
    }

    pub fn get(&self, name: &str) -> Option<Arc<SecuredListener>> {
        self.all.iter().find(|l| &*l.name == name).cloned()
    }

    fn acceptors(&self) -> impl Iterator<Item = (&SecuredListener, &Acceptor)> {
        self.all
            .iter()
            .filter_map(|l| Some((&**l, l.tls.as_ref()?)))
    }

    /// Whether the stores could be used after these changes of this broker's dynamic configs. `None` deletes a key.
    pub async fn check_changes(
        &self,
        metadata: &Metadata,
        changes: Vec<(String, Option<String>)>,
    ) -> Result<(), String> {
        let (image, current) = (metadata.current(), metadata.config());
        let mut own = image.broker_configs(Some(metadata.node_id())).clone();
        for (key, value) in changes {
            match value {
                Some(value) => own.insert(key, value),
                None => own.remove(&key),
            };
        }
        // The controller reports invalid keys and values.
        let proposed = current.with_dynamic(image.broker_configs(None), &own).ok();
        let Some(proposed) = proposed.filter(|p| !tls_settings(p).eq(tls_settings(&current)))
        else {
            return Ok(());
        };
        let listeners = self.clone();
        let checked = tokio::task::spawn_blocking(move || listeners.check_update(&proposed)).await;
        checked
            .map_err(|e| e.to_string())?
            .map_err(|e| e.to_string())
    }

    fn check_update(&self, config: &ServerConfig) -> Result<(), SettingsError> {
        self.acceptors().try_for_each(|(listener, acceptor)| {
            let lookup = tls_lookup(config, &listener.name, listener.sasl.is_some());
            let checked = acceptor.check_update(&lookup);
            checked.map_err(|e| in_listener(&listener.name, &e))
        })?;
        let mut dialer = self.dialer.iter();
        dialer.try_for_each(|dialer| dialer.check_update(config))
    }
}

fn tls_settings(config: &ServerConfig) -> impl Iterator<Item = (&str, &Setting)> {
    let settings = config.values().settings();
    let settings = settings.filter(|(key, _)| key.contains("ssl."));
    settings.filter_map(|(key, settings)| Some((key, settings.first()?)))
}
