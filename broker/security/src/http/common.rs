//! What the worker's HTTP listeners and the broker's metrics listener have in common.

use std::path::Path;
use std::time::Duration;

use ottla_base::files::read_text;
use ottla_base::limits::{
    HTTP_CONNECTIONS, HTTP_CONNECTIONS_MAX, HTTP_HEADER_BYTES, HTTP_IDLE_MS, HTTP_LOGIN_WAIT_MS,
};
use ottla_base::properties;

use crate::acl::rights::ENABLE;
use crate::http::{Bounds, Policy};
use crate::tls::Acceptor;
use crate::{Lookup, SettingsError};

pub const CLIENT_AUTH: &str = "ssl.client.auth";
const METRICS_TLS: &str = "ottla.metrics.tls.enable";

pub const BOUNDS: Bounds = Bounds {
    connections: HTTP_CONNECTIONS_MAX,
    on_full: || {
        HTTP_CONNECTIONS.reached(format_args!(
            "an HTTP listener has {HTTP_CONNECTIONS_MAX} connections"
        ))
    },
    login_wait: Duration::from_millis(HTTP_LOGIN_WAIT_MS),
    header_wait: Duration::from_millis(HTTP_IDLE_MS),
    header_bytes: HTTP_HEADER_BYTES,
    lifetime: None,
};

/// One request per connection, so that no scraper can hold one for long.
pub const METRICS_BOUNDS: Bounds = Bounds {
    lifetime: Some(BOUNDS.login_wait),
    ..BOUNDS
};

pub fn read_properties(path: &Path) -> Result<Vec<(String, String)>, String> {
    let entries = properties::parse(&read_text(path)?).map_err(|e| e.to_string())?;
    Ok(entries.into_iter().map(|p| (p.key, p.value)).collect())
}

/// Whether these `ssl.*` keys require a client certificate.
pub fn requires_certificate(ssl: Lookup) -> bool {
    ssl(CLIENT_AUTH).is_some_and(|mode| mode.trim().eq_ignore_ascii_case("required"))
}

/// The policy of a REST API, from the keys `ottla.rest.*`.
pub fn rest_policy(lookup: Lookup) -> Result<Policy, SettingsError> {
    let policy = Policy::new("ottla.rest.", lookup, read_properties)?;
    let applies_acls = lookup(ENABLE).is_some_and(|on| on.trim().eq_ignore_ascii_case("true"));
    if policy.takes_scram_users() && !policy.lists_users() && !applies_acls {
        return Err(SettingsError(format!(
            "ottla.rest.scram.enable would make every SCRAM user an administrator. Set {ENABLE}=true, or list the \
             administrators in ottla.rest.admin.users"
        )));
    }
    Ok(policy)
}

/// The policy and TLS of `ottla.metrics.listener`, from the keys `ottla.metrics.*` and the listener's `ssl.*` keys.
pub fn metrics_security(
    lookup: Lookup,
    ssl: Lookup,
) -> Result<(Policy, Option<Acceptor>), SettingsError> {
    let mut policy = Policy::new("ottla.metrics.", lookup, read_properties)?;
    if !lookup(METRICS_TLS).is_some_and(|on| on.trim().eq_ignore_ascii_case("true")) {
        return Ok((policy, None));
    }
    // Health probes have no certificate, so it is required per route and not in the handshake.
    let is_required = requires_certificate(ssl);
    if is_required {
        policy.require_certificate();
    }
    let relaxed = |key: &str| match key {
        CLIENT_AUTH if is_required => Some("requested".to_owned()),
        key => ssl(key),
    };
    let tls = Acceptor::new(&relaxed).map_err(|e| SettingsError(format!("{METRICS_TLS}: {e}")))?;
    Ok((policy, Some(tls.named("metrics"))))
}
