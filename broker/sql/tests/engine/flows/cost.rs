//! The cost of an event in a flow. Each test compares a run with one that is ten times larger.

use ottla_sql::engine::Timing;

use super::{Task, record, rule};

const EVENTS_PER_SECOND: i64 = 20;

// In a statement, `$span` is a number of seconds, and `$next` is one more.
const JOIN: &str = "SELECT a.v, b.v AS w FROM a JOIN b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '$span' SECOND";
/// Every row starts a partial match, which times out.
const OPEN_PATTERN: &str =
    "SELECT * FROM a MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES C.v AS w
    PATTERN (A B*? C) WITHIN INTERVAL '$span' SECOND DEFINE C AS v = A.v * 10)";

#[derive(Debug)]
struct Cost {
    /// For each event.
    operations: f64,
    /// After the last event.
    entries: usize,
    /// The entries and keys that remain long afterwards.
    remaining: (usize, usize),
}

fn start(sql: &str, span: i64) -> Task {
    let sql = sql.replace("$span", &span.to_string());
    let rule = rule(&sql.replace("$next", &(span + 1).to_string()));
    assert!(rule.program().is_flow(), "{sql}");
    Task::new(&rule)
}

/// Sends the event with this index, and returns its time. The keys take turns, and each round goes to the next table.
fn send(task: &mut Task, tables: &[&str], keys: i64, index: i64) -> i64 {
    let table = tables[(index / keys) as usize % tables.len()];
    let (time, key) = (
        index * 1000 / EVENTS_PER_SECOND,
        format!("k{}", index % keys),
    );
    assert!(task.offer(&record(table, index, time, &key, Some(1)), Timing::Queued));
    time
}

/// Sends events for three spans.
fn run(sql: &str, tables: &[&str], span: i64, keys: i64) -> Cost {
    let (mut task, events) = (start(sql, span), 3 * span * EVENTS_PER_SECOND);
    for index in 0..events {
        let time = send(&mut task, tables, keys, index);
        if index % 10 == 9 {
            task.advance(time);
        }
    }
    let (operations, entries) = (task.state.operations(), task.state.entries());
    task.advance(10 * span * 1000);
    Cost {
        operations: operations as f64 / events as f64,
        entries,
        remaining: (task.state.entries(), task.state.keys()),
    }
}

/// In both runs a key has five events in a span.
fn with_more_keys(sql: &str, tables: &[&str]) -> [Cost; 2] {
    [run(sql, tables, 5, 20), run(sql, tables, 50, 200)]
}

fn on_one_key(sql: &str, tables: &[&str]) -> [Cost; 2] {
    [5, 50].map(|span| run(sql, tables, span, 1))
}

/// Asserts that the state has grown, and the cost of an event has not.
#[track_caller]
fn assert_flat([small, large]: &[Cost; 2], sql: &str) {
    let case = format!("{small:?} {large:?} {sql}");
    assert!(
        small.entries > 0 && large.entries > 5 * small.entries,
        "{case}"
    );
    assert!(large.operations < 1.5 * small.operations, "{case}");
}

#[track_caller]
fn assert_expired(costs: &[Cost; 2], sql: &str) {
    assert!(
        costs.iter().all(|cost| cost.remaining == (0, 0)),
        "{costs:?} {sql}"
    );
}

#[test]
fn an_interval_join_is_flat_in_the_number_of_keys() {
    for sql in [JOIN.to_owned(), JOIN.replace("JOIN", "FULL JOIN")] {
        let costs = with_more_keys(&sql, &["a", "b"]);
        assert_flat(&costs, &sql);
        assert_expired(&costs, &sql);
    }
}

#[test]
fn an_interval_join_reads_only_the_rows_within_its_bounds() {
    let sql = "SELECT a.v, b.v AS w FROM a JOIN b ON a.k = b.k AND b.v > a.v
        AND b.ts BETWEEN a.ts + INTERVAL '$span' SECOND AND a.ts + INTERVAL '$next' SECOND";
    let costs = on_one_key(sql, &["a", "b"]);
    assert_flat(&costs, sql);
    assert_expired(&costs, sql);
}

#[test]
fn a_versioned_join_keeps_one_row_for_each_key() {
    let sql = "SELECT a.v, u.v AS w FROM a LEFT JOIN u FOR SYSTEM_TIME AS OF a.ts ON a.k = u.k";
    let costs = with_more_keys(sql, &["u", "a"]);
    assert_flat(&costs, sql);
    assert_eq!(costs.map(|cost| cost.remaining), [(20, 20), (200, 200)]);
}

#[test]
fn a_pattern_is_flat_in_the_number_of_keys() {
    let costs = with_more_keys(OPEN_PATTERN, &["a"]);
    assert_flat(&costs, OPEN_PATTERN);
    assert_expired(&costs, OPEN_PATTERN);
}

#[test]
fn a_pattern_of_fixed_length_does_not_grow_with_its_time_limit() {
    let sql = OPEN_PATTERN.replace("A B*? C", "A B C");
    let costs = on_one_key(&sql, &["a"]);
    let [small, large] = &costs;
    assert!(
        small.entries > 0 && large.entries == small.entries,
        "{costs:?}"
    );
    assert!(large.operations < 1.5 * small.operations, "{costs:?}");
    assert_expired(&costs, &sql);
}

#[test]
fn a_pattern_is_linear_in_the_partial_matches_of_its_key() {
    let costs = [1, 10].map(|span| run(OPEN_PATTERN, &["a"], span, 1));
    let ratio = costs[1].operations / costs[0].operations;
    assert!((5.0..15.0).contains(&ratio), "{costs:?}");
    assert_expired(&costs, OPEN_PATTERN);
}

#[test]
fn frames_ranks_and_deduplication_are_flat() {
    // All events have one value of `v`, so its frame grows with the span.
    let frames = "SELECT SUM(v) OVER (PARTITION BY k ORDER BY ts RANGE INTERVAL '$span' SECOND PRECEDING) AS by_k,
        SUM(v) OVER (PARTITION BY v ORDER BY ts RANGE INTERVAL '$span' SECOND PRECEDING) AS by_v FROM a";
    let ranked_windows = "SELECT k, s, n FROM (SELECT *, RANK() OVER (PARTITION BY window_start, window_end ORDER BY s DESC) AS n
        FROM (SELECT k, window_start, window_end, SUM(v) AS s FROM TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '$span' SECOND)
        GROUP BY k, window_start, window_end)) WHERE n <= 2";
    let deduplication = "SET 'table.exec.state.ttl' = '$span s';
        SELECT k, v FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) AS n FROM a) WHERE n = 1";
    for sql in [frames, ranked_windows, deduplication] {
        let costs = with_more_keys(sql, &["a"]);
        assert_flat(&costs, sql);
        assert_expired(&costs, sql);
    }
}

#[test]
fn a_commit_is_flat_in_the_number_of_keys_and_a_restore_has_the_same_entries() {
    let [small, large] = [300, 3000].map(|keys| {
        // Nothing expires, and each key has one row when the first commit copies them all.
        let mut task = start(JOIN, 59);
        for index in 0..keys {
            let record = record("a", index, index, &format!("k{index}"), Some(1));
            assert!(task.offer(&record, Timing::Queued));
        }
        task.advance(keys);
        task.commit();
        let before = task.state.operations();
        for index in keys..keys + 100 {
            let record = record("a", index, index, &format!("k{}", index % keys), Some(1));
            assert!(task.offer(&record, Timing::Queued));
            if index % 10 == 9 {
                task.advance(index + 1);
                task.commit();
            }
        }
        let (operations, entries) = (task.state.operations() - before, task.state.entries());
        task.restore();
        assert_eq!(
            (entries, task.state.entries()),
            (keys as usize + 100, entries)
        );
        operations
    });
    assert!(2 * large < 3 * small, "{small} {large}");
}
