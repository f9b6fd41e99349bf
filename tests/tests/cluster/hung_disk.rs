//! Disks that hang or are very slow: the node leaves while others can take over, and returns when its disk recovers.

use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, FetchAsk, Topic, checked};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::disk::operation;
use ottla_tests::history::batch;
use ottla_tests::http;
use ottla_tests::load::Load;
use ottla_tests::places::{Places, settled};
use ottla_tests::prometheus::wait_for_problem;

use super::failed_disk::{Host, PARTITIONS, TOPIC, active_controller, create, send, start};
use super::restarts::{end, judge};
use super::{SHAPE, alone};

const SLOW_SYNC_US: u32 = 1_500_000;
const OFFLINE: &str = "offline until the disk recovers";

async fn wait_for_readiness(host: &Host, status: u16, text: &str) {
    wait_for(text, async || {
        let ready = http::get(host.metrics, "/health/ready").await.unwrap();
        let matches = ready.status == status && ready.body.contains(text);
        matches.then_some(()).ok_or(ready.body)
    })
    .await;
}

async fn check_failover(cluster: &Cluster, victim: i32, host: &Host) {
    wait_for_readiness(host, 503, OFFLINE).await;
    assert_eq!(host.scrape().await.value("ottla_disk_state", &[]), 4.0);
    wait_for_problem(host.metrics, "disk_stalled", true).await;
    assert!(cluster.topics(victim).await.is_err(), "it serves clients");
    let others: Vec<_> = NODES.into_iter().filter(|id| *id != victim).collect();
    cluster.wait_for_in_sync(&others).await;
    for partition in 0..PARTITIONS {
        send(&cluster.places(), partition, 100).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn under_load_the_controller_hangs_and_returns_full_only() {
    alone(400, "hung syncs under load", async |mut random| {
        let (mut cluster, hosts) = start().await;
        let mut load = Load::start(cluster.places(), "load", SHAPE, &mut random).await;
        let victim = active_controller(&hosts).await;
        let host = &hosts[victim as usize - 1];
        load.allow(100);
        load.wait_for_acknowledged(50).await;
        let logged = NODES.map(|id| cluster.log(id).lines().count());
        host.disk.hang(operation::SYNC);
        wait_for_readiness(host, 503, OFFLINE).await;
        load.allow(100);
        check_failover(&cluster, victim, host).await;
        load.wait_for_acknowledged(200).await;
        host.disk.heal();
        cluster.wait_until_whole().await;
        wait_for_readiness(host, 200, "ready").await;
        wait_for_problem(host.metrics, "disk_stalled", false).await;
        for (id, before) in (1..).zip(logged) {
            let lines = cluster.log(id).lines().count() - before;
            assert!(lines < 200, "{}", cluster.log(id));
        }
        let stopped = end(&mut cluster, load).await;
        judge(&mut cluster, &stopped).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_dedicated_controller_with_hung_writes_leaves_and_can_be_stopped_full_only() {
    alone(300, "hung writes on a controller", async |_| {
        let mut cluster = Cluster::prepare_apart(&[]);
        let hosts = NODES.map(|id| Host::of(cluster.controller_beside(id).unwrap()));
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        let victim = active_controller(&hosts).await;
        let host = &hosts[victim as usize - 1];
        host.disk.hang(operation::WRITE);
        wait_for_readiness(host, 503, OFFLINE).await;
        assert_ne!(active_controller(&hosts).await, victim);
        create(&mut cluster.connect(1).await, TOPIC).await;
        let node = cluster.controller_beside(victim).unwrap();
        node.signal_terminate();
        node.ended().await;
        assert!(!node.log().contains("everything is on disk"));
        host.disk.heal();
        node.restart().await;
        wait_for_readiness(host, 200, "ready").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_read_moves_the_leadership() {
    alone(300, "hung reads", async |_| {
        let (cluster, hosts) = start().await;
        // More than the tail cache holds.
        for _ in 0..24 {
            send(&cluster.places(), 0, 900_000).await;
        }
        let victim = cluster.leader(1, TOPIC, 0).await;
        let host = &hosts[victim as usize - 1];
        host.disk.hang(operation::READ);
        let fetch = async |node| {
            cluster
                .connect(node)
                .await
                .fetch(FetchAsk::of(TOPIC, 0, 0))
                .await
        };
        assert!(fetch(victim).await.is_err(), "the connection stays open");
        check_failover(&cluster, victim, host).await;
        let read = fetch(cluster.leader(victim % 3 + 1, TOPIC, 0).await).await;
        assert!(!read.unwrap().records.unwrap().is_empty());
    })
    .await;
}

/// A broker's first record creates a column family. That takes four syncs in a row, which on a slow disk is a hang.
async fn store_a_record_everywhere(cluster: &Cluster) {
    let topic = Topic {
        name: "first",
        partitions: 1,
        configs: &[("min.insync.replicas", "3")],
    };
    cluster.connect(1).await.create_topic(topic).await.unwrap();
    settled("three copies", async || {
        let mut leader = cluster.places().leader("first", 0).await?;
        let response = leader.produce("first", 0, batch(0, 0, 100)).await?;
        checked("Produce", response.error_code, ())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_disks_keep_their_leaderships_until_the_others_are_faster_full_only() {
    alone(300, "slow disks", async |_| {
        let (cluster, hosts) = start().await;
        store_a_record_everywhere(&cluster).await;
        send(&cluster.places(), 0, 100).await;
        let mut leader = cluster.places().leader(TOPIC, 0).await.unwrap();
        for host in &hosts {
            host.disk.slow_syncs(SLOW_SYNC_US);
        }
        for sequence in 0..4 {
            let response = leader.produce(TOPIC, 0, batch(sequence, 0, 100)).await;
            assert_eq!(response.unwrap().error_code, 0);
        }
        for (id, host) in (1..).zip(&hosts) {
            wait_for_readiness(host, 200, "very slow").await;
            assert!(!cluster.log(id).contains("going offline"));
        }
        hosts[1..].iter().for_each(|host| host.disk.heal());
        check_failover(&cluster, 1, &hosts[0]).await;

        for host in &hosts[1..] {
            host.disk.slow_syncs(SLOW_SYNC_US);
        }
        wait_for_readiness(&hosts[0], 200, "very slow").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_broker_outlasts_a_hang_unless_it_is_stopped_full_only() {
    alone(300, "a hung single broker", async |_| {
        let mut broker = Broker::prepare(&[]);
        let host = Host::of(&mut broker);
        broker.restart().await;
        let mut connection = Connection::open(broker.address).await.unwrap();
        create(&mut connection, TOPIC).await;
        send(&Places::of(&[broker.address]), 0, 100).await;
        host.disk.hang(operation::SYNC);
        let heal = async {
            wait_for_readiness(&host, 503, "does not respond").await;
            host.disk.heal();
        };
        let (response, ()) = tokio::join!(connection.produce(TOPIC, 0, batch(1, 0, 100)), heal);
        assert_eq!(response.unwrap().error_code, 0);
        wait_for_readiness(&host, 200, "ready").await;

        host.disk.hang(operation::SYNC);
        broker.signal_terminate();
        assert_eq!(broker.ended().await.code(), Some(1));
        assert!(broker.log().contains("exiting without a clean shutdown"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_disks_with_sole_replicas_are_replaced_full_only() {
    alone(300, "a degraded broker", async |_| {
        let mut cluster = Cluster::prepare(&[
            ("default.replication.factor", "1"),
            ("min.insync.replicas", "1"),
            ("ottla.broker.replace.after.ms", "1000"),
        ]);
        let host = Host::of(cluster.node(3));
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        create(&mut cluster.connect(1).await, TOPIC).await;
        for partition in 0..PARTITIONS {
            send(&cluster.places(), partition, 100).await;
        }
        host.disk.slow_syncs(SLOW_SYNC_US);
        wait_for_readiness(&host, 503, "degraded").await;
        wait_for_readiness(&host, 503, OFFLINE).await;
        for partition in 0..PARTITIONS {
            let mut leader = cluster
                .connect(cluster.leader(1, TOPIC, partition).await)
                .await;
            let read = leader.fetch(FetchAsk::of(TOPIC, partition, 0)).await;
            assert!(!read.unwrap().records.unwrap().is_empty());
        }
    })
    .await;
}
