//! Full and unequal disks.
use std::time::Duration;

use super::simulation::{Draws, GB, MB, World, seeds};
use super::*;
use crate::tests::server;

const STEP: Duration = Duration::from_secs(300);

/// Leaves no free space on the broker's disk.
fn fill(world: &mut World, id: NodeId) {
    let stored = world.shares()[&id] * world.capacity(id) as f64;
    world.capacities.insert(id, stored as u64 - 1);
}

/// The largest difference between the shares in use of two brokers in one of the `racks`.
fn gap(world: &World, racks: i32) -> f64 {
    let (shares, racks) = (world.shares(), racks.max(1));
    let gaps = shares.iter().flat_map(|(a, own)| {
        let peers = shares.iter().filter(move |(b, _)| *b % racks == a % racks);
        peers.map(move |(_, other)| own - other)
    });
    gaps.fold(0.0, f64::max)
}

#[test]
fn full_brokers_are_relieved_by_new_ones_at_any_size_and_level() {
    for (bytes, level) in [(5 * MB, 2), (5 * MB, 1), (5 * GB, 2), (5 * GB, 1)] {
        let mut world = World::new(3, 0);
        let version = ottla_proto::metadata::OTTLA_VERSION;
        (world.cluster).replay(vec![crate::features::record(version, level)]);
        world.create("t", 12, |_| (bytes, 0));
        (1..=3).for_each(|id| fill(&mut world, id));
        assert_eq!(world.converge(STEP), Duration::ZERO);
        world.capacities.extend((4..=6).map(|id| (id, 800 * bytes)));
        world.grow_to(6);
        world.run(8 * STEP, STEP / 5);
        let shares = world.shares();
        assert!(shares.values().all(|share| *share < 0.3), "{shares:?}");
        // A disk that has rested is not filled again to even out groups or traffic.
        world.run(24 * STEP, STEP);
        let shares = world.shares();
        assert!(shares.values().all(|share| *share < 0.3), "{shares:?}");
    }
}

#[test]
fn a_full_broker_is_the_first_source() {
    let mut world = World::new(6, 0);
    world.create("t", 72, |_| (GB, MB));
    world.converge(STEP);
    fill(&mut world, 2);
    world.grow_to(7);
    world.step(Duration::from_secs(1));
    let image = world.cluster.image();
    let to_new = data_groups(&image).filter(|group| group.has_replica(7));
    let sources: BTreeSet<_> = to_new.flat_map(|group| group.leaving.to_vec()).collect();
    assert_eq!(sources, [2].into());
}

#[test]
fn a_full_disk_keeps_manual_groups_and_everything_with_balancing_off() {
    for is_on in [true, false] {
        let mut world = World::new(5, 0);
        world.server = server(&[&format!("ottla.rebalance.enable={is_on}")]);
        world.create("auto", 10, |_| (GB, 0));
        world.cluster.create_on("manual", &[&[1, 2, 3]]);
        world.set_load("manual", |_| (GB, 0));
        fill(&mut world, 1);
        world.converge(STEP);
        assert_eq!(world.cluster.replicas("manual"), [[1, 2, 3]]);
        assert_eq!(world.shares()[&1] < 0.5, is_on);
    }
}

#[test]
fn nearly_empty_disks_of_unequal_size_share_the_traffic_evenly() {
    let mut world = World::new(6, 0);
    world.capacities.extend([(1, 2000 * GB), (2, 4000 * GB)]);
    world.create("t", 72, |_| (GB, MB));
    assert_eq!(world.converge(STEP), Duration::ZERO);
}

/// The disks differ by up to a factor of three. Then one fills up, and a broker is added.
#[test]
fn unequal_disks_even_out_by_their_share_in_use() {
    for seed in seeds() {
        let mut draws = Draws::new(seed);
        let racks = [0, 3][seed as usize % 2];
        let brokers = 7 + draws.below(3) as i32;
        let mut world = World::new(brokers, racks);
        let capacities = (1..=brokers + 1).map(|id| (id, (2 + draws.below(5)) * 50 * GB));
        world.capacities = capacities.collect();
        let mean = (3 + draws.below(3)) * GB / 4;
        world.create("t", 12 * brokers, |_| {
            (mean / 2 + draws.below(mean), draws.below(MB))
        });
        let check = |world: &mut World| {
            world.converge(STEP);
            let (gap, shares) = (gap(world, racks), world.shares());
            assert!(gap <= 0.13, "seed {seed}: {shares:?}");
        };
        check(&mut world);
        fill(&mut world, 1 + draws.below(brokers as u64) as NodeId);
        world.grow_to(brokers + 1);
        world.run(15 * STEP, STEP);
        check(&mut world);
        assert_eq!(world.converge(STEP), Duration::ZERO, "seed {seed}");
    }
}
