//! Retried, delayed and late requests, fencing, timeouts and deleted topics.

use ottla_tests::batch::{Record, now_ms};
use ottla_tests::client::code::*;

use super::*;

/// The error for a commit of an aborted transaction. Kafka 4.4 lacks the fix of KAFKA-20785.
fn late_v2_commit() -> i16 {
    match is_reference() {
        true => INVALID_TXN_STATE,
        false => PRODUCER_FENCED,
    }
}

#[tokio::test]
async fn a_retried_epoch_bump_returns_the_same_epoch() {
    let broker = start_broker().await;
    let mut bench = Bench::on(&broker).await;
    let mut producer = bench.producer(Versions::CLASSIC).await;
    let id = producer.id;
    // The epoch in the request, the error code, and the producer's epoch afterwards.
    for (sent, code, epoch) in [
        (0, 0, 1),
        (0, 0, 1),
        (1, 0, 2),
        (0, PRODUCER_FENCED, 2),
        (3, PRODUCER_FENCED, 2),
        (1, 0, 2),
    ] {
        bench.case = format!("from epoch {sent} to {epoch}");
        bench.expect(producer.init_from(id, sent).await, code);
        bench.expect((producer.id, producer.epoch), (id, epoch));
    }
    let mut successor = producer.clone();
    bench.expect(
        (successor.init().await, successor.id, successor.epoch),
        (0, id, 3),
    );
    bench.expect(producer.init_from(id, 2).await, PRODUCER_FENCED);
}

#[tokio::test]
async fn a_new_instance_aborts_the_open_transaction_and_fences_the_old_one() {
    let broker = start_broker().await;
    for versions in ALL_VERSIONS {
        let mut bench = Bench::on(&broker).await;
        let (mut zombie, group) = (bench.producer(versions).await, bench.group());
        write(&mut zombie, 0, "zombie").await;
        write_offset(&mut zombie, &group, 5).await;
        let mut successor = zombie.clone();
        bench.expect((successor.init().await, successor.id), (0, zombie.id));
        bench.expect(successor.epoch, 2);
        bench.expect(bench.ends(0).await, (2, 2));
        bench.expect(bench.offset(true).await, (0, -1));

        write(&mut successor, 0, "successor").await;
        bench.expect(
            zombie.produce(0, "late".into()).await.0,
            INVALID_PRODUCER_EPOCH,
        );
        bench.expect(
            zombie.commit_offset(&group, 6).await,
            INVALID_PRODUCER_EPOCH,
        );
        let fenced = match versions {
            Versions::OLDEST => INVALID_PRODUCER_EPOCH,
            _ => PRODUCER_FENCED,
        };
        bench.expect(zombie.end(COMMIT).await, fenced);
        finish(&mut successor, COMMIT).await;
        bench.expect(bench.committed(0, 0).await, "successor");
    }
}

#[tokio::test]
async fn retries_of_produce_and_end_txn_write_nothing() {
    let broker = start_broker().await;
    for versions in ALL_VERSIONS {
        for commit in [COMMIT, ABORT] {
            let mut bench = Bench::on(&broker).await;
            let mut producer = bench.producer(versions).await;
            bench.expect(producer.add_partition(0).await, 0);
            let batch = producer.batch(0, vec![Record::of("a", now_ms())]).encode();
            for _ in 0..2 {
                bench.expect(producer.send(0, batch.clone()).await, (0, 0));
            }
            let unanswered = producer.clone();
            finish(&mut producer, commit).await;
            bench.expect(producer.epoch, i16::from(producer.is_v2()));
            let mut retry = unanswered.clone();
            bench.expect(retry.end(commit).await, 0);
            bench.expect((retry.id, retry.epoch), (producer.id, producer.epoch));
            let refusal = match commit == ABORT && producer.is_v2() {
                true => late_v2_commit(),
                false => INVALID_TXN_STATE,
            };
            bench.expect(unanswered.clone().end(!commit).await, refusal);
            bench.expect(bench.ends(0).await, (2, 2));
            bench.expect(bench.committed(0, 0).await, if commit { "a" } else { "" });
        }
    }
}

#[tokio::test]
async fn delayed_requests_do_not_affect_the_next_transaction_under_kip_890() {
    let broker = start_broker().await;
    for commit in [COMMIT, ABORT] {
        let mut bench = Bench::on(&broker).await;
        let (mut producer, group) = (bench.producer(Versions::V2).await, bench.group());
        write(&mut producer, 0, "first").await;
        let delayed = producer.clone();
        finish(&mut producer, commit).await;
        for is_next_open in [false, true] {
            bench.case = format!("commit {commit}, next transaction open: {is_next_open}");
            if is_next_open {
                write(&mut producer, 0, "second").await;
                bench.expect(delayed.clone().end(commit).await, PRODUCER_FENCED);
            }
            let before = describe(&producer).await;
            for partition in [0, 1] {
                let (code, _) = delayed.clone().produce(partition, "late".into()).await;
                bench.expect(code, INVALID_PRODUCER_EPOCH);
            }
            bench.expect(
                delayed.clone().commit_offset(&group, 1).await,
                INVALID_PRODUCER_EPOCH,
            );
            bench.expect(describe(&producer).await, before);
        }
        bench.expect([bench.ends(0).await, bench.ends(1).await], [(2, 3), (0, 0)]);
        finish(&mut producer, !commit).await;
        bench.expect(
            bench.committed(0, 0).await,
            if commit { "first" } else { "second" },
        );
        bench.expect(bench.offset(true).await, (0, -1));
    }
}

#[tokio::test]
async fn the_classic_protocol_refuses_writes_outside_the_transaction() {
    let broker = start_broker().await;
    for versions in [Versions::OLDEST, Versions::FENCED, Versions::CLASSIC] {
        let mut bench = Bench::on(&broker).await;
        let (mut producer, group) = (bench.producer(versions).await, bench.group());
        let refused = match versions {
            Versions::CLASSIC => TRANSACTION_ABORTABLE,
            _ => INVALID_TXN_STATE,
        };
        let expect_refused = async |producer: &Producer, partition| {
            bench.expect(
                producer.clone().produce(partition, "x".into()).await.0,
                refused,
            );
            bench.expect(producer.clone().commit_offset(&group, 1).await, refused);
        };
        expect_refused(&producer, 0).await;
        write(&mut producer, 0, "a").await;
        expect_refused(&producer, 1).await;
        write_offset(&mut producer, &group, 2).await;
        finish(&mut producer, ABORT).await;
        // These have the right epoch and sequence, and would leave a transaction that no coordinator knows.
        expect_refused(&producer, 0).await;
        bench.expect([bench.ends(0).await, bench.ends(1).await], [(2, 2), (0, 0)]);
        bench.expect(bench.offset(true).await, (0, -1));
    }
}

#[tokio::test]
async fn a_transaction_that_times_out_is_aborted_and_its_producer_can_recover() {
    let broker = start_broker().await;
    for versions in BOTH_PROTOCOLS {
        let mut bench = Bench::on(&broker).await;
        let mut producer = bench.producer(versions).await;
        // On a slow machine the transaction can time out before its record is written.
        producer.timeout_ms = 100;
        loop {
            producer.timeout_ms *= 2;
            bench.expect(producer.init().await, 0);
            if producer.add_partition(0).await == 0 && producer.produce(0, "a".into()).await.0 == 0
            {
                break;
            }
        }
        wait_for_state(&producer, "CompleteAbort").await;
        let (id, epoch) = (producer.id, producer.epoch);
        bench.expect(describe(&producer).await.producer_epoch, epoch + 1);
        let (stable, end) = bench.ends(0).await;
        bench.expect(stable, end);
        bench.expect(
            producer.produce(0, "b".into()).await.0,
            INVALID_PRODUCER_EPOCH,
        );
        let code = if producer.is_v2() {
            late_v2_commit()
        } else {
            PRODUCER_FENCED
        };
        bench.expect(producer.end(COMMIT).await, code);

        producer.timeout_ms = 600_000;
        let code = producer.init_from(id, epoch).await;
        bench.expect(code, 0);
        if code != 0 {
            producer.init().await;
        }
        write(&mut producer, 0, "c").await;
        finish(&mut producer, COMMIT).await;
        bench.expect(bench.committed(0, 0).await, "c");
    }
}

#[tokio::test]
async fn a_transaction_completes_although_one_of_its_topics_was_deleted() {
    let broker = start_broker().await;
    for (versions, is_recreated) in [
        (Versions::CLASSIC, false),
        (Versions::V2, false),
        (Versions::V2, true),
    ] {
        let (mut bench, deleted) = (Bench::on(&broker).await, Bench::on(&broker).await);
        let mut producer = bench.producer(versions).await;
        write(&mut producer, 0, "kept").await;
        producer.topic = deleted.topic.clone();
        write(&mut producer, 1, "deleted").await;
        let mut connection = bench.connection().await;
        connection
            .delete_topic(&deleted.topic)
            .await
            .expect("a deletion");
        if is_recreated {
            deleted.create_topic(&[]).await;
        }
        finish(&mut producer, COMMIT).await;
        bench.expect(bench.committed(0, 0).await, "kept");
        if is_recreated {
            write(&mut producer, 1, "new").await;
            finish(&mut producer, COMMIT).await;
            bench.expect(deleted.committed(1, 0).await, "new");
        }
    }
}
