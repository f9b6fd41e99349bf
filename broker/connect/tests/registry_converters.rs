//! Framing, subjects and the cache of the converters that use a registry.

use std::io::Read;
use std::sync::{Arc, Mutex};

use ottla_connect::config::Props;
use ottla_connect::converter::Converter;
use ottla_connect::converter::registry::RegistryClass::{
    self, Avro, GlueAvro, JsonSchema, Protobuf,
};
use ottla_connect::converter::registry::{
    CACHE_ENTRIES, Registered, RegistryConverter, SchemaId, SchemaSource,
};
use ottla_connect::data::{RawHeader, RawRecord, SchemaAndValue, TimestampType, Value};
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_schema::Format;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

/// Has one schema under every id, and records its calls.
struct Source(Registered, Arc<Mutex<Vec<String>>>);

impl SchemaSource for Source {
    fn schema(&mut self, id: SchemaId, _: Option<&str>) -> Result<Registered, ConnectError> {
        self.1.lock().unwrap().push(id.to_string());
        Ok(self.0.clone())
    }

    fn version(&mut self, subject: &str, _: &Arc<Registered>) -> Result<Option<i32>, ConnectError> {
        self.1.lock().unwrap().push(subject.to_owned());
        Ok(Some(4))
    }

    fn evicted(&mut self) {
        self.1.lock().unwrap().push("evicted".into());
    }
}

struct Reader(RegistryConverter, Arc<Mutex<Vec<String>>>);

impl Reader {
    fn new(class: RegistryClass, is_key: bool, keys: &[(&str, &str)]) -> Reader {
        let (format, text) = match class {
            Avro | GlueAvro => (
                Format::Avro,
                r#"{"type":"record","name":"a.B.C","fields":[{"name":"n","type":"long"}]}"#,
            ),
            Protobuf => (
                Format::Protobuf,
                r#"syntax = "proto3"; package a; message A {} message B { message C { int64 n = 1; } }"#,
            ),
            JsonSchema => (
                Format::Json,
                r#"{"title":"a.B.C","type":"object","properties":{"n":{"type":"integer","maximum":5}}}"#,
            ),
        };
        let calls = Arc::<Mutex<Vec<String>>>::default();
        let source = Source(
            Registered {
                format,
                text: text.into(),
                ..Registered::default()
            },
            calls.clone(),
        );
        let props = Props::from_iter(
            keys.iter()
                .map(|(key, value)| (key.to_string(), value.to_string())),
        );
        Reader(
            RegistryConverter::new(class, &props, is_key, Box::new(source)).unwrap(),
            calls,
        )
    }

    fn read(
        &mut self,
        header: Option<&[u8]>,
        bytes: &[u8],
    ) -> Result<SchemaAndValue, ConnectError> {
        let header = header.map(|id| RawHeader {
            key: "__value_schema_id".into(),
            value: Some(id.to_vec().into()),
        });
        let record = RawRecord {
            topic: "t".into(),
            partition: 0,
            offset: 0,
            timestamp: None,
            timestamp_type: TimestampType::NoTimestamp,
            key: None,
            value: Some(bytes.to_vec().into()),
            headers: Vec::from_iter(header),
        };
        self.0.to_connect_in(&record, record.value.as_ref())
    }

    fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.1.lock().unwrap())
    }
}

/// The message indexes and the payload of `n = 3`.
const SAMPLES: [(RegistryClass, &[u8], &[u8]); 3] = [
    (Avro, b"", b"\x06"),
    (Protobuf, b"\x04\x02\x00", b"\x08\x03"),
    (JsonSchema, b"", br#"{"n":3}"#),
];
const ID: &[u8] = &[0, 0, 0, 1, 2];

#[track_caller]
fn assert_sample(data: Result<SchemaAndValue, ConnectError>) {
    let Ok(SchemaAndValue {
        schema: Some(schema),
        value: Value::Struct(fields),
    }) = &data
    else {
        panic!("{data:?}");
    };
    assert_eq!(
        (schema.version, fields.iter().next().unwrap().2.as_i64()),
        (Some(4), Some(3))
    );
}

fn compressed(payload: impl Read) -> Vec<u8> {
    let mut framed = [&[3, 5][..], &[9; 16]].concat();
    flate2::read::ZlibEncoder::new(payload, flate2::Compression::fast())
        .read_to_end(&mut framed)
        .unwrap();
    framed
}

#[test]
fn the_version_comes_from_the_subject_of_the_strategy() {
    for (class, indexes, payload) in SAMPLES {
        for (is_key, strategy, subject) in [
            (false, "TopicNameStrategy", "t-value"),
            (false, "RecordNameStrategy", "a.B.C"),
            (
                false,
                "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
                "t-a.B.C",
            ),
            (true, "RecordNameStrategy", "t-key"),
        ] {
            let mut reader =
                Reader::new(class, is_key, &[("value.subject.name.strategy", strategy)]);
            assert_eq!(reader.0.to_connect(None), Ok(SchemaAndValue::NULL));
            for _ in 0..2 {
                assert_sample(reader.read(None, &[ID, indexes, payload].concat()));
            }
            assert_eq!(reader.calls(), ["schema id 258", subject]);
        }
    }
}

#[test]
fn a_header_can_name_the_schema() {
    for (class, indexes, payload) in SAMPLES {
        let header = [&Vec::from_iter(1..=17), indexes].concat();
        let mut reader = Reader::new(class, false, &[]);
        assert_sample(reader.read(Some(&header), payload));
        assert_eq!(
            reader.calls()[0],
            "schema GUID 02030405-0607-0809-0a0b-0c0d0e0f1011"
        );
        assert!(
            reader
                .read(Some(&[1]), payload)
                .unwrap_err()
                .message
                .contains("__value_schema_id")
        );
        let keys = [(
            "value.schema.id.deserializer",
            "io.confluent.kafka.serializers.schema.id.PrefixSchemaIdDeserializer",
        )];
        assert_sample(
            Reader::new(class, false, &keys).read(Some(&header), &[ID, indexes, payload].concat()),
        );
    }
}

#[test]
fn json_is_validated_on_request() {
    for (validates, is_valid) in [("false", true), ("true", false)] {
        let mut reader = Reader::new(
            JsonSchema,
            false,
            &[("json.fail.invalid.schema", validates)],
        );
        assert_eq!(
            reader.read(None, &[ID, br#"{"n":6}"#].concat()).is_ok(),
            is_valid
        );
    }
}

#[test]
fn glue_payloads_are_inflated_up_to_a_limit() {
    let (mut reader, good) = (Reader::new(GlueAvro, false, &[]), compressed(&b"\x06"[..]));
    assert_sample(reader.read(None, &good));
    for (bytes, cause) in [
        (
            &compressed(std::io::repeat(0).take(33 << 20))[..],
            "beyond the limit",
        ),
        (&good[..good.len() - 2], "zlib payload is corrupt"),
        (&good[..17], "ends within"),
        (&[3; 20], "compression byte 3"),
        (ID, "secondaryDeserializer"),
    ] {
        let error = reader.read(None, bytes).unwrap_err();
        assert!(error.message.contains(cause), "{error}");
    }
}

#[test]
fn the_least_recently_used_schema_is_evicted() {
    let mut reader = Reader::new(Avro, false, &[]);
    let mut calls_for = |id: usize| {
        assert_sample(reader.read(None, &[&[0][..], &(id as u32).to_be_bytes(), &[6]].concat()));
        reader.calls().len()
    };
    assert!((0..CACHE_ENTRIES).all(|id| calls_for(id) == 2));
    assert_eq!([0, CACHE_ENTRIES, 0, 1].map(calls_for), [0, 3, 0, 3]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_mutated_record_is_read_or_bad(sample in 0..4_usize, changes: [(Index, u8); 2], cut: Index) {
        let (class, mut bytes) = match SAMPLES.get(sample) {
            Some((class, indexes, payload)) => (*class, [ID, indexes, payload].concat()),
            None => (GlueAvro, compressed(&b"\x06"[..])),
        };
        let mut reader = Reader::new(class, false, &[("value.subject.name.strategy", "RecordNameStrategy")]);
        for (at, byte) in changes {
            *at.get_mut(&mut bytes) = byte;
            let (start, rest) = bytes.split_at(cut.index(bytes.len()));
            for (header, bytes) in [(None, &bytes[..]), (None, start), (Some(start), rest)] {
                if let Err(error) = reader.read(header, bytes) {
                    prop_assert!(matches!(error.kind, ErrorKind::Data | ErrorKind::Serialization));
                }
            }
        }
    }
}

#[test]
fn the_version_that_a_schema_references_wins_over_its_dependencys() {
    use ottla_connect::converter::registry::references::{Stored, resolve};
    let stored = |text: &str, references: &[(&str, i32)]| -> Stored {
        let references = references.iter();
        let references = references
            .map(|(name, version)| serde_json::json!({"name": name, "subject": name, "version": version}));
        let value = serde_json::json!({"schema": text, "references": Vec::from_iter(references)});
        serde_json::from_value(value).unwrap()
    };
    let root = stored("order", &[("line", 1), ("money", 2)]);
    let resolving = std::pin::pin!(resolve(root, |reference| {
        std::future::ready(Ok(match reference.subject.as_str() {
            "line" => stored("line", &[("money", 1)]),
            _ => stored(&format!("money {}", reference.version), &[]),
        }))
    }));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    let std::task::Poll::Ready(Ok(found)) = resolving.poll(&mut context) else {
        panic!("it is not resolved");
    };
    let texts = found.dependencies.iter().map(|(_, text)| text);
    assert_eq!(Vec::from_iter(texts), ["money 2", "line"]);
}
