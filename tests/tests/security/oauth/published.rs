//! The shapes of published Keycloak and Strimzi set-ups, with a local identity provider.

use std::process::{Command, Output};

use ottla_tests::batch::{Batch, read_all};
use ottla_tests::broker::{Broker, binary, free_address};
use ottla_tests::client::{Connection, FetchAsk};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::security::{Authority, Login, Sasl, Security};
use serde_json::json;

use super::provider::Provider;
use super::refusal;
use crate::connect::worker::Worker;
use crate::security::audit::{LOGINS, recorded};
use crate::security::records::create;

const MODULE: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";
const KAFKA_VALIDATOR: &str =
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler";
const VALIDATOR: &str = "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler";
const LOGIN: &str = "io.strimzi.kafka.oauth.client.JaasClientOauthLoginCallbackHandler";
const BUILDER: &str = "io.strimzi.kafka.oauth.server.OAuthKafkaPrincipalBuilder";

fn pairs(lines: &str) -> impl Iterator<Item = (&str, &str)> {
    lines
        .lines()
        .map(|line| line.trim().split_once('=').unwrap())
}

fn bearer(token: String) -> Login {
    Login::default().with_sasl(Sasl::Bearer(token))
}

/// A combined node whose clients use the listener `client`. `variables` are lines of `NAME=value`.
fn node(provider: &Provider, client: &str, variables: &str) -> Broker {
    let (mut broker, controller) = (Broker::prepare(&[]), free_address());
    let listeners = format!(
        "{client}://{},CONTROLLER://{controller},BROKER://{}",
        broker.address,
        free_address()
    );
    broker.set("listeners", &listeners);
    let common = format!(
        "KAFKA_PROCESS_ROLES=broker,controller
         KAFKA_NODE_ID=1
         KAFKA_CONTROLLER_QUORUM_VOTERS=1@{controller}
         KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER
         KAFKA_INTER_BROKER_LISTENER_NAME=BROKER
         KAFKA_LISTENER_SECURITY_PROTOCOL_MAP={client}:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT,BROKER:PLAINTEXT
         KAFKA_SASL_ENABLED_MECHANISMS=OAUTHBEARER"
    );
    for (name, value) in pairs(&common).chain(pairs(variables)) {
        broker.set_environment(name, value);
    }
    broker.set_login(bearer(provider.token("app")));
    broker
}

/// Starts the broker, writes and reads a record, and checks who the client was.
async fn carries_a_record(broker: &mut Broker, principal: &str) {
    broker.restart().await;
    let mut client = Connection::open(broker.address).await.unwrap();
    create(&mut client, "events").await;
    let produced = client
        .produce("events", 0, Batch::filled(1, 7).encode())
        .await;
    assert_eq!(produced.unwrap().error_code, 0);
    let fetched = client.fetch(FetchAsk::of("events", 0, 0)).await.unwrap();
    assert_eq!(
        read_all(fetched.records.unwrap()).unwrap()[0].records.len(),
        1
    );
    recorded(broker.address, LOGINS, json!({"principal": principal})).await;
    assert!(!broker.log().contains("-secret"), "{}", broker.log());
}

fn jaas_file(security: &Security) -> String {
    let file = security.write("jaas.conf", format!("KafkaServer {{ {MODULE}; }};"));
    format!(
        "KAFKA_OPTS=-Djava.security.auth.login.config={file} -Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=*"
    )
}

#[tokio::test]
async fn keycloak_with_the_keys_of_a_client() {
    let (provider, security) = (Provider::start(None).await, Security::generate());
    let variables = format!(
        "KAFKA_SASL_OAUTHBEARER_JWKS_ENDPOINT_URL={}
         KAFKA_SASL_OAUTHBEARER_TOKEN_ENDPOINT_URL={}
         KAFKA_SASL_OAUTHBEARER_CLIENT_ID=broker
         KAFKA_SASL_OAUTHBEARER_CLIENT_SECRET=broker-secret
         KAFKA_SASL_OAUTHBEARER_EXPECTED_AUDIENCE=account
         KAFKA_LISTENER_NAME_OIDC_OAUTHBEARER_SASL_SERVER_CALLBACK_HANDLER_CLASS={KAFKA_VALIDATOR}
         {}",
        provider.keys_url(),
        provider.token_url(),
        jaas_file(&security),
    );
    let mut broker = node(&provider, "OIDC", &variables);
    carries_a_record(&mut broker, "User:id-of-app").await;
    assert!(
        broker
            .log()
            .contains("sasl.oauthbearer.client.id is ignored")
    );
}

#[tokio::test]
async fn keycloak_with_keys_that_kafka_does_not_have() {
    let (provider, security) = (Provider::start(None).await, Security::generate());
    let own = "KAFKA_LISTENER_NAME_EXTERNAL__SASL";
    let variables = format!(
        "{own}_SASL_ENABLED_MECHANISMS=OAUTHBEARER
         {own}_OAUTHBEARER_SUB_CLAIM_NAME=sub
         {own}_OAUTHBEARER_SASL_SERVER_CALLBACK_HANDLER_CLASS={KAFKA_VALIDATOR}
         {own}_SASL_OAUTHBEARER_JWT_VALIDATOR_CLASS=org.apache.kafka.common.security.oauthbearer.BrokerJwtValidator
         {own}_OAUTHBEARER_SASL_OAUTHBEARER_METHOD=oidc
         KAFKA_SASL_OAUTHBEARER_JWKS_ENDPOINT_URL={}
         KAFKA_SASL_OAUTHBEARER_SCOPE_CLAIM=scope
         KAFKA_SASL_OAUTHBEARER_EXPECTED_AUDIENCE=kafka
         KAFKA_SASL_OAUTHBEARER_PRINCIPAL_CLAIM_NAME=client_id
         {}",
        provider.keys_url(),
        jaas_file(&security),
    );
    let mut broker = node(&provider, "EXTERNAL_SASL", &variables);
    carries_a_record(&mut broker, "User:id-of-app").await;
    assert!(
        broker
            .log()
            .contains("sasl.oauthbearer.sub.claim.name selects the user")
    );
    broker.kill9();
    broker.set("sasl.oauthbearer.valid.issuer.uri", &provider.issuer);
    assert!(broker.refusal().await.contains("unknown SASL setting"));
}

/// Strimzi's Compose examples: the options are variables, and the controller listener uses PLAIN.
#[tokio::test]
async fn strimzi_with_variables() {
    let provider = Provider::start(None).await;
    let own = "KAFKA_LISTENER_NAME_CLIENT_OAUTHBEARER_SASL";
    let variables = format!(
        r#"KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=CONTROLLER:SASL_PLAINTEXT,CLIENT:SASL_PLAINTEXT,BROKER:PLAINTEXT
         KAFKA_INTER_BROKER_LISTENER_NAME=CLIENT
         KAFKA_SASL_MECHANISM_INTER_BROKER_PROTOCOL=OAUTHBEARER
         KAFKA_SASL_MECHANISM_CONTROLLER_PROTOCOL=PLAIN
         KAFKA_PRINCIPAL_BUILDER_CLASS={BUILDER}
         KAFKA_LISTENER_NAME_CONTROLLER_SASL_ENABLED_MECHANISMS=PLAIN
         KAFKA_LISTENER_NAME_CONTROLLER_PLAIN_SASL_JAAS_CONFIG=org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="pw" user_admin="pw" ;
         {own}_JAAS_CONFIG={MODULE};
         {own}_LOGIN_CALLBACK_HANDLER_CLASS={LOGIN}
         {own}_SERVER_CALLBACK_HANDLER_CLASS={VALIDATOR}
         KAFKA_SUPER_USERS=User:admin,User:service-account-kafka-broker
         OAUTH_CLIENT_ID=kafka-broker
         OAUTH_CLIENT_SECRET=kafka-broker-secret
         OAUTH_TOKEN_ENDPOINT_URI={}
         OAUTH_VALID_ISSUER_URI={}
         OAUTH_JWKS_ENDPOINT_URI={}
         OAUTH_USERNAME_CLAIM=preferred_username
         OAUTH_CLIENT_PORT=set-by-kubernetes
         OAUTH_CLIENT_SECRET_FILE=/read/by/a/script
         OAUTH_CONNECT_TIMEOUT_SECONDS=20"#,
        provider.token_url(),
        provider.issuer,
        provider.keys_url(),
    );
    let mut broker = node(&provider, "CLIENT", &variables);
    carries_a_record(&mut broker, "User:service-account-app").await;
    let mut id_token = provider.claims("app");
    id_token["typ"] = json!("ID");
    refusal(
        broker.address,
        Login::default(),
        &provider.key.sign(&id_token),
    )
    .await;

    broker.kill9();
    broker.set_environment("KAFKA_OPTS", "-Doauth.username.claim=client_id");
    broker.wipe();
    carries_a_record(&mut broker, "User:app").await;
    broker.kill9();
    broker.set_environment("OAUTH_CUSTOM_CLAIM_CHECK", "@.org == 'shop'");
    let log = broker.refusal().await;
    assert!(
        log.contains("oauth.custom.claim.check is not supported"),
        "{log}"
    );
    broker.set_environment("OAUTH_CHECK_AUDIANCE", "true");
    let log = broker.refusal().await;
    assert!(log.contains("did you mean oauth.check.audience?"), "{log}");
    broker.set_environment("KAFKA_OPTS", "-Doauth.check.aud=true");
    let log = broker.refusal().await;
    assert!(log.contains("oauth.check.aud is not an option"), "{log}");
    broker.set_environment("KAFKA_OPTS", "-Doauth.check.isuer=true");
    let log = broker.refusal().await;
    assert!(log.contains("did you mean oauth.check.issuer?"), "{log}");
}

/// Strimzi's README: the options are in the JAAS entry, and nodes log in to each other with tokens.
#[tokio::test]
async fn strimzi_between_nodes() {
    let (provider, mut cluster) = (Provider::start(None).await, Cluster::prepare(&[]));
    let security = Security::generate();
    cluster.secure(&security);
    let entry = format!(
        r#"{MODULE} oauth.client.id="kafka" oauth.client.secret="kafka-secret" oauth.token.endpoint.uri="{}"
           oauth.valid.issuer.uri="{}" oauth.jwks.endpoint.uri="{}" oauth.check.audience="true"
           oauth.username.claim="preferred_username" ;"#,
        provider.token_url(),
        provider.issuer,
        provider.keys_url(),
    );
    for id in NODES {
        let node = cluster.node(id);
        for listener in ["sasl_ssl", "controller"] {
            let prefix = format!("listener.name.{listener}");
            node.set(
                &format!("{prefix}.sasl.enabled.mechanisms"),
                "OAUTHBEARER,PLAIN",
            );
            node.set(&format!("{prefix}.oauthbearer.sasl.jaas.config"), &entry);
            node.set(
                &format!("{prefix}.oauthbearer.sasl.server.callback.handler.class"),
                VALIDATOR,
            );
            node.set(
                &format!("{prefix}.oauthbearer.sasl.login.callback.handler.class"),
                LOGIN,
            );
        }
        node.set("sasl.mechanism.inter.broker.protocol", "OAUTHBEARER");
        node.set("sasl.mechanism.controller.protocol", "OAUTHBEARER");
        node.set("principal.builder.class", BUILDER);
        node.set("super.users", "User:admin;User:service-account-kafka");
        node.set("default.replication.factor", "3");
        node.set("min.insync.replicas", "3");
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    assert_eq!(
        provider.grant("kafka").unwrap(),
        "grant_type=client_credentials"
    );
    create(&mut cluster.connect(1).await, "events").await;
    wait_for("a record on all nodes", async || {
        let mut leader = cluster.connect(cluster.leader(1, "events", 0).await).await;
        let response = leader
            .produce("events", 0, Batch::filled(1, 7).encode())
            .await;
        let code = response.map_err(|error| error.to_string())?.error_code;
        (code == 0).then_some(()).ok_or(format!("error {code}"))
    })
    .await;
}

/// As the Strimzi operator writes a listener, with a provider behind a private certificate authority.
async fn listener_for_clients(security: &Security) -> (Provider, Broker) {
    let provider = Provider::start(Some(&security.authority)).await;
    let own = "KAFKA_LISTENER_NAME_CLIENT_OAUTHBEARER_SASL";
    let variables = format!(
        "{own}_SERVER_CALLBACK_HANDLER_CLASS={VALIDATOR}
         {own}_JAAS_CONFIG={MODULE} unsecuredLoginStringClaim_sub=\"unused\" oauth.valid.issuer.uri=\"{}\" \
         oauth.jwks.endpoint.uri=\"{}\" oauth.username.claim=\"preferred_username\" oauth.config.id=\"CLIENT\" \
         oauth.enable.metrics=\"false\" oauth.ssl.truststore.location=\"{}\" oauth.ssl.truststore.type=\"PEM\";",
        provider.issuer,
        provider.keys_url(),
        security.trust_store(),
    );
    let mut broker = node(&provider, "CLIENT", &variables);
    carries_a_record(&mut broker, "User:service-account-app").await;
    (provider, broker)
}

fn client_keys(options: &str) -> String {
    format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\nsasl.login.callback.handler.class={LOGIN}\n\
         sasl.jaas.config={MODULE} {options} ;"
    )
}

fn credentials(provider: &Provider, client: &str, trust_store: &str) -> String {
    format!(
        "oauth.client.id=\"{client}\" oauth.client.secret=\"{client}-secret\" oauth.token.endpoint.uri=\"{}\" \
         oauth.ssl.truststore.location=\"{trust_store}\"",
        provider.token_url()
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn strimzi_in_a_client_file() {
    let security = Security::generate();
    let (provider, broker) = listener_for_clients(&security).await;
    let list = |options: &str, variables: &str| -> Output {
        let file = security.write("client.properties", client_keys(options));
        let mut command = Command::new(binary());
        command.args(["broker", "list", "--command-config", &file]);
        command.args(["--bootstrap-server", &broker.address.to_string()]);
        command.envs(pairs(variables)).output().unwrap()
    };
    let trusted = security.trust_store();
    let own = credentials(&provider, "team-a", &trusted);
    let variables = format!(
        "OAUTH_CLIENT_ID=team-b\nOAUTH_CLIENT_SECRET=team-b-secret\nOAUTH_TOKEN_ENDPOINT_URI={}\n\
         OAUTH_SSL_TRUSTSTORE_LOCATION={trusted}",
        provider.token_url()
    );
    let file = security.write("a token", provider.token("team-c"));
    for (options, variables, user) in [
        (
            &*format!("{own} oauth.scope=\"a b\" oauth.audience=\"kafka\""),
            "",
            "team-a",
        ),
        ("", &variables, "team-b"),
        (
            &format!("oauth.access.token.location=\"{file}\""),
            "",
            "team-c",
        ),
    ] {
        let output = list(options, variables);
        assert!(output.status.success(), "{output:?}");
        let principal = format!("User:service-account-{user}");
        recorded(broker.address, LOGINS, json!({"principal": principal})).await;
    }
    let grant = provider.grant("team-a").unwrap();
    assert_eq!(
        grant,
        "grant_type=client_credentials&scope=a+b&audience=kafka"
    );

    let foreign = security.write("foreign.pem", Authority::new("foreign").pem());
    for (options, variables, cause) in [
        (
            &*credentials(&provider, "team-d", &foreign),
            "",
            "certificate",
        ),
        (&own, &variables, "would replace the login"),
    ] {
        let output = list(options, variables);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && error.contains(cause) && !error.contains("-secret"),
            "{error}"
        );
    }
    assert_eq!(provider.grant("team-d"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn strimzi_in_a_worker_and_a_connector() {
    let security = Security::generate();
    let (provider, broker) = listener_for_clients(&security).await;
    let login = |client| credentials(&provider, client, &security.trust_store());
    let hook = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let connector = format!(
        "name=hook\nconnector.class=WebhookSink\ntopics=events\nhttp.url=http://{}/\nhttp.authorization.type=none\n\
         value.converter=org.apache.kafka.connect.storage.StringConverter\n\
         consumer.override.sasl.jaas.config={MODULE} {};\n",
        hook.local_addr().unwrap(),
        login("sink"),
    );
    let keys = client_keys(&login("worker"));
    let mut worker = Worker::prepare(broker.address, &Vec::from_iter(pairs(&keys)), &[connector]);
    worker.start();
    let delivery = tokio::time::timeout(std::time::Duration::from_secs(90), hook.accept()).await;
    assert!(delivery.is_ok(), "{}", worker.log());
    recorded(
        broker.address,
        LOGINS,
        json!({"principal": "User:service-account-sink"}),
    )
    .await;
    assert!(!worker.log().contains("-secret"), "{}", worker.log());
}
