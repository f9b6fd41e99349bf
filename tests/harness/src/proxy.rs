//! HTTP between two processes under test, with trouble: answers that come late, or never although the request was
//! carried out, refusals, and connections that are cut in the middle of a request.
//!
//! Each request has a connection of its own to the server, which may be killed and started again behind it.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::random::Random;

/// Of so many requests, one has trouble.
const TROUBLE_ONE_IN: u64 = 4;
/// Neither heads nor bodies of tests are longer.
const HEAD_BYTES_MAX: usize = 64 << 10;
const BODY_BYTES_MAX: usize = 256 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trouble {
    /// It is carried out; the connection is closed without an answer.
    AnswerLost,
    /// It is carried out; nothing comes, for longer than the client waits or this test has time for.
    AnswerSilent,
    AnswerLate,
    /// The server gets a half of it.
    Cut,
    /// The server never hears of it.
    Refused(u16),
}

const TROUBLES: [Trouble; 8] = [
    Trouble::AnswerLost,
    Trouble::AnswerSilent,
    Trouble::AnswerLate,
    Trouble::Cut,
    Trouble::Refused(409),
    Trouble::Refused(429),
    Trouble::Refused(500),
    Trouble::Refused(503),
];

pub struct Proxy {
    pub address: SocketAddr,
    shared: Arc<Shared>,
    accepting: JoinHandle<()>,
}

struct Shared {
    server: SocketAddr,
    silence: Duration,
    rule: Mutex<Rule>,
    authorization: Mutex<Option<String>>,
    made: Mutex<BTreeMap<Trouble, u64>>,
    requests: AtomicU64,
    delay: watch::Sender<Duration>,
}

/// Chooses the trouble for a request by its first line, such as `PUT /bucket/key HTTP/1.1`.
type Rule = Box<dyn FnMut(&str) -> Option<Trouble> + Send>;

struct Request {
    head: String,
    body: Vec<u8>,
}

impl Proxy {
    /// In front of this server. An answer that does not come is waited for as long as `silence`.
    pub async fn start(server: SocketAddr, silence: Duration, random: Random) -> Proxy {
        let proxy = Proxy::start_at(Ipv4Addr::LOCALHOST, server, silence).await;
        proxy.set_random_troubles(random);
        proxy
    }

    /// A proxy that passes every request until it gets a rule or a delay.
    pub async fn start_calm(server: SocketAddr) -> Proxy {
        Proxy::start_at(Ipv4Addr::LOCALHOST, server, Duration::MAX).await
    }

    /// A calm proxy on this address of the test's host.
    pub async fn start_at(host: Ipv4Addr, server: SocketAddr, silence: Duration) -> Proxy {
        let listener = TcpListener::bind((host, 0)).await;
        let listener = listener.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let shared = Arc::new(Shared {
            server,
            silence,
            rule: Mutex::new(Box::new(|_| None)),
            authorization: Mutex::default(),
            made: Mutex::default(),
            requests: AtomicU64::new(0),
            delay: watch::Sender::new(Duration::ZERO),
        });
        let for_all = shared.clone();
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let shared = for_all.clone();
                // A connection that breaks is what this is for.
                tokio::spawn(async move { shared.serve(client).await.ok() });
            }
        });
        Proxy {
            address,
            shared,
            accepting,
        }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// From here on everything passes.
    pub fn calm(&self) {
        self.set_rule(|_| None);
    }

    /// From now on, some requests get a random trouble.
    pub fn set_random_troubles(&self, mut random: Random) {
        self.set_rule(move |_| {
            let is_due = random.one_in(TROUBLE_ONE_IN);
            is_due.then(|| TROUBLES[random.below(TROUBLES.len() as u64) as usize])
        });
    }

    /// From now on, `rule` chooses the trouble for each request by its first line.
    pub fn set_rule(&self, rule: impl FnMut(&str) -> Option<Trouble> + Send + 'static) {
        *self.shared.rule.lock().expect("no panic") = Box::new(rule);
    }

    /// From now on, a request gets 401 unless its `Authorization` header has this value.
    pub fn require_authorization(&self, value: &str) {
        *self.shared.authorization.lock().expect("no panic") = Some(value.to_owned());
    }

    /// Holds each request for this long. Those held so far go to the server now, even if their clients have left.
    pub fn set_delay(&self, delay: Duration) {
        self.shared.delay.send_replace(delay);
    }

    /// The number of requests so far.
    pub fn requests(&self) -> u64 {
        self.shared.requests.load(Ordering::Relaxed)
    }

    /// What was made so far, and how often.
    pub fn made(&self) -> BTreeMap<Trouble, u64> {
        self.shared.made.lock().expect("no panic").clone()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

impl Shared {
    fn trouble(&self, request: &Request) -> Option<Trouble> {
        let line = request.head.lines().next().unwrap_or_default();
        let has = |value: &str| {
            let mut headers = request
                .head
                .lines()
                .filter_map(|line| line.split_once(": "));
            headers
                .any(|(name, given)| name.eq_ignore_ascii_case("authorization") && given == value)
        };
        let trouble = match self.authorization.lock().expect("no panic").as_deref() {
            Some(required) if !has(required) => Trouble::Refused(401),
            _ => self.rule.lock().expect("no panic")(line)?,
        };
        *self
            .made
            .lock()
            .expect("no panic")
            .entry(trouble)
            .or_default() += 1;
        Some(trouble)
    }

    async fn serve(&self, mut client: TcpStream) -> io::Result<()> {
        let request = read(&mut client).await?;
        self.requests.fetch_add(1, Ordering::Relaxed);
        let mut delays = self.delay.subscribe();
        let delay = *delays.borrow_and_update();
        if !delay.is_zero() {
            let _ = tokio::time::timeout(delay, delays.changed()).await;
        }
        let trouble = self.trouble(&request);
        if let Some(Trouble::Refused(status)) = trouble {
            let answer = format!(
                "HTTP/1.1 {status} Trouble\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
            );
            return client.write_all(answer.as_bytes()).await;
        }
        let mut server = TcpStream::connect(self.server).await?;
        server.write_all(request.head.as_bytes()).await?;
        if trouble == Some(Trouble::Cut) {
            return server
                .write_all(&request.body[..request.body.len() / 2])
                .await;
        }
        // A server may respond without reading the body, and then resets the connection. Its response counts.
        let _ = server.write_all(&request.body).await;
        let mut answer = Vec::new();
        let has_body = !request.head.starts_with("HEAD ");
        while is_incomplete(&answer, has_body) && server.read_buf(&mut answer).await? > 0 {}
        let _ = server.shutdown().await;
        let _ = server.read_to_end(&mut answer).await;
        match trouble {
            Some(Trouble::AnswerLost) => return Ok(()),
            Some(Trouble::AnswerSilent) => {
                tokio::time::sleep(self.silence).await;
                return Ok(());
            }
            Some(Trouble::AnswerLate) => tokio::time::sleep(Duration::from_secs(1)).await,
            _ => {}
        }
        // A client must not send its next request on this connection, and not every server says so.
        if let Some(end) = answer.iter().position(|byte| *byte == b'\n') {
            answer.splice(end + 1..end + 1, *b"Connection: close\r\n");
        }
        client.write_all(&answer).await
    }
}

/// Whether a response lacks a part of its head, or of the body that its `Content-Length` announces.
///
/// A client that reads to the end of the connection should close its own side once this is false:
/// SeaweedFS 4.18 often delays closing until it has, or until an idle timeout.
pub fn is_incomplete(response: &[u8], has_body: bool) -> bool {
    let Some(end) = response.windows(4).position(|w| w == b"\r\n\r\n") else {
        return true;
    };
    let head = String::from_utf8_lossy(&response[..end]).to_lowercase();
    let length = |line: &str| line.strip_prefix("content-length:")?.trim().parse().ok();
    has_body && response.len() - (end + 4) < head.lines().find_map(length).unwrap_or(0)
}

/// One request, which asks for the end of the connection after its answer.
async fn read(client: &mut TcpStream) -> io::Result<Request> {
    let wrong = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
    let mut bytes = Vec::new();
    let end = loop {
        if let Some(at) = bytes.windows(4).position(|w| w == b"\r\n\r\n") {
            break at;
        }
        if bytes.len() > HEAD_BYTES_MAX || client.read_buf(&mut bytes).await? == 0 {
            return Err(wrong("no head"));
        }
    };
    let mut body = bytes.split_off(end + 4);
    let text = String::from_utf8(bytes).map_err(|_| wrong("a head that is no text"))?;
    let mut length = 0;
    let mut head = String::new();
    for line in text.trim_end().split("\r\n") {
        let name = line.split(':').next().unwrap_or_default();
        if name.eq_ignore_ascii_case("transfer-encoding") {
            return Err(wrong("a body of unknown length"));
        }
        if name.eq_ignore_ascii_case("content-length") {
            let given = line[name.len() + 1..].trim().parse();
            length = given.map_err(|_| wrong("no length"))?;
        }
        if !name.eq_ignore_ascii_case("connection") {
            head += line;
            head += "\r\n";
        }
    }
    if length > BODY_BYTES_MAX {
        return Err(wrong("a body that no test sends"));
    }
    head += "Connection: close\r\n\r\n";
    while body.len() < length {
        if client.read_buf(&mut body).await? == 0 {
            return Err(wrong("half a body"));
        }
    }
    Ok(Request { head, body })
}
