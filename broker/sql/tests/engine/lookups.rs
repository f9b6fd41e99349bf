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
fn a_timestamp_finds_the_row_whose_key_is_its_json() {
    let mut task = task(
        "SELECT b.why FROM e JOIN b FOR SYSTEM_TIME AS OF PROCTIME() ON CAST(e.ts AS TIMESTAMP(3)) = b.k",
    );
    let key = r#"{"k":"1970-01-01T00:00:01.000Z"}"#;
    upsert(&mut task, key, r#"{"why":"lost"}"#);
    task.json(r#"{"ts":1000}"#).unwrap();
    task.json(r#"{"ts":1001}"#).unwrap();
    assert_eq!(task.column("why"), json!(["lost"]));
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

/// Applies lines of `KEY => VALUE`. An empty value is a tombstone.
fn update(task: &mut Task, records: &str) {
    let source = &task.rule.plan().lookups[0].source;
    let decoder = Decoder::new(&source.columns, source.keep_all);
    for (key, value) in records
        .lines()
        .map(|line| line.trim().split_once(" =>").unwrap())
    {
        let value = (!value.is_empty()).then_some(value.as_bytes());
        task.lookups
            .update(0, key.as_bytes(), value, &decoder)
            .unwrap();
    }
    assert_eq!(decoder.missing(), []);
}

#[test]
fn all_equalities_are_used_in_any_order_and_with_any_form_of_key() {
    let tables = [
        r#"{"k":7,"d":"x"} => {"n":1}
           {"d": "y", "k": "7"} => {"n":2}
           {"k":7,"d":"z"} => {"n":3}
           {"d":"z","k":7.0} =>"#,
        r#"{"schema":{},"payload":{"K":7,"D":"x"}} => {"n":1}
           {"schema":{},"payload":{"K":7,"D":"y"}} => {"n":2}"#,
        r#"{"d":"x"} => {"k":7,"n":1}
           {"d":"y"} => {"k":7,"n":2}
           {"d":"z"} => {"k":8,"n":3}"#,
        r#"x => {"k":7,"d":"x","n":1}
           "y" => {"k":7,"n":2}
           z => {"k":7,"d":"z","n":3}
           z =>"#,
    ];
    let after_over = format!("(SELECT k, d, COUNT(*) {} AS c FROM t) e", range(5));
    for from in ["e", &after_over] {
        for on in [
            "e.k = b.k AND e.d = b.d",
            "b.n > 0 AND (b.d = LOWER(e.d) AND e.k = b.k)",
        ] {
            for records in tables {
                let mut task = task(&format!("SELECT b.n, b.d FROM {from} LEFT JOIN b ON {on}"));
                update(&mut task, records);
                for (k, d) in [
                    (7, Some("x")),
                    (7, Some("y")),
                    (7, Some("z")),
                    (9, Some("x")),
                    (7, None),
                ] {
                    task.json(&json!({"k": k, "d": d, "ts": 1}).to_string())
                        .unwrap();
                }
                assert_eq!(
                    task.column("n"),
                    json!([1, 2, null, null, null]),
                    "{on}: {records}"
                );
                assert_eq!(task.column("d"), json!(["x", "y", null, null, null]));
                assert_eq!(task.lookups.key_warning(0), None);
            }
        }
    }
}

#[test]
fn a_record_replaces_the_row_of_its_key_whatever_its_other_join_columns_are() {
    let mut task = task("SELECT e.d FROM e JOIN b ON e.k = b.k AND e.d = b.d");
    update(&mut task, r#"a => {"d":1}"#);
    update(&mut task, r#"a => {"d":2}"#);
    for d in [1, 2] {
        task.json(&json!({"k": "a", "d": d, "ts": 1}).to_string())
            .unwrap();
    }
    assert_eq!(task.column("d"), json!([2]));
}

#[test]
fn a_key_matches_or_is_reported() {
    for (on, record, warning) in [
        ("e.k = b.k", r#"{"id":7} => not JSON"#, None),
        ("e.whole = b.k", r#"{"id":7} => {}"#, None),
        (
            "b.kind = 'ip' AND e.k = b.k",
            r#"{"kind":"ip","k":7} => 1"#,
            None,
        ),
        (
            "e.k = b.k AND e.d = b.d JOIN b c ON e.d = c.d AND e.k = c.k",
            r#"{"d":1,"k":7} => 1"#,
            None,
        ),
        (
            "e.k = b.k",
            r#"{"k":7,"d":1} => {}"#,
            Some("the field \"d\""),
        ),
        (
            "e.k = b.k",
            r#"{"id":1} => {"k":7}"#,
            Some("differs from `k`"),
        ),
        (
            "e.k = b.k AND e.d = b.d",
            r#"7|1 => {"k":7,"d":1}"#,
            Some("differs from `k`"),
        ),
        (
            "e.k = b.k AND e.d = b.d",
            r#"{"d":1} => {}"#,
            Some("has `k` neither"),
        ),
        ("e.k = b.k", "Struct{k=7} => {}", Some("key converter")),
        ("e.k = b.k", "\0\0\0\x07 => {}", Some("key converter")),
    ] {
        let mut task = task(&format!("SELECT e.k FROM e JOIN b ON {on}"));
        update(&mut task, record);
        task.json(r#"{"k":7,"d":1,"whole":{"id":7},"ts":1}"#)
            .unwrap();
        let found = task.lookups.key_warning(0);
        match warning {
            Some(part) => assert!(
                found.is_some_and(|found| found.contains(part)),
                "{record}: {found:?}"
            ),
            None => assert_eq!((task.output.len(), found), (1, None), "{on}"),
        }
    }
}
