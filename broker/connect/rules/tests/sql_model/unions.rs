//! Seeded edits of a union's branches, and of the stage after it. `OTTLA_SQL_UNION_SEEDS` seeds run.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;

use ottla_tests::random::Random;

use super::*;
use crate::job::{BOTH, Job};

const KEYS: &str = "sql.time.field=ts sql.idle.timeout.ms=0 sql.state.ttl.ms=60000 sql.columns=id~BIGINT,card~BIGINT,one~BIGINT,ts~TIMESTAMP(3)";
const RECORDS: i64 = 160;

/// With a duration in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Branch {
    Records,
    Even,
    Over,
    Unnest,
    Tumble(u8),
    Hop(u8),
    Session(u8),
    Join(u8),
    LeftJoin(u8),
    Pair,
    Timeout(u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    None,
    Over,
    First,
    Tumble,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Statement(Vec<Branch>, Stage);

fn sum(value: &str) -> String {
    format!("SUM({value}) OVER (PARTITION BY card ORDER BY ts RANGE INTERVAL '1' MINUTE PRECEDING)")
}

impl Branch {
    /// The label `b` and the id identify an alert.
    fn sql(self) -> String {
        let window = |label: &str, table: String| {
            format!(
                "SELECT '{label}' AS b, MAX(id) AS id, card, SUM(one) AS one, window_time AS ts FROM {table}
                 GROUP BY card, window_start, window_end, window_time"
            )
        };
        let join = |kind: &str, seconds| {
            format!(
                "SELECT '{kind}' || CAST(y.id IS NULL AS STRING) AS b, x.id, x.card, x.one, x.ts FROM t x {kind} JOIN t y
                 ON x.card = y.card AND y.id = x.id + 3 AND MOD(y.id, 2) = 0
                 AND y.ts > x.ts AND y.ts <= x.ts + INTERVAL '{seconds}' SECOND"
            )
        };
        let pattern = |label: &str, pattern: &str, seconds, q: &str| {
            format!(
                "SELECT '{label}' AS b, id, card, one, ts FROM t MATCH_RECOGNIZE (PARTITION BY card ORDER BY ts
                 MEASURES p.id AS id, p.one AS one, MATCH_ROWTIME() AS ts AFTER MATCH SKIP TO NEXT ROW
                 PATTERN ({pattern}) WITHIN INTERVAL '{seconds}' SECOND DEFINE p AS one = 1, q AS {q})"
            )
        };
        match self {
            Branch::Records => "SELECT 'records' AS b, id, card, one, ts FROM t".to_owned(),
            Branch::Even => {
                "SELECT 'even' AS b, id, card, one, ts FROM t WHERE MOD(id, 2) = 0".to_owned()
            }
            Branch::Over => format!("SELECT 'over' AS b, id, card, {} AS one, ts FROM t", sum("one")),
            Branch::Tumble(seconds) => window(
                &format!("tumble {seconds}"),
                format!("TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '{seconds}' SECOND)"),
            ),
            Branch::Hop(seconds) => window(
                &format!("hop {seconds} ' || CAST(window_end AS STRING) || '"),
                format!("HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '5' SECOND, INTERVAL '{seconds}' SECOND)"),
            ),
            Branch::Unnest => "SELECT part AS b, id, card, one, ts FROM t CROSS JOIN UNNEST(ARRAY['a', 'b']) AS parts(part)".to_owned(),
            Branch::Session(seconds) => window(
                "session",
                format!("SESSION(TABLE t PARTITION BY card, DESCRIPTOR(ts), INTERVAL '{seconds}' SECOND)"),
            ),
            Branch::Join(seconds) => join("INNER", seconds),
            Branch::LeftJoin(seconds) => join("LEFT", seconds),
            Branch::Pair => pattern("pair", "p q", 20, "one = 1"),
            Branch::Timeout(seconds) => pattern("timeout", "p q{0,1}", seconds, "one = 2"),
        }
    }
}

struct Draw(Random);

impl Draw {
    fn below(&mut self, count: usize) -> usize {
        self.0.below(count as u64) as usize
    }

    fn branch(&mut self) -> Branch {
        let seconds = [10, 30][self.below(2)];
        let all = [
            Branch::Records,
            Branch::Even,
            Branch::Over,
            Branch::Unnest,
            Branch::Tumble(seconds),
            Branch::Hop(seconds),
            Branch::Session(seconds),
            Branch::Join(seconds),
            Branch::LeftJoin(seconds),
            Branch::Pair,
            Branch::Timeout(seconds),
        ];
        // Most edits with the last five are refused.
        let count = [6, all.len()][self.below(2)];
        all[self.below(count)]
    }

    fn stage(&mut self) -> Stage {
        [
            Stage::None,
            Stage::None,
            Stage::Over,
            Stage::Over,
            Stage::First,
            Stage::Tumble,
        ][self.below(6)]
    }

    fn change(&mut self, Statement(branches, stage): &mut Statement) {
        let (at, seconds) = (self.below(branches.len()), |seconds| 40 - seconds);
        match self.below(7) {
            0 | 1 => *stage = self.stage(),
            2 => branches.insert(self.below(branches.len() + 1), self.branch()),
            3 if branches.len() > 1 => drop(branches.remove(at)),
            4 => branches.swap(0, at),
            5 => branches[at] = self.branch(),
            _ => {
                branches[at] = match branches[at] {
                    Branch::Tumble(old) => Branch::Tumble(seconds(old)),
                    Branch::Hop(old) => Branch::Hop(seconds(old)),
                    Branch::Session(old) => Branch::Session(seconds(old)),
                    Branch::Join(old) => Branch::Join(seconds(old)),
                    Branch::LeftJoin(old) => Branch::LeftJoin(seconds(old)),
                    Branch::Timeout(old) => Branch::Timeout(seconds(old)),
                    other => other,
                }
            }
        }
    }

    /// A statement, and another with one or two changes.
    fn edit(&mut self) -> [Statement; 2] {
        loop {
            let branches = (0..=self.below(3)).map(|_| self.branch()).collect();
            let old = Statement(branches, self.stage());
            let mut new = old.clone();
            (0..=self.below(2)).for_each(|_| self.change(&mut new));
            if old != new && old.has_distinct_labels() && new.has_distinct_labels() {
                return [old, new];
            }
        }
    }
}

impl Statement {
    /// Whether each kind of alert has one label.
    fn has_distinct_labels(&self) -> bool {
        let is_relabelled_over = self.0 == [Branch::Records] && self.1 == Stage::Over;
        let kinds = self.0.iter().map(std::mem::discriminant);
        !is_relabelled_over && HashSet::<_>::from_iter(kinds).len() == self.0.len()
    }

    fn sql(&self) -> String {
        let union = Vec::from_iter(self.0.iter().map(|it| it.sql())).join(" UNION ALL ");
        match self.1 {
            Stage::None => format!("INSERT INTO `out` SELECT b, id, one AS n FROM ({union})"),
            Stage::Over => format!("INSERT INTO `out` SELECT b, id, {} AS n FROM ({union})", sum("one + 1")),
            Stage::Tumble => format!(
                "INSERT INTO `out` SELECT CAST(window_end AS STRING) AS b, card AS id, SUM(one) AS n
                 FROM TUMBLE((SELECT * FROM ({union})), DESCRIPTOR(ts), INTERVAL '20' SECOND) GROUP BY card, window_start, window_end"
            ),
            Stage::First => format!(
                "INSERT INTO `out` SELECT b, id, one AS n FROM (SELECT *,
                 ROW_NUMBER() OVER (PARTITION BY card, b, id ORDER BY ts) AS place FROM ({union})) WHERE place = 1"
            ),
        }
    }
}

/// A label and an id.
type Alert = (String, i64);

struct Run {
    job: Job,
    tasks: &'static [i32],
}

impl Run {
    fn new(statement: &Statement, tasks: &'static [i32]) -> Run {
        let job = Job::new(tasks.len(), &statement.sql(), KEYS);
        Run { job, tasks }
    }

    /// One record for each second of event time. A card pays for at most eight seconds.
    fn send(&mut self, ids: Range<i64>) {
        for id in ids {
            let time = START_MS - 500_000 + id * 1000;
            let value = json!({"id": id, "card": id % 3 + id / 8 * 10, "one": 1, "ts": time});
            self.job.world.produce(&json!({
                "do": "send", "topic": "t", "partition": id % self.tasks.len() as i64, "timestamp": time,
                "value": value.to_string(),
            }));
            self.job.run(BOTH, usize::from(id % 4 == 0));
        }
        self.job.run(BOTH, 6);
    }

    /// The error is a refusal.
    fn edit(&mut self, statement: &Statement, keys: &str) -> Result<(), String> {
        let keys = format!("{KEYS} {keys}");
        self.job.start(self.tasks, &statement.sql(), &keys)
    }

    /// Sends the remaining records, and later ones that complete their rows.
    fn finish(mut self, first: i64) -> Vec<Alert> {
        self.send(first..RECORDS);
        self.send(400..404);
        self.job.run(BOTH, 14);
        let rows = self.job.rows(&["out"]);
        let alerts = rows
            .iter()
            .map(|row| (text(&row["b"]).to_owned(), number(&row["id"])));
        alerts.filter(|(_, id)| *id < 400).collect()
    }
}

/// Edits before record `at`, and restores the old statement if that is refused. Returns whether it was.
fn assert_once_or_refused([old, new]: &[Statement; 2], at: i64, tasks: &'static [i32]) -> bool {
    let mut run = Run::new(old, tasks);
    run.send(0..at);
    let refusal = run.edit(new, "").err();
    if let Some(refusal) = &refusal {
        assert!(
            refusal.contains("UNION ALL"),
            "{old:?} to {new:?}: {refusal}"
        );
        run.edit(old, "").unwrap();
    }
    let written = run.finish(at);
    let raised = |statement| BTreeSet::from_iter(Run::new(statement, tasks).finish(0));
    let mut expected = raised(old);
    assert!(!expected.is_empty(), "{old:?}");
    if refusal.is_none() {
        expected = &expected & &raised(new);
    }
    let counts = expected
        .iter()
        .map(|alert| (alert, written.iter().filter(|it| *it == alert).count()));
    let wrong = Vec::from_iter(counts.filter(|(_, count)| *count != 1));
    assert_eq!(wrong, [], "{old:?} to {new:?} at {at} with tasks {tasks:?}");
    refusal.is_some()
}

#[test]
fn an_edit_of_a_union_writes_each_alert_once_or_is_refused() {
    let failed = seeds("OTTLA_SQL_UNION_SEEDS", 30)
        .into_iter()
        .filter(|seed| {
            let mut draw = Draw(Random::new(*seed));
            let edit = draw.edit();
            let (at, tasks) = (80 + draw.below(30) as i64, &BOTH[..=draw.below(2)]);
            std::panic::catch_unwind(|| assert_once_or_refused(&edit, at, tasks)).is_err()
        });
    assert_eq!(
        Vec::from_iter(failed),
        [0_u64; 0],
        "replay a seed with OTTLA_SQL_UNION_SEEDS=1 OTTLA_SQL_FIRST=SEED"
    );
}

#[test]
fn only_edits_whose_rows_cannot_be_matched_are_refused() {
    use Branch::*;
    let (plain, over, first, tumble) = (Stage::None, Stage::Over, Stage::First, Stage::Tumble);
    // Both statements, and whether the edit is refused.
    type Case = (&'static [Branch], Stage, &'static [Branch], Stage, bool);
    let edits: &[Case] = &[
        (&[Unnest, Records], over, &[Over, Records], plain, false),
        (&[Over, Records], plain, &[Over], plain, false),
        (&[Even, Over], plain, &[Even], first, true),
        (&[Records, Over], tumble, &[LeftJoin(30)], tumble, true),
        (
            &[LeftJoin(10), Unnest],
            plain,
            &[Pair, Over, LeftJoin(10)],
            plain,
            true,
        ),
        (&[Records], over, &[Even, Records], over, false),
        (&[Records, Even], tumble, &[Over, Records], tumble, false),
        (&[Even], first, &[Records, Even], plain, false),
        (&[Even], plain, &[Hop(10), Even], first, false),
        (&[Over, Tumble(10)], plain, &[Over, Tumble(30)], over, false),
        (&[Records, Over], over, &[Hop(10), Records], over, false),
        (
            &[Join(10), Even],
            plain,
            &[Pair, Even, Join(10)],
            plain,
            false,
        ),
        (
            &[Timeout(30), Tumble(10)],
            plain,
            &[Session(30), Tumble(10)],
            plain,
            false,
        ),
        (
            &[Even, Session(10)],
            plain,
            &[Even, Session(30)],
            plain,
            false,
        ),
        (
            &[Even, LeftJoin(30)],
            over,
            &[Even, LeftJoin(10)],
            first,
            false,
        ),
        (
            &[Records, Over],
            over,
            &[Records, Over, Session(30)],
            over,
            true,
        ),
        (
            &[Records, Session(10)],
            over,
            &[Records, Session(30)],
            over,
            true,
        ),
        (&[Records, Over], plain, &[Over, Records], over, true),
        (&[Over, Join(30)], plain, &[Over, Join(30)], over, true),
        (
            &[LeftJoin(30), Even],
            plain,
            &[Even, LeftJoin(10)],
            plain,
            true,
        ),
        (&[Records], over, &[Hop(10), Records], over, true),
        (
            &[Records, Tumble(30)],
            tumble,
            &[Records, Even],
            tumble,
            true,
        ),
    ];
    for &(old, old_stage, new, new_stage, is_refused) in edits {
        let edit = [
            Statement(old.to_vec(), old_stage),
            Statement(new.to_vec(), new_stage),
        ];
        assert_eq!(
            assert_once_or_refused(&edit, 101, BOTH),
            is_refused,
            "{edit:?}"
        );
    }
}

#[test]
fn an_accepted_edit_of_a_union_writes_the_later_alerts() {
    let [old, new] =
        [10, 30].map(|gap| Statement(vec![Branch::Records, Branch::Session(gap)], Stage::Over));
    let mut run = Run::new(&old, BOTH);
    run.send(0..80);
    let refusal = run.edit(&new, "").unwrap_err();
    run.edit(&new, refusal.rsplit(' ').next().unwrap()).unwrap();
    run.edit(&new, "").unwrap();
    let [written, raised] = [run.finish(80), Run::new(&new, BOTH).finish(0)].map(|mut alerts| {
        alerts.retain(|(_, id)| *id >= 80);
        alerts.sort();
        alerts
    });
    assert!(raised.len() > 80);
    assert_eq!(written, raised);
}

#[test]
fn a_condition_can_change_if_two_unions_write_to_one_topic() {
    let inserts = [Branch::Join(10), Branch::Session(10)]
        .map(|it| Statement(vec![Branch::Records, it], Stage::Over).sql());
    let set = format!("EXECUTE STATEMENT SET BEGIN {}; END", inserts.join("; "));
    let mut run = Run {
        job: Job::new(2, &set, KEYS),
        tasks: BOTH,
    };
    for step in 1..8 {
        run.send(step * 10..step * 10 + 10);
        let edited = set.replace("x.id + 3", &format!("x.id + {}", 3 + step));
        assert_eq!(run.job.start(BOTH, &edited, KEYS), Ok(()), "{step}");
    }
}
