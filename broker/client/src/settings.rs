//! Reads the TLS and SASL keys of a client configuration, under Java's or librdkafka's names.

use std::collections::BTreeMap;

use ottla_security::tls::{self, KEY_LOCATION, Stores};
use ottla_security::{Lookup, jaas};

use crate::error::ConfigError;

/// Settings under librdkafka's names.
pub type Settings = BTreeMap<&'static str, String>;

/// The value of `security.protocol`, in upper case.
pub fn protocol(lookup: Lookup) -> Result<String, ConfigError> {
    let given = lookup("security.protocol").unwrap_or_else(|| "PLAINTEXT".into());
    let protocol = given.trim().to_ascii_uppercase();
    if !["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"].contains(&protocol.as_str()) {
        let given = first_word(given.trim());
        return Err(ConfigError(format!(
            "security.protocol={given} is not known: use PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL"
        )));
    }
    Ok(protocol)
}

/// The value of a Java `ssl.*` key, also if the file uses librdkafka's name. Inline PEM takes precedence over a file.
pub fn tls_value(lookup: Lookup, key: &str) -> Option<String> {
    let first = |keys: &[&str]| {
        let mut values = keys.iter().filter_map(|key| lookup(key));
        values.find(|value| !value.trim().is_empty())
    };
    let is_set = |key| tls_value(lookup, key).is_some();
    match key {
        "ssl.truststore.certificates" => first(&[key, "ssl.ca.pem"]),
        "ssl.truststore.location" if is_set("ssl.truststore.certificates") => None,
        "ssl.truststore.location" => first(&[key, "ssl.ca.location"]),
        "ssl.keystore.certificate.chain" => first(&[key, "ssl.certificate.pem"]),
        "ssl.keystore.location" if is_set("ssl.keystore.certificate.chain") => None,
        "ssl.keystore.location" => first(&[key, "ssl.certificate.location"]),
        "ssl.keystore.key" => first(&[key, "ssl.key.pem"]),
        KEY_LOCATION if is_set("ssl.keystore.key") => None,
        KEY_LOCATION if is_set("ssl.keystore.certificate.chain") => {
            first(&[key, "ssl.key.location", "ssl.keystore.location"])
        }
        KEY_LOCATION => first(&[key, "ssl.key.location"]),
        _ => lookup(key),
    }
}

/// The settings that `security.protocol` calls for, under librdkafka's names. `get` looks up one key of the
/// configuration; keys that have nothing to do with security are never looked up. Stores are read and become inline
/// PEM, so the result contains the unencrypted private key.
pub fn librdkafka_settings<'a>(
    get: impl Fn(&str) -> Option<&'a str>,
) -> Result<Settings, ConfigError> {
    let lookup = |key: &str| get(key).map(str::to_owned);
    let protocol = protocol(&lookup)?;
    let mut settings = Settings::new();
    let mut set = |key, value: Option<String>| settings.extend(value.map(|value| (key, value)));
    if protocol.starts_with("SASL") {
        let mechanism = get("sasl.mechanism").or(get("sasl.mechanisms"));
        set("sasl.mechanism", mechanism.map(|m| m.trim().to_owned()));
        let entry = jaas::client_entry(&lookup)?;
        for (key, option) in [("sasl.username", "username"), ("sasl.password", "password")] {
            let from_jaas = entry.as_ref().and_then(|entry| entry.option(option));
            set(key, lookup(key).or(from_jaas.map(str::to_owned)));
        }
    }
    if protocol.ends_with("SSL") {
        let stores = Stores::load(&|key| tls_value(&lookup, key))?;
        let (chain, key) = stores.identity.map(|own| (own.chain, own.key)).unzip();
        set("ssl.ca.pem", stores.trusted);
        set("ssl.certificate.pem", chain);
        set("ssl.key.pem", key);
        let unchecked = (!tls::verifies_hostname(&lookup)).then(|| "none".to_owned());
        set("ssl.endpoint.identification.algorithm", unchecked);
    }
    set("security.protocol", Some(protocol));
    Ok(settings)
}

/// The start of a value, for an error message. If lines were joined by mistake, the rest may be a password.
fn first_word(value: &str) -> String {
    match value.split_once([' ', '\t', '=', ';', ',']) {
        Some((word, _)) => format!("{word}..."),
        None => value.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::lookup;

    fn translated(text: &str) -> String {
        let settings = librdkafka_settings(lookup(text)).unwrap();
        settings
            .iter()
            .map(|(key, value)| format!("{key}={value}\n"))
            .collect()
    }

    #[test]
    fn java_names_become_librdkafka_names() {
        let java = "security.protocol=sasl_ssl \nsasl.mechanism=SCRAM-SHA-512\nlinger.ms=5\n\
                    sasl.jaas.config=ScramLoginModule required username=\"ann\" password=\"a=b c\";\n\
                    ssl.endpoint.identification.algorithm=";
        let librdkafka = "sasl.mechanism=SCRAM-SHA-512\nsasl.password=a=b c\nsasl.username=ann\n\
                          security.protocol=SASL_SSL\nssl.endpoint.identification.algorithm=none\n";
        assert_eq!(translated(java), librdkafka);
        assert_eq!(translated(librdkafka), librdkafka);
        let unused = "ssl.ca.location=ca.pem\nsasl.username=ann";
        assert_eq!(translated(unused), "security.protocol=PLAINTEXT\n");
    }

    #[test]
    fn librdkafka_names_become_java_names() {
        let get = lookup(
            "ssl.ca.location=ca.pem\nssl.ca.pem=CA\nssl.certificate.location=own.pem\nssl.key.location=key.pem",
        );
        let value = |key| tls_value(&|key| get(key).map(str::to_owned), key);
        assert_eq!(value("ssl.truststore.certificates").unwrap(), "CA");
        assert_eq!(value("ssl.truststore.location"), None);
        assert_eq!(value("ssl.keystore.location").unwrap(), "own.pem");
        assert_eq!(value(KEY_LOCATION).unwrap(), "key.pem");
    }
}
