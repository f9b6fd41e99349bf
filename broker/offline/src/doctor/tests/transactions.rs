//! An aborted index and open transactions that contradict the batches.

use ottla_raft::{AbortedTransaction, aborted_rows};
use ottla_wire::batch::end_txn_marker;

use super::*;

const ROW: AbortedTransaction = AbortedTransaction {
    producer_id: 1,
    first_offset: END,
    marker_offset: END + 2,
    stable_offset: END + 1,
};

fn records(producer_id: i64) -> BatchBuilder {
    let mut builder = BatchBuilder::new();
    builder.producer(producer_id, 0, 0).transactional();
    builder.append(None, Some(b"value"), 1000);
    builder
}

/// From `END` on: producers 1 and 2 write, 1 aborts, 2 commits, and 3 leaves a transaction open.
async fn world() -> World {
    World::with(|partition| {
        let batches = [
            records(1).build(),
            records(2).build(),
            end_txn_marker(1, 0, 0, false, 1000),
            end_txn_marker(2, 0, 0, true, 1000),
            records(3).build(),
        ];
        let command = |b: &Bytes| append_command(partition, b, &BatchHeader::parse(b).unwrap());
        batches.iter().map(|b| command(b).command).collect()
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_aborted_index_is_compared_with_the_markers() {
    let world = world().await;
    world.assert_whole();
    let put = |row| world.plant(aborted_rows::put(PLAIN, &row));
    world.plant(aborted_rows::delete(PLAIN, ROW.marker_offset));
    world.assert_damaged(&["lacks the transaction of producer 1 that begins at offset 40"]);
    let first_offset = END + 1;
    put(AbortedTransaction {
        first_offset,
        ..ROW
    });
    world.assert_damaged(&["begins at offset 40, but the aborted index has 41"]);
    let stable_offset = END + 3;
    put(AbortedTransaction {
        stable_offset,
        ..ROW
    });
    world.assert_damaged(&["last stable offset 43, but a transaction is open since 41"]);
    put(ROW);
    world.assert_whole();
    // At a commit marker, and where no batch is.
    for marker_offset in [END + 3, END + 50] {
        put(AbortedTransaction {
            producer_id: 2,
            marker_offset,
            ..ROW
        });
    }
    world.assert_damaged(&["there is no abort marker"; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn open_transactions_are_compared_with_the_batches() {
    let world = world().await;
    let epoch = BatchHeader::parse(&world.stored(PLAIN, END))
        .unwrap()
        .partition_leader_epoch;
    let other = records(4).base_offset(END + 4).leader_epoch(epoch).build();
    world.put(PLAIN, END + 4, &other);
    world.assert_damaged(&[
        "producer 3 has a transaction open since offset 44 in the partition state, but no open",
        "producer 4 has no open transaction in the partition state",
    ]);
}

#[test]
fn a_restored_marker_is_what_a_coordinator_writes() {
    let restored = ottla_log::abort_marker(0, 7, -1);
    assert_eq!(restored, end_txn_marker(7, -1, -1, false, -1));
}
