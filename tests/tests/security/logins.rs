//! SASL logins: SCRAM users and their administration, JAAS files, signed tokens and the nodes' own password.

use std::net::SocketAddr;
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};

use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest,
};
use ottla_tests::broker::{Broker, binary};
use ottla_tests::client::{ClientError, Connection, code, text};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::security::{ADMIN, Login, Sasl, Scram, Security, SigningKey, claims, jwks};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, Producer};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

const RESOURCE_NOT_FOUND: i16 = 91;
const DUPLICATE_RESOURCE: i16 = 92;
const UNACCEPTABLE_CREDENTIAL: i16 = 93;
const SCRAM_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule";

fn deletion(user: &str, mechanism: i8) -> ScramCredentialDeletion {
    ScramCredentialDeletion::default()
        .with_name(text(user))
        .with_mechanism(mechanism)
}

fn upsertion(user: &str, mechanism: i8, iterations: i32) -> ScramCredentialUpsertion {
    ScramCredentialUpsertion::default()
        .with_name(text(user))
        .with_mechanism(mechanism)
        .with_iterations(iterations)
        .with_salt("salt".into())
        .with_salted_password("salted".into())
}

/// Each user's error code and message, sorted by user.
async fn alter(
    connection: &mut Connection,
    deletions: Vec<ScramCredentialDeletion>,
    upsertions: Vec<ScramCredentialUpsertion>,
) -> Vec<(String, i16, String)> {
    let request = AlterUserScramCredentialsRequest::default()
        .with_deletions(deletions)
        .with_upsertions(upsertions);
    let results = connection
        .call(0, &request)
        .await
        .unwrap()
        .results
        .into_iter();
    let mut results: Vec<_> = results
        .map(|result| {
            (
                result.user.to_string(),
                result.error_code,
                result.error_message.unwrap_or_default().to_string(),
            )
        })
        .collect();
    results.sort();
    results
}

/// Each user's error code, and mechanisms with their iterations; sorted.
async fn describe(
    connection: &mut Connection,
    users: &[&str],
) -> Vec<(String, i16, Vec<(i8, i32)>)> {
    let users = users
        .iter()
        .map(|user| UserName::default().with_name(text(user)));
    let request = DescribeUserScramCredentialsRequest::default().with_users(Some(users.collect()));
    let mut described = Vec::new();
    for result in connection.call(0, &request).await.unwrap().results {
        let mut credentials = Vec::from_iter(
            result
                .credential_infos
                .iter()
                .map(|c| (c.mechanism, c.iterations)),
        );
        credentials.sort();
        described.push((result.user.to_string(), result.error_code, credentials));
    }
    described.sort();
    described
}

/// The broker's message for a login that must fail.
async fn refusal(address: SocketAddr, login: &Login) -> String {
    match Connection::open_as(address, login).await {
        Err(ClientError::Login {
            code: code::SASL_AUTHENTICATION_FAILED,
            message,
        }) => message,
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("{:?} logged in", login.sasl),
    }
}

/// Whether the broker closes the connection without an error response, so that a client retries.
async fn is_disconnected(address: SocketAddr, login: &Login) -> bool {
    let opened = Connection::open_as(address, login).await;
    opened.is_err_and(|error| error.is_disconnect())
}

async fn eventually_connects(address: SocketAddr, login: &Login) -> Connection {
    wait_for("the login", async || {
        Connection::open_as(address, login)
            .await
            .map_err(|error| error.to_string())
    })
    .await
}

fn ottla(arguments: &[&str]) -> Output {
    let mut command = Command::new(binary());
    command
        .args(arguments)
        .env_remove("KAFKA_OPTS")
        .env("SECRET", "first-secret")
        .output()
        .unwrap()
}

/// Also passes against Apache Kafka.
#[tokio::test]
async fn scram_credentials_are_validated_as_in_kafka() {
    let broker = Broker::start().await;
    let admin = &mut Connection::open(broker.address).await.unwrap();
    let deletions = vec![deletion("absent", 1), deletion("odd", 3)];
    let upsertions = vec![
        upsertion("", 1, 4096),
        upsertion("absent", 1, 4096),
        upsertion("few", 1, -1),
        upsertion("good", 2, 16384),
        upsertion("many", 2, 16385),
        upsertion("twice", 1, 4096),
        upsertion("twice", 2, 4096),
    ];
    let expected = [
        ("", UNACCEPTABLE_CREDENTIAL, "Username must not be empty"),
        (
            "absent",
            RESOURCE_NOT_FOUND,
            "Attempt to delete a user credential that does not exist",
        ),
        ("few", UNACCEPTABLE_CREDENTIAL, "Too few iterations"),
        ("good", 0, ""),
        ("many", UNACCEPTABLE_CREDENTIAL, "Too many iterations"),
        (
            "odd",
            code::UNSUPPORTED_SASL_MECHANISM,
            "Unknown SCRAM mechanism",
        ),
        (
            "twice",
            DUPLICATE_RESOURCE,
            "A user credential cannot be altered twice in the same request",
        ),
    ];
    let expected =
        expected.map(|(user, code, message)| (user.to_owned(), code, message.to_owned()));
    assert_eq!(alter(admin, deletions, upsertions).await, expected);
    let without_password = upsertion("open", 1, 4096).with_salted_password("".into());
    assert_ne!(alter(admin, vec![], vec![without_password]).await[0].1, 0);

    alter(admin, vec![], vec![upsertion("good", 1, 4096)]).await;
    let good = ("good".to_owned(), 0, vec![(1, 4096), (2, 16384)]);
    wait_for("both credentials", async || {
        let all = describe(&mut Connection::open(broker.address).await.unwrap(), &[]).await;
        all.contains(&good).then_some(()).ok_or(format!("{all:?}"))
    })
    .await;
    let expected = [
        ("few".into(), RESOURCE_NOT_FOUND, vec![]),
        good,
        ("twice".into(), DUPLICATE_RESOURCE, vec![]),
    ];
    assert_eq!(
        describe(admin, &["twice", "good", "few", "twice"]).await,
        expected
    );
    for mechanism in [1, 2] {
        assert_eq!(
            alter(admin, vec![deletion("good", mechanism)], vec![]).await[0].1,
            0
        );
    }
}

#[tokio::test]
async fn a_scram_user_logs_in_until_it_is_deleted() {
    let initial = "SCRAM-SHA-512=[name=first,password=first-secret]";
    let (mut broker, security) =
        Broker::start_secured(&[("ottla.scram.initial.users", initial)]).await;
    let address = broker.address;
    let login = |hash, user, password| security.tls().with_sasl(Sasl::scram(hash, user, password));
    let first = login(Scram::Sha512, "first", "first-secret");
    let mut deleted = Connection::open_as(address, &first).await.unwrap();
    let wrong = refusal(address, &login(Scram::Sha512, "first", "wrong-secret")).await;
    assert_eq!(
        refusal(address, &login(Scram::Sha512, "nobody", "wrong-secret")).await,
        wrong
    );
    refusal(address, &login(Scram::Sha256, "first", "first-secret")).await;

    let mut admin = security.connect(address, ADMIN).await;
    admin
        .set_scram_password(Scram::Sha256, "dave", "old-secret")
        .await
        .unwrap();
    let mut changed =
        eventually_connects(address, &login(Scram::Sha256, "dave", "old-secret")).await;
    admin
        .set_scram_password(Scram::Sha256, "dave", "new-secret")
        .await
        .unwrap();
    assert_eq!(
        alter(&mut admin, vec![deletion("first", 2)], vec![]).await[0].1,
        0
    );
    deleted.wait_until_closed().await.unwrap();
    changed.api_versions().await.unwrap();
    refusal(address, &login(Scram::Sha256, "dave", "old-secret")).await;

    broker.kill9();
    broker.restart().await;
    refusal(address, &first).await;
    let mut config = ClientConfig::from_iter(security.librdkafka_settings("dave"));
    config.set("bootstrap.servers", address.to_string());
    config
        .set("sasl.mechanism", "SCRAM-SHA-256")
        .set("sasl.password", "new-secret");
    let producer: BaseProducer = config.create().unwrap();
    assert_eq!(
        producer
            .client()
            .fetch_metadata(None, ottla_tests::client::CALL_WAIT)
            .unwrap()
            .brokers()
            .len(),
        1
    );
    assert!(!broker.log().contains("-secret"), "{}", broker.log());
}

#[tokio::test]
async fn a_jaas_file_and_a_client_file_work_as_with_kafka() {
    let (security, mut broker) = (Security::generate(), Broker::prepare(&[]));
    let plain = "org.apache.kafka.common.security.plain.PlainLoginModule required";
    let file = format!(
        "\u{feff}// Users\r\nKafkaServer {{ {plain} user_other=\"x\"; }};\r\nexternal.KafkaServer {{\r\n  {plain}\r\n  \
         username=\"ann\" password=\"first-secret\" /* in use */\r\n  user_ann=\"first-secret\";\r\n  \
         {SCRAM_MODULE} required;\r\n}};\r\n"
    );
    let option = format!(
        "-Xmx1G -Djava.security.auth.login.config={}",
        security.write("jaas.conf", file)
    );
    broker.set_environment("KAFKA_OPTS", &option);
    broker.set("listeners", &format!("EXTERNAL://{}", broker.address));
    broker.set_all([
        (
            "listener.security.protocol.map",
            "EXTERNAL:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        ),
        ("inter.broker.listener.name", "EXTERNAL"),
        ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
    ]);
    assert!(broker.refusal().await.contains("GSSAPI"));
    broker.set("sasl.enabled.mechanisms", "PLAIN,OAUTHBEARER");
    assert!(broker.refusal().await.contains("unsecured tokens"));
    broker.set("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256");
    broker.set_login(Login::default().with_sasl(Sasl::plain("ann", "first-secret")));
    broker.restart().await;
    refusal(
        broker.address,
        &Login::default().with_sasl(Sasl::plain("other", "x")),
    )
    .await;

    let list = |password: &str| {
        let properties = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nconfig.providers=env\n\
             config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n\
             sasl.jaas.config={plain} \\\n  username=\"ann\" password=\"{password}\";\n"
        );
        let (file, address) = (
            security.write("client.properties", properties),
            broker.address.to_string(),
        );
        ottla(&[
            "broker",
            "list",
            "--bootstrap-server",
            &address,
            "--command-config",
            &file,
        ])
    };
    let (listed, refused) = (list("${env:SECRET}"), list("wrong-secret"));
    assert!(listed.status.success(), "{listed:?}");
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(
        error.contains("Invalid username or password") && !error.contains("-secret"),
        "{error}"
    );
}

#[test]
fn config_check_finds_unusable_login_settings_and_prints_no_secret() {
    let listener = [
        "listeners=SASL_PLAINTEXT://127.0.0.1:9092",
        "inter.broker.listener.name=SASL_PLAINTEXT",
        "sasl.enabled.mechanisms=PLAIN",
        "sasl.mechanism.inter.broker.protocol=PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config=M required password=\"top-secret;",
    ];
    for (settings, expected) in [
        (&listener[..], "a quoted value is not closed"),
        (
            &["ottla.scram.initial.users=admin:top-secret"],
            "ottla.scram.initial.users: user 1",
        ),
    ] {
        let overrides = settings.iter().flat_map(|setting| ["--override", setting]);
        let output = ottla(&Vec::from_iter(
            ["config", "check"].into_iter().chain(overrides),
        ));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && error.contains(expected),
            "{output:?}"
        );
        assert!(!format!("{output:?}").contains("top-secret"), "{output:?}");
    }
}

/// Serves `document` over HTTP on loopback, or HTTP 503 while it is `None`. Returns the URL.
async fn serve_keys(document: Arc<Mutex<Option<String>>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/keys", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut lines = BufReader::new(&mut stream).lines();
            while lines
                .next_line()
                .await
                .is_ok_and(|line| line.is_some_and(|line| !line.is_empty()))
            {}
            let body = document.lock().unwrap().clone();
            let status = if body.is_some() {
                "200 OK"
            } else {
                "503 Service Unavailable"
            };
            let response = format!(
                "HTTP/1.1 {status}\r\nConnection: close\r\n\r\n{}",
                body.unwrap_or_default()
            );
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    url
}

#[tokio::test]
async fn tokens_follow_the_keys_of_the_identity_provider() {
    let document = Arc::new(Mutex::new(None));
    let url = serve_keys(document.clone()).await;
    let (broker, security) = Broker::start_secured(&[
        (
            "listener.name.sasl_ssl.sasl.oauthbearer.jwks.endpoint.url",
            &url,
        ),
        ("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", "1"),
    ])
    .await;
    let bearer = |token| security.tls().with_sasl(Sasl::Bearer(token));
    let [old, new, forged] = ["old", "new", "old"].map(SigningKey::es256);
    assert!(is_disconnected(broker.address, &bearer(old.token("alice"))).await);

    *document.lock().unwrap() = Some(jwks(&[&old]));
    let mut connection = eventually_connects(broker.address, &bearer(old.token("alice"))).await;
    let lifetime_ms = connection
        .log_in(&Sasl::Bearer(old.sign(&claims("alice", 600))))
        .await
        .unwrap();
    assert!((1..=600_000).contains(&lifetime_ms), "{lifetime_ms}");
    let mut foreign = claims("alice", 600);
    foreign["aud"] = "another-service".into();
    for token in [
        forged.token("alice"),
        old.sign(&claims("alice", -60)),
        old.sign(&foreign),
        "text".into(),
    ] {
        assert_eq!(
            refusal(broker.address, &bearer(token)).await,
            r#"{"status":"invalid_token"}"#
        );
    }

    *document.lock().unwrap() = Some(jwks(&[&new]));
    eventually_connects(broker.address, &bearer(new.token("alice"))).await;
    *document.lock().unwrap() = None;
    refusal(broker.address, &bearer(old.token("alice"))).await;
    Connection::open_as(broker.address, &bearer(new.token("alice")))
        .await
        .unwrap();
    let log = broker.log();
    assert!(log.contains("HTTP 503") && !log.contains("eyJ"), "{log}");
}

#[tokio::test]
async fn a_starting_node_does_not_refuse_a_user_that_it_has_not_loaded() {
    let (security, mut cluster) = (Security::generate(), Cluster::prepare(&[]));
    cluster.secure(&security);
    // Without a quorum, the node never finishes starting.
    cluster.node(1).spawn();
    let address = cluster.node(1).address;
    eventually_connects(address, &security.user(ADMIN)).await;
    let sasl = Sasl::scram(Scram::Sha512, "alice", "secret");
    assert!(is_disconnected(address, &security.tls().with_sasl(sasl)).await);
}

/// The nodes are in the middle of a password rotation, and their user has no stored credential.
#[tokio::test]
async fn nodes_form_a_cluster_with_the_scram_passwords_of_their_jaas_entries() {
    let (security, mut cluster) = (Security::generate(), Cluster::prepare(&[]));
    cluster.secure(&security);
    for (id, (own, alternate)) in
        NODES
            .into_iter()
            .zip([("old", "new"), ("new", "old"), ("new", "old")])
    {
        let entry = format!(
            "{SCRAM_MODULE} required username=node password={own} alternate_password={alternate};"
        );
        cluster.node(id).set_all([
            ("sasl.mechanism.inter.broker.protocol", "SCRAM-SHA-512"),
            ("sasl.mechanism.controller.protocol", "SCRAM-SHA-512"),
            (
                "listener.name.controller.sasl.enabled.mechanisms",
                "SCRAM-SHA-512",
            ),
            (
                "listener.name.controller.scram-sha-512.sasl.jaas.config",
                &entry,
            ),
            (
                "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config",
                &entry,
            ),
            ("super.users", "User:admin;User:node"),
            (
                "ottla.scram.initial.users",
                "SCRAM-SHA-512=[name=admin,password=first-secret]",
            ),
        ]);
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    let login = |user, password| {
        security
            .tls()
            .with_sasl(Sasl::scram(Scram::Sha512, user, password))
    };
    for id in NODES {
        let mut admin =
            eventually_connects(cluster.node(id).address, &login("admin", "first-secret")).await;
        // Two of the three nodes forward this to the controller.
        admin
            .set_scram_password(Scram::Sha512, &format!("user-{id}"), "secret")
            .await
            .unwrap();
    }
    let address = cluster.node(1).address;
    let mut user = eventually_connects(address, &login("user-3", "secret")).await;
    let mut node = Connection::open_as(address, &login("node", "new"))
        .await
        .unwrap();
    assert_eq!(
        describe(&mut node, &["node"]).await[0].1,
        RESOURCE_NOT_FOUND
    );
    assert_eq!(
        alter(
            &mut cluster.connect(2).await,
            vec![deletion("user-3", 2)],
            vec![]
        )
        .await[0]
            .1,
        0
    );
    user.wait_until_closed().await.unwrap();
}
