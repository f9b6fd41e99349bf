//! Exports and imports in memory.

use std::io::{Cursor, Read};

use bytes::Bytes;
use ottla_connect::data::RawHeader;

use super::{FileFormat, Import, Keep};
use crate::Result;
use crate::records::{Content, Decoded, Draft};
use crate::testing::record;

const ALL: Keep = Keep {
    partitions: true,
    timestamps: true,
};

fn import(file: &[u8], keep: Keep) -> Result<Vec<Draft>> {
    let mut import = Import::new(Cursor::new(file.to_vec()), keep)?;
    let mut drafts = Vec::new();
    while let Some(draft) = import.next_record()? {
        drafts.push(draft);
    }
    Ok(drafts)
}

fn text(text: &'static str) -> Option<Content> {
    Some(Content::Text(Bytes::from(text)))
}

#[test]
fn an_export_is_imported_with_every_byte() {
    let texts = [
        "",
        "null",
        "value",
        "=1+1",
        "'a",
        "007",
        "true",
        " é ",
        "a,\"b\"\r\nc\r",
        r#"{"a": 1.10}"#,
    ];
    let binary = Some(Content::Stored(Bytes::from_static(b"\xff\0\xfe")));
    let contents = Vec::from_iter(texts.map(text).into_iter().chain([None, binary]));
    for format in [FileFormat::Jsonl, FileFormat::Csv] {
        let (mut file, mut expected) = (format.header(), Vec::new());
        for content in &contents {
            let bytes = content.clone().map(
                |(Content::Text(bytes) | Content::Decoded(bytes) | Content::Stored(bytes))| bytes,
            );
            let mut record = record(7, bytes.clone(), bytes.clone());
            record.headers = vec![
                RawHeader {
                    key: "twice".into(),
                    value: bytes
                };
                2
            ];
            file += &format.line(&Decoded::stored(&record));
            expected.push(Draft {
                partition: Some(record.partition),
                timestamp: record.timestamp,
                key: content.clone(),
                value: content.clone(),
                headers: record.headers,
            });
        }
        assert_eq!(import(file.as_bytes(), ALL).unwrap(), expected, "{file}");
        let joined = import(file.repeat(2).as_bytes(), ALL).unwrap();
        assert_eq!(joined, [expected.clone(), expected].concat());
    }
}

#[test]
fn csv_marks_text_that_a_spreadsheet_would_convert() {
    let cell = |value: &'static str, expected: String| {
        let record = record(7, None, Some(Bytes::from(value)));
        let line = FileFormat::Csv.line(&Decoded::stored(&record));
        assert!(line.contains(&expected), "{line}");
    };
    for value in ["=A1", "+1", "-1", "@a", "\t=A1", "007", "TRUE", "Mar 1"] {
        cell(value, format!(",\"'{value}\","));
    }
    for value in ["paid", "March", "[1]", "{}"] {
        cell(value, format!(",\"{value}\","));
    }
}

#[test]
fn files_that_people_write_are_read_as_written() {
    for (file, key, value) in [
        (&br#"{"value":"a"}"#[..], None, text("a")),
        (
            br#"{"key":7,"value":{"n": 1.10}}"#,
            text("7"),
            text(r#"{"n": 1.10}"#),
        ),
        (br#" [{"key":"k","value":null}]"#, text("k"), None),
        (
            b"Report\r\n\r\nKey;Value\r\n;\r\nk;'1",
            text("k"),
            text("'1"),
        ),
        (b"value\tkey\nx,y\t\n", None, text("x,y")),
        (b"key|value\nk|\n", text("k"), text("")),
        (b"value\n\x80 5\n", None, text("€ 5")),
    ] {
        let expected = Draft {
            key,
            value,
            ..Draft::default()
        };
        assert_eq!(import(file, ALL), Ok(vec![expected]));
    }
}

#[test]
fn partitions_and_timestamps_are_kept_unless_new_ones_are_wanted() {
    for file in [
        r#"{"value":"a","partition":2,"timestamp":1772366400000}"#,
        "value,partition,timestamp\na,2,1772366400000",
        "value,partition,timestamp\na,2,2026-03-01 13:00:00+01:00",
    ] {
        for (partitions, timestamps) in [(true, false), (false, true)] {
            let keep = Keep {
                partitions,
                timestamps,
            };
            let draft = import(file.as_bytes(), keep).unwrap().remove(0);
            assert_eq!(draft.partition, partitions.then_some(2), "{file}");
            assert_eq!(draft.timestamp, timestamps.then_some(1_772_366_400_000));
        }
    }
}

#[test]
fn an_object_of_the_s3_sink_is_imported() {
    let line = br#"{"key":"k","value":{"n":1.10},"offset":7,"timestamp":"2026-03-01T12:00:00.005Z","headers":[{"key":"try","value":2}]}"#;
    let mut gzip = Vec::new();
    let mut encoder = flate2::read::GzEncoder::new(&line[..], flate2::Compression::fast());
    encoder.read_to_end(&mut gzip).unwrap();
    let expected = Ok(Some(Draft {
        partition: None,
        timestamp: Some(1_772_366_400_005),
        key: text("k"),
        value: text(r#"{"n":1.10}"#),
        headers: vec![RawHeader {
            key: "try".into(),
            value: Some("2".into()),
        }],
    }));
    for file in [gzip, zstd::encode_all(&line[..], 1).unwrap()] {
        let mut joined = Import::decompressing(Cursor::new(file.repeat(2)), ALL).unwrap();
        assert_eq!(joined.next_record(), expected);
        assert_eq!(joined.next_record(), expected);
        assert_eq!(joined.next_record(), Ok(None));
        let truncated = Cursor::new(file[..file.len() - 1].to_vec());
        assert!(Import::decompressing(truncated, ALL).is_err());
        // The console limits the size of a file.
        assert!(
            import(&file, ALL)
                .unwrap_err()
                .message
                .contains("compressed")
        );
    }
}

#[test]
fn a_mistake_is_refused_with_its_place() {
    for (file, cause) in [
        (
            "{\"value\":\n1}\n{\"vlaue\":2}",
            "line 3 of the file: unknown field `vlaue`",
        ),
        (r#"{"key":"k"}"#, "missing field `value`"),
        (r#"[{"value":1}"#, "the array is not closed"),
        (r#"{"value":1}{"value":"#, "invalid JSON"),
        (
            r#"{"value":"?","value_format":{"encoding":"base64"}}"#,
            "not Base64",
        ),
        ("value,value_encoding\n00,hex", "unknown encoding"),
        ("value,total\na,1", "no place for the column \"total\""),
        ("value,Value\na,b", "two columns"),
        ("key,value\nk,a\nk,b,c", "record 2 of the file: its cells"),
        ("key,value\nk", "record 1 of the file: its cells"),
        ("value\n\"a\nb\n", "a quote is not closed"),
        ("value,timestamp\na,2026-03-01 12:00", "a time with a zone"),
        ("value,timestamp\na,1772366400", "a time with a zone"),
        ("PK\x03\x04", "a workbook"),
    ] {
        let error = import(file.as_bytes(), ALL).unwrap_err();
        assert!(error.message.contains(cause), "{file}: {error}");
    }
}
