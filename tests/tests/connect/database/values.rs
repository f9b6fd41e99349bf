//! A value is stored exactly, or its record is a bad record.

use ottla_tests::within;
use serde_json::{Value, json};

use super::{WITH_SCHEMAS, connector, dead_letters, fill, optional, servers, started, with_schema};
use crate::connect::scripted::outcome;
use crate::connect::sinks::records;

const BAD: &str = "a dead letter";

/// A column's type, a JSON value, and the stored value as text.
const CELLS: &[(&str, &str, &str)] = &[
    ("smallint", "-32768", "-32768"),
    ("smallint", "32768", BAD),
    ("int", "1.0e3", "1000"),
    ("int", "1.5", BAD),
    ("int", r#""12""#, "12"),
    ("int", r#""two""#, BAD),
    ("bigint", "9223372036854775807", "9223372036854775807"),
    ("numeric(5,2)", "999.990", "999.99"),
    ("numeric(5,2)", "1.239", BAD),
    ("numeric(5,2)", "1000", BAD),
    ("numeric(3,-2)", "1200", "1200"),
    ("numeric(3,-2)", "1250", BAD),
    (
        "numeric",
        "123456789012345678901234567890.10",
        "123456789012345678901234567890.10",
    ),
    ("numeric", r#""NaN""#, "NaN"),
    ("money", "-1.5", "-$1.50"),
    ("money", "1.005", BAD),
    ("money", r#""NaN""#, BAD),
    ("price", "1.25", "1.25"),
    ("price", "1.255", BAD),
    ("price[]", "[1.25,null]", "{1.25,NULL}"),
    ("price[]", "[1.255]", BAD),
    ("real", "0.1", "0.1"),
    ("real", "16777217", BAD),
    ("real", "0.123456789", BAD),
    ("real", "1e-50", BAD),
    (
        "float8",
        "1.7976931348623157e308",
        "1.7976931348623157e+308",
    ),
    ("float8", "9007199254740993", BAD),
    ("bool", "true", "true"),
    ("bool", "2", BAD),
    ("varchar(3)", r#""äöü""#, "äöü"),
    ("varchar(3)", r#""abc ""#, BAD),
    ("char(3)", r#""abc""#, "abc"),
    ("char(3)", r#""a ""#, BAD),
    (
        "name",
        r#""0123456789012345678901234567890123456789012345678901234567890123""#,
        BAD,
    ),
    ("text", r#""a\tb\\N'\"\\.""#, "a\tb\\N'\"\\."),
    ("text", r#""\\N""#, "\\N"),
    ("text", r#""""#, ""),
    ("text", r#""a\u0000b""#, BAD),
    ("text", r#"{"a":[1.50]}"#, r#"{"a":[1.50]}"#),
    (
        "text[]",
        r#"["NULL","a\"\\,{",""]"#,
        r#"{"NULL","a\"\\,{",""}"#,
    ),
    ("varchar(1)[]", r#"["a "]"#, BAD),
    ("int[]", "[[1,2],[3,4]]", "{{1,2},{3,4}}"),
    ("int[]", "[[1],[2,3]]", BAD),
    ("bytea", r#""\\x""#, "\\x5c78"),
    ("jsonb", r#""{\"a\":1}""#, r#"{"a": 1}"#),
    ("jsonb", r#"["\u0000"]"#, BAD),
    ("jsonb", r#""123""#, r#""123""#),
    ("jsonb", r#""null""#, r#""null""#),
    ("jsonb", r#""{cut""#, BAD),
    (
        "hstore",
        r#"{"a\"=>":"\\,","b":null}"#,
        r#""b"=>NULL, "a\"=>"=>"\\,""#,
    ),
    (
        "hstore[]",
        r#"["{\"a\":\"NULL\"}"]"#,
        r#"{"\"a\"=>\"NULL\""}"#,
    ),
    ("point", r#"{"x":0.1,"y":-2e30}"#, "(0.1,-2e+30)"),
    (
        "uuid",
        r#""A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11""#,
        "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
    ),
    ("tsvector", r#""'a""#, BAD),
    ("tsquery", r#""a &""#, BAD),
    ("jsonpath", r#""$.""#, BAD),
    ("hstore", r#""a""#, BAD),
    ("ltree", r#""a..b""#, BAD),
    ("mood", r#""calm""#, "calm"),
    ("mood", r#""other""#, BAD),
    ("pair", r#""(1.255,2)""#, BAD),
    ("bit(3)", r#""101""#, "101"),
    ("bit(3)", r#""1011""#, BAD),
    ("date", r#""2026-03-01""#, "2026-03-01"),
    ("date", r#""2026-03-01T10:00:00Z""#, BAD),
    ("date", "20000", BAD),
    ("time(0)", r#""10:00:01""#, "10:00:01"),
    ("time(0)", r#""10:00:01.5""#, BAD),
    ("time", r#""10:00:00+02:00""#, BAD),
    ("timetz", r#""10:00:00-02:30""#, "10:00:00-02:30"),
    (
        "timestamp",
        r#""2026-03-01T12:00:00.123456+02:00""#,
        "2026-03-01 10:00:00.123456",
    ),
    ("timestamp", r#""2026-03-01T12:00:00.1234567""#, BAD),
    ("timestamp", r#""2026-03-01T12:00:00.0000000001""#, BAD),
    ("timestamp", r#""now""#, BAD),
    ("timestamp(0)", "1772366401500", BAD),
    ("timestamptz", "-315619200001", "1959-12-31 23:59:59.999+00"),
    ("timestamptz", "1772366400", BAD),
    ("timestamptz", r#""20260301""#, "2026-03-01 00:00:00+00"),
    ("timestamptz", "1772366400000000", BAD),
    (
        "timestamptz",
        r#""-0043-03-15T12:00:00Z""#,
        "0044-03-15 12:00:00+00 BC",
    ),
    (
        "timestamptz",
        r#""+12000-01-01T00:00:00Z""#,
        "12000-01-01 00:00:00+00",
    ),
    (
        "interval",
        r#""P1Y-2DT100H0.5S""#,
        "1 year -2 days +100:00:00.5",
    ),
    (
        "tsrange",
        r#""[2026-03-01 10:00:00.5,)""#,
        r#"["2026-03-01 10:00:00.5",)"#,
    ),
    ("tsrange", r#""[2026-03-01 10:00:00.1234567,)""#, BAD),
    ("tsrange", r#""[2026-03-01 10:00:00+02,)""#, BAD),
    ("tstzrange", r#""[2026-03-01 10:00:00,)""#, BAD),
    ("interval(0)", r#""PT0.5S""#, BAD),
    ("interval day to minute", r#""P1DT2M""#, "1 day 00:02:00"),
    ("interval day to minute", r#""PT2S""#, BAD),
    ("interval year", r#""P13M""#, BAD),
];

/// Through COPY and through an upsert, which parse values differently.
#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_its_column_would_change_is_a_bad_record() {
    within(240, "values", async {
        let (broker, postgres) = servers().await;
        let cells = CELLS.iter().enumerate();
        let record = |(id, (_, value, _)): (usize, &(&str, &str, &str))| (id.to_string(), format!(r#"{{"id":{id},"c{id}":{value}}}"#));
        fill(&broker, "cells", &Vec::from_iter(cells.clone().map(record))).await;
        let columns = String::from_iter(cells.clone().map(|(id, (kind, ..))| format!(", c{id} {kind}")));
        postgres.sql(&format!(
            "CREATE DOMAIN price AS numeric(5,2); CREATE TYPE mood AS ENUM ('calm'); CREATE TYPE pair AS (a price, b int);
             CREATE EXTENSION hstore; CREATE EXTENSION ltree;
             CREATE TABLE insert (id int PRIMARY KEY{columns}); CREATE TABLE upsert (LIKE insert INCLUDING ALL)"
        ));
        let modes = ["insert", "upsert"];
        let connectors = modes.map(|mode| {
            let keys = format!("topics=cells\ntable.name.format={mode}\ninsert.mode={mode}\npk.mode=record_value\npk.fields=id\n");
            connector(mode, &postgres.jdbc_url(), &(keys + &dead_letters(mode)))
        });
        let mut worker = started(&broker, &connectors);
        for mode in modes {
            assert_eq!(outcome(&worker, mode, CELLS.len()).await, Ok(()));
            let queries = cells.clone().map(|(id, _)| {
                format!("SELECT '=' || coalesce((SELECT coalesce(c{id}::text, 'NULL') FROM {mode} WHERE id = {id}), '{BAD}');")
            });
            let stored = postgres.sql(&String::from_iter(queries));
            let letters = records(broker.address, &format!("dead-{mode}"), 1).await;
            assert_eq!(stored.lines().count(), CELLS.len());
            for ((id, (kind, value, expected)), found) in cells.clone().zip(stored.lines()) {
                let is_letter = letters.iter().any(|letter| letter.key.as_deref() == Some(id.to_string().as_bytes()));
                assert_eq!((&found[1..], is_letter), (*expected, *expected == BAD), "{mode}: {value} as {kind}");
            }
        }
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_created_table_has_the_logical_types_of_the_schema() {
    within(240, "created types", async {
        let (broker, postgres) = servers().await;
        let named = |kind: &str, name: &str| json!({"type": kind, "name": name});
        let debezium = |kind: &str, name: &str| named(kind, &format!("io.debezium.{name}"));
        let decimal = json!({"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}});
        let mut variable = debezium("struct", "data.VariableScaleDecimal");
        variable["fields"] = json!([optional("scale", "int32"), optional("value", "bytes")]);
        let mut day = debezium("int32", "time.Date");
        day["field"] = json!("day");
        let uuid = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
        let (local, zoned) = ("timestamp without time zone", "timestamp with time zone");
        let cells = [
            (json!({"type": "int8"}), json!(-128), "smallint", "-128"),
            (json!({"type": "float"}), json!(0.1), "real", "0.1"),
            (json!({"type": "bytes"}), json!("AP8="), "bytea", "\\x00ff"),
            (decimal, json!("AJw="), "numeric", "1.56"),
            (variable, json!({"scale": 3, "value": "AJw="}), "numeric", "0.156"),
            (named("int64", "org.apache.kafka.connect.data.Timestamp"), json!(1), local, "1970-01-01 00:00:00.001"),
            (debezium("int64", "time.MicroTimestamp"), json!(-1), local, "1969-12-31 23:59:59.999999"),
            (debezium("int64", "time.MicroTimestamp"), json!(9_223_372_036_825_200_000_i64), local, "infinity"),
            (debezium("string", "time.ZonedTimestamp"), json!("2026-03-01T13:00:00+01:00"), zoned, "2026-03-01 12:00:00+00"),
            (debezium("int64", "time.MicroTime"), json!(86_400_000_000_i64), "time without time zone", "24:00:00"),
            (debezium("int64", "time.MicroDuration"), json!(-1_500_000), "interval", "-00:00:01.5"),
            (debezium("string", "data.Uuid"), json!(uuid), "uuid", uuid),
            (debezium("string", "data.Json"), json!("[1]"), "jsonb", "[1]"),
            (json!({"type": "array", "items": debezium("int32", "time.Date")}), json!([1]), "date[]", "{1970-01-02}"),
            (json!({"type": "struct", "fields": [day]}), json!({"day": 1}), "jsonb", r#"{"day": "1970-01-02"}"#),
        ];
        let fields = cells.iter().enumerate().map(|(index, (schema, value, ..))| {
            let mut schema = schema.clone();
            schema["field"] = json!(format!("c{index}"));
            (schema, value.clone())
        });
        let too_long = [64, 65].map(|length| (optional(&"n".repeat(length), "int32"), Value::Null));
        fill(&broker, "types", &[("good", with_schema(&Vec::from_iter(fields))), ("long", with_schema(&too_long))]).await;
        let keys = format!("{WITH_SCHEMAS}auto.create=true\nauto.evolve=true\n");
        let mut worker = started(&broker, &[connector("types", &postgres.jdbc_url(), &keys)]);
        let trace = outcome(&worker, "types", 2).await.expect_err("two long names");
        assert!(trace.contains("two fields would have the column"), "{trace}");
        let queries = (0..cells.len()).map(|index| format!("SELECT pg_typeof(c{index}), c{index} FROM types;"));
        let expected = Vec::from_iter(cells.iter().map(|(.., kind, text)| format!("{kind}|{text}")));
        assert_eq!(Vec::from_iter(postgres.sql(&String::from_iter(queries)).lines()), expected);
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}
