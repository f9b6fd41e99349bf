//! Splits that cannot help, and merges.
use std::time::Duration;

use ottla_base::balance::Action;
use ottla_proto::metadata::snapshot;
use ottla_proto::peer::{DataSize, DiskUsage};

use super::simulation::{Draws, GB, MB, WINDOW, World, seeds};
use super::*;
use crate::create_partitions::{CreatePartitions, MorePartitions};
use crate::create_topics::{CreateTopics, NewTopic};
use crate::tests::server;
use crate::{Controller, MemoryLog, MetadataLog};

const STEP: Duration = Duration::from_secs(300);

fn splitting_at(brokers: i32, bytes: u64) -> World {
    let mut world = World::new(brokers, 0);
    world.server = server(&[&format!("ottla.rebalance.split.bytes={bytes}")]);
    world
}

fn group_of(world: &World, topic: &str) -> Group {
    let image = world.cluster.image();
    let id = image.partition(topic, 0).unwrap().group;
    image.group(id).unwrap().clone()
}

/// Four brokers with a group for each of the 32 partitions of `small`, and a controller that never saw them large.
fn fragmented() -> World {
    let mut world = splitting_at(4, 4 * MB);
    world.create("small", 32, |_| (3 * MB, 0));
    world.converge(STEP);
    assert_eq!(world.groups(), 32);
    world.set_load("small", |_| (1000, 0));
    world.fail_over();
    world
}

#[test]
fn a_large_partition_causes_no_split_and_gets_no_neighbours() {
    let mut world = splitting_at(4, 4 * MB);
    world.create("big", 1, |_| (6 * MB, 0));
    world.create("early", 16, |_| (1000, 0));
    world.converge(STEP);
    let before = group_of(&world, "big");
    assert!(before.partitions > 1);
    for n in 0..24 {
        world.create(&format!("small-{n}"), 4, |_| (0, 0));
        world.run(4 * STEP, STEP);
    }
    let after = group_of(&world, "big");
    assert_eq!((after.id, after.partitions), (before.id, before.partitions));
    assert_eq!(world.groups(), 8);

    // Once its neighbours have grown, a split helps.
    world.set_load("early", |_| (MB, 0));
    world.run(2 * WINDOW, STEP);
    assert_ne!(group_of(&world, "big").id, before.id);
}

#[tokio::test]
async fn the_controller_keeps_new_topics_and_partitions_out_of_an_oversized_group() {
    let mut world = splitting_at(4, 4 * MB);
    world.create("big", 1, |_| (6 * MB, 0));
    world.step(STEP);
    let (big, log) = (group_of(&world, "big"), MemoryLog::default());
    log.append(1, snapshot(&world.cluster.image()))
        .await
        .unwrap();
    let (controller, now) = (
        Controller::new(log, world.server),
        tokio::time::Instant::now(),
    );
    let size = DataSize {
        bytes: 6 * MB,
        ..DataSize::default()
    };
    let usage = DiskUsage {
        groups: [(big.id.0, size)].into(),
        ..DiskUsage::default()
    };
    controller
        .report_usage(big.members[0], usage, now)
        .await
        .unwrap();
    controller.balance(now).await.unwrap();
    let topic = NewTopic {
        name: "small".to_owned(),
        num_partitions: 16,
        replication_factor: 3,
        ..NewTopic::default()
    };
    let (topics, validate_only) = (vec![topic], false);
    controller
        .create_topics(&CreateTopics {
            topics,
            validate_only,
        })
        .await
        .unwrap();
    let topics = vec![MorePartitions {
        name: "small".to_owned(),
        count: 32,
        assignments: None,
    }];
    controller
        .create_partitions(&CreatePartitions {
            topics,
            validate_only,
        })
        .await
        .unwrap();
    let image = controller.image();
    assert_eq!(
        (
            image.partition_count(),
            image.group(big.id).unwrap().partitions
        ),
        (33, 1)
    );
}

#[test]
fn a_broker_whose_groups_are_all_oversized_gets_another() {
    let mut world = splitting_at(4, 4 * MB);
    world.create("big", 8, |_| (6 * MB, 0));
    world.converge(STEP);
    for n in 0..3 {
        world.create(&format!("small-{n}"), 4, |_| (0, 0));
        world.converge(STEP);
        assert_eq!(
            (world.groups(), group_of(&world, "big").partitions),
            (12, 1)
        );
    }
}

#[test]
fn small_groups_are_merged_down_to_two_per_broker_and_stay() {
    let mut world = fragmented();
    world.cluster.create_on("a", &[&[1, 2, 3]]);
    world.cluster.create_on("b", &[&[1, 2, 4]]);
    for topic in ["a", "b"] {
        world.set_load(topic, |_| (0, 0));
    }
    let manual = |world: &World| ["a", "b"].map(|topic| group_of(world, topic).id);
    let before = manual(&world);
    world.converge(STEP);
    assert_eq!((world.groups(), manual(&world)), (8 + 2, before));
    let leaders = world.cluster.leaders("small");
    for id in 1..=4 {
        assert_eq!(leaders.iter().filter(|leader| **leader == id).count(), 8);
    }
    assert_eq!(world.converge(STEP), Duration::ZERO);
}

#[test]
fn with_balancing_off_merges_are_only_listed() {
    let mut world = fragmented();
    world.server = server(&["ottla.rebalance.enable=false"]);
    assert_eq!(world.run(2 * WINDOW, STEP), 0);
    let steps = world.preview().steps;
    assert_eq!((world.groups(), steps.len()), (32, 4));
    assert!(steps.iter().all(|step| step.action == Action::Move));
}

#[test]
fn groups_that_are_large_or_busy_part_of_the_time_are_not_merged() {
    for peak in [(3 * MB, 0), (1000, MB)] {
        let mut world = fragmented();
        let next_id = world.cluster.image().next_partition_id();
        for load in [peak, (1000, 0)].repeat(2) {
            world.set_load("small", |_| load);
            world.run(12 * WINDOW, 2 * STEP);
        }
        assert_eq!(world.cluster.image().next_partition_id(), next_id);
    }
}

/// Each large topic makes the groups split, and leaves a small one behind in them.
#[test]
fn topics_that_come_and_go_leave_a_bounded_number_of_groups() {
    for seed in seeds() {
        let mut draws = Draws::new(seed);
        let brokers = 4 + draws.below(3) as i32;
        let partition = [10 * MB, 10 * GB][seed as usize % 2];
        let mut world = splitting_at(brokers, 3 * partition / 2);
        let mut counts = Vec::new();
        for round in 0..3 {
            let count = 4 * brokers + draws.below(8) as i32;
            world.create("large", count, |_| (partition, 0));
            world.converge(STEP);
            world.create(&format!("small-{round}"), count, |_| (draws.below(1000), 0));
            world.converge(STEP);
            let most = world.groups();
            world.cluster.delete("large");
            world.converge(STEP);
            counts.push((most, world.groups()));
        }
        let usual = 2 * brokers as usize;
        let is_bounded = |(most, left): &(usize, usize)| *most >= 2 * usual && *left <= usual + 1;
        assert!(counts.iter().all(is_bounded), "seed {seed}: {counts:?}");
    }
}
