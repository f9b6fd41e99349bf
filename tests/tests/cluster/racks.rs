//! Fetches from a follower in the consumer's rack (KIP-392).

use ottla_tests::batch::Batch;
use ottla_tests::client::{FETCH, FetchAsk, Topic, checked, code, fetch_request, text};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::places::settled;

use super::alone;

const TOPIC: &str = "payments";
const SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";

/// The error code, high watermark and preferred read replica that a consumer in the node's rack gets from that node.
async fn fetch(cluster: &Cluster, node: i32, offset: i64) -> (i16, i64, i32) {
    let request = fetch_request(&[FetchAsk::of(TOPIC, 0, offset)])
        .with_rack_id(text(&format!("rack-{node}")));
    let response = cluster.connect(node).await.call(FETCH, &request).await;
    let response = response.expect("a response");
    let partition = &response.responses[0].partitions[0];
    (
        partition.error_code,
        partition.high_watermark,
        partition.preferred_read_replica.0,
    )
}

/// Returns the end offset.
async fn produce(cluster: &Cluster) -> i64 {
    let places = cluster.places();
    settled("produce", async || {
        let batch = Batch::filled(100, 10).encode();
        let response = places
            .leader(TOPIC, 0)
            .await?
            .produce(TOPIC, 0, batch)
            .await?;
        checked("Produce", response.error_code, response.base_offset + 100)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_behind_does_not_reset_consumers() {
    alone(300, "a replica that is behind", async |_| {
        let mut cluster = Cluster::prepare(&[("replica.selector.class", SELECTOR)]);
        for id in NODES {
            cluster.node(id).set("broker.rack", &format!("rack-{id}"));
        }
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        let topic = Topic {
            name: TOPIC,
            partitions: 1,
            configs: &[],
        };
        cluster
            .connect(1)
            .await
            .create_topic(topic)
            .await
            .expect("a topic");
        produce(&cluster).await;

        // The former leader comes back without the records that its successor acknowledged.
        let former = cluster.leader(1, TOPIC, 0).await;
        cluster.node(former).kill9();
        let acknowledged = produce(&cluster).await;
        cluster.node(former).restart().await;
        wait_for("the former leader to catch up", async || {
            let response = fetch(&cluster, former, acknowledged).await;
            assert_ne!(response.0, code::OFFSET_OUT_OF_RANGE);
            (response == (0, acknowledged, -1))
                .then_some(())
                .ok_or(format!("{response:?}"))
        })
        .await;

        // No follower can tell such an offset from one that it has yet to receive. The leader can.
        cluster.wait_until_whole().await;
        wait_for("followers that refer to the leader", async || {
            let leader = cluster.leader(1, TOPIC, 0).await;
            for id in NODES {
                let expected = match id == leader {
                    true => (code::OFFSET_OUT_OF_RANGE, acknowledged, -1),
                    false => (0, -1, leader),
                };
                let response = fetch(&cluster, id, acknowledged + 1).await;
                if response != expected {
                    return Err(format!("node {id}: {response:?}"));
                }
            }
            Ok(())
        })
        .await;
        cluster.stop_all().await;
    })
    .await;
}
