//! What needs no database. `tests/tests/connect/database/` has the rest.

mod debezium;
mod values;

use std::sync::Arc;

use ottla_connect::config::Props;
use ottla_connect::converter::read_json;
use ottla_connect::data::{RawRecord, SchemaAndValue, SinkRecord, TimestampType};
use ottla_connect::rotate::Commit;
use ottla_connect::sink::{Assigned, Source, TopicPartition};
use ottla_connect_sdk::clients::egress_policy::Guard;
use ottla_connect_sdk::sinks::change::{Change, Effect};
use proptest::prelude::*;
use tokio_postgres::config::SslMode;

use super::DatabaseConnector;
use super::batch::{escape, unescape};
use super::change::change_of;
use super::config::Config;
use super::number::Number;
use super::offsets::Progress;
use super::partition::{Partition, Restart};
use super::row::Field;
use super::sql::Dialect;
use super::table::ColumnType;
use super::url::JdbcUrl;
use super::value;

const URL: &str = "jdbc:postgresql://db.example.com/shop";

fn props(text: &str) -> Props {
    let pairs = text
        .split_whitespace()
        .filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

fn guarded(url: &str, more: &str, guard: &Guard) -> Result<Config, String> {
    let props = props(&format!("connection.url={url} connection.user=me {more}"));
    Config::of(DatabaseConnector::Jdbc, &props, guard).map_err(|error| error.message)
}

fn config(url: &str, more: &str) -> Result<Config, String> {
    guarded(url, more, &Guard::default())
}

#[test]
fn urls_name_hosts_database_and_login() {
    for (url, hosts, database) in [
        ("jdbc:postgresql://a/b", "a:5432", "b"),
        ("jdbc:postgresql://a:1/", "a:1", "me"),
        ("jdbc:postgresql:shop", "localhost:5432", "shop"),
        (
            "jdbc:postgresql://[::1],B:2/my%20db?ssl",
            "[::1]:5432 b:2",
            "my db",
        ),
        ("jdbc:redshift://a/dev;ssl=false", "a:5439", "dev"),
    ] {
        let endpoint = config(url, "").expect(url).endpoint;
        let found: Vec<_> = endpoint.hosts.iter().map(ToString::to_string).collect();
        assert_eq!(
            (&*found.join(" "), endpoint.login.get_dbname()),
            (hosts, Some(database))
        );
    }
    let url = format!("{URL}?user=you&password=a%26b;c%2B&reWriteBatchedInserts=true");
    let login = config(&url, "connection.password=other")
        .unwrap()
        .endpoint
        .login;
    assert_eq!(
        (login.get_user(), login.get_password()),
        (Some("you"), Some(&b"a&b;c+"[..]))
    );
    let url = "jdbc:postgresql://c.x.eu-west-1.redshift.amazonaws.com:5439/dev";
    assert_eq!(config(url, "").unwrap().dialect, Dialect::Redshift);
}

#[test]
fn tls_follows_the_drivers_properties() {
    const TRUSTING: &str = "?ssl=true&sslfactory=org.postgresql.ssl.NonValidatingFactory";
    for (query, expected) in [
        ("", (SslMode::Prefer, false, false)),
        ("?ssl=true", (SslMode::Require, true, true)),
        ("?sslmode=require", (SslMode::Require, false, false)),
        (
            "?sslMode=require&sslrootcert=/ca",
            (SslMode::Require, true, false),
        ),
        ("?sslmode=verify-ca", (SslMode::Require, true, false)),
        (
            "?ssl=true&sslmode=disable",
            (SslMode::Disable, false, false),
        ),
        (TRUSTING, (SslMode::Require, false, false)),
    ] {
        let tls = config(&format!("{URL}{query}"), "")
            .expect(query)
            .endpoint
            .tls;
        assert_eq!(
            (tls.mode, tls.verifies_chain, tls.verifies_host),
            expected,
            "{query}"
        );
    }
    assert!(
        config("jdbc:redshift://a/b", "")
            .unwrap()
            .endpoint
            .tls
            .verifies_host
    );
}

#[test]
fn what_is_not_supported_is_refused_by_name() {
    for (url, more, expected) in [
        ("jdbc:mysql://a/b?password=hunter22", "", "jdbc:postgresql:"),
        ("jdbc:redshift:iam://a:b/c", "", "IAM"),
        (
            "jdbc:postgresql://me:hunter22@a/b",
            "",
            "not before the host",
        ),
        ("jdbc:postgresql://a/b?password=x&hunter22", "", "%26"),
        ("jdbc:postgresql://a/b?socketFactory=x", "", "socketFactory"),
        ("jdbc:postgresql://a/b?sslmode=strict", "", "sslmode"),
        ("jdbc:postgresql://a/b?useSSL=true", "", "useSSL"),
        (URL, "connection.SSLMode=require", "connection.SSLMode"),
        (URL, "dialect.name=MySqlDatabaseDialect", "dialect.name"),
        (URL, "insert.mode=UPSERT", "pk.mode"),
        (URL, "delete.enabled=true pk.mode=kafka", "record_key"),
        (URL, "pk.mode=kafka pk.fields=a,b", "three columns"),
        (
            URL,
            "table.name.format=ottla_connect_offsets",
            "offsets table",
        ),
        (URL, "table.types=SYNONYM", "table.types"),
        (URL, "csfle.enabled=true", "csfle.enabled"),
        (
            URL,
            "jdbc.credentials.provider.class=com.example.Vault",
            "jdbc.credentials",
        ),
        (URL, "db.timezone=Mars/Olympus", "db.timezone"),
    ] {
        let error = config(url, more).err().expect(expected);
        assert!(
            error.contains(expected) && !error.contains("hunter22"),
            "{error}"
        );
    }
    let guard = Guard {
        allowed_hosts: vec!["a".into()],
        ..Guard::default()
    };
    assert!(guarded("jdbc:postgresql://a/b", "", &guard).is_ok());
    assert!(guarded("jdbc:postgresql://a,other/b", "", &guard).is_err());
}

#[test]
fn a_topic_names_its_table() {
    let (long, short) = ("é".repeat(32), format!("\"{}\"", "é".repeat(31)));
    for (more, topic, expected) in [
        ("", "Orders", Ok(r#""Orders""#)),
        ("", "shop.public.orders", Ok(r#""public"."orders""#)),
        ("", "a\";drop", Ok(r#""a"";drop""#)),
        (
            "table.name.format=s.\"${topic}\"",
            "a.b",
            Ok(r#""s"."a.b""#),
        ),
        ("quote.sql.identifiers=NEVER", "Orders", Ok(r#""orders""#)),
        ("table.name.normalize=true", "a.b-c", Ok(r#""a_b_c""#)),
        ("topics.to.tables.mapping=a:s.b", "a", Ok(r#""s"."b""#)),
        ("", "server.public.orders", Err("table.name.format")),
        ("", &long, Ok(short.as_str())),
        ("", "pg_authid", Err("catalog")),
        (
            "transforms.t.type=io.confluent.connect.transforms.ExtractTopic$Value",
            "a.b",
            Ok(r#""a.b""#),
        ),
    ] {
        match (config(URL, more).unwrap().table_name(topic), expected) {
            (Ok(table), Ok(expected)) => assert_eq!(table.to_string(), expected),
            (Err(error), Err(expected)) => assert!(error.contains(expected), "{error}"),
            (found, _) => panic!("{topic}: {found:?}"),
        }
    }
}

#[test]
fn topics_do_not_share_a_table_because_their_names_are_shortened() {
    let long = "t".repeat(63);
    for topics in [
        format!("{long}a,{long}b"),
        format!("{long},{long}b"),
        format!("{long}a.t,{long}b.t"),
    ] {
        let error = config(URL, &format!("topics={topics}"))
            .err()
            .expect(&topics);
        assert!(error.contains("differ only after the 63 bytes"), "{error}");
        assert!(config(URL, &format!("topics={topics} table.name.format={long}x")).is_ok());
    }
}

fn record(offset: i64, value: &'static str) -> Arc<RawRecord> {
    Arc::new(RawRecord {
        topic: "t".into(),
        partition: 0,
        offset,
        timestamp: None,
        timestamp_type: TimestampType::NoTimestamp,
        key: None,
        value: Some(value.into()),
        headers: Vec::new(),
    })
}

/// Opens the partition and commits its epoch.
fn opened(committed: &Commit, end_offset: i64, intact_end: Option<i64>) -> Partition {
    let partition = TopicPartition {
        topic: "t".into(),
        partition: 0,
    };
    let assigned = Assigned {
        partition,
        committed: committed.clone(),
        cluster_id: None,
    };
    let source = Source {
        topic_id: Some("id".into()),
        end_offset: Some(end_offset),
        intact_end,
        ..Source::default()
    };
    let mut partition = Partition::open(1, &assigned, source);
    assert!(partition.claim().is_none(), "it claims before it is fenced");
    partition.pre_commit();
    partition.committed();
    partition
}

/// The group's commit at offset 10, and the table's row at offset 20.
fn crashed() -> (Commit, Progress) {
    let mut first = opened(
        &Commit {
            offset: 0,
            metadata: String::new(),
        },
        20,
        None,
    );
    first.granted(first.claim().unwrap().start).unwrap();
    first.take(&record(9, "old"));
    let to = first.advance(false).unwrap().to;
    first.advanced(to);
    let commit = first.pre_commit().unwrap();
    first.take(&record(19, "old"));
    (commit, first.advance(false).unwrap().to)
}

#[test]
fn written_records_are_skipped_unless_the_log_has_replaced_them() {
    let (commit, row) = crashed();
    let mut same = opened(&commit, 30, None);
    let start = same.claim().unwrap().start;
    assert_eq!((&start.run, start.epoch), (&row.run, row.epoch + 1));
    same.granted(row.clone()).unwrap();
    assert_eq!(same.is_written(&record(19, "old")), Ok(true));
    assert_eq!(same.is_written(&record(20, "new")), Ok(false));

    let mut replaced = opened(&commit, 30, Some(15));
    replaced.granted(row.clone()).unwrap();
    replaced.pass(19);
    assert_eq!(replaced.pre_commit(), None);
    assert!(replaced.is_written(&record(19, "new")).is_err());
    let commit = replaced.pre_commit().unwrap();
    let start = opened(&commit, 30, None).claim().unwrap().start;
    assert!(start.offset == 15 && start.run != row.run, "{start:?}");
}

#[test]
fn a_row_beyond_the_end_of_the_log_is_believed_only_the_second_time() {
    let (commit, row) = crashed();
    let mut first = opened(&commit, 15, None);
    assert_eq!(first.granted(row.clone()), Err(Restart(None)));
    let commit = first.pre_commit().unwrap();
    assert_eq!(opened(&commit, 20, None).granted(row.clone()), Ok(()));
    let mut second = opened(&commit, 15, Some(15));
    assert!(matches!(second.granted(row), Err(Restart(Some(_)))));
    assert_eq!(second.pre_commit().unwrap().offset, 15);
}

#[test]
fn metadata_of_another_offset_or_topic_begins_a_new_run() {
    let (commit, row) = crashed();
    let moved = Commit {
        offset: 3,
        ..commit.clone()
    };
    let mirrored = Commit {
        metadata: commit.metadata.replace(":id", ":other"),
        ..commit
    };
    for commit in [moved, mirrored] {
        let claim = opened(&commit, 30, None).claim().unwrap();
        assert!(claim.start.run != row.run && !claim.has_advanced);
        assert_eq!(claim.start.offset, commit.offset);
    }
}

proptest! {
    #[test]
    fn any_url_is_read_or_refused(pieces in prop::collection::vec("[/:,?&;=@%\\[\\]é1a]|//|::1|ssl|%00", 0..16)) {
        for scheme in ["postgresql", "redshift"] {
            if let Ok(url) = JdbcUrl::parse(&format!("jdbc:{scheme}:{}", pieces.concat())) {
                prop_assert!(url.hosts.iter().all(|host| host.port > 0 && !host.name.contains(['/', '@'])));
            }
        }
    }

    #[test]
    fn a_number_keeps_its_value(text in "[-+]?[0-9]{0,9}\\.?[0-9]{0,6}([eE]-?[0-9]{1,2})?") {
        let (number, float) = (Number::parse(&text), text.parse::<f64>().ok());
        prop_assert_eq!(number.as_ref().map(|number| number.to_string().parse().unwrap()), float);
        if let Some((number, float)) = number.zip(float) {
            prop_assert!(number.is_kept_by(float));
        }
    }

    #[test]
    fn escaped_text_is_one_cell_and_reads_back(text in "[\\\\\t\n\rNtné.]{0,8}") {
        let mut cell = text.clone();
        escape(&mut cell, 0).unwrap();
        prop_assert!(!cell.contains(['\t', '\n', '\r']));
        let read = unescape(&cell);
        prop_assert_eq!(read.as_deref(), Some(&*text));
    }
}

#[test]
fn money_follows_the_databases_locale() {
    let config = config(URL, "").unwrap();
    for (one, amount, expected) in [
        ("$1.00", "-1.25", Some("-1.25")),
        ("1,00 €", "1234.5", Some("1234,5")),
        ("1,00 €", "1.255", None),
        ("KD 1.000", "1.255", Some("1.255")),
        ("￥1", "100.0", Some("100")),
        ("￥1", "1.25", None),
    ] {
        let value = read_json(amount.as_bytes()).unwrap();
        let field = Field::new("amount", None, &value);
        let mut text = String::new();
        let written = value::write(&field, &ColumnType::money(one), &config, &mut text);
        assert_eq!(written.ok().map(|_| &*text), expected, "{amount} as {one}");
    }
}

/// The change of a record with this key and value in JSON.
fn change(more: &str, topic: &str, key: &str, value: &str) -> Option<Change> {
    let raw = RawRecord {
        topic: topic.into(),
        partition: 0,
        offset: 0,
        timestamp: None,
        timestamp_type: TimestampType::NoTimestamp,
        key: None,
        value: None,
        headers: Vec::new(),
    };
    let [key, value] =
        [key, value].map(|json| SchemaAndValue::schemaless(read_json(json.as_bytes()).unwrap()));
    change_of(config(URL, more).unwrap())?(&SinkRecord::new(Arc::new(raw), key, value, Vec::new()))
}

#[test]
fn records_change_one_row_if_table_and_primary_key_are_equal() {
    let by_key =
        |topic, key| change("insert.mode=upsert pk.mode=record_key", topic, key, "{}").expect(key);
    let row = by_key("t", r#"{"a":10,"b":"x"}"#);
    for same in [
        r#"{"b":"x","a":10}"#,
        r#"{"a":10.0,"b":"x"}"#,
        r#"{"a":"10","b":"x"}"#,
    ] {
        assert_eq!(by_key("t", same), row);
    }
    assert_ne!(by_key("t", r#"{"a":"010","b":"x"}"#), row);
    assert_ne!(by_key("t", r#"{"a":10,"b":"X"}"#), row);
    assert_ne!(by_key("u", r#"{"a":10,"b":"x"}"#), row);
    assert_eq!(
        by_key("t", r#"{"a":"0A0B0C0D-0000-4000-8000-00000000000E"}"#),
        by_key("t", r#"{"a":"0a0b0c0d-0000-4000-8000-00000000000e"}"#)
    );
    let by_value = "insert.mode=update pk.mode=record_value pk.fields=a,b table.name.format=t";
    assert_eq!(
        change(by_value, "u", "1", r#"{"a":10,"b":"x","c":1}"#),
        Some(row)
    );
}

#[test]
fn inserts_change_no_row_unless_the_sink_also_deletes() {
    let effect = |more: &str, value| change(more, "t", r#"{"id":1}"#, value).map(|c| c.effect);
    for more in ["", "pk.mode=record_key", "insert.mode=upsert pk.mode=kafka"] {
        assert!(change_of(config(URL, more).unwrap()).is_none(), "{more}");
    }
    let deletes = "pk.mode=record_key delete.enabled=true";
    assert_eq!(effect(deletes, "{}"), Some(Effect::Add));
    assert_eq!(effect(deletes, "null"), Some(Effect::Remove));
    assert_eq!(
        effect(&format!("{deletes} insert.mode=upsert"), "null"),
        Some(Effect::Overwrite)
    );
    assert_eq!(
        effect(
            "pk.mode=record_key insert.mode=upsert handle.tombstone=true",
            "null"
        ),
        None
    );
}
