use ottla_proto::metadata::{required_level, restore, snapshot};

use super::*;
use crate::balance::tests::{balance_fully, drain, settle};
use crate::create_partitions::{self, CreatePartitions, MorePartitions};
use crate::tests::ClusterImage;
use crate::{features, partition_moves};

const NONE: [i32; 0] = [];

fn cluster_at(level: i16, brokers: i32) -> ClusterImage {
    let mut cluster = ClusterImage::with_brokers(brokers);
    cluster.replay(vec![features::record(OTTLA_VERSION, level)]);
    cluster
}

/// Topic `a` has two partitions in one group on broker 1. Brokers 2 and 3 are empty.
fn one_group(level: i16) -> ClusterImage {
    let mut cluster = cluster_at(level, 1);
    cluster.create("a", 2, 1);
    (2..=3).for_each(|id| cluster.add_broker(id, None));
    settle(&mut cluster);
    cluster
}

/// The topic's pinned partitions. Also checks that a snapshot restores the image.
fn pinned(cluster: &ClusterImage, topic: &str) -> Vec<i32> {
    let image = cluster.image();
    let restored = restore(image.applied_offset(), &snapshot(&image));
    assert_eq!(restored.unwrap(), image);
    let partitions = (0..).zip(&image.topic(topic).unwrap().partitions);
    let pinned = partitions.filter(|(_, partition)| image.is_pinned(partition));
    pinned.map(|(index, _)| index).collect()
}

fn marked_groups(cluster: &ClusterImage) -> usize {
    let image = cluster.image();
    let used = image.groups().filter(|group| group.partitions > 0);
    used.filter(|group| group.by_hand).count()
}

fn request(indexes: &[i32], replicas: Option<&[NodeId]>) -> AlterReassignments {
    let partitions = indexes.iter().map(|i| (*i, replicas.map(<[_]>::to_vec)));
    AlterReassignments {
        topics: [("a".to_owned(), partitions.collect())].into(),
        allow_factor_change: true,
    }
}

fn alter(cluster: &mut ClusterImage, indexes: &[i32], replicas: Option<&[NodeId]>) {
    let decision = reassignments::decide(&cluster.image(), &request(indexes, replicas));
    let reply = cluster.apply(decision);
    assert!(reply.iter().all(|each| each.2.is_ok()), "{reply:?}");
}

fn first_result(cluster: &mut ClusterImage, decision: Decision<Reply>) -> Result<(), PinError> {
    let level = cluster.image().feature(OTTLA_VERSION);
    assert!(decision.records.iter().all(|r| required_level(r) <= level));
    cluster.apply(decision).remove(0).2
}

fn clear(cluster: &mut ClusterImage, topic: &str, indexes: &[i32]) -> Result<(), PinError> {
    let topics = [(topic.to_owned(), indexes.iter().copied().collect())].into();
    let decision = unpin(&cluster.image(), &topics);
    first_result(cluster, decision)
}

fn finish(cluster: &mut ClusterImage) {
    cluster.finish_copies();
    settle(cluster);
}

fn converge(cluster: &mut ClusterImage) {
    finish(cluster);
    while let Some(split) = separate(&cluster.image()) {
        cluster.replay(vec![split]);
    }
    balance_fully(cluster, &[]);
}

#[test]
fn partitions_that_were_in_place_stay_until_they_are_unpinned() {
    let mut cluster = cluster_at(3, 3);
    cluster.create("a", 12, 3);
    cluster.create("b", 12, 3);
    settle(&mut cluster);
    let (plan, all) = (cluster.replicas("a"), Vec::from_iter(0..12));
    cluster.reassign("a", plan.clone());
    assert_eq!(reassignments::list(&cluster.image(), None), []);
    assert_eq!(separate(&cluster.image()), None, "nothing could move");

    (4..=5).for_each(|id| cluster.add_broker(id, None));
    converge(&mut cluster);
    assert_eq!(cluster.replicas("a"), plan);
    assert!(cluster.replicas("b").concat().contains(&5));
    assert_eq!(pinned(&cluster, "a"), all);
    assert_eq!(pinned(&cluster, "b"), NONE);

    assert_eq!(clear(&mut cluster, "a", &all), Ok(()));
    assert_eq!(marked_groups(&cluster), 0);
    (6..=12).for_each(|id| cluster.add_broker(id, None));
    converge(&mut cluster);
    assert_ne!(cluster.replicas("a"), plan);
}

#[test]
fn a_reassignment_pins_unless_it_is_cancelled() {
    // The group moves as a whole, or one partition is copied.
    for indexes in [&[0, 1][..], &[1]] {
        let mut cluster = one_group(3);
        alter(&mut cluster, indexes, Some(&[2]));
        assert_eq!(pinned(&cluster, "a"), indexes);
        alter(&mut cluster, indexes, None);
        finish(&mut cluster);
        assert_eq!(pinned(&cluster, "a"), NONE);
        assert_eq!(marked_groups(&cluster), 0);

        alter(&mut cluster, indexes, Some(&[2]));
        // A copy that fails begins again under another id.
        let image = cluster.image();
        for (_, copy) in image.moves() {
            cluster.apply(partition_moves::decide(&image, copy.id, true));
        }
        finish(&mut cluster);
        assert_eq!(pinned(&cluster, "a"), indexes);

        // An earlier pin outlasts a cancellation, a new factor and a drain.
        alter(&mut cluster, indexes, Some(&[3]));
        alter(&mut cluster, indexes, None);
        finish(&mut cluster);
        alter(&mut cluster, &[1], Some(&[2, 3]));
        finish(&mut cluster);
        drain(&mut cluster, 2);
        converge(&mut cluster);
        assert_eq!(cluster.replicas("a")[1], [1, 3]);
        assert_eq!(pinned(&cluster, "a"), indexes);
    }
}

#[test]
fn a_new_factor_pins_only_on_request() {
    for indexes in [&[0, 1][..], &[1]] {
        let mut cluster = one_group(3);
        alter(&mut cluster, indexes, Some(&[1, 2, 3]));
        assert_eq!(pinned(&cluster, "a"), NONE);
        finish(&mut cluster);
        assert_eq!(marked_groups(&cluster), 0);

        let mut cluster = one_group(3);
        let decision = pin(&cluster.image(), &request(indexes, Some(&[1, 2, 3])));
        assert_eq!(first_result(&mut cluster, decision), Ok(()));
        finish(&mut cluster);
        assert_eq!(pinned(&cluster, "a"), indexes);
    }
}

#[test]
fn a_partition_that_is_unpinned_on_its_way_still_arrives() {
    for indexes in [&[0, 1][..], &[1]] {
        let mut cluster = one_group(3);
        alter(&mut cluster, indexes, Some(&[2]));
        assert_eq!(clear(&mut cluster, "a", indexes), Ok(()));
        finish(&mut cluster);
        assert_eq!(cluster.replicas("a")[1], [2]);
        assert_eq!(pinned(&cluster, "a"), NONE);
        assert_eq!(marked_groups(&cluster), 0);
    }
}

#[test]
fn explicit_assignments_pin_until_the_topic_is_deleted() {
    let mut cluster = one_group(3);
    let topics = vec![MorePartitions {
        name: "a".to_owned(),
        count: 3,
        assignments: Some(vec![vec![2]]),
    }];
    let request = CreatePartitions {
        topics,
        validate_only: false,
    };
    cluster.apply(create_partitions::decide(&cluster.image(), &request));
    cluster.create_on("b", &[&[2], &[3]]);
    assert_eq!(pinned(&cluster, "a"), [2]);
    assert_eq!(pinned(&cluster, "b"), [0, 1]);

    // It shares its group with b-0.
    assert_eq!(clear(&mut cluster, "a", &[2]), Ok(()));
    assert_eq!(marked_groups(&cluster), 2);
    cluster.delete("b");
    assert_eq!(marked_groups(&cluster), 0);
    cluster.create("b", 2, 1);
    assert_eq!(pinned(&cluster, "b"), NONE);
    let unknown = Err(ReassignError::UnknownPartition.into());
    assert_eq!(clear(&mut cluster, "b", &[2]), unknown);
}

#[test]
fn pinning_every_new_topic_in_place_reuses_the_groups() {
    let mut cluster = cluster_at(3, 1);
    for number in 0..20 {
        let name = format!("t{number}");
        cluster.create(&name, 1, 1);
        assert_eq!(cluster.reassign(&name, [vec![1]]), [Ok(())]);
        finish(&mut cluster);
        assert_eq!(pinned(&cluster, &name), [0]);
    }
    assert_eq!(marked_groups(&cluster), reassignments::SAME_MEMBERS_GROUPS);
}

#[test]
fn below_level_3_a_pin_covers_its_group() {
    let mut cluster = one_group(2);
    let place = |cluster: &mut ClusterImage, indexes: &[i32]| {
        let decision = pin(&cluster.image(), &request(indexes, Some(&[1])));
        first_result(cluster, decision)
    };
    assert_eq!(place(&mut cluster, &[0]), Err(PinError::InPlace));
    assert_eq!(place(&mut cluster, &[0, 1]), Ok(()));
    let shared = Err(PinError::Shared("a-1".to_owned()));
    assert_eq!(clear(&mut cluster, "a", &[0]), shared);
    assert_eq!(pinned(&cluster, "a"), [0, 1]);
    assert_eq!(clear(&mut cluster, "a", &[0, 1]), Ok(()));
    assert_eq!(pinned(&cluster, "a"), NONE);
}

#[test]
fn level_3_gives_the_pin_of_a_group_to_its_partitions() {
    let mut cluster = one_group(2);
    cluster.create_on("b", &[&[2], &[2]]);
    alter(&mut cluster, &[1], Some(&[3]));
    cluster.replay(vec![features::record(OTTLA_VERSION, 3)]);
    finish(&mut cluster);
    assert_eq!(pinned(&cluster, "a"), [1]);
    assert_eq!(clear(&mut cluster, "b", &[0]), Ok(()));
    assert_eq!(pinned(&cluster, "b"), [1]);
    let levels = snapshot(&cluster.image());
    assert_eq!(levels.iter().map(required_level).max(), Some(PINS_LEVEL));
}
