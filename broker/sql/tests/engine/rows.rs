//! Rows that wait or are evaluated again, in state format 2.

use ottla_sql::engine::{Emit, Format, Origin, Rule, State, Timing};
use ottla_sql::value::{DataError, Datum};
use serde_json::json;

use super::changelog::mutate;
use super::harness::{NOW, Random, Task, range, rule, settings, untyped, windowed};

fn newest(sql: &str) -> Rule {
    rule(sql, settings(0)).with_format(Format::V2).with_grace()
}

fn summing(threshold: i64) -> Rule {
    newest(&format!(
        "SELECT v, SUM(v) {} AS s FROM e QUALIFY s >= {threshold}",
        range(10)
    ))
}

/// Returns whether the event is not late.
fn offer(task: &mut Task, k: &str, v: i64, ts: i64) -> Result<bool, DataError> {
    task.offset += 1;
    let origin = Origin {
        partition: 0,
        offset: task.offset,
        timestamp: NOW - v,
    };
    let row = vec![Datum::text(k), Datum::Integer(ts), Datum::Integer(v)];
    let (_, event) = task.inputs[0].read(row, origin, NOW, &task.lookups)?;
    task.state
        .offer(event.unwrap(), Timing::Now, &task.lookups, &mut task.output)
}

#[test]
fn times_in_text_compare_as_times() {
    let matches = |condition: &str| {
        let sql = format!("SELECT ts FROM e WHERE {condition}");
        let mut task = Task::new(&untyped(&sql, settings(0)), 1);
        let event = r#"{"ts":1,"a":"2026-03-01T12:00:00.000001Z","b":"2026-03-01T12:00:00.000002Z",
                        "took":"PT1.5S","opens":"09:30:00.000001","days":20513}"#;
        task.json(event)
            .ok()
            .map(|_| task.column("ts") == json!([1]))
    };
    for condition in [
        "a < b",
        "a > 1772366399999",
        "took > INTERVAL '1' SECOND",
        "opens < INTERVAL '10' HOUR",
    ] {
        assert_eq!(matches(condition), Some(true), "{condition}");
    }
    assert_eq!(matches("days > DATE '2026-01-01'"), None);
}

#[test]
fn an_event_is_late_only_when_its_frame_or_a_later_row_is_gone() {
    let mut task = Task::new(&summing(3), 1);
    for (k, ts) in [("expired", 1_000), ("final", 29_000), ("open", 31_000)] {
        offer(&mut task, k, 1, ts).unwrap();
    }
    // With the grace, rows are open from second 30 on.
    task.state.observe([(0, 40_000)]);
    task.commit();
    task.restart(&task.rule.clone());
    let events = [
        ("expired", 11_000),
        ("expired", 11_001),
        ("final", 28_000),
        ("open", 28_000),
    ];
    assert_eq!(
        events.map(|(k, ts)| offer(&mut task, k, 2, ts).unwrap()),
        [false, true, false, true]
    );
    task.finish();
    assert_eq!(
        (task.column("v"), task.column("s")),
        (json!([1]), json!([3]))
    );
}

#[test]
fn format_1_refuses_a_value_that_its_readers_would_call_corrupt() {
    let rule = newest(&format!("SELECT MAX(1e0 / v) {} AS m FROM e", range(10)));
    assert_eq!(offer(&mut Task::new(&rule, 1), "a", 0, 0), Ok(true));
    let error = offer(&mut Task::new(&rule.with_format(Format::V1), 1), "a", 0, 0).unwrap_err();
    assert!(error.to_string().contains("ottla.version"), "{error}");
}

/// Sends events out of order and with equal times, and completes some of them.
fn disorder(task: &mut Task) {
    for n in 0..12 {
        // Damaged state can fail an event.
        let _ = offer(task, ["a", "b"][n as usize % 2], n % 5, n * 7 % 3 * 1000);
        if n % 4 == 3 {
            task.state.observe([(0, n * 100)]);
            task.commit();
        }
    }
}

#[test]
fn damaged_rows_and_moved_items_are_refused_or_run_without_a_panic() {
    let random = &mut Random(11);
    let sessions = newest(&windowed("SUM(v) AS s", "SESSION", &[3]));
    for rule in [summing(9), summing(9).with_emit(Emit::InOrder), sessions] {
        let (mut original, mut items) = (Task::new(&rule, 1), Vec::new());
        disorder(&mut original);
        original.topic.compact();
        let exported = original.state.export(|_, item| {
            items.push(item.to_vec());
            Ok::<_, ()>(())
        });
        exported.unwrap();
        let mut outcomes = [0; 2];
        for round in
            0..std::env::var("SEEDS").map_or(1000, |count| 50 * count.parse::<u64>().unwrap())
        {
            let state = if round % 2 == 0 {
                let mut topic = original.topic.clone();
                let at = random.below(topic.0.len() as i64) as usize;
                mutate(topic.0[at].value.as_mut().unwrap(), random);
                topic.restore(&rule, &[0]).map(|(state, _)| state)
            } else {
                let (mut state, mut items) = (State::new(&rule, &[0]), items.clone());
                let at = random.below(items.len() as i64) as usize;
                mutate(&mut items[at], random);
                items
                    .iter()
                    .try_for_each(|item| state.import(item))
                    .map(|()| state)
            };
            outcomes[usize::from(state.is_ok())] += 1;
            let Ok(state) = state else { continue };
            let mut task = Task::new(&rule, 1);
            (task.state, task.offset) = (state, 100);
            for record in Vec::from_iter(task.state.stale()) {
                task.state.refresh(record, None);
            }
            disorder(&mut task);
            task.finish();
            assert_eq!((task.state.entries(), task.state.waiting()), (0, 0));
        }
        assert!(outcomes.iter().all(|count| *count > 0), "{outcomes:?}");
    }
}
