//! Rows per second, as a ratio to `psql`'s COPY of the same rows.

use std::fmt::Write;
use std::fs::File;
use std::time::{Duration, Instant};

use ottla_tests::broker::Broker;
use ottla_tests::within;
use serde_json::Value;

use super::connector;
use crate::connect::postgres::Postgres;
use crate::connect::speed::{event, fill};
use crate::connect::worker::Worker;

const ROUNDS: usize = 3;
const BUDGET_BYTES: u64 = 256 << 20;
const COLUMNS: [&str; 8] = [
    "id", "at", "user", "country", "amount", "ok", "path", "text",
];
const TABLE: &str = r#"DROP TABLE IF EXISTS events; CREATE TABLE events (id text PRIMARY KEY, at bigint, "user" text,
    country varchar(8), amount numeric(12,2), ok bool, path text, text text); CHECKPOINT"#;

/// Seconds from the sink's claim of its partition until the last row is committed. One session waits for both, so
/// that polling costs little.
fn sink_seconds(postgres: &Postgres, name: &str, rows: usize) -> f64 {
    let wait = |condition: &str| {
        postgres.sql(&format!(
            "DO $$ BEGIN WHILE NOT EXISTS (SELECT FROM ottla_connect_offsets WHERE consumer_group = 'connect-{name}' \
             AND {condition}) LOOP PERFORM pg_sleep(0.005); END LOOP; END $$; SELECT extract(epoch FROM clock_timestamp())"
        ))
    };
    while postgres.try_sql("TABLE ottla_connect_offsets").is_err() {
        std::thread::sleep(Duration::from_millis(5));
    }
    let [began, ended] = ["true", &format!("next_offset = {rows}")]
        .map(|condition| wait(condition).parse::<f64>().unwrap());
    ended - began
}

/// `make bench-connect`
#[tokio::test(flavor = "multi_thread")]
#[ignore = "prints figures and finds no faults"]
async fn rows_against_copy() {
    let rows = std::env::var("OTTLA_DATABASE_ROWS")
        .map_or(500_000, |rows| rows.parse().expect("a number"));
    within(1800, "the database sink's speed", async {
        let (broker, postgres) = (Broker::start().await, Postgres::start_private(&[]));
        fill(&broker, rows, event).await;
        let mut text = String::new();
        for number in 0..rows {
            let event: Value = serde_json::from_str(&event(number)).unwrap();
            let cells = COLUMNS.map(|name| event[name].as_str().map_or(event[name].to_string(), str::to_owned));
            writeln!(text, "{}", cells.join("\t")).unwrap();
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let digest = "SELECT count(*), sum(hashtext(events::text)) FROM events";
        let (mut ratios, mut peak) = ([0.0; ROUNDS], 0);
        for (round, ratio) in ratios.iter_mut().enumerate() {
            postgres.sql(TABLE);
            let began = Instant::now();
            let mut psql = postgres.psql();
            psql.arg("--command=COPY events FROM STDIN").stdin(File::open(file.path()).unwrap());
            assert!(psql.status().unwrap().success());
            let (copy, expected) = (began.elapsed().as_secs_f64(), postgres.sql(digest));

            postgres.sql(TABLE);
            let (name, budget) = (format!("round-{round}"), BUDGET_BYTES.to_string());
            let connectors = [connector(&name, &postgres.jdbc_url(), "topics=events\n")];
            let mut worker = Worker::prepare(broker.address, &[("ottla.connect.memory.bytes", &budget)], &connectors);
            worker.start();
            let sink = sink_seconds(&postgres, &name, rows);
            (*ratio, peak) = (copy / sink, peak.max(worker.peak_resident_bytes()));
            let [copy, sink, cpu] = [copy, sink, worker.cpu_seconds()].map(|seconds| rows as f64 / seconds);
            println!("COPY {copy:.0} rows/s, sink {sink:.0} rows/s and {cpu:.0} rows per CPU second");
            assert_eq!(worker.stop(), 0, "{}", worker.log());
            assert_eq!(postgres.sql(digest), expected);
        }
        ratios.sort_by(f64::total_cmp);
        println!(
            "database sink, median of {ROUNDS}: {:.2}x psql's COPY (target: at least 0.7); peak memory {} MiB of {} MiB",
            ratios[ROUNDS / 2],
            peak >> 20,
            BUDGET_BYTES >> 20
        );
    })
    .await;
}
