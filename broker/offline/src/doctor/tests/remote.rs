//! Tiered partitions.

use ottla_raft::RemoteLog;
use ottla_tier::object_store::memory::InMemory;
use ottla_tier::{Bucket, Chunk, Draft, Home, Index, Stamp};

use super::*;

const LOCAL_START: i64 = 20;
const REMOTE_END: i64 = 30;

/// An encoded index with an object for each range of offsets.
async fn index(ranges: &[(i64, i64)]) -> Bytes {
    let bucket = Bucket::new(Arc::new(InMemory::new()), String::new(), "".into());
    let mut index = Index::new(Home {
        topic_id: Uuid::from_u128(1),
        index: 0,
    });
    let stamp = Stamp {
        cluster: "c".into(),
        version: 0,
        leader_epoch: 0,
        nonce: 0,
    };
    let mut draft = Draft::new(0);
    draft.push(&Chunk::new(batch(0, 1)).unwrap());
    let mut object = draft.upload(&bucket, index.home, stamp).await.unwrap();
    for range in ranges {
        (object.start_offset, object.end_offset) = *range;
        index.objects.push(object.clone());
    }
    index.encode()
}

/// The records before offset 5 are deleted from both tiers.
async fn world(index: Bytes) -> World {
    let mut log = RemoteLog::default();
    (log.version, log.end_offset, log.index) = (1, REMOTE_END, index);
    World::with(|partition| {
        let trim = Command::Trim {
            partition,
            log_start_offset: 5,
        };
        vec![
            Command::set_remote(partition, log.clone(), LOCAL_START),
            trim,
        ]
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tiered_partition_needs_only_its_local_batches() {
    let world = world(index(&[(0, 2), (4, 16), (16, REMOTE_END)]).await).await;
    let delete = |to| Op::DeleteBatches {
        partition: PLAIN,
        from: 0,
        to,
        bytes: 0,
    };
    world.plant(delete(LOCAL_START));
    let report = world.assert_whole();
    let offsets = r#""log_start_offset":5,"log_end_offset":40,"local_start_offset":20,"remote_end_offset":30,"#;
    assert!(report.json().contains(offsets), "{}", report.json());
    assert_eq!(report.json().matches("local_start_offset").count(), 1);
    assert!(
        report
            .text(true)
            .contains("intact, tiered: local start 20, remote end 30\n")
    );
    world.plant(delete(LOCAL_START + 2));
    world.assert_damaged(&["plain-0, offsets 20 to 21: missing from the log"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_remote_index_must_cover_exactly_the_remote_offsets() {
    world(index(&[(8, 12), (14, 26)]).await)
        .await
        .assert_damaged(&[
            "plain-0, offsets 5 to 7: missing from the remote index",
            "offsets 12 to 13: missing",
            "offsets 26 to 29: missing",
        ]);
    let too_long = world(index(&[(0, 32)]).await).await;
    too_long.assert_damaged(&["offsets 30 to 31: in the remote index, but past"]);
    let truncated = world(index(&[(0, REMOTE_END)]).await.slice(..40)).await;
    truncated.assert_damaged(&["the index of a remote log"]);
}
