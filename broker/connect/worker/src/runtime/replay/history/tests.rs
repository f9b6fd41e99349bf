use ottla_connect::data::TimestampType;
use proptest::prelude::*;

use super::Verdict::{Overtaken, Superseded, Unverified, Write};
use super::*;

/// The value is the row's key. With `+` it adds the row, and with `-` it removes it.
fn record(partition: i32, offset: i64, time_ms: i64, value: &str) -> RawRecord {
    RawRecord {
        topic: "t".into(),
        partition,
        offset,
        timestamp: Some(time_ms),
        timestamp_type: TimestampType::CreateTime,
        key: None,
        value: Some(value.to_owned().into()),
        headers: Vec::new(),
    }
}

fn change(record: &RawRecord) -> Change {
    let value = std::str::from_utf8(record.value.as_ref().unwrap()).unwrap();
    let effect = match &value[1..] {
        "+" => Effect::Add,
        "-" => Effect::Remove,
        _ => Effect::Overwrite,
    };
    let key = vec![value[..1].to_owned()];
    Change { key, effect }
}

/// A record with the value `?` cannot be converted.
fn verdicts(log: &[RawRecord], selected: &[RawRecord], unselected: &[RawRecord]) -> Vec<Verdict> {
    let mut history = History::default();
    for letter in selected {
        history.select(letter, Some(&change(letter)));
    }
    for letter in unselected {
        assert!(history.leave(letter));
    }
    for record in log {
        if change(record).key == ["?"] {
            history.see_unreadable(record);
        } else {
            history.see(record, &change(record));
        }
    }
    let mut written = Written::default();
    let judge = |letter| history.judge(letter, &change(letter), &mut written);
    selected.iter().map(judge).collect()
}

fn log(values: &[&str]) -> Vec<RawRecord> {
    let values = values.iter().zip(0..);
    values.map(|(value, at)| record(0, at, 5, value)).collect()
}

#[test]
fn only_a_later_record_of_its_key_supersedes_a_letter() {
    let log = log(&["a", "a", "b", "c", "b"]);
    assert_eq!(verdicts(&log, &log[1..4], &[]), [Write, Superseded, Write]);
}

#[test]
fn letters_of_one_key_are_written_only_in_their_order() {
    let log = log(&["a", "a"]);
    assert_eq!(verdicts(&log, &log, &[]), [Write, Write]);
    let reversed = [log[1].clone(), log[0].clone()];
    assert_eq!(verdicts(&log, &reversed, &[]), [Write, Overtaken]);
    assert_eq!(verdicts(&log, &log[..1], &log[1..]), [Overtaken]);
}

#[test]
fn inserts_and_deletes_supersede_only_each_other() {
    let log = log(&["a+", "b+", "c-", "a+", "b-", "c+"]);
    let found = verdicts(&log, &log[..3], &[]);
    assert_eq!(found, [Write, Superseded, Superseded]);
}

#[test]
fn timestamps_order_a_key_that_is_in_two_partitions() {
    for (time_ms, verdict) in [(4, Write), (5, Unverified(TIE)), (6, Superseded)] {
        let log = [
            record(0, 10, 5, "a"),
            record(1, 20 - time_ms * 2, time_ms, "a"),
        ];
        assert_eq!(verdicts(&log, &log[..1], &[]), [verdict]);
    }
    let log = [record(0, 10, 5, "a"), record(1, 0, 6, "a")];
    assert_eq!(verdicts(&log, &log, &[]), [Overtaken, Write]);
}

#[test]
fn a_letter_whose_record_is_gone_is_never_written() {
    let letter = [record(0, 3, 5, "a")];
    for (now, verdict) in [
        // Retention or compaction.
        (record(0, 9, 5, "b"), Unverified(MISSING)),
        (record(0, 9, 5, "a"), Superseded),
        // A new topic of the same name.
        (record(0, 3, 6, "b"), Unverified(MISSING)),
        (record(0, 0, 6, "a"), Superseded),
        (record(0, 3, 4, "a new"), Unverified(MISSING)),
    ] {
        assert_eq!(verdicts(&[now], &letter, &[]), [verdict]);
    }
    let both = [letter[0].clone(), record(0, 0, 6, "a")];
    assert_eq!(verdicts(&both[1..], &both, &[]), [Overtaken, Write]);
}

#[test]
fn an_unreadable_record_may_have_any_key_unless_it_is_a_letter() {
    let log = log(&["a", "?", "b"]);
    let letters = [log[0].clone(), log[2].clone()];
    let found = verdicts(&log, &letters, &[]);
    assert_eq!(found, [Unverified(UNREADABLE), Write]);
    assert_eq!(verdicts(&log, &letters, &log[1..2]), [Write, Write]);
}

proptest! {
    /// Each record has a key, a partition, and as its fate: delivered, a selected letter, or an unselected one.
    #[test]
    fn no_row_goes_back_and_the_last_letter_of_a_key_is_written(
        records in prop::collection::vec((0..4_usize, 0..2, 0..3, any::<u8>()), 1..30),
    ) {
        let (mut log, mut selected, mut unselected) = (Vec::new(), Vec::new(), Vec::new());
        let (mut rows, mut last) = (HashMap::new(), HashMap::new());
        for ((key, partition, fate, order), at) in records.into_iter().zip(0..) {
            let record = record(partition, at, at, ["a", "b", "c", "d"][key]);
            last.insert(record.value.clone(), (at, fate));
            match fate {
                0 => rows.extend([(record.value.clone(), at)]),
                1 => selected.push((order, record.clone())),
                _ => unselected.push(record.clone()),
            }
            log.push(record);
        }
        selected.sort_by_key(|(order, _)| *order);
        let selected = Vec::from_iter(selected.into_iter().map(|(_, letter)| letter));
        for (letter, verdict) in selected.iter().zip(verdicts(&log, &selected, &unselected)) {
            if verdict == Write {
                let before = rows.insert(letter.value.clone(), letter.offset);
                prop_assert!(before < Some(letter.offset));
            }
        }
        for (key, (at, fate)) in last {
            prop_assert!(fate == 2 || rows[&key] == at);
        }
    }
}
