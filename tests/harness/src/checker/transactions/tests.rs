use kafka_protocol::messages::ApiKey;

use crate::checker::{Rule, check};
use crate::history::{CommittedRead, Event, History, Nanos, Seen, TxnEvent, TxnId};

const TXN: TxnId = TxnId {
    producer: 1,
    number: 1,
};
const COMMIT_SENT: TxnEvent = TxnEvent::CommitSent { txn: TXN, at: 10 };
const COMMITTED: TxnEvent = TxnEvent::Ended {
    txn: TXN,
    commit: true,
    at: 20,
};

/// The rules broken by these events, after a transaction wrote an offset and one record to each of two partitions.
fn rules(events: &[TxnEvent]) -> Vec<Rule> {
    let writes = (0..2).flat_map(|partition| {
        let record = TXN.record(partition as u8);
        let written = TxnEvent::Written {
            record,
            partition,
            offset: 0,
        };
        [TxnEvent::Sent { record, partition }, written]
    });
    let offset = TxnEvent::OffsetWritten {
        txn: TXN,
        group: "g".to_owned(),
        sent_at: 1,
        answered_at: 2,
    };
    let all = writes.chain([offset]).chain(events.iter().cloned());
    let all = all.chain([drained(0, 2), drained(1, 2)]);
    let events = all.map(Event::Transaction).collect();
    let violations = check(&History { events }).1;
    let mut rules: Vec<_> = violations.iter().map(|found| found.rule).collect();
    rules.dedup();
    rules
}

fn drained(partition: i32, next_offset: i64) -> TxnEvent {
    TxnEvent::Drained {
        partition,
        next_offset,
        high_watermark: 2,
    }
}

/// A read of the whole partition, which delivers the transaction's record at these offsets.
fn read(partition: i32, at: Nanos, offsets: &[i64]) -> TxnEvent {
    let id = Some(TXN.record(partition as u8));
    TxnEvent::Read(CommittedRead {
        partition,
        asked_at: at,
        answered_at: at,
        next_offset: 2,
        last_stable_offset: 2,
        high_watermark: 2,
        records: offsets.iter().map(|&offset| Seen { offset, id }).collect(),
        ..CommittedRead::default()
    })
}

fn offset(at: Nanos, offset: i64) -> TxnEvent {
    TxnEvent::OffsetRead {
        group: "g".to_owned(),
        offset,
        asked_at: at,
        answered_at: at,
    }
}

#[test]
fn a_commit_without_a_response_may_have_either_outcome() {
    let all = [
        read(0, 30, &[0]),
        read(1, 30, &[0]),
        offset(40, TXN.offset()),
    ];
    let nothing = [read(0, 30, &[]), read(1, 30, &[]), offset(40, -1)];
    for outcome in [all, nothing] {
        assert_eq!(rules(&[&[COMMIT_SENT], &outcome[..]].concat()), []);
    }
}

#[test]
fn records_are_visible_only_after_a_commit() {
    assert_eq!(rules(&[read(0, 30, &[0])]), [Rule::AbortedRead]);
    assert_eq!(
        rules(&[read(0, 5, &[0]), COMMIT_SENT]),
        [Rule::UncommittedRead]
    );
    assert_eq!(
        rules(&[COMMIT_SENT, read(0, 30, &[0, 1])]),
        [Rule::Duplicate]
    );
}

#[test]
fn a_commit_covers_every_record() {
    let torn = [COMMIT_SENT, read(0, 30, &[0]), read(1, 30, &[])];
    assert_eq!(rules(&torn), [Rule::TornTransaction]);
    let only_offset = [COMMIT_SENT, offset(30, TXN.offset()), read(1, 30, &[])];
    assert_eq!(rules(&only_offset), [Rule::TornTransaction]);
    assert_eq!(
        rules(&[COMMIT_SENT, COMMITTED, read(0, 30, &[])]),
        [Rule::LostWrite]
    );
}

#[test]
fn an_offset_commits_with_its_transaction() {
    for events in [
        &[offset(30, TXN.offset())][..],
        &[offset(5, TXN.offset()), COMMIT_SENT],
        &[COMMIT_SENT, COMMITTED, offset(30, -1)],
        &[COMMIT_SENT, read(0, 15, &[0]), offset(30, -1)],
    ] {
        assert_eq!(rules(events), [Rule::OffsetNotAtomic], "{events:?}");
    }
}

#[test]
fn an_open_transaction_at_the_end_hangs() {
    assert_eq!(rules(&[drained(0, 0)]), [Rule::HangingTransaction]);
    let group = "g".to_owned();
    assert_eq!(
        rules(&[TxnEvent::OffsetUnstable { group }]),
        [Rule::HangingTransaction]
    );
}

#[test]
fn a_request_of_an_earlier_epoch_is_refused() {
    let stale = |is_accepted| TxnEvent::Stale {
        client: 1,
        api: ApiKey::EndTxn,
        epoch: 0,
        is_accepted,
    };
    assert_eq!(rules(&[stale(false)]), []);
    assert_eq!(rules(&[stale(true)]), [Rule::NotFenced]);
}

#[test]
fn the_last_stable_offset_never_decreases() {
    let back = TxnEvent::Read(CommittedRead {
        asked_at: 40,
        answered_at: 40,
        high_watermark: 2,
        ..CommittedRead::default()
    });
    assert_eq!(rules(&[read(0, 30, &[]), back]), [Rule::TakenBack]);
}

#[test]
fn an_unexpected_error_is_a_violation() {
    let event = TxnEvent::Unexpected {
        client: 1,
        api: ApiKey::EndTxn,
        error: "-1".to_owned(),
    };
    assert_eq!(rules(&[event]), [Rule::UnexpectedError]);
}
