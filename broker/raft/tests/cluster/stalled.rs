//! The followers commit batches while the leader's own write of them is still queued.

use std::time::Duration;

use ottla_log::Store;
use ottla_proto::ids::{NodeId, PartitionId};
use ottla_raft::Command;
use tokio::time::sleep;

use crate::harness::{Cluster, batch, read, values};

const P: PartitionId = PartitionId(1);

/// Three committed batches of two records. The leader's store has only the first. Returns the leader.
async fn stall(cluster: &Cluster) -> NodeId {
    cluster.append(vec![batch(P.0, 2, 0, None)]).await;
    let leader = cluster.leader().await;
    let disk = &cluster.nodes[&leader].disk;
    cluster.until("a sync", || disk.unsynced() == 0).await;
    cluster.store(leader).stall();
    let batches = [1, 2].map(|value| batch(P.0, 2, value, None));
    cluster.append(batches.into()).await;
    assert_eq!(stored(cluster, leader, P), [(0, 0)]);
    leader
}

fn stored(cluster: &Cluster, node: NodeId, id: PartitionId) -> Vec<(i64, u64)> {
    let batches = cluster.store(node).batches(id, 0, i64::MAX, 1 << 20);
    values(&batches.unwrap().concat())
}

#[tokio::test(start_paused = true)]
async fn queued_batches_are_read_after_the_tail_cache_has_dropped_them() {
    let cluster = Cluster::start(1, 3).await;
    let group = cluster.group(stall(&cluster).await);
    let cached = read(&group, P.0, 0);
    group.partition(P).forget_cached_before(6);
    assert_eq!(read(&group, P.0, 0), cached);
    assert_eq!(values(&read(&group, P.0, 3)), [(2, 1), (4, 2)]);
}

#[tokio::test(start_paused = true)]
async fn queued_batches_do_not_count_as_expired() {
    let cluster = Cluster::start(1, 3).await;
    let group = cluster.group(stall(&cluster).await);
    assert_eq!(group.first_since(P, 1, 0, 6).unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_trim_deletes_queued_batches_except_the_one_with_the_log_start_offset() {
    let cluster = Cluster::start(1, 3).await;
    let leader = stall(&cluster).await;
    let unwritten = PartitionId(2);
    let batches = [0, 1, 2].map(|value| batch(unwritten.0, 2, value, None));
    cluster.append(batches.into()).await;
    let group = cluster.group(leader);
    for partition in [P, unwritten] {
        let trim = Command::Trim {
            partition,
            log_start_offset: 5,
        };
        cluster.append(vec![trim]).await;
        group.reclaim(&group.partition(partition)).unwrap();
    }
    cluster.store(leader).resume();
    assert_eq!(stored(&cluster, leader, P), [(4, 2)]);
    assert_eq!(stored(&cluster, leader, unwritten), [(4, 2)]);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_includes_queued_batches() {
    let mut cluster = Cluster::start(1, 5).await;
    let away = cluster.leader().await % 5 + 1;
    cluster.crash(away).await;
    // The leader purges the entries that the absent member needs.
    for value in 0..300 {
        cluster.append(vec![batch(2, 1, value, None)]).await;
    }
    sleep(Duration::from_secs(2)).await;
    let leader = stall(&cluster).await;
    cluster.restart(away).await;
    sleep(Duration::from_secs(2)).await;
    cluster.store(leader).resume();
    cluster.agree().await;
    assert_eq!(stored(&cluster, away, P), [(0, 0), (2, 1), (4, 2)]);
}
