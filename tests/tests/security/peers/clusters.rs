//! Clusters whose nodes authenticate to each other, and the rolling path from plaintext.

use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::{Connection, Topic, code};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::load::{Load, Shape};
use ottla_tests::random::Random;
use ottla_tests::security::{
    ADMIN, Login, Operation, Resource, Sasl, Scram, Security, allowing, password,
};

use crate::security::listeners::{metric, refusal};

const SHAPE: Shape = Shape {
    producers: 3,
    readers: 1,
    partitions: 3,
    batch_records: 8,
    value_bytes: 200,
    one_fat_in: 20,
    fat_bytes: 200_000,
};
const AUTHORIZER: (&str, &str) = (
    "authorizer.class.name",
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
);
const PROTOCOLS: &str = "listener.security.protocol.map";

async fn start_load(cluster: &Cluster) -> Load {
    let mut load = Load::start(cluster.places(), "load", SHAPE, &mut Random::new(1)).await;
    progress(&mut load).await;
    load
}

async fn progress(load: &mut Load) {
    let before = load.acknowledged_batches();
    load.allow(30);
    load.wait_for_acknowledged(before + 30).await;
}

async fn fail_over_and_restart(mut cluster: Cluster) {
    let mut load = start_load(&cluster).await;
    let controller = cluster.controller(1, None).await;
    cluster.node(controller).kill9();
    progress(&mut load).await;
    for id in NODES.into_iter().filter(|id| *id != controller) {
        cluster.node(id).kill9();
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    progress(&mut load).await;
    load.stop().await.check().await;
}

/// Mutual TLS on both listeners, which keep their names. `subject` is the node's principal.
fn use_mutual_tls(node: &mut Broker, security: &Security, subject: &str) {
    node.set_all(security.tls_settings(node.address.ip()));
    node.set("ssl.keystore.location", &issue(node, security, subject));
    node.set_all([
        (PROTOCOLS, "PLAINTEXT:SSL,CONTROLLER:SSL"),
        ("ssl.client.auth", "required"),
        ("ssl.principal.mapping.rules", "RULE:^CN=(.*)$/$1/"),
        AUTHORIZER,
    ]);
    let admin = security.authority.issue("CN=admin", &[]);
    node.set_login(security.tls().with_certificate(&admin));
}

/// Writes or renews a node's key store.
fn issue(node: &Broker, security: &Security, subject: &str) -> String {
    let identity = security
        .authority
        .issue(&format!("CN={subject}"), &[&node.address.ip().to_string()]);
    security.write(&format!("{subject}.pem"), identity.pem())
}

fn scram_entry(password: &str) -> String {
    format!(
        r#"org.apache.kafka.common.security.scram.ScramLoginModule required username="admin" password="{password}";"#
    )
}

/// SASL_SSL with SCRAM on both listeners, which keep their names.
fn use_scram(node: &mut Broker, security: &Security) {
    node.set_all(security.tls_settings(node.address.ip()));
    let entry = scram_entry(&password(ADMIN));
    node.set_all([
        (PROTOCOLS, "PLAINTEXT:SASL_SSL,CONTROLLER:SASL_SSL"),
        ("sasl.enabled.mechanisms", "SCRAM-SHA-512"),
        ("sasl.mechanism.inter.broker.protocol", "SCRAM-SHA-512"),
        ("sasl.mechanism.controller.protocol", "SCRAM-SHA-512"),
        (
            "listener.name.plaintext.scram-sha-512.sasl.jaas.config",
            &entry,
        ),
        (
            "listener.name.controller.scram-sha-512.sasl.jaas.config",
            &entry,
        ),
        ("super.users", "User:admin"),
        AUTHORIZER,
    ]);
}

fn scram_login(security: &Security, user: &str) -> Login {
    security
        .tls()
        .with_sasl(Sasl::scram(Scram::Sha512, user, &password(user)))
}

async fn wait_for_log(cluster: &Cluster, id: i32, text: &str) {
    let is_logged = async || {
        cluster
            .log(id)
            .contains(text)
            .then_some(())
            .ok_or_else(|| cluster.log(id))
    };
    wait_for(text, is_logged).await;
}

#[tokio::test]
async fn scram_from_empty_disks_through_a_failover_and_a_restart() {
    let (mut cluster, security) = (Cluster::prepare(&[]), Security::generate());
    for id in NODES {
        use_scram(cluster.node(id), &security);
        cluster.node(id).set_login(scram_login(&security, ADMIN));
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    fail_over_and_restart(cluster).await;
}

#[tokio::test]
async fn sasl_plaintext_from_empty_disks_through_a_failover_and_a_restart_full_only() {
    let (mut cluster, security) = (Cluster::prepare(&[]), Security::generate());
    let login =
        |password: &str| Login::default().with_sasl(Sasl::scram(Scram::Sha512, ADMIN, password));
    for id in NODES {
        use_scram(cluster.node(id), &security);
        cluster.node(id).set(
            PROTOCOLS,
            "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
        );
        cluster.node(id).set_login(login(&password(ADMIN)));
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    for address in [cluster.node(1).address, cluster.voters()[0]] {
        let wrong = Connection::open_as(address, &login("wrong")).await;
        assert_eq!(refusal(wrong), Some(code::SASL_AUTHENTICATION_FAILED));
        let mut anonymous = Connection::open_as(address, &Login::default())
            .await
            .unwrap();
        assert_eq!(refusal(anonymous.metadata("load").await), None);
    }
    fail_over_and_restart(cluster).await;
}

#[tokio::test]
async fn mutual_tls_from_empty_disks_through_a_renewal_a_failover_and_a_restart_full_only() {
    let (mut cluster, security) = (Cluster::prepare(&[]), Security::generate());
    cluster.name_addresses_only();
    for id in NODES {
        use_mutual_tls(cluster.node(id), &security, &format!("node{id}"));
        cluster
            .node(id)
            .set("super.users", "User:admin;User:node1;User:node2;User:node3");
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    for id in NODES {
        let served = cluster.connect(id).await.tls().unwrap().peer_certificate();
        issue(cluster.node(id), &security, &format!("node{id}"));
        wait_for("the renewed certificate", async || {
            let is_renewed = cluster.connect(id).await.tls().unwrap().peer_certificate() != served;
            is_renewed.then_some(()).ok_or("the old one".to_owned())
        })
        .await;
    }
    fail_over_and_restart(cluster).await;
}

#[tokio::test]
async fn nodes_with_acls_instead_of_super_users_join_and_restart_full_only() {
    let (mut cluster, security) = (Cluster::prepare(&[]), Security::generate());
    for id in NODES {
        use_mutual_tls(cluster.node(id), &security, "node");
        cluster.node(id).set("super.users", "User:admin;User:node");
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    let acls = ["node", "newcomer"]
        .map(|user| allowing(user, Operation::ClusterAction, Resource::Cluster));
    // Each node has applied them once it responds.
    for id in NODES {
        cluster
            .connect(id)
            .await
            .create_acls(&acls[..1])
            .await
            .unwrap();
    }
    cluster.stop_all().await;
    for id in NODES {
        cluster.node(id).set("super.users", "User:admin");
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;

    let newcomer = cluster.add_broker();
    use_mutual_tls(cluster.node(newcomer), &security, "newcomer");
    cluster.node(newcomer).spawn();
    wait_for_log(&cluster, newcomer, "User:newcomer needs CLUSTER_ACTION").await;
    cluster
        .connect(1)
        .await
        .create_acls(&acls[1..])
        .await
        .unwrap();
    cluster.node(newcomer).wait_until_up().await;
}

#[tokio::test]
async fn dedicated_controllers_need_no_inter_broker_settings_full_only() {
    let (mut cluster, security) = (Cluster::prepare_apart(&[]), Security::generate());
    for id in NODES {
        cluster.node(id).secure(&security);
        let controller = cluster.controller_beside(id).unwrap();
        let mut settings = security.broker_settings(controller.address.ip());
        settings.retain(|(key, _)| !key.contains("sasl_ssl") && !key.contains("inter.broker"));
        controller.set_all(settings);
        controller.set_all([
            (PROTOCOLS, "CONTROLLER:SASL_SSL"),
            ("inter.broker.listener.name", ""),
        ]);
        controller.set_login(security.user(ADMIN));
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    // Every request for the controller is forwarded here, with its principal.
    let acl = allowing("alice", Operation::Create, Resource::Topic("orders"));
    cluster.connect(1).await.create_acls(&[acl]).await.unwrap();
    let mut alice = security.connect(cluster.node(1).address, "alice").await;
    let topic = |name| Topic {
        name,
        partitions: 1,
        configs: &[],
    };
    alice.create_topic(topic("orders")).await.unwrap();
    assert_eq!(
        refusal(alice.create_topic(topic("other")).await),
        Some(code::TOPIC_AUTHORIZATION_FAILED)
    );
}

#[tokio::test]
async fn both_nodes_log_a_wrong_password() {
    let (mut cluster, security) = (Cluster::prepare(&[]), Security::generate());
    for id in [1, 2] {
        use_scram(cluster.node(id), &security);
    }
    cluster.node(2).set(
        "listener.name.controller.scram-sha-512.sasl.jaas.config",
        &scram_entry("wrong"),
    );
    cluster.node(1).spawn();
    cluster.node(2).spawn();
    wait_for_log(&cluster, 1, "failed authentication").await;
    wait_for_log(&cluster, 2, "failed to authenticate to a peer").await;
    let failures = cluster.log(2);
    assert!(failures.contains("Authentication failed"), "{failures}");
}

/// Restarts the nodes one by one. Records are acknowledged while each is down.
async fn roll(cluster: &mut Cluster, load: &mut Load, change: impl Fn(i32, &mut Broker)) {
    for id in NODES {
        cluster.node(id).terminate().await;
        progress(load).await;
        change(id, cluster.node(id));
        cluster.node(id).spawn();
        cluster.wait_until_whole().await;
    }
}

#[tokio::test]
async fn a_plaintext_cluster_is_secured_in_three_rolling_restarts_full_only() {
    const MIGRATION: &str = "ottla.security.migration";
    let (mut cluster, security) = (Cluster::start(&[]).await, Security::generate());
    let (metrics, controller) = (free_address(), cluster.voters()[0]);
    let mut load = start_load(&cluster).await;
    cluster
        .node(1)
        .set("ottla.metrics.listener", &metrics.to_string());
    let plaintext = async |listener| {
        metric(
            metrics,
            "ottla_plaintext_connections",
            &[("listener", listener)],
        )
        .await
    };

    roll(&mut cluster, &mut load, |_, node| {
        use_scram(node, &security);
        node.set_all([
            ("super.users", "User:admin;User:ANONYMOUS"),
            (MIGRATION, "prepare"),
            ("ottla.security.migration.listeners", "PLAINTEXT,CONTROLLER"),
        ]);
    })
    .await;
    assert!(plaintext("PLAINTEXT").await > 0.0);
    let mut admin = cluster.connect(1).await;
    admin
        .set_scram_password(Scram::Sha512, "alice", &password("alice"))
        .await
        .unwrap();
    drop(admin);

    roll(&mut cluster, &mut load, |_, node| {
        node.set(MIGRATION, "switch");
        node.set_login(scram_login(&security, ADMIN));
    })
    .await;
    let address = cluster.node(1).address;
    assert_eq!(
        (plaintext("PLAINTEXT").await, plaintext("CONTROLLER").await),
        (0.0, 0.0)
    );
    let mut client = Connection::open_as(address, &Login::default())
        .await
        .unwrap();
    client.api_versions().await.unwrap();

    roll(&mut cluster, &mut load, |_, node| {
        node.set_all([("super.users", "User:admin"), (MIGRATION, "off")])
    })
    .await;
    for address in [address, controller] {
        let mut client = Connection::open_as(address, &Login::default())
            .await
            .unwrap();
        assert_eq!(refusal(client.api_versions().await), None);
    }
    Connection::open_as(address, &scram_login(&security, "alice"))
        .await
        .unwrap();
    load.stop().await.check().await;
}

#[tokio::test]
async fn brokers_move_to_an_additional_secured_listener_full_only() {
    let (mut cluster, security) = (Cluster::start(&[]).await, Security::generate());
    let (secured, voters) = (NODES.map(|_| free_address()), cluster.voters().to_vec());
    let mut load = start_load(&cluster).await;
    roll(&mut cluster, &mut load, |id, node| {
        let at = id as usize - 1;
        let advertised = format!("{},SSL://{}", node.listener(), secured[at]);
        node.set_all(security.tls_settings(node.address.ip()));
        node.set_all([
            (
                "listeners",
                &*format!("{advertised},CONTROLLER://{}", voters[at]),
            ),
            ("advertised.listeners", &advertised),
            (
                PROTOCOLS,
                "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL",
            ),
            ("ssl.client.auth", "required"),
            ("ottla.peer.extra.listeners", "PLAINTEXT,SSL"),
        ]);
    })
    .await;
    roll(&mut cluster, &mut load, |_, node| {
        node.set("inter.broker.listener.name", "SSL")
    })
    .await;
    roll(&mut cluster, &mut load, |_, node| {
        node.set("ottla.peer.extra.listeners", "")
    })
    .await;
    load.stop().await.check().await;
    for id in NODES {
        assert!(
            !cluster.log(id).contains("refused a peer connection"),
            "{}",
            cluster.log(id)
        );
    }
}
