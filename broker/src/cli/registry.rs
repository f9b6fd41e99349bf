//! `process.roles=..,registry`: reads the file of `ottla.registry.config` and starts the schema registry.

use std::cell::RefCell;
use std::error::Error;

use ottla_client::Security;
use ottla_connect::config::Props;
use ottla_connect::config::providers::Providers;
use ottla_connect::config::tables::rest::{
    ALLOW_UNAUTHENTICATED, CRL_LOCATION, HTTPS, KEY_LOCATION, SSL_KEYS,
};
use ottla_connect_worker::role::{inherit_login, require_login};
use ottla_connect_worker::{Endpoint, System, endpoints, secrets};
use ottla_proto::config::ServerConfig;
use ottla_registry::{Registry, Settings};
use ottla_security::Lookup;
use ottla_security::http::common::{BOUNDS, CLIENT_AUTH, read_properties, rest_policy};
use ottla_security::http::{Hooks, Policy};

const STORE: &str = "kafkastore.";
const SERVERS: &str = "bootstrap.servers";
const PROTOCOL: &str = "security.protocol";
/// An unsupported key that contains one of these may restrict access, so it is an error.
const ACCESS_WORDS: [&str; 7] = [
    "auth",
    "extension.class",
    "initializor",
    "listener.name.",
    "confluent.metadata.",
    "ottla.",
    "acl",
];

/// A registry's checked configuration.
pub struct Role {
    settings: Settings,
    listeners: Vec<Endpoint>,
    policy: Policy,
    pub warnings: Vec<String>,
}

impl Role {
    /// `None` if the node lacks the role.
    pub fn of(broker: &ServerConfig) -> Result<Option<Role>, String> {
        let role = broker
            .roles
            .registry
            .then(|| Role::read(broker))
            .transpose();
        role.map_err(|error| secrets::hide(&format!("ottla.registry.config: {error}")).into_owned())
    }

    fn read(broker: &ServerConfig) -> Result<Role, Box<dyn Error>> {
        let props = read_file(broker)?;
        let unread = RefCell::new(props.clone());
        let lookup = |key: &str| {
            unread.borrow_mut().shift_remove(key);
            props.get(key).cloned()
        };
        let (servers, client) = kafka_client(&props, &lookup, broker)?;
        let security = Security::from_properties(|key| {
            lookup(&format!("{STORE}{key}"));
            client.get(key).map(String::as_str)
        });
        let settings = Settings::read(
            &lookup,
            servers,
            security.map_err(|e| format!("{STORE}*: {e}"))?,
        )?;
        let listeners = listeners(&lookup, &client, broker)?;
        let policy = rest_policy(&lookup)?;
        let may_be_open = lookup(ALLOW_UNAUTHENTICATED);
        let mut warnings = Vec::new();
        for listener in &listeners {
            let address = &listener.address;
            if broker.is_secured() && !policy.requires_login() && !listener.requires_certificate {
                require_login("registry", address, may_be_open.as_ref())?;
            }
            if policy.takes_credentials() && listener.tls.is_none() {
                warnings.push(format!(
                    "the schema registry at {address} receives credentials without TLS"
                ));
            }
        }
        for (key, value) in unread.into_inner() {
            let is_off = ["", "none", "false"].contains(&value.trim().to_lowercase().as_str());
            if key.starts_with("config.providers") {
                continue;
            }
            if !is_off
                && !key.starts_with(STORE)
                && ACCESS_WORDS.iter().any(|word| key.contains(word))
            {
                return Err(format!("{key} is not supported. docs/use/schemas.md lists the keys for logins, such as ottla.rest.password.file").into());
            }
            warnings.push(format!("ottla.registry.config: {key} has no effect"));
        }
        Ok(Role {
            settings,
            listeners,
            policy,
            warnings,
        })
    }

    pub fn topic(&self) -> &str {
        &self.settings.topic
    }

    pub fn urls(&self) -> String {
        let url = |listener: &Endpoint| {
            let scheme = if listener.tls.is_some() {
                "https"
            } else {
                "http"
            };
            format!("{scheme}://{}", listener.address)
        };
        self.listeners
            .iter()
            .map(url)
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// Starts the registry beside the broker at this address. If that fails, the broker runs without it.
    pub fn start(mut self, broker: String, hooks: &Hooks) -> Option<Registry> {
        for warning in &self.warnings {
            tracing::warn!("{warning}");
        }
        if self.settings.servers.is_empty() {
            self.settings.servers.push(broker);
        }
        self.policy.attach(hooks);
        let listeners = self
            .listeners
            .into_iter()
            .map(|listener| (listener.address, listener.tls));
        let started = Registry::start(self.settings, listeners.collect(), BOUNDS, self.policy);
        started
            .inspect_err(|error| tracing::error!("failed to start the schema registry: {error}"))
            .ok()
    }
}

/// The file's keys, with placeholders resolved.
fn read_file(broker: &ServerConfig) -> Result<Props, String> {
    let Some(file) = &broker.registry_config else {
        return Ok(Props::new());
    };
    let props =
        Props::from_iter(read_properties(file).map_err(|e| format!("{}: {e}", file.display()))?);
    let providers = Providers::of_worker(&props).map_err(|e| e.to_string())?;
    let resolved = providers.resolve(&props, &System);
    let resolved = resolved.map_err(|problems| {
        problems
            .into_iter()
            .map(|p| p.message + "\n")
            .collect::<String>()
    })?;
    secrets::remember(&resolved);
    Ok(resolved.reveal().clone())
}

fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

fn has_port(address: &str) -> bool {
    address
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// The bootstrap servers, if the file has any, and the client's keys without their prefix.
fn kafka_client(
    props: &Props,
    lookup: Lookup,
    broker: &ServerConfig,
) -> Result<(Vec<String>, Props), Box<dyn Error>> {
    let own = props
        .iter()
        .filter_map(|(key, value)| Some((key.strip_prefix(STORE)?.to_owned(), value.clone())));
    let mut client: Props = own.collect();
    let Some(given) = lookup(&format!("{STORE}{SERVERS}")) else {
        inherit_login(&mut client, broker, "registry", STORE)?;
        return Ok((Vec::new(), client));
    };
    // Confluent accepts `SSL://host:port`, and skips the servers of other protocols.
    let mut servers = Vec::new();
    for server in list(&given) {
        match server.split_once("://") {
            None => servers.push(server.to_owned()),
            Some((scheme, address)) => {
                let protocol = client
                    .entry(PROTOCOL.into())
                    .or_insert_with(|| scheme.into());
                servers.extend(
                    protocol
                        .trim()
                        .eq_ignore_ascii_case(scheme)
                        .then(|| address.to_owned()),
                );
            }
        }
    }
    if servers.is_empty() || !servers.iter().all(|server| has_port(server)) {
        return Err(format!(
            "{STORE}{SERVERS} must list HOST:PORT of brokers that use {STORE}{PROTOCOL}"
        )
        .into());
    }
    Ok((servers, client))
}

fn listeners(
    lookup: Lookup,
    client: &Props,
    broker: &ServerConfig,
) -> Result<Vec<Endpoint>, Box<dyn Error>> {
    let given = lookup("listeners").unwrap_or_default().to_lowercase();
    let mut urls: Vec<String> = list(&given)
        .map(|url| url.trim_end_matches('/').to_owned())
        .collect();
    if urls.is_empty() {
        let all = &broker.listeners;
        let clients = all
            .broker
            .iter()
            .find(|l| l.name != all.inter_broker_name)
            .or(all.broker.first());
        let port = lookup("port").unwrap_or_else(|| "8081".into());
        urls.push(match clients.map_or("", |listener| &listener.host) {
            host if host.contains(':') => format!("http://[{host}]:{}", port.trim()),
            host => format!("http://{host}:{}", port.trim()),
        });
    }
    let is_valid = |url: &str| matches!(url.split_once("://"), Some(("http" | "https", address)) if has_port(address));
    if let Some(url) = urls.iter().find(|url| !is_valid(url)) {
        return Err(
            format!("listeners: {url} is not http://HOST:PORT or https://HOST:PORT").into(),
        );
    }
    // Without an HTTPS listener, the ssl.* keys stay unread and are reported.
    let uses_tls = urls.iter().any(|url| url.starts_with("https"));
    let ssl = if uses_tls {
        ssl_keys(lookup, client)
    } else {
        Props::new()
    };
    Ok(endpoints("listeners", &urls, &ssl, &[HTTPS])?)
}

/// The keys of HTTPS listeners, with Kafka's names and values. Without a key store, they default to the client's.
fn ssl_keys(lookup: Lookup, client: &Props) -> Props {
    let get = |key: &str| lookup(&format!("{HTTPS}{key}")).or_else(|| lookup(key));
    let has_store = get("ssl.keystore.location")
        .or(get("ssl.keystore.key"))
        .is_some();
    let mut ssl = Props::new();
    for key in SSL_KEYS
        .iter()
        .map(|key| format!("ssl.{key}"))
        .chain([KEY_LOCATION.into(), CRL_LOCATION.into()])
    {
        let inherited = client.get(&key).filter(|_| !has_store).cloned();
        ssl.extend(get(&key).or(inherited).map(|value| (key, value)));
    }
    if let Some(mode) = get("ssl.client.authentication").or(get(CLIENT_AUTH)) {
        let mode = mode
            .to_lowercase()
            .replace("true", "required")
            .replace("false", "none");
        ssl.insert(CLIENT_AUTH.into(), mode);
    }
    ssl
}
