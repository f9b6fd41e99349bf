//! Lookup joins.

use ottla_sql::value::Decoder;
use serde_json::json;

use super::harness::{Task, parse, range, settings, untyped};

fn upsert(task: &mut Task, key: &str, value: &str) {
    let source = &task.rule.plan().lookups[0].source;
    let row = Decoder::new(&source.columns, source.keep_all).json(value.as_bytes());
    task.lookups
        .upsert(0, key.as_bytes(), row.unwrap())
        .unwrap();
}

fn task(sql: &str) -> Task {
    Task::new(&untyped(sql, settings(0)), 1)
}

#[test]
fn an_inner_join_uses_the_current_row() {
    let mut task = task("SELECT b.why FROM e JOIN b FOR SYSTEM_TIME AS OF PROCTIME() ON e.k = b.k");
    let event = r#"{"k":4111,"ts":1}"#;
    task.json(event).unwrap();
    upsert(&mut task, "4111", r#"{"why":"lost"}"#);
    task.json(event).unwrap();
    let empty = task.lookups.bytes();
    upsert(
        &mut task,
        r#""4111""#,
        &json!({"why": "stolen".repeat(100)}).to_string(),
    );
    assert!(task.lookups.bytes() > empty + 600);
    task.json(event).unwrap();
    task.lookups.delete(0, b"4111");
    task.json(event).unwrap();
    assert_eq!(task.column("why"), json!(["lost", "stolen".repeat(100)]));
    assert_eq!(task.lookups.bytes(), empty);
}

#[test]
fn a_left_join_gives_nulls_without_a_key_a_row_or_its_condition() {
    let mut task = task(
        "SELECT b.k AS found, b.cap FROM e LEFT JOIN b FOR SYSTEM_TIME AS OF PROCTIME() ON e.k = b.k AND e.v > b.cap",
    );
    upsert(&mut task, "a", r#"{"cap":5}"#);
    for (k, v) in [
        (json!("a"), 6),
        (json!("a"), 5),
        (json!("b"), 6),
        (json!(null), 6),
    ] {
        task.json(&json!({"k": k, "v": v, "ts": 1}).to_string())
            .unwrap();
    }
    assert_eq!(task.column("found"), json!(["a", null, null, null]));
    assert_eq!(task.column("cap"), json!([5, null, null, null]));
}

#[test]
fn a_join_after_the_stage_reads_its_results() {
    let mut task = task(&format!(
        "SELECT x.n FROM (SELECT k, ts, COUNT(*) {} AS n FROM e) x \
         JOIN b FOR SYSTEM_TIME AS OF PROCTIME() ON x.k = b.k WHERE x.n > b.cap",
        range(5)
    ));
    upsert(&mut task, "a", r#"{"cap":2}"#);
    for _ in 0..4 {
        task.json(r#"{"k":"a","ts":1}"#).unwrap();
    }
    assert_eq!(task.column("n"), json!([3, 4]));
}

#[test]
fn two_whole_records_give_each_field_once() {
    let mut task = task("SELECT * FROM e JOIN b FOR SYSTEM_TIME AS OF PROCTIME() ON e.k = b.id");
    upsert(&mut task, "a", r#"{"v":2,"why":"lost"}"#);
    task.json(r#"{"k":"a","v":1,"ts":1}"#).unwrap();
    let row = parse(&task.output[0]);
    assert_eq!((&row["v"], &row["why"]), (&json!(1), &json!("lost")));
}

#[test]
fn a_binary_key_is_refused() {
    let mut task = task("SELECT e.k FROM e JOIN b FOR SYSTEM_TIME AS OF PROCTIME() ON e.k = b.k");
    let error = task.lookups.upsert(0, &[0xff, 1], Vec::new()).unwrap_err();
    assert!(error.to_string().contains("UTF-8"), "{error}");
}
