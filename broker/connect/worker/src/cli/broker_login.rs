//! How a role in a secured broker connects to that broker, unless its own file says so.

use ottla_connect::config::Props;
use ottla_connect::config::tables::rest::{KEY_LOCATION, SSL_KEYS};
use ottla_proto::config::{SecurityProtocol, ServerConfig};
use ottla_security::SettingsError;
use ottla_security::sasl::Client;

use crate::runtime::owners;

const POLICY: &str = "connector.client.config.override.policy";
/// Overrides that cannot send the broker's credentials to another server.
const SAFE_OVERRIDES: &str = "auto.offset.reset,client.id,fetch.max.bytes,fetch.max.wait.ms,fetch.min.bytes,\
    group.id,isolation.level,max.partition.fetch.bytes,max.poll.interval.ms,max.poll.records,session.timeout.ms";

/// Adds the protocol, mechanism and trust store of the inter-broker listener. A role without credentials of its own
/// gets the broker's; the result says whether it did. `prefix` precedes these keys in the role's file.
pub fn inherit_login(
    props: &mut Props,
    broker: &ServerConfig,
    role: &str,
    prefix: &str,
) -> Result<bool, SettingsError> {
    let name = &broker.listeners.inter_broker_name;
    let listener = broker.listeners.advertised.iter().find(|l| l.name == *name);
    let protocol = listener.map_or(SecurityProtocol::Plaintext, |l| l.protocol);
    let protocol_name = match protocol {
        SecurityProtocol::Plaintext => return Ok(false),
        SecurityProtocol::Ssl => "SSL",
        SecurityProtocol::SaslPlaintext => "SASL_PLAINTEXT",
        SecurityProtocol::SaslSsl => "SASL_SSL",
    };
    if props.contains_key("bootstrap.servers") || props.contains_key("security.protocol") {
        return Ok(false);
    }
    props.insert("security.protocol".into(), protocol_name.into());
    let lookup = |key: &str| broker.listener_value(name, key);
    let has = |props: &Props, start: &str| props.keys().any(|key| key.starts_with(start));
    let mut borrows_identity = false;
    if protocol.uses_tls() {
        let (has_keys, has_trust) = (has(props, "ssl.keystore."), has(props, "ssl.truststore."));
        borrows_identity = !has_keys && !protocol.uses_sasl();
        let is_inherited = |key: &&str| match key.split('.').next() {
            Some("keystore" | "key") => !has_keys,
            Some("truststore") => !has_trust,
            part => part == Some("endpoint"),
        };
        let inherited = SSL_KEYS
            .into_iter()
            .filter(is_inherited)
            .map(|key| format!("ssl.{key}"));
        for key in inherited.chain((!has_keys).then(|| KEY_LOCATION.to_owned())) {
            if let Some(value) = lookup(&key) {
                props.entry(key).or_insert(value);
            }
        }
    }
    if protocol.uses_sasl() {
        let mechanism = lookup("sasl.mechanism.inter.broker.protocol").unwrap_or_default();
        let own_mechanism = props.get("sasl.mechanism").unwrap_or(&mechanism);
        let has_token = own_mechanism.trim().eq_ignore_ascii_case("OAUTHBEARER")
            && has(props, "sasl.oauthbearer.token.endpoint.url");
        if !has(props, "sasl.jaas.config") && !has(props, "sasl.username") && !has_token {
            let login = Client::for_peers(&lookup, name, &mechanism)?;
            let password = login.password().ok_or_else(|| {
                SettingsError(format!(
                    "the {role} role cannot share the broker's {mechanism} login: set {prefix}sasl.mechanism and \
                     {prefix}sasl.jaas.config in the file of ottla.{role}.config"
                ))
            })?;
            props.insert("sasl.mechanism".into(), mechanism.clone());
            props.insert("sasl.username".into(), login.user().to_owned());
            props.insert("sasl.password".into(), password.to_owned());
            borrows_identity = true;
        }
        props.entry("sasl.mechanism".into()).or_insert(mechanism);
    }
    Ok(borrows_identity)
}

/// Inherits the login, and keeps connectors from sending the broker's credentials elsewhere.
pub fn add_defaults(props: &mut Props, broker: &ServerConfig) -> Result<(), SettingsError> {
    if inherit_login(props, broker, "connect", "")? {
        if !owners::are_enabled(props) {
            tracing::warn!(
                "connectors use the broker's own login, so administrators of the REST API can read every topic. Give the \
             worker its own user in the file of ottla.connect.config"
            );
        }
        if !props.contains_key(POLICY) {
            props.insert(POLICY.into(), "Allowlist".into());
            let allowlist = props.entry("connector.client.config.override.allowlist".into());
            allowlist.or_insert(SAFE_OVERRIDES.into());
        }
    }
    Ok(())
}
