use std::time::Duration;

use ottla_base::balance::Action;
use ottla_proto::metadata::{OTTLA_VERSION, restore, snapshot};
use proptest::prelude::*;

use super::simulation::{Draws, GB, MB, WINDOW, World, filled, seeds};
use super::*;
use crate::tests::server;

const STEP: Duration = Duration::from_secs(60);

fn hot_topic_on_nine(racks: i32) -> World {
    let mut world = World::new(3, racks);
    world.create("hot", 54, |_| (GB, MB));
    assert_eq!(
        world.converge(STEP),
        Duration::ZERO,
        "three brokers are even"
    );
    world.grow_to(9);
    world
}

#[test]
fn one_hot_topic_spreads_from_three_brokers_to_nine() {
    for racks in [0, 3] {
        let mut world = hot_topic_on_nine(racks);
        world.converge(STEP);
        assert!(world.spread(|b| b.stored_bytes) <= 0.2);
        assert!(world.spread(|b| b.replicated_bytes_per_second) <= 0.2);
        assert!(world.spread(|b| b.leader_bytes_per_second) <= 0.2);
        // The new brokers need 108 GB.
        assert!(world.moved_bytes <= 160 * GB, "{}", world.moved_bytes);
        let image = world.cluster.image();
        assert_eq!(
            restore(image.applied_offset(), &snapshot(&image)).unwrap(),
            image
        );
    }
}

#[test]
fn an_idle_topic_is_led_by_all_brokers_after_growth() {
    let mut world = World::new(3, 0);
    world.create("idle", 54, |_| (1000, 0));
    world.grow_to(9);
    world.converge(STEP);
    let led: Vec<_> = world
        .brokers()
        .iter()
        .map(|b| b.leader_partitions)
        .collect();
    assert!(led.iter().all(|count| (4..=8).contains(count)), "{led:?}");
    assert_eq!(world.groups(), 18);
}

#[test]
fn nothing_is_split_below_level_2_or_with_balancing_off() {
    let mut old = World::new(3, 0);
    old.cluster
        .replay(vec![crate::features::record(OTTLA_VERSION, 1)]);
    let mut off = World::new(3, 0);
    off.server = server(&["ottla.rebalance.enable=false"]);
    for mut world in [old, off] {
        world.create("large", 54, |_| (50 * GB, MB));
        world.grow_to(9);
        world.converge(Duration::from_secs(600));
        assert_eq!(world.groups(), 6);
    }
}

#[test]
fn manual_groups_are_neither_split_nor_moved() {
    let mut world = World::new(6, 0);
    world.create("large", 36, |_| (50 * GB, MB));
    let replicas = world.cluster.replicas("large");
    world.cluster.reassign("large", replicas.clone());
    let before = world.groups();
    world.grow_to(9);
    world.converge(STEP);
    assert_eq!(
        (world.groups(), world.cluster.replicas("large")),
        (before, replicas)
    );
}

#[test]
fn two_hot_partitions_of_one_group_get_different_leaders() {
    let mut world = World::new(3, 0);
    world.create("t", 36, |index| {
        (MB, if index % 12 == 0 { 50 * MB } else { 0 })
    });
    let leaders =
        |world: &World| BTreeSet::from_iter(world.cluster.leaders("t").into_iter().step_by(12));
    assert_eq!(leaders(&world).len(), 1);
    world.converge(STEP);
    assert_eq!((leaders(&world).len(), world.receivers.len()), (3, 0));
}

#[test]
fn a_partition_that_outweighs_a_broker_does_not_keep_the_balancer_busy() {
    let mut world = World::new(6, 3);
    world.create("t", 600, |index| {
        if index == 0 {
            (500 * GB, 80 * MB)
        } else {
            (GB / 10, 1000)
        }
    });
    world.converge(STEP);
    assert!(world.groups() < 60, "{}", world.groups());
    assert_eq!(world.converge(STEP), Duration::ZERO);
}

#[test]
fn a_group_with_one_hot_partition_is_not_split_in_vain() {
    let mut world = World::new(3, 0);
    world.create("t", 36, |index| (MB, if index == 0 { 50 * MB } else { 0 }));
    world.converge(STEP);
    assert_eq!(world.groups(), 6);
}

#[test]
fn a_new_controller_keeps_the_balance_by_traffic() {
    let mut world = World::new(3, 0);
    world.create("t", 54, |index| {
        (MB, if index % 6 == 0 { 10 * MB } else { MB / 10 })
    });
    world.grow_to(6);
    world.converge(STEP / 6);
    let before = world.cluster.replicas("t");
    world.fail_over();
    world.converge(STEP / 6);
    assert_eq!(world.cluster.replicas("t"), before);
}

#[test]
fn a_rebuild_uses_most_brokers() {
    let mut unsplit = filled(12, 0, 3000 * GB);
    unsplit.server = server(&["ottla.rebalance.enable=false"]);
    unsplit.converge(STEP);
    let mut world = filled(12, 0, 3000 * GB);
    world.converge(STEP * 5);
    assert!(world.spread(|b| b.stored_bytes) <= 0.15);
    let (before, after) = (unsplit.rebuild(1, STEP), world.rebuild(1, STEP));
    assert!(after * 2 < before, "{after:?} against {before:?}");
    assert!(
        world.sources.len() >= 10 && world.receivers.len() >= 9,
        "{:?} {:?}",
        world.sources,
        world.receivers
    );
}

#[test]
fn the_sources_of_a_rebuild_finish_together() {
    let mut world = filled(9, 3, 3000 * GB);
    world.converge(STEP * 5);
    let stored = world.brokers()[0].stored_bytes;
    // Only the six brokers of the other racks have the data.
    let shortest = stored as f64 / (6 * ottla_proto::limits::FIRST_COPY_BYTES_PER_S) as f64;
    let simulated = world.rebuild(1, STEP / 4).as_secs_f64();
    assert!(
        simulated < 1.15 * shortest,
        "{simulated} against {shortest}"
    );
}

#[test]
fn a_rebuild_changes_preferred_leaders_only_with_balancing_on() {
    const LOST: NodeId = 1;
    for is_on in [true, false] {
        let mut world = filled(9, 3, 1000 * GB);
        world.converge(STEP * 5);
        world.server = server(&[&format!("ottla.rebalance.enable={is_on}")]);
        let before = world.cluster.image();
        world.rebuild(LOST, STEP);
        let after = world.cluster.image();
        let has_changed = data_groups(&before).any(|old| {
            let new = after.group(old.id);
            old.members[0] != LOST && new.is_some_and(|new| new.members[0] != old.members[0])
        });
        assert_eq!(has_changed, is_on);
    }
}

#[test]
fn the_plan_lists_what_then_happens_and_changes_nothing() {
    let mut world = filled(6, 3, 300 * GB);
    world.converge(STEP);
    assert_eq!(world.preview().steps, []);
    world.server = server(&["ottla.rebalance.enable=false"]);
    world.grow_to(9);
    world.converge(STEP);
    let (before, plan) = (world.cluster.image(), world.preview());
    assert_eq!(world.cluster.image(), before);
    assert_eq!(plan.brokers[8].stored_bytes, 0);
    let moves = plan.steps.iter().filter(|step| step.action == Action::Move);
    let planned: BTreeSet<_> = moves.flat_map(|step| step.to.clone()).collect();
    assert!(planned.is_superset(&[7, 8, 9].into()), "{plan:?}");

    world.server = server(&[]);
    world.step(STEP);
    let image = world.cluster.image();
    let started: Vec<_> = data_groups(&image)
        .filter(|group| group.is_moving())
        .collect();
    assert!(!started.is_empty());
    for group in started {
        let step = plan
            .steps
            .iter()
            .find(|step| step.group == group.id.0)
            .unwrap();
        assert_eq!((step.action, &*step.to), (Action::Move, &*group.members));
    }
    assert_eq!(world.preview().steps[0].action, Action::Moving);
}

#[test]
fn splits_are_forgotten_with_their_last_descendant() {
    let mut world = hot_topic_on_nine(0);
    world.converge(STEP);
    let image = world.cluster.image();
    let (parent, _) = image.splits().next().unwrap();
    assert!(!image.is_removed_group(parent));
    world.cluster.delete("hot");
    world.cluster.remove_empty_groups();
    let image = world.cluster.image();
    assert!(image.splits().next().is_none() && image.is_removed_group(parent));
}

/// Topics take turns being busy, on unequal disks. With odd seeds their sizes alternate too.
#[test]
fn a_load_that_repeats_reaches_one_placement() {
    for seed in seeds() {
        let mut draws = Draws::new(seed);
        let (brokers, topics) = (5 + draws.below(3) as i32, 2 + draws.below(2) as usize);
        let mut world = World::new(brokers, 0);
        let capacities = (1..=brokers).map(|id| (id, (1 + draws.below(3)) * 500 * GB));
        world.capacities = capacities.collect();
        world.create("history", 6 * brokers, |_| (GB, 0));
        let rates = Vec::from_iter((0..topics).map(|_| (2 + draws.below(8)) * MB));
        for topic in 0..topics {
            let partitions = 2 + draws.below(4) as i32;
            world.create(&format!("t{topic}"), partitions, |_| (GB / 10, 0));
        }
        let mut round = || {
            let phases = (0..topics).map(|busy| {
                for (topic, rate) in rates.iter().enumerate() {
                    world.set_load(&format!("t{topic}"), |_| match topic == busy {
                        true => (GB / 10 + seed % 2 * GB, *rate),
                        false => (GB / 10, 0),
                    });
                }
                world.run(6 * WINDOW, 5 * STEP)
            });
            (phases.sum::<u64>(), world.cluster.image().applied_offset())
        };
        let rounds = Vec::from_iter((0..7).map(|_| round()));
        assert_eq!(rounds[6], (0, rounds[4].1), "seed {seed}: {rounds:?}");
    }
}

#[test]
fn the_peak_of_a_deleted_topic_is_forgotten() {
    let mut world = World::new(6, 0);
    world.create("even", 72, |_| (GB, MB / 10));
    world.create("hot", 1, |_| (GB, 20 * MB));
    world.converge(STEP * 2);
    world.cluster.delete("hot");
    world.run(8 * WINDOW, STEP * 2);
    world.converge(STEP * 2);
    assert!(world.spread(|b| b.replicated_bytes_per_second) <= 0.2);
}

/// Each hour another topic is busier than any before it, so no placement lasts.
#[test]
fn copied_bytes_keep_to_the_budget_and_balancing_resumes() {
    const TOPICS: usize = 16;
    let mut world = World::new(8, 0);
    for topic in 0..TOPICS {
        world.create(&format!("t{topic}"), 2, |_| (GB, 0));
    }
    let (stored, mut rate) = (TOPICS as u64 * 6 * GB, 1000);
    let mut hour = |world: &mut World, n: usize| {
        rate = rate * 2 + 1000;
        world.set_load(&format!("t{}", n % TOPICS), |_| (GB, rate));
        world.run(2 * WINDOW, STEP)
    };
    let day: u64 = (0..24).map(|n| hour(&mut world, n)).sum();
    // The last move may exceed the budget.
    assert!(day <= stored + 4 * GB, "{day} of {stored}");
    assert!(world.was_over_budget);
    assert!(world.run(48 * WINDOW, 10 * STEP) > 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn any_load_converges_and_keeps_racks(
        (brokers, added, racks) in (3..8, 0..5, prop::sample::select(vec![0, 3, 4])),
        partitions in prop::collection::vec((0..30u64, 0..8u64), 6..80),
    ) {
        let mut world = World::new(brokers, racks);
        world.create("t", partitions.len() as i32, |index| {
            let (size, rate) = partitions[index];
            (size * size * GB / 10, rate.pow(3) * MB / 50)
        });
        world.grow_to(brokers + added);
        world.converge(STEP * 2);
        prop_assert_eq!(world.converge(STEP * 2), Duration::ZERO);
        let image = world.cluster.image();
        let (racks, all) = (Racks::new(&image), Vec::from_iter(1..=brokers + added));
        prop_assert_eq!(data_groups(&image).map(|g| g.partitions as usize).sum::<usize>(), partitions.len());
        for group in data_groups(&image) {
            prop_assert!(group.members.len() == 3 && !racks.is_violated(&group.members, &all));
        }
    }
}
