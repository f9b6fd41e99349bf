use crate::checker::{Rule, check};
use crate::client::code::NETWORK_EXCEPTION;
use crate::history::Verdict::{Accept, Reject, Release};
use crate::history::{
    Acknowledged, Delivered, Event, History, Nanos, Seen, ShareEvent, TxnEvent, TxnId, Verdict,
};

const LIMIT: i16 = 3;
const INVALID_RECORD_STATE: i16 = 121;
const COMMITTED: TxnId = TxnId {
    producer: 1,
    number: 1,
};
const ABORTED: TxnId = TxnId {
    producer: 1,
    number: 2,
};
const LOST_FETCH: ShareEvent = ShareEvent::FetchLost {
    partition: 0,
    asked_at: 1,
};

/// The rules broken by these events, after a transaction committed this many records from offset 0 on, and another
/// wrote one at offset 9.
fn rules_with(records: u8, events: &[ShareEvent]) -> Vec<Rule> {
    let partition = 0;
    let committed = (0..records).map(|index| (COMMITTED.record(index), index.into()));
    let writes = committed
        .chain([(ABORTED.record(9), 9)])
        .flat_map(|(record, offset)| {
            let written = TxnEvent::Written {
                record,
                partition,
                offset,
            };
            [TxnEvent::Sent { record, partition }, written]
        });
    let (txn, commit, at) = (COMMITTED, true, 0);
    let end = [
        TxnEvent::CommitSent { txn, at },
        TxnEvent::Ended { txn, commit, at },
        TxnEvent::Drained {
            partition,
            next_offset: 10,
            high_watermark: 10,
        },
    ];
    let configured = ShareEvent::Configured {
        delivery_limit: LIMIT,
    };
    let shared = [configured].into_iter().chain(events.iter().cloned());
    let events = writes.chain(end).map(Event::Transaction);
    let events = events.chain(shared.map(Event::Share)).collect();
    let violations = check(&History { events }).1;
    violations.iter().map(|found| found.rule).collect()
}

/// With one committed record, and a drained partition.
fn rules(events: &[ShareEvent]) -> Vec<Rule> {
    rules_with(1, &[events, &[drained(10)]].concat())
}

fn drained(start_offset: i64) -> ShareEvent {
    ShareEvent::Drained {
        partition: 0,
        start_offset,
        end_offset: 10,
    }
}

fn delivery(txn: TxnId, offset: u8, at: Nanos, count: i16) -> ShareEvent {
    let seen = Seen {
        offset: offset.into(),
        id: Some(txn.record(offset)),
    };
    ShareEvent::Delivered(Delivered {
        member: 1,
        partition: 0,
        asked_at: at,
        answered_at: at,
        records: vec![(seen, count)],
    })
}

fn delivered(at: Nanos, count: i16) -> ShareEvent {
    delivery(COMMITTED, 0, at, count)
}

/// A verdict on the delivery of offset 0 at `received_at`. The response takes 5 ns.
fn ack(received_at: Nanos, sent_at: Nanos, verdict: Verdict, code: i16) -> ShareEvent {
    ShareEvent::Acknowledged(Acknowledged {
        member: 1,
        partition: 0,
        received_at,
        sent_at,
        answered_at: sent_at + 5,
        code,
        offsets: vec![(0, verdict)],
    })
}

#[test]
fn a_record_ends_with_an_accept_a_reject_or_the_limit() {
    for end in [
        ack(10, 20, Accept, 0),
        ack(10, 20, Reject, 0),
        ack(10, 20, Accept, NETWORK_EXCEPTION),
        delivered(30, LIMIT),
    ] {
        assert_eq!(rules(&[delivered(10, 1), end]), []);
    }
    for events in [
        &[][..],
        &[delivered(10, LIMIT - 1)],
        &[delivered(10, 1), ack(10, 20, Release, 0)],
        &[delivered(10, 1), ack(10, 20, Accept, INVALID_RECORD_STATE)],
    ] {
        assert_eq!(rules(events), [Rule::LostRecord], "{events:?}");
    }
}

#[test]
fn a_lost_fetch_explains_one_delivery_and_one_exhausted_record() {
    assert_eq!(rules(&[delivered(10, LIMIT - 1), LOST_FETCH]), []);
    assert_eq!(
        rules(&[delivered(10, LIMIT - 2), LOST_FETCH]),
        [Rule::LostRecord]
    );
    let [first, second] = [0, 1].map(|offset| delivery(COMMITTED, offset, 10, LIMIT - 1));
    assert_eq!(
        rules_with(2, &[first, second, LOST_FETCH, drained(10)]),
        [Rule::LostRecord]
    );
}

#[test]
fn a_confirmed_accept_or_reject_is_final() {
    let again = |verdict, code, at| {
        let first = [delivered(10, 1), ack(10, 20, verdict, code)];
        rules(&[&first[..], &[delivered(at, 2), ack(at, 40, Accept, 0)]].concat())
    };
    assert_eq!(again(Accept, 0, 30), [Rule::Redelivered]);
    assert_eq!(again(Reject, 0, 30), [Rule::Redelivered]);
    assert_eq!(again(Release, 0, 30), []);
    assert_eq!(again(Accept, NETWORK_EXCEPTION, 30), []);
    assert_eq!(again(Accept, 0, 22), [], "before the confirmation");
}

#[test]
fn a_locked_record_is_not_delivered() {
    let both = |rest: &[ShareEvent]| rules(&[&[delivered(10, 1), delivered(20, 2)], rest].concat());
    let (late, second) = (ack(10, 40, Accept, 0), ack(20, 30, Accept, 0));
    assert_eq!(both(std::slice::from_ref(&late)), [Rule::DoubleLock]);
    let expired = ack(10, 25, Accept, INVALID_RECORD_STATE);
    assert_eq!(both(&[expired, second.clone()]), []);
    assert_eq!(both(&[second, late.clone()]), [], "ignored after an accept");
    assert_eq!(both(&[LOST_FETCH, late]), [], "ignored after the limit");
}

#[test]
fn deliveries_stop_at_the_limit() {
    assert_eq!(rules(&[delivered(10, LIMIT + 1)]), [Rule::OverLimit]);
}

#[test]
fn an_aborted_record_is_not_delivered() {
    let events = [delivered(10, LIMIT), delivery(ABORTED, 9, 20, 1)];
    assert_eq!(rules(&events), [Rule::AbortedRead]);
}

#[test]
fn the_group_must_reach_the_end() {
    let finished = delivered(10, LIMIT);
    assert_eq!(
        rules_with(1, &[finished.clone(), drained(9)]),
        [Rule::StuckShareGroup]
    );
    assert_eq!(rules_with(1, &[finished]), [Rule::Unseen]);
}
