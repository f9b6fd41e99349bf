use std::time::Duration;

use ottla_proto::limits::{FULL_DISK_REST_MS, GROUP_MOVES};
use tokio::time::Instant;

use super::tests::{balance, balance_fully, configure, drain, settle};
use super::*;
use crate::brokers;
use crate::sessions::Sessions;
use crate::tests::ClusterImage;

/// Broker N is in the rack of the Nth letter, or in none for `-`.
fn cluster(racks: &str, replication_factor: i16) -> ClusterImage {
    let mut cluster = ClusterImage::default();
    for (id, rack) in (1..).zip(racks.chars()) {
        cluster.add_broker(id, (rack != '-').then(|| rack.to_string()).as_deref());
    }
    cluster.create("t", 2 * racks.len() as i32, replication_factor);
    balance_fully(&mut cluster, &[]);
    cluster
}

/// The distinct combinations of racks among a topic's partitions, such as `aab`.
fn spreads(cluster: &ClusterImage, topic: &str) -> Vec<String> {
    let image = cluster.image();
    let rack = |id: &NodeId| image.broker(*id)?.rack.as_deref();
    let spread = |replicas: Vec<NodeId>| {
        let mut racks: Vec<_> = replicas.iter().map(|id| rack(id).unwrap_or("-")).collect();
        racks.sort_unstable();
        racks.concat()
    };
    let all: BTreeSet<_> = cluster.replicas(topic).into_iter().map(spread).collect();
    all.into_iter().collect()
}

fn obstacles(cluster: &ClusterImage, gone: &[NodeId]) -> Vec<(Cause, NodeId)> {
    let blocked = blocked(&cluster.image(), &gone.iter().copied().collect());
    blocked.keys().map(|o| (o.cause, o.broker)).collect()
}

/// Returns how many replicas move once the brokers are gone.
fn lose(cluster: &mut ClusterImage, gone: &[NodeId]) -> usize {
    gone.iter().for_each(|id| cluster.fence(*id));
    balance_fully(cluster, gone)
}

fn holds(cluster: &ClusterImage, id: NodeId) -> bool {
    cluster.image().groups().any(|group| group.has_replica(id))
}

#[test]
fn a_lost_zone_moves_only_on_request_and_is_refilled_when_it_returns() {
    for unregister in [false, true] {
        let (mut cluster, zone) = (cluster("abcabcabc", 3), [3, 6, 9]);
        assert_eq!(lose(&mut cluster, &zone), 0);
        assert_eq!(
            obstacles(&cluster, &zone),
            zone.map(|id| (Cause::LostRack, id))
        );
        for id in zone {
            match unregister {
                true => cluster
                    .apply(brokers::unregister(&cluster.image(), id))
                    .unwrap(),
                false => drain(&mut cluster, id),
            }
        }
        balance_fully(&mut cluster, &zone);
        assert_eq!(spreads(&cluster, "t"), ["aab", "abb"]);
        assert_eq!(obstacles(&cluster, &zone), []);

        for id in zone {
            cluster.add_broker(id, Some("c"));
            configure(&mut cluster, id, "ottla.broker.drain", "false");
        }
        cluster.create("new", 18, 3);
        assert_eq!(spreads(&cluster, "new"), ["abc"]);
        balance_fully(&mut cluster, &[]);
        assert_eq!(spreads(&cluster, "t"), ["abc"]);
    }
}

#[test]
fn a_lost_zone_is_not_moved_to_a_spare_one_but_a_rack_of_one_broker_is() {
    assert_eq!(lose(&mut cluster("abcdabcd", 3), &[4, 8]), 0);
    let mut cluster = cluster("abcd", 3);
    lose(&mut cluster, &[4]);
    assert_eq!(spreads(&cluster, "t"), ["abc"]);
}

#[test]
fn a_lost_broker_is_replaced_in_its_own_zone() {
    let mut cluster = cluster("abcdabcd", 3);
    cluster.fence(1);
    settle(&mut cluster);
    assert_eq!(balance(&mut cluster, &[1]), [(1, 5); GROUP_MOVES]);
}

#[test]
fn a_lost_broker_waits_for_one_in_its_zone() {
    let mut cluster = cluster("aabbc", 3);
    assert_eq!(lose(&mut cluster, &[5]), 0);
    assert_eq!(obstacles(&cluster, &[5]), [(Cause::NoBroker, 5)]);
    cluster.add_broker(6, Some("c"));
    cluster.set_full(6, true);
    assert_eq!(obstacles(&cluster, &[5]), [(Cause::DiskFull, 6)]);
    cluster.set_full(6, false);
    assert_eq!(obstacles(&cluster, &[5]), []);
    balance_fully(&mut cluster, &[5]);
    assert!(!holds(&cluster, 5));
    assert_eq!(spreads(&cluster, "t"), ["abc"]);
}

#[test]
fn a_lost_majority_is_reported_unless_the_group_is_empty() {
    let mut cluster = cluster("---", 1);
    assert_eq!(lose(&mut cluster, &[2]), 0);
    assert_eq!(obstacles(&cluster, &[2]), [(Cause::NoMajority, 2)]);
    cluster.delete("t");
    assert_eq!(obstacles(&cluster, &[2]), []);
}

#[test]
fn a_plan_that_waits_for_disk_space_is_reported() {
    let mut cluster = ClusterImage::with_brokers(3);
    cluster.create_on("whole", &[&[1]]);
    cluster.create_on("copied", &[&[2], &[2]]);
    settle(&mut cluster);
    cluster.reassign("whole", [vec![3]]);
    cluster.reassign("copied", [vec![3]]);
    cluster.set_full(3, true);
    let blocked = blocked(&cluster.image(), &BTreeSet::new());
    let (cause, broker) = (Cause::DiskFull, 3);
    assert_eq!(blocked[&Obstacle { cause, broker }].len(), 2);
}

#[test]
fn groups_made_during_an_outage_are_repaired_even_without_rebalancing() {
    let mut cluster = cluster("abcabc", 1);
    [3, 6].into_iter().for_each(|id| cluster.fence(id));
    cluster.create("new", 2, 3);
    cluster.create_on("manual", &[&[1, 4, 2]]);
    settle(&mut cluster);
    assert!(obstacles(&cluster, &[3, 6]).contains(&(Cause::LostRack, 3)));
    cluster.add_broker(3, Some("c"));
    cluster.apply(decide(&cluster.image(), &BTreeSet::new(), false));
    assert_eq!(spreads(&cluster, "new"), ["abc"]);
    balance_fully(&mut cluster, &[]);
    assert_eq!(cluster.replicas("manual"), [[1, 4, 2]]);
}

#[test]
fn a_broker_that_was_full_is_not_filled_again_until_it_has_rested() {
    let mut cluster = cluster("aab", 3);
    cluster.add_broker(4, Some("c"));
    let (mut sessions, start) = (Sessions::new(Duration::MAX), Instant::now());
    cluster.set_full(4, true);
    sessions.recently_full(&cluster.image(), start);
    cluster.set_full(4, false);
    let rest = Duration::from_millis(FULL_DISK_REST_MS);
    let mut plan_after = |time| {
        let was_full = sessions.recently_full(&cluster.image(), start + time);
        let Plan {
            decision, blocked, ..
        } = plan(
            &cluster.image(),
            &BTreeSet::new(),
            &was_full,
            Ledger::default(),
            &Loads::default(),
            true,
        );
        let causes: Vec<_> = blocked.keys().map(|o| (o.cause, o.broker)).collect();
        (decision.reply.is_empty(), causes)
    };
    assert_eq!(plan_after(rest / 2), (true, vec![(Cause::DiskFull, 4)]));
    assert_eq!(plan_after(rest), (false, vec![]));
}

#[test]
fn racks_are_filled_evenly_whatever_their_sizes() {
    for (racks, factor, allowed) in [
        ("aaaaaabbc", 3, &["abc"][..]),
        ("aaaaab", 3, &["aab"]),
        ("aaaaaaabbc", 5, &["aabbc"]),
        ("aaaabbbb", 5, &["aaabb", "aabbb"]),
    ] {
        let spreads = spreads(&cluster(racks, factor), "t");
        assert!(
            spreads.iter().all(|s| allowed.contains(&&**s)),
            "{racks}: {spreads:?}"
        );
    }
}

#[test]
fn a_broker_without_a_rack_gets_only_its_share() {
    let mut cluster = cluster("aaabbb", 3);
    cluster.add_broker(7, None);
    balance_fully(&mut cluster, &[]);
    let image = cluster.image();
    assert_eq!(image.groups().filter(|g| g.has_replica(7)).count(), 36 / 7);
}

#[test]
fn a_changed_rack_is_repaired() {
    let mut cluster = cluster("abcabc", 3);
    cluster.add_broker(1, Some("b"));
    assert!(spreads(&cluster, "t").contains(&"bbc".to_owned()));
    balance_fully(&mut cluster, &[]);
    assert_eq!(spreads(&cluster, "t"), ["abc"]);
}

#[test]
fn a_larger_cluster_moves_more_groups_at_a_time() {
    let mut cluster = cluster(&"abc".repeat(10), 3);
    for (id, rack) in (31..=39).zip(["a", "b", "c"].into_iter().cycle()) {
        cluster.add_broker(id, Some(rack));
    }
    assert_eq!(balance(&mut cluster, &[]).len(), 9);
    // Balancing in progress does not hold up a drain.
    drain(&mut cluster, 1);
    let moves = balance(&mut cluster, &[]);
    assert!(
        moves.len() >= GROUP_MOVES && moves.iter().all(|(from, _)| *from == 1),
        "{moves:?}"
    );
}
