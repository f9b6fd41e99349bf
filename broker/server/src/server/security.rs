//! Builds a node's security from its configuration, and connects it to the metadata as the node starts.

use std::sync::Arc;

use ottla_node::bootstrap::voter_discovery;
use ottla_node::controller_client::LateMetadata;
use ottla_node::metadata::Metadata;
use ottla_node::security::audit::Audit;
use ottla_node::security::authorizer::Authorizer;
use ottla_node::security::credentials::Credentials;
use ottla_node::security::listeners::{Dialer, PeerAccess, SecuredListeners, saved_stores};
use ottla_peer::PeerServer;
use ottla_proto::config::{Migration, SecurityProtocol, ServerConfig};
use ottla_security::SettingsError;
use ottla_security::http::Hooks;

use crate::kafka::net::Bound;
use crate::server::node::{NodeSecurity, is_clustered};

pub struct Security {
    pub node: NodeSecurity,
    pub dialer: Arc<Dialer>,
    pub peer_access: Arc<PeerAccess>,
    /// Certificates that fail a test handshake, and stale CRLs.
    pub warnings: Vec<SettingsError>,
    credentials: Credentials,
    config: Arc<ServerConfig>,
}

impl Security {
    /// Reads the stores and JAAS settings that the configuration uses. The dynamic TLS settings of the last run take
    /// precedence. If they are unusable, the key stores fall back to the static ones; the trust stores never do. Writes
    /// nothing.
    pub fn new(config: &ServerConfig, metadata: LateMetadata) -> Result<Security, SettingsError> {
        let build = |config: &ServerConfig| Security::build(config, metadata.clone());
        let Some(dynamic) = saved_stores::apply(config).map_err(SettingsError)? else {
            return build(config);
        };
        let error = match build(&dynamic) {
            Ok(security) => return Ok(security),
            Err(error) => error,
        };
        tracing::warn!(%error, "cannot start with the dynamic TLS settings; trying the static key stores");
        build(&saved_stores::with_trust_of(config, &dynamic)?).map_err(|error| {
            match saved_stores::trust(&dynamic).is_empty() {
                true => error,
                false => saved_stores::refusal(config, &error),
            }
        })
    }

    /// As [`Security::new`], with a warning for unusable settings that do not prevent a start.
    pub fn check(config: &ServerConfig) -> Result<(Security, Option<String>), SettingsError> {
        let build = |config: &ServerConfig| Security::build(config, LateMetadata::default());
        let dynamic = match saved_stores::apply(config) {
            Ok(Some(dynamic)) => dynamic,
            // The user who checks may be unable to read the data directory.
            other => return Ok((build(config)?, other.err())),
        };
        let warning = match build(&dynamic) {
            Err(error) => Some(format!(
                "the dynamic TLS settings are unusable, so the node starts with its static key stores: {error}"
            )),
            Ok(_) => build(config).err().map(|error| {
                format!("the node starts only with the dynamic TLS settings saved in its data directory: {error}")
            }),
        };
        Ok((Security::new(config, LateMetadata::default())?, warning))
    }

    fn build(config: &ServerConfig, metadata: LateMetadata) -> Result<Security, SettingsError> {
        let config = Arc::new(config.clone());
        let (audit, credentials) = (Audit::new(&config), Credentials::default());
        let lookup = |key: &str| config.values().get(key).map(str::to_owned);
        let authorizer = Authorizer::new(&lookup, audit.clone())?;
        let mut listeners = SecuredListeners::new(&config, &credentials, &audit)?;
        let dialer = Arc::new(Dialer::new(config.clone(), metadata));
        let has_peers = is_clustered(&config) || voter_discovery::is_to_be_found(&config);
        if has_peers {
            dialer.check()?;
        }
        let warnings = listeners.join(&config, dialer.clone(), has_peers);
        let peer_access = Arc::new(PeerAccess::new(&config, authorizer.clone(), dialer.clone()));
        Ok(Security {
            node: NodeSecurity {
                authorizer,
                audit,
                listeners,
            },
            dialer,
            peer_access,
            warnings,
            credentials,
            config,
        })
    }

    pub fn http_hooks(&self, listener: &'static str) -> Hooks {
        self.node.audit.http_hooks(listener, &self.credentials)
    }

    /// The node has replayed the metadata on its own disk.
    pub fn attach(&self, metadata: &Arc<Metadata>, peers: &PeerServer) {
        self.credentials.attach(metadata.watch());
        // Only peers are served so far. Without the stored ACLs, a cluster whose nodes are not super users could not
        // restart.
        if metadata.current().cluster_id().is_some() {
            self.node.authorizer.load(metadata.watch());
        }
        let (access, quorum) = (self.peer_access.clone(), metadata.clone());
        peers.check_peers_with(Box::new(move |peer| {
            quorum.is_leader() && access.vouches_for(peer)
        }));
    }

    /// The node's metadata is current, and it is about to serve clients.
    pub async fn set_current(&self, metadata: Arc<Metadata>) -> Result<(), SettingsError> {
        self.peer_access.set_current();
        self.node
            .listeners
            .follow(self.dialer.clone(), metadata, self.config.clone())
            .await
    }
}

/// Warns of listeners that let anybody in.
pub fn warn_of_open_listeners(config: &ServerConfig, bound: &[Bound]) {
    let is_exposed = |name: &str| bound.iter().any(|b| &*b.name == name && !b.is_loopback());
    let open = config.listeners.bound();
    let open = open.filter(|l| l.protocol == SecurityProtocol::Plaintext && is_exposed(&l.name));
    let open: Vec<_> = open.map(ToString::to_string).collect();
    if !open.is_empty() && !config.has_authorizer() {
        tracing::warn!(
            listeners = open.join(","),
            "these listeners have no TLS, login or ACLs: anybody who can reach them can read, change and delete all \
             data. See docs/secure/setup.md"
        );
    }
    let names = config.listeners.bound().map(|l| l.name.as_str());
    let migrating = Vec::from_iter(names.filter(|name| config.migration(name) != Migration::Off));
    if !migrating.is_empty() {
        tracing::warn!(
            listeners = migrating.join(","),
            "ottla.security.migration is set: these listeners also accept plaintext connections, without a login. \
             Remove it once ottla_plaintext_connections is 0 on every node"
        );
    }
}
