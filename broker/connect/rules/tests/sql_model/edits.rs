//! Edits at moments that few seeds reach. Each test decides which of two tasks runs.

use super::*;
use crate::job::{BOTH, Job};

const IN_ORDER: &str = "sql.emit=in-order sql.time.field=ts";
const PLAIN: &str = "INSERT INTO `out` SELECT id FROM t";

fn sum(value: &str, key: &str) -> String {
    format!(
        "SUM({value}) OVER (PARTITION BY {key} ORDER BY ts RANGE INTERVAL '1' MINUTE PRECEDING)"
    )
}

fn select(value: &str) -> String {
    format!("INSERT INTO `out` SELECT id, {value} AS n FROM t")
}

#[test]
fn a_delayed_event_in_flight_gives_its_row_or_is_late() {
    let (by_card, by_shop) = (select(&sum("one", "card")), select(&sum("one", "shop")));
    let two_keys = select(&format!("{} + {}", sum("one", "card"), sum("one", "shop")));
    let union = "FROM (SELECT id, card, one, ts FROM t UNION ALL SELECT id, card, one, ts FROM u)";
    let two_inputs = by_card.replace("FROM t", union);
    let edits: [[&str; 4]; 8] = [
        [&by_card, "", &by_shop, ""],
        [&by_card, IN_ORDER, &by_shop, IN_ORDER],
        [&by_card, "", &select(&sum("id", "card")), ""],
        [&by_card, IN_ORDER, &two_keys, ""],
        [&by_card, IN_ORDER, PLAIN, "sql.time.field=ts"],
        [&by_card, IN_ORDER, &two_inputs, "topics=t,u"],
        [&two_inputs, "topics=t,u", &by_card, IN_ORDER],
        [
            &two_inputs,
            "topics=t,u",
            &two_inputs.replace("card", "shop"),
            "topics=t,u",
        ],
    ];
    for [old, old_keys, new, new_keys] in edits {
        // The replay does not reach a record with the old Kafka timestamp.
        for (ages, is_second) in [
            ([20_000, 0], false),
            ([900_000; 2], false),
            ([20_000, 0], true),
        ] {
            let mut job = Job::with_events_in_flight(old, old_keys, 12, ages);
            if is_second {
                job.start(&[1], &old.replace("SUM(one)", "SUM(one + 1)"), old_keys)
                    .unwrap();
                job.run(&[1], 4);
                // The first task then finds that the second has a later epoch.
                job.start(BOTH, new, new_keys).unwrap();
                job.run(BOTH, 4);
            }
            job.start(BOTH, new, new_keys).unwrap();
            job.assert_each_record_once(
                &["out", "kept"],
                &format!("{old} to {new}, {ages:?} {is_second}"),
            );
        }
    }
}

#[test]
fn more_delayed_events_than_a_checkpoint_lists_are_late_once_full_only() {
    for key in ["card", "shop"] {
        let mut job =
            Job::with_events_in_flight(&select(&sum("one", "card")), "", 30_000, [900_000, 0]);
        job.start(BOTH, &select(&sum("id", key)), "").unwrap();
        job.run(BOTH, 300);
        job.assert_each_record_once(&["kept", "out"], key);
    }
}

#[test]
fn an_insert_without_state_writes_the_events_in_flight_when_another_changes_its_key() {
    let sql = |key| {
        format!(
            "EXECUTE STATEMENT SET BEGIN {PLAIN}; INSERT INTO u SELECT id, {} AS n FROM t; END",
            sum("one", key)
        )
    };
    let mut job = Job::with_events_in_flight(&sql("card"), "", 12, [0, 0]);
    job.start(BOTH, &sql("shop"), "").unwrap();
    job.assert_each_record_once(&["out"], "without state");
    job.assert_each_record_once(&["u"], "with state");
}

#[test]
fn events_are_kept_if_a_partition_without_a_checkpoint_repartitions_first() {
    let sql = select(&sum("one", "card"));
    for emit in ["sql.time.field=ts", IN_ORDER] {
        let keyed = format!("{emit} sql.key.field=card");
        let mut job = Job::new(2, &sql, &keyed);
        job.run(BOTH, 4);
        job.delete_changelog();
        job.start(&[1], &sql, &keyed).unwrap();
        job.run(&[1], 4);

        job.start(&[0], &sql, emit).unwrap();
        // The second task has the state of these cards.
        job.send(("t", 0), 6..12, [0, 0]);
        job.run(&[0], 4);
        for task in [1, 0, 1] {
            job.start(&[task], &sql, emit).unwrap();
            job.run(BOTH, 4);
        }
        job.assert_each_record_once(&["out"], emit);
    }
}

#[test]
fn a_table_is_not_kept_if_its_changes_in_flight_are_compacted() {
    let sql = |column| {
        format!(
            "CREATE TABLE t (id BIGINT, card BIGINT, one BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
               WITH ('connector' = 'kafka', 'topic' = 't');
             CREATE TABLE u (card BIGINT, shop BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts, PRIMARY KEY (card) NOT ENFORCED)
               WITH ('connector' = 'upsert-kafka', 'topic' = 'u');
             INSERT INTO `out` SELECT t.{column}, u.shop FROM t JOIN u FOR SYSTEM_TIME AS OF t.ts ON t.card = u.card"
        )
    };
    for tasks in [BOTH, &[0]] {
        let mut job = Job::new(2, &sql("id"), "topics=t,u");
        job.pay(1, 8);
        for _ in 0..2 {
            job.send(("u", 0), 0..12, [0, 0]);
            job.run(tasks, 4);
        }
        job.world
            .remove("r", &json!({"do": "compact", "topic": "u"}));
        let refusal = job.start(BOTH, &sql("one"), "topics=t,u").err();
        assert_eq!(
            refusal.map(|it| it.contains("compacted")),
            (tasks != BOTH).then_some(true)
        );
    }
}

#[test]
fn removing_a_column_needs_only_the_records_of_waiting_rows() {
    let new = select(&sum("one", "card"));
    let old = new.replace("id,", "id, shop,");
    let mut job = Job::new(2, &old, IN_ORDER);
    job.pay(1, 8);
    job.world.remove(
        "r",
        &json!({"do": "expire", "topic": "t", "before": i64::MAX}),
    );
    let refusal = job.start(BOTH, &new, IN_ORDER).unwrap_err();
    assert!(refusal.contains("are deleted"), "{refusal}");
    job.start(BOTH, &old, IN_ORDER).unwrap();
    job.run(BOTH, 50);
    job.start(BOTH, &new, IN_ORDER).unwrap();
    job.pay(1, 1);
    job.run(BOTH, 50);
    assert_eq!(job.column(&["out"], "n"), Vec::from_iter(1..=9));
}

/// The second task has no state. It takes the revert while the first has the frozen operator, which that then drops.
#[test]
fn a_revert_that_is_planned_just_as_the_replay_ends_reads_the_whole_frame() {
    let sql = |value| {
        select(&format!(
            "{} + 0 * {}",
            sum(value, "card"),
            sum("one", "shop")
        ))
    };
    for rounds in 0..12 {
        let mut job = Job::new(1, &sql("one"), "");
        job.world.client.kafka.borrow_mut().grow("t", 2);
        job.start(BOTH, &sql("one"), "").unwrap();
        job.pay(1, 8);
        job.run(BOTH, 30);
        job.world.client.fetch_records = 1;
        job.start(&[0], &sql("one + 0 * id"), "").unwrap();
        job.run(&[0], 8);
        job.world.client.fetch_records = 10_000;
        job.start(&[1], &sql("one + 0 * id"), "").unwrap();
        job.run(&[1], 3);
        job.start(&[1], &sql("one"), "").unwrap();
        job.run(&[0], rounds);
        job.start(BOTH, &sql("one"), "").unwrap();
        job.pay(1, 1);
        job.run(BOTH, 50);
        assert_eq!(job.column(&["out"], "n"), Vec::from_iter(1..=9), "{rounds}");
    }
}

#[test]
fn another_time_column_is_refused_until_it_is_accepted() {
    let over = select(&sum("one", "card"));
    let edits = [
        (
            &*over.replace("BY ts", "BY paid"),
            "changes the time column",
        ),
        (PLAIN, "sql.time.field"),
    ];
    for (new, cause) in edits {
        let mut job = Job::new(2, &over, IN_ORDER);
        job.pay(1, 8);
        let refusal = job.start(BOTH, new, "").unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
        job.start(BOTH, &over, IN_ORDER).unwrap();
        job.assert_each_record_once(&["out"], new);

        job.pay(1, 1);
        job.start(BOTH, new, refusal.rsplit(' ').next().unwrap())
            .unwrap();
        job.start(BOTH, new, "").unwrap();
        job.pay(1, 3);
        assert_eq!(job.column(&["out"], "id").last(), Some(&(job.sent - 1)));
    }
}

#[test]
fn an_edit_of_the_time_that_loses_nothing_is_not_refused() {
    let over = select(&sum("one", "card"));
    let typed = "sql.time.field=ts sql.columns=id~BIGINT,ts~TIMESTAMP";
    // The partitions, the old keys, the payments and the quiet rounds before the edit, and the edit.
    for (partitions, old_keys, payments, rounds, new, new_keys) in [
        (1, "", 8, 0, PLAIN, ""),
        (2, IN_ORDER, 8, 50, PLAIN, ""),
        (2, IN_ORDER, 8, 0, PLAIN, typed),
        (2, IN_ORDER, 0, 4, &*over.replace("BY ts", "BY paid"), ""),
    ] {
        let mut job = Job::new(partitions, &over, old_keys);
        job.pay(0, payments);
        job.run(BOTH, rounds);
        job.start(&BOTH[..partitions], new, new_keys).unwrap();
        job.pay(0, 2);
        job.assert_each_record_once(&["out"], &format!("{old_keys} to {new} {new_keys}"));
    }
}

/// Each record gives a row in both branches. The first does not wait.
#[test]
fn a_stage_after_a_union_can_come_and_go() {
    let second_branches = [
        format!("SELECT -1 - id, card, {}, ts FROM t", sum("one", "card")),
        "SELECT -1 - MAX(id), card, SUM(one), window_end FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' SECOND)
         GROUP BY card, window_start, window_end"
            .to_owned(),
    ];
    for second in second_branches {
        let union = format!("FROM (SELECT id, card, one, ts FROM t UNION ALL {second})");
        let sql = ["one".to_owned(), sum("one + 1", "card")]
            .map(|value| select(&value).replace("FROM t", &union));
        for (first, edits, payments) in [(0, 1, 1), (1, 1, 1), (0, 2, 0), (1, 2, 0), (0, 4, 1)] {
            let mut job = Job::new(2, &sql[first], "sql.time.field=ts");
            job.pay(1, 8);
            for edit in 1..=edits {
                job.start(BOTH, &sql[(first + edit) % 2], "sql.time.field=ts")
                    .unwrap();
                job.run(BOTH, 3);
                job.pay(1, payments);
            }
            job.run(BOTH, 80);
            assert_eq!(
                job.column(&["out"], "id"),
                Vec::from_iter(-job.sent..job.sent),
                "{second}: {first} {edits} {payments}"
            );
        }
    }
}
