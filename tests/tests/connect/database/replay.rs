//! A replayed dead letter never undoes a later record of its row.

use std::process::Stdio;

use ottla_tests::batch::{Batch, Record};
use ottla_tests::broker::Broker;
use ottla_tests::client::Connection;
use ottla_tests::within;

use super::{UPSERT, connector, dead_letters, fill, servers, started};
use crate::connect::identity::{eventually, grow};
use crate::connect::postgres::Postgres;
use crate::connect::replay::{command, replay};
use crate::connect::rest::wait_for;
use crate::connect::scripted::outcome;
use crate::connect::search::{NOON_MS, produce};
use crate::connect::worker::Worker;

/// Its status is too long for the table, until the column is widened.
const LONG: &str = r#"{"status":"long"}"#;
const OK: &str = r#"{"status":"ok"}"#;

fn start(broker: &Broker, postgres: &Postgres, name: &str, more: &str) -> Worker {
    postgres.sql(&format!(
        "CREATE TABLE {name} (id int PRIMARY KEY, status varchar(2) CHECK (status <> 'never'))"
    ));
    let more = format!("{more}{}", dead_letters(name));
    started(broker, &[connector(name, &postgres.jdbc_url(), &more)])
}

fn widen(postgres: &Postgres, table: &str) {
    postgres.sql(&format!("ALTER TABLE {table} ALTER status TYPE text"));
}

fn rows(table: &str) -> String {
    format!("SELECT string_agg(id || '=' || status, ' ' ORDER BY id) FROM {table}")
}

#[track_caller]
fn assert_replay(worker: &Worker, name: &str, more: &[&str], succeeds: bool, lines: &[&str]) {
    let (succeeded, text) = replay(worker, name, more);
    let has_lines = lines.iter().all(|line| text.contains(line));
    assert!(
        succeeded == succeeds && has_lines,
        "{text}\n{}",
        worker.log()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn superseded_letters_are_skipped_and_the_others_written_in_order() {
    within(240, "superseded letters", async {
        let (broker, postgres) = servers().await;
        let records = [
            ("1", LONG),
            ("2", LONG),
            ("3", LONG),
            ("4", LONG),
            ("5", LONG),
            ("6", LONG),
            ("1", OK),
            ("2", ""),
            ("3", r#"{"status":"longer"}"#),
            ("4", r#"{"status":"never"}"#),
            ("5", "no JSON"),
        ];
        fill(&broker, "t", &records).await;
        let worker = start(&broker, &postgres, "t", UPSERT);
        assert_eq!(outcome(&worker, "t", 11).await, Ok(()));
        widen(&postgres, "t");

        // Its later letter is not selected, so it stays for the next replay.
        let third = ["--where", "offset=2"];
        assert_replay(&worker, "t", &third, true, &["1 dead letters were skipped"]);
        assert_eq!(postgres.sql(&rows("t")), "1=ok");
        let lines = [
            "9 dead letters selected, 0 left, 2 failed again",
            "2 dead letters were skipped",
        ];
        assert_replay(&worker, "t", &[], false, &lines);
        assert_eq!(
            postgres.sql(&rows("t")),
            "1=ok 3=longer 4=long 5=long 6=long"
        );

        // The connector runs again, and supersedes a letter that has failed twice.
        let mut connection = Connection::open(broker.address).await.unwrap();
        produce(&mut connection, "t", &[(Some("4"), Some(OK), NOON_MS)]).await;
        assert_eq!(outcome(&worker, "t", 12).await, Ok(()));
        let lines = [
            "2 dead letters selected, 0 left, 1 failed again",
            "1 dead letters were skipped",
        ];
        assert_replay(&worker, "t", &[], false, &lines);
        assert_eq!(postgres.sql(&rows("t")), "1=ok 3=longer 4=ok 5=long 6=long");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn letters_are_checked_by_transformed_key_across_changes_of_the_topic_full_only() {
    within(240, "changed topics", async {
        let (broker, postgres) = servers().await;
        let row = |id: i32, status: &str| format!(r#"{{"n":{id},"status":"{status}"}}"#);
        let records = [1, 2, 3, 4].map(|id| ("", row(id, "long")));
        fill(&broker, "added", &records).await;
        // The records that `grow` adds have the ids 20 and 21, and no status.
        let keys = "insert.mode=upsert\npk.mode=record_value\npk.fields=id\n\
                    transforms=id\ntransforms.id.type=org.apache.kafka.connect.transforms.ReplaceField$Value\n\
                    transforms.id.renames=n:id\nconsumer.override.metadata.max.age.ms=500\n";
        let worker = start(&broker, &postgres, "added", keys);
        assert_eq!(outcome(&worker, "added", 4).await, Ok(()));
        grow(&broker, 2).await;
        let mut connection = Connection::open(broker.address).await.unwrap();
        let moved = Batch::plain(vec![Record::of(row(2, "ok"), NOON_MS + 1)]).encode();
        let response = connection.produce("added", 1, moved).await;
        assert_eq!(response.unwrap().error_code, 0);
        postgres.wait_for(&rows("added"), "2=ok");
        connection.delete_records("added", 0, 1).await.unwrap();
        widen(&postgres, "added");

        let lines = ["1 dead letters were skipped", "1 dead letters were not replayed", "no longer have their records"];
        assert_replay(&worker, "added", &["--to", "3"], false, &lines);
        assert_eq!(postgres.sql(&rows("added")), "2=ok 3=long");

        connection.delete_topic("added").await.unwrap();
        fill(&broker, "added", &[("", row(5, "ok"))]).await;
        produce(&mut connection, "added", &[(None, Some(row(4, "ok").as_str()), NOON_MS + 1)]).await;
        postgres.wait_for(&rows("added"), "2=ok 3=long 4=ok 5=ok");
        assert_replay(&worker, "added", &[], false, &lines);
        assert_eq!(postgres.sql(&rows("added")), "2=ok 3=long 4=ok 5=ok");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_arrives_during_a_replay_wins_also_after_a_kill_full_only() {
    within(240, "records during a replay", async {
        let (broker, postgres) = servers().await;
        fill(&broker, "t", &[("1", LONG), ("2", LONG), ("3", LONG)]).await;
        let mut worker = start(&broker, &postgres, "t", UPSERT);
        assert_eq!(outcome(&worker, "t", 3).await, Ok(()));
        widen(&postgres, "t");
        postgres.sql(
            "CREATE TABLE held AS SELECT generate_series(1, 2) AS id;
             CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
               WHILE NEW.id IN (SELECT id FROM held) LOOP PERFORM pg_sleep(0.05); END LOOP; RETURN NEW; END $$;
             CREATE TRIGGER hold BEFORE INSERT ON t FOR EACH ROW WHEN (NEW.status = 'long') EXECUTE FUNCTION hold()",
        );
        let waiting = "FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND datname = current_database()";
        let held = async || (postgres.sql(&format!("SELECT count(*) {waiting}")) == "1").then_some(());
        let mut connection = Connection::open(broker.address).await.unwrap();

        let mut running = command(&worker, "t", &["--to", "1"]).stdout(Stdio::null()).spawn().unwrap();
        eventually("the first letter is being written", held).await;
        produce(&mut connection, "t", &[(Some("1"), Some(OK), NOON_MS)]).await;
        wait_for(&worker, "t", "PAUSED", &["PAUSED"]);
        postgres.sql("DELETE FROM held WHERE id = 1");
        assert!(running.wait().unwrap().success());
        assert_eq!(outcome(&worker, "t", 4).await, Ok(()));
        assert_eq!(postgres.sql(&rows("t")), "1=ok");

        let mut running = command(&worker, "t", &[]).stdout(Stdio::null()).spawn().unwrap();
        eventually("the other letters are being written", held).await;
        running.kill().unwrap();
        running.wait().unwrap();
        worker.kill9();
        postgres.sql("DELETE FROM held");
        produce(&mut connection, "t", &[(Some("2"), None, NOON_MS)]).await;
        worker.start();
        assert_eq!(outcome(&worker, "t", 5).await, Ok(()));
        assert_replay(&worker, "t", &[], true, &["1 dead letters were skipped"]);
        assert_eq!(postgres.sql(&rows("t")), "1=ok 3=long");
    })
    .await;
}
