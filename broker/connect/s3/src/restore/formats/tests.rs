//! Files as other vendors write them, and corrupt ones. The end-to-end tests restore what Ottla's sink writes.

use std::io::{Seek, Write};

use apache_avro::types::Value as Datum;
use bytes::Bytes;
use parquet::data_type::{ByteArray, ByteArrayType};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use proptest::prelude::*;
use proptest::sample::Index;
use prost::Message;

use super::{Row, decode};
use crate::connector::decode::RECORD_BYTES_MAX;
use crate::restore::Result;
use crate::restore::tests::{options, seeded};

const ALL_FIELDS: &str = "--csv-fields key,value,offset,timestamp,headers";

/// Each record as `KEY VALUE NAME=VALUE...`, with `-` for null.
fn read(files: &[(&str, &[u8])], flags: &str) -> Result<Vec<String>> {
    let open = |(name, content): &(&str, &[u8])| {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(content)
            .and_then(|()| file.rewind())
            .unwrap();
        (name.to_string(), file)
    };
    let (rows, _) = decode(
        files.iter().map(open).collect(),
        &options(".", flags).reading,
        1000,
    )?;
    let show = |bytes: &Option<Bytes>| {
        String::from_utf8_lossy(bytes.as_deref().unwrap_or(b"-")).into_owned()
    };
    let (mut frames, mut records) = (rows.span.frames(1), Vec::new());
    while let Some(body) = frames.next_body()? {
        let row = Row::decode(&body[..]).unwrap();
        let headers = row
            .headers
            .iter()
            .map(|h| format!(" {}={}", h.name, show(&h.value)));
        records.push(format!(
            "{} {}{}",
            show(&row.key),
            show(&row.value),
            String::from_iter(headers)
        ));
    }
    Ok(records)
}

fn avro(schema: &str, datums: Vec<Datum>) -> Vec<u8> {
    let schema = apache_avro::Schema::parse_str(schema).unwrap();
    let writer = apache_avro::Writer::builder()
        .schema(&schema)
        .writer(Vec::new());
    let mut writer = writer.marker([7; 16]).build().unwrap();
    writer.extend(datums).unwrap();
    writer.into_inner().unwrap()
}

fn avro_headers() -> Vec<u8> {
    let schema = r#"{"type":"array","items":{"type":"record","name":"ConnectDefault","fields":
        [{"name":"key","type":"string"},{"name":"value","type":"string"}]}}"#;
    let header = |value: &str| {
        Datum::Record(vec![
            ("key".into(), "h".into()),
            ("value".into(), value.into()),
        ])
    };
    avro(
        schema,
        vec![
            Datum::Array(vec![header("1"), header("2")]),
            Datum::Array(Vec::new()),
        ],
    )
}

#[test]
fn companions_of_other_formats_join_their_values() {
    let keys = avro(
        r#""bytes""#,
        vec![Datum::Bytes(b"a".into()), Datum::Bytes(Vec::new())],
    );
    let headers = avro_headers();
    let mut files = [
        ("t+0+0.json", &b"{\"value\":1.10}\r\n\"text\"\r\n"[..]),
        ("t+0+0.keys.avro", &keys),
        ("t+0+0.headers.avro", &headers),
    ];
    assert_eq!(
        read(&files, "").unwrap(),
        ["a {\"value\":1.10} h=1 h=2", " text"]
    );
    files[0].1 = b"1\n";
    assert!(
        read(&files, "")
            .unwrap_err()
            .contains("different numbers of records")
    );
}

/// Java's writer has enums, lists of two levels, and decimals of 64 digits as byte arrays.
#[test]
fn the_columns_of_parquet_avro_are_read() {
    let schema = "message m { required binary price (DECIMAL(64,2)); required binary raw;
        required group states (LIST) { repeated binary array (ENUM); } }";
    let schema = parse_message_type(schema).unwrap().into();
    let mut writer = SerializedFileWriter::new(Vec::new(), schema, Default::default()).unwrap();
    let mut group = writer.next_row_group().unwrap();
    for value in [&[0xff, 0x06][..], b"NEW", b"NEW"] {
        let mut column = group.next_column().unwrap().unwrap();
        let values = [ByteArray::from(value.to_vec())];
        column
            .typed::<ByteArrayType>()
            .write_batch(&values, Some(&[1]), Some(&[0]))
            .unwrap();
        column.close().unwrap();
    }
    group.close().unwrap();
    let records = read(
        &[("t+0+0.snappy.parquet", &writer.into_inner().unwrap())],
        "",
    );
    assert_eq!(
        records.unwrap(),
        [r#"- {"price":-2.50,"raw":"TkVX","states":["NEW"]}"#]
    );
}

#[test]
fn flags_say_what_a_file_does_not() {
    for (name, content, flags, record) in [
        (
            "t-0-0",
            r#"{"key":"YQ==","value":"b"}"#,
            "--base64 key --quoted value",
            r#"a "b""#,
        ),
        (
            "t-0-0",
            r#"{"value":1}"#,
            "--no-envelope",
            r#"- {"value":1}"#,
        ),
        ("t-0-0", "YQ==,,0,5,aA==:MQ==;", ALL_FIELDS, "a - h=1"),
        (
            "t-0-0",
            "[1,2],YQ==",
            "--csv-fields value,key --csv-plain-values",
            "a [1,2]",
        ),
        (
            "t+0+0.bin",
            "PAR1\n#\n",
            r"--bytes-separator #\n",
            "- PAR1\n",
        ),
    ] {
        assert_eq!(
            read(&[(name, content.as_bytes())], flags).unwrap(),
            [record]
        );
    }
}

#[test]
fn a_file_that_cannot_be_read_exactly_is_refused() {
    let (headers, endless) = (avro_headers(), vec![b'x'; RECORD_BYTES_MAX + 1]);
    for (name, content, cause) in [
        ("t-0-0", &b"YQ==\n"[..], "--csv-fields"),
        ("t-0-0", b"{\"key\":1}\n", "has no values"),
        ("t-0-0", b"[\n{\"value\":1},\n", "not closed"),
        (
            "t-0-0",
            b"{\"value\":1,\"offset\":1}\n{\"value\":1,\"offset\":1}",
            "do not ascend",
        ),
        (
            "t+0+0.json",
            b"1\n{\"a\":",
            "record 2 of object t+0+0.json: invalid JSON",
        ),
        ("t+0+0.bin", b"a\nb", "does not end with the separator"),
        ("t+0+0.bin", &endless, "limit of 32 MiB"),
        ("t+0+0.parquet", b"", "not in the format"),
        ("t+0+0.avro", &headers[..headers.len() - 1], "truncated"),
    ] {
        let error = read(&[(name, content)], "").unwrap_err();
        assert!(error.contains(cause), "{cause}: {error}");
    }
}

proptest! {
    #![proptest_config(seeded(400))]

    #[test]
    fn a_corrupt_file_gives_records_or_an_error_with_its_name(
        mut content in prop::sample::select(vec![
            avro_headers(),
            b"YQ==,YQ==,0,5,aA==:MQ==;\n".to_vec(),
            br#"{"value":[],"offset":0,"timestamp":"2026-03-01T12:00:00Z","headers":[{"key":"h","value":1}]}"#.to_vec(),
        ]),
        changes in prop::collection::vec(any::<(Index, u8)>(), 1..3),
    ) {
        // The records of the Avro file are at its end.
        let tail = content.len().saturating_sub(95);
        for (at, byte) in changes {
            *at.get_mut(&mut content[tail..]) = byte;
        }
        if let Err(error) = read(&[("t-0-0", &content)], ALL_FIELDS) {
            prop_assert!(error.contains("object t-0-0"), "{}", error);
        }
    }
}
