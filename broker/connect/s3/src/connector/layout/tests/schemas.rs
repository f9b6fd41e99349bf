//! Avro objects, read with `apache-avro`, and the schemas that are special in Parquet.

use apache_avro::types::Value as Avro;
use serde_json::{Value as Json, json};

use super::*;

pub const AVRO: &str = "format.class=AvroFormat format.output.type=avro file.compression.type=none";

pub fn avro_files(layout: &mut Layout, records: &[SinkRecord]) -> Vec<Json> {
    let read = |file: &Bytes| {
        let reader = apache_avro::Reader::new(&file[..]).unwrap();
        let rows: Vec<Avro> = reader.map(Result::unwrap).collect();
        rows.into_iter()
            .map(|row| Json::try_from(row).unwrap())
            .collect()
    };
    bodies(layout, records).iter().map(read).collect()
}

pub fn with_field(field: Schema, value: Value) -> SinkRecord {
    let schema = Arc::new(Schema::new(Type::Struct).field("c", field));
    record(SchemaAndValue::new(
        schema.clone(),
        Value::Struct(Struct::of(schema, vec![value])),
    ))
}

#[test]
fn avro_is_the_default_for_keys_and_headers() {
    let keys = "store.kafka.keys=true store.kafka.headers=true behavior.on.null.values=write s3.compression.type=gzip";
    let mut avro = layout(Confluent, &format!("{AVRO} {keys}"));
    let expected = ["", ".keys", ".headers"]
        .map(|infix| format!("topics/t/partition=0/t+0+0000000007{infix}.avro"));
    assert_eq!(names(&mut avro, &row("a")).unwrap(), expected);
    let headers = json!([[{"key": "h", "value": "1"}, {"key": "h", "value": "/w=="}, {"key": "h", "value": null}]]);
    let expected = [json!([{"c": null}]), json!(["k"]), headers];
    assert_eq!(avro_files(&mut avro, &[row(Value::Null)]), expected);
    assert_eq!(avro_files(&mut avro, &[tombstone()]), expected[1..]);
    let mut keyless = row("a");
    keyless.key = SchemaAndValue::NULL;
    assert_eq!(avro_files(&mut avro, &[keyless])[1], json!([null]));
}

#[test]
fn aivens_avro_needs_its_envelope_for_tombstones() {
    let mut avro = layout(
        Aiven,
        &format!("{AVRO} format.output.fields=key,value,timestamp,key"),
    );
    assert_eq!(names(&mut avro, &row("a")).unwrap(), ["t-0-7.avro"]);
    let expected = json!([{"key": "k", "value": {"c": "a"}, "timestamp": TIME}, {"key": "k", "value": null, "timestamp": TIME}]);
    assert_eq!(avro_files(&mut avro, &[row("a"), tombstone()]), [expected]);
    let mut bare = layout(Aiven, &format!("{AVRO} format.output.envelope=false"));
    assert_eq!(avro_files(&mut bare, &[row("a")]), [json!([{"c": "a"}])]);
    let described = bare.describe(&tombstone()).unwrap().unwrap();
    let error = described.write(&tombstone(), &mut Vec::new()).unwrap_err();
    assert!(error.message.contains("no row in Avro"), "{error}");
}

#[test]
fn an_avro_file_of_many_blocks_depends_only_on_its_records() {
    let texts = Vec::from_iter((0..200).map(|n| format!("{n:1000}")));
    let records = Vec::from_iter(texts.iter().map(|text| row(text.as_str())));
    for codec in ["null", "deflate"] {
        let avro = || layout(Confluent, &format!("{AVRO} avro.codec={codec}"));
        let expected = Json::from_iter(texts.iter().map(|text| json!({"c": text})));
        assert_eq!(avro_files(&mut avro(), &records), [expected]);
        let file = bodies(&mut avro(), &records).remove(0);
        assert_eq!(file, bodies(&mut avro(), &records)[0]);
        let marker = &file[file.len() - 16..];
        assert_eq!(file.windows(16).filter(|bytes| *bytes == marker).count(), 5);
        assert!(!bodies(&mut avro(), &records[1..])[0].ends_with(marker));
    }
}

#[test]
fn plans_of_the_first_release_keep_their_records() {
    let mut parquet = layout(
        Confluent,
        "format.class=ParquetFormat schema.compatibility=FULL",
    );
    assert_eq!(parquet.compatibility, Compatibility::Backward);
    assert_eq!(parquet.first_revision().compatibility, Compatibility::None);
    assert_eq!(
        layout(Confluent, "schema.compatibility=FULL").compatibility,
        Compatibility::None
    );
    let empty = || Schema::new(Type::Struct);
    for (record, expected) in [
        (
            with_field(empty(), Value::Struct(Struct::new(empty().into()))),
            "{c: \"{}\"",
        ),
        (
            with_field(Schema::decimal(-2), Value::Decimal("12e2".parse().unwrap())),
            "{c: 1200",
        ),
    ] {
        assert!(parquet.first_revision().describe(&record).is_err());
        let text = files(&mut parquet, &[record]).remove(0);
        assert!(text.starts_with(expected), "{text}");
    }
}

#[test]
fn an_unknown_compatibility_gets_a_warning() {
    let warning = |keys| crate::connector::overridden(Confluent, &props(keys));
    assert_eq!(warning("schema.compatibility=FORWARD"), None);
    assert!(
        warning("schema.compatibility=forward")
            .unwrap()
            .1
            .contains("treated as NONE")
    );
}

#[test]
fn too_many_parquet_columns_make_a_bad_record() {
    let double = |inner: Schema, _| {
        Schema::new(Type::Struct)
            .field("a", inner.clone())
            .field("b", inner)
    };
    let wide = with_field(
        (0..15).fold(Schema::new(Type::Int8), double).optional(),
        Value::Null,
    );
    let error = layout(Confluent, "format.class=ParquetFormat")
        .describe(&wide)
        .unwrap_err();
    assert!(error.message.contains("32768 Parquet columns"), "{error}");
}
