//! Transactions whose partition or coordinator returns from a backup.

use std::process::Command;

use ottla_tests::broker::binary;
use ottla_tests::client::code::*;

use super::*;
use crate::recovery::positions::Unreplicated;

/// A topic, its leader, and the other broker that coordinates all transactions.
async fn bench(rig: &mut Unreplicated) -> (Bench, i32, i32) {
    let mut bench = Bench::connect(&[1, 2, 3].map(|id| rig.cluster.node(id).address));
    bench.producer(Versions::V2).await;
    let (leader, coordinator) = rig.create_apart(&bench.topic, "__transaction_state").await;
    (bench, leader, coordinator)
}

/// A producer of each protocol, with an open transaction that does not time out during the test.
async fn open(bench: &Bench, value: &'static str) -> [Producer; 2] {
    let mut producers = BOTH_PROTOCOLS.map(|versions| bench.uninitialized(versions));
    for producer in &mut producers {
        producer.timeout_ms = 900_000;
        assert_eq!(producer.init().await, 0);
        write(producer, 0, value).await;
    }
    producers
}

async fn commit_new(producer: &mut Producer) {
    write(producer, 0, "new").await;
    finish(producer, COMMIT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_partition_shows_no_aborted_or_incomplete_transaction() {
    let mut rig = Unreplicated::start().await;
    let (bench, leader, coordinator) = bench(&mut rig).await;
    let mut aborted = open(&bench, "aborted").await;
    let backup = rig.back_up(leader);
    for producer in &mut aborted {
        write(producer, 0, "lost").await;
        finish(producer, ABORT).await;
    }
    let mut incomplete = open(&bench, "lost").await;

    let output = rig.rejoin(leader, &backup).await;
    let line = format!(
        "the transaction of producer {} from offset 0",
        aborted[0].id
    );
    assert!(output.contains(&line), "{output}");
    rig.shows(leader, "/recoveries", &line).await;
    rig.shows(coordinator, "/recoveries", &bench.topic).await;
    bench.expect(bench.ends(0).await, (4, 4));
    for producer in &mut incomplete {
        assert_ne!(producer.end(COMMIT).await, 0);
        wait_for_state(producer, "CompleteAbort").await;
        assert_eq!(producer.init().await, 0);
    }
    for producer in aborted.iter_mut().chain(&mut incomplete) {
        commit_new(producer).await;
    }
    bench.expect(bench.committed(0, 0).await, "new new new new");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_coordinator_leaves_no_producer_fenced_and_no_transaction_open() {
    let mut rig = Unreplicated::start().await;
    let (bench, leader, coordinator) = bench(&mut rig).await;
    let mut known = open(&bench, "old").await;
    let backup = rig.back_up(coordinator);
    for producer in &mut known {
        finish(producer, COMMIT).await;
        for _ in 0..5 {
            assert_eq!(producer.init().await, 0);
        }
        write(producer, 0, "open").await;
    }
    let mut unknown = open(&bench, "open").await;
    write_offset(&mut unknown[0], &bench.group(), 3).await;

    rig.rejoin(coordinator, &backup).await;
    for producer in known.iter_mut().chain(&mut unknown) {
        let (id, epoch) = (producer.id, producer.epoch);
        rig.shows(
            leader,
            "/recoveries",
            &format!(
                "{}-0: aborted the transaction of producer {id} ",
                bench.topic
            ),
        )
        .await;
        bench.expect(producer.end(COMMIT).await, INVALID_PRODUCER_ID_MAPPING);
        assert_eq!(producer.init_from(id, epoch).await, 0);
        assert!(producer.id > id);
        commit_new(producer).await;
    }
    bench.expect(bench.committed(0, 0).await, "old old new new new new");
    wait_for("a stable offset", async || match bench.offset(true).await {
        (0, -1) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    rig.shows(coordinator, "/recoveries", "replaced producer id")
        .await;
}

#[tokio::test]
async fn a_survivor_aborts_open_transactions_and_their_offsets_full_only() {
    let mut broker = Broker::start_with(SETTINGS).await;
    let bench = Bench::on(&broker).await;
    let mut producers = open(&bench, "open").await;
    write_offset(&mut producers[0], &bench.group(), 3).await;
    broker.kill9();
    for aborts in [3, 0] {
        let output = broker.recover("survivor", &[]);
        bench.expect(output.matches("aborts the transaction").count(), aborts);
    }
    let doctor = Command::new(binary())
        .arg("doctor")
        .arg(broker.data())
        .output()
        .expect("it runs");
    assert!(doctor.status.success(), "{doctor:?}");
    broker.restart().await;
    bench.expect(bench.offset(true).await, (0, -1));
    for producer in &mut producers {
        wait_for_state(producer, "CompleteAbort").await;
        assert_eq!(producer.init().await, 0);
        write_offset(producer, &bench.group(), 9).await;
        commit_new(producer).await;
    }
    // A restart is not another recovery.
    write(&mut producers[0], 0, "later").await;
    broker.kill9();
    broker.restart().await;
    finish(&mut producers[0], COMMIT).await;
    bench.expect(bench.committed(0, 0).await, "new new later");
    bench.expect(bench.offset(true).await, (0, 9));
}
