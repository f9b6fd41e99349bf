use std::sync::Arc;

use ottla_connect::data::{
    Header, Map, RawRecord, Schema, SchemaAndValue, Struct, TimestampType, Type,
};

use super::*;

fn documents() -> Documents {
    Documents {
        indexes: Indexes {
            name: None,
            of_topics: [("mapped".to_owned(), "other".to_owned())].into(),
            prefix: String::new(),
            suffix: String::new(),
            fixed: None,
        },
        ignored_key: IdStrategy::TopicPartitionOffset,
        key_ignore: false,
        topic_key_ignore: HashSet::from(["events".to_owned()]),
        on_null: OnNull::Delete,
        upsert: false,
        routing: Routing::None,
        data_stream: None,
        compact_maps: true,
        version_header: None,
        schema_ignore: false,
        topic_schema_ignore: HashSet::new(),
    }
}

fn record(topic: &str, key: Value, value: Value) -> SinkRecord {
    let raw = RawRecord {
        topic: topic.into(),
        partition: 3,
        offset: 42,
        timestamp: Some(1000),
        timestamp_type: TimestampType::CreateTime,
        key: None,
        value: None,
        headers: Vec::new(),
    };
    let data = SchemaAndValue::schemaless;
    SinkRecord::new(Arc::new(raw), data(key), data(value), Vec::new())
}

fn object(field: &str, value: i64) -> Value {
    Value::Map(Map::from_iter([(field.to_owned(), Value::Int64(value))]))
}

fn lines(documents: &Documents, record: &SinkRecord) -> String {
    let mut out = Vec::new();
    documents
        .write(record, &mut out)
        .expect("a document")
        .expect("an action");
    String::from_utf8(out).expect("text")
}

fn fault(documents: &Documents, record: &SinkRecord) -> String {
    documents
        .write(record, &mut Vec::new())
        .expect_err("no document")
        .to_string()
}

#[test]
fn ids_and_versions_follow_from_the_record() {
    let documents = documents();
    let versioned = r#""version":42,"version_type":"external"}}"#;
    assert_eq!(
        lines(&documents, &record("T", "k\"1".into(), object("a", 1))),
        format!("{{\"index\":{{\"_index\":\"t\",\"_id\":\"k\\\"1\",{versioned}\n{{\"a\":1}}\n")
    );
    assert_eq!(
        lines(
            &documents,
            &record("events", Value::Null, "{\"a\": [1,\n2]}".into())
        ),
        format!(
            "{{\"index\":{{\"_index\":\"events\",\"_id\":\"events+3+42\",{versioned}\n{{\"a\":[1,2]}}\n"
        )
    );
    assert_eq!(
        lines(&documents, &record("mapped", Value::Int32(7), Value::Null)),
        format!("{{\"delete\":{{\"_index\":\"other\",\"_id\":\"7\",{versioned}\n")
    );
    let upsert = Documents {
        upsert: true,
        ..documents
    };
    assert_eq!(
        lines(&upsert, &record("t", "k".into(), object("a", 1))),
        "{\"update\":{\"_index\":\"t\",\"_id\":\"k\",\"retry_on_conflict\":3}}\n\
         {\"doc\":{\"a\":1},\"doc_as_upsert\":true}\n"
    );
    assert_eq!(
        lines(&upsert, &record("t", "k".into(), Value::Null)),
        "{\"delete\":{\"_index\":\"t\",\"_id\":\"k\"}}\n"
    );
}

#[test]
fn routing_comes_from_the_key_or_the_value() {
    let by = |routing, upsert| Documents {
        routing,
        upsert,
        ..documents()
    };
    let delete = record("t", "k\"".into(), Value::Null);
    assert!(lines(&by(Routing::Key, false), &delete).contains(r#""routing":"k\"""#));
    let keyless = record("events", Value::Null, r#"{"a/b":["x",7,1e7,{}]}"#.into());
    assert!(fault(&by(Routing::Key, false), &keyless).contains("routing.type=key"));
    for upsert in [false, true] {
        let at = |at: usize| by(Routing::Value(format!("/a~1b/{at}")), upsert);
        for (position, expected) in ["x", "7", "1.0E7"].into_iter().enumerate() {
            assert!(lines(&at(position), &keyless).contains(&format!(r#""routing":"{expected}""#)));
        }
        assert!(fault(&at(3), &keyless).contains("no string or number at /a~1b/3"));
    }
}

#[test]
fn what_is_no_document_says_why() {
    let documents = documents();
    for (key, value, expected) in [
        (Value::Null, object("a", 1), "the key is null"),
        (
            Value::Boolean(true),
            object("a", 1),
            "boolean cannot be a document's id",
        ),
        (
            "x".repeat(513).as_str().into(),
            object("a", 1),
            "1 to 512 bytes, not 513",
        ),
        ("k".into(), Value::Int64(1), "must be an object, not int64"),
        (
            "k".into(),
            "[1]".into(),
            "the JSON value is of another type",
        ),
    ] {
        let said = fault(&documents, &record("t", key, value));
        assert!(said.contains(expected), "{said}");
    }
    // A delete without a key, or by a place, has nothing to delete.
    let nothing = record("events", "k".into(), Value::Null);
    assert_eq!(documents.write(&nothing, &mut Vec::new()), Ok(None));
}

#[test]
fn a_data_streams_documents_have_a_time() {
    let with = |time| Documents {
        data_stream: Some(time),
        key_ignore: true,
        ..documents()
    };
    let field = with(StreamTime::Field("at".into()));
    let head = "{\"create\":{\"_index\":\"t\",\"_id\":\"t+3+42\"}}\n";
    let of = |documents: &Documents, value| {
        let lines = lines(documents, &record("t", Value::Null, value));
        lines
            .strip_prefix(head)
            .expect("the first line")
            .trim_end()
            .to_owned()
    };
    assert_eq!(of(&field, object("a", 1)), r#"{"at":1000,"a":1}"#);
    assert_eq!(of(&field, Value::Map(Map::default())), r#"{"at":1000}"#);
    assert_eq!(of(&field, object("at", 5)), r#"{"at":5}"#);
    let first = with(StreamTime::FirstOf(vec!["x".into(), "at".into()]));
    assert_eq!(of(&first, object("at", 5)), r#"{"@timestamp":5,"at":5}"#);
    assert_eq!(of(&first, object("a", 5)), r#"{"@timestamp":1000,"a":5}"#);
    // The time field never occurs twice, and text is read like any other document.
    let own = StreamTime::FirstOf(vec!["@timestamp".into()]);
    for (documents, text, expected) in [
        (
            &first,
            r#"{"a":1,"@timestamp":7}"#,
            r#"{"@timestamp":1000,"a":1}"#,
        ),
        (
            &first,
            r#"{"@timestamp":7,"at":5}"#,
            r#"{"@timestamp":5,"at":5}"#,
        ),
        (
            &with(own),
            r#"{"a":1,"@timestamp":7}"#,
            r#"{"a":1,"@timestamp":7}"#,
        ),
        (&field, r#"{"a":1,"at":7}"#, r#"{"a":1,"at":7}"#),
        (&field, r#"{"a":1,"at":null}"#, r#"{"at":1000,"a":1}"#),
    ] {
        assert_eq!(of(documents, text.into()), expected);
        assert_eq!(of(documents, Value::Bytes(text.into())), expected);
    }
}

#[test]
fn numbers_and_nulls_are_written_as_they_were_sent() {
    let document = |value| {
        let lines = lines(&documents(), &record("t", "k".into(), value));
        lines.lines().nth(1).expect("a document").to_owned()
    };
    let text = r#"{"a":12345678901234567890.12,"b":25000000000000000001,"c":1.50,"d":null}"#;
    assert_eq!(document(text.into()), text);
    let mut tier = Schema::new(Type::String);
    (tier.optional, tier.default) = (true, Some("basic".into()));
    let schema = Schema::new(Type::Struct).field("tier", tier);
    let row = Struct::of(schema.into(), vec![Value::Null]);
    assert_eq!(document(Value::Struct(row)), r#"{"tier":null}"#);
}

#[test]
fn a_header_may_have_the_version() {
    let documents = Documents {
        version_header: Some("v".into()),
        ..documents()
    };
    let mut record = record("t", "k".into(), object("a", 1));
    assert!(fault(&documents, &record).contains("the version header v is missing"));
    for (value, expected) in [
        (Value::Int64(9), Some(9)),
        ("8".into(), Some(8)),
        (Value::Int64(-1), None),
    ] {
        record.headers = vec![Header {
            key: "v".into(),
            value: SchemaAndValue::schemaless(value),
        }];
        match expected {
            Some(version) => {
                assert!(lines(&documents, &record).contains(&format!("\"version\":{version},")))
            }
            None => assert!(fault(&documents, &record).contains("not a valid version")),
        }
    }
}

#[test]
fn a_record_changes_the_document_of_its_key_unless_it_is_only_appended() {
    let change = |documents: Documents, topic: &str, value: Value| {
        let change = documents.change_of()?(&record(topic, Value::Int32(7), value))?;
        Some((change.key.join("/"), change.effect))
    };
    let with = |edit: fn(&mut Documents)| {
        let mut documents = documents();
        edit(&mut documents);
        documents
    };
    let versioned = || with(|d| d.version_header = Some("v".into()));
    for (documents, value, effect) in [
        (documents(), object("n", 1), Effect::Overwrite),
        (with(|d| d.upsert = true), Value::Null, Effect::Overwrite),
        (versioned(), object("n", 1), Effect::Add),
        (versioned(), Value::Null, Effect::Remove),
    ] {
        assert_eq!(
            change(documents, "mapped", value),
            Some(("other/7".into(), effect))
        );
    }
    assert_eq!(change(documents(), "events", object("n", 1)), None);
    assert_eq!(
        change(with(|d| d.on_null = OnNull::Ignore), "t", Value::Null),
        None
    );
    assert!(with(|d| d.key_ignore = true).change_of().is_none());
    let stream = with(|d| d.data_stream = Some(StreamTime::FirstOf(Vec::new())));
    assert!(stream.change_of().is_none());
}
