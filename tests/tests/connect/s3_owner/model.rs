//! Records as they are produced, and as the objects must have them.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use parquet::data_type::Int64Type;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::file::writer::SerializedFileWriter;
use parquet::record::Field;
use serde_json::json;

/// Fields by name. `n` numbers the records, and `at` is a timestamp in nanoseconds.
pub type Row = BTreeMap<String, i64>;

/// The record's value for JsonConverter.
pub fn with_schema(row: &Row) -> String {
    let fields = row.keys().map(|name| match name.as_str() {
        "at" => json!({"field": name, "type": "int64", "name": "io.debezium.time.NanoTimestamp"}),
        _ => json!({"field": name, "type": "int64"}),
    });
    json!({"schema": {"type": "struct", "fields": Vec::from_iter(fields)}, "payload": row})
        .to_string()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Parquet,
    Json,
}

impl Format {
    pub fn extension(self) -> &'static str {
        match self {
            Format::Parquet => "snappy.parquet",
            Format::Json => "json.gz",
        }
    }

    pub fn read(self, object: Vec<u8>) -> Vec<Row> {
        if self == Format::Json {
            let mut text = String::new();
            GzDecoder::new(&object[..])
                .read_to_string(&mut text)
                .expect("gzip");
            return text
                .lines()
                .map(|line| serde_json::from_str(line).expect("a row"))
                .collect();
        }
        let field = |(name, field): (String, Field)| match field {
            Field::TimestampMicros(micros) => (name, micros * 1000),
            Field::Long(number) if name != "at" => (name, number),
            other => panic!("Spark cannot read {name}: {other:?}"),
        };
        let file = SerializedFileReader::new(Bytes::from(object)).expect("Parquet");
        let rows = file.get_row_iter(None).expect("rows");
        rows.map(|row| {
            row.expect("a row")
                .into_columns()
                .into_iter()
                .map(field)
                .collect()
        })
        .collect()
    }

    /// An object of another connector, whose bytes differ from the sink's.
    pub fn write(self, row: &Row) -> Vec<u8> {
        if self == Format::Json {
            let mut file = GzEncoder::new(Vec::new(), flate2::Compression::none());
            writeln!(file, "{}", json!(row)).unwrap();
            return file.finish().unwrap();
        }
        let columns = row.keys().map(|name| match name.as_str() {
            "at" => "required int64 at (TIMESTAMP(MICROS,true));".to_owned(),
            _ => format!("required int64 {name};"),
        });
        let schema = format!("message row {{ {} }}", String::from_iter(columns));
        let schema = parquet::schema::parser::parse_message_type(&schema).unwrap();
        let mut file =
            SerializedFileWriter::new(Vec::new(), schema.into(), Arc::default()).unwrap();
        let mut group = file.next_row_group().unwrap();
        for (name, value) in row {
            let value = if name == "at" { value / 1000 } else { *value };
            let mut column = group.next_column().unwrap().unwrap();
            column
                .typed::<Int64Type>()
                .write_batch(&[value], None, None)
                .unwrap();
            column.close().unwrap();
        }
        group.close().unwrap();
        file.into_inner().unwrap()
    }
}
