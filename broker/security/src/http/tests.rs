use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::policy::Credentials;
use super::{Bounds, Listener, Permission, Policy, Routes};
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
