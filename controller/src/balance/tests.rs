use ottla_proto::limits::GROUP_MOVES;
use ottla_proto::metadata::{restore, snapshot};
use proptest::prelude::*;

use super::*;
use crate::alter_configs::{self, AlterConfigs, Change, Resource};
use crate::brokers::{self, RegisterBroker};
use crate::leaders::{self, LeaderReport};
use crate::tests::{ClusterImage, registration, server};

pub(crate) fn configure(cluster: &mut ClusterImage, id: NodeId, key: &str, value: &str) {
    let change = Change::Replace(vec![(key.to_owned(), Some(value.to_owned()))]);
    let request = AlterConfigs {
        resources: vec![(Resource::Broker(Some(id)), change)],
        validate_only: false,
    };
    let decision = alter_configs::decide(&cluster.image(), &server(&[]), &request);
    for (_, result) in cluster.apply(decision) {
        result.unwrap();
    }
}

pub(crate) fn drain(cluster: &mut ClusterImage, id: NodeId) {
    configure(cluster, id, "ottla.broker.drain", "true");
}

/// Every group is led by its first member that is active, and has the voters that it is meant to have.
pub(crate) fn settle(cluster: &mut ClusterImage) {
    let image = cluster.image();
    for group in image.groups().filter(|group| group.id != METADATA_GROUP) {
        let is_active = |id: &&NodeId| image.broker(**id).is_some_and(|b| b.is_active());
        let Some(leader) = group.members.iter().find(is_active).copied() else {
            continue;
        };
        let is_settled = group.leader == Some(leader) && group.in_sync.len() == group.members.len();
        if is_settled && !group.is_moving() {
            continue;
        }
        let report = LeaderReport {
            group: group.id,
            leader: Some(leader),
            leader_epoch: group.leader_epoch + 1,
            in_sync: group.members.to_vec(),
            voters: group.members.to_vec(),
            ..LeaderReport::default()
        };
        let epoch = image.broker(leader).unwrap().epoch;
        let decision = leaders::decide(&cluster.image(), leader, epoch, &[report]);
        cluster.apply(decision).unwrap();
    }
}

pub(crate) fn balance(cluster: &mut ClusterImage, gone: &[NodeId]) -> Vec<(NodeId, NodeId)> {
    let gone = gone.iter().copied().collect();
    let decision = decide(&cluster.image(), &gone, true);
    let moves = cluster.apply(decision);
    moves.into_iter().map(|m| (m.from, m.to)).collect()
}

/// Balances until nothing moves any more. Answers how many moves that took.
pub(crate) fn balance_fully(cluster: &mut ClusterImage, gone: &[NodeId]) -> usize {
    let gone = gone.iter().copied().collect();
    let mut count = 0;
    for _ in 0..10_000 {
        settle(cluster);
        let decision = decide(&cluster.image(), &gone, true);
        if decision.records.is_empty() {
            return count;
        }
        count += cluster.apply(decision).len();
    }
    panic!("moves without end");
}

/// How many groups each broker is a member of, and how many of them it is to lead.
fn shares(cluster: &ClusterImage) -> BTreeMap<NodeId, (usize, usize)> {
    let image = cluster.image();
    let mut shares = BTreeMap::new();
    for group in image.groups().filter(|group| group.id != METADATA_GROUP) {
        for (at, id) in group.members.iter().enumerate() {
            let share: &mut (usize, usize) = shares.entry(*id).or_default();
            share.0 += 1;
            share.1 += usize::from(at == 0);
        }
    }
    shares
}

#[test]
fn nothing_moves_without_a_reason() {
    let mut cluster = ClusterImage::with_brokers(3);
    cluster.create("a", 9, 3);
    settle(&mut cluster);
    assert_eq!(balance(&mut cluster, &[]), []);
    // A broker with one group gets others until a group more or less is all that is between them.
    cluster.add_broker(4, None);
    cluster.create("b", 1, 1);
    settle(&mut cluster);
    assert_eq!(balance_fully(&mut cluster, &[]), 3);
    assert!(shares(&cluster).values().all(|(count, _)| *count >= 4));
}

#[test]
fn what_a_person_placed_stays_until_it_cannot() {
    let mut cluster = ClusterImage::with_brokers(2);
    for topic in ["a", "b", "c"] {
        cluster.create_on(topic, &[&[1]]);
    }
    cluster.create_on("d", &[&[1], &[2]]);
    settle(&mut cluster);
    assert_eq!(balance(&mut cluster, &[]), []);
    drain(&mut cluster, 1);
    balance_fully(&mut cluster, &[]);
    assert_eq!(shares(&cluster).keys().collect::<Vec<_>>(), [&2]);
    // It is still for a person to say where they are.
    configure(&mut cluster, 1, "ottla.broker.drain", "false");
    assert_eq!(balance_fully(&mut cluster, &[]), 0);
}

#[test]
fn a_broker_says_at_its_start_that_it_is_to_be_empty() {
    let mut cluster = ClusterImage::with_brokers(1);
    let request = RegisterBroker {
        drained: true,
        cordoned: true,
        ..registration(1, None, 2)
    };
    let decision = brokers::register(&cluster.image(), false, &request);
    cluster.apply(decision).unwrap();
    let state = |cluster: &ClusterImage| {
        let image = cluster.image();
        (is_drained(&image, 1), is_cordoned(&image, 1))
    };
    assert_eq!(state(&cluster), (true, true));
    configure(&mut cluster, 1, "ottla.broker.drain", "false");
    assert_eq!(state(&cluster), (false, true));
}

#[test]
fn a_drained_broker_is_emptied_and_gets_nothing() {
    let mut cluster = ClusterImage::with_brokers(4);
    cluster.create("a", 8, 3);
    settle(&mut cluster);
    assert!(shares(&cluster).contains_key(&1));
    drain(&mut cluster, 1);
    let led = shares(&cluster)[&1].1;
    balance_fully(&mut cluster, &[]);
    let shares_now = shares(&cluster);
    assert!(!shares_now.contains_key(&1), "{shares_now:?}");
    let leads: usize = shares_now.values().map(|(_, led)| led).sum();
    assert_eq!((leads, led), (8, 2), "its places were taken over");
    cluster.create("b", 8, 3);
    assert!(!shares(&cluster).contains_key(&1));
    // Back in service, it gets its part.
    configure(&mut cluster, 1, "ottla.broker.drain", "false");
    balance_fully(&mut cluster, &[]);
    assert!(shares(&cluster)[&1].0 >= 2, "{:?}", shares(&cluster));
}

#[test]
fn who_cannot_be_replaced_stays() {
    let mut cluster = ClusterImage::with_brokers(3);
    cluster.create("a", 3, 3);
    settle(&mut cluster);
    drain(&mut cluster, 1);
    assert_eq!(balance(&mut cluster, &[]), []);
    cluster.add_broker(4, None);
    assert_eq!(balance_fully(&mut cluster, &[]), 3);
    assert!(!shares(&cluster).contains_key(&1));
}

#[test]
fn who_is_gone_is_replaced_in_its_rack_order() {
    let mut cluster = ClusterImage::default();
    for (id, rack) in [(1, "a"), (2, "b"), (3, "c"), (4, "a"), (5, "b")] {
        cluster.add_broker(id, Some(rack));
    }
    cluster.create_on("t", &[&[1, 2, 3]]);
    settle(&mut cluster);
    cluster.fence(2);
    settle(&mut cluster);
    assert_eq!(balance(&mut cluster, &[]), [], "it may come back");
    let first = balance(&mut cluster, &[2]);
    assert_eq!(first, [(2, 5)], "the other one of rack b");
}

#[test]
fn a_group_without_a_leader_and_a_moving_one_stay() {
    let mut cluster = ClusterImage::with_brokers(4);
    cluster.create("a", 1, 3);
    drain(&mut cluster, 1);
    assert_eq!(balance(&mut cluster, &[]), [], "never led");
    settle(&mut cluster);
    assert_eq!(balance(&mut cluster, &[]), [(1, 4)]);
    assert_eq!(balance(&mut cluster, &[]), [], "it moves already");
}

#[test]
fn a_broker_takes_part_in_only_some_moves_at_a_time() {
    let mut cluster = ClusterImage::with_brokers(3);
    cluster.create("a", 6, 3);
    settle(&mut cluster);
    cluster.add_broker(4, None);
    drain(&mut cluster, 1);
    assert_eq!(balance(&mut cluster, &[]), [(1, 4); GROUP_MOVES]);
    assert_eq!(balance(&mut cluster, &[]), []);
    cluster.add_broker(5, None);
    assert_eq!(balance(&mut cluster, &[]), [(1, 5); 6 - GROUP_MOVES]);
}

#[test]
fn a_move_to_a_broker_that_is_gone_leads_elsewhere() {
    let mut cluster = ClusterImage::with_brokers(3);
    cluster.create("a", 3, 3);
    settle(&mut cluster);
    drain(&mut cluster, 1);
    cluster.add_broker(4, None);
    assert_eq!(balance(&mut cluster, &[]), [(1, 4); 3]);
    cluster.fence(4);
    assert_eq!(balance(&mut cluster, &[]), [], "it may come back");
    assert_eq!(balance(&mut cluster, &[4]), [], "nobody else is there");
    cluster.add_broker(5, None);
    assert_eq!(balance(&mut cluster, &[4]), [(4, 5); 3]);
    balance_fully(&mut cluster, &[4]);
    assert_eq!(shares(&cluster).into_keys().collect::<Vec<_>>(), [2, 3, 5]);
}

#[test]
fn moves_that_nobody_can_make_hold_up_no_others() {
    let mut cluster = ClusterImage::with_brokers(10);
    let alone = [2, 3, 4, 5, 6];
    assert!(alone.len() > GROUP_MOVES);
    for id in alone {
        cluster.create_on(&format!("only-on-{id}"), &[&[id]]);
    }
    cluster.create_on("a", &[&[7, 8, 9]]);
    settle(&mut cluster);
    let gone = [2, 3, 4, 5, 6, 9];
    gone.iter().for_each(|id| cluster.fence(*id));
    assert_eq!(balance(&mut cluster, &gone), [(9, 1)]);
    // A group without a majority cannot change its members either.
    settle(&mut cluster);
    cluster.fence(1);
    cluster.fence(8);
    assert_eq!(balance(&mut cluster, &[1, 8]), []);
}

#[test]
fn who_is_not_registered_any_more_is_replaced() {
    let mut cluster = ClusterImage::with_brokers(4);
    cluster.create_on("a", &[&[1, 2, 3]]);
    settle(&mut cluster);
    cluster.fence(3);
    assert_eq!(balance(&mut cluster, &[]), []);
    let decision = crate::brokers::unregister(&cluster.image(), 3);
    cluster.apply(decision).unwrap();
    assert_eq!(balance(&mut cluster, &[]), [(3, 4)]);
}

#[test]
fn a_cordoned_broker_keeps_what_it_has_and_gets_no_more() {
    let mut cluster = ClusterImage::with_brokers(4);
    cluster.create("a", 4, 3);
    settle(&mut cluster);
    let before = shares(&cluster)[&2];
    configure(&mut cluster, 2, "cordoned.log.dirs", "*");
    assert_eq!(balance(&mut cluster, &[]), []);
    cluster.create("b", 12, 3);
    let image = cluster.image();
    let topic = image.topic("b").unwrap();
    for partition in &topic.partitions {
        let group = image.group(partition.group).unwrap();
        assert!(!group.members.contains(&2), "{:?}", group.members);
    }
    assert_eq!(shares(&cluster)[&2], before);
}

#[test]
fn a_new_broker_leads_its_part() {
    for (brokers, more) in [(3, 1), (3, 2), (3, 3), (5, 1)] {
        let mut cluster = ClusterImage::with_brokers(brokers);
        cluster.create("a", 12, 3);
        for id in brokers + 1..=brokers + more {
            cluster.add_broker(id, None);
        }
        balance_fully(&mut cluster, &[]);
        let shares = shares(&cluster);
        let leads: Vec<_> = shares.values().map(|(_, led)| *led).collect();
        assert_eq!(leads.len() as i32, brokers + more);
        assert!(leads.iter().all(|led| *led > 0), "{leads:?}");
    }
}

#[test]
fn a_full_disk_gets_nothing_and_holds_up_nothing() {
    let mut cluster = ClusterImage::with_brokers(3);
    cluster.create("a", 3, 3);
    settle(&mut cluster);
    cluster.add_broker(4, None);
    drain(&mut cluster, 1);
    let begun = balance(&mut cluster, &[]);
    assert!(
        !begun.is_empty() && begun.iter().all(|(_, to)| *to == 4),
        "{begun:?}"
    );
    // Its disk fills up before they are done: they are reverted, and wait until somebody else has room.
    cluster.set_full(4, true);
    assert_eq!(balance(&mut cluster, &[]), [(4, 1); 3]);
    settle(&mut cluster);
    assert_eq!(balance(&mut cluster, &[]), []);
    cluster.add_broker(5, None);
    let elsewhere = balance(&mut cluster, &[]);
    assert!(
        !elsewhere.is_empty() && elsewhere.iter().all(|(_, to)| *to == 5),
        "{elsewhere:?}"
    );
    balance_fully(&mut cluster, &[]);
    assert_eq!(shares(&cluster).into_keys().collect::<Vec<_>>(), [2, 3, 5]);
    // Once it has room it gets its part.
    cluster.set_full(4, false);
    balance_fully(&mut cluster, &[]);
    assert!(shares(&cluster).contains_key(&4));
}

#[test]
fn what_came_for_balance_goes_back_from_a_full_disk() {
    let mut cluster = ClusterImage::with_brokers(3);
    cluster.create("a", 3, 3);
    cluster.add_broker(4, None);
    settle(&mut cluster);
    let begun = balance(&mut cluster, &[]);
    let [(from, 4)] = begun[..] else {
        panic!("{begun:?}")
    };
    cluster.set_full(4, true);
    assert_eq!(balance(&mut cluster, &[]), [(4, from)]);
    assert_eq!(balance_fully(&mut cluster, &[]), 0);
}

/// The largest cluster that is thought of. How long each part takes is printed: `cargo test -p ottla-controller thousand --
/// --nocapture`.
#[test]
fn a_thousand_brokers_with_a_hundred_thousand_partitions() {
    let mut begin = std::time::Instant::now();
    let mut took = |what: &str| {
        println!("{what}: {} ms", begin.elapsed().as_millis());
        begin = std::time::Instant::now();
    };
    let mut cluster = ClusterImage::with_brokers(1_000);
    took("1,000 brokers come");
    for n in 0..20 {
        cluster.create(&format!("t{n}"), 5_000, 3);
    }
    took("20 topics of 5,000 partitions are made");
    settle(&mut cluster);
    took("each group gets a leader, one after the other");
    let image = cluster.image();
    let partitions: u32 = image.groups().map(|group| group.partitions).sum();
    assert_eq!((shares(&cluster).len(), partitions), (1_000, 100_000));
    let records = snapshot(&image);
    took("a snapshot is made");
    assert_eq!(restore(image.applied_offset(), &records).unwrap(), image);
    took("and read");
    cluster.fence(17);
    assert!(balance_fully(&mut cluster, &[17]) > 0);
    assert!(!shares(&cluster).contains_key(&17));
    took("a broker that is gone is replaced");
    for id in 1_001..=1_003 {
        cluster.add_broker(id, None);
    }
    balance_fully(&mut cluster, &[17]);
    took("three more get their part");
    let shares = shares(&cluster);
    assert!((1_001..=1_003).all(|id| shares[&id].1 > 0));
}

proptest! {
    /// Whatever there is: it comes to rest, with as many replicas as before, none where none is to be, no
    /// two brokers further apart than one group if racks do not matter.
    #[test]
    fn it_comes_to_rest(
        brokers in 3i32..9,
        more in 0i32..3,
        topics in prop::collection::vec((1i32..12, prop_oneof![Just(1i16), Just(3)]), 1..6),
        drained in 0i32..10,
    ) {
        let only_large = topics.iter().all(|(_, factor)| *factor > 1);
        let mut cluster = ClusterImage::with_brokers(brokers);
        for (n, (partitions, factor)) in topics.into_iter().enumerate() {
            cluster.create(&format!("t{n}"), partitions, factor);
        }
        settle(&mut cluster);
        let replicas = |cluster: &ClusterImage| shares(cluster).values().map(|s| s.0).sum::<usize>();
        let before = replicas(&cluster);
        for id in brokers + 1..=brokers + more {
            cluster.add_broker(id, None);
        }
        if drained <= brokers && drained > 0 {
            drain(&mut cluster, drained);
        }
        balance_fully(&mut cluster, &[]);
        prop_assert_eq!(replicas(&cluster), before);
        let shares = shares(&cluster);
        let counts = (1..=brokers + more).filter(|id| *id != drained);
        let counts: Vec<_> = counts.map(|id| shares.get(&id).map_or(0, |s| s.0)).collect();
        let is_drained = drained > 0 && drained <= brokers;
        let could = !is_drained || brokers + more > 3;
        if could {
            prop_assert!(!is_drained || !shares.contains_key(&drained));
            let (most, least) = (counts.iter().max().unwrap(), counts.iter().min().unwrap());
            prop_assert!(most - least <= 1, "{:?}", counts);
            if only_large {
                let leads = shares.values().map(|(_, led)| *led);
                let (most, least) = (leads.clone().max().unwrap(), leads.min().unwrap());
                prop_assert!(most - least <= 1, "{:?}", shares);
            }
        }
    }
}
