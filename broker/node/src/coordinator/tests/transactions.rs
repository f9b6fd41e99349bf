//! Transactional offsets through the log.

use ottla_coordinator::{Cause, EndTransaction, Producer};

use super::*;

const PRODUCER: Producer = Producer { id: 7, epoch: 2 };

async fn commit_pending(shard: &mpsc::Sender<Request>, offset: i64) {
    let Command::CommitOffsets(mut commit) = commit("g", 0, offset) else {
        unreachable!("it is a commit");
    };
    commit.producer = Some(PRODUCER);
    let mut guard = None;
    loop {
        let commit = commit.clone();
        match within(ask(
            shard.clone(),
            Command::CommitInTransaction { commit, guard },
        ))
        .await
        {
            Ok(Response::Unverified(given)) => guard = Some(given),
            Ok(Response::CommitOffsets(_)) => return,
            other => panic!("{other:?}"),
        }
    }
}

async fn mark(shard: &mpsc::Sender<Request>, committed: bool, coordinator_epoch: i32) -> Response {
    let command = Command::WriteMarker(EndTransaction {
        producer: PRODUCER,
        committed,
        coordinator_epoch,
        bumps_epoch: false,
    });
    within(ask(shard.clone(), command)).await.expect("it leads")
}

#[tokio::test]
async fn pending_offsets_and_fences_outlive_the_task() {
    let world = World::new().await;
    let is_open = || {
        let replica = &world.replica;
        replica.last_stable_offset() < replica.partition.bounds().high_watermark
    };
    let shard = world.start();
    commit_pending(&shard.0, 5).await;
    commit_pending(&shard.0, 6).await;
    assert!(is_open());
    let shard = world.restart(shard).await;
    assert_eq!(offsets(&shard.0, "g").await, []);
    assert_eq!(mark(&shard.0, true, 4).await, Response::MarkerWritten);
    let committed = [(0, 6, "note".to_owned())];
    assert_eq!(offsets(&shard.0, "g").await, committed);
    commit_pending(&shard.0, 9).await;
    let shard = world.restart(shard).await;
    let fenced = Response::Rejected(Cause::TransactionCoordinatorFenced.into());
    assert_eq!(mark(&shard.0, true, 3).await, fenced);
    assert_eq!(mark(&shard.0, false, 4).await, Response::MarkerWritten);
    assert!(!is_open());
    let shard = world.restart(shard).await;
    assert_eq!(offsets(&shard.0, "g").await, committed);
}
