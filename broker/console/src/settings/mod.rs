//! The console's options, checked before it listens.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use ottla_client::rest_client::{Credentials, RestClient, RestError};
use ottla_connect::config::tables::rest::SSL_KEYS;
use ottla_security::sasl::Mechanism;
use ottla_security::tls::{Acceptor, CRL_LOCATION, KEY_LOCATION, Stores};
use reqwest::Url;

/// In `--metrics-url`: the advertised host of each broker.
pub const HOST_PLACEHOLDER: &str = "{host}";
const MECHANISMS: &str = "sign.in.mechanisms";
const IDLE_TIMEOUT: &str = "session.idle.timeout.ms";
const LIFETIME: &str = "session.lifetime.ms";
const CHECK_INTERVAL: &str = "session.check.interval.ms";
const CREDENTIAL_KEYS: [&str; 3] = ["username", "password", "token"];
/// The prefixes of the client keys that say how to reach and trust a server, and nothing about the client's identity.
const TRANSPORT_KEYS: [&str; 7] = [
    "security.protocol",
    "ssl.ca.",
    "ssl.cipher.suites",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.protocol",
    "ssl.truststore.",
];

pub type Properties = BTreeMap<String, String>;

/// The flags of `ottla console`, with their files read.
#[derive(Default)]
pub struct Options {
    pub listen: String,
    pub bootstrap_servers: Vec<String>,
    pub command_config: Properties,
    pub connect_url: Option<String>,
    pub registry_url: Option<String>,
    pub metrics_urls: Vec<String>,
    pub public_urls: Vec<String>,
    pub allow_unauthenticated: bool,
    pub config: Properties,
}

pub struct Settings {
    pub bootstrap_servers: Vec<String>,
    /// Kafka client properties. With sign-in, they contain no credentials.
    pub client: Properties,
    /// Empty if users do not sign in.
    pub mechanisms: Vec<Mechanism>,
    pub connect: Option<Service>,
    pub registry: Option<Service>,
    pub metrics_urls: Vec<String>,
    pub metrics: HttpSettings,
    pub public_urls: Vec<Url>,
    pub tls: Option<Acceptor>,
    pub idle_timeout: Duration,
    pub lifetime: Duration,
    pub check_interval: Duration,
}

impl Settings {
    pub fn new(options: &Options) -> Result<Settings, String> {
        let config = &options.config;
        if let Some(key) = config.keys().find(|key| !is_known(key)) {
            return Err(format!(
                "--config: {key:?} is not a console key; docs/use/console.md lists them"
            ));
        }
        for url in &options.metrics_urls {
            http_url("--metrics-url", &url.replace(HOST_PLACEHOLDER, "host"))?;
        }
        let servers = &options.bootstrap_servers;
        if servers.is_empty() || servers.iter().any(|server| port_of(server).is_none()) {
            return Err("--bootstrap-server must list HOST:PORT, separated by commas".into());
        }
        let mechanisms = mechanisms(options)?;
        let usable = |mut properties: Properties| {
            if !mechanisms.is_empty() {
                properties.retain(|key, _| TRANSPORT_KEYS.iter().any(|p| key.starts_with(p)));
            }
            properties
        };
        let service = |name, url: &Option<String>| {
            let new = |url| Service::new(name, url, usable(section(config, name)));
            url.as_deref().map(new).transpose()
        };
        let has_tls = config.keys().any(|key| is_tls_key(key));
        let tls = has_tls.then(|| Acceptor::new(&|key| config.get(key).cloned()));
        let public_urls = options.public_urls.iter().map(|url| public_url(url));
        Ok(Settings {
            bootstrap_servers: options.bootstrap_servers.clone(),
            client: usable(options.command_config.clone()),
            connect: service("connect", &options.connect_url)?,
            registry: service("registry", &options.registry_url)?,
            metrics_urls: options.metrics_urls.clone(),
            metrics: HttpSettings::new("metrics", section(config, "metrics"))?,
            public_urls: public_urls.collect::<Result<_, _>>()?,
            tls: tls
                .transpose()
                .map_err(|error| format!("--config: {error}"))?,
            idle_timeout: duration(config, IDLE_TIMEOUT, Duration::from_hours(1))?,
            lifetime: duration(config, LIFETIME, Duration::from_hours(12))?,
            check_interval: duration(config, CHECK_INTERVAL, Duration::from_secs(10))?,
            mechanisms,
        })
    }

    pub fn requires_sign_in(&self) -> bool {
        !self.mechanisms.is_empty()
    }

    pub fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }
}

/// The keys of `--config` for one kind of HTTP server, without their prefix.
pub struct HttpSettings {
    pub properties: Properties,
    pub credentials: Option<Credentials>,
}

impl HttpSettings {
    fn new(name: &str, properties: Properties) -> Result<HttpSettings, String> {
        let lookup = |key: &str| properties.get(key).map(|value| value.trim().to_owned());
        Stores::load(&lookup).map_err(|error| format!("--config: {name}.*: {error}"))?;
        let credentials = match CREDENTIAL_KEYS.map(lookup) {
            [None, None, None] => None,
            [Some(username), Some(password), None] => {
                Some(Credentials::Basic { username, password })
            }
            [None, None, Some(token)] => Some(Credentials::Bearer(token)),
            _ => {
                return Err(format!(
                    "--config: set either {name}.token, or {name}.username and {name}.password"
                ));
            }
        };
        Ok(HttpSettings {
            properties,
            credentials,
        })
    }
}

/// Connect or the schema registry.
pub struct Service {
    pub url: String,
    pub http: HttpSettings,
    /// Built on first use, because loading the system's CAs takes megabytes.
    client: OnceLock<Result<RestClient, RestError>>,
}

impl Service {
    fn new(name: &str, url: &str, properties: Properties) -> Result<Service, String> {
        http_url(&format!("--{name}-url"), url)?;
        Ok(Service {
            url: url.to_owned(),
            http: HttpSettings::new(name, properties)?,
            client: OnceLock::new(),
        })
    }

    /// A client without credentials.
    pub fn client(&self) -> Result<RestClient, RestError> {
        let build = || RestClient::new(&self.url, &|key| self.http.properties.get(key).cloned());
        self.client.get_or_init(build).clone()
    }
}

pub fn port_of(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

fn is_tls_key(key: &str) -> bool {
    [KEY_LOCATION, CRL_LOCATION].contains(&key)
        || key
            .strip_prefix("ssl.")
            .is_some_and(|key| SSL_KEYS.contains(&key))
}

fn is_known(key: &str) -> bool {
    match key.split_once('.') {
        Some(("connect" | "registry" | "metrics", key)) => {
            CREDENTIAL_KEYS.contains(&key) || is_tls_key(key)
        }
        Some(("config", key)) => key.starts_with("providers"),
        _ => [MECHANISMS, IDLE_TIMEOUT, LIFETIME, CHECK_INTERVAL].contains(&key) || is_tls_key(key),
    }
}

fn section(config: &Properties, name: &str) -> Properties {
    let prefix = format!("{name}.");
    let entries = config.iter();
    entries
        .filter_map(|(key, value)| Some((key.strip_prefix(&prefix)?.to_owned(), value.clone())))
        .collect()
}

fn mechanisms(options: &Options) -> Result<Vec<Mechanism>, String> {
    let (client, listed) = (&options.command_config, options.config.get(MECHANISMS));
    let protocol = client.get("security.protocol");
    if !protocol.is_some_and(|name| name.trim().to_ascii_uppercase().starts_with("SASL")) {
        return match listed {
            None => Ok(Vec::new()),
            Some(_) => Err(format!(
                "{MECHANISMS} needs security.protocol=SASL_SSL or SASL_PLAINTEXT in --command-config"
            )),
        };
    }
    let names = listed
        .or(client.get("sasl.mechanism"))
        .or(client.get("sasl.mechanisms"));
    let names = names.map_or("SCRAM-SHA-512,SCRAM-SHA-256", String::as_str);
    let parse = |name: &str| {
        Mechanism::from_name(&name.trim().to_ascii_uppercase()).ok_or_else(|| {
            format!("sasl.mechanism and {MECHANISMS} take SCRAM-SHA-512, SCRAM-SHA-256, PLAIN or OAUTHBEARER")
        })
    };
    names.split(',').map(parse).collect()
}

fn duration(config: &Properties, key: &str, default: Duration) -> Result<Duration, String> {
    match config.get(key).map(|value| value.trim().parse::<u32>()) {
        None => Ok(default),
        Some(Ok(ms @ 100..)) => Ok(Duration::from_millis(ms.into())),
        Some(_) => Err(format!(
            "--config: {key} must be a number from 100 to {}",
            u32::MAX
        )),
    }
}

/// The error does not quote the URL, which may contain a password.
fn http_url(flag: &str, text: &str) -> Result<Url, String> {
    let url = Url::parse(text).ok().filter(|url| {
        matches!(url.scheme(), "http" | "https")
            && !url.authority().contains(['@', '*'])
            && url.query().or(url.fragment()).is_none()
    });
    url.ok_or_else(|| {
        format!(
            "{flag} must be an http:// or https:// URL without credentials, wildcards or a query"
        )
    })
}

fn public_url(text: &str) -> Result<Url, String> {
    let url = http_url("--public-url", text)?;
    match url.path() {
        "/" => Ok(url),
        _ => Err(format!(
            "--public-url {url} has a path: give the console a host name of its own"
        )),
    }
}

#[cfg(test)]
pub mod tests;
