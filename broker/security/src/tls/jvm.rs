//! JVM options that ask for more TLS protection. A deployment that came from Kafka may still have them in its
//! environment.

use std::sync::Once;

use super::settings::{CRL_LOCATION, ClientAuth, Role, Settings, value};
use crate::jaas::system_property;
use crate::{Lookup, SettingsError};

/// The variables that the JVM or Kafka's start script reads. A later one overrides an earlier one.
const VARIABLES: [&str; 10] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_OPTS",
    "EXTRA_ARGS",
    "_JAVA_OPTIONS",
];

const CHECK_REVOCATION: &str = "com.sun.net.ssl.checkRevocation";
const TRUST_STORE: &str = "javax.net.ssl.trustStore";

/// Refuses an option whose protection `settings` would lack. `environment` looks up a variable.
pub fn check(
    settings: &Settings,
    lookup: Lookup,
    environment: Lookup,
) -> Result<(), SettingsError> {
    // The variable that sets a property, and the value.
    let find = |property: &str| {
        VARIABLES.iter().rev().find_map(|variable| {
            let options = environment(variable)?;
            Some((*variable, system_property(&options, property)?.to_owned()))
        })
    };
    let set_by = |property: &str| {
        let (variable, value) = find(property)?;
        let is_off = value.is_empty() || value.eq_ignore_ascii_case("false");
        (!is_off).then(|| format!("{variable} sets -D{property}"))
    };
    let refuse = |property: &str, why: &str| match set_by(property) {
        Some(origin) => Err(SettingsError(format!("{origin}, {why}"))),
        None => Ok(()),
    };
    let is_server = settings.role == Role::Server;
    let side = if is_server { "server" } else { "client" };
    if value(lookup, "ssl.cipher.suites").is_none() {
        let why = "which is not supported: list the suites in ssl.cipher.suites";
        refuse(&format!("jdk.tls.{side}.cipherSuites"), why)?;
    }
    for property in ["namedGroups", &format!("{side}.signatureSchemes")] {
        let why = "which is not supported: remove it, and restrict the algorithms in OpenSSL's configuration file";
        refuse(&format!("jdk.tls.{property}"), why)?;
    }
    if is_server && settings.client_auth == ClientAuth::None {
        return Ok(());
    }
    // Without revocation checks turned on, the JVM ignores the first two as well.
    let mut ignored = vec![
        "com.sun.security.enableCRLDP",
        "ocsp.enable",
        "java.security.properties",
    ];
    if settings.crl_file.is_none() {
        let why = format!(
            "but revocation is checked only against CRL files, not distribution points or OCSP: set {CRL_LOCATION}, or \
             remove the option. A process that runs connectors must remove it, because they cannot check CRLs"
        );
        refuse(CHECK_REVOCATION, &why)?;
    }
    if settings.stores.trust_store.is_none() {
        if is_server {
            let why = "which is not read, so client certificates of any public CA would be accepted: set \
                ssl.truststore.location";
            refuse(TRUST_STORE, why)?;
        }
        ignored.push(TRUST_STORE);
    }
    let ignored = Vec::from_iter(ignored.into_iter().filter_map(set_by));
    if !ignored.is_empty() {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            let options = ignored.join("; ");
            tracing::warn!(
                options,
                "ignoring JVM options for TLS; see docs/secure/tls.md"
            );
        });
    }
    Ok(())
}
