//! Connections to secured listeners: the order of a login's requests, sessions, limits before the login, and settings.

use std::net::{Ipv4Addr, SocketAddr};

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    ApiVersionsRequest, DescribeConfigsRequest, IncrementalAlterConfigsRequest, MetadataRequest,
    SaslHandshakeRequest,
};
use ottla_tests::broker::{Broker, free_address, raise_open_files};
use ottla_tests::client::{
    ClientError, Connection, FETCH, FetchAsk, Topic, code, fetch_request, text,
};
use ottla_tests::cluster::wait_for;
use ottla_tests::http;
use ottla_tests::prometheus::Scrape;
use ottla_tests::security::{
    ADMIN, Login, Operation, Resource, Sasl, Scram, Security, allowing, claims, password,
};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpSocket, TcpStream};

const BROKER_RESOURCE: i8 = 4;
const SOCKET_METRICS: &str = "kafka_server_socketservermetrics";

fn plain(user: &str) -> Sasl {
    Sasl::plain(user, &password(user))
}

/// The Kafka error code of a failed login, or `None` if the connection was closed without one.
pub(super) fn refusal<T>(result: Result<T, ClientError>) -> Option<i16> {
    match result {
        Ok(_) => panic!("it was not refused"),
        Err(ClientError::Login { code, .. } | ClientError::Kafka { code, .. }) => Some(code),
        Err(ClientError::Io(_)) => None,
        Err(other) => panic!("{other}"),
    }
}

pub(super) async fn metric(address: SocketAddr, name: &str, labels: &[(&str, &str)]) -> f64 {
    let body = http::get(address, "/metrics").await.unwrap().body;
    Scrape::parse(&body).unwrap().value(name, labels)
}

pub(super) async fn socket_metric(address: SocketAddr, name: &str) -> f64 {
    metric(
        address,
        &format!("{SOCKET_METRICS}_{name}"),
        &[("listener", "SASL_SSL")],
    )
    .await
}

pub(super) async fn start_with_metrics(
    overrides: &[(&str, &str)],
) -> (Broker, Security, SocketAddr) {
    let metrics = free_address();
    let address = metrics.to_string();
    let overrides = [&[("ottla.metrics.listener", &*address)], overrides].concat();
    let (broker, security) = Broker::start_secured(&overrides).await;
    (broker, security, metrics)
}

#[tokio::test]
async fn a_login_takes_its_requests_in_kafkas_order() {
    let (broker, security, metrics) = start_with_metrics(&[]).await;
    let open = async || {
        Connection::open_as(broker.address, &security.tls())
            .await
            .unwrap()
    };
    let metadata = MetadataRequest::default();

    // An unsupported ApiVersions may be repeated at a lower version.
    let mut connection = open().await;
    connection
        .write(&[0, 0, 0, 11, 0, 18, 0, 99, 0, 0, 0, 7, 255, 255, 0])
        .await
        .unwrap();
    assert_eq!(
        connection.read_frame().await.unwrap()[..6],
        [0, 0, 0, 7, 0, 35]
    );
    assert_eq!(connection.api_versions().await.unwrap().error_code, 0);
    assert_eq!(connection.log_in(&plain("alice")).await.unwrap(), 0);
    // Without a session lifetime there is no re-authentication, and the connection stays open.
    assert_eq!(
        refusal(connection.sasl_handshake("PLAIN").await),
        Some(code::ILLEGAL_SASL_STATE)
    );
    assert_eq!(
        refusal(connection.sasl_authenticate("x").await),
        Some(code::ILLEGAL_SASL_STATE)
    );
    connection.call(12, &metadata).await.unwrap();

    // After SaslHandshake v0, tokens have no Kafka header.
    for (token, is_accepted) in [("\0alice\0alice-secret", true), ("\0alice\0wrong", false)] {
        let mut connection = open().await;
        let handshake = SaslHandshakeRequest::default().with_mechanism(text("PLAIN"));
        assert_eq!(connection.call(0, &handshake).await.unwrap().error_code, 0);
        let frame = [&(token.len() as u32).to_be_bytes(), token.as_bytes()].concat();
        connection.write(&frame).await.unwrap();
        assert_eq!(
            connection.read_frame().await.ok().map(|f| f.len()),
            is_accepted.then_some(0)
        );
        assert_eq!(connection.call(12, &metadata).await.is_ok(), is_accepted);
    }

    let mut connection = open().await;
    let handshake = SaslHandshakeRequest::default().with_mechanism(text("GSSAPI"));
    let response = connection.call(1, &handshake).await.unwrap();
    assert_eq!(response.error_code, code::UNSUPPORTED_SASL_MECHANISM);
    assert!(response.mechanisms.contains(&text("SCRAM-SHA-512")));
    connection.wait_until_closed().await.unwrap();

    assert_eq!(refusal(open().await.call(12, &metadata).await), None);
    assert_eq!(
        refusal(
            open()
                .await
                .sasl_authenticate("\0alice\0alice-secret")
                .await
        ),
        None
    );
    let mut connection = open().await;
    connection.api_versions().await.unwrap();
    assert_eq!(refusal(connection.api_versions().await), None);
    let mut connection = open().await;
    connection.sasl_handshake("PLAIN").await.unwrap();
    assert_eq!(refusal(connection.call(12, &metadata).await), None);
    let mut connection = open().await;
    connection.sasl_handshake("PLAIN").await.unwrap();
    let response = connection
        .call(0, &ApiVersionsRequest::default())
        .await
        .unwrap();
    assert_eq!(response.error_code, code::ILLEGAL_SASL_STATE);
    connection.wait_until_closed().await.unwrap();

    // The length alone is enough to close the connection.
    let mut connection = open().await;
    connection
        .write(&(512u32 << 10).to_be_bytes())
        .await
        .unwrap();
    connection.wait_until_closed().await.unwrap();
    assert_eq!(
        metric(
            metrics,
            "ottla_limit_reached_total",
            &[("limit", "login_size")]
        )
        .await,
        1.0
    );
    assert_eq!(
        socket_metric(metrics, "failed_authentication_total").await,
        8.0
    );
    assert!(!broker.log().contains("alice-secret"));

    let mut connection = open().await;
    connection.sasl_handshake("SCRAM-SHA-512").await.unwrap();
    connection
        .write(&(65u32 << 10).to_be_bytes())
        .await
        .unwrap();
    connection.wait_until_closed().await.unwrap();
    assert_eq!(
        metric(
            metrics,
            "ottla_limit_reached_total",
            &[("limit", "login_size")]
        )
        .await,
        2.0
    );
}

#[tokio::test]
async fn a_session_ends_unless_the_same_user_logs_in_again() {
    let reauth = "listener.name.sasl_ssl.plain.connections.max.reauth.ms";
    let (broker, security, metrics) = start_with_metrics(&[(reauth, "3600000")]).await;
    let mut connection = security.connect(broker.address, "alice").await;
    assert_eq!(connection.log_in(&plain("alice")).await.unwrap(), 3_600_000);
    connection.api_versions().await.unwrap();

    let token = Sasl::Bearer(security.signing_key.token("alice"));
    for other in [plain("bob"), Sasl::plain("alice", "wrong"), token] {
        let mut connection = security.connect(broker.address, "alice").await;
        assert_eq!(
            refusal(connection.log_in(&other).await),
            Some(code::SASL_AUTHENTICATION_FAILED)
        );
        connection.wait_until_closed().await.unwrap();
    }
    let mut connection = security.connect(broker.address, "alice").await;
    connection.sasl_handshake("PLAIN").await.unwrap();
    assert_eq!(refusal(connection.metadata("orders").await), None);

    // Both sessions end with their token, but one is renewed.
    let short = Sasl::Bearer(security.signing_key.sign(&claims("alice", 2)));
    let login = security.tls().with_sasl(short);
    let mut renewed = Connection::open_as(broker.address, &login).await.unwrap();
    let mut expiring = Connection::open_as(broker.address, &login).await.unwrap();
    let long = Sasl::Bearer(security.signing_key.sign(&claims("alice", 600)));
    assert!((500_000..=600_000).contains(&renewed.log_in(&long).await.unwrap()));
    let expired = async {
        while expiring.api_versions().await.is_ok() {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    ottla_tests::within(60, "the session expires", expired).await;
    renewed.api_versions().await.unwrap();
    assert_eq!(
        socket_metric(metrics, "expired_connections_killed_count").await,
        1.0
    );
    assert_eq!(
        socket_metric(metrics, "successful_reauthentication_total").await,
        2.0
    );
    assert_eq!(
        socket_metric(metrics, "failed_reauthentication_total").await,
        4.0
    );
}

#[tokio::test]
async fn deleting_a_user_closes_its_idle_and_polling_connections() {
    use kafka_protocol::messages::AlterUserScramCredentialsRequest;
    use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;

    let (broker, security) = Broker::start_secured(&[]).await;
    let mut admin = security.connect(broker.address, ADMIN).await;
    let topic = Topic {
        name: "orders",
        partitions: 1,
        configs: &[],
    };
    let topic_id = admin.create_topic(topic).await.unwrap();
    admin
        .create_acls(&[allowing("dave", Operation::Read, Resource::Topic("orders"))])
        .await
        .unwrap();
    let mut connections = Vec::new();
    for user in ["erin", "dave", "dave", "dave"] {
        admin
            .set_scram_password(Scram::Sha256, user, "secret")
            .await
            .unwrap();
        let login = security
            .tls()
            .with_sasl(Sasl::scram(Scram::Sha256, user, "secret"));
        connections.push(Connection::open_as(broker.address, &login).await.unwrap());
    }
    let [mut other, mut silent, mut idle, mut polling] = connections.try_into().ok().unwrap();
    idle.api_versions().await.unwrap();
    let ask = FetchAsk {
        topic_id,
        min_bytes: 1,
        max_wait_ms: 600_000,
        ..FetchAsk::of("orders", 0, 0)
    };
    polling.send(FETCH, &fetch_request(&[ask])).await.unwrap();

    let deletion = ScramCredentialDeletion::default()
        .with_name(text("dave"))
        .with_mechanism(Scram::Sha256 as i8);
    let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
    assert_eq!(
        admin.call(0, &request).await.unwrap().results[0].error_code,
        0
    );
    assert_eq!(refusal(polling.read_frame().await), None);
    idle.wait_until_closed().await.unwrap();
    silent.wait_until_closed().await.unwrap();
    other.api_versions().await.unwrap();
}

#[tokio::test]
async fn sasl_ssl_requires_certificates_only_with_the_listener_prefix() {
    let (mut broker, security) = Broker::start_secured(&[("ssl.client.auth", "required")]).await;
    security.connect(broker.address, "alice").await;

    broker.kill9();
    let identity = security.authority.issue("CN=somebody", &[]);
    broker.set("listener.name.sasl_ssl.ssl.client.auth", "required");
    broker.set_login(security.user(ADMIN).with_certificate(&identity));
    broker.restart().await;
    assert_eq!(
        refusal(Connection::open_as(broker.address, &security.user(ADMIN)).await),
        None
    );
    // The principal is the SASL user, who is a super user.
    let mut connection = Connection::open(broker.address).await.unwrap();
    connection
        .create_topic(Topic {
            name: "orders",
            partitions: 1,
            configs: &[],
        })
        .await
        .unwrap();
}

pub(super) async fn connect_from(source: Ipv4Addr, address: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((source, 0).into()).unwrap();
    socket.connect(address).await.unwrap()
}

/// Takes the 10 seconds of the login timeout.
#[tokio::test]
async fn stalled_logins_neither_keep_others_out_nor_stay_open_full_only() {
    const STALLED: usize = 2100;
    assert!(raise_open_files() > 2 * STALLED as u64);
    let (broker, security, metrics) =
        start_with_metrics(&[("socket.listen.backlog.size", "4096")]).await;
    let mut stalled = Vec::new();
    for _ in 0..STALLED {
        stalled.push(connect_from(Ipv4Addr::new(127, 0, 0, 2), broker.address).await);
    }
    let mut connection = security.connect(broker.address, "alice").await;
    assert!(
        metric(
            metrics,
            "ottla_limit_reached_total",
            &[("limit", "pending_logins")]
        )
        .await
            > 0.0
    );
    let closed = async {
        for mut socket in stalled {
            assert!(matches!(socket.read(&mut [0]).await, Ok(0) | Err(_)));
        }
    };
    ottla_tests::within(60, "stalled logins are closed", closed).await;
    connection.api_versions().await.unwrap();
}

pub(super) async fn set_dynamic(
    connection: &mut Connection,
    settings: &[(&str, &str)],
) -> (i16, String) {
    let config = |(key, value): &(&str, &str)| {
        AlterableConfig::default()
            .with_name(text(key))
            .with_value(Some(text(value)))
    };
    let resource = AlterConfigsResource::default()
        .with_resource_type(BROKER_RESOURCE)
        .with_resource_name(text("1"))
        .with_configs(settings.iter().map(config).collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response = connection
        .call(1, &request)
        .await
        .unwrap()
        .responses
        .remove(0);
    (
        response.error_code,
        response.error_message.unwrap_or_default().to_string(),
    )
}

#[tokio::test]
async fn a_listeners_key_store_changes_dynamically_and_its_secrets_stay_hidden() {
    const LOCATION: &str = "listener.name.sasl_ssl.ssl.keystore.location";
    const PASSWORD: &str = "listener.name.sasl_ssl.ssl.keystore.password";
    let (mut broker, security) = Broker::start_secured(&[]).await;
    let address = broker.address;
    let mut admin = security.connect(address, ADMIN).await;
    let renewed = security
        .authority
        .issue("CN=broker", &[&address.ip().to_string(), "localhost"]);
    let store = security.write("renewed.p12", renewed.pkcs12("store-secret"));

    let (code, message) = set_dynamic(
        &mut admin,
        &[(LOCATION, &store), (PASSWORD, "wrong-secret")],
    )
    .await;
    assert!(
        code != 0 && message.contains("ssl.keystore"),
        "{code}: {message}"
    );
    let auth = "listener.name.sasl_ssl.ssl.client.auth";
    assert_ne!(set_dynamic(&mut admin, &[(auth, "required")]).await.0, 0);
    assert_eq!(
        set_dynamic(
            &mut admin,
            &[(LOCATION, &store), (PASSWORD, "store-secret")]
        )
        .await
        .0,
        0
    );
    let is_renewed = async || {
        let connection = security.connect(address, ADMIN).await;
        let served = connection.tls().unwrap().peer_certificate().unwrap();
        (served == renewed.certificate)
            .then_some(())
            .ok_or("the old certificate".to_owned())
    };
    wait_for("the new certificate", is_renewed).await;

    let resource = DescribeConfigsResource::default()
        .with_resource_type(BROKER_RESOURCE)
        .with_resource_name(text("1"))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default()
        .with_resources(vec![resource])
        .with_include_synonyms(true);
    let configs = admin
        .call(4, &request)
        .await
        .unwrap()
        .results
        .remove(0)
        .configs;
    let find = |key: &str| configs.iter().find(|config| &*config.name == key).unwrap();
    assert_eq!(find(LOCATION).value.as_deref(), Some(&*store));
    assert!(find(PASSWORD).is_sensitive);
    assert!(find("listener.name.sasl_ssl.plain.sasl.jaas.config").is_sensitive);
    assert!(!format!("{configs:?}{}", broker.log()).contains("-secret"));

    broker.kill9();
    broker.restart().await;
    wait_for("the new certificate after a restart", is_renewed).await;
}

#[tokio::test]
async fn a_secured_kafka_file_works_with_secrets_from_providers() {
    let (mut broker, security) = (Broker::prepare(&[]), Security::generate());
    let identity = security
        .authority
        .issue("CN=broker", &[&broker.address.ip().to_string()]);
    let store = security.write("broker.p12", identity.pkcs12("store-secret"));
    let secrets = security.write(
        "secrets.properties",
        "\u{feff}# stores\r\nstore=store-secret\r\n",
    );
    security.write("alice", password("alice"));
    let directory = security.path("").display().to_string();
    let provider = "org.apache.kafka.common.config.provider";
    let file = format!(
        "process.roles=broker,controller\nnode.id=1\nsecurity.inter.broker.protocol=SASL_SSL\n\
         sasl.mechanism.inter.broker.protocol=PLAIN\nsasl.enabled.mechanisms=PLAIN\n\
         config.providers=file,env,dir,vault\nconfig.providers.file.class={provider}.FileConfigProvider\n\
         config.providers.env.class={provider}.EnvVarConfigProvider\nconfig.providers.vault.class=com.example.Vault\n\
         config.providers.dir.class={provider}.DirectoryConfigProvider\n\
         ssl.keystore.type=PKCS12\nssl.keystore.location={store}\nssl.keystore.password=${{file:{secrets}:store}}\n"
    );
    broker.set_file(security.write("server.properties", file).as_ref());
    broker.set("listeners", &format!("SASL_SSL://{}", broker.address));
    let jaas = format!(
        "org.apache.kafka.common.security.plain.PlainLoginModule required user_admin=\"${{env:ADMIN_PASSWORD}}\" \
         user_alice=\"${{dir:{directory}:alice}}\";"
    );
    broker.set_environment(
        "KAFKA_LISTENER_NAME_SASL__SSL_PLAIN_SASL_JAAS_CONFIG",
        &jaas,
    );
    broker.set_login(security.user(ADMIN));
    let refusal = broker.refusal().await;
    assert!(
        refusal.contains("environment variable ADMIN_PASSWORD is not set"),
        "{refusal}"
    );

    broker.set_environment("ADMIN_PASSWORD", &password(ADMIN));
    broker.restart().await;
    security.connect(broker.address, "alice").await;
    assert!(!broker.log().contains("-secret"));
}

#[tokio::test]
async fn a_client_listener_cannot_use_up_the_connections_of_peers() {
    let (mut broker, clients) = (Broker::prepare(&[]), free_address());
    broker.set(
        "listeners",
        &format!("PLAINTEXT://{},CLIENTS://{clients}", broker.address),
    );
    broker.set(
        "listener.security.protocol.map",
        "PLAINTEXT:PLAINTEXT,CLIENTS:PLAINTEXT",
    );
    broker.set("max.connections", "0");
    broker.restart().await;
    let mut connection = Connection::open_as(clients, &Login::default())
        .await
        .unwrap();
    assert_eq!(refusal(connection.api_versions().await), None);
    assert!(
        !broker.log().contains("no TLS, login or ACLs"),
        "it listens on loopback only"
    );
}
