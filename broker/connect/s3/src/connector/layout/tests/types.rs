//! The columns of logical types.

use ottla_connect::data::Decimal;

use super::schemas::{AVRO, avro_files, with_field};
use super::*;

const PORTABLE: &str = "format.class=ParquetFormat";
const PARQUET: &str = "format.class=ParquetFormat ottla.column.types=logical";

fn debezium(kind: Type, name: &str) -> Schema {
    Schema::new(kind).named(format!("io.debezium.{name}"))
}

fn decimal(precision: u32, scale: i32) -> Schema {
    let mut schema = Schema::decimal(scale);
    let key = "connect.decimal.precision";
    schema.parameters.insert(key.into(), precision.to_string());
    schema
}

/// The column's physical and logical type, and its value.
fn column(keys: &str, schema: Schema, value: Value) -> Result<(String, String), ConnectError> {
    let (mut layout, record) = (layout(Confluent, keys), with_field(schema, value));
    let described = layout.describe(&record)?.expect("it is not skipped");
    described.write(&record, &mut Vec::new())?;
    let file = bodies(&mut layout, &[record]).remove(0);
    let reader = SerializedFileReader::new(file).unwrap();
    let mut declared = Vec::new();
    parquet::schema::printer::print_schema(
        &mut declared,
        reader.metadata().file_metadata().schema(),
    );
    let row = reader.get_row_iter(None).unwrap().next().unwrap().unwrap();
    let (_, field) = row.get_column_iter().next().unwrap();
    Ok((String::from_utf8(declared).unwrap(), format!("{field:?}")))
}

#[test]
fn debeziums_types_have_fitting_columns() {
    use Type::{Bytes, Int32, Int64, String};
    let text = |text: &str| Value::String(text.into());
    let (micros, instant) = ("TIMESTAMP(MICROS,false)", "TIMESTAMP(MICROS,true)");
    for (kind, name, value, declared, expected) in [
        (Int32, "time.Date", Value::Int32(20513), "DATE", "(20513)"),
        (
            String,
            "time.IsoDate",
            text("2026-03-01Z"),
            "DATE",
            "(20513)",
        ),
        (Int32, "time.Time", Value::Int32(5), "TIME(MILLIS", "(5)"),
        (
            Int64,
            "time.MicroTime",
            Value::Int64(5),
            "TIME(MICROS",
            "(5)",
        ),
        (Int64, "time.NanoTime", Value::Int64(5), "TIME(NANOS", "(5)"),
        (
            Int64,
            "time.Timestamp",
            Value::Int64(-5),
            "TIMESTAMP(MILLIS,false)",
            "(-5)",
        ),
        (Int64, "time.MicroTimestamp", Value::Int64(5), micros, "(5)"),
        (
            Int64,
            "time.MicroTimestamp",
            Value::Int64(9_223_372_036_825_200_000),
            micros,
            "(9223372036854775807)",
        ),
        (
            Int64,
            "time.NanoTimestamp",
            Value::Int64(5),
            "TIMESTAMP(NANOS,false)",
            "(5)",
        ),
        (
            String,
            "time.ZonedTimestamp",
            text("1970-01-01T01:00:00.000005+01:00"),
            instant,
            "(5)",
        ),
        (
            String,
            "time.ZonedTimestamp",
            text("9999-12-31T23:59:59Z"),
            instant,
            "(253402300799000000)",
        ),
        (
            Int64,
            "time.MicroDuration",
            Value::Int64(5),
            "INT64 c;",
            "(5)",
        ),
        (
            Bytes,
            "data.Bits",
            Value::Bytes(vec![5].into()),
            "STRING",
            "(\"101\")",
        ),
    ] {
        let (schema, found) = column(PARQUET, debezium(kind, name), value.clone()).unwrap();
        assert!(
            schema.contains(declared) && found.ends_with(expected),
            "{name}: {found} in {schema}"
        );
        let keys = format!("{PARQUET} ottla.column.types=carried");
        let carried = column(&keys, debezium(kind, name), value.clone()).unwrap();
        assert_eq!(carried, column(PARQUET, Schema::new(kind), value).unwrap());
    }
    for (kind, name, value) in [
        (Int64, "time.MicroTime", Value::Int64(-1)),
        (
            String,
            "time.ZonedTimestamp",
            text("1970-01-01T00:00:00.0000001Z"),
        ),
    ] {
        let error = column(PARQUET, debezium(kind, name), value).unwrap_err();
        assert!(
            error.message.contains("ottla.column.types=carried"),
            "{error}"
        );
    }
}

#[test]
fn a_decimal_that_no_column_can_hold_is_text() {
    let number = |text: &str| Value::Decimal(text.parse().unwrap());
    let variable = debezium(Type::Struct, "data.VariableScaleDecimal")
        .field("scale", Schema::new(Type::Int32))
        .field("value", Schema::new(Type::Bytes));
    let digits = Decimal::new(-156, 2).unwrap().to_bytes();
    let parts = vec![Value::Int32(2), Value::Bytes(digits.into())];
    let parts = Value::Struct(Struct::of(variable.clone().into(), parts));
    let widest = format!("-{}.{}", "9".repeat(35), "9".repeat(30));
    let smallest = format!("0.{}1", "0".repeat(39));
    let rounded = format!("{}00", "9".repeat(38));
    for (schema, value, expected) in [
        (decimal(65, 30), number(&widest), widest.as_str()),
        (decimal(40, 40), number(&smallest), &smallest),
        (
            decimal(38, -2),
            number(&format!("{}e2", "9".repeat(38))),
            &rounded,
        ),
        (variable, parts, "-1.56"),
    ] {
        let (_, found) = column(PARQUET, schema.clone(), value.clone()).unwrap();
        assert_eq!(found, format!("Str({expected:?})"));
        let list = Schema::array(schema.optional());
        let record = with_field(list, Value::Array(vec![value, Value::Null]));
        let rows = avro_files(&mut layout(Confluent, AVRO), &[record]);
        assert_eq!(rows, [serde_json::json!([{"c": [expected, null]}])]);
    }
    let (schema, _) = column(PARQUET, decimal(38, 2), number("1.50")).unwrap();
    assert!(schema.contains("DECIMAL(38,2)"), "{schema}");
    // A plan of the last release has left this record out.
    let record = with_field(decimal(65, 30), number(&widest));
    let described = layout(Confluent, PARQUET)
        .second_revision()
        .describe(&record);
    assert!(
        described
            .unwrap()
            .unwrap()
            .write(&record, &mut Vec::new())
            .is_err()
    );
}

#[test]
fn the_default_has_no_type_that_spark_rejects_and_the_same_athena_types() {
    use crate::connector::parquet::{Codec, Table};
    use crate::connector::source::Source;
    use crate::connector::typing::Typing;
    let (local, infinity) = ("TIMESTAMP(MICROS,false)", 9_223_372_036_825_200_000);
    for (kind, name, value, declared, expected) in [
        (Type::Int32, "Time", Value::Int32(5), "INT32 c;", 5),
        (Type::Int64, "MicroTime", Value::Int64(-5), "INT64 c;", -5),
        (Type::Int64, "NanoTime", Value::Int64(5), "INT64 c;", 5),
        (
            Type::String,
            "IsoTime",
            "00:00:00.000005Z".into(),
            "INT64 c;",
            5000,
        ),
        (Type::Int64, "NanoTimestamp", Value::Int64(-5000), local, -5),
        (Type::Int64, "Timestamp", Value::Int64(5), local, 5000),
        (
            Type::Int64,
            "Timestamp",
            Value::Int64(infinity),
            local,
            i64::MAX,
        ),
    ] {
        let of = debezium(kind, &format!("time.{name}"));
        let (schema, found) = column(PORTABLE, of.clone(), value.clone()).unwrap();
        assert!(schema.contains(declared), "{name}: {schema}");
        assert!(found.ends_with(&format!("({expected})")), "{name}: {found}");
        let (list, items) = (Schema::array(of), Value::Array(vec![value]));
        let (schema, _) = column(PORTABLE, list.clone(), items.clone()).unwrap();
        assert!(
            !schema.contains("NANOS") && !schema.contains("TIME("),
            "{schema}"
        );
        let record = with_field(list, items);
        let athena = |typing| {
            let table = Table::of(&record, &Source::Value, Codec::None, typing).unwrap();
            table.columns()[0].1.athena_type()
        };
        assert_eq!(athena(Typing::Portable), athena(Typing::Logical));
    }
    let millis = Schema::new(Type::Int64).named("org.apache.kafka.connect.data.Timestamp");
    let fits = |keys, count| column(keys, millis.clone(), Value::Timestamp(count)).is_ok();
    assert!(fits(PORTABLE, i64::MAX / 1000) && fits(PARQUET, i64::MAX));
    assert!(!fits(PORTABLE, i64::MAX / 1000 + 1) && !fits(PORTABLE, i64::MIN));
}

#[test]
fn excess_digits_are_rounded_only_with_the_key_that_the_error_names() {
    let key = "ottla.allow.rounding=true";
    let number = |text: &str| Value::Decimal(text.parse().unwrap());
    let nanos = debezium(Type::Int64, "time.NanoTimestamp");
    let zoned = debezium(Type::String, "time.ZonedTimestamp");
    for (schema, value, rounded) in [
        (nanos.clone(), Value::Int64(1999), Value::Int64(1000)),
        (nanos, Value::Int64(-1), Value::Int64(-1000)),
        (
            zoned,
            "9999-12-31T23:59:59.9999999Z".into(),
            "9999-12-31T23:59:59.999999Z".into(),
        ),
        (
            decimal(12, 2),
            number("0.30000000000000004"),
            number("0.30"),
        ),
        (decimal(12, 2), number("1.995"), number("2.00")),
        (decimal(12, 2), number("-0.005"), number("-0.01")),
    ] {
        let error = column(PORTABLE, schema.clone(), value.clone()).unwrap_err();
        assert!(error.message.contains(key), "{error}");
        let found = column(&format!("{PORTABLE} {key}"), schema.clone(), value);
        assert_eq!(found.unwrap(), column(PORTABLE, schema, rounded).unwrap());
    }
}
