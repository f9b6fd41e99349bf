//! Whole reassignment plans, as Kafka's tools generate them.
use ottla_proto::limits::{GROUP_MEMBERSHIPS_LIMIT, GROUP_MEMBERSHIPS_PER_BROKER};

use super::*;
use crate::balance::tests::{balance, balance_fully, drain, settle};
use crate::refusals::Refusal;
use crate::tests::ClusterImage;

/// Every order of three of the brokers, repeated to `count` partitions.
fn orders(brokers: NodeId, count: usize) -> Vec<Vec<NodeId>> {
    let ids = move || 1..=brokers;
    let all = ids().flat_map(|a| ids().flat_map(move |b| ids().map(move |c| vec![a, b, c])));
    let distinct = all.filter(|l| l[0] != l[1] && l[0] != l[2] && l[1] != l[2]);
    distinct.cycle().take(count).collect()
}

/// Runs a plan to its end, checks that each accepted partition has arrived, and returns the refusals.
fn execute(cluster: &mut ClusterImage, topic: &str, plan: &[Vec<NodeId>]) -> Vec<ReassignError> {
    settle(cluster);
    let results = cluster.reassign(topic, plan.iter().cloned());
    cluster.finish_copies();
    cluster.remove_empty_groups();
    balance_fully(cluster, &[]);
    assert_eq!(list(&cluster.image(), None), []);
    for ((result, wanted), found) in results.iter().zip(plan).zip(cluster.replicas(topic)) {
        assert!(result.is_err() || *wanted == found, "{wanted:?}: {found:?}");
    }
    results.into_iter().filter_map(Result::err).collect()
}

#[test]
fn generated_plans_complete_and_leave_no_groups_behind() {
    for (brokers, partitions) in [(7, 210), (7, 500), (7, 5000), (10, 720)] {
        let mut cluster = ClusterImage::with_brokers(brokers);
        cluster.raise_level();
        cluster.create("a", partitions, 3);
        let mut plan = orders(brokers, partitions as usize);
        assert_eq!(execute(&mut cluster, "a", &plan), []);
        // Some groups now move as a whole, while other partitions are sent to where those were.
        plan.rotate_left(11);
        if brokers == 7 {
            assert_eq!(execute(&mut cluster, "a", &plan), []);
        }
        cluster.delete("a");
        cluster.remove_empty_groups();
        assert_eq!(cluster.image().groups().count(), 0);
    }
}

#[test]
fn the_limit_refuses_a_plan_but_no_topic_repair_or_drain() {
    let mut cluster = ClusterImage::with_brokers(12);
    cluster.create("a", 1320, 3);
    let refused = execute(&mut cluster, "a", &orders(12, 1320));
    assert!(!refused.is_empty());
    for error in refused {
        assert_eq!(error.limit().unwrap().name, GROUP_MEMBERSHIPS_LIMIT.name);
    }
    cluster.create("b", 24, 5);
    cluster.fence(1);
    drain(&mut cluster, 2);
    balance_fully(&mut cluster, &[1]);
    let image = cluster.image();
    assert!(!image.groups().any(|g| g.has_replica(1) || g.has_replica(2)));
}

#[test]
fn empty_groups_at_level_0_neither_block_plans_nor_grow_without_end() {
    let mut cluster = ClusterImage::with_brokers(30);
    let lists = orders(30, 29 * 28);
    for plan in lists.chunks(200) {
        cluster.create("a", plan.len() as i32, 3);
        assert_eq!(execute(&mut cluster, "a", plan), []);
        cluster.delete("a");
    }
    let image = cluster.image();
    let manual = image.groups().filter(|g| g.by_hand && g.has_replica(1));
    assert!(manual.count() <= GROUP_MEMBERSHIPS_PER_BROKER);
}

#[test]
fn reassigning_every_new_topic_reuses_the_groups() {
    let mut cluster = ClusterImage::with_brokers(3);
    for number in 0..20 {
        let name = format!("t{number}");
        cluster.create(&name, 1, 3);
        assert_eq!(execute(&mut cluster, &name, &[vec![1, 2, 3]]), []);
    }
    assert_eq!(cluster.image().groups().filter(|g| g.by_hand).count(), 1);
}

#[test]
fn raising_the_factor_of_every_new_topic_reuses_the_groups() {
    let mut cluster = ClusterImage::with_brokers(3);
    for number in 0..20 {
        let name = format!("t{number}");
        cluster.create(&name, 1, 1);
        settle(&mut cluster);
        assert_eq!(cluster.reassign(&name, [vec![1, 2, 3]]), [Ok(())]);
        cluster.finish_copies();
    }
    let image = cluster.image();
    let replicated = image.groups().filter(|g| g.members.len() == 3);
    assert_eq!(replicated.count(), SAME_MEMBERS_GROUPS);
    assert!(!image.groups().any(|g| g.by_hand));
}

#[test]
fn a_changed_replication_factor_pins_nothing() {
    // With a second topic in the group, the partitions are copied.
    for is_shared in [false, true] {
        let mut cluster = ClusterImage::with_brokers(1);
        cluster.create("a", 4, 1);
        if is_shared {
            cluster.create("b", 1, 1);
        }
        (2..=3).for_each(|id| cluster.add_broker(id, None));
        settle(&mut cluster);
        let results = cluster.reassign("a", vec![vec![1, 2, 3]; 4]);
        assert!(results.iter().all(Result::is_ok));
        assert_eq!(cluster.image().moves().count() > 0, is_shared);
        cluster.finish_copies();
        settle(&mut cluster);
        assert_eq!(cluster.replicas("a"), [[1, 2, 3]; 4]);
        assert!(!cluster.image().groups().any(|g| g.by_hand));
    }
}

#[test]
fn an_automatic_move_is_cancelled_for_one_topic_and_pins_nothing() {
    let mut cluster = ClusterImage::with_brokers(3);
    cluster.create("a", 6, 3);
    cluster.create("b", 6, 3);
    settle(&mut cluster);
    let before = cluster.replicas("b");
    cluster.add_broker(4, None);
    assert_ne!(balance(&mut cluster, &[]), []);
    let moving = list(&cluster.image(), None);
    let of_a = moving.iter().filter(|each| each.topic == "a");
    let cancelled = of_a.map(|each| (each.index, None)).collect();
    let request = AlterReassignments {
        topics: [("a".to_owned(), cancelled)].into(),
        allow_factor_change: true,
    };
    let reply = cluster.apply(decide(&cluster.image(), &request));
    assert!(reply.len() < moving.len() && reply.iter().all(|(_, _, result)| result.is_ok()));
    settle(&mut cluster);
    assert_eq!(cluster.replicas("b"), before);
    assert!(!cluster.image().groups().any(|g| g.by_hand));
    assert!(balance_fully(&mut cluster, &[]) > 0);
}

#[test]
fn balancing_waits_for_a_plan() {
    let mut cluster = ClusterImage::with_brokers(3);
    cluster.create("a", 12, 3);
    settle(&mut cluster);
    cluster.add_broker(4, None);
    cluster.reassign("a", [vec![3, 2, 1]]);
    assert_eq!(balance(&mut cluster, &[]), []);
    cluster.finish_copies();
    assert_eq!(balance(&mut cluster, &[]).len(), 1);
}

#[test]
fn a_partition_is_refused_before_its_leader_epochs_overflow() {
    let mut cluster = ClusterImage::with_brokers(2);
    cluster.create_on("a", &[&[1], &[1], &[2]]);
    let image = cluster.image();
    let mut records = ottla_proto::metadata::snapshot(&image);
    for record in &mut records {
        if let MetadataRecord::Partition(partition) = record {
            partition.epoch_base = i32::MAX - 100_000;
        }
    }
    cluster.replace_with(records);
    let refused = Err(AssignmentError::NoEpochsLeft(0).into());
    assert_eq!(cluster.reassign("a", [vec![2]]), [refused]);
}
