//! A rebuild reads only the period that the rule and its state name.

use ottla_sql::engine::Timing;

use super::{LATENESS_MS, Random, Task, flows, sorted, texts, traffic};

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
