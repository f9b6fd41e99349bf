//! The settings with which brokers reach another cluster.

use std::collections::BTreeMap;
use std::path::Path;

use ottla_admin::{Error, Result};
use ottla_connect_worker::client_endpoints::Endpoints;
use ottla_proto::links::Settings;
use ottla_security::tls::Stores;
use ottla_security::{SettingsError, jaas};

/// The keys of stores, whose contents are sent in their place.
const INLINED: [&str; 5] = [
    "ssl.truststore.",
    "ssl.keystore.",
    "ssl.key.",
    "ssl.ca.",
    "ssl.certificate.",
];

/// From the options `--SIDE` and `--SIDE-config`.
pub fn endpoints(side: &str, servers: Option<&str>, file: Option<&Path>) -> Result<Endpoints> {
    let (option, file_option) = (format!("--{side}"), format!("--{side}-config"));
    let endpoints =
        Endpoints::with_names((&option, servers), (&file_option, file)).map_err(Error::invalid)?;
    match endpoints.names_brokers() {
        true => Ok(endpoints),
        false => Err(Error::invalid(format!(
            "{file_option} has no bootstrap.servers. Add it, or pass {option} HOST:PORT"
        ))),
    }
}

/// The brokers do not have the files that the settings name, so stores become inline PEM.
pub fn settings(endpoints: &Endpoints) -> Result<Settings> {
    let keys = endpoints.kafka_keys().map_err(Error::invalid)?;
    let read = ottla_client::librdkafka_settings(|key| keys.get(key).map(String::as_str))
        .map_err(|error| Error::invalid(error.to_string()))?;
    if keys.contains_key("ssl.crl.location") {
        return Err(Error::invalid(
            "ssl.crl.location: a link cannot check the source's certificate against a CRL",
        ));
    }
    let is_kept = |key: &str| {
        (key.starts_with("ssl.") || key.starts_with("sasl."))
            && !INLINED.iter().any(|p| key.starts_with(p))
    };
    let kept = keys.iter().filter(|(key, _)| is_kept(key));
    let mut settings = BTreeMap::from_iter(kept.map(|(key, value)| (key.clone(), value.clone())));
    for (key, value) in read {
        let is_in_jaas = key.starts_with("sasl.") && settings.contains_key("sasl.jaas.config");
        if !is_in_jaas {
            settings.entry(key.to_owned()).or_insert(value);
        }
    }
    if let Some(text) = settings.get_mut(jaas::CONFIG_KEY) {
        *text = inline_stores(text)?;
    }
    Ok(Settings(settings))
}

/// The `ssl.*` options of a JAAS entry configure HTTPS to the identity provider.
fn inline_stores(text: &str) -> Result<String> {
    let invalid = |error: SettingsError| Error::invalid(format!("{}: {error}", jaas::CONFIG_KEY));
    let is_store = |name: &str| INLINED.iter().any(|prefix| name.starts_with(prefix));
    let entries = jaas::parse(text).map_err(invalid)?;
    let entry = match &entries[..] {
        [entry] if entry.options().any(|(name, _)| is_store(name)) => entry,
        _ => return Ok(text.to_owned()),
    };
    let stores = Stores::load(&|name| entry.option(name).map(str::to_owned)).map_err(invalid)?;
    let mut options = Vec::from_iter(entry.options().filter(|(name, _)| !is_store(name)));
    if let Some(trusted) = &stores.trusted {
        options.extend([
            ("ssl.truststore.type", "PEM"),
            ("ssl.truststore.certificates", trusted),
        ]);
    }
    if let Some(own) = &stores.identity {
        options.extend([
            ("ssl.keystore.type", "PEM"),
            ("ssl.keystore.certificate.chain", &own.chain),
            ("ssl.keystore.key", &own.key),
        ]);
    }
    let quoted = |text: &str| {
        let text = text.replace('\\', r"\\").replace('"', r#"\""#);
        format!("\"{}\"", text.replace('\n', r"\n").replace('\r', r"\r"))
    };
    let options = options.iter();
    let options = options.map(|(name, value)| format!(" {}={}", quoted(name), quoted(value)));
    Ok(format!(
        "{} required{};",
        entry.module,
        String::from_iter(options)
    ))
}
