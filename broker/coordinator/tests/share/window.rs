use std::ops::Range;

use ottla_coordinator::share::{
    AcknowledgeError, Acknowledgement, Batch, Cause, Demand, Progress, Rules, Span, Window,
};

pub const RULES: Rules = Rules {
    lock_ms: 100,
    delivery_limit: 5,
    max_locks: 20,
    may_renew: true,
};
pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
pub const REJECT: i8 = 3;
pub const RENEW: i8 = 4;

pub fn demand(member: &str, max_records: i64, is_exact: bool) -> Demand {
    Demand {
        member: member.into(),
        max_records,
        is_exact,
        batch_size: 500,
    }
}

/// Reads a log as the broker does. Returns the acquired ranges with their delivery counts.
pub fn fetch(
    window: &mut Window,
    now_ms: i64,
    demand: &Demand,
    log: &[Batch],
) -> Vec<(Range<i64>, u8)> {
    let end = log.last().map_or(0, |last| last.offsets.end);
    while let Some(wanted) = window
        .wanted(demand.max_records, &RULES)
        .filter(|wanted| wanted.start < end)
    {
        let first = log.partition_point(|batch| batch.offsets.end <= wanted.start);
        let last = log
            .partition_point(|batch| batch.offsets.start < wanted.end)
            .max(first + 1);
        let (read, revision) = (wanted.start..log[last - 1].offsets.end, window.revision());
        let acquired = window.acquire(now_ms, demand, &RULES, read, &log[first..last]);
        if !acquired.is_empty() {
            return acquired
                .into_iter()
                .map(|one| (one.offsets, one.deliveries))
                .collect();
        }
        assert!(window.revision() > revision, "every read makes progress");
    }
    Vec::new()
}

pub fn acknowledge(
    window: &mut Window,
    now_ms: i64,
    member: &str,
    offsets: Range<i64>,
    types: &[i8],
) -> Result<(), AcknowledgeError> {
    let all = [Acknowledgement {
        first_offset: offsets.start,
        last_offset: offsets.end - 1,
        types,
    }];
    Acknowledgement::validate(&all, true)?;
    window.acknowledge(now_ms, member, &RULES, &all)
}

/// Batches of eight records.
fn log(batches: i64) -> Vec<Batch> {
    (0..batches)
        .map(|i| Batch {
            offsets: 8 * i..8 * i + 8,
            is_hidden: false,
        })
        .collect()
}

fn window() -> Window {
    Window::new(&Progress::at(0))
}

#[test]
fn the_lock_limit_holds_until_the_first_record_is_finished() {
    let (mut window, log, all) = (window(), log(9), demand("a", 500, false));
    assert_eq!(
        fetch(&mut window, 0, &demand("a", 3, true), &log),
        [(0..3, 1)]
    );
    assert_eq!(
        fetch(&mut window, 0, &all, &log),
        [(3..24, 1)],
        "the last batch is acquired whole"
    );
    acknowledge(&mut window, 0, "a", 1..24, &[ACCEPT]).unwrap();
    assert_eq!(fetch(&mut window, 0, &all, &log), []);
    acknowledge(&mut window, 0, "a", 0..1, &[REJECT]).unwrap();
    assert_eq!(
        fetch(&mut window, 0, &demand("a", 500, true), &log),
        [(24..44, 1)]
    );
}

#[test]
fn acknowledgements_of_a_partition_are_all_or_nothing() {
    let (mut window, log) = (window(), log(2));
    fetch(&mut window, 0, &demand("a", 8, false), &log);
    fetch(&mut window, 0, &demand("b", 8, false), &log);
    assert_eq!(
        acknowledge(&mut window, 0, "a", 0..9, &[ACCEPT]),
        Err(AcknowledgeError::NotLocked)
    );
    assert_eq!(
        acknowledge(&mut window, 0, "b", 8..17, &[ACCEPT]),
        Err(AcknowledgeError::NeverDelivered)
    );
    assert_eq!(
        acknowledge(&mut window, 0, "a", 0..3, &[1, 1]),
        Err(AcknowledgeError::Malformed)
    );
    assert_eq!((window.progress(), window.revision()), (Progress::at(0), 0));
    acknowledge(&mut window, 0, "a", 0..4, &[ACCEPT, RELEASE, REJECT, 0]).unwrap();
    let spans = vec![
        Span {
            length: 1,
            deliveries: Some(1),
        },
        Span {
            length: 2,
            deliveries: None,
        },
    ];
    assert_eq!(
        window.progress(),
        Progress {
            start_offset: 1,
            spans
        }
    );
}

#[test]
fn a_renewed_lock_expires_later() {
    let (mut window, log) = (window(), log(1));
    fetch(&mut window, 0, &demand("a", 8, false), &log);
    acknowledge(&mut window, 60, "a", 0..2, &[RENEW]).unwrap();
    window.expire(100, &RULES);
    assert_eq!(window.next_expiry_ms(), Some(160));
    assert_eq!(
        fetch(&mut window, 100, &demand("b", 8, false), &log),
        [(2..8, 2)]
    );
}

#[test]
fn a_failing_record_is_isolated_and_then_archived() {
    let (mut window, log, all) = (window(), log(1), demand("a", 500, false));
    for expected in [
        (0..8, 1),
        (0..8, 2),
        (0..8, 3),
        (0..4, 4),
        (0..1, 5),
        (1..2, 5),
    ] {
        assert_eq!(fetch(&mut window, 0, &all, &log), [expected]);
        window.release("a", &RULES);
    }
    assert_eq!(
        (
            window.progress().start_offset,
            window.take_tally().exhausted
        ),
        (2, 2)
    );
}

#[test]
fn extreme_offsets_do_not_overflow() {
    let mut window = Window::new(&Progress::at(i64::MAX));
    assert_eq!(window.wanted(i64::MAX, &RULES), None);
    let all = [Acknowledgement {
        first_offset: -1,
        last_offset: i64::MAX,
        types: &[ACCEPT],
    }];
    assert_eq!(Acknowledgement::validate(&all, false), Ok(()));
    assert_eq!(
        window.acknowledge(0, "a", &RULES, &all),
        Err(AcknowledgeError::NotLocked)
    );
}

#[test]
fn failed_records_wait_for_their_dead_letters_through_failovers_and_retention() {
    let log = [Batch {
        offsets: 0..4,
        is_hidden: false,
    }];
    let last_attempt = Span {
        length: 1,
        deliveries: Some(RULES.delivery_limit - 1),
    };
    let mut window = Window::new(&Progress {
        start_offset: 0,
        spans: vec![last_attempt],
    });
    window.set_dead_letter_queue(true);
    assert_eq!(
        fetch(&mut window, 0, &demand("a", 9, false), &log),
        [(0..1, 5)]
    );
    assert_eq!(
        fetch(&mut window, 0, &demand("a", 9, false), &log),
        [(1..4, 1)]
    );
    acknowledge(&mut window, 0, "a", 0..3, &[RELEASE, ACCEPT, REJECT]).unwrap();
    assert_eq!(window.progress().finished(), 1);

    let mut window = Window::new(&window.progress());
    assert_eq!(
        fetch(&mut window, 0, &demand("b", 9, false), &log),
        [(3..4, 1)]
    );
    window.truncate(4);
    let revision = window.revision();
    window.truncate(4);
    assert_eq!(window.revision(), revision);
    let waiting: Vec<_> = window.archiving().collect();
    let found = waiting
        .iter()
        .map(|w| (w.offsets.clone(), w.deliveries, w.cause));
    let expected = [(0..1, 5, Cause::Exhausted), (2..3, 1, Cause::Rejected)];
    assert_eq!(Vec::from_iter(found), expected);
    window.archive(&waiting[..1]);
    assert_eq!(window.start_offset(), 2);
    window.archive(&waiting[1..]);
    assert_eq!(window.progress(), Progress::at(4));
}
