//! Which hosts a connector may talk to.
//!
//! A connector's file names endpoints, and whoever may write such a file must not reach cloud metadata
//! through the worker. Names are checked when they are resolved, at every connection, so that neither a
//! redirect nor a name that changes its address gets around it. Redirects are not followed at all.
//! With a proxy, both it and the target are checked.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
pub use ottla_client::http::{Refused, is_refused, path_part, trace};
use ottla_connect::error::ConnectError;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, ClientBuilder, Url};
use tokio::sync::OnceCell;

use super::proxy::Proxy;

/// The HTTP library resolves only the proxy's name. So it is told that the proxy is at `TARGET` with this suffix, and
/// the resolver checks the target before it answers with the proxy's addresses.
const VIA_PROXY: &str = ".via-proxy.invalid";
/// Stands for a target that is an IP address, which [`Guard::check`] has seen.
const ADDRESS_VIA_PROXY: &str = "via-proxy.invalid";
/// A network with a proxy may have no DNS for outside names.
const TARGET_LOOKUP_WAIT: Duration = Duration::from_millis(500);

/// `ottla.connect.allow.link.local`, `ottla.connect.allowed.hosts` and `ottla.connect.archive.dirs`.
#[derive(Clone, Debug, Default)]
pub struct Guard {
    pub allow_link_local: bool,
    /// Any if empty.
    pub allowed_hosts: Vec<String>,
    /// The local directories that can hold buckets. None if empty.
    pub archive_directories: Vec<String>,
    /// Set by [`Guard::through`].
    pub proxy: Option<Proxy>,
}

impl Guard {
    /// Checks an endpoint as it is written.
    pub fn check(&self, address: &str) -> Result<Url, Refused> {
        let bad = || Refused::Address(address.to_owned());
        let url = Url::parse(address).map_err(|_| bad())?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(bad());
        }
        let host = url.host_str().ok_or_else(bad)?;
        self.check_host(host)?;
        let literal = host
            .trim_matches(|c| c == '[' || c == ']')
            .parse::<IpAddr>();
        if let Ok(ip) = literal {
            self.check_address(host, ip)?;
        }
        Ok(url)
    }

    fn check_host(&self, host: &str) -> Result<(), Refused> {
        let allowed = |name: &String| name.eq_ignore_ascii_case(host);
        if self.allowed_hosts.is_empty() || self.allowed_hosts.iter().any(allowed) {
            return Ok(());
        }
        Err(Refused::Host(host.to_owned()))
    }

    fn check_address(&self, host: &str, ip: IpAddr) -> Result<(), Refused> {
        if self.allow_link_local || !is_link_local(ip) {
            return Ok(());
        }
        Err(Refused::LinkLocal(host.to_owned()))
    }

    /// The same policy with this proxy, if there is one, in place of its own.
    pub fn through(&self, proxy: Option<Proxy>) -> Result<Guard, ConnectError> {
        let Some(Proxy {
            key, host, port, ..
        }) = &proxy
        else {
            return Ok(self.clone());
        };
        let checked = self.check(&format!("http://{host}"));
        checked.map_err(|refused| ConnectError::config(format!("{key}: {refused}")))?;
        tracing::info!("{key}: requests go through the proxy {host}:{port}");
        Ok(Guard {
            proxy,
            ..self.clone()
        })
    }

    /// Makes clients whose every connection is checked. They ignore `HTTPS_PROXY` and similar variables.
    pub fn builder(&self) -> ClientBuilder {
        let builder = Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .dns_resolver(Arc::new(GuardedResolver(self.clone())));
        let Some(proxy) = self.proxy.clone() else {
            return builder;
        };
        let login = proxy.login.clone();
        let route = reqwest::Proxy::custom(move |target| {
            proxy.applies_to(target).then(|| match target.domain() {
                Some(name) => format!("http://{name}{VIA_PROXY}:{}", proxy.port),
                None => format!("http://{ADDRESS_VIA_PROXY}:{}", proxy.port),
            })
        });
        builder.proxy(match login {
            Some(login) => route.custom_http_auth(login),
            None => route,
        })
    }

    async fn addresses(&self, host: &str) -> Result<Vec<SocketAddr>, LookupError> {
        self.check_host(host)?;
        let found = tokio::net::lookup_host((host.trim_matches(['[', ']']), 0)).await?;
        let found: Vec<SocketAddr> = found.collect();
        for address in &found {
            self.check_address(host, address.ip())?;
        }
        Ok(found)
    }

    /// Where the connection for a name goes: to its host, or to the proxy.
    async fn next_hop(&self, name: &str) -> Result<Vec<SocketAddr>, LookupError> {
        let target = name.strip_suffix(VIA_PROXY);
        let is_proxied = target.is_some() || name == ADDRESS_VIA_PROXY;
        let Some(proxy) = self.proxy.as_ref().filter(|_| is_proxied) else {
            return self.addresses(name).await;
        };
        if let Some(target) = target {
            match tokio::time::timeout(TARGET_LOOKUP_WAIT, self.addresses(target)).await {
                Ok(Err(error)) if error.is::<Refused>() => return Err(error),
                _ => {}
            }
        }
        match self.addresses(&proxy.host).await {
            Err(error) if !error.is::<Refused>() => {
                Err(format!("the proxy {}: {error}", proxy.host).into())
            }
            found => found,
        }
    }
}

type LookupError = Box<dyn std::error::Error + Send + Sync>;

/// 169.254.0.0/16, fe80::/10, and the address of AWS's metadata service over IPv6; also where they are
/// written as IPv4 in IPv6.
fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => {
            let mapped = v6.to_ipv4_mapped().or_else(|| v6.to_ipv4());
            v6.is_unicast_link_local()
                || v6.segments()[..3] == [0xfd00, 0x0ec2, 0]
                || mapped.is_some_and(|v4| v4.is_link_local())
        }
    }
}

struct GuardedResolver(Guard);

impl Resolve for GuardedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let guard = self.0.clone();
        Box::pin(async move {
            let found = guard.next_hop(name.as_str()).await?;
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}

const CONNECT_WAIT: Duration = Duration::from_secs(5);
/// While an answer does not come, or does not go on.
const SILENCE: Duration = Duration::from_secs(60);
/// A large request may take longer, by the time that a slow link needs for it.
const LARGE_BYTES: usize = 256 << 10;
const SLOW_BYTES_PER_SECOND: usize = 32 << 10;

/// Checks every request of object_store: the resolver is not asked for hosts that are addresses, and object_store makes
/// hosts of the names of buckets. Its clients are made when they are needed: each reads all certificates of the
/// machine.
#[derive(Debug)]
pub struct GuardedClient {
    guard: Guard,
    /// For small requests.
    quick: OnceCell<Client>,
    /// For large ones. Whoever takes nothing of them any more is given up after [`SILENCE`].
    patient: OnceCell<Client>,
}

impl GuardedClient {
    pub fn new(guard: Guard) -> GuardedClient {
        GuardedClient {
            guard,
            quick: OnceCell::new(),
            patient: OnceCell::new(),
        }
    }

    async fn client<'a>(
        &self,
        made: &'a OnceCell<Client>,
        with: impl FnOnce(ClientBuilder) -> ClientBuilder,
    ) -> Result<&'a Client, HttpError> {
        let make = || async {
            let builder = with(self.guard.builder()).connect_timeout(CONNECT_WAIT);
            let wrong = |e| HttpError::new(HttpErrorKind::Unknown, e);
            builder.build().map_err(wrong)
        };
        made.get_or_try_init(make).await
    }
}

/// How long a request of so many bytes may be on its way before its answer begins.
fn patience(bytes: usize) -> Duration {
    SILENCE + Duration::from_secs((bytes / SLOW_BYTES_PER_SECOND) as u64)
}

#[async_trait]
impl HttpService for GuardedClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // It is not sent, and no repetition helps.
        let refused = |e: Refused| HttpError::new(HttpErrorKind::Unknown, e);
        let address = request.uri().to_string();
        self.guard.check(&address).map_err(refused)?;
        let bytes = request.body().content_length();
        if bytes < LARGE_BYTES {
            let client = self.client(&self.quick, |b| b.read_timeout(SILENCE));
            return client.await?.call(request).await;
        }
        let client = self.client(&self.patient, |b| b.tcp_user_timeout(SILENCE));
        let answer = client.await?.call(request);
        let answered = tokio::time::timeout(patience(bytes), answer).await;
        answered.unwrap_or_else(|late| Err(HttpError::new(HttpErrorKind::Timeout, late)))
    }
}

#[cfg(test)]
mod tests {
    use object_store::client::HttpClient;

    use super::*;

    #[test]
    fn link_local_is_refused_however_it_is_written() {
        let guard = Guard::default();
        for address in [
            "http://169.254.169.254/latest",
            "http://[fe80::1]:80/",
            "http://[::ffff:169.254.169.254]/",
            "http://0xa9fea9fe/",
            "http://2852039166/",
            "http://[fd00:ec2::254]/",
        ] {
            let refused = guard.check(address).unwrap_err();
            assert!(
                matches!(refused, Refused::LinkLocal(_)),
                "{address}: {refused}"
            );
        }
        assert!(guard.check("ftp://a/").is_err());
        assert!(guard.check("http://127.0.0.1:9200").is_ok());
        let open = Guard {
            allow_link_local: true,
            ..Guard::default()
        };
        assert!(open.check("http://169.254.169.254/").is_ok());
    }

    /// What takes no more than so many bytes at a time, and then answers.
    async fn slow_server(bytes: usize, pause: Duration) -> SocketAddr {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let (mut piece, mut read) = (vec![0; 64 << 10], 0);
            while read < bytes {
                read += stream.read(&mut piece).await.unwrap();
                tokio::time::sleep(pause).await;
            }
            let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
            stream.write_all(answer).await.unwrap();
        });
        address
    }

    fn request(address: &str, bytes: usize) -> HttpRequest {
        let mut request = HttpRequest::new(vec![0; bytes].into());
        *request.method_mut() = reqwest::Method::PUT;
        *request.uri_mut() = address.parse().unwrap();
        request
    }

    #[tokio::test]
    async fn each_request_is_checked_and_large_ones_may_take_long() {
        let bytes = 4 << 20;
        let address = slow_server(bytes, Duration::from_millis(5)).await;
        let restricted = HttpClient::new(GuardedClient::new(Guard {
            allowed_hosts: vec!["localhost".into()],
            ..Guard::default()
        }));
        let refused = restricted.execute(request(&format!("http://{address}/"), 0));
        let error = refused.await.unwrap_err();
        assert!(is_refused(&error), "{error}");
        let client = HttpClient::new(GuardedClient::new(Guard::default()));
        let sent = client.execute(request(&format!("http://{address}/"), bytes));
        assert_eq!(sent.await.unwrap().status(), 200);
        assert_eq!(patience(LARGE_BYTES), SILENCE + Duration::from_secs(8));
        assert!(patience(128 << 20) > Duration::from_secs(3600));
    }

    #[test]
    fn only_named_hosts_where_some_are_named() {
        let guard = Guard {
            allowed_hosts: vec!["s3.example.com".into()],
            ..Guard::default()
        };
        assert!(guard.check("https://S3.example.com/x").is_ok());
        let refused = guard.check("https://s3.example.com.evil.org").unwrap_err();
        assert!(matches!(refused, Refused::Host(_)));
    }
}
