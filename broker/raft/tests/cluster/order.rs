//! An append can fail without ending its leader epoch. Appends that depend on it must stay out of the log.

use std::time::Duration;

use ottla_proto::limits::{ELECTION_TIMEOUT_MAX_MS, GROUP_ENTRY_BYTES};
use ottla_raft::{AppendError, Group, Ticket};
use tokio::time::{Instant, sleep};

use crate::harness::{Cluster, batch, read, values};

/// Cuts all links, so that the leader's lease lapses and no follower is elected.
async fn lapse_lease(cluster: &Cluster) {
    for node in 1..=3 {
        cluster
            .network
            .isolate(node, (1..=3).filter(|n| *n != node));
    }
    sleep(Duration::from_millis(ELECTION_TIMEOUT_MAX_MS + 50)).await;
}

fn stored(group: &Group) -> Vec<u64> {
    let batches = values(&read(group, 1, 0)).into_iter();
    batches.map(|(_, value)| value).collect()
}

#[tokio::test(start_paused = true)]
async fn an_append_does_not_follow_a_refused_one_of_its_order() {
    let mut same_epochs = 0;
    for seed in 0..10 {
        let cluster = Cluster::start(seed, 3).await;
        cluster.append(vec![batch(1, 1, 0, None)]).await;
        let group = cluster.group(cluster.leader().await);
        let epoch = group.leader_epoch().unwrap();
        let append =
            |order, value| group.append_in_order(order, vec![batch(1, 1, value, None)], 100, None);
        let order = group.append_order(epoch);
        lapse_lease(&cluster).await;
        assert_eq!(
            append(order, 1).outcome().await,
            Err(AppendError::NotLeader)
        );
        cluster.network.heal();
        cluster.append(vec![batch(2, 1, 0, None)]).await;
        if group.leader_epoch() != Some(epoch) {
            continue;
        }
        same_epochs += 1;
        assert_eq!(
            append(order, 2).outcome().await,
            Err(AppendError::NotLeader)
        );
        append(group.append_order(epoch), 3)
            .outcome()
            .await
            .unwrap();
        assert_eq!(stored(&group), [0, 3]);
    }
    assert!(same_epochs > 0, "no leader kept its epoch");
}

#[tokio::test(start_paused = true)]
async fn overlapping_entries_are_stored_in_order_or_all_refused() {
    let cluster = Cluster::start(1, 3).await;
    let group = cluster.group(cluster.leader().await);
    let order = group.append_order(group.leader_epoch().unwrap());
    // Each claims the size of an entry.
    let append = |value| {
        group.append_in_order(
            order,
            vec![batch(1, 1, value, None)],
            GROUP_ENTRY_BYTES,
            None,
        )
    };
    let tickets: Vec<Ticket> = (0..30).map(append).collect();
    for ticket in tickets {
        ticket.outcome().await.unwrap();
    }
    lapse_lease(&cluster).await;
    let tickets: Vec<Ticket> = (30..60).map(append).collect();
    for ticket in tickets {
        assert_eq!(ticket.outcome().await, Err(AppendError::NotLeader));
    }
    // Only the first reached Raft.
    assert_eq!(group.append_order(order.epoch).failures, order.failures + 1);
    cluster.network.heal();
    cluster.agree().await;
    assert_eq!(stored(&group), Vec::from_iter(0..30));
}

#[tokio::test(start_paused = true)]
async fn a_late_append_of_an_earlier_epoch_does_not_disturb_the_current_one() {
    let cluster = Cluster::start(1, 3).await;
    let group = cluster.group(cluster.leader().await);
    let epoch = group.leader_epoch().unwrap();
    let append =
        |epoch, value| group.append_in_epoch(epoch, vec![batch(1, 1, value, None)], 100, None);
    let (late, current) = (append(epoch - 1, 1), append(epoch, 2));
    assert_eq!(late.outcome().await, Err(AppendError::NotLeader));
    current.outcome().await.unwrap();
    assert_eq!(stored(&group), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_lapsed_lease_is_waited_for_only_until_followers_can_elect() {
    for is_healed in [true, false] {
        let cluster = Cluster::start(1, 3).await;
        cluster.append(vec![batch(1, 1, 0, None)]).await;
        let leader = cluster.leader().await;
        let group = cluster.group(leader);
        let (epoch, began) = (group.leader_epoch(), Instant::now());
        let stall = Duration::from_millis(if is_healed { 500 } else { 5000 });
        for follower in (1..=3).filter(|node| *node != leader) {
            cluster.network.delay(follower, leader, stall);
        }
        while group.leader_epoch().is_some() {
            sleep(Duration::from_millis(10)).await;
        }
        if is_healed {
            cluster.network.heal();
        }
        group.wait_for_lease().await;
        assert_eq!(group.leader_epoch(), epoch.filter(|_| is_healed));
        // The clock is simulated.
        assert!(began.elapsed() < Duration::from_millis(ELECTION_TIMEOUT_MAX_MS + 50));
    }
}
