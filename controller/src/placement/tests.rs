use uuid::Uuid;

use super::*;
use crate::brokers::{self, Heartbeat};
use crate::tests::{ClusterImage, members_of, registration};

fn place(placer: &mut Placer, members: usize, count: usize) -> Vec<Vec<NodeId>> {
    let groups = placer.place(members, count, &[]).unwrap();
    groups.iter().map(|id| members_of(placer, *id)).collect()
}

#[test]
fn leaders_take_turns() {
    let image = ClusterImage::with_brokers(3).image();
    let mut placer = Placer::new(&image);
    let placed = place(&mut placer, 3, 7);
    let leaders: Vec<_> = placed.iter().map(|members| members[0]).collect();
    assert_eq!(leaders, [1, 2, 3, 1, 2, 3, 1]);
    assert_eq!(placed[0], [1, 2, 3]);
    assert_eq!(placed[1], [2, 3, 1]);
    // Small topics go on where others left off.
    assert_eq!(place(&mut placer, 1, 1), [[2]]);
    assert_eq!(place(&mut placer, 1, 1), [[3]]);
    assert_eq!(placer.into_new_groups().len(), 3 * GROUPS_PER_BROKER + 2);
}

#[test]
fn a_growing_topic_evens_itself_out() {
    let image = ClusterImage::with_brokers(3).image();
    let mut placer = Placer::new(&image);
    let groups = placer.place(1, 2, &[1, 1, 2]).unwrap();
    let leaders: Vec<_> = groups
        .iter()
        .map(|id| members_of(&placer, *id)[0])
        .collect();
    assert_eq!(leaders, [3, 2]);
}

#[test]
fn groups_are_used_again() {
    let mut cluster = ClusterImage::with_brokers(3);
    cluster.create("a", 6, 3);
    let before = cluster.image().groups().count();
    cluster.create("b", 6, 3);
    assert_eq!((before, cluster.image().groups().count()), (6, 6));
    let counts: Vec<_> = cluster.image().groups().map(|g| g.partitions).collect();
    assert_eq!(counts, [2; 6]);
}

/// Nobody leads the group of a single replica whose disk is gone.
#[test]
fn nothing_is_placed_where_only_a_lost_disk_was() {
    let mut cluster = ClusterImage::with_brokers(3);
    cluster.create("a", 3, 1);
    let new_groups = |cluster: &ClusterImage| {
        let mut placer = Placer::new(&cluster.image());
        assert_eq!(place(&mut placer, 1, 3), [[1], [2], [3]]);
        placer.into_new_groups().len()
    };
    assert_eq!(new_groups(&cluster), 0);
    cluster.fence(2);
    let mut another = registration(2, None, 2);
    another.log_dirs = vec![Uuid::from_u128(5 << 96)];
    let registered = brokers::register(&cluster.image(), false, &another);
    let heartbeat = Heartbeat {
        broker_id: 2,
        broker_epoch: cluster.apply(registered).unwrap(),
        ..Heartbeat::default()
    };
    let unfenced = brokers::heartbeat(&cluster.image(), &heartbeat);
    cluster.apply(unfenced).unwrap();
    assert_eq!(new_groups(&cluster), 1);
}

#[test]
fn members_come_from_different_racks() {
    let mut cluster = ClusterImage::default();
    for (id, rack) in [(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "c"), (6, "c")] {
        cluster.add_broker(id, Some(rack));
    }
    let image = cluster.image();
    let rack = |id: &NodeId| image.broker(*id).unwrap().rack.clone();
    let mut placer = Placer::new(&image);
    for members in place(&mut placer, 3, 6) {
        let racks: BTreeSet<_> = members.iter().map(rack).collect();
        assert_eq!(racks.len(), 3, "{members:?}");
    }
    for members in place(&mut placer, 5, 6) {
        let racks: BTreeSet<_> = members.iter().map(rack).collect();
        let distinct: BTreeSet<_> = members.iter().collect();
        assert_eq!((racks.len(), distinct.len()), (3, 5), "{members:?}");
    }
}

#[test]
fn fenced_brokers_follow_only_where_they_must() {
    let mut cluster = ClusterImage::with_brokers(4);
    cluster.fence(2);
    let placed = place(&mut Placer::new(&cluster.image()), 3, 3);
    assert!(placed.iter().flatten().all(|id| *id != 2), "{placed:?}");
    cluster.fence(1);
    let placed = place(&mut Placer::new(&cluster.image()), 3, 2);
    assert_eq!(placed, [[3, 4, 1], [4, 3, 1]]);
    cluster.fence(3);
    let error = Placer::new(&cluster.image()).place(3, 1, &[]).unwrap_err();
    assert!(matches!(
        error,
        PlacementError::TooFewLive {
            live: 1,
            majority: 2,
            ..
        }
    ));
}

#[test]
fn existing_groups_of_a_fenced_broker_get_no_new_partitions() {
    let mut cluster = ClusterImage::with_brokers(4);
    cluster.create("a", 8, 3);
    cluster.fence(2);
    let placed = place(&mut Placer::new(&cluster.image()), 3, 8);
    assert!(placed.iter().flatten().all(|id| *id != 2), "{placed:?}");
}

#[test]
fn a_group_without_a_live_majority_is_left_alone() {
    let mut cluster = ClusterImage::with_brokers(5);
    cluster.create_on("a", &[&[1, 2, 3]]);
    cluster.fence(2);
    cluster.fence(3);
    let mut placer = Placer::new(&cluster.image());
    let id = placer.group_led_by(1, 3);
    assert_eq!(*placer.groups[id].members, [1, 4, 5]);
}

#[test]
fn even_factors_round_up_if_there_are_enough_brokers() {
    let placer = |brokers| Placer::new(&ClusterImage::with_brokers(brokers).image());
    for (brokers, asked, members) in [
        (1, 1, 1),
        (2, 2, 2),
        (3, 2, 3),
        (3, 3, 3),
        (4, 4, 4),
        (5, 4, 5),
        (9, 5, 5),
    ] {
        let factor = placer(brokers).replication_factor(asked).unwrap();
        assert_eq!(factor.members, members);
        assert_eq!(factor.note.is_some(), asked % 2 == 0);
    }
    for (brokers, asked, text) in [
        (1, 2, "only 1 broker(s)"),
        (3, 4, "only 3 broker(s)"),
        (1, 3, "only 1 broker(s)"),
        (9, 6, "more than 5"),
        (9, 0, "at least 1"),
        (9, -2, "at least 1"),
        (0, 1, "only 0 broker(s)"),
    ] {
        let error = placer(brokers).replication_factor(asked).unwrap_err();
        assert!(error.to_string().contains(text), "{error}");
    }
}

#[test]
fn groups_per_broker_are_bounded() {
    let mut placer = Placer::new(&ClusterImage::with_brokers(20).image());
    let mut refused = None;
    for other in (2..=20).flat_map(|b| (2..=20).map(move |c| [1, b, c])) {
        if other[1] != other[2] && refused.is_none() {
            refused = placer.place_on(&other, true).err();
        }
    }
    assert_eq!(refused, Some(PlacementError::TooManyGroups(1)));
    // Existing lists stay usable, and automatic placement is exempt.
    assert!(placer.place_on(&[1, 2, 3], true).is_ok());
    assert!(placer.place(3, 20, &[]).is_ok());
}

#[test]
fn manual_and_automatic_partitions_never_share_a_group() {
    let mut placer = Placer::new(&ClusterImage::with_brokers(1).image());
    let manual = placer.place_on(&[1], false).unwrap();
    let automatic = placer.place(1, 1, &[]).unwrap()[0];
    assert_ne!(manual, automatic);
    let mut placer = Placer::new(&ClusterImage::with_brokers(1).image());
    let automatic = placer.place(1, 1, &[]).unwrap()[0];
    assert_ne!(placer.place_on(&[1], false).unwrap(), automatic);
}

#[test]
fn the_partition_limit_grows_with_the_cluster() {
    for (brokers, limit) in [(1, 200_000), (10, 200_000), (30, 600_000), (120, 2_000_000)] {
        let placer = Placer::new(&ClusterImage::with_brokers(brokers).image());
        assert_eq!(placer.partition_limit(), limit);
    }
}

/// Where one of them is gone, others take over what it led, not one other.
#[test]
fn groups_of_a_leader_have_other_followers_first() {
    let mut placer = Placer::new(&ClusterImage::with_brokers(3).image());
    let placed = place(&mut placer, 3, 3 * GROUPS_PER_BROKER);
    let all: BTreeSet<_> = placed.iter().collect();
    assert_eq!(all.len(), 3 * GROUPS_PER_BROKER.min(2), "{placed:?}");
}

#[test]
fn full_disks_get_new_partitions_only_where_they_must() {
    let mut cluster = ClusterImage::with_brokers(4);
    cluster.create("a", 8, 3);
    cluster.set_full(2, true);
    let placed = place(&mut Placer::new(&cluster.image()), 3, 6);
    assert!(placed.iter().flatten().all(|id| *id != 2), "{placed:?}");
    // Of four, three are needed.
    cluster.fence(1);
    let placed = place(&mut Placer::new(&cluster.image()), 3, 6);
    assert!(placed.iter().all(|members| members[0] != 2), "{placed:?}");
    // All the same where most of them are full.
    cluster.set_full(3, true);
    cluster.set_full(4, true);
    assert_eq!(place(&mut Placer::new(&cluster.image()), 3, 3).len(), 3);
}
