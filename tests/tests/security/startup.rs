//! What a secured node starts with: its stores, its secrets, and the listeners that a migration opens.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::Connection;
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::security::{ADMIN, Login, Scram, Security};

use super::listeners::{refusal, set_dynamic};

#[tokio::test]
async fn a_migration_opens_only_the_listeners_that_it_names() {
    let (mut broker, security) = (Broker::prepare(&[]), Security::generate());
    broker.secure(&security);
    let migrating = free_address();
    broker.set(
        "listeners",
        &format!("{},SSL://{migrating}", broker.listener()),
    );
    broker.set("ottla.security.migration", "prepare");
    assert!(
        broker
            .refusal()
            .await
            .contains("set ottla.security.migration.listeners")
    );
    broker.set("ottla.security.migration.listeners", "ssl");
    broker.restart().await;
    let in_plaintext = async |address| {
        let opened = Connection::open_as(address, &Login::default()).await;
        opened.unwrap().api_versions().await
    };
    in_plaintext(migrating).await.unwrap();
    assert_eq!(refusal(in_plaintext(broker.address).await), None);
}

/// The salt and iteration count of a user's challenge.
async fn salt(address: SocketAddr, security: &Security, user: &str) -> String {
    let mut connection = Connection::open_as(address, &security.tls()).await.unwrap();
    connection.sasl_handshake("SCRAM-SHA-512").await.unwrap();
    let response = connection
        .sasl_authenticate(format!("n,,n={user},r=nonce"))
        .await
        .unwrap();
    let challenge = std::str::from_utf8(&response.auth_bytes).unwrap();
    challenge.split_once(",s=").unwrap().1.to_owned()
}

#[tokio::test]
async fn an_unknown_user_has_one_salt_on_all_nodes_and_after_a_restart() {
    let (mut cluster, security) = Cluster::start_secured(&[]).await;
    let (mut other_cluster, addresses) = (
        Broker::prepare(&[]),
        NODES.map(|id| cluster.node(id).address),
    );
    other_cluster.secure(&security);
    other_cluster.restart().await;
    for address in [addresses[0], other_cluster.address] {
        let mut admin = security.connect(address, ADMIN).await;
        admin
            .set_scram_password(Scram::Sha512, "dave", "secret")
            .await
            .unwrap();
    }
    // Nodes agree on a user's salt once they all have the user, and with it the key.
    wait_for("the user on all nodes", async || {
        let mut salts = BTreeSet::new();
        for address in addresses {
            salts.insert(salt(address, &security, "dave").await);
        }
        (salts.len() == 1).then_some(()).ok_or(format!("{salts:?}"))
    })
    .await;
    let decoy = salt(addresses[0], &security, "nobody").await;
    cluster.node(1).kill9();
    cluster.node(1).restart().await;
    for address in addresses {
        assert_eq!(salt(address, &security, "nobody").await, decoy);
    }
    assert_ne!(salt(addresses[0], &security, "somebody").await, decoy);
    assert_ne!(
        salt(other_cluster.address, &security, "nobody").await,
        decoy
    );
}

#[tokio::test]
async fn a_restarted_broker_prefers_its_dynamic_key_store() {
    const LOCATION: &str = "listener.name.sasl_ssl.ssl.keystore.location";
    let (mut broker, security) = (Broker::prepare(&[]), Security::generate());
    broker.secure(&security);
    let (address, host) = (broker.address, broker.address.ip().to_string());
    let [old, new] = [(); 2].map(|()| security.authority.issue("CN=broker", &[&host]));
    broker.set(LOCATION, &security.write("old.pem", old.pem()));
    broker.restart().await;
    let served = async || {
        security
            .connect(address, ADMIN)
            .await
            .tls()
            .unwrap()
            .peer_certificate()
            .unwrap()
    };
    let store = security.write("new.pem", new.pem());
    let mut admin = security.connect(address, ADMIN).await;
    assert_eq!(set_dynamic(&mut admin, &[(LOCATION, &store)]).await.0, 0);
    wait_for("the new certificate", async || {
        (served().await == new.certificate)
            .then_some(())
            .ok_or("the old one".to_owned())
    })
    .await;

    broker.kill9();
    std::fs::remove_file(security.path("old.pem")).unwrap();
    broker.restart().await;
    assert_eq!(served().await, new.certificate);

    broker.kill9();
    std::fs::remove_file(store).unwrap();
    let log = broker.refusal().await;
    assert!(log.contains("new.pem") && log.contains("old.pem"), "{log}");
    security.write("old.pem", old.pem());
    broker.restart().await;
    assert_eq!(served().await, old.certificate);
}

#[tokio::test]
async fn the_variables_of_kafkas_image_name_files_in_its_secrets_directory() {
    let mut broker = Broker::prepare(&[]);
    let listener = format!("SSL://{}", broker.address);
    broker.set_all([
        ("listeners", &*listener),
        ("inter.broker.listener.name", "SSL"),
    ]);
    broker.set_environment("KAFKA_ADVERTISED_LISTENERS", &listener);
    broker.set_environment("KAFKA_SSL_KEYSTORE_FILENAME", "ottla-test.jks");
    let log = broker.refusal().await;
    assert!(
        log.contains("ssl.keystore.location: /etc/kafka/secrets/ottla-test.jks"),
        "{log}"
    );
    broker.set_environment("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ottla-test-credentials");
    let log = broker.refusal().await;
    assert!(
        log.contains("KAFKA_SSL_KEYSTORE_CREDENTIALS must name a file in /etc/kafka/secrets"),
        "{log}"
    );
}
