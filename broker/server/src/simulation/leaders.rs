//! The leaders that Metadata names while leadership changes. All durations are simulated.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_node::cluster::preferred_leader;
use ottla_proto::ids::NodeId;
use tokio::time::Instant;

use super::clients::{Client, PARTITIONS, TOPIC, create_topic};
use super::process::Process;
use super::world::World;
use super::{SETTLE, WHOLE, block_on};

/// The active controller and a leader lose sight of each other for good; both see the third.
#[test]
fn a_cut_link_leaves_no_partition_without_a_leader() {
    block_on(async {
        let world = World::new(1, 3, 3, WHOLE);
        world.nodes().for_each(|node| world.start(node));
        let mut client = Client::new(&world, 100);
        let soon = Instant::now() + SETTLE;
        assert!(create_topic(&mut client, TOPIC, PARTITIONS, soon).await);
        let leads_quorum = |process: &Process| {
            let services = process.services();
            services.is_some_and(|services| services.metadata.is_leader())
        };
        let mut running = world.running().into_iter();
        let (controller, _) = running
            .find(|(_, process)| leads_quorum(process))
            .expect("an active controller");
        let mut cut_off = None;
        for partition in 0..PARTITIONS {
            let leader = client.leader_by(controller, partition).await;
            cut_off = cut_off.or(leader.filter(|leader| *leader != controller));
        }
        let cut_off = cut_off.expect("not all is led by one");
        world.network.isolate(controller, [cut_off]);
        tokio::time::sleep(SETTLE).await;
        let services = world.process(controller).and_then(|p| p.services());
        let image = services.expect("it serves").metadata.current();
        assert!(image.live_broker(cut_off).is_none(), "{cut_off} is fenced");
        for partition in 0..PARTITIONS {
            for node in world.nodes().filter(|node| *node != cut_off) {
                let leader = client.leader_by(node, partition).await;
                assert!(leader.is_some(), "{node} knows no leader of {partition}");
            }
        }
    });
}

#[test]
fn metadata_names_a_leader_throughout_a_leadership_transfer() {
    block_on(async {
        let world = World::new(1, 3, 3, WHOLE);
        world.nodes().for_each(|node| world.start(node));
        let mut client = Client::new(&world, 100);
        let soon = Instant::now() + SETTLE;
        assert!(create_topic(&mut client, TOPIC, PARTITIONS, soon).await);
        tokio::time::sleep(SETTLE).await;
        // Votes are synced, so each transfer spans many requests.
        for node in world.nodes() {
            world.slow_disk(node, Duration::from_millis(50));
        }
        for _ in 0..3 {
            let from = client.leader_by(1, 0).await.expect("a leader");
            let to = from % 3 + 1;
            let services = world.process(from).and_then(|p| p.services()).unwrap();
            let image = services.metadata.current();
            let id = image.partition(TOPIC, 0).unwrap().group;
            let group = services.topics.groups().get(id).unwrap();
            let watch = |node: NodeId| {
                let mut client = Client::new(&world, 100 + node);
                async move {
                    let until = Instant::now() + Duration::from_secs(1);
                    let mut named = BTreeSet::new();
                    while Instant::now() < until {
                        named.insert(client.leader_by(node, 0).await);
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                    named
                }
            };
            let transfer = async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                preferred_leader::hand_over(&image, &group, to).await
            };
            let (moved, seen) = tokio::join!(transfer, join_all(world.nodes().map(watch)));
            assert_eq!(moved, Ok(()));
            for named in seen {
                assert_eq!(named, [Some(from), Some(to)].into());
            }
        }
    });
}
