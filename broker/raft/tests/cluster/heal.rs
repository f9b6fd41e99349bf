//! Damaged data heals from other members, and members that were away do not keep what was deleted meanwhile.

use std::time::Duration;

use ottla_log::{Op, Store};
use ottla_proto::ids::{NodeId, PartitionId};
use ottla_raft::{Command, put_tombstones_end, tombstones_end};

use crate::harness::{Cluster, GROUP, WAIT, batch, read, replica, sized_batch, values};

const P: PartitionId = PartitionId(1);

/// A cluster with batches of two records at offsets 0, 2 and so on, which no node has in its memory.
pub async fn filled(seed: u64, batches: u64) -> Cluster {
    let mut cluster = Cluster::start(seed, 3).await;
    for value in 0..batches {
        cluster.append(vec![batch(1, 2, value, None)]).await;
    }
    cluster.agree().await;
    restart_all(&mut cluster).await;
    cluster
}

async fn restart_all(cluster: &mut Cluster) {
    for node in 1..=3 {
        cluster.crash(node).await;
    }
    for node in 1..=3 {
        cluster.restart(node).await;
    }
    cluster.leader().await;
    cluster.agree().await;
}

async fn reads_well(cluster: &Cluster, node: NodeId, offset: i64) {
    let group = cluster.group(node);
    let partition = group.partition(P);
    cluster
        .until("healed data", || {
            group.read(&partition, offset, offset + 1, 1).is_ok()
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_damaged_data_hands_over_and_heals() {
    let cluster = filled(21, 50).await;
    let leader = cluster.leader().await;
    for offset in [20, 22, 24, 60] {
        cluster.store(leader).damage(P, offset);
    }
    let group = cluster.group(leader);
    let partition = group.partition(P);
    // In the middle of the first damaged batch.
    let error = group.read(&partition, 21, 100, 1).expect_err("damaged");
    assert!(
        error.to_string().contains("other replicas hold this data"),
        "{error}"
    );
    cluster
        .until("another leader", || {
            cluster.leading().is_some_and(|now| now != leader)
        })
        .await;
    reads_well(&cluster, leader, 20).await;
    assert!(
        group.read(&partition, 24, 25, 1).is_ok(),
        "what follows, too"
    );
    assert!(group.read(&partition, 60, 61, 1).is_ok(), "it came along");
    cluster.agree().await;
}

/// Both are leaders with damage at times: each has what the other lacks.
#[tokio::test(start_paused = true)]
async fn members_with_different_damage_heal_each_other() {
    let mut cluster = filled(22, 50).await;
    let leader = cluster.leader().await;
    let others: Vec<_> = (1..=3).filter(|node| *node != leader).collect();
    cluster.crash(others[1]).await;
    cluster.store(leader).damage(P, 20);
    cluster.store(others[0]).damage(P, 60);
    for (node, offset) in [(leader, 20), (others[0], 60)] {
        let group = cluster.group(node);
        assert!(group.read(&group.partition(P), offset, 100, 1).is_err());
    }
    for (node, offset) in [(leader, 20), (others[0], 60)] {
        reads_well(&cluster, node, offset).await;
    }
    cluster.restart(others[1]).await;
    cluster.agree().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_without_anything_comes_whole_although_the_leader_is_damaged() {
    let mut cluster = filled(23, 300).await;
    let leader = cluster.leader().await;
    cluster.store(leader).damage(P, 100);
    let new = if leader == 3 { 2 } else { 3 };
    cluster.crash(new).await;
    let old = cluster.replica(new);
    let group = cluster.group(cluster.leader().await);
    let voters = group.members().0.into_iter().filter(|id| *id != old);
    let voters = group.change_membership(voters.collect(), WAIT).await;
    voters.expect("it leaves");
    cluster.nodes.remove(&new);
    let again = ottla_raft::replica_id(new, 2);
    cluster.run(new, again, &[]).await;
    let group = cluster.group(cluster.leader().await);
    group.add_learner(again, WAIT).await.expect("it comes");
    reads_well(&cluster, leader, 100).await;
    cluster.agree().await;
    assert_eq!(values(&read(&cluster.group(new), 1, 0)).len(), 300);
}

/// What nobody reads is found by the slow reading of everything.
#[tokio::test(start_paused = true)]
async fn damage_that_is_examined_heals() {
    let cluster = filled(24, 50).await;
    let leader = cluster.leader().await;
    let follower = if leader == 3 { 2 } else { 3 };
    cluster.store(follower).damage(P, 40);
    let group = cluster.group(follower);
    let partition = group.partition(P);
    let mut next = 0;
    while let Some((end, _)) = group.examine(&partition, next, 300).expect("read") {
        assert!(end > next);
        next = end;
    }
    reads_well(&cluster, follower, 40).await;
    assert_eq!(cluster.leading(), Some(leader));
    cluster.agree().await;
}

/// As compaction does it on two members, each by itself: the record at offset 4 has gone, and then the tombstone
/// at `tombstone`, too.
pub fn compact(cluster: &Cluster, nodes: &[NodeId], tombstone: i64) {
    for node in nodes {
        let gone = [4, tombstone].map(|base_offset| Op::DeleteBatch {
            partition: P,
            base_offset,
            bytes: 100,
        });
        let told = put_tombstones_end(GROUP, P, tombstone + 2);
        let ops = gone.into_iter().chain([told]).collect();
        cluster.store(*node).write(ops).expect("written");
        let partition = cluster.group(*node).partition(P);
        partition.forget_cached_before(i64::MAX);
    }
}

#[tokio::test(start_paused = true)]
async fn what_was_deleted_while_a_member_was_away_does_not_come_back() {
    let mut cluster = filled(25, 10).await;
    let leader = cluster.leader().await;
    let away = if leader == 3 { 2 } else { 3 };
    let others: Vec<_> = (1..=3).filter(|node| *node != away).collect();
    cluster.crash(away).await;
    for value in 10..300 {
        cluster.append(vec![batch(1, 2, value, None)]).await;
    }
    compact(&cluster, &others, 30);
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.restart(away).await;
    cluster.agree().await;
    let group = cluster.group(away);
    let found = values(&read(&group, 1, 0));
    assert_eq!(found.len(), 298);
    assert!(found.iter().all(|(offset, _)| ![4, 30].contains(offset)));
    // It can tell others what they must not keep.
    let end = tombstones_end(&*cluster.store(away), GROUP, P);
    assert_eq!(end.expect("read"), 32);

    // Who has seen the tombstone keeps what it has.
    cluster.crash(away).await;
    for value in 300..600 {
        cluster.append(vec![batch(1, 2, value, None)]).await;
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.restart(away).await;
    cluster.agree().await;
}

/// The member with the damage has not compacted yet what the others have: a piece alone would bring the record
/// back whose tombstone is in the piece.
#[tokio::test(start_paused = true)]
async fn healing_brings_no_deleted_record_back() {
    let cluster = filled(26, 50).await;
    let leader = cluster.leader().await;
    let follower = if leader == 3 { 2 } else { 3 };
    let others: Vec<_> = (1..=3).filter(|node| *node != follower).collect();
    compact(&cluster, &others, 30);
    cluster.store(follower).damage(P, 30);
    let group = cluster.group(follower);
    assert!(group.read(&group.partition(P), 30, 40, 1).is_err());
    reads_well(&cluster, follower, 30).await;
    let found = values(&read(&group, 1, 0));
    assert_eq!(found.len(), 48);
    assert!(found.iter().all(|(offset, _)| ![4, 30].contains(offset)));
    cluster.agree().await;
}

/// More than fits one message, in a partition of which much is damaged.
#[tokio::test(start_paused = true)]
async fn a_long_stretch_of_damage_heals() {
    const BATCHES: i64 = 40;
    let mut cluster = Cluster::start(27, 3).await;
    for value in 0..BATCHES as u64 {
        let large = sized_batch(1, 2, value, None, 200 << 10);
        cluster.append(vec![large]).await;
    }
    cluster.agree().await;
    restart_all(&mut cluster).await;
    let leader = cluster.leader().await;
    for batch in 3..BATCHES - 1 {
        cluster.store(leader).damage(P, 2 * batch);
    }
    let group = cluster.group(leader);
    assert!(group.read(&group.partition(P), 50, 80, 1).is_err());
    reads_well(&cluster, leader, 50).await;
    reads_well(&cluster, leader, 2 * BATCHES - 3).await;
    let to = cluster.leader().await;
    assert_ne!(replica(to), group.replica);
    // What lies before the place that was read, others find.
    assert!(group.read(&group.partition(P), 6, 80, 1).is_err());
    for batch in 3..BATCHES {
        reads_well(&cluster, leader, 2 * batch).await;
    }
    cluster.agree().await;
}

/// Only one member is left that has the whole log, and another one lacks entries whose data is deleted. It must know after a
/// restart that they were committed: it can't send them, and a snapshot in their stead reaches no further than that.
#[tokio::test(start_paused = true)]
async fn a_log_with_deleted_data_is_known_to_be_committed_after_a_restart() {
    let mut cluster = Cluster::start(28, 3).await;
    cluster.append(vec![batch(2, 2, 0, None)]).await;
    cluster.agree().await;
    let leader = cluster.leader().await;
    let others: Vec<_> = (1..=3).filter(|node| *node != leader).collect();
    let (late, lost) = (others[0], others[1]);
    cluster.crash(late).await;
    cluster.append(vec![batch(1, 2, 1, None)]).await;
    cluster.append(vec![Command::Remove { partition: P }]).await;
    // Syncs what that has deleted.
    cluster.append(vec![batch(2, 2, 2, None)]).await;
    cluster.append(vec![batch(2, 2, 3, None)]).await;
    cluster.crash(lost).await;
    cluster.crash(leader).await;
    for node in [leader, late] {
        cluster.restart(node).await;
    }
    assert_eq!(cluster.leader().await, leader);
    cluster.agree().await;
    let found = values(&read(&cluster.group(late), 2, 0));
    assert_eq!(found.len(), 3);
}
