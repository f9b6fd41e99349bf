//! What connections that do not log in can cost a broker and its other clients.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Instant;

use kafka_protocol::messages::ApiVersionsRequest;
use openssl::ssl::SslVersion;
use ottla_tests::batch::Batch;
use ottla_tests::broker::{Broker, raise_open_files};
use ottla_tests::client::{ClientError, Connection, frame};
use ottla_tests::cluster::wait_for;
use ottla_tests::security::{ADMIN, Authority, Login, Sasl, Scram, Security, SigningKey};
use ottla_tests::within;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::listeners::{connect_from, socket_metric, start_with_metrics};
use super::quotas::admin::set;
use super::records::create;

/// The point at which a connection stops, one byte before the end of the largest message that the broker accepts there.
#[derive(Clone, Copy, Debug)]
enum Stall {
    ClientHello,
    ClientCertificate,
    /// After a first SCRAM message of the largest size, which the broker keeps.
    ScramProof,
    Token,
}

/// TLS records with all but the last byte of a handshake message.
fn unfinished_message(kind: u8, length: usize) -> Vec<u8> {
    let message = [
        &[kind],
        &(length as u32).to_be_bytes()[1..],
        &vec![3; length - 1],
    ]
    .concat();
    let record = |part: &[u8]| [&[22, 3, 3], &(part.len() as u16).to_be_bytes()[..], part].concat();
    message.chunks(16 << 10).flat_map(record).collect()
}

/// A ClientHello for TLS 1.2, in which the client's certificate is not encrypted.
async fn client_hello(security: &Security) -> Vec<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, login) = (
        listener.local_addr().unwrap(),
        security.tls().with_version(SslVersion::TLS1_2),
    );
    let record = async {
        let (mut socket, mut record) = (listener.accept().await.unwrap().0, vec![0; 5]);
        socket.read_exact(&mut record).await.unwrap();
        record.resize(
            5 + usize::from(u16::from_be_bytes([record[3], record[4]])),
            0,
        );
        socket.read_exact(&mut record[5..]).await.unwrap();
        record
    };
    tokio::join!(record, Connection::open_as(address, &login)).0
}

/// Returns once the broker has closed the connection, at its login timeout.
async fn stall(at: Stall, address: SocketAddr, security: &Security) -> Result<(), ClientError> {
    let mut connection = match at {
        Stall::ClientHello | Stall::ClientCertificate => {
            Connection::open_as(address, &Login::default()).await?
        }
        Stall::ScramProof | Stall::Token => Connection::open_as(address, &security.tls()).await?,
    };
    let unfinished_frame =
        |length: usize| [&(length as u32).to_be_bytes()[..], &vec![1; length - 1]].concat();
    // The first two lengths are OpenSSL's limits.
    let bytes = match at {
        Stall::ClientHello => unfinished_message(1, 131_396),
        Stall::ClientCertificate => [
            client_hello(security).await,
            unfinished_message(11, 100 << 10),
        ]
        .concat(),
        Stall::ScramProof => {
            connection.sasl_handshake("SCRAM-SHA-512").await?;
            let nonce = "x".repeat((40 << 10) - 12);
            connection
                .sasl_authenticate(format!("n,,n=dave,r={nonce}"))
                .await?;
            unfinished_frame(64 << 10)
        }
        Stall::Token => {
            connection.sasl_handshake("OAUTHBEARER").await?;
            unfinished_frame(256 << 10)
        }
    };
    connection.write(&bytes).await?;
    connection.wait_until_closed().await
}

/// The peak of a new broker's memory for each stalled connection, in KiB.
async fn cost_of_stalling(at: Stall, connections: u64) -> u64 {
    let (broker, security) = Broker::start_secured(&[
        ("listener.name.sasl_ssl.ssl.client.auth", "requested"),
        ("socket.listen.backlog.size", "1024"),
        ("ottla.security.audit.enable", "false"),
    ])
    .await;
    broker.reset_peak();
    let before = broker.resident_bytes();
    let (address, mut stalled) = (broker.address, JoinSet::new());
    for _ in 0..connections {
        let security = security.clone();
        stalled.spawn(async move { stall(at, address, &security).await });
    }
    // On a busy machine, the login timeout closes some connections before they reach their point.
    for error in stalled.join_all().await.into_iter().filter_map(Result::err) {
        assert!(matches!(error, ClientError::Io(_)), "{at:?}: {error}");
    }
    (broker.peak_resident_bytes().saturating_sub(before) / connections) >> 10
}

/// Each case takes the 10 seconds of the login timeout.
#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_login_costs_at_most_512_kib_full_only() {
    assert!(raise_open_files() > 2000);
    let cases = [
        (Stall::ClientHello, 300),
        (Stall::ClientCertificate, 300),
        (Stall::ScramProof, 300),
        (Stall::Token, 300),
        // Few enough that each gets its frame from the 16 MiB that they share.
        (Stall::Token, 64),
    ];
    for (at, connections) in cases {
        // A lower cost means that a busy machine let the logins time out before they got there.
        let measure = async {
            loop {
                if let kib @ 64.. = cost_of_stalling(at, connections).await {
                    break kib;
                }
            }
        };
        let kib = within(180, "the broker holds the stalled messages", measure).await;
        println!("{at:?}, {connections} connections: {kib} KiB each");
        assert!(kib <= 512);
    }
}

/// The flood comes from the same address as the valid clients, which is the harder case.
#[tokio::test(flavor = "multi_thread")]
async fn failing_logins_starve_neither_a_session_nor_a_new_login_full_only() {
    let (broker, security, metrics) =
        start_with_metrics(&[("connection.failed.authentication.delay.ms", "0")]).await;
    let address = broker.address;
    let mut admin = security.connect(address, ADMIN).await;
    create(&mut admin, "orders").await;
    admin
        .set_scram_password(Scram::Sha512, "dave", "secret")
        .await
        .unwrap();
    let failing = [
        Login::default().with_sasl(Sasl::plain(ADMIN, "no TLS")),
        Login::tls(&Authority::new("Another CA")),
        security.tls().with_sasl(Sasl::plain(ADMIN, "wrong")),
        security
            .tls()
            .with_sasl(Sasl::scram(Scram::Sha512, "dave", "wrong")),
        security
            .tls()
            .with_sasl(Sasl::Bearer(SigningKey::es256("first").token(ADMIN))),
    ];
    let mut flood = JoinSet::new();
    for login in failing.into_iter().cycle().take(100) {
        flood.spawn(async move { while Connection::open_as(address, &login).await.is_err() {} });
    }
    let failures = async || socket_metric(metrics, "failed_authentication_total").await;
    let dave = security
        .tls()
        .with_sasl(Sasl::scram(Scram::Sha512, "dave", "secret"));
    within(120, "valid clients are served during the flood", async {
        let mut rounds = 0;
        while rounds < 5 || failures().await < 1000.0 {
            let produced = admin
                .produce("orders", 0, Batch::filled(1, 100).encode())
                .await;
            assert_eq!(produced.unwrap().error_code, 0);
            // No retry: a login that waited for too long would be closed.
            Connection::open_as(address, &dave)
                .await
                .unwrap()
                .api_versions()
                .await
                .unwrap();
            rounds += 1;
        }
    })
    .await;
    assert!(flood.try_join_next().is_none(), "a failing login succeeded");
    let lines = broker.log().matches("failed authentication").count();
    assert!((1..100).contains(&lines), "{lines} lines");
}

#[tokio::test]
async fn each_address_has_its_own_connection_rate() {
    const RATE: u64 = 5;
    let broker = Broker::start_with(&[("quota.window.num", "2")]).await;
    let mut admin = Connection::open(broker.address).await.unwrap();
    set(
        &mut admin,
        &[("ip", None)],
        "connection_creation_rate",
        RATE as f64,
    )
    .await;
    let address = broker.address;
    let is_served = move |host| async move {
        let mut socket = connect_from(Ipv4Addr::new(127, 0, 0, host), address).await;
        socket
            .write_all(&frame(0, 1, &ApiVersionsRequest::default()).unwrap())
            .await
            .unwrap();
        socket.read_u32().await.is_ok()
    };
    let began = Instant::now();
    let flood = JoinSet::from_iter([2; 40].map(is_served));
    let other = JoinSet::from_iter([3; RATE as usize].map(is_served));
    let served = flood
        .join_all()
        .await
        .into_iter()
        .filter(|served| *served)
        .count() as u64;
    // One second of burst, and the rate since then.
    assert!(
        (RATE..=RATE * (2 + began.elapsed().as_secs())).contains(&served),
        "{served}"
    );
    assert_eq!(other.join_all().await, [true; RATE as usize]);
    wait_for("the address recovers", async || {
        is_served(2).await.then_some(()).ok_or("refused".to_owned())
    })
    .await;
}
