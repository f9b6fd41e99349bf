use ottla_connect::data::TimestampType;
use tokio::sync::oneshot;

use super::*;

type Test = Outbox<oneshot::Receiver<()>, ()>;

fn record(offset: i64) -> RawRecord {
    RawRecord {
        topic: "t".into(),
        partition: 0,
        offset,
        timestamp: None,
        timestamp_type: TimestampType::NoTimestamp,
        key: None,
        value: None,
        headers: Vec::new(),
    }
}

fn outbox() -> Test {
    let limits = Limits {
        in_flight: 2,
        buffered_records: 3,
        buffered_bytes: 1 << 20,
    };
    let mut outbox = Outbox::new(limits, Surroundings::of_test());
    outbox.open(vec![Assigned {
        partition: TopicPartition::of(&record(0)),
        committed: Commit {
            offset: 10,
            metadata: String::new(),
        },
        cluster_id: None,
    }]);
    outbox.pre_commit();
    outbox.committed();
    outbox
}

fn send(outbox: &mut Test) {
    outbox.send(|written, _| async move {
        written.await.expect("the test says so");
        Ok(())
    });
}

/// The offset to commit, once so many more batches have ended.
async fn after(outbox: &mut Test, ends: usize) -> Option<i64> {
    let mut seen = 0;
    while seen < ends {
        tokio::task::yield_now().await;
        seen += outbox.collect().expect("nothing fails").len();
    }
    let commit = outbox.pre_commit().pop().map(|(_, commit)| commit.offset);
    outbox.committed();
    commit
}

#[tokio::test]
async fn offsets_stay_behind_the_first_batch_that_is_not_written() {
    let mut outbox = outbox();
    let mut written = Vec::new();
    for offset in 10..13 {
        outbox.hold(&record(offset), 0);
        outbox.pass(&TopicPartition::of(&record(offset)), offset + 1);
        let (end, waits) = oneshot::channel();
        outbox.close(waits);
        written.push(end);
    }
    let mut report = Report::default();
    outbox.pressure(&mut report);
    assert_eq!(report.pause.len(), 1);
    send(&mut outbox);
    // The third waits for one of the others.
    assert!(!outbox.can_send());
    written.remove(1).send(()).expect("it is on its way");
    assert_eq!(after(&mut outbox, 1).await, None);
    send(&mut outbox);
    written.remove(0).send(()).expect("it is on its way");
    assert_eq!(after(&mut outbox, 1).await, Some(12));
    outbox.pressure(&mut report);
    assert_eq!(report.resume.len(), 1);
    written.remove(0).send(()).expect("it is on its way");
    assert_eq!(after(&mut outbox, 1).await, Some(13));
    assert!(outbox.can_send() && outbox.wake_ms(0).is_none());
    assert_eq!(outbox.around.held_bytes.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn a_truncated_partition_is_committed_at_its_new_end() {
    let mut outbox = outbox();
    let mut written = Vec::new();
    for offset in [10, 0, 1] {
        if offset == 0 {
            outbox.open(vec![Assigned {
                partition: TopicPartition::of(&record(0)),
                committed: Commit {
                    offset,
                    metadata: String::new(),
                },
                cluster_id: None,
            }]);
        }
        outbox.hold(&record(offset), 0);
        outbox.pass(&TopicPartition::of(&record(offset)), offset + 1);
        let (end, waits) = oneshot::channel();
        outbox.close(waits);
        written.push(end);
    }
    send(&mut outbox);
    // The first is on its way still: nothing above the new beginning may be committed for it.
    written.remove(1).send(()).expect("it is on its way");
    assert_eq!(after(&mut outbox, 1).await, Some(0));
    send(&mut outbox);
    written.remove(0).send(()).expect("it is on its way");
    written.remove(0).send(()).expect("it is on its way");
    assert_eq!(after(&mut outbox, 2).await, Some(2));
}

/// Batches of what two topic-partitions have, the first of `t-0` alone.
#[tokio::test]
async fn what_is_somebody_elses_by_now_is_not_written() {
    let mut outbox: Outbox<(Vec<RawRecord>, oneshot::Receiver<()>), ()> =
        Outbox::new(outbox().limits, Surroundings::of_test());
    let of = |topic: &str, offset| RawRecord {
        topic: topic.into(),
        ..record(offset)
    };
    let assigned = ["t", "u"].map(|topic| Assigned {
        partition: TopicPartition::of(&of(topic, 0)),
        committed: Commit {
            offset: 0,
            metadata: String::new(),
        },
        cluster_id: None,
    });
    outbox.open(assigned.to_vec());
    outbox.limits.in_flight = 1;
    let mut ends = Vec::new();
    for records in [
        vec![of("t", 0)],
        vec![of("t", 1)],
        vec![of("t", 2), of("u", 0)],
    ] {
        for record in &records {
            outbox.hold(record, 0);
            outbox.pass(&TopicPartition::of(record), record.offset + 1);
        }
        let (end, waits) = oneshot::channel();
        outbox.close((records, waits));
        ends.push(end);
    }
    outbox.hold(&of("t", 3), 0);
    outbox.send(|(_, written), _| async move {
        written.await.expect("the test says so");
        Ok(())
    });
    tokio::task::yield_now().await;
    let permit = outbox.lease.permit();
    let lost = [TopicPartition::of(&of("t", 0))];
    let empty = outbox.close_partitions(&lost, |(records, _), keep| records.retain(keep));
    assert!(!permit.covers(&of("t", 2)) && permit.covers(&of("u", 0)));
    assert!(empty, "what is being filled has nothing else");
    assert!(outbox.sent.is_empty());
    let waiting: Vec<_> = outbox.waiting.iter().map(|(_, (r, _), _)| r).collect();
    assert_eq!(waiting, [&vec![of("u", 0)]]);
    while !ends[0].is_closed() {
        tokio::task::yield_now().await;
    }
    outbox.stop();
    assert_eq!(outbox.around.held_bytes.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn a_panic_in_a_request_fails_the_sink() {
    let mut outbox: Outbox<(), ()> = Outbox::new(outbox().limits, Surroundings::of_test());
    outbox.close(());
    outbox.send(|(), _| async { panic!("the cause") });
    let error = loop {
        tokio::task::yield_now().await;
        if let Err(error) = outbox.collect() {
            break error;
        }
    };
    assert_eq!(error.to_string(), "internal error: the cause");
}
