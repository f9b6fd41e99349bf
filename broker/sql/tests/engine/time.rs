//! Watermarks, late records, the bounds of windows, and the fields of an alert.

use ottla_sql::engine::Settings;
use ottla_sql::value::Datum;
use serde_json::json;

use super::harness::{NOW, Record, Task, range, record, rule, settings, untyped, windowed};

fn counting(function: &str, seconds: &[i64], settings: Settings, partitions: i32) -> Task {
    Task::new(
        &rule(&windowed("COUNT(*) AS n", function, seconds), settings),
        partitions,
    )
}

fn windows(task: &Task) -> Vec<(i64, i64)> {
    task.output.iter().map(|row| row.window.unwrap()).collect()
}

#[test]
fn a_window_closes_when_the_watermark_reaches_its_end() {
    let mut task = counting("TUMBLE", &[10], settings(2000), 1);
    for ts in [0, 11_999, 9_999] {
        task.send(&record("a", 1, ts));
    }
    assert!(task.output.is_empty());
    task.send(&record("b", 1, 12_000));
    assert_eq!(
        (windows(&task), task.column("n")),
        (vec![(0, 10_000)], json!([2]))
    );
    task.send(&record("a", 1, 9_999));
    task.send(&record("a", 1, 10_000));
    assert_eq!(task.late, [4]);
}

#[test]
fn an_offset_shifts_the_windows() {
    let mut task = counting("HOP", &[10, 20, 3], settings(0), 1);
    task.send(&record("a", 1, 2_999));
    task.finish();
    assert_eq!(windows(&task), [(-17_000, 3_000), (-7_000, 13_000)]);
}

#[test]
fn a_gap_of_exactly_the_limit_continues_a_session() {
    let mut task = counting("SESSION", &[10], settings(0), 1);
    // The record of `b` moves the watermark to the very end of the session of `a`.
    for (k, ts) in [("a", 0), ("b", 10_000), ("a", 10_000), ("a", 20_001)] {
        task.send(&record(k, 1, ts));
    }
    assert_eq!(windows(&task), [(0, 20_000), (10_000, 20_000)]);
    assert_eq!(task.column("n"), json!([2, 1]));
}

#[test]
fn the_slowest_upstream_holds_windows_open_until_it_is_idle() {
    let mut task = counting("TUMBLE", &[10], settings(0), 2);
    task.send(&record("a", 1, NOW - 20_000));
    task.send(&record("a", 1, NOW));
    for (now, rows) in [(NOW, 0), (NOW + 29_999, 0), (NOW + 30_000, 1)] {
        task.inputs[1].idle(now);
        task.advance();
        assert_eq!(task.output.len(), rows);
    }
    task.send(&Record {
        partition: 1,
        ..record("a", 1, NOW)
    });
    assert_eq!(task.late, [2]);
}

#[test]
fn an_idle_partition_of_old_data_advances_only_by_the_time_that_passed() {
    let mut task = counting("TUMBLE", &[10], settings(1000), 1);
    task.send(&record("a", 1, 5_000));
    task.commit();
    task.restart(&task.rule.clone());
    task.inputs[0].idle(NOW);
    task.inputs[0].idle(NOW + 40_000);
    task.commit();
    assert_eq!(
        (task.state.watermark(), task.column("n")),
        (44_000, json!([1]))
    );
    task.restart(&task.rule.clone());
    task.send(&record("a", 1, 9_000));
    task.finish();
    assert_eq!((task.late.len(), task.output.len()), (1, 1));
}

#[test]
fn an_idle_partition_of_old_data_follows_the_newest_partition() {
    let mut task = counting("TUMBLE", &[10], settings(1000), 1);
    task.send(&record("a", 1, 5_000));
    let input = &mut task.inputs[0];
    for (passed, watermark) in [(0, 4_000), (30_000, 929_000)] {
        input.follow(900_000, NOW + passed);
        input.idle(NOW + passed);
        assert_eq!(input.watermark(), watermark);
    }
}

#[test]
fn an_empty_partition_does_not_overtake_delayed_partitions() {
    let mut task = counting("TUMBLE", &[10], settings(1000), 1);
    let input = &mut task.inputs[0];
    for now in [NOW, NOW + 30_000] {
        input.follow(now - 60_000, now);
        input.idle(now);
    }
    assert_eq!(input.watermark(), NOW - 31_000);
}

#[test]
fn an_outage_restarts_the_idle_timeout() {
    let mut task = counting("TUMBLE", &[10], settings(0), 1);
    task.send(&record("a", 1, NOW));
    let input = &mut task.inputs[0];
    for second in (0..5).chain(60..=90) {
        assert_eq!(input.watermark(), NOW, "before second {second}");
        input.available(NOW + second * 1000, 4_000);
        input.idle(NOW + second * 1000);
    }
    assert_eq!(input.watermark(), NOW + 90_000);
}

#[test]
fn without_an_idle_timeout_the_clock_moves_nothing() {
    let mut task = counting(
        "TUMBLE",
        &[10],
        Settings {
            idle_timeout_ms: None,
            ..settings(0)
        },
        1,
    );
    task.send(&record("a", 1, 5_000));
    task.inputs[0].idle(NOW + 86_400_000);
    assert_eq!(task.inputs[0].watermark(), 5_000);
}

#[test]
fn bad_times_move_nothing_and_filtered_records_move_the_watermark() {
    let sql = format!("SELECT COUNT(*) {} AS n FROM e WHERE 10 / v > 1", range(5));
    let mut task = Task::new(&rule(&sql, settings(0)), 1);
    let future = format!(r#"{{"k":"a","v":1,"ts":{}}}"#, NOW + 3_600_001);
    for (text, cause) in [
        (future.as_str(), "ahead of the clock"),
        (r#"{"k":"a","v":1}"#, "`ts`: the time is missing"),
        (r#"{"k":"a","v":1,"ts":"noon"}"#, "time column `ts`"),
        (
            r#"{"k":"a","v":1,"ts":-9223372036854775808}"#,
            "time column `ts`",
        ),
        (r#"{"k":"a","v":0,"ts":7}"#, "zero"),
    ] {
        let error = task.json(text).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
        assert_eq!(task.inputs[0].watermark(), i64::MIN);
    }
    task.send(&record("a", 100, 50));
    task.send(&record("a", 100, 40));
    assert_eq!((task.state.watermark(), task.late.len()), (50, 0));
}

#[test]
fn a_time_ahead_of_the_clock_makes_no_current_record_late() {
    let sql = format!("SELECT COUNT(*) {} AS n FROM e", range(5));
    let mut task = Task::new(&rule(&sql, settings(1_000)), 1);
    task.send(&record("fast", 1, NOW + 3_500_000));
    task.send(&record("a", 1, NOW - 500));
    assert_eq!((task.state.watermark(), task.late.len()), (NOW - 1_000, 0));
}

#[test]
fn a_time_ahead_of_its_kafka_timestamp_makes_no_backlog_late() {
    let sql = "SELECT COUNT(*) OVER (ORDER BY ts RANGE INTERVAL '5' SECOND PRECEDING) AS n FROM e";
    let mut task = Task::new(&rule(sql, settings(1_000)), 1);
    let then = NOW - 600_000;
    for ts in [then, then + 1_800_000, then] {
        task.row(0, vec![Datum::Integer(ts)], then).unwrap();
    }
    assert_eq!(task.column("n"), json!([1, 1, 2]));
    assert_eq!(task.state.watermark(), then - 1_000);

    // A Kafka timestamp in seconds does not stop the watermark.
    task.row(0, vec![Datum::Integer(NOW)], NOW / 1000).unwrap();
    assert_eq!(task.state.watermark(), NOW - 1_000);
}

#[test]
fn numbers_are_seconds_only_by_a_setting() {
    let sql = format!("SELECT COUNT(*) {} AS n FROM e", range(5));
    let mut task = Task::new(
        &untyped(
            &sql,
            Settings {
                epoch_seconds: true,
                ..settings(0)
            },
        ),
        1,
    );
    for ts in [
        "1700000000",
        "1700000001.123",
        r#""1700000002""#,
        r#""2023-11-14T22:13:23Z""#,
    ] {
        task.json(&format!(r#"{{"k":1,"ts":{ts}}}"#)).unwrap();
    }
    let times = Vec::from_iter(task.output.iter().map(|row| row.time - 1_700_000_000_000));
    assert_eq!(times, [0, 1123, 2000, 3000]);
    assert!(task.json(r#"{"k":1,"ts":1700000000000}"#).is_err());
}

#[test]
fn the_kafka_timestamp_can_be_the_event_time() {
    let sql = format!(
        "SELECT COUNT(*) {} AS n FROM e",
        range(5).replace("BY ts", "BY _timestamp")
    );
    let mut task = Task::new(&rule(&sql, settings(0)), 1);
    for timestamp in [0, 5_000, 10_001] {
        task.row(0, vec![Datum::text("a")], timestamp).unwrap();
    }
    assert_eq!(task.column("n"), json!([1, 2, 1]));
    let error = task.row(0, vec![Datum::text("a")], -1).unwrap_err();
    assert!(error.to_string().contains("Kafka timestamp"), "{error}");
}

#[test]
fn an_event_behind_the_state_is_refused() {
    let mut task = counting("TUMBLE", &[10], settings(0), 1);
    task.send(&record("a", 1, 50_000));
    task.inputs[0].resume(i64::MIN, 0);
    let error = task.json(r#"{"k":"a","ts":1}"#).unwrap_err();
    assert!(
        error.to_string().contains("behind the watermark"),
        "{error}"
    );
}

#[test]
fn a_window_that_fails_is_reported_once_and_the_others_are_emitted() {
    let sql = windowed("10 / SUM(v) AS q", "TUMBLE", &[10]);
    let mut task = Task::new(&rule(&sql, settings(0)), 1);
    for (k, v, ts) in [("a", 0, 1), ("b", 5, 2), ("a", 1, 10_000)] {
        task.send(&record(k, v, ts));
    }
    task.finish();
    assert_eq!(task.column("q"), json!([2, 10]));
    let [failure] = &task.failures[..] else {
        panic!("{:?}", task.failures)
    };
    assert_eq!(failure.origin.offset, 0);
    assert!(
        failure
            .error
            .to_string()
            .contains("window ending at 1970-01-01 00:00:10")
    );
}

#[test]
fn a_stateless_rule_passes_records_on_in_any_order_and_stores_nothing() {
    let rule = untyped("SELECT *, v + 1 AS w FROM e WHERE v > 1", settings(0));
    let mut task = Task::new(&rule, 1);
    task.json(r#"{"v":1}"#).unwrap();
    task.json(r#"{"v":2,"w":0,"_offset":9,"more":[true]}"#)
        .unwrap();
    task.commit();
    let (id, version) = (&task.output[0].id, &rule.plan().version);
    let expected = format!(
        r#"{{"v":2,"more":[true],"w":3,"_alert_id":"{id}","_rule":"rule","_rule_version":"{version}","_topic":"events","_partition":0,"_offset":1}}"#
    );
    assert_eq!(String::from_utf8_lossy(&task.output[0].json), expected);
    assert!(!rule.is_stateful() && task.topic.0.is_empty());
}

#[test]
fn an_id_depends_on_the_statement_and_the_topic_but_not_on_the_name() {
    let id = |sql: &str, settings: Settings| {
        let mut task = Task::new(&rule(sql, settings), 1);
        task.send(&record("a", 1, 0));
        task.output.remove(0).id
    };
    let (sql, same) = ("SELECT v FROM e", "select v -- all\n from e");
    let first = id(sql, settings(0));
    assert_eq!(
        first,
        id(
            same,
            Settings {
                name: "backtest".into(),
                ..settings(9)
            }
        )
    );
    assert_ne!(
        first,
        id(
            sql,
            Settings {
                topic: "other".into(),
                ..settings(0)
            }
        )
    );
    assert_ne!(first, id("SELECT v FROM e WHERE v > 0", settings(0)));
}

#[test]
fn equal_keys_of_different_types_share_a_history() {
    let mut task = Task::new(
        &untyped(
            &format!("SELECT COUNT(*) {} AS n FROM e", range(5)),
            settings(0),
        ),
        1,
    );
    for key in ["4111", r#""4111""#, "4111.0", r#""04111""#, "null", "null"] {
        task.json(&format!(r#"{{"k":{key},"ts":1}}"#)).unwrap();
    }
    assert_eq!(task.column("n"), json!([1, 2, 3, 1, 1, 2]));
}

#[test]
fn undeclared_times_are_ordered_as_times() {
    let sql = "SELECT c > '2026-01-13 10:01:00' AS x FROM e";
    let mut task = Task::new(&untyped(sql, settings(0)), 1);
    for time in ["10:00:00Z", "11:00:00+01:00", "10:02:00Z"] {
        task.json(&format!(r#"{{"c":"2026-01-13T{time}"}}"#))
            .unwrap();
    }
    assert_eq!(task.column("x"), json!([false, false, true]));
}
