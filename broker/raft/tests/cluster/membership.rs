//! Members come and go while records are appended.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_log::{StateKey, Store, Tag};
use ottla_proto::ids::{LogPosition, NodeId};
use ottla_proto::limits::FIRST_COPY_BYTES_PER_S;
use ottla_raft::{Group, MembershipError, Outcome, node_of, replica_id};

use crate::harness::{Cluster, GROUP, WAIT, batch, read, replica, sized_batch, values};

/// Appends to one group until told to stop; what was acknowledged.
fn load(group: Arc<Group>, stop: Arc<AtomicBool>) -> tokio::task::JoinHandle<Vec<(i64, u64)>> {
    tokio::spawn(async move {
        let mut acknowledged = Vec::new();
        for value in 0.. {
            if stop.load(Ordering::Acquire) {
                break;
            }
            let ticket = group.append(vec![batch(1, 1, value, None)], 100, None);
            if let Ok(outcomes) = ticket.outcome().await
                && let [Outcome::Appended { base_offset }] = outcomes[..]
            {
                acknowledged.push((base_offset, value));
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        acknowledged
    })
}

/// By the paused clock, on which only waiting takes time.
#[tokio::test(start_paused = true)]
async fn a_new_replica_is_throttled_though_no_rate_is_set() {
    const BATCHES: u64 = 100;
    const BATCH_BYTES: usize = 1 << 20;
    let mut cluster = Cluster::start(1, 1).await;
    let group = cluster.group(cluster.leader().await);
    for value in 0..BATCHES {
        let batch = sized_batch(1, 1, value, None, BATCH_BYTES);
        cluster.append(vec![batch]).await;
    }
    let mut took = Vec::new();
    for (new, rate) in [(2, None), (3, Some(u64::MAX))] {
        cluster.groups(1).set_old_records_rate(rate);
        cluster.run(new, replica(new), &[]).await;
        let began = tokio::time::Instant::now();
        group.add_learner(replica(new), WAIT).await.expect("added");
        let caught_up = group.wait_caught_up(replica(new), WAIT).await;
        caught_up.expect("caught up");
        took.push(began.elapsed().as_secs_f64());
    }
    let least = ((BATCHES - 2) * BATCH_BYTES as u64) as f64 / FIRST_COPY_BYTES_PER_S as f64;
    assert!(took[0] >= least && took[1] < least, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_group_moves_to_other_nodes_under_load() {
    let mut cluster = Cluster::start(1, 3).await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    let stop = Arc::new(AtomicBool::new(false));
    let load = load(group.clone(), stop.clone());
    tokio::time::sleep(Duration::from_secs(1)).await;
    let leaving: Vec<_> = (1..=3).filter(|n| *n != leader).collect();
    for new in [4, 5] {
        cluster.run(new, replica(new), &[]).await;
        group.add_learner(replica(new), WAIT).await.expect("added");
        group
            .wait_caught_up(replica(new), WAIT)
            .await
            .expect("caught up");
    }
    let voters = BTreeSet::from([replica(leader), replica(4), replica(5)]);
    group
        .change_membership(voters.clone(), WAIT)
        .await
        .expect("changed");
    assert_eq!(group.members(), (voters, BTreeSet::new()));
    for node in &leaving {
        cluster
            .until("the news", || cluster.group(*node).removed_at().is_some())
            .await;
        cluster.crash(*node).await;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let in_sync = group.in_sync(Duration::from_secs(1));
    assert_eq!(in_sync.len(), 3);
    stop.store(true, Ordering::Release);
    let acknowledged = load.await.unwrap();
    assert!(acknowledged.len() > 100, "{}", acknowledged.len());
    cluster.agree().await;
    assert_eq!(values(&read(&cluster.group(4), 1, 0)), acknowledged);
    // The leader leaves, too.
    cluster.run(6, replica(6), &[]).await;
    group.add_learner(replica(6), WAIT).await.expect("added");
    group
        .wait_caught_up(replica(6), WAIT)
        .await
        .expect("caught up");
    let voters = BTreeSet::from([replica(4), replica(5), replica(6)]);
    group
        .transfer_leader(replica(4), WAIT)
        .await
        .expect("transferred");
    cluster
        .until("the new leader", || cluster.leading() == Some(4))
        .await;
    cluster
        .group(4)
        .change_membership(voters, WAIT)
        .await
        .expect("changed");
    cluster.crash(leader).await;
    cluster.agree().await;
    assert_eq!(values(&read(&cluster.group(6), 1, 0)), acknowledged);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_lost_its_tail_comes_back_under_another_id() {
    let mut cluster = Cluster::start(2, 3).await;
    for value in 0..30 {
        cluster.append(vec![batch(1, 1, value, None)]).await;
    }
    let leader = cluster.leader().await;
    let lost = if leader == 3 { 2 } else { 3 };
    cluster.crash(lost).await;
    for value in 30..60 {
        cluster.append(vec![batch(1, 1, value, None)]).await;
    }
    let fresh = replica_id(lost, 2);
    cluster.run(lost, fresh, &[]).await;
    assert_eq!(
        cluster.group(lost).leader(),
        None,
        "nobody knows it, and it knows nobody"
    );
    let group = cluster.group(cluster.leader().await);
    group.add_learner(fresh, WAIT).await.expect("added");
    group.wait_caught_up(fresh, WAIT).await.expect("caught up");
    let mut voters = group.members().0;
    voters.remove(&replica(lost));
    voters.insert(fresh);
    group
        .change_membership(voters, WAIT)
        .await
        .expect("changed");
    cluster.agree().await;
    assert_eq!(values(&read(&cluster.group(lost), 1, 0)).len(), 60);
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_is_refused() {
    let mut cluster = Cluster::start(3, 3).await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    let other = cluster.group(if leader == 1 { 2 } else { 1 });
    let all = group.members().0;
    assert_eq!(
        other.change_membership(all.clone(), WAIT).await,
        Err(MembershipError::NotLeader)
    );
    assert_eq!(
        other.add_learner(replica(9), WAIT).await,
        Err(MembershipError::NotLeader)
    );
    assert!(other.progress().is_empty());
    assert_eq!(
        group.change_membership(BTreeSet::new(), WAIT).await,
        Err(MembershipError::Size(0))
    );
    let mut unknown = all.clone();
    unknown.insert(replica(9));
    assert_eq!(
        group.change_membership(unknown, WAIT).await,
        Err(MembershipError::NotMember(replica(9)))
    );
    assert_eq!(
        group.transfer_leader(replica(9), WAIT).await,
        Err(MembershipError::NotMember(replica(9)))
    );
    let silent = (1..=3).find(|n| *n != leader).unwrap();
    cluster.crash(silent).await;
    for value in 0..10 {
        cluster.append(vec![batch(1, 1, value, None)]).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let progress = group.progress();
    let of = |node| progress.iter().find(|m| m.node == node).unwrap();
    assert_eq!(of(leader).lag_entries, 0);
    assert!(of(silent).lag_entries >= 10, "{:?}", of(silent));
    let in_sync = group.in_sync(Duration::from_secs(30));
    assert!(
        in_sync.len() == 2 && !in_sync.contains(&replica(silent)),
        "{in_sync:?}"
    );
}

/// A change is two entries. A leader that has given up waiting after the first one sends no second one, nor does another.
#[tokio::test(start_paused = true)]
async fn a_change_that_was_left_half_done_can_be_finished() {
    let mut cluster = Cluster::start(9, 1).await;
    let group = cluster.group(1);
    for new in [2, 3] {
        cluster.run(new, replica(new), &[]).await;
        group.add_learner(replica(new), WAIT).await.expect("added");
        let caught_up = group.wait_caught_up(replica(new), WAIT).await;
        caught_up.expect("caught up");
    }
    let all = BTreeSet::from([1, 2, 3].map(replica));
    cluster.network.isolate(1, [2, 3]);
    let soon = Duration::from_millis(50);
    let late = group.change_membership(all.clone(), soon).await;
    assert_eq!(late, Err(MembershipError::Late));
    cluster.network.heal();
    cluster.append(vec![batch(1, 1, 0, None)]).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let group = cluster.group(cluster.leader().await);
    assert_eq!(
        (group.voter_sets().len(), group.members().0),
        (2, all.clone())
    );
    let finished = group.change_membership(all.clone(), WAIT).await;
    finished.expect("changed");
    assert_eq!(group.voter_sets(), [all]);
}

/// Deletes a replica that has been told that it is none any more.
async fn leave(cluster: &Cluster, node: NodeId) {
    let at = cluster.group(node).removed_at().expect("it was told");
    let left = cluster.groups(node).leave(GROUP, at).await;
    assert!(left.expect("its rows are deleted"));
}

/// Puts a node into the place of another one. Where the log says that this is done.
async fn exchange(cluster: &Cluster, leader: NodeId, from: NodeId, to: NodeId) -> LogPosition {
    let group = cluster.group(leader);
    let to = cluster.replica(to);
    group.add_learner(to, WAIT).await.expect("added");
    group.wait_caught_up(to, WAIT).await.expect("caught up");
    let mut voters = group.members().0;
    voters.remove(&cluster.replica(from));
    voters.insert(to);
    let changed = group.change_membership(voters.clone(), WAIT).await;
    changed.expect("changed");
    let mut at = None;
    cluster
        .until("the end of the move", || {
            at = group.settled_voters();
            at.is_some()
        })
        .await;
    let (settled, at) = at.unwrap();
    assert_eq!(settled, voters);
    at
}

/// The metadata may tell a node late that its group has moved away: it may have come back since, and others count on
/// what the node has.
#[tokio::test(start_paused = true)]
async fn who_is_a_member_again_deletes_nothing() {
    let mut cluster = Cluster::start(8, 3).await;
    cluster.append(vec![batch(1, 1, 0, None)]).await;
    let leader = cluster.leader().await;
    let others: Vec<_> = (1..=3).filter(|node| *node != leader).collect();
    let (back, other) = (others[0], others[1]);
    cluster.crash(back).await;
    cluster.run(4, replica(4), &[]).await;
    let away = exchange(&cluster, leader, back, 4).await;
    cluster.restart(back).await;
    exchange(&cluster, leader, 4, back).await;
    // Only the one that is back has this beside the leader.
    cluster.crash(4).await;
    cluster.crash(other).await;
    cluster.append(vec![batch(1, 1, 1, None)]).await;
    let left = cluster.groups(back).leave(GROUP, away).await;
    assert!(!left.expect("it goes on"), "a member again");
    cluster.crash(leader).await;
    cluster.restart(other).await;
    // It runs anew.
    let running = cluster.groups(back).get(GROUP).expect("it runs");
    cluster
        .until("a leader", || running.leader_epoch().is_some())
        .await;
    assert_eq!(values(&read(&running, 1, 0)), [(0, 0), (1, 1)]);
}

/// Its leader still remembers what it had, and hears of the loss only if there is something to send.
#[tokio::test(start_paused = true)]
async fn a_learner_that_comes_back_with_nothing_has_not_caught_up() {
    let mut cluster = Cluster::start(10, 3).await;
    cluster.append(vec![batch(1, 1, 0, None)]).await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    let learner = replica(4);
    cluster.run(4, learner, &[]).await;
    group.add_learner(learner, WAIT).await.expect("added");
    group
        .wait_caught_up(learner, WAIT)
        .await
        .expect("caught up");
    // Its group's move is called back, and made again before the leader takes it out.
    let (_, at) = group.settled_voters().expect("nothing is under way");
    let left = cluster.groups(4).leave(GROUP, at).await;
    assert!(left.expect("its rows are deleted"));
    cluster.crash(4).await;
    cluster.run(4, learner, &[]).await;
    assert_eq!(cluster.group(4).members(), Default::default());
    group
        .wait_caught_up(learner, WAIT)
        .await
        .expect("caught up");
    assert_eq!(cluster.group(4).members().1, BTreeSet::from([learner]));
}

/// The log that it would be sent has memberships in which it was the only voter: with a part of that log, and
/// without its vote, it would take itself for the leader.
#[tokio::test(start_paused = true)]
async fn who_leaves_and_comes_back_begins_with_a_snapshot() {
    let mut cluster = Cluster::start(4, 3).await;
    let mut leader = cluster.leader().await;
    let mut value = 0;
    for _ in 0..3 {
        let group = cluster.group(leader);
        let alone = BTreeSet::from([replica(leader)]);
        let others = group.members().0.into_iter().map(node_of);
        let others: Vec<_> = others.filter(|node| *node != leader).collect();
        group.change_membership(alone, WAIT).await.expect("changed");
        for node in &others {
            cluster
                .until("the news", || cluster.group(*node).removed_at().is_some())
                .await;
            leave(&cluster, *node).await;
            let vote = StateKey::group(Tag::Vote, GROUP);
            assert!(cluster.store(*node).state(vote).unwrap().is_some());
        }
        for _ in 0..3 {
            group.append(vec![batch(1, 1, value, None)], 100, None);
            value += 1;
        }
        let back = others[0];
        let end = cluster.store(leader).last_raft_row(GROUP).unwrap();
        let end = end.map(|(index, _)| index);
        cluster.crash(back).await;
        cluster.run(back, replica(back), &[]).await;
        group.add_learner(replica(back), WAIT).await.expect("added");
        group
            .wait_caught_up(replica(back), WAIT)
            .await
            .expect("caught up");
        let rows = cluster.store(back).raft_rows(GROUP, 0, u64::MAX, 1 << 20);
        let first = rows.unwrap().first().map(|(index, _)| *index);
        assert!(
            first.is_none_or(|first| Some(first) > end),
            "{first:?} {end:?}"
        );
        let both = BTreeSet::from([replica(leader), replica(back)]);
        group.change_membership(both, WAIT).await.expect("changed");
        group
            .transfer_leader(replica(back), WAIT)
            .await
            .expect("transferred");
        cluster
            .until("the new leader", || cluster.leading() == Some(back))
            .await;
        leader = back;
    }
    let group = cluster.group(leader);
    cluster
        .until("all records", || {
            values(&read(&group, 1, 0)).len() as u64 == value
        })
        .await;
}

/// In the membership that a member which was away knows, that vote would make a majority.
#[tokio::test(start_paused = true)]
async fn who_comes_back_with_nothing_votes_for_nobody() {
    let mut cluster = Cluster::start(6, 3).await;
    let leader = cluster.leader().await;
    let others: Vec<_> = (1..=3).filter(|node| *node != leader).collect();
    let (left, away) = (others[0], others[1]);
    cluster.append(vec![batch(1, 1, 0, None)]).await;
    cluster.crash(away).await;
    let group = cluster.group(leader);
    let alone = BTreeSet::from([replica(leader)]);
    group.change_membership(alone, WAIT).await.expect("changed");
    cluster
        .until("the news", || cluster.group(left).removed_at().is_some())
        .await;
    leave(&cluster, left).await;
    cluster.append(vec![batch(1, 1, 1, None)]).await;
    cluster.crash(left).await;
    cluster.crash(leader).await;
    cluster.run(left, replica(left), &[]).await;
    cluster.restart(away).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_ne!(cluster.group(away).leader(), Some(replica(away)));
    cluster.restart(leader).await;
    cluster
        .until("the leader", || cluster.leading() == Some(leader))
        .await;
    let found = values(&read(&cluster.group(leader), 1, 0));
    assert_eq!(found.len(), 2, "{found:?}");
}

/// The group has done without it until now; with another founder gone for good, its vote is needed.
#[tokio::test(start_paused = true)]
async fn a_founder_that_comes_late_has_its_vote() {
    let mut cluster = Cluster::new(12);
    let founders = [1, 2, 3].map(replica);
    for node in [1, 2] {
        cluster.run(node, replica(node), &founders).await;
    }
    cluster.append(vec![batch(1, 1, 0, None)]).await;
    cluster.crash(1).await;
    cluster.crash(2).await;
    cluster.restart(2).await;
    cluster.run(3, replica(3), &founders).await;
    cluster.append(vec![batch(1, 1, 1, None)]).await;
    assert_eq!(cluster.leading(), Some(2));
    assert_eq!(values(&read(&cluster.group(2), 1, 0)).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn copies_beyond_a_majority_are_waited_for() {
    let cluster = Cluster::start(9, 3).await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    let lag = Duration::from_secs(1);
    cluster
        .until("all in sync", || group.in_sync(lag).len() == 3)
        .await;
    cluster.append(vec![batch(1, 1, 0, None)]).await;
    assert!(group.wait_for_copies(3, lag).await);
    // A new leader takes all for in sync at its first look.
    tokio::time::sleep(lag).await;
    let late = (1..=3).find(|node| *node != leader).unwrap();
    cluster
        .network
        .isolate(late, (1..=3).filter(|node| *node != late));
    cluster.append(vec![batch(1, 1, 1, None)]).await;
    assert!(group.wait_for_copies(2, lag).await, "a majority has it");
    assert!(!group.wait_for_copies(3, lag).await);
    cluster.network.heal();
    cluster
        .until("the third copy", || group.in_sync(lag).len() == 3)
        .await;
    assert!(group.wait_for_copies(3, lag).await);
}
