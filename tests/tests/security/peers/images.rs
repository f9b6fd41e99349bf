//! The secured set-ups that Apache Kafka and Bitnami publish for their images, with local addresses and stores.

use std::net::SocketAddr;

use ottla_tests::batch::Batch;
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::{Connection, FetchAsk, Topic, checked};
use ottla_tests::cluster::{Cluster, NODES};
use ottla_tests::places::{Places, settled};
use ottla_tests::security::{Login, Sasl, Scram, Security};

use super::{Outcome, methods, try_call};

const PROTOCOLS: &str = "listener.security.protocol.map";
const INTER_BROKER: &str = "inter.broker.listener.name";

/// Creates a topic, which needs the metadata to reach the brokers, then produces and consumes.
async fn carry_records(places: Places, name: &str) {
    let mut admin = Connection::open(places.brokers()[0]).await.unwrap();
    let topic = Topic {
        name,
        partitions: 1,
        configs: &[],
    };
    admin.create_topic(topic).await.unwrap();
    let fetched = settled("a record is produced and fetched", async || {
        let mut leader = places.leader(name, 0).await?;
        let produced = leader
            .produce(name, 0, Batch::filled(1, 100).encode())
            .await?;
        let offset = checked("Produce", produced.error_code, produced.base_offset)?;
        let fetched = leader.fetch(FetchAsk::of(name, 0, offset)).await?;
        checked("Fetch", fetched.error_code, fetched.records)
    })
    .await;
    assert!(fetched.is_some_and(|records| records.len() > 100));
}

async fn assert_closed_to_peers(address: SocketAddr, logins: &[Login]) {
    for login in logins {
        for method in methods() {
            assert_eq!(
                try_call(address, login, &method).await,
                Outcome::Closed,
                "{method}"
            );
        }
    }
}

/// Three brokers with the listeners `names`, of which the first is for nodes, and three controllers without any security
/// setting. Returns the addresses of the second listener too.
fn isolated(names: [&str; 2], protocol: &str) -> (Cluster, [SocketAddr; 3]) {
    let (mut cluster, others) = (Cluster::prepare_apart(&[]), NODES.map(|_| free_address()));
    let [internal, external] = names;
    for (id, other) in NODES.into_iter().zip(others) {
        let broker = cluster.node(id);
        let listeners = format!("{internal}://{},{external}://{other}", broker.address);
        broker.set_all([
            (
                PROTOCOLS,
                &*format!("CONTROLLER:PLAINTEXT,{internal}:{protocol},{external}:{protocol}"),
            ),
            ("listeners", &listeners),
            ("advertised.listeners", &listeners),
            (INTER_BROKER, internal),
        ]);
        for process in cluster.on_host(id) {
            process.set_environment("CLUSTER_ID", "4L6g3nShT-eMCtK--X86sw");
        }
    }
    (cluster, others)
}

#[tokio::test]
async fn kafkas_isolated_controllers_serve_brokers_with_sasl() {
    let security = Security::generate();
    let (mut cluster, others) =
        isolated(["SASL_PLAINTEXT", "SASL_PLAINTEXT_HOST"], "SASL_PLAINTEXT");
    let jaas = r#"KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required
        username="admin" password="admin-secret" user_admin="admin-secret" user_alice="alice-secret"; };"#;
    let options = format!(
        "-Djava.security.auth.login.config={}",
        security.write("jaas.conf", jaas)
    );
    let login = |password| Login::default().with_sasl(Sasl::plain("alice", password));
    for id in NODES {
        cluster.controller_beside(id).unwrap().set(INTER_BROKER, "");
        let broker = cluster.node(id);
        broker.set_environment("KAFKA_SASL_ENABLED_MECHANISMS", "PLAIN");
        broker.set_environment("KAFKA_SASL_MECHANISM_INTER_BROKER_PROTOCOL", "PLAIN");
        broker.set_environment("KAFKA_OPTS", &options);
        broker.set_login(login("alice-secret"));
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    carry_records(cluster.places(), "first").await;
    for address in [cluster.node(1).address, others[0]] {
        assert_closed_to_peers(address, &[Login::default(), login("wrong")]).await;
    }

    for id in NODES {
        let controller = cluster.controller_beside(id).unwrap();
        controller.kill9();
        controller.restart().await;
    }
    cluster.node(1).terminate().await;
    cluster.node(1).restart().await;
    cluster.wait_until_whole().await;
    carry_records(cluster.places(), "second").await;
}

/// The controllers have `inter.broker.listener.name=PLAINTEXT`, as in an earlier version of the example.
#[tokio::test]
async fn kafkas_isolated_controllers_serve_brokers_with_mutual_tls() {
    let security = Security::generate();
    let (mut cluster, others) = isolated(["SSL-INTERNAL", "SSL"], "SSL");
    let host = cluster.node(1).address.ip().to_string();
    let store = security.write(
        "broker.p12",
        security
            .authority
            .issue("CN=broker", &[&host])
            .pkcs12("secret"),
    );
    let client = security
        .tls()
        .with_certificate(&security.authority.issue("CN=client", &[]));
    for id in NODES {
        for (variable, value) in [
            ("KAFKA_SECURITY_PROTOCOL", "SSL"),
            ("KAFKA_SSL_KEYSTORE_LOCATION", &store),
            ("KAFKA_SSL_KEYSTORE_PASSWORD", "secret"),
            ("KAFKA_SSL_TRUSTSTORE_LOCATION", &security.trust_store()),
            ("KAFKA_SSL_CLIENT_AUTH", "required"),
            ("KAFKA_SSL_ENDPOINT_IDENTIFICATION_ALGORITHM", ""),
        ] {
            cluster.node(id).set_environment(variable, value);
        }
        cluster.node(id).set_login(client.clone());
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    carry_records(cluster.places(), "records").await;
    for address in [cluster.node(1).address, others[0]] {
        assert_closed_to_peers(address, &[Login::default(), security.tls()]).await;
    }
}

/// The variables of the secured example in the README of Bitnami's image.
fn use_bitnamis_variables(node: &mut Broker, security: &Security, mechanism: &str) {
    let directory = security.path("").display().to_string();
    for (variable, value) in [
        ("KAFKA_CLIENT_LISTENER_NAME", "SASL_SSL"),
        ("KAFKA_CFG_SASL_MECHANISM_CONTROLLER_PROTOCOL", "PLAIN"),
        ("KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL", mechanism),
        ("KAFKA_CONTROLLER_USER", "controller_user"),
        ("KAFKA_CONTROLLER_PASSWORD", "controller_password"),
        ("KAFKA_INTER_BROKER_USER", "interbroker_user"),
        ("KAFKA_INTER_BROKER_PASSWORD", "interbroker_password"),
        ("KAFKA_CLIENT_USERS", "user"),
        ("KAFKA_CLIENT_PASSWORDS", "password"),
        ("KAFKA_TLS_TYPE", "JKS"),
        ("KAFKA_CERTIFICATE_PASSWORD", "certificatePassword123"),
        ("KAFKA_MOUNTED_CONF_DIR", &directory),
    ] {
        node.set_environment(variable, value);
    }
    node.set(PROTOCOLS, "CONTROLLER:SASL_PLAINTEXT,SASL_SSL:SASL_SSL");
    node.set(INTER_BROKER, "SASL_SSL");
}

#[tokio::test]
async fn bitnamis_variables_secure_combined_and_dedicated_nodes_full_only() {
    for (mut cluster, mechanism) in [
        (Cluster::prepare(&[]), "PLAIN"),
        (Cluster::prepare_apart(&[]), "SCRAM-SHA-512"),
    ] {
        let security = Security::generate();
        let (address, voters) = (cluster.node(1).address, cluster.voters().to_vec());
        let identity = security
            .authority
            .issue("CN=kafka", &[&address.ip().to_string()]);
        std::fs::create_dir(security.path("certs")).unwrap();
        security.write(
            "certs/kafka.keystore.jks",
            identity.pkcs12("certificatePassword123"),
        );
        security.write("certs/kafka.truststore.jks", security.authority.pem());
        let plain = |user, password| Login::default().with_sasl(Sasl::plain(user, password));
        let client = |password| security.tls().with_sasl(Sasl::plain("user", password));
        for (id, voter) in NODES.into_iter().zip(&voters) {
            let own = format!("SASL_SSL://{}", cluster.node(id).address);
            let listeners = match cluster.controller_beside(id) {
                Some(controller) => {
                    controller.set_login(plain("controller_user", "controller_password"));
                    own.clone()
                }
                None => format!("{own},CONTROLLER://{voter}"),
            };
            cluster
                .on_host(id)
                .for_each(|node| use_bitnamis_variables(node, &security, mechanism));
            cluster
                .node(id)
                .set_all([("listeners", &*listeners), ("advertised.listeners", &own)]);
            cluster.node(id).set_login(client("password"));
        }
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        carry_records(cluster.places(), "records").await;
        for hash in [Scram::Sha256, Scram::Sha512] {
            let login = security
                .tls()
                .with_sasl(Sasl::scram(hash, "user", "password"));
            Connection::open_as(address, &login).await.unwrap();
        }
        assert_closed_to_peers(
            address,
            &[Login::default(), security.tls(), client("bitnami")],
        )
        .await;
        let strangers = [
            Login::default(),
            plain("user", "password"),
            plain("controller_user", "bitnami"),
        ];
        assert_closed_to_peers(voters[0], &strangers).await;
    }
}
