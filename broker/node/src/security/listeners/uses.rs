//! What a node's certificate is used for on each listener that serves other nodes.

use ottla_proto::config::ServerConfig;
use ottla_security::tls::Uses;

use super::tls_lookup;

/// Whether this node's settings for the listener make it ask for client certificates.
pub(super) fn asks_for_certificates(config: &ServerConfig, listener: &str) -> bool {
    let protocol = config.listeners.protocols.get(listener);
    let lookup = tls_lookup(config, listener, protocol.is_some_and(|p| p.uses_sasl()));
    let mode = lookup("ssl.client.auth")
        .unwrap_or_default()
        .to_ascii_lowercase();
    ["required", "requested"].contains(&mode.trim())
}

pub(super) fn is_bound(config: &ServerConfig, listener: &str) -> bool {
    config.listeners.bound().any(|l| l.name == listener)
}

/// The listener's acceptor and connector read the same files, so they must try them in the same uses. `connects` is
/// false for a node that never connects to this listener.
pub(super) fn of(config: &ServerConfig, listener: &str, connects: bool) -> Uses {
    let listeners = &config.listeners;
    let is_server = is_bound(config, listener);
    // Another node's listener without SASL most likely authenticates by certificate.
    let has_sasl = listeners
        .protocols
        .get(listener)
        .is_some_and(|p| p.uses_sasl());
    let is_asked = asks_for_certificates(config, listener) || !(is_server || has_sasl);
    let host = match listeners.controller_names.first() {
        Some(first) if first == listener => {
            let own = config.quorum_voters.iter().find(|v| v.id == config.node_id);
            own.map(|voter| voter.host.as_str())
        }
        _ => {
            let own = listeners.advertised.iter().find(|l| l.name == listener);
            own.map(|l| l.host.as_str())
        }
    };
    let host = host.filter(|host| !host.is_empty());
    Uses::between_nodes(is_server, connects && is_asked, host)
}
