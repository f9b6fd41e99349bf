//! The cost of an event, in operations on entries and in changelog bytes.

use std::time::Instant;

use super::harness::{Random, Task, range, record, rule, settings, windowed};

fn velocity(seconds: i64) -> Task {
    let over = range(seconds);
    let sql = format!(
        "SELECT n FROM (SELECT COUNT(DISTINCT c) {over} AS n, MAX(v) {over} AS m, \
         LAG(v) OVER (PARTITION BY k ORDER BY ts) AS p FROM e) WHERE n + m + p < -1000"
    );
    Task::new(&rule(&sql, settings(1000)), 1)
}

/// Sends an event every 10 ms for twice the frame's length, of which a tenth are up to `delay` ms
/// late. Returns the operations and changelog bytes per event.
fn run(seconds: i64, keys: i64, delay: i64) -> (u64, usize) {
    let (mut task, mut random) = (velocity(seconds), Random(1));
    let events = seconds * 200;
    for index in 0..events {
        let delay = if index % 10 == 0 {
            random.below(delay + 1)
        } else {
            0
        };
        task.send(&record(
            random.below(keys),
            random.below(50),
            index * 10 - delay,
        ));
        if index % 50 == 0 {
            task.commit();
        }
    }
    assert!(task.late.is_empty());
    (
        task.state.operations() / events as u64,
        task.topic.bytes() / events as usize,
    )
}

#[test]
fn the_cost_is_flat_in_the_number_of_keys() {
    let (few, many) = (run(3, 100, 0), run(30, 1000, 0));
    assert!(many.0 <= few.0 + 1 && many.0 <= 10, "{few:?} {many:?}");
    assert!(many.1 <= few.1 + 5, "{few:?} {many:?}");
}

#[test]
fn the_cost_on_one_key_follows_the_disorder_and_not_the_frame() {
    let (ordered, short, long) = (run(5, 1, 0), run(5, 1, 200), run(50, 1, 200));
    assert!(ordered.0 <= 5, "{ordered:?}");
    assert!(long.0 <= short.0 + 1 && long.0 <= 12, "{short:?} {long:?}");
    assert!(long.1 <= short.1 + 2, "{short:?} {long:?}");
}

#[test]
fn a_watermark_costs_only_what_it_expires() {
    let sql = format!(
        "SELECT v FROM (SELECT v, COUNT(*) {} AS n FROM e) WHERE n > 9",
        range(60)
    );
    let mut task = Task::new(&rule(&sql, settings(0)), 1);
    (0..3000).for_each(|key| task.send(&record(key, 1, key * 20)));
    let before = task.state.operations();
    task.inputs[0].resume(62_000, 0);
    task.advance();
    let expired = 3000 - task.state.keys() as u64;
    assert!((90..=100).contains(&expired), "{expired}");
    assert_eq!(task.state.operations() - before, 2 * expired);
}

#[test]
fn lag_keeps_only_the_last_events_and_its_changelog_follows() {
    let sql =
        "SELECT p FROM (SELECT LAG(v) OVER (PARTITION BY k ORDER BY ts) AS p FROM e) WHERE p < 0";
    let mut task = Task::new(&rule(sql, settings(50)), 1);
    // Each commit has one key that never returns, which keeps its segment alive.
    for index in 0..5000 {
        task.send(&record(
            if index % 50 == 0 { index + 1 } else { 0 },
            1,
            index,
        ));
        if index % 50 == 49 {
            task.commit();
        }
    }
    assert!(task.state.entries() <= 153, "{}", task.state.entries());
    let written = task.topic.bytes();
    task.topic.compact();
    assert!(
        task.topic.bytes() * 10 < written,
        "{} of {written}",
        task.topic.bytes()
    );
    task.restart(&task.rule.clone());
    assert!(
        task.state.operations() <= 3 * 153,
        "{}",
        task.state.operations()
    );
}

#[test]
fn hop_stores_an_event_once() {
    let mut task = Task::new(
        &rule(&windowed("SUM(v) AS s", "HOP", &[1, 60]), settings(0)),
        1,
    );
    (0..100).for_each(|ts| task.send(&record("a", 1, ts)));
    assert_eq!((task.state.entries(), task.state.operations()), (1, 100));
    task.finish();
    assert_eq!(task.column("s"), serde_json::json!(vec![100; 60]));
}

#[test]
fn a_large_window_is_not_rewritten_at_every_commit() {
    for function in ["TUMBLE", "SESSION"] {
        let sql = windowed("COUNT(DISTINCT c) AS n", function, &[60]);
        let mut task = Task::new(&rule(&sql, settings(0)), 1);
        for index in 0..4000 {
            let mut record = record("a", 0, index);
            record.c = format!("value number {index:020}");
            task.send(&record);
            if index % 20 == 19 {
                task.commit();
            }
        }
        let written = task.topic.bytes();
        task.topic.compact();
        assert!(
            written < 6 * task.topic.bytes(),
            "{written} for {}",
            task.topic.bytes()
        );
        task.restart(&task.rule.clone());
        task.finish();
        assert_eq!(task.column("n"), serde_json::json!([4000]));
    }
}

/// Prints figures for an optimised build. The times include building each row.
#[test]
#[ignore = "a benchmark"]
fn figures() {
    const EVENTS: i64 = 3_000_000;
    for (keys, delay) in [(100_000, 0), (1_000_000, 0), (1, 0), (1, 20)] {
        // A hot key has a million events in its frame, and each other key has three.
        let frame = if keys == 1 { 1000 } else { 3 * keys / 1000 };
        let (mut task, mut random) = (velocity(frame), Random(1));
        let started = Instant::now();
        for index in 0..EVENTS {
            let delay = if index % 10 == 0 {
                random.below(delay + 1)
            } else {
                0
            };
            let key = 4_000_000_000_000_000 + index * 7919 % keys;
            task.send(&record(key, random.below(50), index - delay));
            if index % 10_000 == 9_999 {
                task.commit();
            }
        }
        let per_event = started.elapsed() / EVENTS as u32;
        let (entries, megabytes) = (task.state.entries(), task.state.bytes() >> 20);
        let started = Instant::now();
        let (restored, _) = task.topic.restore(&task.rule, &[0]).unwrap();
        println!(
            "{keys} keys, delays up to {delay} events: {per_event:?} per event, {entries} entries \
             in {megabytes} MiB, restored in {:?}",
            started.elapsed()
        );
        assert!(megabytes < 1024 && restored.keys() as i64 == keys);
    }
}
