//! The worker's HTTP listeners, with their TLS and logins, as its configuration describes them.

use std::net::Ipv6Addr;
use std::path::Path;

use ottla_connect::config::tables::WORKER;
use ottla_connect::config::tables::rest::{ADMIN_HTTPS, HTTPS, INGEST_HTTPS, INGEST_LISTENERS};
use ottla_connect::config::{ConfigValue, Props, Settings};
use ottla_connect_sdk::base::error::WorkerError;
use ottla_security::http::Policy;
use ottla_security::http::common::{
    metrics_security, read_properties, requires_certificate, rest_policy,
};
use ottla_security::tls::Acceptor;
use ottla_security::{SettingsError, jaas};

const EXTENSIONS: &str = "rest.extension.classes";
const JAAS_SECTION: &str = "KafkaConnect";
const LOGIN_MODULE: &str =
    "org.apache.kafka.connect.rest.basic.auth.extension.PropertyFileLoginModule";

pub struct Endpoint {
    /// `host:port`
    pub address: String,
    pub tls: Option<Acceptor>,
    pub requires_certificate: bool,
}

pub struct HttpSettings {
    pub listeners: Vec<Endpoint>,
    /// `None`: `listeners` serve `/admin` too.
    pub admin: Option<Vec<Endpoint>>,
    pub policy: Policy,
    pub metrics: Option<(Endpoint, Policy)>,
    /// The listeners for HTTP sources, if there are any, and their users.
    pub ingest: Option<(Vec<Endpoint>, Policy)>,
    /// How other workers reach this one: `http` or `https`, and `host:port`.
    pub advertised: (&'static str, String),
}

/// Looks up `ssl.*` keys under each prefix in turn, and then without one. As in Kafka Connect, a prefix that has a
/// key store of its own does not fall back.
pub fn ssl_keys<'a>(props: &'a Props, prefixes: &'a [&str]) -> impl Fn(&str) -> Option<String> {
    move |key| {
        for prefix in prefixes {
            let get = |key: &str| props.get(&format!("{prefix}{key}")).cloned();
            let has_store = get("ssl.keystore.location").or(get("ssl.keystore.key"));
            if get(key).is_some() || has_store.is_some() {
                return get(key);
            }
        }
        props.get(key).cloned()
    }
}

impl HttpSettings {
    /// `props` are the worker's keys with their secrets resolved.
    pub fn read(props: &Props) -> Result<HttpSettings, WorkerError> {
        let settings = Settings::parse(WORKER, props).map_err(WorkerError::Config)?;
        let lookup = |key: &str| props.get(key).cloned();
        let mut urls = settings.list("listeners").to_vec();
        if !props.contains_key("listeners") {
            let given = |key| settings.text(key).filter(|text| !text.is_empty());
            let (host, port) = (given("rest.host.name"), given("rest.port"));
            let (host, port) = (host.unwrap_or(""), port.unwrap_or("8083"));
            urls = vec![format!("http://{host}:{port}")];
        }
        let listeners = endpoints("listeners", &urls, props, &[HTTPS])?;
        let admin = props.contains_key("admin.listeners").then(|| {
            let urls = settings.list("admin.listeners");
            endpoints("admin.listeners", urls, props, &[ADMIN_HTTPS, HTTPS])
        });
        let mut policy = rest_policy(&lookup)?;
        // The table accepts no other extension.
        if !settings.list(EXTENSIONS).is_empty() {
            add_jaas_users(&mut policy)?;
        }
        let metrics = match settings.text("ottla.metrics.listener") {
            None => None,
            Some(address) => {
                let (policy, tls) = metrics_security(&lookup, &ssl_keys(props, &[HTTPS]))?;
                let endpoint = Endpoint {
                    address: address.to_owned(),
                    tls,
                    requires_certificate: false,
                };
                Some((endpoint, policy))
            }
        };
        let ingest = match settings.list(INGEST_LISTENERS) {
            [] => None,
            urls => Some((
                endpoints(INGEST_LISTENERS, urls, props, &[INGEST_HTTPS, HTTPS])?,
                Policy::new("ottla.ingest.", &lookup, read_properties)?,
            )),
        };
        Ok(HttpSettings {
            ingest,
            advertised: advertised(&settings, &listeners)?,
            listeners,
            admin: admin.transpose()?,
            policy,
            metrics,
        })
    }

    fn rest_endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.listeners.iter().chain(self.admin.iter().flatten())
    }

    /// A REST listener that serves anybody.
    pub fn open_listener(&self) -> Option<&str> {
        let open = self.rest_endpoints().find(|e| !e.requires_certificate);
        let open = open.filter(|_| !self.policy.requires_login());
        open.map(|endpoint| endpoint.address.as_str())
    }

    /// A REST listener that receives credentials without TLS.
    pub fn cleartext_listener(&self) -> Option<&str> {
        let cleartext = self.rest_endpoints().find(|e| e.tls.is_none());
        let cleartext = cleartext.filter(|_| self.policy.takes_credentials());
        cleartext.map(|endpoint| endpoint.address.as_str())
    }

    /// Whether answers mask secrets.
    pub fn is_secured(&self) -> bool {
        self.policy.requires_login() || self.listeners.iter().any(|e| e.requires_certificate)
    }
}

/// `http://:8083` stands for all IPv4 addresses of this machine.
pub fn endpoints(
    key: &str,
    urls: &[String],
    props: &Props,
    prefixes: &[&str],
) -> Result<Vec<Endpoint>, SettingsError> {
    let ssl = ssl_keys(props, prefixes);
    let endpoint = |url: &String| {
        let url = url.to_ascii_lowercase();
        let (scheme, address) = url.split_once("://").expect("the table checks it");
        let address = match address.strip_prefix(':') {
            Some(port) => format!("0.0.0.0:{port}"),
            None => address.to_owned(),
        };
        let tls = (scheme == "https").then(|| Acceptor::new(&ssl)).transpose();
        let tls = tls.map_err(|error| {
            let prefix = prefixes[0];
            SettingsError(format!("{key}: {url} uses {prefix}ssl.* or ssl.*: {error}"))
        })?;
        Ok(Endpoint {
            requires_certificate: tls.is_some() && requires_certificate(&ssl),
            tls: tls.map(|tls| tls.named(&url)),
            address,
        })
    };
    urls.iter().map(endpoint).collect()
}

/// The users of Kafka's BasicAuthSecurityRestExtension.
fn add_jaas_users(policy: &mut Policy) -> Result<(), SettingsError> {
    let entries = jaas::section(JAAS_SECTION)?.unwrap_or_default();
    // With several modules, their flags would decide how many must accept a user.
    let file = match &entries[..] {
        [entry] if entry.module == LOGIN_MODULE => entry.option("file"),
        _ => None,
    };
    let file = file.ok_or_else(|| {
        SettingsError(format!(
            "{EXTENSIONS} requires a JAAS file (KAFKA_OPTS=-Djava.security.auth.login.config=FILE) whose section \
             {JAAS_SECTION} has exactly one entry: {LOGIN_MODULE} required file=\"PATH\"; other login modules are not \
             supported. Alternatively, set ottla.rest.password.file"
        ))
    })?;
    policy.add_password_file(&format!("JAAS section {JAAS_SECTION}"), Path::new(file))
}

fn advertised(
    settings: &Settings,
    listeners: &[Endpoint],
) -> Result<(&'static str, String), SettingsError> {
    let of = |is_tls: bool| listeners.iter().find(|e| e.tls.is_some() == is_tls);
    let wanted = settings.text("rest.advertised.listener");
    let is_tls = match wanted {
        // Without an HTTPS listener this key used to have no effect.
        Some(scheme) => scheme == "https" && of(true).is_some(),
        None => of(false).is_none() && of(true).is_some(),
    };
    if !is_tls && of(false).is_none() && of(true).is_some() {
        let message = "rest.advertised.listener is http, but all listeners use https";
        return Err(SettingsError(message.into()));
    }
    let address = of(is_tls).map_or("", |endpoint| &endpoint.address);
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "8083"));
    let host = match settings
        .text("rest.advertised.host.name")
        .filter(|host| !host.is_empty())
    {
        // Kubernetes gives a pod's IPv6 address without the brackets that a URL needs.
        Some(host) if host.parse::<Ipv6Addr>().is_ok() => format!("[{host}]"),
        Some(host) => host.to_owned(),
        // Nobody can connect to all addresses.
        None if ["0.0.0.0", "[::]"].contains(&host) => {
            let name = nix::unistd::gethostname().ok();
            let name = name.and_then(|n| n.into_string().ok());
            name.unwrap_or_else(|| "localhost".into())
        }
        None => host.to_owned(),
    };
    let id = match settings.get("rest.advertised.port") {
        ConfigValue::Long(port) => format!("{host}:{port}"),
        _ => format!("{host}:{port}"),
    };
    Ok((if is_tls { "https" } else { "http" }, id))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries are `key=value`, with spaces between them.
    fn props(text: &str) -> Props {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
    }

    fn read(keys: &str) -> HttpSettings {
        let converters = "key.converter=StringConverter value.converter=StringConverter";
        HttpSettings::read(&props(&format!("{converters} {keys}"))).unwrap()
    }

    #[test]
    fn a_prefix_with_its_own_key_store_inherits_no_tls_key() {
        for (keys, expected) in [
            ("", Some("plain")),
            ("rest.ssl.client.auth=required", Some("plain")),
            ("rest.ssl.key.password=rest", Some("rest")),
            (
                "rest.ssl.key.password=rest admin.ssl.key.password=admin",
                Some("admin"),
            ),
            ("rest.ssl.keystore.location=a", None),
            ("rest.ssl.key.password=rest admin.ssl.keystore.key=a", None),
        ] {
            let worker = props(&format!("ssl.key.password=plain {keys}"));
            let found = ssl_keys(&worker, &["admin.", "rest."])("ssl.key.password");
            assert_eq!(found.as_deref(), expected, "{keys}");
        }
    }

    #[test]
    fn a_listener_without_tls_is_open_or_takes_passwords_in_the_clear() {
        let address = Some("0.0.0.0:8083");
        for (keys, has_login) in [
            ("", false),
            ("ottla.rest.username=a ottla.rest.password=b", true),
            ("ottla.metrics.username=a ottla.metrics.password=b", false),
            // It protects only https:// listeners.
            ("listeners.https.ssl.client.auth=required", false),
        ] {
            let http = read(keys);
            assert_eq!(http.is_secured(), has_login, "{keys}");
            assert_eq!(http.open_listener(), address.filter(|_| !has_login));
            assert_eq!(http.cleartext_listener(), address.filter(|_| has_login));
        }
    }

    #[test]
    fn other_workers_get_the_listeners_address_unless_another_is_advertised() {
        for (keys, expected) in [
            ("listeners=HTTP://a:1,http://b:2", "a:1"),
            ("listeners=http://[::1]:1", "[::1]:1"),
            ("listeners=http://a:1 rest.advertised.port=2", "a:2"),
            ("listeners=http://a:1 rest.advertised.listener=https", "a:1"),
            ("rest.advertised.host.name=b", "b:8083"),
            ("rest.advertised.host.name=fd00::1", "[fd00::1]:8083"),
            ("rest.host.name=b rest.port=2", "b:2"),
            ("rest.host.name=b rest.port=2 listeners=http://a:1", "a:1"),
        ] {
            assert_eq!(
                read(keys).advertised,
                ("http", expected.to_owned()),
                "{keys}"
            );
        }
        assert_ne!(read("").advertised.1, "0.0.0.0:8083");
    }
}
