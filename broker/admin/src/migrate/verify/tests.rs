//! The comparisons on logs in memory. A log is written as text: `a` is a record, `.` an offset without one, and a
//! leading `_` an offset before the log start. In compacted logs `A` is a later value of key `a`, and `1` its tombstone.

use futures_util::FutureExt;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::log::{Bounds, Comparison, Log, Position, Record, Retention};
use super::partition::judge_group;
use super::{keys, sequence};
use crate::migrate::cluster::Failure;
use crate::migrate::report::{Finding, Severity};

pub fn seeded() -> ProptestConfig {
    ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

struct Memory {
    records: Vec<Record>,
    bounds: Bounds,
    next: usize,
}

impl Log for Memory {
    fn bounds(&self) -> Bounds {
        self.bounds
    }

    fn rewind(&mut self) {
        self.next = 0;
    }

    async fn next(&mut self) -> Result<Option<Record>, Failure> {
        self.next += 1;
        Ok(self.records.get(self.next - 1).copied())
    }

    fn bytes_before_retention(&self) -> u64 {
        self.records.len() as u64
    }
}

/// A record's timestamp is its letter.
fn log(text: &str) -> Memory {
    let record = |(offset, byte): (usize, u8)| {
        let key = if byte.is_ascii_digit() {
            byte - b'1' + b'a'
        } else {
            byte.to_ascii_lowercase()
        };
        byte.is_ascii_alphanumeric().then(|| Record {
            offset: offset as i64,
            timestamp: byte.into(),
            key: u128::from(key.reverse_bits()) << 120,
            content: byte.into(),
            is_append_time: false,
            is_tombstone: byte.is_ascii_digit(),
        })
    };
    let (start, end) = (text.matches('_').count() as i64, text.len() as i64);
    Memory {
        records: text.bytes().enumerate().filter_map(record).collect(),
        bounds: Bounds {
            start,
            end,
            high_watermark: end,
        },
        next: 0,
    }
}

/// Records `a` and `b` have expired.
const DELETES: Retention = Retention {
    deletes: true,
    expired_before: Some(b'c' as i64),
    bytes: None,
};

fn in_order(
    source: &mut Memory,
    target: &mut Memory,
    positions: &[Position],
    retention: Retention,
) -> Comparison {
    let compared = sequence::compare(source, target, positions, retention);
    compared.now_or_never().unwrap().unwrap()
}

/// With room for two keys, so that most logs take several passes.
fn by_key(
    source: &mut Memory,
    target: &mut Memory,
    positions: &[Position],
    retention: Retention,
) -> Comparison {
    let compared = keys::compare(source, target, positions, retention, None, 2);
    compared.now_or_never().unwrap().unwrap()
}

type Compare = fn(&mut Memory, &mut Memory, &[Position], Retention) -> Comparison;

fn summary(findings: &[Finding], keys: &[&str]) -> String {
    let one = |finding: &Finding| {
        let values = keys.iter().filter_map(|key| finding.details.get(*key));
        values.fold(finding.kind.to_owned(), |text, value| {
            format!("{text} {value}")
        })
    };
    findings.iter().map(one).collect::<Vec<_>>().join("; ")
}

fn passes(comparison: &Comparison) -> bool {
    comparison
        .findings
        .iter()
        .all(|finding| finding.severity == Severity::Note)
}

/// Each finding's kind, number of records, source offset and target offset.
fn records(
    compare: Compare,
    mut source: Memory,
    mut target: Memory,
    retention: Retention,
) -> String {
    let comparison = compare(&mut source, &mut target, &[], retention);
    assert!(!passes(&comparison) || comparison.source == comparison.target);
    summary(
        &comparison.findings,
        &["records", "source_offset", "target_offset"],
    )
}

#[test]
fn sequences_are_aligned_and_their_first_difference_is_named() {
    for (source, target, expected) in [
        ("", "", ""),
        ("___c.d..e.", "cde", ""),
        ("__cde", "abcde", "source_trimmed 2"),
        ("__", "ab", "source_trimmed 2"),
        ("__ccc", "ccccc", "source_trimmed 2"),
        ("__cdc", "cdcdc", "source_trimmed 2"),
        ("abcd", "__cd", "target_trimmed 2"),
        ("ab", "__", "target_trimmed 2"),
        ("aaac", "__ac", "target_trimmed 2"),
        ("abcd", "___d", "missing_records 3 2 3"),
        ("abcd", "cd", "records_differ 0 0"),
        ("ab", "", "missing_records 2 0 0"),
        ("_cd.ef", "cd", "missing_records 2 4 2"),
        ("ccc", "cc", "missing_records 1 2 2"),
        ("_cdef", "cef", "records_differ 2 1"),
        ("_cdef", "cxef", "records_differ 2 1"),
        ("cde", "ced", "records_differ 1 1"),
        ("cde", "xcde", "extra_records 1 0 0"),
        ("_cde", "xycde", "extra_records 2 1 0"),
        ("cdef", "cdedef", "extra_records 2 3 3"),
        ("____cde", "cdcde", "extra_records 2 6 2"),
        ("ccc", "cccc", "extra_records 1 3 3"),
        ("", "c", "extra_records 1 0 0"),
    ] {
        let found = records(in_order, log(source), log(target), DELETES);
        assert_eq!(found, expected, "{source} -> {target}");
    }
    let by_size = |bytes| Retention {
        bytes: Some(bytes),
        ..DELETES
    };
    assert_eq!(
        records(in_order, log("cdef"), log("__ef"), by_size(2)),
        "target_trimmed 2"
    );
    assert_eq!(
        records(in_order, log("cdef"), log("__ef"), by_size(3)),
        "missing_records 2 0 2"
    );
}

#[test]
fn timestamps_count_unless_both_brokers_set_them() {
    let stamped = |timestamp, is_append_time| {
        let mut log = log("c");
        log.records[0] = Record {
            timestamp,
            is_append_time,
            ..log.records[0]
        };
        log
    };
    for (source, target, is_same) in [
        (stamped(1, true), stamped(2, true), true),
        (stamped(1, true), stamped(1, false), true),
        (stamped(-1, false), stamped(2, false), true),
        (stamped(1, true), stamped(2, false), false),
        (stamped(1, false), stamped(2, true), false),
        (stamped(1, false), stamped(2, false), false),
    ] {
        assert_eq!(
            records(in_order, source, target, DELETES).is_empty(),
            is_same
        );
    }
}

#[test]
fn compacted_logs_are_compared_by_the_latest_record_of_each_key() {
    let compacts = Retention::default();
    let full = Retention {
        bytes: Some(1),
        ..DELETES
    };
    for (source, target, retention, expected) in [
        ("abcdAB3", "...dAB", compacts, ""),
        ("...dAB", "abcdAB3", compacts, ""),
        ("abA", "ababA", compacts, ""),
        ("abcA", "abc", compacts, "keys_differ 1 3 0"),
        ("abcd", "ad", compacts, "keys_differ 2 1 null"),
        ("ab2", "ab", compacts, "keys_differ 1 2 1"),
        (".b", "ab", compacts, "keys_differ 1 null 0"),
        ("_bc", "abc", compacts, "keys_differ 1 null 0"),
        ("_bc", "abc", DELETES, "source_trimmed 1"),
        ("_bc", "bac", DELETES, "keys_differ 1 null 1"),
        ("abc", "__c", DELETES, "target_trimmed 2"),
        ("acb", "_c", DELETES, "keys_differ 2 0 null"),
        ("cdef", "_def", full, "target_trimmed 1"),
        ("cdef", "_de", full, "keys_differ 2 0 null"),
        (
            "bcd",
            "__d",
            DELETES,
            "target_trimmed 1; keys_differ 1 1 null",
        ),
    ] {
        let found = records(by_key, log(source), log(target), retention);
        assert_eq!(found, expected, "{source} -> {target}");
    }
}

/// The finding's kind, number of records and expected target offset.
fn group(
    compare: Compare,
    (source, from): (&str, i64),
    (target, to): (&str, Option<i64>),
) -> String {
    let (mut source, mut target) = (log(source), log(target));
    let position = Position {
        source: from,
        target: to,
    };
    let comparison = compare(&mut source, &mut target, &[position], DELETES);
    let is_empty = source.records.is_empty() && target.records.is_empty();
    let finding = judge_group(
        position,
        comparison.resumes[0],
        source.bounds,
        target.bounds,
        is_empty,
    );
    summary(finding.as_slice(), &["records", "expected_target_offset"])
}

#[test]
fn groups_are_compared_by_the_record_that_they_read_next() {
    for (source, target, expected) in [
        (("__c.de.", 3), ("cde", Some(1)), ""),
        (("__c.de.", 4), ("cde", Some(1)), ""),
        (("__c.de.", 6), ("cde", Some(3)), ""),
        (("__c.de.", 7), ("cde", Some(3)), ""),
        (("__c.de.", 7), ("cde", Some(1)), "group_lags 2 3"),
        (("__c.de.", 4), ("cde", Some(3)), "group_skips 2 1"),
        (("__c.de.", 4), ("cde", None), "group_missing 1"),
        (("__c.de.", 7), ("cde", Some(7)), "group_out_of_range 3"),
        (("ccc", 1), ("ccc", Some(2)), "group_skips 1 1"),
        (("__cde", 2), ("abcde", Some(0)), "group_lags 2 2"),
        (("__cde", 1), ("abcde", Some(1)), ""),
        (("__cde", 1), ("cde", None), "group_reset 0"),
        (("__cde", 1), ("cde", Some(1)), "group_skips 1 0"),
        (("abcd", 1), ("__cd", Some(2)), "group_skips 1 2"),
        (("__", 2), ("", None), "group_reset 0"),
        (("cdef", 3), ("cd", Some(2)), "group_lags 1 null"),
        (("cdef", 3), ("cdedef", Some(5)), ""),
        (("cdef", 3), ("cdedef", Some(3)), "group_lags 2 5"),
        (("cdef", 1), ("cdedef", Some(3)), "group_position null"),
        (("cdef", 3), ("cxef", Some(3)), "group_position null"),
    ] {
        assert_eq!(
            group(in_order, source, target),
            expected,
            "{source:?} -> {target:?}"
        );
    }
    for (source, target, expected) in [
        ((".bcA", 0), ("abcA", Some(0)), ""),
        ((".bcA", 2), ("abcA", Some(2)), ""),
        ((".bcA", 4), ("abcA", Some(2)), "group_lags 2 4"),
        ((".bcA", 2), ("abcA", Some(3)), "group_skips 1 2"),
        (("ab1", 2), (".b.", Some(2)), "group_skips 1 3"),
    ] {
        assert_eq!(
            group(by_key, source, target),
            expected,
            "{source:?} -> {target:?}"
        );
    }
}

proptest! {
    #![proptest_config(seeded())]

    /// Few distinct records, so that most repeat.
    #[test]
    fn a_copy_passes_with_its_groups_and_any_single_edit_fails(
        letters in vec(b'c'..b'f', 1..12),
        trimmed in 0..4usize,
        at in any::<prop::sample::Index>(),
    ) {
        let text = String::from_utf8(letters).unwrap();
        let (source, at) = ("_".repeat(trimmed) + &text, at.index(text.len()));
        prop_assert_eq!(records(in_order, log(&source), log(&text), DELETES), "");
        prop_assert_eq!(group(in_order, (&source, (trimmed + at) as i64), (&text, Some(at as i64))), "");
        let (before, after) = (&text[..at], &text[at + 1..]);
        for wrong in [format!("{before}{after}"), format!("{before}x{after}")] {
            prop_assert!(!passes(&in_order(&mut log(&source), &mut log(&wrong), &[], DELETES)), "{}", wrong);
        }
    }
}

#[test]
fn the_records_of_a_link_match_only_at_equal_offsets() {
    let pinned = |text| {
        let mut log = log(text);
        log.records = log.records.into_iter().map(Record::pinned).collect();
        log
    };
    for (compare, source, target, expected) in [
        (in_order as Compare, "a.bc", "a.bc", ""),
        (in_order, "__bc", "a.bc", "source_trimmed 1"),
        (in_order, "a.bc", "abc", "records_differ 2 1"),
        (by_key, "abA", ".bA", ""),
        (by_key, "abA", "b.A", "keys_differ 1 1 0"),
    ] {
        let found = records(compare, pinned(source), pinned(target), DELETES);
        assert_eq!(found, expected, "{source} {target}");
    }
}

#[test]
fn a_key_that_is_written_after_the_fork_may_be_cleaned_before_it() {
    let differs = |target, fork| {
        let (source, target) = (&mut log("abc"), &mut log(target));
        let compared = keys::compare(source, target, &[], Retention::default(), fork, 2);
        !passes(&compared.now_or_never().unwrap().unwrap())
    };
    assert!(!differs(".bcAd", Some(3)));
    assert!(differs(".bcAd", None) && differs("..cAd", Some(3)));
}
