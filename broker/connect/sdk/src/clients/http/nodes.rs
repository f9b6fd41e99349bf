//! Requests to the nodes of a service: the next node takes over for one that does not answer.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ottla_client::Backoff;
use ottla_client::http::{Answer, Failed};
use reqwest::header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Method, Url};
use tokio::time::Instant;

use super::sigv4::Signer;
use crate::clients::aws::AwsError;
use crate::clients::proxy::{LOGIN_REQUIRED, explain};

/// A node that did not answer is left out this long, doubled each time.
const AWAY_FIRST: Duration = Duration::from_millis(500);
const AWAY_LAST: Duration = Duration::from_secs(30);
/// It is also left out for this many requests. A retry then reaches another node, however long its backoff is and
/// whatever it reads before it writes.
const AWAY_REQUESTS: usize = 16;
/// Answers above this are not read: a bulk answer is some hundred bytes an item.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Time-outs double up to this, so that a slow server is not asked for ever in vain.
const READ_LAST: Duration = Duration::from_secs(60);

/// No answer came from this node. It may be that the request was carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{node}: {reason}")]
pub struct Unanswered {
    node: String,
    reason: String,
    /// The request was not sent, and a retry does not help.
    pub permanent: bool,
    pub timed_out: bool,
    /// The source of the AWS credentials has denied them, or the proxy its login.
    pub is_denial: bool,
}

/// As [`Unanswered`], for any node.
struct NoAnswer {
    error: Failed,
    is_denial: bool,
}

impl From<Failed> for NoAnswer {
    fn from(mut error: Failed) -> NoAnswer {
        let is_denial = error.reason.ends_with(LOGIN_REQUIRED);
        error.permanent |= is_denial;
        NoAnswer { error, is_denial }
    }
}

impl From<AwsError> for NoAnswer {
    fn from(error: AwsError) -> NoAnswer {
        NoAnswer {
            is_denial: error.is_denial,
            error: error.into(),
        }
    }
}

struct Health {
    backoff: Backoff,
    /// The time and the request number from which the node is used again.
    away_until: Option<(Instant, usize)>,
}

struct Node {
    url: Url,
    /// For messages: without user, password and path, which may be a secret too.
    name: String,
    authorization: Option<HeaderValue>,
    health: Mutex<Health>,
}

/// How requests are made.
pub struct Connection {
    pub client: reqwest::Client,
    pub urls: Vec<Url>,
    pub authorization: Option<HeaderValue>,
    pub signer: Option<Signer>,
    pub gzip: bool,
    pub read_timeout: Duration,
}

pub struct Cluster {
    client: reqwest::Client,
    nodes: Vec<Node>,
    next: AtomicUsize,
    signer: Option<Signer>,
    gzip: bool,
    read_first: Duration,
    read_ms: AtomicU64,
}

impl Cluster {
    pub fn new(connection: Connection) -> Cluster {
        assert!(
            !connection.urls.is_empty(),
            "the configuration asks for one"
        );
        let nodes = connection.urls.into_iter().map(|mut url| {
            let given = user_of(&url);
            // Neither can fail on a URL with a host.
            let _ = url.set_username("");
            let _ = url.set_password(None);
            Node {
                name: url.origin().ascii_serialization(),
                authorization: given.or_else(|| connection.authorization.clone()),
                url,
                health: Mutex::default(),
            }
        });
        Cluster {
            nodes: nodes.collect(),
            client: connection.client,
            // Tasks do not all begin with the same node.
            next: AtomicUsize::new(rand::random_range(0..1 << 16)),
            signer: connection.signer,
            gzip: connection.gzip,
            read_first: connection.read_timeout,
            read_ms: AtomicU64::new(connection.read_timeout.as_millis() as u64),
        }
    }

    /// The next node that is not away. If all are, the one whose last failure is the oldest.
    fn node(&self) -> &Node {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let now = Instant::now();
        let around = (0..self.nodes.len()).map(|i| &self.nodes[(number + i) % self.nodes.len()]);
        let returns_at = |node: &&Node| {
            let health = node.health.lock().expect("no panic while it is held");
            let (time, request) = health.away_until?;
            (time > now || request > number).then_some(request)
        };
        around.min_by_key(returns_at).expect("there is a node")
    }

    fn leave_out(&self, health: &mut Health) {
        let request = self.next.load(Ordering::Relaxed) + AWAY_REQUESTS;
        health.away_until = Some((Instant::now() + health.backoff.next_delay(), request));
    }

    /// Asks a node. The path goes behind the node's URL; without one, that URL is asked as it is.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Answer, Unanswered> {
        let node = self.node();
        let asked = self.ask(node, method, path, headers, body).await;
        let mut health = node.health.lock().expect("no panic while it is held");
        match asked {
            Ok(answer) => {
                // One node may be overloaded, or down behind its gateway.
                if matches!(answer.status, 408 | 429 | 500..) {
                    self.leave_out(&mut health);
                } else {
                    // This request may be older than a failure, so the count of requests stays.
                    health.backoff.reset();
                    if let Some((time, _)) = &mut health.away_until {
                        *time = Instant::now();
                    }
                }
                Ok(answer)
            }
            Err(NoAnswer { error, is_denial }) => {
                self.leave_out(&mut health);
                if error.timed_out {
                    let longest = READ_LAST.max(self.read_first).as_millis() as u64;
                    let doubled = |ms: u64| Some((ms * 2).min(longest));
                    let order = Ordering::Relaxed;
                    let _ = self.read_ms.try_update(order, order, doubled);
                }
                Err(Unanswered {
                    node: node.name.clone(),
                    reason: explain(&error.reason),
                    permanent: error.permanent,
                    timed_out: error.timed_out,
                    is_denial,
                })
            }
        }
    }

    async fn ask(
        &self,
        node: &Node,
        method: Method,
        path: &str,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Answer, NoAnswer> {
        let url = match path {
            "" => node.url.clone(),
            path => {
                let base = node.url.as_str().trim_end_matches('/');
                Url::parse(&format!("{base}{path}")).map_err(|e| Failed::new(e.to_string()))?
            }
        };
        let timeout = Duration::from_millis(self.read_ms.load(Ordering::Relaxed));
        let body = match body.is_empty() {
            true => {
                headers.remove(CONTENT_TYPE);
                body
            }
            false if self.gzip => {
                headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
                gzip(&body)
            }
            false => body,
        };
        if let Some(authorization) = &node.authorization {
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        let request = self.client.request(method, url).timeout(timeout);
        let request = request.headers(headers).body(body.clone());
        let mut request = request.build().map_err(Failed::http)?;
        if let Some(signer) = &self.signer {
            signer.sign(&mut request, body).await?;
        }
        let response = self.client.execute(request).await.map_err(Failed::http)?;
        Ok(read(response).await?)
    }
}

async fn read(mut response: reqwest::Response) -> Result<Answer, Failed> {
    let status = response.status().as_u16();
    // The node has not seen the request, and the proxy may reset the connection before the body ends.
    if status == 407 {
        return Err(Failed::new(format!("status 407: {LOGIN_REQUIRED}")));
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(Failed::http)? {
        if body.len() + chunk.len() > ANSWER_BYTES_MAX {
            return Err(Failed::new(format!(
                "the response exceeds {ANSWER_BYTES_MAX} bytes"
            )));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Answer {
        status,
        headers: std::mem::take(response.headers_mut()),
        body: body.into(),
    })
}

impl Default for Health {
    fn default() -> Health {
        Health {
            backoff: Backoff::new(AWAY_FIRST, AWAY_LAST),
            away_until: None,
        }
    }
}

fn gzip(body: &[u8]) -> Bytes {
    use std::io::Write;
    let fast = flate2::Compression::fast();
    let mut encoder = flate2::write::GzEncoder::new(Vec::with_capacity(body.len() / 4), fast);
    encoder.write_all(body).expect("a Vec takes all");
    encoder.finish().expect("a Vec takes all").into()
}

/// `http://user:password@host`
fn user_of(url: &Url) -> Option<HeaderValue> {
    let password = url.password()?;
    basic(&decoded(url.username())?, &decoded(password)?)
}

/// Text without percent signs' codes.
pub fn decoded(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        if byte != b'%' {
            bytes.push(byte);
            continue;
        }
        let code = [rest.next()?, rest.next()?];
        let code = std::str::from_utf8(&code).ok()?;
        bytes.push(u8::from_str_radix(code, 16).ok()?);
    }
    String::from_utf8(bytes).ok()
}

pub fn basic(user: &str, password: &str) -> Option<HeaderValue> {
    use base64::Engine;
    let encoded = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
    let mut value = HeaderValue::from_str(&format!("Basic {encoded}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(urls: &[&str]) -> Cluster {
        Cluster::new(Connection {
            client: reqwest::Client::new(),
            urls: urls.iter().map(|u| Url::parse(u).unwrap()).collect(),
            authorization: None,
            signer: None,
            gzip: false,
            read_timeout: Duration::from_secs(1),
        })
    }

    fn fail(cluster: &Cluster, node: &Node) -> String {
        cluster.leave_out(&mut node.health.lock().unwrap());
        node.name.clone()
    }

    #[test]
    fn a_node_that_fails_is_left_out_until_all_do() {
        let cluster = cluster(&["http://a:1", "http://b:1", "http://c:1"]);
        fail(&cluster, &cluster.nodes[1]);
        let names: Vec<_> = (0..6).map(|_| cluster.node().name.clone()).collect();
        assert!(!names.contains(&"http://b:1".to_owned()), "{names:?}");
        assert!(
            names.contains(&"http://a:1".to_owned()) && names.contains(&"http://c:1".to_owned())
        );
        let failed = [(); 6].map(|()| fail(&cluster, cluster.node()));
        assert_eq!(failed[2], "http://b:1");
        assert_eq!(failed[..3], failed[3..]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_retry_reaches_another_node_after_any_backoff() {
        let cluster = cluster(&["http://a:1", "http://b:1"]);
        let failed = fail(&cluster, cluster.node());
        tokio::time::sleep(2 * AWAY_LAST).await;
        assert!((0..AWAY_REQUESTS).all(|_| cluster.node().name != failed));
        assert!((0..2).any(|_| cluster.node().name == failed));
    }

    #[test]
    fn a_users_name_in_a_url_is_sent_and_not_shown() {
        let cluster = cluster(&["http://u:p%40ss@a:1/token"]);
        assert_eq!(cluster.nodes[0].name, "http://a:1");
        let header = cluster.nodes[0].authorization.clone().unwrap();
        assert_eq!(header, "Basic dTpwQHNz");
        assert!(header.is_sensitive());
    }
}
