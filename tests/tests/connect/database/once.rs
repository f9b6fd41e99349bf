//! Each record is one row, whatever happens to workers, connections, offsets and the database.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use nix::sys::signal::Signal;
use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, Topic};
use ottla_tests::random::Random;
use ottla_tests::within;
use serde_json::{Value, json};

use super::relay::{Step, relay};
use super::{connector, dead_letters, get, servers, started, status_with};
use crate::connect::postgres::Postgres;
use crate::connect::rest::{call, wait_for};
use crate::connect::scripted::outcome;
use crate::connect::search::{produce, wait_until};
use crate::connect::sinks::records;
use crate::connect::worker::Worker;

/// It has no key, so a repeated record would be a second row.
const TABLE: &str = "CREATE TABLE events (n int CHECK (n % 1000 <> 999))";
const COUNT: &str = "SELECT count(*), count(DISTINCT n) FROM events";

async fn events(broker: &Broker, partitions: i32) -> Connection {
    let mut connection = Connection::open(broker.address).await.unwrap();
    let topic = Topic {
        name: "events",
        partitions,
        configs: &[],
    };
    connection.create_topic(topic).await.unwrap();
    connection
}

async fn send(connection: &mut Connection, partition: i32, numbers: Range<usize>) {
    let records = numbers.map(|n| Record::of(format!(r#"{{"n":{n}}}"#).into_bytes(), now_ms()));
    let batch = Batch::plain(records.collect()).encode();
    assert_eq!(
        connection
            .produce("events", partition, batch)
            .await
            .unwrap()
            .error_code,
        0
    );
}

fn rows(postgres: &Postgres) -> usize {
    postgres.sql("SELECT count(*) FROM events").parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn kills_of_worker_and_database_leave_each_row_once() {
    const PARTITIONS: usize = 3;
    let kills: u64 =
        std::env::var("OTTLA_DATABASE_KILLS").map_or(30, |kills| kills.parse().expect("a number"));
    within(120 + 30 * kills, "kills", async {
        let broker = Broker::start_with(&[
            ("group.initial.rebalance.delay.ms", "0"),
            ("group.min.session.timeout.ms", "1000"),
        ])
        .await;
        let mut postgres = Postgres::start_private(&[]);
        postgres.sql(TABLE);
        let mut connection = events(&broker, PARTITIONS as i32).await;
        let keys = dead_letters("events") + "tasks.max=2\nottla.linger.ms=0\n";
        let settings = [
            ("consumer.session.timeout.ms", "2000"),
            ("consumer.heartbeat.interval.ms", "200"),
        ];
        let mut worker = Worker::prepare(
            broker.address,
            &settings,
            &[connector("events", &postgres.jdbc_url(), &keys)],
        );
        worker.start();
        send(&mut connection, 0, 0..1000).await;
        let (mut random, mut sent) = (Random::new(Random::seed()), 1000);
        for kill in 0..kills {
            // Records keep coming until some are written, and for a random time after that.
            let (before, mut left) = (rows(&postgres), 1 + random.below(30));
            let mut is_writing = false;
            while left > 0 {
                send(
                    &mut connection,
                    (sent / 100 % PARTITIONS) as i32,
                    sent..sent + 100,
                )
                .await;
                sent += 100;
                is_writing = is_writing || rows(&postgres) > before;
                left -= u64::from(is_writing);
                tokio::time::sleep(Duration::from_millis(if is_writing { 5 } else { 100 })).await;
            }
            if kill % 3 != 1 {
                worker.kill9();
                worker.start();
            }
            if kill % 3 != 0 {
                postgres.kill9();
                postgres.restart();
            }
        }
        wait_until("all offsets are committed", || {
            let lag = get(&worker, "events", "lag");
            let partitions = lag.as_array().map_or(&[][..], Vec::as_slice);
            partitions.len() == PARTITIONS
                && partitions
                    .iter()
                    .all(|partition| partition["committed"] == partition["end"])
        })
        .await;
        let good = sent - sent / 1000;
        assert_eq!(postgres.sql(COUNT), format!("{good}|{good}"));
        let letters = records(broker.address, "dead-events", sent / 1000).await;
        let letters = BTreeSet::from_iter(letters.into_iter().map(|letter| letter.value));
        assert_eq!(letters.len(), sent / 1000);
        println!("{kills} kills, {good} rows, {} dead letters", letters.len());
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_response_or_an_abandoned_transaction_repeats_no_row_full_only() {
    within(240, "lost responses", async {
        let (broker, postgres) = servers().await;
        postgres.sql(TABLE);
        let mut connection = events(&broker, 1).await;
        let commits = Arc::new(AtomicUsize::new(0));
        let counted = commits.clone();
        let address = relay(postgres.address(), move |query| {
            if !(query.contains("DO UPDATE") && query.ends_with("COMMIT")) {
                return Step::Send(query.to_owned());
            }
            // The first two are the claim and its repetition.
            match counted.fetch_add(1, Ordering::Relaxed) {
                0 | 2 => Step::LoseResponse,
                3 => Step::Abandon,
                _ => Step::Send(query.to_owned()),
            }
        });
        let url = format!(
            "jdbc:postgresql://{address}/{}?sslmode=disable",
            postgres.database
        );
        let mut worker = started(&broker, &[connector("events", &url, "")]);
        for end in [10, 20] {
            send(&mut connection, 0, end - 10..end).await;
            assert_eq!(outcome(&worker, "events", end).await, Ok(()));
        }
        assert_eq!(
            (&*postgres.sql(COUNT), commits.load(Ordering::Relaxed)),
            ("20|20", 5)
        );
        let terminated = "terminating connection due to administrator command";
        assert!(
            postgres.log().contains(terminated),
            "the abandoned session was not terminated"
        );
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_wakes_from_a_pause_is_fenced_full_only() {
    within(240, "a zombie", async {
        let (broker, postgres) = servers().await;
        postgres.sql(TABLE);
        let mut connection = events(&broker, 1).await;
        let file = |more| [connector("events", &postgres.jdbc_url(), more)];
        // It is paused with ten records that wait for their transaction.
        let mut zombie = started(&broker, &file("ottla.linger.ms=5000\n"));
        postgres.wait_for("SELECT epoch FROM ottla_connect_offsets", "1");
        send(&mut connection, 0, 0..10).await;
        let has_read = |line: &str| line.contains("record_read_total{") && line.ends_with(" 10");
        wait_until("the records are read", || {
            zombie.metrics().lines().any(has_read)
        })
        .await;
        zombie.signal(Signal::SIGSTOP);
        let mut successor = started(&broker, &file(""));
        send(&mut connection, 0, 10..20).await;
        assert_eq!(outcome(&successor, "events", 20).await, Ok(()));
        assert_eq!(successor.stop(), 0, "{}", successor.log());
        zombie.signal(Signal::SIGCONT);
        send(&mut connection, 0, 20..30).await;
        assert_eq!(outcome(&zombie, "events", 30).await, Ok(()));
        assert_eq!(postgres.sql(COUNT), "30|30");
        assert_eq!(zombie.stop(), 0, "{}", zombie.log());
    })
    .await;
}

/// Stops the connector, sets its offset or resets it, and resumes it.
fn move_offset(worker: &Worker, offset: Option<i64>) {
    call(worker, "PUT", "/connectors/events/stop", &Value::Null);
    wait_for(worker, "events", "STOPPED", &[]);
    let partition = json!({"kafka_topic": "events", "kafka_partition": 0});
    let (method, body) = match offset {
        Some(offset) => (
            "PATCH",
            json!({"offsets": [{"partition": partition, "offset": {"kafka_offset": offset}}]}),
        ),
        None => ("DELETE", Value::Null),
    };
    let (status, answer) = call(worker, method, "/connectors/events/offsets", &body);
    assert_eq!(status, 200, "{answer}");
    call(worker, "PUT", "/connectors/events/resume", &Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_follow_restores_moved_offsets_and_recreated_topics_full_only() {
    within(400, "offsets", async {
        let (broker, postgres) = servers().await;
        postgres.sql(TABLE);
        let mut connection = events(&broker, 1).await;
        let file = [connector("events", &postgres.jdbc_url(), "")];
        let mut worker = started(&broker, &file);
        send(&mut connection, 0, 0..10).await;
        postgres.wait_for(COUNT, "10|10");
        postgres.sql("CREATE TABLE backup AS TABLE ottla_connect_offsets");
        send(&mut connection, 0, 10..20).await;
        assert_eq!(outcome(&worker, "events", 20).await, Ok(()));

        // A restore ends all sessions. No new record is needed to notice it.
        postgres.sql(
            "BEGIN; DELETE FROM events WHERE n >= 10; DELETE FROM ottla_connect_offsets;
             INSERT INTO ottla_connect_offsets TABLE backup; COMMIT;
             SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()",
        );
        status_with(&worker, "events", "lost offsets 10 to 19");
        postgres.wait_for(COUNT, "20|20");

        move_offset(&worker, Some(15));
        postgres.wait_for(COUNT, "25|20");
        postgres.sql("TRUNCATE events");
        move_offset(&worker, None);
        postgres.wait_for(COUNT, "20|20");
        assert_eq!(outcome(&worker, "events", 20).await, Ok(()));

        postgres.sql("DELETE FROM ottla_connect_offsets");
        send(&mut connection, 0, 20..30).await;
        let trace = outcome(&worker, "events", 30).await.expect_err("no row");
        assert!(trace.contains("another database or an old backup"), "{trace}");
        move_offset(&worker, Some(20));
        postgres.wait_for(COUNT, "30|30");

        connection.delete_topic("events").await.unwrap();
        let mut connection = events(&broker, 1).await;
        send(&mut connection, 0, 30..35).await;
        postgres.wait_for(COUNT, "35|35");

        // Another cluster has a connector and a topic of the same names.
        let other = Broker::start_with(&[("group.initial.rebalance.delay.ms", "0")]).await;
        send(&mut events(&other, 1).await, 0, 35..38).await;
        let mut second = started(&other, &file);
        postgres.wait_for(COUNT, "38|38");
        send(&mut connection, 0, 38..40).await;
        postgres.wait_for(COUNT, "40|40");
        assert_eq!((worker.stop(), second.stop()), (0, 0));
        assert_eq!(postgres.sql(COUNT), "40|40");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_as_keys_stop_a_task_whose_log_has_lost_written_records() {
    within(240, "a truncated log", async {
        let (broker, postgres) = servers().await;
        postgres.sql("CREATE TABLE events (t text, p int, o bigint, n int, PRIMARY KEY (t, p, o))");
        let mut connection = events(&broker, 1).await;
        let keys = "insert.mode=upsert\npk.mode=kafka\npk.fields=t,p,o\n";
        let mut worker = started(&broker, &[connector("events", &postgres.jdbc_url(), keys)]);
        send(&mut connection, 0, 0..3).await;
        assert_eq!(outcome(&worker, "events", 3).await, Ok(()));
        worker.stop();

        // As if the brokers had been restored to a time before two more records.
        postgres.sql(
            "INSERT INTO events VALUES ('events', 0, 3, 3), ('events', 0, 4, 4);
             UPDATE ottla_connect_offsets SET next_offset = 5, last_record = '4:lost'",
        );
        let rows = "SELECT string_agg(n::text, ' ' ORDER BY o) FROM events";
        // The log first ends before the written offsets, and then beyond them.
        send(&mut connection, 0, 10..11).await;
        worker.start();
        status_with(&worker, "events", "can have the keys of other rows");
        worker.stop();
        send(&mut connection, 0, 11..13).await;
        worker.start();
        status_with(&worker, "events", "can have the keys of other rows");
        assert_eq!(postgres.sql(rows), "0 1 2 3 4");

        postgres.sql("DELETE FROM events WHERE o >= 3");
        move_offset(&worker, Some(3));
        postgres.wait_for(rows, "0 1 2 10 11 12");
    })
    .await;
}

/// The next task looks for a truncation if the leader has changed between the group's offset and the table's.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_is_committed_at_once_and_the_table_names_a_last_record_without_a_row() {
    within(240, "a new leader", async {
        let (mut broker, postgres) = servers().await;
        postgres.sql(
            "CREATE TABLE parents (n int PRIMARY KEY); INSERT INTO parents VALUES (1);
             CREATE TABLE events (n int REFERENCES parents)",
        );
        events(&broker, 1).await;
        let keys = dead_letters("events") + "max.retries=1000\n";
        let mut worker = Worker::prepare(
            broker.address,
            &[("offset.flush.interval.ms", "3600000")],
            &[connector("events", &postgres.jdbc_url(), &keys)],
        );
        worker.start();
        let progress =
            "SELECT next_offset, split_part(last_record, ':', 1) FROM ottla_connect_offsets";
        postgres.wait_for(progress, "0|");
        broker.kill9();
        broker.restart().await;

        // The tombstone becomes a dead letter, and the last row waits for its parent.
        let values = [Some(r#"{"n":1}"#), None, Some(r#"{"n":3}"#)];
        let mut connection = Connection::open(broker.address).await.unwrap();
        let batch = values.map(|value| (Some("key"), value, now_ms()));
        produce(&mut connection, "events", &batch).await;
        postgres.wait_for(progress, "2|1");
        assert_eq!(outcome(&worker, "events", 2).await, Ok(()));
        postgres.sql("INSERT INTO parents VALUES (3)");
        postgres.wait_for(COUNT, "2|2");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_is_a_problem_with_few_attempts_and_bounded_memory_full_only() {
    const RECORDS: usize = 200_000;
    within(400, "an outage", async {
        let (broker, mut postgres) = (Broker::start().await, Postgres::start_private(&[]));
        postgres.sql("CREATE TABLE events (n int)");
        let mut connection = events(&broker, 1).await;
        let budget = [("ottla.connect.memory.bytes", "67108864")];
        let mut worker = Worker::prepare(
            broker.address,
            &budget,
            &[connector("events", &postgres.jdbc_url(), "")],
        );
        worker.start();
        send(&mut connection, 0, 0..1000).await;
        postgres.wait_for(COUNT, "1000|1000");
        postgres.kill9();
        for first in (1000..RECORDS).step_by(1000) {
            send(&mut connection, 0, first..first + 1000).await;
        }
        status_with(&worker, "events", "destination_unavailable");
        let metrics = worker.metrics();
        let metric = |name: &str| -> usize {
            let line = metrics
                .lines()
                .find(|line| !line.starts_with('#') && line.contains(name));
            line.and_then(|line| line.rsplit(' ').next()?.parse().ok())
                .expect(name)
        };
        assert!((3..30).contains(&metric("total_retries{")), "{metrics}");
        assert!(metric("record_read_total{") < RECORDS / 2, "{metrics}");
        postgres.restart();
        postgres.wait_for(COUNT, &format!("{RECORDS}|{RECORDS}"));
        let is_well = || {
            !get(&worker, "events", "status")
                .to_string()
                .contains("destination_unavailable")
        };
        wait_until("the problem ends", is_well).await;
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}
