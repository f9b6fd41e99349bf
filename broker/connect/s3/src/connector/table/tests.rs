use super::*;

const SCHEMA: &str = r#"{"type":"object","required":["id"],"properties":{"id":{"type":"string"},
    "Amount":{"type":"number"},"at":{"type":"integer","title":"org.apache.kafka.connect.data.Timestamp"},
    "card":{"type":"object","properties":{"last4":{"type":"string"}}},"tags":{"type":"array","items":{"type":"string"}},
    "country":{"type":"string"}}}"#;

fn ask(more: &[(&str, &str)], partitions: Option<u32>) -> Result<String, String> {
    ask_versions(more, partitions, &[])
}

/// Each version is the fields of an Avro record.
fn ask_versions(
    more: &[(&str, &str)],
    partitions: Option<u32>,
    versions: &[&str],
) -> Result<String, String> {
    let record = |fields: &&str| format!(r#"{{"type":"record","name":"Row","fields":[{fields}]}}"#);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let common = [
        ("name", "c"),
        ("connector.class", "S3Sink"),
        ("topics", "pay.ments"),
        ("s3.bucket.name", "lake"),
        ("flush.size", "3"),
        ("format.class", "ParquetFormat"),
        ("value.converter", "JsonConverter"),
        ("value.converter.schema.content", SCHEMA),
    ];
    let mut props = Props::new();
    for (key, value) in common.iter().chain(more) {
        props.insert(key.to_string(), value.to_string());
    }
    let question = Question {
        props: &props,
        schema: None,
        avro_schemas: &Vec::from_iter(versions.iter().map(record)),
        subject: None,
        message: None,
        context: &Context {
            owner: "test".into(),
            runtime: runtime.handle().clone(),
            guard: Default::default(),
            retries: Default::default(),
        },
        replace: !versions.is_empty(),
        partitions,
        since_ms: 1_772_600_760_000,
        now_ms: 2_300_000_000_000,
    };
    let Statements { sql, notes } = statements(&question).map_err(|e| e.to_string())?;
    Ok(notes
        .iter()
        .fold(sql, |text, note| format!("{text}{note}\n")))
}

#[test]
fn a_table_by_days() {
    let by_day = [
        ("partitioner.class", "TimeBasedPartitioner"),
        ("partition.duration.ms", "86400000"),
        ("path.format", "'dt'=YYYY-MM-dd"),
        ("transforms", "mask,drop"),
        (
            "transforms.mask.type",
            "org.apache.kafka.connect.transforms.MaskField$Value",
        ),
        ("transforms.mask.fields", "id"),
        (
            "transforms.drop.type",
            "org.apache.kafka.connect.transforms.ReplaceField$Value",
        ),
        ("transforms.drop.exclude", "country"),
    ];
    let expected = "\
CREATE EXTERNAL TABLE IF NOT EXISTS `pay_ments` (
  `id` string,
  `amount` double,
  `at` timestamp,
  `card` struct<`last4`:string>,
  `tags` array<string>
)
PARTITIONED BY (`dt` string)
STORED AS PARQUET
LOCATION 's3://lake/topics/pay.ments/'
TBLPROPERTIES (
  'projection.enabled' = 'true',
  'projection.dt.type' = 'date',
  'projection.dt.format' = 'yyyy-MM-dd',
  'projection.dt.range' = '2026-03-04,NOW+1DAYS',
  'projection.dt.interval' = '1',
  'projection.dt.interval.unit' = 'DAYS'
);
rows with `dt` before 2026-03-04 are not read
";
    assert_eq!(ask(&by_day, None).unwrap(), expected);
}

#[test]
fn json_by_partition_and_by_field() {
    let json = ("format.class", "JsonFormat");
    let text = ask(&[json], Some(6)).unwrap();
    assert!(text.contains("`at` bigint"), "{text}");
    assert!(text.contains("JsonSerDe"), "{text}");
    assert!(
        text.contains("'projection.partition.range' = '0,5'"),
        "{text}"
    );
    let by_field = [
        ("partitioner.class", "FieldPartitioner"),
        ("partition.field.name", "country"),
    ];
    let text = ask(&by_field, None).unwrap();
    assert_eq!(text.matches("`country`").count(), 1, "{text}");
    assert!(text.contains("MSCK REPAIR TABLE `pay_ments`;"), "{text}");
}

#[test]
fn what_cannot_be_a_table_says_why() {
    for (keys, why) in [
        (vec![("format.class", "ByteArrayFormat")], "no columns"),
        (vec![("directory.delim", "-")], "directory.delim"),
        (
            vec![("value.converter.schema.content", "{}")],
            "schema.content",
        ),
        (
            vec![("connector.class", "OpensearchSinkConnector")],
            "writes no objects",
        ),
    ] {
        let error = ask(&keys, None).unwrap_err();
        assert!(error.contains(why), "{why}: {error}");
    }
}

#[test]
fn no_folder_is_missed_without_a_note() {
    let by_field_and_time = |more: &[(&'static str, &'static str)]| {
        let class = ("partitioner.class", "FieldAndTimeBasedPartitioner");
        [
            &[
                class,
                ("partition.duration.ms", "1"),
                ("path.format", "'dt'=YYYY-MM-dd"),
            ],
            more,
        ]
        .concat()
    };
    let nested = r#"{"type":"object","properties":{"a":{"type":"object","properties":{
        "date":{"type":"string"},"x-y":{"type":"string"}}}}}"#;
    let aiven = vec![
        ("connector.class", "AivenKafkaConnectS3SinkConnector"),
        ("aws.s3.bucket.name", "lake"),
        ("aws.s3.prefix", "/a//b/"),
        (
            "file.name.template",
            "unused/{{topic}}-{{partition}}-{{start_offset}}",
        ),
        ("format.output.type", "jsonl"),
        ("format.output.fields", "timestamp,headers"),
    ];
    for (keys, expected) in [
        (
            vec![
                ("partitioner.class", "FieldPartitioner"),
                ("partition.field.name", "userId,card.last4"),
            ],
            vec![
                "'projection.userid.type' = 'injected'",
                "'s3://lake/topics/pay.ments/userId=${userid}/card.last4=${card_last4}/'",
                "every query must compare `userid`",
            ],
        ),
        (
            by_field_and_time(&[("partition.field.name", "country")]),
            vec![
                "PARTITIONED BY (`country` string, `dt` string)",
                "MSCK REPAIR",
            ],
        ),
        (
            by_field_and_time(&[("partition.field", "country"), ("topics.dir", "/")]),
            vec!["'s3://lake/pay.ments/${country}/dt=${dt}/'"],
        ),
        (
            vec![("partitioner.class", "DailyPartitioner")],
            vec![
                "'projection.year.range' = '2026,2051'",
                "`year` outside 2026 to 2051",
            ],
        ),
        (vec![], vec!["`partition` outside 0 to 5"]),
        (
            vec![("value.converter.schema.content", nested)],
            vec![
                "struct<`date`:string,`x-y`:string>",
                "may reject the field `x-y`",
            ],
        ),
        (
            aiven,
            vec![
                "`timestamp` string",
                "`headers` array<struct<",
                "LOCATION 's3://lake/a/b/'",
            ],
        ),
    ] {
        let text = ask(&keys, Some(6)).unwrap();
        for part in expected {
            assert!(text.contains(part), "{part} is not in {text}");
        }
    }
}

#[test]
fn a_table_has_the_columns_of_all_versions() {
    let versions = [
        r#"{"name":"id","type":"long"},{"name":"gone","type":"int"},{"name":"code","type":"int"}"#,
        r#"{"name":"id","type":"int"},{"name":"code","type":"string","default":"it's \"a\""},
           {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":38,"scale":2}}"#,
    ];
    let start = "DROP TABLE IF EXISTS `pay_ments`;\nCREATE EXTERNAL TABLE IF NOT EXISTS `pay_ments` (\n  \
                 `id` bigint,\n  `code` string,\n  `price` decimal(38,2),\n  `gone` int\n)";
    let texts = ["AvroFormat", "ParquetFormat", "JsonFormat"]
        .map(|class| ask_versions(&[("format.class", class)], None, &versions).unwrap());
    for text in &texts {
        assert!(text.starts_with(start), "{text}");
        assert!(text.contains("the type of `code` has changed"), "{text}");
    }
    for part in [
        r#""default":"it\\u0027s \\"a\\"""#,
        r#"{"name":"gone","type":["null","int"],"default":null}"#,
    ] {
        assert!(texts[0].contains(part), "{part} is not in {}", texts[0]);
    }
}

#[test]
fn wide_decimals_are_strings_and_a_renamed_field_has_no_default() {
    let price = |precision: u32| {
        format!(
            r#"{{"name":"price","type":{{"type":"bytes","logicalType":"decimal","precision":{precision},"scale":30}}}}"#
        )
    };
    let old = format!(r#"{},{{"name":"amt","type":"int"}}"#, price(38));
    let new = format!(
        r#"{},{{"name":"amount","aliases":["amt"],"type":"int","default":0}}"#,
        price(65)
    );
    for class in ["AvroFormat", "ParquetFormat", "JsonFormat"] {
        let text = ask_versions(&[("format.class", class)], None, &[&old, &new]).unwrap();
        assert!(
            text.contains("`price` string,\n  `amount` int,\n  `amt` int"),
            "{text}"
        );
        assert!(text.contains("the type of `price` has changed"), "{text}");
        assert!(!text.contains(r#""default":0"#), "{text}");
    }
}

#[test]
fn a_debezium_date_is_a_date_in_parquet_and_a_number_in_json() {
    let versions =
        [r#"{"name":"day","type":{"type":"int","connect.name":"io.debezium.time.Date"}}"#];
    for (class, expected) in [("ParquetFormat", "`day` date"), ("JsonFormat", "`day` int")] {
        let text = ask_versions(&[("format.class", class)], None, &versions).unwrap();
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn a_recursive_type_is_text_in_parquet_and_has_no_avro_table() {
    let versions = [r#"{"name":"next","type":["null","Row"]}"#];
    assert!(
        ask_versions(&[], None, &versions)
            .unwrap()
            .contains("`next` string")
    );
    let error = ask_versions(&[("format.class", "AvroFormat")], None, &versions).unwrap_err();
    assert!(error.contains("recursive Avro type Row"), "{error}");
}
