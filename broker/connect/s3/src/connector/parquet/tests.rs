use std::io::Cursor;

use bytes::Bytes;
use ottla_connect::config::Props;
use ottla_connect::converter::{Converter, build, given_schema};
use ottla_connect::data::{Map, RawRecord, Schema, SchemaAndValue, TimestampType, Type};
use parquet::file::reader::{FileReader, SerializedFileReader};

use super::*;

const SCHEMA: &str = r#"{"type":"struct","fields":[
    {"field":"id","type":"int64"},
    {"field":"name","type":"string","optional":true},
    {"field":"small","type":"int8","optional":true,"default":7},
    {"field":"ratio","type":"double","optional":true},
    {"field":"raw","type":"bytes","optional":true},
    {"field":"price","type":"bytes","optional":true,"name":"org.apache.kafka.connect.data.Decimal","version":1,"parameters":{"scale":"2"}},
    {"field":"day","type":"int32","optional":true,"name":"org.apache.kafka.connect.data.Date","version":1},
    {"field":"at","type":"int64","optional":true,"name":"org.apache.kafka.connect.data.Timestamp","version":1},
    {"field":"tags","type":"array","optional":true,"items":{"type":"string","optional":true}},
    {"field":"counts","type":"map","optional":true,"keys":{"type":"string"},"values":{"type":"int32"}},
    {"field":"card","type":"struct","optional":true,"fields":[
        {"field":"last4","type":"string"},{"field":"ok","type":"boolean"}]}]}"#;

fn converter(schema: &str) -> Box<dyn Converter> {
    let mut props = Props::new();
    props.insert("schema.content".into(), schema.into());
    build("JsonConverter", &props, false).unwrap()
}

fn record(value: SchemaAndValue) -> SinkRecord {
    let raw = RawRecord {
        topic: "t".into(),
        partition: 0,
        offset: 5,
        timestamp: Some(0),
        timestamp_type: TimestampType::CreateTime,
        key: None,
        value: None,
        headers: Vec::new(),
    };
    let key = SchemaAndValue::new(Schema::new(Type::String), Value::String("k".into()));
    SinkRecord::new(Arc::new(raw), key, value, Vec::new())
}

/// The records of JSON texts, all of one schema.
fn records(schema: &str, values: &[String]) -> Vec<SinkRecord> {
    let mut converter = converter(schema);
    let value = |text: &String| {
        converter
            .to_connect(Some(&Bytes::from(text.clone())))
            .unwrap()
    };
    values.iter().map(value).map(record).collect()
}

fn rows(table: &Table, records: &[SinkRecord]) -> Vec<u8> {
    let mut rows = Vec::new();
    records
        .iter()
        .for_each(|r| table.write(r, &mut rows).unwrap());
    rows
}

/// What a reader sees: a line for each row, and how many row groups there are.
fn read(file: Vec<u8>) -> (Vec<String>, usize) {
    let reader = SerializedFileReader::new(Bytes::from(file)).unwrap();
    let groups = reader.num_row_groups();
    let rows = reader.get_row_iter(None).unwrap();
    (rows.map(|row| row.unwrap().to_string()).collect(), groups)
}

#[test]
fn every_type_and_its_absence() {
    let full = r#"{"id":1,"name":"ä","small":3,"ratio":0.5,"raw":"AQI=","price":"AJw=","day":1,"at":1000,
        "tags":["x",null],"counts":{"a":1,"b":2},"card":{"last4":"1234","ok":true}}"#;
    let empty = r#"{"id":2,"tags":[],"counts":{}}"#;
    let records = records(SCHEMA, &[full.into(), empty.into(), r#"{"id":3}"#.into()]);
    for codec in [
        Codec::None,
        Codec::Gzip,
        Codec::Snappy,
        Codec::Lz4,
        Codec::Zstd,
    ] {
        let table = Table::of(&records[0], &Source::Value, codec, Typing::Logical).unwrap();
        let rows = rows(&table, &records);
        let file = table.file(Cursor::new(&rows)).unwrap();
        assert_eq!(
            file,
            table.file(Cursor::new(&rows)).unwrap(),
            "the same again"
        );
        let (seen, groups) = read(file);
        assert_eq!(groups, 1);
        assert_eq!(
            seen,
            [
                "{id: 1, name: \"ä\", small: 3, ratio: 0.5, raw: [1, 2], price: 1.56, day: 1970-01-02, \
                 at: 1970-01-01 00:00:01.000 +00:00, tags: [\"x\", null], counts: {\"a\" -> 1, \"b\" -> 2}, \
                 card: {last4: \"1234\", ok: true}}",
                "{id: 2, name: null, small: 7, ratio: null, raw: null, price: null, day: null, at: null, \
                 tags: [], counts: {}, card: null}",
                "{id: 3, name: null, small: 7, ratio: null, raw: null, price: null, day: null, at: null, \
                 tags: null, counts: null, card: null}",
            ]
        );
    }
}

#[test]
fn aivens_fields_are_columns() {
    let value = SchemaAndValue::new(Schema::new(Type::String), Value::String("v".into()));
    let record = record(value);
    let fields = vec![
        Field::Key,
        Field::Value,
        Field::Offset,
        Field::Timestamp,
        Field::Headers,
    ];
    let table = Table::of(
        &record,
        &Source::Fields(fields),
        Codec::Snappy,
        Typing::Logical,
    )
    .unwrap();
    let rows = rows(&table, &[record]);
    let (seen, _) = read(table.file(&rows[..]).unwrap());
    let expected = "{key: \"k\", value: \"v\", offset: 5, timestamp: 1970-01-01 00:00:00.000 +00:00, headers: {}}";
    assert_eq!(seen, [expected]);
}

#[test]
fn a_row_group_ends_by_bytes() {
    let schema = r#"{"type":"struct","fields":[{"field":"text","type":"string"}]}"#;
    let text = format!("{{\"text\":\"{}\"}}", "x".repeat(1 << 20));
    let records = records(schema, &vec![text; 70]);
    let table = Table::of(&records[0], &Source::Value, Codec::Zstd, Typing::Logical).unwrap();
    let rows = rows(&table, &records);
    let (seen, groups) = read(table.file(&rows[..]).unwrap());
    assert_eq!((seen.len(), groups), (70, 2));
    // A spool file that has lost its end is no shorter object.
    let error = table.file(&rows[..rows.len() - 1]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
}

#[test]
fn what_has_no_columns_is_the_records_fault() {
    let no_schema = record(SchemaAndValue::schemaless(Value::Map(Map::default())));
    let text = record(SchemaAndValue::new(Schema::new(Type::String), Value::Null));
    let empty = record(SchemaAndValue::new(Schema::new(Type::Struct), Value::Null));
    for (record, why) in [
        (no_schema, "value.converter.schema.content"),
        (text, "structs, not string"),
        (empty, "a struct without fields"),
    ] {
        let error = Table::of(&record, &Source::Value, Codec::None, Typing::Logical).unwrap_err();
        assert!(error.message.contains(why), "{error}");
    }
    let schema = r#"{"type":"struct","fields":[{"field":"price","type":"bytes",
        "name":"org.apache.kafka.connect.data.Decimal","parameters":{"scale":"2"}}]}"#;
    let schema = given_schema(schema).unwrap();
    let price = |text: &str| {
        let price = Value::Decimal(text.parse().unwrap());
        let value = ottla_connect::data::Struct::of(schema.clone(), vec![price]);
        record(SchemaAndValue::new(schema.clone(), Value::Struct(value)))
    };
    let table = Table::of(&price("1"), &Source::Value, Codec::None, Typing::Logical).unwrap();
    assert!(table.write(&price("12.5"), &mut Vec::new()).is_ok());
    for text in ["1.234", "1e37"] {
        let error = table.write(&price(text), &mut Vec::new()).unwrap_err();
        assert!(
            error.message.contains("does not fit decimal(38,2)"),
            "{error}"
        );
    }
}

#[test]
fn no_portable_lz4_page_exceeds_hadoops_buffer() {
    let schema = r#"{"type":"struct","fields":[{"field":"text","type":"string"}]}"#;
    for (typing, count, codec, fits) in [
        (Typing::Portable, 1000, Compression::LZ4, true),
        (Typing::Portable, 2, Compression::SNAPPY, false),
        (Typing::Logical, 1000, Compression::LZ4, false),
    ] {
        let padding = "x".repeat((1 << 20) / count);
        let texts = (0..count).map(|n| format!(r#"{{"text":"{n}{padding}"}}"#));
        let records = records(schema, &Vec::from_iter(texts));
        let table = Table::of(&records[0], &Source::Value, Codec::Lz4, typing).unwrap();
        let file = Bytes::from(table.file(&rows(&table, &records)[..]).unwrap());
        assert_eq!(largest_page(file.clone()).unwrap() <= 256 << 10, fits);
        assert_eq!(read(file.to_vec()).0.len(), count);
        let file = SerializedFileReader::new(file).unwrap();
        assert_eq!(file.metadata().row_group(0).column(0).compression(), codec);
    }
}
