//! Hung and slow disks, in simulated time.

use std::time::Duration;

use ottla_proto::ids::{GroupId, NodeId};
use ottla_raft::DiskState::{self, Degraded, Healthy, Hung, Offline, Slow};
use tokio::time::{Instant, sleep, timeout};

use crate::harness::{Cluster, WAIT, batch, replica, sized_batch};

const SECOND: Duration = Duration::from_secs(1);
const MIB: usize = 1 << 20;

async fn monitored(size: NodeId) -> (Cluster, NodeId) {
    monitored_with_seed(1, size).await
}

async fn monitored_with_seed(seed: u64, size: NodeId) -> (Cluster, NodeId) {
    let cluster = Cluster::start(seed, size).await;
    for node in 1..=size {
        let groups = cluster.groups(node);
        tokio::spawn(async move { groups.monitor_disk(|| Some(Vec::new())).await });
    }
    sleep(2 * SECOND).await;
    let leader = cluster.leader().await;
    (cluster, leader)
}

fn state(cluster: &Cluster, node: NodeId) -> DiskState {
    cluster.groups(node).disk().state()
}

async fn reaches(cluster: &Cluster, node: NodeId, expected: DiskState) {
    let what = format!("{expected:?} on {node}");
    cluster
        .until(&what, || state(cluster, node) == expected)
        .await;
}

/// Appends without a retry.
async fn append(cluster: &Cluster, node: NodeId, bytes: usize) -> bool {
    let commands = vec![sized_batch(1, 1, 0, None, bytes)];
    let ticket = cluster.group(node).append(commands, bytes, None);
    matches!(timeout(WAIT, ticket.outcome()).await, Ok(Ok(_)))
}

#[tokio::test(start_paused = true)]
async fn idle_nodes_with_hung_disks_leave_and_return() {
    for size in [3, 5] {
        let (cluster, leader) = monitored(size).await;
        let (victims, began) = (
            &[leader, leader % size + 1][..size as usize / 2],
            Instant::now(),
        );
        victims.iter().for_each(|node| cluster.store(*node).stall());
        reaches(&cluster, leader, Offline).await;
        cluster.append(vec![batch(1, 1, 0, None)]).await;
        assert!(began.elapsed() < 8 * SECOND, "{:?}", began.elapsed());
        let successor = cluster.group(cluster.leader().await);
        let epoch = successor.leader_epoch();
        assert_eq!(successor.in_sync(WAIT).len(), victims.len() + 1);

        victims
            .iter()
            .for_each(|node| cluster.store(*node).resume());
        sleep(9 * SECOND).await;
        assert_eq!(state(&cluster, leader), Offline);
        reaches(&cluster, leader, Healthy).await;
        cluster.agree().await;
        let is_whole = || successor.in_sync(WAIT).len() == size as usize;
        cluster.until("a full ISR", is_whole).await;
        assert_eq!(successor.leader_epoch(), epoch);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_limits_its_unwritten_entries() {
    let mut cluster = Cluster::new(1);
    cluster.memory.append_queue_bytes = 4 * MIB;
    let cluster = cluster.with_members(3).await;
    let leader = cluster.leader().await;
    cluster.store(leader).stall();
    for sent in 0..6 {
        assert_eq!(append(&cluster, leader, MIB).await, sent < 4);
    }
    assert_eq!(cluster.groups(leader).disk().unwritten_bytes() / MIB, 4);
    cluster.store(leader).resume();
    assert!(append(&cluster, leader, MIB).await);
}

#[tokio::test(start_paused = true)]
async fn a_leader_counts_as_a_copy_only_after_its_sync() {
    let cluster = Cluster::start(1, 3).await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    cluster.agree().await;
    cluster.store(leader).stall();
    assert!(append(&cluster, leader, 100).await);
    assert!(group.wait_for_copies(2, WAIT).await);
    let all = timeout(SECOND, group.wait_for_copies(3, WAIT)).await;
    assert!(all.is_err(), "{all:?}");
    cluster.store(leader).resume();
    assert!(group.wait_for_copies(3, WAIT).await);
}

#[tokio::test(start_paused = true)]
async fn a_follower_limits_its_unwritten_entries() {
    let mut cluster = Cluster::new(1);
    (cluster.memory.append_queue_bytes, cluster.memory.peer_bytes) = (MIB, 16 * MIB);
    let cluster = cluster.with_members(3).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    cluster.agree().await;
    cluster.store(follower).stall();
    for _ in 0..8 {
        assert!(append(&cluster, leader, MIB / 2).await);
        sleep(SECOND).await;
    }
    assert_eq!(cluster.groups(follower).disk().unwritten_bytes() / MIB, 1);
    cluster.store(follower).resume();
    cluster.agree().await;
}

#[tokio::test(start_paused = true)]
async fn leadership_stays_while_most_disks_are_slow() {
    for (places, seconds, expected) in [
        (0..3, 2, Slow),
        (0..2, 2, Slow),
        (1..3, 2, Slow),
        (0..3, 7, Hung),
    ] {
        let (cluster, leader) = monitored(3).await;
        let epoch = cluster.group(leader).leader_epoch();
        let slow: Vec<_> = places.map(|place| (leader - 1 + place) % 3 + 1).collect();
        for (delay, expected) in [(seconds * SECOND, expected), (SECOND / 1000, Healthy)] {
            for node in &slow {
                cluster.nodes[node].disk.set_sync_delay(delay);
            }
            for _ in 0..15 {
                assert!(append(&cluster, leader, 100).await, "{slow:?}");
                assert!((1..=3).all(|node| state(&cluster, node) < Degraded));
                sleep(SECOND / 2).await;
            }
            assert_eq!(state(&cluster, slow[0]), expected);
        }
        assert_eq!(cluster.group(leader).leader_epoch(), epoch);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_follower_is_offline_until_the_majority_needs_it() {
    let (mut cluster, leader) = monitored(3).await;
    let slow = leader % 3 + 1;
    cluster.nodes[&slow].disk.set_sync_delay(2 * SECOND);
    reaches(&cluster, slow, Offline).await;
    for _ in 0..30 {
        sleep(SECOND).await;
        assert_eq!(cluster.group(leader).in_sync(WAIT).len(), 2);
    }
    cluster.crash(slow % 3 + 1).await;
    reaches(&cluster, slow, Degraded).await;
    sleep(3 * SECOND).await;
    assert!(append(&cluster, cluster.leader().await, 100).await);
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_is_in_service_while_most_disks_are_slow_too() {
    for (size, followers) in [(3, 1), (3, 2), (5, 2), (5, 4)] {
        let (cluster, first) = monitored(size).await;
        cluster.nodes[&first].disk.set_sync_delay(2 * SECOND);
        reaches(&cluster, first, Offline).await;
        let later = (0..followers).map(|place| (first + place) % size + 1);
        let set_delay = |delay| {
            for node in later.clone() {
                cluster.nodes[&node].disk.set_sync_delay(delay);
            }
        };
        set_delay(2 * SECOND);
        sleep(30 * SECOND).await;
        for _ in 0..600 {
            let states = later.clone().chain([first]).map(|n| state(&cluster, n));
            let states = Vec::from_iter(states);
            assert!(states.iter().all(|s| *s == Slow), "{size}: {states:?}");
            sleep(SECOND / 10).await;
        }
        assert!(append(&cluster, cluster.leader().await, 100).await);
        set_delay(SECOND / 1000);
        reaches(&cluster, first, Offline).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_sole_replica_stays_in_service() {
    let (cluster, node) = monitored(3).await;
    let groups = cluster.groups(node);
    let sole = groups.start_alone(GroupId(2), replica(node)).await.unwrap();
    cluster.nodes[&node].disk.set_sync_delay(2 * SECOND);
    sleep(WAIT).await;
    assert_eq!(state(&cluster, node), Degraded);
    assert!(cluster.group(node).has_healthy_majority_elsewhere());
    assert!(!sole.has_healthy_majority_elsewhere());
    let ticket = sole.append(vec![batch(2, 1, 0, None)], 100, None);
    ticket.outcome().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_the_process_is_no_stall() {
    let (cluster, node) = monitored(3).await;
    cluster.store(node).stall();
    sleep(2 * SECOND).await;
    for _ in 0..5 {
        tokio::time::advance(WAIT).await;
        sleep(SECOND / 10).await;
        assert_eq!(state(&cluster, node), Healthy);
    }
}

/// Waits for a leader in a later epoch, which must then keep its place.
async fn check_election(cluster: &Cluster, before: Option<i32>) {
    let epoch = || cluster.group(cluster.leading()?).leader_epoch();
    let began = Instant::now();
    while epoch() <= before {
        assert!(began.elapsed() < 2 * WAIT, "no leader");
        sleep(SECOND / 10).await;
    }
    let elected = epoch();
    println!("epoch {before:?} to {elected:?} in {:?}", began.elapsed());
    for _ in 0..5 {
        assert!(append(cluster, cluster.leader().await, 100).await);
    }
    assert_eq!(epoch(), elected);
}

#[tokio::test(start_paused = true)]
async fn slow_disks_elect_a_leader() {
    for (size, slow) in [(3, 3), (3, 1), (5, 5), (5, 2)] {
        for ms in [500, 2000] {
            println!("{slow} of {size} disks need {ms} ms");
            let (mut cluster, leader) = monitored_with_seed(ms, size).await;
            for place in 0..slow {
                let disk = &cluster.nodes[&((leader + place) % size + 1)].disk;
                disk.set_sync_delay(Duration::from_millis(ms));
            }
            sleep(15 * SECOND).await;
            let epoch = cluster.group(leader).leader_epoch();
            cluster.crash(leader).await;
            check_election(&cluster, epoch).await;
            for node in cluster.running() {
                cluster.crash(node).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn slow_disks_complete_a_leadership_transfer() {
    for (size, ms) in [(2, 2000), (3, 700), (3, 2000)] {
        let (cluster, leader) = monitored(size).await;
        for node in cluster.nodes.values() {
            node.disk.set_sync_delay(Duration::from_millis(ms));
        }
        sleep(5 * SECOND).await;
        let (group, next) = (cluster.group(leader), leader % size + 1);
        let epoch = group.leader_epoch();
        group.transfer_leader(replica(next), WAIT).await.unwrap();
        check_election(&cluster, epoch).await;
        assert_eq!(cluster.leader().await, next);
    }
}

#[tokio::test(start_paused = true)]
async fn a_degraded_follower_is_in_sync_only_while_the_majority_needs_it() {
    let (mut cluster, leader) = monitored(3).await;
    let (slow, group) = (leader % 3 + 1, cluster.group(leader));
    let groups = cluster.groups(slow);
    groups.start_alone(GroupId(2), replica(slow)).await.unwrap();
    cluster.nodes[&slow].disk.set_sync_delay(2 * SECOND);
    reaches(&cluster, slow, Degraded).await;
    sleep(SECOND).await;
    let is_in_sync = || group.in_sync(WAIT).contains(&replica(slow));
    assert!(!is_in_sync());
    cluster.crash(slow % 3 + 1).await;
    cluster.until("a return to the ISR", is_in_sync).await;
}
