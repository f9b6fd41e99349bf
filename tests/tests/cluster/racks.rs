//! Fetches from a follower in the consumer's rack (KIP-392), and leader hints (KIP-951).

use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use ottla_tests::batch::{Batch, Record, now_ms, read_all};
use ottla_tests::client::{FETCH, FetchAsk, Topic, checked, code, fetch_request, text};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::damage::{files, find, flip, flush};
use ottla_tests::places::settled;
use ottla_tests::random::Random;
use ottla_tests::security::Security;

use super::alone;
use crate::protocol::fetch_committed::{Producer, aborted, extent};

const TOPIC: &str = "payments";
const SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
const THROTTLE: &str = "leader.replication.throttled.rate";

/// The error code, high watermark and preferred read replica that a consumer in the node's rack gets from that node.
async fn fetch(cluster: &Cluster, node: i32, offset: i64) -> (i16, i64, i32) {
    fetch_in_rack(cluster, node, node, offset).await
}

async fn fetch_in_rack(cluster: &Cluster, node: i32, rack: i32, offset: i64) -> (i16, i64, i32) {
    let request = fetch_request(&[FetchAsk::of(TOPIC, 0, offset)])
        .with_rack_id(text(&format!("rack-{rack}")));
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

/// Three brokers, each in its own rack, with the topic.
async fn start() -> Cluster {
    start_with(&[], &[]).await
}

async fn start_with(settings: &[(&str, &str)], configs: &[(&str, &str)]) -> Cluster {
    start_prepared(Cluster::prepare(settings), configs).await
}

async fn start_prepared(mut cluster: Cluster, configs: &[(&str, &str)]) -> Cluster {
    for id in NODES {
        cluster.node(id).set("replica.selector.class", SELECTOR);
        cluster.node(id).set("broker.rack", &format!("rack-{id}"));
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    let topic = Topic {
        name: TOPIC,
        partitions: 1,
        configs,
    };
    cluster
        .connect(1)
        .await
        .create_topic(topic)
        .await
        .expect("a topic");
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_behind_does_not_reset_consumers() {
    alone(300, "a replica that is behind", async |_| {
        let mut cluster = start().await;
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

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_serves_read_committed() {
    alone(300, "read_committed from a follower", async |_| {
        let mut cluster = start().await;
        let first = produce(&cluster).await;
        let mut producer = Producer::start(cluster.places(), TOPIC).await;
        assert_eq!(producer.send("key", 10).await, first);
        let expect = async |expected| {
            for node in NODES {
                let request = fetch_request(&[FetchAsk::of(TOPIC, 0, 0)])
                    .with_rack_id(text(&format!("rack-{node}")))
                    .with_isolation_level(1);
                wait_for("a replica to catch up", async || {
                    let response = cluster.connect(node).await.call(FETCH, &request).await;
                    let data = response.unwrap().responses.remove(0).partitions.remove(0);
                    let seen = (extent(&data), aborted(&data));
                    (seen == expected)
                        .then_some(())
                        .ok_or(format!("node {node}: {seen:?}"))
                })
                .await;
            }
        };
        expect(((first + 1, first, 1), vec![])).await;
        producer.end(false).await;
        expect(((first + 2, first + 2, 3), vec![(producer.id, first)])).await;
        cluster.stop_all().await;
    })
    .await;
}

async fn lift_throttle(cluster: &Cluster, node: i32) {
    const BROKER: i8 = 4;
    let config = AlterableConfig::default()
        .with_name(text(THROTTLE))
        .with_value(Some(text(&i64::MAX.to_string())));
    let resource = AlterConfigsResource::default()
        .with_resource_type(BROKER)
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    settled("a config change", async || {
        let response = cluster.connect(node).await.call(1, &request).await?;
        checked(
            "IncrementalAlterConfigs",
            response.responses[0].error_code,
            (),
        )
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_under_repair_refers_consumers_to_the_leader_full_only() {
    alone(300, "a follower under repair", async |_| {
        // The throttle lets a repair's small first pieces and one large piece pass, and holds the next.
        let settings = [(THROTTLE, "1000"), ("log.cleaner.backoff.ms", "50")];
        let configs = [
            ("cleanup.policy", "compact"),
            ("min.cleanable.dirty.ratio", "0"),
            ("segment.ms", "1"),
            ("delete.retention.ms", "1"),
        ];
        let mut cluster = start_with(&settings, &configs).await;
        // A repair copies each in a piece of its own.
        let sizes = [2000, 1_047_000, 600_000];
        let values = sizes.map(|size| Random::new(size as u64).bytes(size));
        let places = cluster.places();
        for (key, value) in values.iter().enumerate() {
            let record = Record {
                key: Some(key.to_string().into()),
                ..Record::of(value.clone(), now_ms())
            };
            let batch = Batch::plain(vec![record]).encode();
            settled("produce", async || {
                let mut leader = places.leader(TOPIC, 0).await?;
                checked(
                    "Produce",
                    leader.produce(TOPIC, 0, batch.clone()).await?.error_code,
                    (),
                )
            })
            .await;
        }
        let mut producer = Producer::start(cluster.places(), TOPIC).await;
        let first = producer.send("key", 10).await;
        producer.end(false).await;
        producer.send("key", 10).await;
        producer.end(true).await;
        let leader = cluster.leader(1, TOPIC, 0).await;
        wait_for("the removal of the abort marker", async || {
            let data = cluster
                .connect(leader)
                .await
                .fetch(FetchAsk::of(TOPIC, 0, first))
                .await;
            let batches = read_all(data.unwrap().records.unwrap_or_default()).unwrap();
            (batches.len() == 2)
                .then_some(())
                .ok_or(format!("{} batches", batches.len()))
        })
        .await;
        let (follower, end) = (leader % 3 + 1, first + 4);
        let until = async |cluster: &Cluster, (node, offset), expected| {
            let request = fetch_request(&[FetchAsk::of(TOPIC, 0, offset)])
                .with_rack_id(text(&format!("rack-{follower}")))
                .with_isolation_level(1);
            wait_for("a response", async || {
                let response = cluster.connect(node).await.call(FETCH, &request).await;
                let data = response.unwrap().responses.remove(0).partitions.remove(0);
                let seen = (
                    data.error_code,
                    data.high_watermark,
                    data.preferred_read_replica.0,
                );
                (seen == expected)
                    .then_some(())
                    .ok_or(format!("node {node}: {seen:?}"))
            })
            .await;
        };
        until(&cluster, (leader, 1), (0, end, follower)).await;
        until(&cluster, (follower, 1), (0, end, -1)).await;

        flush(cluster.node(follower)).await;
        let blobs = files(&cluster.node(follower).data(), ".blob");
        let (file, at) = find(&blobs, &values[0][100..164]).expect("the record is in a file");
        cluster.node(follower).kill9();
        flip(&file, at, 5);
        cluster.node(follower).restart().await;
        cluster.wait_until_whole().await;
        until(&cluster, (follower, 0), (0, -1, leader)).await;
        until(&cluster, (leader, 1), (0, end, -1)).await;
        until(&cluster, (follower, end), (0, end, -1)).await;

        // Nothing reads the damaged record after this restart.
        cluster.node(follower).kill9();
        cluster.node(follower).restart().await;
        cluster.wait_until_whole().await;
        until(&cluster, (follower, 1), (0, -1, leader)).await;

        lift_throttle(&cluster, leader).await;
        until(&cluster, (follower, 1), (0, end, -1)).await;
        until(&cluster, (follower, 0), (0, end, -1)).await;
        until(&cluster, (leader, 1), (0, end, follower)).await;
        cluster.stop_all().await;
    })
    .await;
}

/// The error code that a node returns for a leader epoch, and the id, epoch and port of the leader that it names.
async fn hint(cluster: &Cluster, node: i32, leader_epoch: i32) -> (i16, Option<(i32, i32, i32)>) {
    let mut connection = cluster.connect(node).await;
    let ask = FetchAsk {
        topic_id: connection.topic_id(TOPIC).await.expect("the topic"),
        leader_epoch,
        ..FetchAsk::of(TOPIC, 0, 0)
    };
    let response = connection
        .call(16, &fetch_request(&[ask]))
        .await
        .expect("a response");
    let partition = &response.responses[0].partitions[0];
    let leader = &partition.current_leader;
    let endpoint = response.node_endpoints.first();
    assert_eq!(endpoint.map_or(-1, |e| e.node_id.0), leader.leader_id.0);
    assert_ne!(leader.leader_id.0, node);
    (
        partition.error_code,
        endpoint.map(|e| (e.node_id.0, leader.leader_epoch, e.port)),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_name_the_current_leader() {
    alone(300, "leader hints", async |_| {
        let mut cluster = start().await;
        let mut nodes = NODES.to_vec();
        // Before and after a failover.
        while nodes.len() > 1 {
            produce(&cluster).await;
            let leader = wait_for("hints that agree with the metadata", async || {
                let metadata = cluster
                    .connect(nodes[0])
                    .await
                    .metadata(TOPIC)
                    .await
                    .unwrap();
                let partition = &metadata.topics[0].partitions[0];
                let (leader, epoch) = (partition.leader_id.0, partition.leader_epoch);
                let broker = metadata
                    .brokers
                    .iter()
                    .find(|b| b.node_id.0 == leader && nodes.contains(&leader));
                let port = broker.ok_or("no leader")?.port;
                for &node in &nodes {
                    let not_leader = code::NOT_LEADER_OR_FOLLOWER;
                    let cases = match node == leader {
                        true => [
                            (epoch, (0, None)),
                            (epoch + 1, (code::UNKNOWN_LEADER_EPOCH, None)),
                        ],
                        // A client that knows a later epoch gets no hint.
                        false => [
                            (epoch - 1, (not_leader, Some((leader, epoch, port)))),
                            (epoch + 1, (not_leader, None)),
                        ],
                    };
                    for (client_epoch, expected) in cases {
                        let seen = hint(&cluster, node, client_epoch).await;
                        if seen != expected {
                            return Err(format!("node {node}, epoch {client_epoch}: {seen:?}"));
                        }
                    }
                }
                Ok(leader)
            })
            .await;
            cluster.node(leader).kill9();
            nodes.retain(|node| *node != leader);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_may_have_missed_a_revocation_serves_no_records() {
    alone(300, "followers without a controller", async |_| {
        let (mut cluster, security) = (Cluster::prepare_apart(&[]), Security::generate());
        cluster.secure(&security);
        let mut cluster = start_prepared(cluster, &[]).await;
        let end = produce(&cluster).await;
        wait_for_followers(&cluster, end, true).await;
        for id in NODES {
            cluster.controller_beside(id).unwrap().pause();
        }
        wait_for_followers(&cluster, end, false).await;
        for id in NODES {
            cluster.controller_beside(id).unwrap().resume();
        }
        wait_for_followers(&cluster, end, true).await;
    })
    .await;
}

/// Waits until the consumer in a follower's rack is served by that follower, or else by the leader, whichever it asks.
async fn wait_for_followers(cluster: &Cluster, end: i64, followers_serve: bool) {
    wait_for("the replica that serves a rack", async || {
        let leader = cluster.leader(1, TOPIC, 0).await;
        let follower = leader % 3 + 1;
        let expected = match followers_serve {
            true => [(0, end, follower), (0, end, -1)],
            false => [(0, end, -1), (0, -1, leader)],
        };
        let found = [
            fetch_in_rack(cluster, leader, follower, 0).await,
            fetch(cluster, follower, 0).await,
        ];
        (found == expected)
            .then_some(())
            .ok_or(format!("{found:?}"))
    })
    .await;
}
