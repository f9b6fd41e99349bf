//! The text that a value has for a column.

use ottla_connect::converter::read_json;
use ottla_connect::data::Value;
use proptest::prelude::*;

use super::{URL, config};
use crate::database::config::Config;
use crate::database::number::Number;
use crate::database::row::Field;
use crate::database::sql::Dialect;
use crate::database::table::ColumnType;
use crate::database::value::{self, Unfit};

const REDSHIFT: &str = "jdbc:redshift://a/b";
const ROUNDING: &str = "ottla.allow.rounding=true";

fn written(config: &Config, column: &str, value: &Value) -> Result<String, Unfit> {
    let column = match column {
        "numeric(4,2)" => ColumnType::Numeric(Some((4, 2))),
        name => ColumnType::of(name, -1, Dialect::Postgres),
    };
    let mut text = String::new();
    value::write(&Field::new("at", None, value), &column, config, &mut text).map(|_| text)
}

/// Each line has a column's type, a JSON value, and its text or `!` and a part of the error.
fn check(keys: &str, lines: &str) {
    let config = config(URL, keys).unwrap();
    for line in lines.lines() {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        let found = written(&config, cells[0], &read_json(cells[1].as_bytes()).unwrap());
        match cells[2].strip_prefix('!') {
            Some(part) => assert!(
                found.as_ref().is_err_and(|why| why.contains(part)),
                "{line}: {found:?}"
            ),
            None => assert_eq!(found.as_deref(), Ok(cells[2]), "{line}"),
        }
    }
}

#[test]
fn times_follow_the_configured_zone() {
    check(
        "db.timezone=Europe/Paris",
        r#"timestamp | "2026-07-01T12:00:00Z" | 2026-07-01 14:00:00.000000
        timestamp | "2026-07-01 12:00:00" | 2026-07-01 12:00:00.000000
        timestamptz | "2026-01-01 12:00:00.000001" | 2026-01-01 11:00:00.000001+00
        timestamptz | "20260101T1200" | 2026-01-01 11:00:00.000000+00
        timestamptz | "2026-03-29 02:30:00" | !does not exist
        date | "2026-01-01" | 2026-01-01"#,
    );
}

#[test]
fn an_ambiguous_time_needs_a_unit() {
    check(
        "",
        r#"timestamp | 1772366400000 | 2026-03-01 12:00:00.000000
        timestamp | "1772366400000" | 2026-03-01 12:00:00.000000
        timestamp | 253402300799000 | 9999-12-31 23:59:59.000000
        timestamp | 0 | 1970-01-01 00:00:00.000000
        timestamp | "20260301" | 2026-03-01 00:00:00.000000
        timestamp | "20260301T120000.5+0100" | 2026-03-01 11:00:00.500000
        timestamp | "20260230" | !ottla.timestamp.unit
        timestamp | "20260301120000" | !TimestampConverter
        timestamp | 20260301120000 | !TimestampConverter
        timestamp | 20260301 | !TimestampConverter
        timestamp | 1772366400 | !ottla.timestamp.unit
        timestamp | 1772366400.5 | !ottla.timestamp.unit
        timestamp | -315619200 | !ottla.timestamp.unit
        timestamp | 253402300799 | !ottla.timestamp.unit
        timestamp | 1772366400000000 | !ottla.timestamp.unit"#,
    );
    check(
        "ottla.timestamp.unit=SECONDS timestamp.fields.list=at",
        r#"timestamp | 1772366400.5 | 2026-03-01 12:00:00.500000
        timestamp | 20260301 | 1970-08-23 11:51:41.000000
        timestamp | "20260301" | !TimestampConverter
        date | "20260301" | 2026-03-01
        timestamp | 1772366400000 | !years 1 to 9999"#,
    );
    check(
        "ottla.timestamp.unit=milliseconds",
        "timestamp | -1 | 1969-12-31 23:59:59.999000",
    );
    check(
        "timestamp.fields.list=at",
        "timestamp | 1772366400000001 | 2026-03-01 12:00:00.000001
        timestamp | 1772366400000 | !ottla.timestamp.unit",
    );
    check(
        "timestamp.fields.list=at timestamp.precision.mode=microseconds ottla.timestamp.unit=seconds",
        "timestamp | 1500 | 1970-01-01 00:00:00.001500",
    );
}

#[test]
fn excess_precision_is_rounded_only_with_the_key_that_its_error_names() {
    let rounded = r#"numeric(4,2) | 0.30000000000000004 | 0.3
        numeric(4,2) | -9.995 | -10
        numeric(4,2) | 99.995 | !too large
        int2 | 2.5 | 3
        int2 | 32767.5 | !16 bits
        float4 | 16777217 | 1.6777216e7
        float4 | 1e-50 | 0e0
        timestamp | "2026-03-01T12:00:00.123456789Z" | 2026-03-01 12:00:00.123457
        timestamp | "1969-12-31T23:59:59.9999995" | 1970-01-01 00:00:00.000000
        timestamp | 1772366400000.0000001 | 2026-03-01 12:00:00.000000
        date | "1969-12-31T23:00:00" | 1969-12-31
        time | "10:00:00.0000004" | 10:00:00.000000
        interval | "PT-0.0000005S" | +0 mons +0 days -00:00:00.000001
        tsrange | "[2026-03-01 10:00:00.1234567,)" | [2026-03-01 10:00:00.1234567,)"#;
    check(ROUNDING, rounded);
    for line in rounded.lines() {
        check(
            "",
            &format!("{}| !{ROUNDING}", line.rsplit_once('|').unwrap().0),
        );
    }
    check(
        ROUNDING,
        "float4 | 1e39 | !too large\nchar | \"ab\" | !2 bytes",
    );
}

#[test]
fn a_string_stays_a_string_unless_it_is_a_document() {
    check(
        "",
        r#"jsonb | "123" | "123"
        jsonb | "null" | "null"
        jsonb | "" | ""
        jsonb | "[1]" | [1]"#,
    );
    check("ottla.json.strings=parse", r#"jsonb | "123" | 123"#);
    check("ottla.json.strings=keep", r#"jsonb | "[1]" | "[1]""#);
}

#[test]
fn objects_become_hstores_and_points() {
    check(
        "",
        r#"hstore | "{\"a\":\"b\",\"c\":null}" | "a"=>"b","c"=>NULL
        hstore | "{a=>b" | {a=>b
        hstore | [1] | !cannot hold
        point | {"x":1.5,"y":2,"wkb":"AQ==","srid":null} | (1.5,2)
        point | {"x":1,"y":2,"srid":4326} | !srid
        point | {"x":1} | !no y"#,
    );
}

#[test]
fn super_takes_only_json_within_redshifts_limits() {
    let staged = "ottla.redshift.s3.bucket=staging ottla.redshift.s3.region=eu-west-1 \
        ottla.redshift.s3.endpoint=http://127.0.0.1:9 aws.access.key.id=dummy aws.secret.access.key=dummy";
    let string = |piece: &str, count: usize| format!("[\"{}\"]", piece.repeat(count));
    let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
    let large = "ottla.redshift.large.strings=true";
    for (keys, text, error) in [
        ("", "{cut".to_owned(), Some("not JSON")),
        ("", string("\\ud800", 1), Some("not JSON")),
        ("", nested(1000), None),
        ("", nested(1001), Some("levels")),
        ("", string("]", 65_531), None),
        ("", string("a", 65_532), Some("ottla.redshift.s3.bucket")),
        (staged, string("\\\"", 65_535), None),
        (staged, string("é", 32_768), Some(large)),
        (large, string("é", 32_768), None),
        (large, string("a", 16_000_000), Some("16000000")),
    ] {
        let found = written(
            &config(REDSHIFT, keys).unwrap(),
            "super",
            &text.as_str().into(),
        );
        match error {
            Some(part) => assert!(found.is_err_and(|why| why.contains(part)), "{text:.20}"),
            None => assert!(found.is_ok_and(|found| found == text), "{text:.20}"),
        }
    }
}

proptest! {
    #[test]
    fn rounding_equals_that_of_integers(digits in "-?[04599]{1,8}", scale in -5_i64..6) {
        let (count, step) = (digits.parse::<i64>().unwrap(), 10_i64.pow((5 - scale) as u32));
        let expected = (count + count.signum() * (step / 2)) / step * step;
        let mut number = Number::parse(&format!("{count}e-5")).unwrap();
        number.round(scale);
        prop_assert_eq!(Some(number), Number::parse(&format!("{expected}e-5")));
    }

    #[test]
    fn text_that_begins_with_a_date_is_near_that_day_or_refused(rest in "(T(1200(00)?)?|1200|120000)([é.Z+:-][0-9é]{0,3})?") {
        let value = Value::String(format!("20260315{rest}"));
        if let Ok(text) = written(&config(URL, ROUNDING).unwrap(), "timestamp", &value) {
            prop_assert!(text.starts_with("2026-03-1"), "{}", text);
        }
    }

    #[test]
    fn super_takes_what_a_json_parser_takes(text in r#"\[(\[|\]|\{\}|"|"\]"|\\|,|é|1){0,5}\]"#) {
        let found = written(&config(REDSHIFT, "").unwrap(), "super", &text.as_str().into());
        prop_assert_eq!(found.is_ok(), serde_json::from_str::<serde_json::Value>(&text).is_ok());
    }
}
