//! A partition whose state was lost and whose batches cannot be read.

use std::sync::Arc;

use bytes::Bytes;
use ottla_log::{MemoryStore, Op, Store};
use ottla_proto::ids::PartitionId;
use ottla_proto::memory::{MIN_MEMORY_BYTES, MemoryShares};
use ottla_raft::{Command, Groups, MembershipError, Outcome};

use crate::harness::{GROUP, WAIT, replica};

#[tokio::test(start_paused = true)]
async fn an_offline_partition_blocks_new_members_until_it_is_removed() {
    let (store, partition) = (Arc::new(MemoryStore::default()), PartitionId(4));
    let batch = Op::PutBatch {
        partition,
        base_offset: 0,
        head: Bytes::from_static(&[0; 16]),
        body: Bytes::from_static(&[0; 64]),
    };
    store.lose(vec![batch]);
    store.damage(partition, 0);
    let groups = Groups::new(
        store.clone(),
        Arc::new(|| 1_000),
        &MemoryShares::of(MIN_MEMORY_BYTES),
    );
    let group = groups.start_alone(GROUP, replica(1)).await.unwrap();
    group.wait_for_leadership(WAIT).await.unwrap();

    assert!(group.try_partition(partition).is_err());
    let refused = group.add_learner(replica(2), WAIT).await;
    assert_eq!(refused, Err(MembershipError::Damaged(replica(1))));

    assert_eq!(group.partition_ids(), [partition]);
    let removal = group.append(vec![Command::Remove { partition }], 0, None);
    assert_eq!(removal.outcome().await, Ok(vec![Outcome::Removed]));
    assert!(store.batches(partition, 0, i64::MAX, 1).unwrap().is_empty());
    let refused = group.add_learner(replica(2), WAIT).await;
    assert_ne!(refused, Err(MembershipError::Damaged(replica(1))));
}
