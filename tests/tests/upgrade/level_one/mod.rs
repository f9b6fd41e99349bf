//! The state that releases store from `ottla.version` 1 on. Each module writes one kind, and checks that it is usable.

mod access;
mod direct_writes;
mod groups;
mod schemas;
mod transactions;

use std::net::SocketAddr;

use ottla_tests::broker::free_address;
use ottla_tests::client::{CALL_WAIT, Topic};
use ottla_tests::damage::flush_at_start;
use ottla_tests::history::Recorder;
use ottla_tests::places::Places;
use ottla_tests::within;
use ottla_tests::workload::{Session, Tcp, Versions};
use serde_json::json;
use uuid::Uuid;

use super::data_directories::{Nodes, assert_doctor_passes};
use super::features::raise_to_newest;
use super::fixture::{self, Fixture};
use crate::registry::support::Rest;

/// There is no TLS, because a new certificate is not yet valid on a fixture's clock.
const SETTINGS: [(&str, &str); 13] = [
    ("controller.listener.names", "CONTROLLER"),
    (
        "listener.security.protocol.map",
        "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,USERS:SASL_PLAINTEXT",
    ),
    (
        "listener.name.users.sasl.enabled.mechanisms",
        "SCRAM-SHA-256,SCRAM-SHA-512",
    ),
    ("listener.name.users.scram-sha-256.sasl.jaas.config", SCRAM),
    ("listener.name.users.scram-sha-512.sasl.jaas.config", SCRAM),
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("super.users", "User:ANONYMOUS"),
    ("transaction.state.log.num.partitions", "2"),
    ("share.coordinator.state.topic.num.partitions", "2"),
    ("group.share.assignment.interval.ms", "0"),
    ("group.consumer.assignment.interval.ms", "0"),
    ("group.consumer.session.timeout.ms", "600000"),
    ("group.consumer.max.session.timeout.ms", "600000"),
];
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required;";
const ONE_BROKER: &str = "level-1-one-broker";
const THREE_BROKERS: &str = "level-1-three-brokers";

/// Returns each node's SASL listener and schema registry.
fn configure(nodes: &mut Nodes) -> (Vec<SocketAddr>, Vec<Rest>) {
    let controllers = match nodes {
        Nodes::One(broker) => {
            for topic in ["transaction.state.log", "share.coordinator.state.topic"] {
                broker.set(&format!("{topic}.replication.factor"), "1");
                broker.set(&format!("{topic}.min.isr"), "1");
            }
            let controller = free_address();
            broker.set("controller.quorum.voters", &format!("1@{controller}"));
            vec![controller]
        }
        Nodes::Three(cluster) => cluster.voters().to_vec(),
    };
    let (mut logins, mut registries) = (Vec::new(), Vec::new());
    nodes.each(|id, broker| {
        let (login, controller) = (free_address(), controllers[id as usize - 1]);
        let advertised = format!("{},USERS://{login}", broker.listener());
        broker.set_all(SETTINGS);
        broker.set("node.id", &id.to_string());
        broker.set(
            "listeners",
            &format!("{advertised},CONTROLLER://{controller}"),
        );
        broker.set("advertised.listeners", &advertised);
        logins.push(login);
        registries.push(Rest::on(broker, "ottla.rest.allow.unauthenticated=true"));
    });
    (logins, registries)
}

fn session(places: &Places) -> Session<Tcp> {
    Session::new(
        Tcp::new(places.brokers(), CALL_WAIT, &Recorder::default()),
        0,
        0,
    )
}

pub async fn create_topic(places: &Places, name: &str) -> Uuid {
    let topic = Topic {
        name,
        partitions: 1,
        configs: &[("retention.ms", "-1")],
    };
    let mut connection = places.any().await.expect("a connection");
    connection.create_topic(topic).await.expect("a topic")
}

async fn write_fixture(name: &str, mut nodes: Nodes) {
    let (_, registries) = configure(&mut nodes);
    let places = nodes.start().await;
    access::write(&places).await;
    schemas::write(registries[0]).await;
    let classic = transactions::write(&places, "classic", Versions::CLASSIC).await;

    // What precedes this restart is flushed. What follows is in the write-ahead log.
    match &mut nodes {
        Nodes::One(broker) => broker.terminate().await,
        Nodes::Three(cluster) => cluster.stop_all().await,
    }
    nodes.each(|_, broker| flush_at_start(broker));
    nodes.start().await;
    let mut directories = Vec::new();
    nodes.each(|_, broker| directories.push(broker.data()));
    let expected = json!({
        "classic": classic,
        "kip-890": transactions::write(&places, "kip-890", Versions::V2).await,
        "consumer_group": groups::write_consumer_group(&places).await,
        "share_group": groups::write_share_group(&places).await,
        "direct_writes": direct_writes::write(&places, &directories).await,
    });
    nodes.each(|_, broker| broker.kill9());
    fixture::save(name, &directories, expected);
}

async fn open_fixture(fixture: Fixture, mut nodes: Nodes) {
    let expected = &fixture.expected;
    let (logins, registries) = configure(&mut nodes);
    nodes.each(|id, broker| {
        fixture.restore(id, broker);
        direct_writes::assert_unflushed(&broker.data(), &expected["direct_writes"]);
        assert_doctor_passes(broker, &fixture.release);
    });
    let places = nodes.start().await;
    direct_writes::check(&places, &expected["direct_writes"]).await;
    access::check(&logins).await;
    schemas::check(&registries).await;
    groups::check_consumer_group(&places, &expected["consumer_group"]).await;
    groups::check_share_group(&places, &expected["share_group"]).await;
    transactions::check(&places, "kip-890", Versions::V2, &expected["kip-890"]).await;

    // The recovered state also survives the newest level, a crash and a flush.
    raise_to_newest(&places).await;
    nodes.each(|_, broker| {
        broker.kill9();
        flush_at_start(broker);
    });
    nodes.start().await;
    direct_writes::check(&places, &expected["direct_writes"]).await;
    access::check(&logins).await;
    transactions::check(&places, "classic", Versions::CLASSIC, &expected["classic"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_broker_opens() {
    for fixture in Fixture::since("6d19166e", ONE_BROKER) {
        within(240, ONE_BROKER, open_fixture(fixture, Nodes::one())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_brokers_open() {
    for fixture in Fixture::since("6d19166e", THREE_BROKERS) {
        within(240, THREE_BROKERS, open_fixture(fixture, Nodes::three())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the fixtures of a release: see tests/fixtures/README.md"]
async fn write_fixtures() {
    write_fixture(ONE_BROKER, Nodes::one()).await;
    write_fixture(THREE_BROKERS, Nodes::three()).await;
}
