mod schemas;
mod types;

use std::io::Read;

use bytes::Bytes;
use object_store::path::Path;
use ottla_connect::config::Props;
use ottla_connect::config::classes::Vendor::{self, Aiven, Confluent};
use ottla_connect::data::{
    Header, RawRecord, Schema, SchemaAndValue, Struct, TimestampType, Type, Value,
};
use ottla_connect_sdk::clients::egress_policy::Guard;
use parquet::file::reader::{FileReader, SerializedFileReader};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::connector::buffer::Buffer;

/// 2026-01-03T15:04:05Z
const TIME: i64 = 1_767_452_645_000;
const BY_FIELD: &str = "partitioner.class=FieldPartitioner partition.field.name=c";
const BY_FIELD_AND_TIME: &str = "partitioner.class=com.canelmas.kafka.connect.FieldAndTimeBasedPartitioner \
    partition.duration.ms=3600000 path.format=/'y'=YYYY//HH/ timestamp.extractor=Record";

/// `keys` are separated by spaces.
fn props(keys: &str) -> Props {
    let common = "name=c connector.class=S3Sink s3.bucket.name=b aws.s3.bucket.name=b format.class=JsonFormat flush.size=1";
    let pairs = common
        .split(' ')
        .chain(keys.split(' '))
        .filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

fn layout(vendor: Vendor, keys: &str) -> Layout {
    let settings = crate::connector::settings(vendor, &props(keys)).unwrap();
    Layout::of(vendor, &settings).unwrap()
}

fn record(value: SchemaAndValue) -> SinkRecord {
    let raw = RawRecord {
        topic: "t".into(),
        partition: 0,
        offset: 7,
        timestamp: Some(TIME),
        timestamp_type: TimestampType::CreateTime,
        key: None,
        value: None,
        headers: Vec::new(),
    };
    let header = |value| Header {
        key: "h".into(),
        value: SchemaAndValue::schemaless(value),
    };
    let headers = [
        Value::Int8(1),
        Value::Bytes(Bytes::from_static(b"\xff")),
        Value::Null,
    ];
    let key = SchemaAndValue::new(Schema::new(Type::String).optional(), "k".into());
    SinkRecord::new(Arc::new(raw), key, value, headers.map(header).to_vec())
}

/// A record whose value has the one field `c`, an optional string with a default.
fn row(c: impl Into<Value>) -> SinkRecord {
    let field = Schema::new(Type::String)
        .optional()
        .with_default("default".into());
    let schema = Arc::new(Schema::new(Type::Struct).named("row").field("c", field));
    record(SchemaAndValue::new(
        schema.clone(),
        Value::Struct(Struct::of(schema, vec![c.into()])),
    ))
}

fn tombstone() -> SinkRecord {
    record(SchemaAndValue::NULL)
}

fn names(layout: &mut Layout, record: &SinkRecord) -> Result<Vec<String>, ConnectError> {
    let described = layout.describe(record)?.expect("it is not skipped");
    layout.names(
        ("t", "t"),
        0,
        &layout.output(record, 0)?,
        7,
        false,
        &described,
    )
}

/// The files of one object of these records. Parquet is shown as a line per row.
fn files(layout: &mut Layout, records: &[SinkRecord]) -> Vec<String> {
    bodies(layout, records).into_iter().map(text).collect()
}

fn bodies(layout: &mut Layout, records: &[SinkRecord]) -> Vec<Bytes> {
    let described = layout.describe(&records[0]).unwrap().unwrap();
    let mut buffer = Buffer::new(Arc::default());
    for record in records {
        let own = layout.describe(record).unwrap().unwrap();
        assert!(
            own.number == described.number
                || own.is_schemaless_tombstone() && described.accepts_tombstone(record)
        );
        let mut line = Vec::new();
        described.write(record, &mut line).unwrap();
        buffer.push(&line);
    }
    let bodies = described.bodies(buffer).unwrap().into_iter();
    bodies.map(|body| body.payload.into()).collect()
}

fn text(file: Bytes) -> String {
    if file.starts_with(b"PAR1") {
        let reader = SerializedFileReader::new(file).unwrap();
        return reader
            .get_row_iter(None)
            .unwrap()
            .map(|row| row.unwrap().to_string() + "\n")
            .collect();
    }
    let mut text = String::new();
    match file.starts_with(b"\x1f\x8b") {
        true => flate2::read::GzDecoder::new(&file[..])
            .read_to_string(&mut text)
            .unwrap(),
        false => (&file[..]).read_to_string(&mut text).unwrap(),
    };
    text
}

#[test]
fn directories_of_field_values_and_stray_slashes() {
    let by_both = |more: &str| format!("{BY_FIELD_AND_TIME} {more}");
    let unlabelled = by_both("partition.field.name=c partition.field.format.path=false");
    let by_time =
        "partitioner.class=TimeBasedPartitioner partition.duration.ms=1 path.format=/YYYY//MM/";
    for (keys, value, directory) in [
        (BY_FIELD.to_owned(), Value::Null, "topics/t/c=null"),
        (BY_FIELD.into(), "".into(), "topics/t/c="),
        (BY_FIELD.into(), "a/b".into(), "topics/t/c=a/b"),
        (
            BY_FIELD.into(),
            "https://a/b".into(),
            "topics/t/c=https:%2F/a/b",
        ),
        (BY_FIELD.into(), "/api/".into(), "topics/t/c=/api%2F"),
        (
            format!("{BY_FIELD},c.x"),
            Value::Null,
            "topics/t/c=null/c.x=null",
        ),
        (
            "topics.dir=/raw//in/".into(),
            Value::Null,
            "raw/in/t/partition=0",
        ),
        ("topics.dir=/".into(), Value::Null, "t/partition=0"),
        (by_time.into(), Value::Null, "topics/t/1970/01"),
        (
            by_both("partition.field.name=c"),
            "fr".into(),
            "topics/t/c=fr/y=2026/15",
        ),
        (
            by_both("partition.field=c"),
            "fr".into(),
            "topics/t/fr/y=2026/15",
        ),
        (
            by_both("partition.field=c partition.name=land"),
            "fr".into(),
            "topics/t/land=fr/y=2026/15",
        ),
        (
            unlabelled.clone(),
            "".into(),
            "topics/t/__HIVE_DEFAULT_PARTITION__/y=2026/15",
        ),
        (unlabelled, "/".into(), "topics/t/%2F/y=2026/15"),
        (
            "s3.schema.partition.affix.type=PREFIX".into(),
            Value::Null,
            "topics/t/schema_name=row/partition=0",
        ),
        (
            "s3.schema.partition.affix.type=SUFFIX".into(),
            Value::Null,
            "topics/t/partition=0/schema_name=row",
        ),
    ] {
        let names = names(&mut layout(Confluent, &keys), &row(value)).unwrap();
        assert_eq!(
            names,
            [format!("{directory}/t+0+0000000007.json")],
            "{keys}"
        );
    }
}

#[test]
fn any_field_value_gives_a_valid_name_or_a_record_error() {
    let long = "x".repeat(200);
    let pieces = [
        "/", "/", ".", "..", "\\", " ", "a", "%2F", "é", "\u{4}", "\n", "\u{85}", "\u{ffff}", "=",
        &long,
    ];
    let store = "store.url=http://127.0.0.1:1";
    let mut layouts = [
        layout(Confluent, &format!("{store} {BY_FIELD},c")),
        layout(Confluent, &format!("{store} {BY_FIELD} directory.delim=-")),
        layout(
            Confluent,
            &format!("{store} {BY_FIELD_AND_TIME} partition.field=c"),
        ),
    ];
    let mut random = SmallRng::seed_from_u64(1);
    let mut written = 0;
    for _ in 0..3000 {
        let length = random.random_range(0..7);
        let value: String = (0..length)
            .map(|_| *pieces.choose(&mut random).unwrap())
            .collect();
        for layout in &mut layouts {
            match names(layout, &row(value.as_str())) {
                Ok(names) => {
                    let name = &names[0];
                    assert_eq!(Path::parse(name).unwrap().as_ref(), name, "{value:?}");
                    assert!(
                        name.starts_with("topics/t/") || name.starts_with("topics-t-"),
                        "{name}"
                    );
                    assert!(
                        name.split('/').all(|segment| segment.len() <= 255),
                        "{name}"
                    );
                    written += 1;
                }
                Err(error) => assert_eq!(error.kind, ottla_connect::error::ErrorKind::Data),
            }
        }
    }
    assert!(written > 2000, "{written}");
}

#[test]
fn long_segments_are_shortened_except_on_amazon_and_in_the_first_revision() {
    let long = "é".repeat(300);
    let name = |mut layout, value: &str| names(&mut layout, &row(value)).unwrap().remove(0);
    let elsewhere = layout(
        Confluent,
        &format!("{BY_FIELD} store.url=http://127.0.0.1:1"),
    );
    let whole = format!("topics/t/c={long}/t+0+0000000007.json");
    assert_eq!(name(layout(Confluent, BY_FIELD), &long), whole);
    assert_eq!(name(elsewhere.first_revision(), &long), whole);
    let [a, b] = ["a", "b"].map(|middle| {
        name(
            elsewhere.clone(),
            &format!("{long:.100}{middle}{long:.100}"),
        )
    });
    assert!(
        a != b && a.starts_with("topics/t/c=éé") && a.ends_with("éé/t+0+0000000007.json"),
        "{a}"
    );
}

#[test]
fn any_time_gives_a_valid_name_or_a_record_error() {
    let keys = "partitioner.class=HourlyPartitioner timestamp.extractor=RecordField timestamp.field=c timezone=Pacific/Kiritimati";
    let mut layout = layout(Confluent, keys);
    let times = [
        i64::MIN,
        -377_705_116_800_000,
        -1,
        253_402_300_799_999,
        i64::MAX,
    ]
    .map(Value::Int64);
    let texts = [
        "",
        "+262142-12-31T23:59:59-23:59",
        "-262143-01-01T00:00:00+23:59",
        "2026-01-01T00:00+é",
    ]
    .map(Value::from);
    let others = [Value::Date(i32::MAX), Value::Float64(f64::NAN)];
    let values = times.into_iter().chain(texts).chain(others);
    let written = values.filter_map(|value| names(&mut layout, &row(value)).ok());
    let before_1970 = "topics/t/year=1969/month=12/day=31/hour=14/t+0+0000000007.json";
    assert_eq!(written.flatten().collect::<Vec<_>>(), [before_1970]);
}

#[test]
fn rotation_follows_the_time_of_the_path() {
    let hourly = "rotate.interval.ms=1 partitioner.class=HourlyPartitioner";
    let time = |keys: &str| layout(Confluent, keys).rotation_time(&row("1970-01-01T00:00:09Z"), 5);
    assert_eq!(time(hourly), Some(5));
    assert_eq!(
        time(&format!(
            "{hourly} timestamp.extractor=RecordField timestamp.field=c"
        )),
        Some(9000)
    );
    assert_eq!(time("rotate.interval.ms=1"), Some(TIME));
}

#[test]
fn separators_and_nulls_are_written_as_given() {
    let bytes = record(SchemaAndValue::schemaless(Value::Bytes(
        Bytes::from_static(b"v"),
    )));
    for separator in ["\n", "\r\n", "\t", " | ", ""] {
        let mut props = props("format.class=ByteArrayFormat");
        props.insert("format.bytearray.separator".into(), separator.into());
        let settings = crate::connector::settings(Confluent, &props).unwrap();
        let written = files(
            &mut Layout::of(Confluent, &settings).unwrap(),
            &[bytes.clone(), bytes.clone()],
        );
        assert_eq!(written, [format!("v{separator}v{separator}")]);
    }
    for (vendor, keys, expected) in [
        (Confluent, "", "{\"c\":null}\n"),
        (Confluent, "format.class=ParquetFormat", "{c: null}\n"),
        (
            Aiven,
            "format.output.type=jsonl",
            "{\"value\":{\"c\":null}}\n",
        ),
        (Aiven, "format.output.type=parquet", "{value: {c: null}}\n"),
    ] {
        assert_eq!(
            files(&mut layout(vendor, keys), &[row(Value::Null)]),
            [expected]
        );
    }
}

#[test]
fn keys_and_headers_are_aligned_with_values() {
    let both = "behavior.on.null.values=write store.kafka.keys=true store.kafka.headers=true";
    let mut json = layout(
        Confluent,
        &format!(
            "{both} keys.format.class=JsonFormat headers.format.class=JsonFormat s3.compression.type=gzip"
        ),
    );
    let mut bare = row("b");
    (bare.key, bare.headers) = (SchemaAndValue::NULL, Vec::new());
    let name = |directory: &str, extension: &str| {
        format!("topics/t/{directory}/t+0+0000000007{extension}")
    };
    let expected = [".json.gz", ".keys.json.gz", ".headers.json.gz"];
    assert_eq!(
        names(&mut json, &bare).unwrap(),
        expected.map(|e| name("partition=0", e))
    );
    assert_eq!(
        names(&mut json, &tombstone()).unwrap(),
        expected.map(|e| name("tombstone", e))[1..]
    );
    let headers =
        r#"[{"key":"h","value":"1"},{"key":"h","value":"/w=="},{"key":"h","value":null}]"#;
    assert_eq!(
        files(&mut json, &[row("a"), bare.clone()]),
        [
            "{\"c\":\"a\"}\n{\"c\":\"b\"}\n",
            "\"k\"\nnull\n",
            &format!("{headers}\n[]\n")
        ]
    );
    assert_eq!(
        files(&mut json, &[tombstone()]),
        ["\"k\"\n", &format!("{headers}\n")]
    );

    let mut parquet = layout(
        Confluent,
        &format!("{both} keys.format.class=ParquetFormat headers.format.class=ParquetFormat"),
    );
    assert_eq!(
        names(&mut parquet, &tombstone()).unwrap()[0],
        name("tombstone", ".keys.snappy.parquet")
    );
    let headers = r#"{headers: [{key: "h", value: "1"}, {key: "h", value: "/w=="}, {key: "h", value: null}]}"#;
    assert_eq!(
        files(&mut parquet, &[row("a")])[1..],
        ["{key: \"k\"}\n", &format!("{headers}\n")]
    );
    assert_eq!(
        files(&mut parquet, &[bare])[1..],
        ["{key: null}\n", "{headers: []}\n"]
    );
}

#[test]
fn aivens_formats() {
    let text = record(SchemaAndValue::schemaless("v".into()));
    let mut later = tombstone();
    (later.timestamp, later.headers) = (Some(TIME + 120), Vec::new());
    let written = |kind: &str| {
        let keys =
            format!("format.output.type={kind} format.output.fields=key,value,timestamp,headers");
        files(&mut layout(Aiven, &keys), &[text.clone(), later.clone()]).concat()
    };
    assert_eq!(
        written("csv"),
        "aw==,dg==,1767452645000,aA==:MQ==;aA==:/w==;aA==:;\naw==,,1767452645120,\n"
    );
    let first = r#"{"key":"k","value":"v","timestamp":"2026-01-03T15:04:05Z","headers":[{"key":"h","value":1},{"key":"h","value":"/w=="},{"key":"h","value":null}]}"#;
    let second = r#"{"key":"k","value":null,"timestamp":"2026-01-03T15:04:05.120Z","headers":[]}"#;
    assert_eq!(written("jsonl"), format!("{first}\n{second}\n"));
    assert_eq!(written("json"), format!("[\n{first},\n{second}\n]"));
}

#[test]
fn aivens_tombstones_stay_among_their_neighbours() {
    let records = [row("1"), tombstone(), row("2")];
    let mut lines = layout(
        Aiven,
        "format.output.type=jsonl format.output.envelope=false",
    );
    assert_eq!(
        files(&mut lines, &records),
        ["{\"c\":\"1\"}\nnull\n{\"c\":\"2\"}\n"]
    );
    let mut parquet = layout(
        Aiven,
        "format.output.type=parquet format.output.fields=key,value",
    );
    let expected = "{key: \"k\", value: {c: \"1\"}}\n{key: \"k\", value: null}\n{key: \"k\", value: {c: \"2\"}}\n";
    assert_eq!(files(&mut parquet, &records), [expected]);
    assert_eq!(files(&mut parquet, &[tombstone()]), ["{key: \"k\"}\n"]);
    let mut bare = layout(
        Aiven,
        "format.output.type=parquet format.output.envelope=false",
    );
    let error = bare.describe(&tombstone()).unwrap_err();
    assert!(error.message.contains("tombstone"), "{error}");
}

#[test]
fn aivens_names_now_and_in_the_first_revision() {
    let template = "file.name.template={{topic}}//{{partition}}/{{start_offset}}";
    for (keys, current, first) in [
        ("", "t-0-7.gz", "t-0-7.gz"),
        (template, "t/0/7", "t/0/7"),
        (
            "aws.s3.prefix=p/",
            "p/t-0-00000000000000000007.gz",
            "p/t-0-7.gz",
        ),
        (
            &format!("file.name.prefix=p/ {template}"),
            "p/t-0-00000000000000000007.gz",
            "p/t/0/7",
        ),
        (
            "format.output.type=parquet file.compression.type=zstd",
            "t-0-7.zst",
            "t-0-7.zstd.parquet",
        ),
        (
            "format.output.type=parquet file.compression.type=none",
            "t-0-7",
            "t-0-7.parquet",
        ),
    ] {
        let mut layout = layout(Aiven, keys);
        assert_eq!(names(&mut layout, &row("a")).unwrap(), [current]);
        assert_eq!(
            names(&mut layout.first_revision(), &row("a")).unwrap(),
            [first]
        );
    }
}

#[test]
fn the_first_revision_groups_and_rejects_records_as_its_plans_expect() {
    let number = |layout: &mut Layout, record| layout.describe(&record).map(|d| d.unwrap().number);
    let mut lines = layout(Aiven, "format.output.type=jsonl").first_revision();
    assert_ne!(number(&mut lines, row("a")), Ok(0));
    assert_eq!(number(&mut lines, tombstone()), Ok(0));
    let mut parquet = layout(Aiven, "format.output.type=parquet").first_revision();
    assert!(number(&mut parquet, tombstone()).is_err());
    let by_field = layout(Confluent, BY_FIELD).first_revision();
    assert_eq!(by_field.output(&row(Value::Null), 0).unwrap(), "c=default");
    let null = Value::Map([("c".to_owned(), Value::Null)].into_iter().collect());
    assert!(
        by_field
            .output(&record(SchemaAndValue::schemaless(null)), 0)
            .is_err()
    );
}

#[test]
fn ignored_nulls_are_reported_only_on_request() {
    let ignore =
        "behavior.on.null.values=ignore errors.tolerance=all errors.deadletterqueue.topic.name=d";
    assert!(
        layout(Confluent, ignore)
            .describe(&tombstone())
            .unwrap()
            .is_none()
    );
    let mut reporting = layout(
        Confluent,
        &format!("{ignore} report.null.values.to.dlq=true"),
    );
    assert_eq!(
        reporting.describe(&tombstone()).unwrap_err().message,
        "Skipping null value record."
    );
}

#[test]
fn configurations_that_cannot_work_are_refused() {
    let tagging = "s3.object.tagging=true s3.object.tagging.key.value.pairs";
    for (vendor, keys, expected) in [
        (Confluent, "topics.dir=./raw", "check topics.dir"),
        (Aiven, "aws.s3.prefix=../", "check aws.s3.prefix"),
        (
            Confluent,
            "behavior.on.null.values=write",
            "needs store.kafka.keys=true",
        ),
        (
            Confluent,
            "store.kafka.keys=true avro.codec=bzip2",
            "avro.codec=bzip2 is not supported",
        ),
        (
            Confluent,
            "store.kafka.headers=true headers.format.class=ByteArrayFormat",
            "JsonFormat or ParquetFormat",
        ),
        (Confluent, BY_FIELD_AND_TIME, "needs partition.field.name"),
        (Confluent, &format!("{tagging}=team"), "key:value"),
        (Confluent, &format!("{tagging}=a:1,a:2"), "twice"),
        (
            Confluent,
            &format!("{tagging}=a:,b:,c:,d:,e:,f:,g:,h:"),
            "at most 10 tags",
        ),
        (
            Confluent,
            "s3.acl.canned=everybody",
            "bucket-owner-full-control",
        ),
        (
            Confluent,
            "s3.credentials.provider.class=com.example.Mine",
            "custom Java classes",
        ),
        (
            Confluent,
            "s3.credentials.provider.class=AwsAssumeRoleCredentialsProvider",
            "sts.role.arn",
        ),
        (
            Aiven,
            "aws.sts.role.arn=a aws.sts.config.endpoint=ftp://127.0.0.1",
            "STS endpoint",
        ),
    ] {
        let error = crate::connector::check(vendor, &props(keys), &Guard::default()).unwrap_err();
        assert!(error.to_string().contains(expected), "{keys}: {error}");
    }
}
