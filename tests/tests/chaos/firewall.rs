//! Firewall rules that block connections in one direction, and that last.

use ottla_tests::cluster::wait_for;
use ottla_tests::history::Recorder;
use ottla_tests::http;
use ottla_tests::places::settled;
use ottla_tests::workload::{Probes, Tcp};

use super::disks::{create, expect_writes};
use super::faults::Fault;
use super::hosts::{Hosts, Layout};
use super::round::REQUEST_TIMEOUT;
use super::with_hosts;

const TOPIC: &str = "probes";
const PARTITIONS: i32 = 8;
/// It is no voter.
const BROKER: i32 = 4;

async fn start(hosts: &mut Hosts) -> Tcp {
    hosts.start().await;
    create(hosts, TOPIC, PARTITIONS).await;
    hosts.cluster.wait_until_whole().await;
    Tcp::new(
        hosts.places().brokers(),
        REQUEST_TIMEOUT,
        &Recorder::default(),
    )
}

async fn expect_response(hosts: &Hosts, id: i32, path: &str, text: &str) {
    wait_for(text, async || {
        let response = http::get(hosts.metrics(id), path).await;
        let body = response.map_err(|error| error.to_string())?.body;
        body.contains(text).then_some(()).ok_or(body)
    })
    .await;
}

async fn expect_log(hosts: &Hosts, id: i32, text: &str) {
    let found = async || hosts.cluster.log(id).contains(text).then_some(());
    wait_for(text, async || found().await.ok_or(String::new())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_the_controller_cannot_connect_to_stays_current() {
    with_hosts(
        "a blocked controller",
        0,
        Layout::Spread(4),
        async |mut hosts, _| {
            let transport = start(&mut hosts).await;
            let controller = hosts.cluster.controller(1, Some(BROKER)).await;
            let fault = Fault::Blocked(controller, BROKER);
            fault.begin(&mut hosts).await;
            let mut connection = hosts.cluster.connect(controller).await;
            connection.delete_topic(TOPIC).await.expect("it is deleted");
            create(&hosts, TOPIC, PARTITIONS).await;
            let id = connection.topic_id(TOPIC).await.expect("it exists");
            wait_for("the broker has the new topic", async || {
                let topics = hosts
                    .cluster
                    .topics(BROKER)
                    .await
                    .map_err(|e| e.to_string())?;
                let has_it = topics.iter().any(|topic| topic.topic_id == id);
                has_it.then_some(()).ok_or(format!("{topics:?}"))
            })
            .await;
            let probes = Probes::start(transport.clone(), TOPIC, PARTITIONS, 0);
            expect_writes(&transport, &probes).await;
            expect_response(&hosts, BROKER, "/health/ready", "ready\n").await;
            expect_response(&hosts, controller, "/metrics", "connection_blocked").await;

            fault.end(&mut hosts).await;
            expect_log(&hosts, controller, "accepts connections again").await;
            expect_writes(&transport, &probes).await;
            let acknowledged = probes.acknowledged();
            drop(probes);
            hosts.cluster.wait_until_whole().await;
            for partition in 0..PARTITIONS {
                let end = settled("the end offset", async || {
                    let mut leader = hosts.places().leader(TOPIC, partition).await?;
                    leader.list_offset(TOPIC, partition, -1).await
                });
                let own = acknowledged.iter().filter(|p| p.partition == partition);
                assert!(
                    end.await.offset >= own.count() as i64,
                    "partition {partition}"
                );
            }
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_without_connections_sends_clients_away_until_they_work_full_only() {
    with_hosts(
        "a blocked broker",
        0,
        Layout::Spread(4),
        async |mut hosts, _| {
            let transport = start(&mut hosts).await;
            let probes = Probes::start(transport.clone(), TOPIC, PARTITIONS, 0);
            let controller = hosts.cluster.controller(1, Some(BROKER)).await;
            for (fault, reason) in [
                (
                    Fault::CutPair(controller, BROKER),
                    "cannot reach the active controller",
                ),
                (
                    Fault::BlockedInbound(BROKER, false),
                    "no other broker can connect",
                ),
                (Fault::CutFromPeers(BROKER), "reaches neither a controller"),
            ] {
                let mut client = hosts.cluster.connect(BROKER).await;
                // A connection's age counts from its first request.
                client.metadata(TOPIC).await.expect("the broker serves");
                fault.begin(&mut hosts).await;
                expect_response(&hosts, BROKER, "/health/ready", reason).await;
                assert!(client.metadata(TOPIC).await.is_err(), "{fault:?}");
                expect_writes(&transport, &probes).await;
                fault.end(&mut hosts).await;
                expect_response(&hosts, BROKER, "/health/ready", "ready\n").await;
                hosts.cluster.wait_until_whole().await;
            }
        },
    )
    .await;
}
