//! The controller removes empty Raft groups, repairs placement after a zone was lost, and holds back moves that do not fit.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, CreateTopicsRequest};
use ottla_tests::batch::Batch;
use ottla_tests::broker::{binary, free_address};
use ottla_tests::client::{FetchAsk, checked, text};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::disk::Disk;
use ottla_tests::http;
use ottla_tests::places::settled;
use ottla_tests::prometheus::Scrape;

use super::alone;

const TOPIC: &str = "orders";
const DELETED: &str = "deleted a removed Raft group";

/// Creates the topic with ten records in each partition, on the same replicas if any are given.
async fn create(cluster: &Cluster, partitions: i32, replicas: Option<[i32; 3]>) {
    let mut topic = CreatableTopic::default()
        .with_name(text(TOPIC).into())
        .with_num_partitions(replicas.map_or(partitions, |_| -1))
        .with_replication_factor(-1);
    if let Some(replicas) = replicas {
        let assignment = CreatableReplicaAssignment::default()
            .with_broker_ids(replicas.map(Into::into).to_vec());
        let assign = |index| assignment.clone().with_partition_index(index);
        topic.assignments = (0..partitions).map(assign).collect();
    }
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    let answer = cluster.connect(1).await.call(7, &request).await;
    assert_eq!(answer.expect("an answer").topics[0].error_code, 0);
    for index in 0..partitions {
        settled("produce", async || {
            let mut leader = cluster.places().leader(TOPIC, index).await?;
            let batch = Batch::filled(10, 100).encode();
            let answer = leader.produce(TOPIC, index, batch).await?;
            checked("Produce", answer.error_code, ())
        })
        .await;
    }
}

async fn assert_records(cluster: &Cluster, partitions: i32) {
    for index in 0..partitions {
        let data = settled("fetch", async || {
            let mut leader = cluster.places().leader(TOPIC, index).await?;
            let data = leader.fetch(FetchAsk::of(TOPIC, index, 0)).await?;
            checked("Fetch", data.error_code, data)
        })
        .await;
        assert!(data.high_watermark >= 10 && !data.records.unwrap_or_default().is_empty());
    }
}

async fn wait_for_replicas(cluster: &Cluster, what: &str, is_right: impl Fn(&[i32]) -> bool) {
    wait_for(what, async || {
        let topics = cluster.topics(1).await.map_err(|e| e.to_string())?;
        for partition in &topics[0].partitions {
            let replicas: Vec<_> = partition.replica_nodes.iter().map(|id| id.0).collect();
            if !is_right(&replicas) {
                return Err(format!("{partition:?}"));
            }
        }
        Ok(())
    })
    .await;
}

async fn reassign(cluster: &Cluster, plan: &[[i32; 3]]) {
    let partitions = (0..).zip(plan).map(|(index, replicas)| {
        ReassignablePartition::default()
            .with_partition_index(index)
            .with_replicas(Some(replicas.map(Into::into).to_vec()))
    });
    let topic = ReassignableTopic::default()
        .with_name(text(TOPIC).into())
        .with_partitions(partitions.collect());
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    wait_for("a reassignment", async || {
        let answer = cluster.connect(1).await.call(0, &request).await;
        let answer = answer.map_err(|e| e.to_string())?;
        let mut partitions = answer.responses.iter().flat_map(|topic| &topic.partitions);
        let is_accepted = answer.error_code == 0 && partitions.all(|p| p.error_code == 0);
        is_accepted.then_some(()).ok_or(format!("{answer:?}"))
    })
    .await;
}

async fn wait_for_log(cluster: &Cluster, id: i32, line: &str, count: usize) {
    wait_for(line, async || match cluster.log(id).matches(line).count() {
        found if found == count => Ok(()),
        found => Err(format!("node {id} logged it {found} times")),
    })
    .await;
}

fn ottla(arguments: &[&str]) {
    let output = Command::new(binary()).args(arguments).output();
    let output = output.expect("the program runs");
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_groups_are_deleted_also_on_a_broker_that_was_offline() {
    alone(300, "empty groups", async |_| {
        let snapshots = ("metadata.log.max.record.bytes.between.snapshots", "1");
        let mut cluster = Cluster::start(&[snapshots]).await;
        create(&cluster, 3, Some([1, 2, 3])).await;
        // The partitions are copied to two new groups, and leave the first one empty.
        reassign(&cluster, &[[2, 3, 1], [3, 1, 2], [2, 3, 1]]).await;
        wait_for_replicas(&cluster, "the copies", |replicas| replicas[0] != 1).await;
        for id in NODES {
            wait_for_log(&cluster, id, DELETED, 1).await;
        }
        assert_records(&cluster, 3).await;

        cluster.node(3).kill9();
        let delete = async || cluster.places().any().await?.delete_topic(TOPIC).await;
        settled("delete", delete).await;
        wait_for_log(&cluster, 1, DELETED, 3).await;
        cluster.node(3).spawn();
        wait_for_log(&cluster, 3, DELETED, 3).await;

        // Nothing is left to delete at the next start.
        cluster.node(3).kill9();
        cluster.node(3).spawn();
        cluster.wait_until_whole().await;
        create(&cluster, 3, None).await;
        cluster.wait_until_whole().await;
        cluster.stop_all().await;
        for id in NODES {
            assert_eq!(cluster.log(id).matches(DELETED).count(), 3);
            ottla(&["doctor", cluster.node(id).data().to_str().expect("UTF-8")]);
        }
    })
    .await;
}

async fn scrape(address: SocketAddr) -> Result<Scrape, String> {
    let answer = http::get(address, "/metrics").await;
    Scrape::parse(&answer.map_err(|e| e.to_string())?.body)
}

/// Waits until the controllers' gauges add up to this many groups that a lost rack holds up.
async fn wait_for_gauge(listeners: &[SocketAddr], groups: f64) {
    wait_for("the gauge", async || {
        let mut sum = 0.0;
        for address in listeners {
            let scrape = scrape(*address).await?;
            sum += scrape.value("ottla_placement_blocked_groups", &[("reason", "lost_rack")]);
        }
        (sum == groups).then_some(()).ok_or(format!("{sum}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_zone_is_replaced_on_request_and_refilled_when_it_returns() {
    alone(400, "a lost zone", async |_| {
        let mut cluster = Cluster::prepare(&[
            ("ottla.broker.replace.after.ms", "1000"),
            ("broker.session.timeout.ms", "4000"),
            ("broker.heartbeat.interval.ms", "500"),
        ]);
        let zone = [cluster.add_broker(), cluster.add_broker()];
        let rack = |id: &i32| ["a", "a", "b", "c", "c"][*id as usize - 1];
        for id in cluster.ids() {
            cluster.node(id).set("broker.rack", rack(&id));
        }
        let listeners = NODES.map(|id| {
            let address = free_address();
            cluster
                .node(id)
                .set("ottla.metrics.listener", &address.to_string());
            address
        });
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        create(&cluster, 4, None).await;
        let has_all_zones = |replicas: &[i32]| {
            replicas.len() == 3 && replicas.iter().map(rack).collect::<BTreeSet<_>>().len() == 3
        };
        wait_for_replicas(&cluster, "all zones", has_all_zones).await;

        zone.iter().for_each(|id| cluster.node(*id).kill9());
        wait_for_gauge(&listeners, 4.0).await;
        let logs = NODES.map(|id| cluster.log(id)).concat();
        assert!(logs.contains("every broker in this rack is offline"));
        // A move between the zone's two brokers may have been in progress. It waits for them.
        let is_not_refilled =
            |replicas: &[i32]| replicas.iter().filter(|id| !zone.contains(id)).count() == 2;
        wait_for_replicas(&cluster, "no refill", is_not_refilled).await;

        let server = cluster.node(1).address.to_string();
        ottla(&[
            "broker",
            "drain",
            "--no-wait",
            "4",
            "5",
            "--bootstrap-server",
            &server,
        ]);
        wait_for_replicas(&cluster, "two zones", |r| r.iter().all(|id| *id <= 3)).await;
        wait_for_gauge(&listeners, 0.0).await;

        zone.iter().for_each(|id| cluster.node(*id).spawn());
        ottla(&["broker", "undrain", "4", "5", "--bootstrap-server", &server]);
        wait_for_replicas(&cluster, "all zones again", has_all_zones).await;
        assert_records(&cluster, 4).await;
        cluster.kill9_all();
    })
    .await;
}

/// Waits until `ottla cluster health` says that a move to broker 4 needs this much.
async fn wait_for_shortage(server: SocketAddr, mib: u32) {
    let problem = format!("1 move waits for disk space on broker 4: the next needs {mib} MiB");
    wait_for(&problem, async || {
        let arguments = [
            "cluster",
            "health",
            "--bootstrap-server",
            &server.to_string(),
        ];
        let output = Command::new(binary())
            .args(arguments)
            .output()
            .expect("the program runs");
        let report = String::from_utf8_lossy(&output.stdout).into_owned();
        report.contains(&problem).then_some(()).ok_or(report)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reassignment_waits_for_disk_space_across_a_controller_failover() {
    const QUOTA: u64 = 2 << 30;
    alone(300, "a small destination", async |_| {
        let mut cluster = Cluster::prepare(&[
            ("ottla.disk.reserve.bytes", "67108864"),
            ("broker.heartbeat.interval.ms", "500"),
        ]);
        let (small, listener) = (cluster.add_broker(), free_address());
        let node = cluster.node(small);
        let (disk, server) = (Disk::new(&node.data()), node.address);
        disk.set_quota(QUOTA);
        node.set("ottla.metrics.listener", &listener.to_string());
        for (key, value) in disk.environment() {
            node.set_environment(key, &value);
        }
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        let room = async || {
            let scrape = scrape(listener).await.expect("metrics");
            (scrape.value("ottla_disk_free_bytes", &[])
                - scrape.value("ottla_disk_reserve_bytes", &[])) as u64
        };
        disk.set_quota(QUOTA - room().await + (8 << 20));
        wait_for("a smaller disk", async || {
            (room().await < 9 << 20).then_some(()).ok_or(String::new())
        })
        .await;
        // The controller learns of it with a later report, which nothing shows.
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        create(&cluster, 2, Some([1, 2, 3])).await;
        for index in [0, 1].repeat(12) {
            let mut leader = cluster
                .places()
                .leader(TOPIC, index)
                .await
                .expect("a leader");
            let answer = leader
                .produce(TOPIC, index, Batch::filled(1, 900_000).encode())
                .await;
            assert_eq!(answer.expect("an answer").error_code, 0);
        }

        // First one partition, then its whole group.
        reassign(&cluster, &[[1, 2, small]]).await;
        wait_for_shortage(server, 11).await;
        reassign(&cluster, &[[1, 2, small]; 2]).await;
        wait_for_shortage(server, 21).await;
        let controller = cluster.controller(small, None).await;
        cluster.node(controller).kill9();
        cluster.controller(small, Some(controller)).await;
        cluster.node(controller).spawn();
        wait_for_shortage(server, 21).await;
        assert!(!cluster.log(small).contains("disk full"));

        disk.set_quota(QUOTA);
        wait_for_replicas(&cluster, "the move", |replicas| replicas == [1, 2, small]).await;
        assert_records(&cluster, 2).await;
        cluster.kill9_all();
    })
    .await;
}
