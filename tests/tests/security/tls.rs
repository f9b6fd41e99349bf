//! TLS listeners, and the command line and workers as TLS clients.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::{Command, Output};

use openssl::pkcs12::Pkcs12;
use openssl::ssl::{SslAcceptor, SslMethod, SslVerifyMode, SslVersion};
use openssl::stack::Stack;
use openssl::symm::Cipher;
use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::broker::{Broker, binary, free_address};
use ottla_tests::client::{ClientError, Connection, Topic, code};
use ottla_tests::cluster::wait_for;
use ottla_tests::security::{
    ADMIN, Authority, Identity, Login, Operation, Resource, Security, allowing, password,
};
use ottla_tests::{source_path, within};
use serde_json::json;

use super::listeners::metric;
use crate::connect::worker::Worker;

/// A store made by keytool, with the password `changeit`. Key stores have a key for `CN=broker,O=Shop` on loopback.
fn keytool_store(name: &str) -> String {
    let path = source_path("../broker/security/src/tls/tests/stores").join(name);
    path.display().to_string()
}

fn pkcs12_trust_store(security: &Security) -> String {
    let mut certificates = Stack::new().unwrap();
    certificates
        .push(security.authority.root.certificate.clone())
        .unwrap();
    let store = Pkcs12::builder()
        .ca(certificates)
        .build2("changeit")
        .unwrap();
    security.write("trust.p12", store.to_der().unwrap())
}

/// A broker, not yet started, whose only listener is SSL.
fn prepare(security: &Security) -> Broker {
    let mut broker = Broker::prepare(&[]);
    broker.set("listeners", &format!("SSL://{}", broker.address));
    broker.set("inter.broker.listener.name", "SSL");
    broker.set_all(security.tls_settings(broker.address.ip()));
    broker.set_login(security.tls());
    broker
}

fn server_identity(broker: &Broker, security: &Security, days: i64) -> Identity {
    let host = broker.address.ip().to_string();
    let validity = (-2 * 86_400, days * 86_400);
    security
        .authority
        .issue_valid("CN=broker", &[&host], validity)
}

fn list_brokers(broker: &Broker, security: &Security, properties: &str) -> Output {
    let mut command = Command::new(binary());
    command.args([
        "broker",
        "list",
        "--bootstrap-server",
        &broker.address.to_string(),
    ]);
    let file = security.write("client.properties", properties);
    command.args(["--command-config", &file]).output().unwrap()
}

#[tokio::test]
async fn client_certificates_become_principals() {
    let security = Security::generate();
    let mut broker = prepare(&security);
    let login = |subject| {
        security
            .tls()
            .with_certificate(&security.authority.issue(subject, &[]))
    };
    let store = server_identity(&broker, &security, 30).pkcs12("store-secret");
    broker.set_all([
        ("ssl.keystore.type", "JKS"),
        (
            "ssl.keystore.location",
            &security.write("broker.p12", store),
        ),
        ("ssl.keystore.password", "store-secret"),
        ("ssl.client.auth", "required"),
        (
            "ssl.principal.mapping.rules",
            "RULE:^CN=(.*?),OU=Apps,.*$/$1/L, DEFAULT",
        ),
        (
            "authorizer.class.name",
            "kafka.security.authorizer.AclAuthorizer",
        ),
        ("super.users", "User:CN=broker;User:CN=Root,O=Shop"),
    ]);
    broker.set_login(login("CN=Root,O=Shop"));
    broker.restart().await;
    let mut admin = Connection::open(broker.address).await.unwrap();
    let acl = allowing("billing", Operation::Describe, Resource::Topic("t"));
    admin.create_acls(&[acl]).await.unwrap();
    let (name, partitions, configs) = ("t", 1, &[]);
    admin
        .create_topic(Topic {
            name,
            partitions,
            configs,
        })
        .await
        .unwrap();

    let describe = async |login: Login| -> Result<i16, ClientError> {
        let mut connection = Connection::open_as(broker.address, &login).await?;
        Ok(connection.metadata("t").await?.topics[0].error_code)
    };
    for version in [SslVersion::TLS1_2, SslVersion::TLS1_3] {
        let billing = "CN=Billing,OU=Apps,O=Shop";
        assert_eq!(
            describe(login(billing).with_version(version))
                .await
                .unwrap(),
            0
        );
        let other = describe(login("CN=Billing,O=Shop").with_version(version)).await;
        assert_eq!(other.unwrap(), code::TOPIC_AUTHORIZATION_FAILED);
        let expired = security.authority.issue_expired(billing, &[]);
        let foreign = Authority::new("Ottla test CA").issue(billing, &[]);
        let tls = || security.tls().with_version(version);
        for refused in [
            tls(),
            tls().with_certificate(&expired),
            tls().with_certificate(&foreign),
        ] {
            assert!(matches!(describe(refused).await, Err(ClientError::Io(_))));
        }
    }
    assert!(describe(Login::default()).await.is_err());
    assert!(!broker.log().contains("store-secret"));
}

#[tokio::test]
async fn a_renewed_certificate_is_served_without_a_restart() {
    let (security, metrics) = (Security::generate(), free_address());
    let mut broker = prepare(&security);
    let [old, new] = [1, 31].map(|days| server_identity(&broker, &security, days));
    broker.set_all(
        [
            ("ottla.metrics.listener", metrics.to_string()),
            (
                "listener.name.ssl.ssl.keystore.location",
                security.write("tls.crt", old.certificate_pem()),
            ),
            (
                "listener.name.ssl.ottla.ssl.key.location",
                security.write("tls.key", old.key_pem()),
            ),
        ]
        .iter()
        .map(|(key, value)| (*key, value.as_str())),
    );
    broker.restart().await;
    let served = async || {
        let connection = Connection::open(broker.address).await.unwrap();
        connection.tls().unwrap().peer_certificate().unwrap()
    };
    let labels = [("listener", "SSL"), ("store", "keystore")];
    let expiry = async || {
        metric(
            metrics,
            "ottla_tls_certificate_expiry_timestamp_seconds",
            &labels,
        )
        .await
    };
    let failing = async |expected: f64| {
        let look = async || match metric(metrics, "ottla_tls_reload_failing", &labels[..1]).await {
            value if value == expected => Ok(()),
            value => Err(value.to_string()),
        };
        wait_for("the reload", look).await
    };
    let mut open = Connection::open(broker.address).await.unwrap();
    let before = expiry().await;

    security.write("tls.crt", new.certificate_pem());
    failing(1.0).await;
    assert_eq!(served().await, old.certificate);
    security.write("tls.key", new.key_pem());
    failing(0.0).await;
    assert_eq!(served().await, new.certificate);
    assert_eq!(((expiry().await - before) / 86_400.0).round(), 30.0);
    assert!(broker.log().contains("does not match the certificate"));
    open.api_versions().await.unwrap();
}

#[tokio::test]
async fn a_broker_with_an_unusable_store_says_why() {
    let security = Security::generate();
    let mut broker = prepare(&security);
    let expired = server_identity(&broker, &security, -1);
    let mismatched = server_identity(&broker, &security, 1).certificate_pem() + &expired.key_pem();
    broker.set("ssl.keystore.password", "hunter2");
    for (store, cause) in [
        (keytool_store("keys.jks"), "ssl.keystore.password is wrong"),
        (
            security.write("expired.pem", expired.pem()),
            "CN=broker expired on",
        ),
        (
            security.write("mismatched.pem", mismatched),
            "does not match the certificate",
        ),
    ] {
        broker.set("ssl.keystore.location", &store);
        let log = broker.refusal().await;
        assert!(
            log.contains(cause) && log.contains(&store) && !log.contains("hunter2"),
            "{log}"
        );
    }
}

#[tokio::test]
async fn the_command_line_reads_java_client_files() {
    let (broker, security) =
        Broker::start_secured(&[("listener.name.sasl_ssl.ssl.client.auth", "requested")]).await;
    let client = security.authority.issue("CN=client", &[]);
    let key = client
        .key
        .private_key_to_pem_pkcs8_passphrase(Cipher::aes_256_cbc(), b"key-secret");
    let encrypted = security.write(
        "client.pem",
        [key.unwrap(), client.certificate_pem().into()].concat(),
    );
    let token = security.write("token", security.signing_key.token(ADMIN));
    let plain = std::fs::read_to_string(security.java_properties(ADMIN)).unwrap();
    let trust = |store: &str| {
        format!("ssl.truststore.location={store}\r\nssl.truststore.password=changeit \r\n")
    };
    let own = |store: &str| format!("ssl.keystore.location={store}\nssl.key.password=key-secret\n");
    let bearer = format!(
        "security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=file://{token}\n"
    );
    for (properties, error) in [
        (bearer + &trust(&pkcs12_trust_store(&security)), None),
        (plain.clone() + &own(&encrypted), None),
        (
            plain.clone() + &trust(&keytool_store("trust.jks")),
            Some("the server's certificate is rejected"),
        ),
        (
            plain + &own(&keytool_store("keys.jks")),
            Some("alert unknown ca"),
        ),
    ] {
        let output = list_brokers(&broker, &security, &properties);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(
            output.status.success(),
            error.is_none(),
            "{properties}: {stderr}"
        );
        assert!(
            stderr.contains(error.unwrap_or_default()) && !stderr.contains("-secret"),
            "{stderr}"
        );
    }
}

/// Answers one HTTPS request that contains `expected`. Returns the subject of the client certificate.
fn receive(listener: TcpListener, identity: Identity, expected: &str) -> String {
    let mut acceptor = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls()).unwrap();
    acceptor.set_certificate(&identity.certificate).unwrap();
    acceptor.set_private_key(&identity.key).unwrap();
    acceptor.set_verify_callback(SslVerifyMode::PEER, |_, _| true);
    let mut stream = acceptor
        .build()
        .accept(listener.accept().unwrap().0)
        .unwrap();
    let (mut request, mut byte) = (Vec::new(), [0]);
    while !request.ends_with(expected.as_bytes()) {
        stream.read_exact(&mut byte).unwrap();
        request.push(byte[0]);
    }
    stream
        .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
        .unwrap();
    format!(
        "{:?}",
        stream.ssl().peer_certificate().unwrap().subject_name()
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_and_its_sink_read_java_stores() {
    within(120, "a record is delivered", async {
        let (broker, security) = Broker::start_secured(&[]).await;
        let mut admin = Connection::open(broker.address).await.unwrap();
        let (name, partitions, configs) = ("events", 1, &[]);
        admin.create_topic(Topic { name, partitions, configs }).await.unwrap();
        let batch = Batch::plain(vec![Record::of(r#"{"word":"delivered"}"#, now_ms())]);
        assert_eq!(admin.produce(name, 0, batch.encode()).await.unwrap().error_code, 0);
        let endpoint = TcpListener::bind("127.0.0.1:0").unwrap();
        let trust_store = pkcs12_trust_store(&security);
        let sink = json!({"name": "hook", "connector.class": "WebhookSink", "topics": "events",
            "http.url": format!("https://{}/", endpoint.local_addr().unwrap()), "http.authorization.type": "none",
            "http.ssl.truststore.type": "PKCS12", "http.ssl.truststore.location": trust_store,
            "http.ssl.truststore.password": "changeit",
            "http.ssl.keystore.type": "JKS", "http.ssl.keystore.location": keytool_store("keys.jks"),
            "http.ssl.keystore.password": "changeit", "http.ssl.key.password": "key-secret"});
        let jaas = format!("PlainLoginModule required username={ADMIN} password='{}';", password(ADMIN));
        let keys = [
            ("security.protocol", "SASL_SSL"),
            ("sasl.mechanism", "PLAIN"),
            ("sasl.jaas.config", &jaas),
            ("ssl.truststore.location", &trust_store),
            ("ssl.truststore.password", "changeit"),
        ];
        let mut worker = Worker::prepare(broker.address, &keys, &[sink.to_string()]);
        worker.start();
        let identity = security.authority.issue("CN=endpoint", &["127.0.0.1"]);
        let server = std::thread::spawn(move || receive(endpoint, identity, "delivered"));
        wait_for("a request", async || server.is_finished().then_some(()).ok_or_else(|| worker.log())).await;
        assert!(server.join().unwrap().contains("Shop"));
    })
    .await;
}
