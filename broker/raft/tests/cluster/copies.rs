//! Snapshots of partitions that are compacted meanwhile, or corrupt.

use std::time::Duration;

use ottla_log::StoreError;
use ottla_proto::ids::{NodeId, PartitionId};
use ottla_raft::Command;
use tokio::time::sleep;

use crate::harness::{Cluster, WAIT, batch, read, replica, sized_batch, values};
use crate::heal::{compact, filled};

const P: PartitionId = PartitionId(1);
const LEARNER: NodeId = 4;
const TOMBSTONE: i64 = 70;
const CORRUPT: i64 = 100;

/// A learner has the first third of a partition of 12 MB, which it receives slowly.
async fn copying(is_compacted: bool) -> Cluster {
    let mut cluster = Cluster::start(31, 3).await;
    for value in 0..140 {
        let size = if value < 40 { 300_000 } else { 84 };
        cluster
            .append(vec![sized_batch(P.0, 2, value, None, size)])
            .await;
    }
    sleep(Duration::from_secs(2)).await;
    if is_compacted {
        compact(&cluster, &[1, 2, 3], TOMBSTONE);
    }
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    assert!(!group.keeps_tombstones());
    cluster.groups(leader).set_old_records_rate(Some(1 << 20));
    cluster.run(LEARNER, replica(LEARNER), &[]).await;
    group.add_learner(replica(LEARNER), WAIT).await.unwrap();
    let learner = cluster.group(LEARNER);
    cluster
        .until("a third", || learner.usage().stored_bytes > 4_000_000)
        .await;
    assert_eq!(learner.partition(P).log_end_offset(), 0);
    assert!(group.keeps_tombstones());
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_first_copy_that_misses_a_tombstone_starts_again() {
    let cluster = copying(false).await;
    compact(&cluster, &[1, 2, 3], TOMBSTONE);
    cluster.agree().await;
    assert_eq!(values(&read(&cluster.group(LEARNER), P.0, 0)).len(), 138);
}

#[tokio::test(start_paused = true)]
async fn an_offline_replica_keeps_no_tombstones() {
    let mut cluster = copying(false).await;
    cluster.crash(LEARNER).await;
    let group = cluster.group(cluster.leader().await);
    cluster.until("release", || !group.keeps_tombstones()).await;
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_resumes_the_copy_of_a_compacted_partition() {
    let mut cluster = copying(true).await;
    for node in 1..=3 {
        cluster.groups(node).set_old_records_rate(Some(1 << 20));
    }
    cluster.crash(cluster.leader().await).await;
    let learner = cluster.group(LEARNER);
    let is_complete = || {
        assert!(learner.usage().stored_bytes > 4_000_000, "it started again");
        learner.partition(P).log_end_offset() > 0
    };
    cluster.until("the rest", is_complete).await;
    cluster.agree().await;
}

/// The leader has a corrupt batch, its only follower needs a snapshot, and the intact replica is down. Returns those three.
async fn corrupt_leader(is_compacted: bool) -> (Cluster, [NodeId; 3]) {
    let mut cluster = filled(32, 10).await;
    let leader = cluster.leader().await;
    let (late, intact) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.crash(late).await;
    for value in 10..300 {
        cluster
            .append([1, 2].map(|id| batch(id, 2, value, None)).into())
            .await;
    }
    if is_compacted {
        compact(&cluster, &[leader, intact], 2 * CORRUPT);
    }
    sleep(Duration::from_secs(2)).await;
    cluster.crash(intact).await;
    cluster.store(leader).damage(P, CORRUPT);
    cluster
        .group(leader)
        .partition(P)
        .forget_cached_before(i64::MAX);
    cluster.restart(late).await;
    (cluster, [leader, late, intact])
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_batch_stops_only_reads_of_its_partition() {
    for is_compacted in [false, true] {
        let (mut cluster, [leader, late, intact]) = corrupt_leader(is_compacted).await;
        cluster.group(leader).allow_snapshot_gaps();
        for id in [3, P.0] {
            cluster.append(vec![batch(id, 2, 300, None)]).await;
        }
        cluster.crash(late).await;
        cluster.restart(late).await;
        let group = cluster.group(late);
        let partition = group.partition(P);
        cluster
            .until("the new batch", || partition.bounds().high_watermark > 600)
            .await;
        assert_eq!(values(&read(&group, 2, 0)).len(), 290);
        assert_eq!(values(&read(&group, P.0, 600))[0], (600, 300));
        let before = group.read(&partition, CORRUPT - 2, 602, 1 << 20).unwrap();
        assert_eq!(values(&before.concat()), [(CORRUPT - 2, 49)]);
        for offset in [CORRUPT, 599] {
            let missing = group.read(&partition, offset, 602, 1);
            assert!(matches!(missing, Err(StoreError::Healing(_))));
        }
        // Retention does not take the missing records for old ones.
        assert_eq!(group.first_since(P, i64::MAX, 0, 602).unwrap(), CORRUPT);

        cluster.restart(intact).await;
        let corrupt = cluster.group(leader);
        let is_repaired = || {
            group.repair_end(&partition) == 0
                && corrupt.read(&corrupt.partition(P), CORRUPT, 602, 1).is_ok()
        };
        cluster.until("both repairs", is_repaired).await;
        cluster.crash(late).await;
        cluster.restart(late).await;
        cluster.agree().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_gap_needs_the_feature_level_and_ends_when_the_corrupt_batch_is_deleted() {
    let trim = |log_start_offset| Command::Trim {
        partition: P,
        log_start_offset,
    };
    for deletion in [
        trim(CORRUPT + 2),
        trim(600),
        Command::Remove { partition: P },
    ] {
        let (cluster, [leader, late, _]) = corrupt_leader(false).await;
        let group = cluster.group(late);
        let partition = group.partition(P);
        sleep(Duration::from_secs(12)).await;
        assert_eq!(partition.log_end_offset(), 20);
        cluster.group(leader).allow_snapshot_gaps();
        cluster
            .until("a gap", || group.repair_end(&partition) == 600)
            .await;
        cluster.append(vec![deletion]).await;
        cluster
            .until("no gap", || group.repair_end(&partition) == 0)
            .await;
        cluster.agree().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_repair_takes_no_deleted_record_from_a_stale_replica() {
    let (cluster, [leader, ..]) = corrupt_leader(true).await;
    let group = cluster.group(leader);
    // The follower has this batch, and the one at offset 4 without its tombstone.
    cluster.store(leader).damage(P, 10);
    assert!(group.read(&group.partition(P), 10, 12, 1).is_err());
    sleep(Duration::from_secs(12)).await;
    assert!(group.read(&group.partition(P), 4, 6, 1).unwrap().is_empty());
}
