//! Who leads, and that nobody else acts as if it did.

use std::time::Duration;

use ottla_proto::ids::NodeId;
use ottla_proto::limits::{ELECTION_TIMEOUT_MIN_MS, FIRST_ELECTION_WAIT_MS};
use ottla_raft::{AppendError, MembershipError};
use tokio::time::Instant;

use crate::harness::{Cluster, GROUP, WAIT, batch, read, replica, values};

#[tokio::test(start_paused = true)]
async fn a_dead_leader_is_replaced_before_its_lease_would_be_over() {
    for seed in 0..10 {
        let mut cluster = Cluster::start(seed, 3).await;
        cluster.append(vec![batch(1, 1, 1, None)]).await;
        let old = cluster.leader().await;
        cluster.crash(old).await;
        let died = Instant::now();
        let new = cluster.leader().await;
        // On a clock of the test's own: a property of the protocol, not of the machine.
        assert!(
            died.elapsed() < Duration::from_millis(400),
            "{:?}",
            died.elapsed()
        );
        assert_ne!(new, old);
        cluster.append(vec![batch(1, 1, 2, None)]).await;
        cluster.restart(old).await;
        cluster.agree().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_leader_is_replaced_as_soon_as_no_promise_to_it_holds() {
    for seed in 0..10 {
        silence(seed).await;
    }
}

async fn silence(seed: u64) {
    let cluster = Cluster::start(seed, 3).await;
    let old = cluster.leader().await;
    let group = cluster.group(old);
    cluster.network.isolate(old, (1..=3).filter(|n| *n != old));
    let mut both = 0;
    let began = Instant::now();
    loop {
        let serving = (1..=3)
            .filter(|n| cluster.group(*n).leader_epoch().is_some())
            .count();
        both = both.max(serving);
        if group.leader_epoch().is_none() && serving == 1 {
            break;
        }
        assert!(began.elapsed() < WAIT);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(both, 1, "never two at a time");
    let took = began.elapsed();
    println!("seed {seed}: {took:?}");
    assert!(took < Duration::from_millis(1300), "{took:?}");
    cluster.network.heal();
    cluster.agree().await;
}

/// An answer that comes late extends the lease from when its own question was asked, not from when a later one
/// was that says no more: the follower has not heard that one.
#[tokio::test(start_paused = true)]
async fn a_late_answer_counts_from_its_own_question() {
    let cluster = Cluster::start(3, 3).await;
    cluster.append(vec![batch(1, 1, 1, None)]).await;
    let leader = cluster.leader().await;
    let followers: Vec<_> = (1..=3).filter(|n| *n != leader).collect();
    let group = cluster.group(leader);
    let (sooner, later) = (Duration::from_millis(400), Duration::from_millis(500));
    cluster.network.delay(followers[0], leader, sooner);
    cluster.network.delay(followers[1], leader, later);
    let ticket = group.append(vec![batch(1, 1, 2, None)], 100, None);
    let asked = Instant::now();
    // Both hear of the entry, and of nothing that comes after it.
    tokio::time::sleep(Duration::from_millis(5)).await;
    for follower in followers {
        cluster.network.cut(leader, follower);
    }
    // The first answer commits it, of which the second follower is told in vain.
    assert!(ticket.outcome().await.is_ok());
    let answered = asked + later + Duration::from_millis(10);
    tokio::time::sleep_until(answered).await;
    assert!(group.leader_epoch().is_some(), "the lease is not over yet");
    let lease = Duration::from_millis(ELECTION_TIMEOUT_MIN_MS);
    tokio::time::sleep_until(asked + lease + Duration::from_millis(10)).await;
    assert_eq!(group.leader_epoch(), None, "the lease of what both heard");
    cluster.network.heal();
    cluster.agree().await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_leader_serves_although_responses_take_longer_than_a_heartbeat_interval() {
    let cluster = Cluster::start(3, 3).await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    let epoch = group.leader_epoch().expect("it leads");
    for round_trip_ms in [2, 210, 350, 150, 300] {
        let delay = Duration::from_millis(round_trip_ms / 2);
        for follower in (1..=3).filter(|n| *n != leader) {
            cluster.network.delay(leader, follower, delay);
            cluster.network.delay(follower, leader, delay);
        }
        for _ in 0..1000 {
            tokio::time::sleep(Duration::from_millis(5)).await;
            assert_eq!(group.leader_epoch(), Some(epoch), "{round_trip_ms} ms");
        }
    }
    // Responses are still in flight, and must not extend the lease into the next leader's term.
    for follower in (1..=3).filter(|n| *n != leader) {
        cluster.network.cut(leader, follower);
    }
    tokio::time::sleep(Duration::from_millis(ELECTION_TIMEOUT_MIN_MS)).await;
    assert_eq!(group.leader_epoch(), None);
    replaced(&cluster, leader).await;
    cluster.network.heal();
    cluster.agree().await;
}

/// Followers may elect the one that leadership goes to at once: they are told that their promise is over.
#[tokio::test(start_paused = true)]
async fn a_leader_that_hands_over_serves_no_more() {
    let cluster = Cluster::start(4, 3).await;
    cluster.append(vec![batch(1, 1, 1, None)]).await;
    let leader = cluster.leader().await;
    let followers: Vec<_> = (1..=3).filter(|n| *n != leader).collect();
    let group = cluster.group(leader);
    // It hears nothing of the election.
    for follower in &followers {
        cluster
            .network
            .delay(*follower, leader, Duration::from_millis(300));
    }
    let (to, led) = (replica(followers[0]), group.clone());
    let handing_over = tokio::spawn(async move { led.transfer_leader(to, WAIT).await });
    let mut both = 0;
    while cluster.group(followers[0]).leader_epoch().is_none() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    for _ in 0..300 {
        both += usize::from(group.leader_epoch().is_some());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(both, 0, "milliseconds with two leaders that serve");
    handing_over.await.expect("no panic").expect("transferred");
    cluster.network.heal();
    cluster.agree().await;
}

/// Looks every millisecond until another node than `old` serves; never may both.
async fn replaced(cluster: &Cluster, old: NodeId) {
    let began = Instant::now();
    loop {
        let nodes = cluster.running().into_iter();
        let serving: Vec<_> = nodes
            .filter(|n| cluster.group(*n).leader_epoch().is_some())
            .collect();
        assert!(serving.len() < 2, "{serving:?} serve at a time");
        if serving.iter().any(|n| *n != old) {
            return;
        }
        assert!(began.elapsed() < WAIT, "nobody replaces it");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// The lease rests on the answers of one follower, which dies, is back at once, and has forgotten that it gave them.
#[tokio::test(start_paused = true)]
async fn a_follower_that_starts_again_keeps_its_promise() {
    for seed in 0..20 {
        let mut cluster = Cluster::start(seed, 3).await;
        cluster.append(vec![batch(1, 1, 1, None)]).await;
        let leader = cluster.leader().await;
        let followers: Vec<_> = (1..=3).filter(|n| *n != leader).collect();
        let (answers, cut_off) = (followers[0], followers[1]);
        cluster.network.isolate(leader, [cut_off]);
        // Long enough that the one who hears nothing would vote for somebody else.
        tokio::time::sleep(Duration::from_millis(1500)).await;
        assert!(cluster.group(leader).leader_epoch().is_some());
        cluster.crash(answers).await;
        cluster.network.isolate(leader, [answers]);
        cluster.restart(answers).await;
        replaced(&cluster, leader).await;
        cluster.network.heal();
        cluster.agree().await;
    }
}

/// Something on the way closes the leader's connections and refuses new ones, as if its process were gone. Once it is heard
/// again, its followers' promise counts as before.
#[tokio::test(start_paused = true)]
async fn a_leader_that_was_taken_for_gone_can_rely_on_its_followers_again() {
    for seed in 0..10 {
        let cluster = Cluster::start(seed, 3).await;
        cluster.append(vec![batch(1, 1, 1, None)]).await;
        let leader = cluster.leader().await;
        let followers: Vec<_> = (1..=3).filter(|n| *n != leader).collect();
        let epoch = cluster.group(leader).leader_epoch();
        // Neither gets the other's vote.
        cluster.network.isolate(followers[0], [followers[1]]);
        cluster.network.kill(leader);
        tokio::time::sleep(Duration::from_millis(200)).await;
        cluster.network.listen(leader, &cluster.groups(leader));
        let served = || cluster.group(leader).leader_epoch() == epoch;
        cluster.until("the same leader", served).await;
        cluster.network.heal();
        tokio::time::sleep(Duration::from_millis(1500)).await;
        // One of them looks for another leader, and the other one hears the old one.
        cluster.network.isolate(leader, [followers[1]]);
        for _ in 0..3000 {
            tokio::time::sleep(Duration::from_millis(1)).await;
            assert!(served(), "deposed, though a majority hears it");
        }
        cluster.network.heal();
        cluster.agree().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_append_for_an_old_leader_epoch_is_refused() {
    let cluster = Cluster::start(2, 3).await;
    let first = cluster.leader().await;
    let epoch = cluster.group(first).leader_epoch().unwrap();
    let other = if first == 1 { 2 } else { 1 };
    cluster
        .group(first)
        .transfer_leader(replica(other), WAIT)
        .await
        .expect("transferred");
    cluster
        .until("the other one", || cluster.leading() == Some(other))
        .await;
    cluster
        .group(other)
        .transfer_leader(replica(first), WAIT)
        .await
        .expect("transferred");
    cluster
        .until("the first again", || cluster.leading() == Some(first))
        .await;
    let group = cluster.group(first);
    assert!(group.leader_epoch().unwrap() > epoch);
    let late = group.append_in_epoch(epoch, vec![batch(1, 1, 666, None)], 100, None);
    assert_eq!(late.outcome().await, Err(AppendError::NotLeader));
    let follower = cluster
        .group(other)
        .append(vec![batch(1, 1, 667, None)], 100, None);
    assert_eq!(follower.outcome().await, Err(AppendError::NotLeader));
    cluster.agree().await;
    assert!(values(&read(&group, 1, 0)).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_majority_says_that_outcomes_are_unknown() {
    let cluster = Cluster::start(3, 3).await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    let others = (1..=3).filter(|n| *n != leader);
    cluster.network.isolate(leader, others);
    // Its lease still holds.
    let ticket = group.append(vec![batch(1, 1, 1, None)], 100, None);
    let outcome = tokio::time::timeout(WAIT, ticket.outcome())
        .await
        .expect("an answer");
    assert!(matches!(outcome, Err(AppendError::Unknown)), "{outcome:?}");
    assert_eq!(group.leader_epoch(), None);
    assert!(group.in_sync(Duration::from_secs(1)).len() < 2);
}

/// Its followers hear it, and would wait for it for as long as they do.
#[tokio::test(start_paused = true)]
async fn a_leader_that_hears_nobody_is_replaced() {
    for seed in 0..4 {
        let cluster = Cluster::start(seed, 3).await;
        cluster.append(vec![batch(1, 1, 1, None)]).await;
        let deaf = cluster.leader().await;
        for node in (1..=3).filter(|n| *n != deaf) {
            cluster.network.cut(node, deaf);
        }
        let cut = Instant::now();
        let old = cluster.group(deaf);
        cluster
            .until("another leader", || {
                cluster.leading().is_some_and(|leader| leader != deaf)
            })
            .await;
        println!("seed {seed}: {:?}", cut.elapsed());
        assert_eq!(old.leader_epoch(), None);
        // On a clock of the test's own: it falls silent after a second, and they look for another one after one or two more.
        assert!(cut.elapsed() < Duration::from_secs(3));
        cluster.append(vec![batch(1, 1, 2, None)]).await;
        cluster.network.heal();
        cluster.agree().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_one_way_cut_does_not_split_the_group() {
    for seed in 0..4 {
        let cluster = Cluster::start(seed, 3).await;
        let leader = cluster.leader().await;
        let deaf = (1..=3).find(|n| *n != leader).unwrap();
        // It hears nobody, and everybody hears it: it must not depose a leader that works.
        for node in (1..=3).filter(|n| *n != deaf) {
            cluster.network.cut(node, deaf);
        }
        let epoch = cluster.group(leader).leader_epoch().unwrap();
        for value in 0..50 {
            cluster.append(vec![batch(1, 1, value, None)]).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(cluster.group(leader).leader_epoch(), Some(epoch));
        cluster.network.heal();
        cluster.agree().await;
    }
}

/// The one that was to lead is gone, and the third lacks what was acknowledged: only who has handed over can lead.
#[tokio::test(start_paused = true)]
async fn who_hands_over_to_nobody_leads_again() {
    let mut cluster = Cluster::start(15, 3).await;
    let leader = cluster.leader().await;
    let mut others = (1..=3).filter(|node| *node != leader);
    let (next, behind) = (others.next().unwrap(), others.next().unwrap());
    cluster.network.isolate(behind, [leader, next]);
    for value in 0..20 {
        cluster.append(vec![batch(1, 1, value, None)]).await;
    }
    let group = cluster.group(leader);
    cluster.crash(next).await;
    let soon = Duration::from_millis(500);
    let handed = group.transfer_leader(replica(next), soon).await;
    assert_eq!(handed, Err(MembershipError::Late));
    cluster.network.heal();
    cluster.append(vec![batch(1, 1, 20, None)]).await;
    assert_eq!(cluster.leading(), Some(leader));
    cluster.agree().await;
}

#[tokio::test(start_paused = true)]
async fn the_preferred_replica_leads_a_new_group_although_it_starts_late() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(seed);
        let members = [1, 2, 3].map(replica);
        // The broker is up, but has not started this group yet.
        let (groups, _) = cluster.open(1);
        for node in [2, 3] {
            cluster.run(node, replica(node), &members).await;
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
        let group = groups.start(GROUP, replica(1), &members).await.unwrap();
        assert!(group.wait_for_leadership(WAIT).await.is_some(), "{seed}");
        groups.shutdown().await;
        cluster.network.kill(1);
        cluster.leader().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_group_gets_a_leader_without_its_preferred_replica() {
    for is_up in [true, false] {
        let mut cluster = Cluster::new(1);
        let members = [1, 2, 3].map(replica);
        let _groups = is_up.then(|| cluster.open(1));
        for node in [2, 3] {
            cluster.run(node, replica(node), &members).await;
        }
        let began = Instant::now();
        cluster.leader().await;
        // Simulated time.
        let waited = began.elapsed() >= Duration::from_millis(FIRST_ELECTION_WAIT_MS);
        assert_eq!(waited, is_up);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_never_commits_is_not_changing_leader_for_ever() {
    let cluster = Cluster::start(1, 3).await;
    let old = cluster.leader().await;
    let new = old % 3 + 1;
    for node in cluster.nodes.values() {
        node.disk.set_sync_delay(Duration::from_millis(50));
    }
    let (from, to) = (cluster.group(old), cluster.group(new));
    tokio::spawn(async move { from.transfer_leader(replica(new), WAIT).await });
    let is_elected = || to.leader() == Some(replica(new));
    cluster.until("an election", is_elected).await;
    cluster.network.isolate(new, (1..=3).filter(|n| *n != new));
    assert!(to.is_changing_leader());
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(is_elected() && !to.is_changing_leader());
}
