//! The offsets table of a release, ahead of the connector's consumer group. See ../../../fixtures/README.md.

use ottla_tests::within;

use super::*;
use crate::connect::identity::{create, produce, wait_for_commit};
use crate::upgrade::fixture::{self, Fixture, LEVEL_TWO};

const ARCHIVE: &str = "connect-database";
/// The connector, its topic and its table.
const NAME: &str = "events";
const SETTINGS: &[(&str, &str)] = &[("log.retention.ms", "-1")];
/// The group's offset.
const COMMITTED: i64 = 4;
/// The offset in the table.
const WRITTEN: i64 = 10;

/// Returns the statements that create a table of the public schema again, with its rows.
fn dump(postgres: &Postgres, table: &str) -> String {
    postgres.sql(&format!(
        "SELECT format('CREATE TABLE {table} (%s);', string_agg(part, ', ')) FROM (
           (SELECT format('%I %s', attname, format_type(atttypid, atttypmod))
              || CASE WHEN attnotnull THEN ' NOT NULL' ELSE '' END AS part
            FROM pg_attribute WHERE attrelid = '{table}'::regclass AND attnum > 0 ORDER BY attnum)
           UNION ALL
           SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = '{table}'::regclass AND contype = 'p'
         ) AS parts;
         SELECT format('INSERT INTO {table} SELECT (%L::{table}).*;', t) FROM {table} AS t"
    ))
}

/// Runs the connector until it has committed this offset.
async fn deliver(broker: &Broker, postgres: &Postgres, end: i64) {
    let mut worker = started(broker, &[connector(NAME, &postgres.jdbc_url(), "")]);
    wait_for_commit(broker, NAME, end).await;
    assert_eq!(worker.stop(), 0, "{}", worker.log());
    let counts = postgres.sql("SELECT count(*), count(DISTINCT n) FROM events");
    assert_eq!(counts, format!("{end}|{end}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sink_continues_after_the_offset_in_its_table() {
    for fixture in Fixture::at_both_levels(LEVEL_TWO, ARCHIVE) {
        within(240, ARCHIVE, async {
            let (mut broker, postgres) = (Broker::prepare(SETTINGS), Postgres::start());
            postgres.sql(fixture.expected["dump"].as_str().expect("statements"));
            fixture.restore(1, &mut broker);
            fixture.start(&mut broker).await;
            produce(&broker, NAME, 0, WRITTEN..WRITTEN + 5).await;
            deliver(&broker, &postgres, WRITTEN + 5).await;
            let offsets = postgres.sql("SELECT next_offset FROM ottla_connect_offsets");
            assert_eq!(offsets, (WRITTEN + 5).to_string());
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the fixtures of a release: see tests/fixtures/README.md"]
async fn write_fixtures() {
    let (broker, postgres) = (Broker::start_with(SETTINGS).await, Postgres::start());
    // Without a key, a repeated record is a second row.
    postgres.sql("CREATE TABLE events (n int)");
    create(&broker, NAME, 0..COMMITTED).await;
    deliver(&broker, &postgres, COMMITTED).await;
    produce(&broker, NAME, 0, COMMITTED..WRITTEN).await;
    // The state after a crash between the database's commit and the group's.
    let snapshot = broker.data().with_file_name("snapshot");
    broker.snapshot(&snapshot);
    deliver(&broker, &postgres, WRITTEN).await;
    let statements = [NAME, "ottla_connect_offsets"].map(|table| dump(&postgres, table));
    fixture::save(ARCHIVE, &[snapshot], json!({"dump": statements.join("\n")}));
}
