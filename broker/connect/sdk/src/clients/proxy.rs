//! An HTTP proxy for outgoing requests, and the hosts that are reached without it.

use std::net::IpAddr;

use ottla_connect::config::{ConfigValue, Settings};
use ottla_connect::error::ConnectError;
use reqwest::Url;
use reqwest::header::HeaderValue;

use super::http::{basic, decoded};

const EXCEPTIONS: &str = "ottla.connect.proxy.exceptions";
/// The HTTP library's error for status 407 to a CONNECT request. Its type is private.
pub(super) const LOGIN_REQUIRED: &str = "proxy authorization required";

/// The HTTP library's errors do not say that a tunnel is a proxy's.
pub(super) fn explain(reason: &str) -> String {
    reason.replace("tunnel error", "the proxy did not open a tunnel")
}

#[derive(Clone, Debug)]
pub struct Proxy {
    /// The key that names it, for messages.
    pub(super) key: &'static str,
    /// An IPv6 address is in brackets.
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) login: Option<HeaderValue>,
    exceptions: Vec<Exception>,
}

/// `None` if the keys name no proxy.
type Found = Result<Option<Proxy>, ConnectError>;

impl Proxy {
    pub fn of_worker(settings: &Settings) -> Found {
        let keys = [
            "ottla.connect.proxy.url",
            "ottla.connect.proxy.username",
            "ottla.connect.proxy.password",
        ];
        let Some(mut proxy) = Proxy::of_url(settings, keys)? else {
            return Ok(None);
        };
        // Java's http.nonProxyHosts is separated by bars.
        let entries = settings.list(EXCEPTIONS).iter().flat_map(|e| e.split('|'));
        for entry in entries.map(str::trim).filter(|entry| !entry.is_empty()) {
            proxy.exceptions.push(Exception::parse(entry).ok_or_else(|| {
                ConnectError::config(format!(
                    "{EXCEPTIONS}: {entry} is not a domain, an IP address or a network such as 10.0.0.0/8"
                ))
            })?);
        }
        Ok(Some(proxy))
    }

    /// From the keys of a URL, a user and a password. The last two are empty if there are no such keys.
    pub fn of_url(settings: &Settings, [url, user, password]: [&'static str; 3]) -> Found {
        let login = [user, password];
        let parse = |address| Proxy::parse(url, address)?.with_login(settings, login);
        given(settings, url).map(parse).transpose()
    }

    /// As [`Proxy::of_url`], with the keys of a host and a port.
    pub fn of_host(settings: &Settings, [host, port, user, password]: [&'static str; 4]) -> Found {
        let Some(name) = given(settings, host) else {
            return Ok(None);
        };
        let number @ 1..=65535 = settings.long(port) else {
            let message = format!("{host} needs {port}, from 1 to 65535");
            return Err(ConnectError::config(message));
        };
        let address = match name.parse() {
            Ok(IpAddr::V6(ip)) => format!("[{ip}]:{number}"),
            _ => format!("{name}:{number}"),
        };
        let proxy = Proxy::parse(host, &address)?;
        proxy.with_login(settings, [user, password]).map(Some)
    }

    /// An error does not quote the address, which may have a password.
    fn parse(key: &'static str, address: &str) -> Result<Proxy, ConnectError> {
        let invalid = |why: &str| ConnectError::config(format!("{key}: {why}"));
        let url = match address.contains("://") {
            true => Url::parse(address),
            // Responses mask a login only in a URL.
            false if address.contains('@') => return Err(invalid("put http:// before a login")),
            false => Url::parse(&format!("http://{address}")),
        };
        let url = url.map_err(|error| invalid(&format!("not a proxy's address: {error}")))?;
        if url.scheme() != "http" {
            return Err(invalid(
                "only http:// proxies are supported. Requests to https:// addresses stay encrypted in their tunnel",
            ));
        }
        if url.path() != "/" || url.query().is_some() || url.fragment().is_some() {
            return Err(invalid("a proxy's address ends with its port"));
        }
        let login = match (url.username(), url.password().unwrap_or_default()) {
            ("", "") => None,
            (user, password) => {
                let login = decoded(user).zip(decoded(password));
                let (user, password) =
                    login.ok_or_else(|| invalid("write a % in the login as %25"))?;
                basic(&user, &password)
            }
        };
        Ok(Proxy {
            key,
            host: url.host_str().unwrap_or_default().to_owned(),
            port: url.port().unwrap_or(80),
            login,
            exceptions: Vec::new(),
        })
    }

    fn with_login(mut self, settings: &Settings, keys: [&str; 2]) -> Result<Proxy, ConnectError> {
        match keys.map(|key| given(settings, key)) {
            [Some(user), Some(password)] => self.login = basic(user, password),
            [None, None] => {}
            _ => {
                let message = format!("set both {}, or neither", keys.join(" and "));
                return Err(ConnectError::config(message));
            }
        }
        Ok(self)
    }

    pub(super) fn applies_to(&self, target: &Url) -> bool {
        !self.exceptions.iter().any(|e| e.matches(target))
    }
}

fn given<'a>(settings: &'a Settings, key: &str) -> Option<&'a str> {
    let text = match (!key.is_empty()).then(|| settings.get(key))? {
        ConfigValue::Password(secret) => Some(secret.reveal()),
        _ => settings.text(key),
    };
    text.filter(|text| !text.is_empty())
}

/// An entry in the syntax of `NO_PROXY`.
#[derive(Clone, Debug)]
struct Exception {
    hosts: Hosts,
    port: Option<u16>,
}

#[derive(Clone, Debug)]
enum Hosts {
    All,
    /// With its subdomains.
    Domain(String),
    /// An address, and how many of its last bits can differ.
    Network(IpAddr, u32),
}

fn ip_address(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

impl Exception {
    fn parse(entry: &str) -> Option<Exception> {
        if let Some(hosts) = Hosts::parse(entry) {
            return Some(Exception { hosts, port: None });
        }
        let (hosts, port) = entry.rsplit_once(':')?;
        Some(Exception {
            hosts: Hosts::parse(hosts)?,
            port: Some(port.parse().ok()?),
        })
    }

    fn matches(&self, target: &Url) -> bool {
        (self.port.is_none() || self.port == target.port_or_known_default())
            && self.hosts.contain(target.host_str().unwrap_or_default())
    }
}

impl Hosts {
    fn parse(text: &str) -> Option<Hosts> {
        if text == "*" {
            return Some(Hosts::All);
        }
        if let Some((address, prefix)) = text.split_once('/') {
            let address = ip_address(address)?;
            let bits: u32 = if address.is_ipv4() { 32 } else { 128 };
            let free_bits = bits.checked_sub(prefix.parse().ok()?)?;
            return Some(Hosts::Network(address, free_bits));
        }
        if let Some(address) = ip_address(text) {
            return Some(Hosts::Network(address, 0));
        }
        let domain = text.trim_start_matches("*.").trim_matches('.');
        let is_part = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        (domain.contains(char::is_alphabetic) && domain.chars().all(is_part))
            .then(|| Hosts::Domain(domain.to_ascii_lowercase()))
    }

    fn contain(&self, host: &str) -> bool {
        match self {
            Hosts::All => true,
            Hosts::Domain(domain) => {
                let rest = host.trim_end_matches('.').strip_suffix(domain.as_str());
                rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
            }
            Hosts::Network(network, free_bits) => {
                let difference = match (network, ip_address(host)) {
                    (IpAddr::V4(a), Some(IpAddr::V4(b))) => u128::from(a.to_bits() ^ b.to_bits()),
                    (IpAddr::V6(a), Some(IpAddr::V6(b))) => a.to_bits() ^ b.to_bits(),
                    _ => return false,
                };
                u128::BITS - difference.leading_zeros() <= *free_bits
            }
        }
    }
}

/// None of these tests opens a socket.
#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn exceptions_match_domains_networks_and_ports() {
        for (entry, host, expected) in [
            ("*", "a.test", true),
            ("Corp.test", "corp.test.", true),
            (".corp.test", "a.b.CORP.test", true),
            ("*.corp.test", "a.corp.test", true),
            ("corp.test", "acorp.test", false),
            ("corp.test", "corp.test.other", false),
            ("corp.test:443", "corp.test", true),
            ("corp.test:9200", "corp.test", false),
            ("127.0.0.0/9", "127.127.0.1", true),
            ("127.0.0.0/9", "127.128.0.1", false),
            ("127.0.0.1", "127.0.0.11", false),
            ("::1", "[::1]:9200", true),
            ("[::1]:9200", "[::1]:9200", true),
            ("::/0", "[::1]", true),
            ("::/0", "127.0.0.1", false),
        ] {
            let target = Url::parse(&format!("https://{host}")).unwrap();
            let matches = Exception::parse(entry).unwrap().matches(&target);
            assert_eq!(matches, expected, "{entry} {host}");
        }
        for entry in ["127.*", "127.0.", "127.0.0.0/33", "http://a", "a b", "a;b"] {
            assert!(Exception::parse(entry).is_none(), "{entry}");
        }
    }

    #[test]
    fn a_login_in_the_address_is_sent_and_not_shown() {
        let proxy = Proxy::parse("key", "http://u:p%40ss@localhost:3128").unwrap();
        assert_eq!((proxy.host.as_str(), proxy.port), ("localhost", 3128));
        assert!(!format!("{proxy:?}").contains("dTpwQHNz"));
        assert_eq!(proxy.login.unwrap(), "Basic dTpwQHNz");
        for address in [
            "socks5://u:canary@a",
            "u:canary@a",
            "http://u:canary@a/b",
            "http://u:canary%@a",
            "u:canary",
        ] {
            let error = Proxy::parse("key", address).unwrap_err();
            assert!(!error.message.contains("canary"), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn accepted_text_names_a_host(text in "(http://|::1|127.0.0.1|a|8|[*.:/@%é\\[\\]]){0,5}") {
            if let Ok(proxy) = Proxy::parse("key", &text) {
                prop_assert!(!proxy.host.is_empty() && !proxy.host.contains(['@', '/']));
            }
            let other = Url::parse("http://other.test").unwrap();
            if Exception::parse(&text).is_some_and(|e| e.matches(&other)) {
                prop_assert_eq!(text, "*");
            }
        }
    }
}
