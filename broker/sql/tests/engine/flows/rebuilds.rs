//! A rebuild reads only the period that the rule and its state name.

use ottla_sql::engine::Timing;

use super::{
    LATENESS_MS, Random, Task, event, flows, record, rule, sorted, texts, traffic, values,
};

#[test]
fn a_rebuild_continues_with_the_rows_that_were_not_written() {
    for ((name, rule), seed) in
        flows().flat_map(|flow| (0..12).map(move |seed| (flow.clone(), seed)))
    {
        let records = traffic(&mut Random(seed), 300);
        let (before, after) = records.split_at(200);
        let (mut task, mut written, mut sessions) = (Task::new(&rule), 0, Vec::new());
        for record in before {
            assert!(task.offer(record, Timing::Queued));
            written = written.max(record.timestamp.unwrap() - LATENESS_MS);
            task.advance(written);
            sessions.push((written, task.state.sessions_since()));
        }
        sessions.retain(|(watermark, _)| written - watermark <= rule.session_memory_ms());
        let since = sessions
            .iter()
            .map(|(_, since)| *since)
            .fold(written, i64::min);
        let start = since.saturating_sub(rule.history_ms());
        task.commit();
        task.state.discard();
        task.state.set_written(written);
        let mut history = before
            .iter()
            .filter(|record| record.timestamp.unwrap() >= start);
        assert!(history.all(|record| task.offer(record, Timing::Replayed)));
        assert!(
            after
                .iter()
                .all(|record| task.offer(record, Timing::Queued))
        );
        task.advance(written + 1000);
        task.commit();
        task.restore();
        task.advance(i64::MAX);
        let expected = texts(&sorted(&rule, &records));
        assert_eq!(texts(&task.rows), expected, "{name}, seed {seed}");
    }
}

#[test]
fn a_late_event_during_a_rebuild_counts_only_as_a_version() {
    let rule = rule(
        "INSERT INTO out SELECT n, version FROM (
           SELECT a.k, u.v AS version, COUNT(*) OVER (PARTITION BY a.k ORDER BY a.ts
             RANGE BETWEEN INTERVAL '1' MINUTE PRECEDING AND CURRENT ROW) AS n
           FROM a JOIN u FOR SYSTEM_TIME AS OF a.ts ON a.k = u.k)",
    );
    let mut task = Task::new(&rule);
    task.state.set_written(10_000);
    assert!(task.offer(&record("u", 0, 1_000, "x", Some(1)), Timing::Replayed));
    assert!(task.offer(&record("a", 0, 2_000, "x", Some(0)), Timing::Replayed));
    for table in ["a", "u"] {
        let late = event(&rule, &record(table, 1, 5_000, "x", Some(2))).unwrap();
        let taken = task.state.offer_late(late, &task.lookups, &mut task.rows);
        taken.unwrap();
    }
    assert!(task.offer(&record("a", 2, 11_000, "x", Some(0)), Timing::Queued));
    task.advance(i64::MAX);
    assert_eq!(Vec::from_iter(task.rows.iter().map(values)), ["2 2"]);
}
