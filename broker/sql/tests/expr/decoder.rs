//! Records to rows, and rows to JSON.

use ottla_connect::data::{self, Decimal, Schema, Struct, Value};
use ottla_sql::value::{Column, Datum, Decoder, ObjectWriter, Type};
use proptest::prelude::*;

use super::{edits, json_text, mutate, seeded};

const MONEY: Type = Type::Decimal {
    precision: 6,
    scale: 2,
};

fn column(path: &str, ty: Type) -> Column {
    Column {
        path: path.split('.').map(Into::into).collect(),
        ty,
    }
}

/// The value of a field `a`, as JSON, or the error.
fn read(json: &str, ty: Type) -> String {
    let row = Decoder::new(&[column("a", ty)], false).json(format!("{{\"a\": {json}}}").as_bytes());
    row.map_or_else(|error| error.to_string(), |row| json_text(&row[0]))
}

#[test]
fn fields_are_converted_to_the_declared_type() {
    for (json, ty, expected) in [
        (
            "12345678901234567890.10",
            Type::Any,
            "12345678901234567890.10",
        ),
        ("1.5E3", Type::Any, "1500"),
        ("1e300", Type::Any, "1e+300"),
        (r#""a\n\u00e9\ud83d\ude00""#, Type::Any, "\"a\\né😀\""),
        (
            "{ \"b\" :\r\n [1, \"x y\\\" \"] }",
            Type::Any,
            r#"{"b":[1,"x y\" "]}"#,
        ),
        ("\" 499.995\"", MONEY, "500.00"),
        ("0.12345678901234567890123456789012345678901", MONEY, "0.12"),
        ("\"12\"", Type::Integer, "12"),
        ("12.0", Type::Integer, "12"),
        ("1.10", Type::Text, "\"1.10\""),
        ("true", Type::Text, "\"true\""),
        ("1", Type::Boolean, "true"),
        (
            "1767261600123",
            Type::Timestamp,
            "\"2026-01-01T10:00:00.123Z\"",
        ),
        (
            "\"1767261600123\"",
            Type::Timestamp,
            "\"2026-01-01T10:00:00.123Z\"",
        ),
        (
            "\"2026-01-01 10:00:00.123456\"",
            Type::Timestamp,
            "\"2026-01-01T10:00:00.123Z\"",
        ),
        (
            "\"2026-01-01T11:30+0130\"",
            Type::Timestamp,
            "\"2026-01-01T10:00:00.000Z\"",
        ),
        ("null", MONEY, "null"),
    ] {
        assert_eq!(read(json, ty), expected, "{json} as {ty}");
    }
}

#[test]
fn a_field_that_does_not_fit_its_type_is_reported_with_its_column() {
    let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    for (json, ty, cause) in [
        (
            "\"12,50\"",
            MONEY,
            "cannot convert \"12,50\" to DECIMAL(6, 2)",
        ),
        ("\"\"", MONEY, "cannot convert \"\""),
        ("10000", MONEY, "too many digits"),
        ("true", MONEY, "cannot convert TRUE"),
        ("1.5", Type::Integer, "cannot convert 1.5 to BIGINT"),
        ("1e999", Type::Double, "cannot convert"),
        (
            "1234567890123456789012345678901234567890",
            Type::Any,
            "does not fit 38 digits",
        ),
        (
            "1767261600123456",
            Type::Timestamp,
            "expected epoch milliseconds",
        ),
        ("\"2026-02-30 10:00:00\"", Type::Timestamp, "cannot convert"),
        (&deep, Type::Any, "nested more than 100 levels"),
    ] {
        let error = read(json, ty);
        assert!(
            error.starts_with("column `a`: ") && error.contains(cause),
            "{error}"
        );
    }
    assert_eq!(
        read(
            &format!("1, \"unused\": {deep}, \"huge\": 1e999"),
            Type::Any
        ),
        "1"
    );
}

#[test]
fn a_record_is_one_json_object() {
    let decoder = Decoder::new(&[column("a", Type::Any)], false);
    assert_eq!(
        decoder.json(b"\xef\xbb\xbf {\"\\u0061\": 1, \"a\": 2}\r\n"),
        Ok(vec![2.into()])
    );
    for (record, cause) in [
        (&b""[..], "not a JSON object"),
        (b"[1]", "not a JSON object"),
        (b"{\"a\": 1} {}", "trailing characters"),
        (b"{\"a\": 1, \"b\": tru}", "invalid JSON"),
        (b"{\"b\": \"\xff\"}", "not UTF-8"),
    ] {
        let error = decoder.json(record).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn columns_that_no_record_has_are_reported_with_the_nearest_field() {
    let columns = ["ammount", "CARD", "geo.latitud", "geo.lon", "rare", "other"]
        .map(|path| column(path, Type::Any));
    let decoder = Decoder::new(&columns, false);
    assert_eq!(decoder.missing(), []);
    for _ in 0..200 {
        decoder
            .json(br#"{"amount": 1, "card": 2, "geo": {"latitude": 3, "lon": 4}}"#)
            .unwrap();
    }
    decoder.json(br#"{"rare": null, "geo": null}"#).unwrap();
    let missing: Vec<String> = decoder.missing().iter().map(ToString::to_string).collect();
    assert_eq!(
        missing,
        [
            "no record has the column `ammount`; did you mean `amount`?",
            "no record has the column `CARD`; did you mean `card`?",
            "no record has the column `geo.latitud`; did you mean `geo.latitude`?",
            "no record has the column `other`",
        ]
    );
}

#[test]
fn microsecond_timestamps_are_text_in_arrays_and_maps_too() {
    let micros = Schema::new(data::Type::Int64).named("io.debezium.time.MicroTimestamp");
    let lists = Schema::map(
        Schema::new(data::Type::String),
        Schema::array(micros.optional()),
    );
    let schema = Schema::new(data::Type::Struct).field("seen", lists);
    let list = Value::Array(vec![Value::Int64(-1), Value::Null]);
    let seen = Value::Map([("k".to_owned(), list)].into_iter().collect());
    let record = Value::Struct(Struct::of(schema.into(), vec![seen]));
    assert_eq!(
        Datum::from_connect(&record).unwrap(),
        Datum::Json(r#"{"seen":{"k":["1969-12-31T23:59:59.999999Z",null]}}"#.into())
    );
}

#[test]
fn what_carries_a_logical_type_can_still_be_read() {
    let date = Schema::new(data::Type::Int32).named("io.debezium.time.Date");
    let duration = Schema::new(data::Type::Struct)
        .named("Duration")
        .field("seconds", Schema::new(data::Type::Int64))
        .field("nanos", Schema::new(data::Type::Int32));
    let parts = vec![Value::Int64(1), Value::Int32(500_000_000)];
    let took = Value::Struct(Struct::of(duration.clone().into(), parts));
    let schema = Schema::new(data::Type::Struct)
        .field("due", date)
        .field("took", duration)
        .field("wide", Schema::decimal(0));
    let wide = Value::Decimal("1".repeat(40).parse().unwrap());
    let row = Struct::of(schema.clone().into(), vec![Value::Int32(1), took, wide]);
    let envelope = Schema::new(data::Type::Struct).field("after", schema);
    let nested = Struct::of(envelope.into(), vec![Value::Struct(row.clone())]);
    for (prefix, record) in [("", row), ("after.", nested)] {
        for (path, ty, expected) in [
            ("due", Type::Date, Datum::Date(1)),
            ("due", Type::Integer, Datum::Integer(1)),
            ("took", Type::Any, Datum::text("PT1.5S")),
            ("took", Type::Interval, Datum::Interval(1500)),
            ("took.seconds", Type::Any, Datum::Integer(1)),
            ("wide", Type::Text, "1".repeat(40).into()),
        ] {
            let decoder = Decoder::new(&[column(&format!("{prefix}{path}"), ty)], false);
            let read = decoder.connect(&Value::Struct(record.clone()));
            assert_eq!(read, Ok(vec![expected]), "{prefix}{path}");
        }
    }
}

#[test]
fn connect_values_give_the_same_row_as_their_json() {
    let map = |fields: Vec<(&str, Value)>| {
        Value::Map(fields.into_iter().map(|(k, v)| (k.to_owned(), v)).collect())
    };
    let record = map(vec![
        ("amount", Value::Decimal(Decimal::new(49990, 2).unwrap())),
        ("score", Value::Float32(0.1)),
        ("ts", Value::Timestamp(1000)),
        (
            "geo",
            map(vec![
                ("lat", Value::Float64(51.5)),
                ("tags", Value::Array(vec!["a".into(), Value::Null])),
            ]),
        ),
    ]);
    let json = r#"{"amount":499.90,"score":0.1,"ts":"1970-01-01T00:00:01.000Z","geo":{"lat":51.5,"tags":["a",null]}}"#;
    let columns = [
        column("amount", Type::Any),
        column("score", Type::Any),
        column("ts", Type::Timestamp),
        column("geo.lat", Type::Double),
        column("geo.tags", Type::Json),
        column("absent", MONEY),
    ];
    let decoder = Decoder::new(&columns, true);
    let row = decoder.json(json.as_bytes()).unwrap();
    assert_eq!(decoder.connect(&record).unwrap(), row);
    assert_eq!(decoder.connect(&json.into()).unwrap(), row);
    let error = decoder
        .connect(&map(vec![("score", Value::Float64(f64::NAN))]))
        .unwrap_err();
    assert!(
        error
            .to_string()
            .starts_with("column `score`: cannot convert NaN"),
        "{error}"
    );
    assert!(
        decoder
            .connect(&Value::Int32(1))
            .unwrap_err()
            .to_string()
            .contains("not a struct or a map")
    );
}

#[test]
fn a_whole_record_is_written_on_one_line_without_the_skipped_fields() {
    let row = Decoder::new(&[], true)
        .json(b"{\n \"a\": 1.10,\n \"b\": {\"c\": [1, 2]},\n \"id\": 5\n}")
        .unwrap();
    let mut out = Vec::new();
    let mut object = ObjectWriter::new(&mut out);
    object.spread(&row[0], |name| name == "id");
    object.field("id", &Datum::text("x\"y"));
    object.finish();
    assert_eq!(
        String::from_utf8(out).unwrap(),
        r#"{"a":1.10,"b":{"c":[1,2]},"id":"x\"y"}"#
    );
}

proptest! {
    #![proptest_config(seeded(8))]

    #[test]
    fn mutated_records_are_read_as_serde_json_reads_them(edits in edits()) {
        let record = mutate(br#"{"a": -12.50, "b": {"c": "x\u00e9\"", "d": [1, {}]}, "e": null, "f": true}"#, &edits);
        let paths = ["a", "b", "b.c", "e", "f"];
        let row = Decoder::new(&paths.map(|path| column(path, Type::Any)), true).json(&record);
        let tree = serde_json::from_slice::<serde_json::Value>(&record);
        match (row, tree) {
            (Ok(row), Ok(tree)) => {
                let pointers = paths.map(|path| format!("/{}", path.replace('.', "/")));
                for (value, pointer) in row.iter().zip(pointers.iter().chain([&String::new()])) {
                    let actual: serde_json::Value = serde_json::from_str(&json_text(value)).unwrap();
                    let expected = tree.pointer(pointer).cloned().unwrap_or_default();
                    prop_assert!(actual == expected || (actual.is_number() && actual.as_f64() == expected.as_f64()));
                }
            }
            // Numbers and escapes in unused fields are not interpreted.
            (Ok(_), Err(_)) => prop_assert!(serde_json::from_slice::<serde::de::IgnoredAny>(&record).is_ok()),
            (Err(error), Ok(tree)) => prop_assert!(!tree.is_object() || error.to_string().starts_with("column `"), "{error}"),
            (Err(_), Err(_)) => {}
        }
    }
}
