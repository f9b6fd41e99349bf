//! Partitions with one replica that is lost or corrupt while they move.

use kafka_protocol::messages::AlterPartitionReassignmentsRequest;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use ottla_tests::broker::binary;
use ottla_tests::damage::{files, find, flip, flush};
use ottla_tests::http;
use ottla_tests::prometheus::wait_for_problem;
use tempfile::TempDir;

use super::*;

const SOURCE: i32 = 4;
const DESTINATION: i32 = 5;

async fn start(metrics: SocketAddr) -> Cluster {
    let mut cluster = Cluster::prepare(SETTINGS);
    assert_eq!(
        [(); 2].map(|()| cluster.add_broker()),
        [SOURCE, DESTINATION]
    );
    cluster
        .node(SOURCE)
        .set("ottla.metrics.listener", &metrics.to_string());
    cluster
        .node(SOURCE)
        .set("leader.replication.throttled.rate", "10000");
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    assign(&cluster.places(), TOPIC, &[SOURCE]).await;
    put(&cluster.places(), "first").await;
    cluster
}

async fn reassign(cluster: &Cluster, topics: &[&str]) {
    let partition = ReassignablePartition::default().with_replicas(Some(vec![DESTINATION.into()]));
    let topics = topics.iter().map(|name| {
        ReassignableTopic::default()
            .with_name(text(name).into())
            .with_partitions(vec![partition.clone()])
    });
    let request = AlterPartitionReassignmentsRequest::default().with_topics(topics.collect());
    wait_for("a reassignment", async || {
        let answer = cluster.connect(1).await.call(0, &request).await;
        let answer = answer.map_err(|e| e.to_string())?;
        let mut partitions = answer.responses.iter().flat_map(|topic| &topic.partitions);
        let is_accepted = answer.error_code == 0 && partitions.all(|p| p.error_code == 0);
        is_accepted.then_some(()).ok_or(format!("{answer:?}"))
    })
    .await;
}

async fn wait_until_moved(cluster: &Cluster) {
    wait_for("the move", async || {
        let topics = cluster.topics(1).await.map_err(|e| e.to_string())?;
        let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
        let has_moved = partitions.all(|p| p.replica_nodes == [BrokerId(DESTINATION)]);
        has_moved.then_some(()).ok_or(format!("{topics:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_replica_is_recovered_and_its_move_finishes() {
    for is_wiped in [false, true] {
        let mut cluster = start(free_address()).await;
        let (places, backup) = (cluster.places(), TempDir::new().expect("a directory"));
        cluster.node(SOURCE).snapshot(&backup.path().join("data"));
        // The throttle keeps the copy of these from finishing.
        for _ in 0..5 {
            put(&places, &"lost".repeat(200_000)).await;
        }
        reassign(&cluster, &[TOPIC]).await;

        let source = cluster.node(SOURCE);
        wait_for_log(source, r#""step":"Add("#).await;
        source.kill9();
        if is_wiped {
            source.wipe();
            source.restart().await;
            wait_for_log(source, "their only replicas were on a previous disk").await;
            source.terminate().await;
            source.set("ottla.storage.accept.loss", "true");
        } else {
            source.restore(&backup.path().join("data"));
            source.recover("rejoin", &[]);
        }
        source.restart().await;
        put(&places, "second").await;
        wait_until_moved(&cluster).await;
        assert_eq!(
            get(&places).await,
            ["first", "second"][usize::from(is_wiped)..]
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_that_corrupt_data_blocks_names_the_partition_full_only() {
    const MARK: &str = "this batch will be corrupt";
    let metrics = free_address();
    let mut cluster = start(metrics).await;
    let places = cluster.places();
    assign(&places, "bad", &[SOURCE]).await;
    put_into(&places, "bad", 0, &MARK.repeat(10_000)).await;
    let source = cluster.node(SOURCE);
    flush(source).await;
    source.terminate().await;
    let (file, at) = find(&files(&source.data(), ".blob"), MARK.as_bytes()).expect("the batch");
    flip(&file, at, 0);
    source.restart().await;

    let server = cluster.node(1).address.to_string();
    let reports = async |count: usize| {
        let health = Command::new(binary())
            .args(["cluster", "health", "--bootstrap-server", &server])
            .output();
        let health = String::from_utf8(health.expect("it runs").stdout).expect("text");
        let problem =
            "bad-0 and its Raft group cannot move, because broker 4 cannot read it from offset 0";
        let gauge = format!("ottla_placement_blocked_groups{{reason=\"corrupt_data\"}} {count}\n");
        let page = http::get(metrics, "/metrics")
            .await
            .map_err(|e| e.to_string())?;
        let is_right = health.matches(problem).count() == count && page.body.contains(&gauge);
        is_right.then_some(()).ok_or(health)
    };
    reassign(&cluster, &[TOPIC, "bad"]).await;
    wait_for("the report", async || reports(1).await).await;
    for kind in ["move_blocked", "data_corrupt"] {
        wait_for_problem(metrics, kind, true).await;
    }
    settled("the deletion", async || {
        places.any().await?.delete_topic("bad").await
    })
    .await;
    wait_until_moved(&cluster).await;
    wait_for("the end of the report", async || reports(0).await).await;
    for kind in ["move_blocked", "data_corrupt"] {
        wait_for_problem(metrics, kind, false).await;
    }
    assert_eq!(get(&places).await, ["first"]);
}
