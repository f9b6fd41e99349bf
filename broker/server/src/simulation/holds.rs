//! Requests to a broker that holds their Raft group, as it does during a split. All durations are simulated.

use std::time::Duration;

use kafka_protocol::messages::{MetadataRequest, ProduceRequest};
use ottla_node::partitions::holds::Hold;
use ottla_proto::ids::NodeId;
use ottla_proto::limits::LEADER_CHANGE_WAIT_MS;
use ottla_tests::batch::{Batch, Record};
use ottla_tests::client::{PRODUCE, produce_request};
use tokio::time::{Instant, sleep};

use super::clients::{self, Client, METADATA, PARTITIONS, TOPIC};
use super::world::{BEGAN_MS, World};
use super::{SETTLE, WHOLE, block_on, judge};

const LONGEST: Duration = Duration::from_millis(LEADER_CHANGE_WAIT_MS);

/// A cluster in which the leader of partition 0 holds its group.
async fn held() -> (Client, NodeId, Hold) {
    let world = World::new(0, 3, 3, WHOLE);
    world.nodes().for_each(|node| world.start(node));
    let (mut client, soon) = (Client::new(&world, 100), Instant::now() + SETTLE);
    assert!(clients::create_topic(&mut client, TOPIC, PARTITIONS, soon).await);
    judge::settle(&world, soon).await.unwrap();
    let (leader, replica) = loop {
        let mut replicas = judge::replicas(&world, TOPIC, 0).into_iter();
        match replicas.find(|(_, replica)| replica.group.leader_epoch().is_some()) {
            Some(leader) => break leader,
            None => assert!(Instant::now() < soon, "no leader"),
        }
        sleep(LONGEST).await;
    };
    let services = world.process(leader).unwrap().services().unwrap();
    let hold = services.topics.holds.hold(vec![replica.group.id]);
    (client, leader, hold)
}

#[test]
fn held_writes_continue_in_order() {
    block_on(async {
        let (mut client, leader, hold) = held().await;
        let records = Batch::plain(vec![Record::of("v", BEGAN_MS)]).encode();
        let request = produce_request(TOPIC, 0, -1, records);
        let first = client.send(leader, PRODUCE, &request).await.unwrap();
        sleep(LONGEST / 4).await;
        let second = client.send(leader, PRODUCE, &request).await.unwrap();
        sleep(LONGEST / 4).await;
        assert!(first.answer.is_empty() && second.answer.is_empty());
        drop(hold);
        for (offset, asked) in [(0, first), (1, second)] {
            let response = client.receive::<ProduceRequest>(leader, asked, LONGEST / 4);
            let response = response.await.unwrap();
            let partition = &response.responses[0].partition_responses[0];
            assert_eq!((partition.error_code, partition.base_offset), (0, offset));
        }
    });
}

#[test]
fn metadata_waits_for_a_held_group() {
    block_on(async {
        let (mut client, leader, hold) = held().await;
        let request = MetadataRequest::default().with_topics(None);
        let asked = client.send(leader, METADATA, &request).await.unwrap();
        sleep(LONGEST / 2).await;
        assert!(asked.answer.is_empty());
        drop(hold);
        let response = client.receive::<MetadataRequest>(leader, asked, LONGEST / 4);
        let response = response.await.unwrap();
        assert_eq!(response.topics[0].partitions[0].leader_id.0, leader);
    });
}

#[test]
fn metadata_has_one_deadline_for_a_hold_and_a_change_of_leader() {
    block_on(async {
        let (mut client, leader, _hold) = held().await;
        let request = MetadataRequest::default().with_topics(None);
        let asked = client.send(leader, METADATA, &request).await.unwrap();
        sleep(LONGEST * 9 / 10).await;
        let world = client.world.clone();
        for follower in world.nodes().filter(|node| *node != leader) {
            world.crash(follower, 0).await;
        }
        let response = client.receive::<MetadataRequest>(leader, asked, LONGEST / 4);
        assert!(response.await.is_some());
        let (_, replica) = &judge::replicas(&world, TOPIC, 0)[0];
        assert!(replica.group.is_changing_leader());
    });
}
