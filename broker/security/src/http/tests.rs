use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{advance, sleep};

use super::common::rest_policy;
use super::policy::Credentials;
use super::scram::FRESH_FOR;
use super::{Bounds, Hooks, Listener, Pending, Permission, Policy, Routes, ScramUsers, Verdict};
use crate::{Principal, SettingsError};

const LONG: Duration = Duration::from_secs(3600);
const USER: [(&str, &str); 2] = [("username", "ann"), ("password", "pass:word")];

fn policy(settings: &[(&str, &str)]) -> Result<Policy, SettingsError> {
    let lookup = |key: &str| {
        let found = settings.iter().find(|(name, _)| key == format!("p.{name}"));
        found.map(|(_, value)| value.to_string())
    };
    let read = |_: &Path| Ok(vec![("bob".into(), "x ".into()), ("nil".into(), "".into())]);
    Policy::new("p.", &lookup, read)
}

fn basic(credentials: &str) -> String {
    format!("Basic {}", STANDARD.encode(credentials))
}

async fn serve(connections: usize, login_wait: Duration) -> SocketAddr {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let bounds = Bounds {
        connections,
        on_full: || {},
        login_wait,
        header_wait: LONG,
        header_bytes: 8192,
        lifetime: None,
    };
    let routes = Routes::default().get("/", Permission::Read, async || "hello");
    let service = routes.into_service(Arc::new(policy(&USER).unwrap()), (), async || "none");
    let tls = None;
    tokio::spawn(
        Listener {
            socket,
            tls,
            bounds,
        }
        .serve(service),
    );
    address
}

/// The status of a request with a valid login and these further headers.
async fn status(stream: &mut TcpStream, headers: &str) -> String {
    let login = basic("ann:pass:word");
    let request = format!("HEAD / HTTP/1.1\r\nauthorization: {login}\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8_lossy(&head[9..12]).into_owned()
}

async fn is_closed(stream: &mut TcpStream) -> bool {
    let read = tokio::time::timeout(Duration::from_secs(60), stream.read_u8()).await;
    matches!(read, Ok(Err(_)))
}

/// Sends `GET /` on this many HTTP/2 streams, each after the previous response, and never acknowledges GOAWAY. Returns
/// the types of the frames that arrive until the server closes the connection.
async fn http2_frames(is_admitted: bool, wait: Duration, requests: u32) -> Vec<u8> {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut stream = TcpStream::connect(socket.local_addr().unwrap())
        .await
        .unwrap();
    let handler = move |client: axum::Extension<super::Client>| async move {
        if is_admitted {
            client.admit();
        }
    };
    let router = axum::Router::new().fallback(handler);
    let service = super::Service::unguarded(router, Arc::new(policy(&USER).unwrap()));
    let bounds = Bounds {
        login_wait: wait,
        header_wait: wait,
        ..super::common::BOUNDS
    };
    let tls = None;
    tokio::spawn(
        Listener {
            socket,
            tls,
            bounds,
        }
        .serve(service.with_http2()),
    );
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    stream.write_all(preface).await.unwrap();
    let (mut kinds, mut ids) = (Vec::new(), (0..requests).map(|index| 2 * index + 1));
    loop {
        if kinds.last().is_none_or(|kind| *kind == HEADERS)
            && let Some(id) = ids.next()
        {
            let frame = [
                &[0, 0, 3, HEADERS, 5][..],
                &id.to_be_bytes(),
                b"\x82\x86\x84",
            ];
            let _ = stream.write_all(&frame.concat()).await;
        }
        let mut head = [0; 9];
        let read = tokio::time::timeout(Duration::from_secs(60), stream.read_exact(&mut head));
        if read.await.expect("the connection ends").is_err() {
            return kinds;
        }
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let _ = stream.read_exact(&mut vec![0; length as usize]).await;
        kinds.push(head[3]);
    }
}

const HEADERS: u8 = 1;
const GOAWAY: u8 = 7;

#[tokio::test]
async fn an_http2_connection_ends_when_it_idles_or_fails_to_log_in() {
    let responses = |kinds: &[u8]| kinds.iter().filter(|kind| **kind == HEADERS).count();
    let idle = http2_frames(true, Duration::from_secs(2), 100).await;
    assert!(
        responses(&idle) == 100 && idle.contains(&GOAWAY),
        "{idle:?}"
    );
    let refused = http2_frames(false, LONG, 100).await;
    assert!(
        responses(&refused) < 70 && refused.contains(&GOAWAY),
        "{refused:?}"
    );
}

#[tokio::test]
async fn only_a_connection_that_logs_in_outlives_the_login_wait() {
    let address = serve(10, Duration::from_secs(1)).await;
    let mut member = TcpStream::connect(address).await.unwrap();
    assert_eq!(status(&mut member, "").await, "200");
    let mut stalled = TcpStream::connect(address).await.unwrap();
    stalled.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
    assert!(is_closed(&mut stalled).await);
    assert_eq!(status(&mut member, "").await, "200");
    let large = format!("x: {}\r\n", "x".repeat(40_000));
    assert_eq!(status(&mut member, &large).await, "431");
}

#[tokio::test]
async fn silent_connections_make_room_for_one_that_logs_in() {
    let address = serve(3, LONG).await;
    let mut member = TcpStream::connect(address).await.unwrap();
    assert_eq!(status(&mut member, "").await, "200");
    let mut oldest = TcpStream::connect(address).await.unwrap();
    let _newer = TcpStream::connect(address).await.unwrap();
    let mut late = TcpStream::connect(address).await.unwrap();
    assert_eq!(status(&mut late, "").await, "200");
    assert!(is_closed(&mut oldest).await);
    assert_eq!(status(&mut member, "").await, "200");
}

#[tokio::test]
async fn passwords_and_certificates() {
    let (carol, dave) = (Principal::user("CN=carol,O=x"), Principal::user("CN=dave"));
    let lists = [
        ("password.file", "users"),
        ("admin.users", "User:ann; CN=carol,O=x"),
        ("read.users", "*"),
    ];
    let policy = policy(&[&USER[..], &lists].concat()).unwrap();
    for (credentials, is_valid) in [
        ("ann:pass:word", true),
        ("bob:x", true),
        ("bob:x ", true),
        ("bob:pass:word", false),
        ("nil:", false),
        ("eve:", false),
    ] {
        let header = basic(credentials);
        let login = policy.log_in(Some(header.as_bytes()), Some(&carol)).await;
        assert_eq!(login.is_ok(), is_valid, "{credentials}");
    }
    assert!(policy.log_in(None, Some(&carol)).await.is_ok());
    assert!(policy.log_in(None, Some(&dave)).await.is_err());
    assert!(policy.permits(&carol, Permission::Administer));
    assert!(policy.permits(&dave, Permission::Read));
    assert!(!policy.permits(&dave, Permission::Administer));
}

#[test]
fn incomplete_settings_fail_closed() {
    for (settings, named) in [
        (&[("username", "ann")][..], "p.password"),
        (&[("password", "")], "p.username"),
        (&[("password.file", " ")], "p.password.file"),
        (&[("scram.enable", "yes")], "p.scram.enable"),
        (&[("oauth.issuer", "idp")], "p.oauth.jwks.url"),
        (&[("oauth.jwks.url", "file:///keys")], "p.oauth.issuer"),
    ] {
        let error = policy(settings).err().unwrap();
        assert!(error.0.contains(named), "{error}");
    }
    assert!(!policy(&[]).unwrap().requires_login());
    let nobody = policy(&[("admin.users", "")]).unwrap();
    assert!(nobody.requires_login() && !nobody.permits(&Principal::user("a"), Permission::Read));
}

/// Every user has the same password, and a check takes 100 ms.
struct Cluster {
    /// `None` during an outage.
    password: Mutex<Option<&'static str>>,
    checked: Mutex<Vec<String>>,
}

impl ScramUsers for Cluster {
    fn check(self: Arc<Self>, user: String, password: String) -> Pending<Verdict> {
        Box::pin(async move {
            self.checked.lock().unwrap().push(user);
            sleep(Duration::from_millis(100)).await;
            match *self.password.lock().unwrap() {
                Some(right) if right == password => Verdict::Accepted,
                Some(_) => Verdict::Rejected("wrong".into()),
                None => Verdict::Unavailable("down".into()),
            }
        })
    }
}

fn scram_policy() -> (Arc<Policy>, Arc<Cluster>) {
    let cluster = Arc::new(Cluster {
        password: Mutex::new(Some("right")),
        checked: Mutex::default(),
    });
    let mut policy = policy(&[("scram.enable", " TRUE")]).unwrap();
    policy.attach(&Hooks {
        users: Some(cluster.clone()),
        ..Hooks::default()
    });
    (Arc::new(policy), cluster)
}

/// The status of a login from 10.0.0.`host`.
fn log_in(policy: &Arc<Policy>, host: u8, credentials: &str) -> Pending<u16> {
    let (policy, header) = (policy.clone(), basic(credentials));
    Box::pin(async move {
        let login = policy.log_in_from([10, 0, 0, host].into(), Some(header.as_bytes()), None);
        login
            .await
            .map_or_else(|refusal| refusal.status.as_u16(), |_| 200)
    })
}

#[tokio::test(start_paused = true)]
async fn parallel_guesses_stop_at_five_and_block_only_their_user_and_address() {
    let (policy, _) = scram_policy();
    let guesses = (0..50).map(|n| log_in(&policy, 1, &format!("ann:{n}")));
    let statuses = JoinSet::from_iter(guesses).join_all().await;
    assert_eq!(statuses.iter().filter(|status| **status == 401).count(), 5);
    assert_eq!(log_in(&policy, 2, "ann:right").await, 200);
    assert_eq!(log_in(&policy, 1, "bob:right").await, 200);
    assert_eq!(log_in(&policy, 1, "ann:right").await, 429);
    advance(Duration::from_secs(2)).await;
    assert_eq!(log_in(&policy, 1, "ann:right").await, 200);
}

#[tokio::test(start_paused = true)]
async fn abandoned_guesses_count() {
    let (policy, _) = scram_policy();
    for n in 0..5 {
        let guess = log_in(&policy, 1, &format!("ann:{n}"));
        assert!(
            tokio::time::timeout(Duration::from_millis(1), guess)
                .await
                .is_err()
        );
    }
    assert_eq!(log_in(&policy, 1, "ann:right").await, 429);
}

#[tokio::test(start_paused = true)]
async fn an_outdated_password_and_an_outage_lock_nobody_out() {
    let (policy, cluster) = scram_policy();
    for expected in [401, 401, 401, 401, 401, 429, 429] {
        assert_eq!(log_in(&policy, 1, "ann:old").await, expected);
    }
    *cluster.password.lock().unwrap() = None;
    for _ in 0..10 {
        assert_eq!(log_in(&policy, 1, "ann:right").await, 503);
    }
    *cluster.password.lock().unwrap() = Some("right");
    assert_eq!(log_in(&policy, 1, "ann:right").await, 200);
}

#[tokio::test(start_paused = true)]
async fn an_accepted_password_is_checked_once_until_it_expires() {
    let (policy, cluster) = scram_policy();
    let logins = (0..50).map(|_| log_in(&policy, 1, "ann:right"));
    assert_eq!(JoinSet::from_iter(logins).join_all().await, [200; 50]);
    assert_eq!(cluster.checked.lock().unwrap().len(), 1);
    *cluster.password.lock().unwrap() = Some("new");
    advance(FRESH_FOR).await;
    assert_eq!(log_in(&policy, 1, "ann:right").await, 401);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_names_delays_neither_other_addresses_nor_known_clients() {
    let (policy, cluster) = scram_policy();
    assert_eq!(log_in(&policy, 1, "known:right").await, 200);
    advance(FRESH_FOR).await;
    let _flood = JoinSet::from_iter((0..500).map(|n| log_in(&policy, 1, &format!("{n}:x"))));
    sleep(Duration::from_millis(1)).await;
    assert_eq!(log_in(&policy, 2, "other:right").await, 200);
    assert_eq!(log_in(&policy, 1, "known:right").await, 200);
    assert!(cluster.checked.lock().unwrap().len() < 10);
}

#[test]
fn scram_users_are_not_all_administrators_by_default() {
    let with = |other: &str| {
        rest_policy(&|key| {
            ["ottla.rest.scram.enable", other]
                .contains(&key)
                .then(|| "true".into())
        })
    };
    assert!(with("").err().unwrap().0.contains("ottla.rest.admin.users"));
    assert!(with("ottla.rest.admin.users").is_ok() && with("ottla.rest.acls.enable").is_ok());
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn the_header_parser_takes_any_bytes(
        user in "[^:]{0,20}",
        password in ".{0,20}",
        noise in prop::collection::vec(any::<u8>(), 0..40),
        at in any::<prop::sample::Index>(),
    ) {
        let mut header = basic(&format!("{user}:{password}")).into_bytes();
        prop_assert_eq!(Credentials::parse(&header), Some(Credentials::Basic { user, password }));
        let _ = Credentials::parse(&noise);
        let at = at.index(header.len());
        header.splice(at..at, noise);
        let _ = Credentials::parse(&header);
    }
}
