//! Change events, and tables that someone else has defined.

use ottla_tests::client::Connection;
use ottla_tests::within;
use serde_json::{Value, json};

use super::{WITH_SCHEMAS, connector, dead_letters, fill, optional, servers, with_schema};
use crate::connect::postgres::USER;
use crate::connect::scripted::outcome;
use crate::connect::search::{NOON_MS, produce};
use crate::connect::sinks::records;
use crate::connect::worker::Worker;

const MARK: &str = "__debezium_unavailable_value";

fn event(id: i64, op: &str, after: Value) -> (String, String) {
    let named = |field: &str, kind: &str, name: &str| json!({"field": field, "type": kind, "optional": true, "name": format!("io.debezium.{name}")});
    let mut place = named("place", "struct", "data.geometry.Point");
    place["fields"] = json!([
        optional("x", "double"),
        optional("y", "double"),
        optional("wkb", "bytes"),
        optional("srid", "int32")
    ]);
    let fields = json!([
        optional("n", "int32"),
        optional("twice", "int32"),
        optional("serial", "int32"),
        {"field": "status", "type": "string", "optional": true, "default": "active", "parameters": {"__debezium.source.column.name": "Sta tus"}},
        {"field": "ints", "type": "array", "optional": true, "items": {"type": "int32"}},
        named("tags", "string", "data.Json"),
        named("at", "int64", "time.NanoTimestamp"),
        place,
    ]);
    let row =
        |name: &str| json!({"field": name, "type": "struct", "optional": true, "fields": fields});
    let source =
        json!({"field": "source", "type": "struct", "fields": [optional("table", "string")]});
    let envelope = [
        row("before"),
        row("after"),
        source,
        optional("op", "string"),
    ];
    let schema = json!({"type": "struct", "name": "shop.public.Docs.Envelope", "fields": envelope});
    let payload = json!({"after": after, "source": {"table": "Docs"}, "op": op});
    let key = with_schema(&[(optional("id", "int32"), json!(id))]);
    (
        key,
        json!({"schema": schema, "payload": payload}).to_string(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn change_events_and_strings_fit_existing_tables() {
    within(240, "change events", async {
        let (broker, postgres) = servers().await;
        let unchanged = json!({
            "n": 2, "twice": 0, "serial": 9, "status": null, "ints": MARK.as_bytes(), "tags": json!({MARK: MARK}).to_string(),
            "at": 1_772_366_400_123_456_789_i64, "place": {"x": 1.5, "y": 2.0}
        });
        let events = [
            event(1, "r", json!({"n": 1, "status": "new", "ints": [1, 2], "tags": r#"{"a":"b"}"#})),
            event(2, "c", json!({})),
            event(1, "u", unchanged.clone()),
            event(2, "d", Value::Null),
            (event(2, "d", Value::Null).0, String::new()),
            event(3, "c", unchanged),
        ];
        fill(&broker, "shop.public.Docs", &events).await;
        fill(&broker, "lines", &[("", "hello")]).await;
        let long = "n".repeat(63);
        let long_names = ["a", "b"].map(|end| ("", with_schema(&[(optional(&format!("{long}{end}"), "string"), json!(end))])));
        fill(&broker, "long", &long_names).await;
        postgres.sql(
            r#"CREATE EXTENSION hstore;
             CREATE TABLE docs (id int PRIMARY KEY, n int, twice int GENERATED ALWAYS AS (2 * n) STORED,
               serial int GENERATED ALWAYS AS IDENTITY, "sta tus" text DEFAULT 'own', ints int[], tags hstore, at timestamp, place point);
             CREATE TABLE confluent (record_value text); CREATE TABLE released ("recordValue" text); CREATE TABLE folded (recordvalue text)"#,
        );
        let url = postgres.jdbc_url();
        let replica = "topics=shop.public.Docs\nkey.converter=JsonConverter\ninsert.mode=upsert\ndelete.enabled=true\nottla.allow.rounding=true\n";
        let debezium = |name: &str, more: &str| {
            let class = "connector.class=io.debezium.connector.jdbc.JdbcSinkConnector\nprimary.key.mode=record_key";
            connector(name, &url, &format!("{replica}{class}\nconnection.username={USER}\n{}{more}", dead_letters(name)))
        };
        let unwrap = "pk.mode=record_key\nauto.create=true\ntable.name.format=unwrapped\nreplace.null.with.default=false\n\
                      transforms=unwrap\ntransforms.unwrap.type=io.debezium.transforms.ExtractNewRecordState\n";
        let mut connectors = vec![
            debezium("existing", "collection.name.format=${source.table}\n"),
            debezium("created", "schema.evolution=basic\n"),
            debezium("absent", "table.name.format=absent\n"),
            connector("unwrapped", &url, &format!("{replica}{WITH_SCHEMAS}{unwrap}")),
            connector("long", &url, &format!("auto.create=true\nauto.evolve=true\ntable.name.format={long}_table\n")),
        ];
        let tables = ["confluent", "released", "folded"];
        connectors.extend(tables.map(|name| {
            connector(name, &url, &format!("topics=lines\nvalue.converter=StringConverter\nauto.evolve=true\ntable.name.format={name}\n"))
        }));
        // Debezium's connectors inherit the worker's converter.
        let settings = [("value.converter.schemas.enable", "true"), ("ottla.connect.restart.delay.ms", "0")];
        let mut worker = Worker::prepare(broker.address, &settings, &connectors);
        worker.start();
        for name in ["existing", "created", "unwrapped"] {
            assert_eq!(outcome(&worker, name, events.len()).await, Ok(()), "{name}");
        }
        for name in tables {
            assert_eq!(outcome(&worker, name, 1).await, Ok(()), "{name}");
            assert_eq!(postgres.sql(&format!("TABLE {name}")), "hello");
        }
        for (name, cause) in [("absent", "schema.evolution=basic"), ("long", "differ only after")] {
            let trace = outcome(&worker, name, 2).await.expect_err(name);
            assert!(trace.contains(cause), "{trace}");
        }
        let created = r#"1|2|0|9|NULL|{1,2}|{"a": "b"}|2026-03-01 12:00:00.123457"#;
        for (query, rows) in [
            ("TABLE docs", r#"1|2|4|1|NULL|{1,2}|"a"=>"b"|2026-03-01 12:00:00.123457|(1.5,2)"#),
            (r#"SELECT id, n, twice, serial, "sta tus", ints, tags, at FROM shop_public_docs"#, created),
            ("SELECT id, n, twice, serial, status, ints, tags, at FROM unwrapped WHERE id < 3", created),
            (&format!("SELECT {long} FROM {long}"), "a"),
        ] {
            assert_eq!(postgres.sql(query), rows);
        }
        let letters = records(broker.address, "dead-existing", 1).await;
        assert_eq!(Vec::from_iter(letters.iter().map(|letter| letter.key.as_deref())), [Some(events[5].0.as_bytes())]);

        // The running task has left this column out so far.
        postgres.sql("ALTER TABLE docs ALTER twice DROP EXPRESSION");
        let (key, value) = event(1, "u", json!({"n": 3, "twice": 7}));
        let mut connection = Connection::open(broker.address).await.unwrap();
        produce(&mut connection, "shop.public.Docs", &[(Some(&key), Some(&value), NOON_MS)]).await;
        postgres.wait_for("SELECT n, twice FROM docs", "3|7");
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}
