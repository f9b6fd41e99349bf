//! Avro, Protobuf and JSON Schema payloads as Connect data, and Connect data as Avro.

mod avro;
mod avro_differential;
mod debezium;
mod encoder;
mod fuzz;
mod json;
mod json_declared;
mod protobuf;
mod protobuf_differential;

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::types::Value as Avro;
use apache_avro::writer::datum::GenericDatumWriter;
use ottla_connect::codec::{Decoder, Encoder, Options};
use ottla_connect::config::Props;
use ottla_connect::converter::{DecimalFormat, JsonOptions, write_json};
use ottla_connect::data::SchemaAndValue;
use ottla_schema::{Format, Schema};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};

const REGISTRY_VERSION: i32 = 7;

/// Parses `key=value` pairs that are separated by spaces.
fn props(keys: &str) -> Props {
    let pairs = keys
        .split_whitespace()
        .map(|pair| pair.split_once('=').unwrap());
    pairs
        .map(|(key, value)| (key.into(), value.into()))
        .collect()
}

fn options(keys: &str) -> Options {
    Options::read(&props(keys)).unwrap()
}

fn try_decoder(format: Format, schema: impl ToString, keys: &str) -> Result<Decoder, String> {
    let schema = Schema::parse(format, &schema.to_string(), &[]).unwrap();
    Decoder::new(&schema, Some(REGISTRY_VERSION), &options(keys)).map_err(|e| e.to_string())
}

fn decoder(format: Format, schema: impl ToString, keys: &str) -> Decoder {
    try_decoder(format, schema, keys).unwrap()
}

/// Also checks that the value fits its schema.
fn decode(decoder: &Decoder, payload: &[u8]) -> Result<SchemaAndValue, String> {
    let data = decoder
        .decode(&payload.to_vec().into())
        .map_err(|e| e.to_string())?;
    if let Some(schema) = &data.schema {
        data.value.check(schema, "").unwrap();
    }
    Ok(data)
}

/// The JSON that a sink writes.
fn text(data: &SchemaAndValue) -> String {
    let options = JsonOptions {
        decimals: DecimalFormat::Numeric,
        replace_null: false,
    };
    let mut out = Vec::new();
    write_json(data.schema.as_ref(), &data.value, options, &mut out).unwrap();
    String::from_utf8(out).unwrap()
}

#[track_caller]
fn assert_fails<T>(result: Result<T, String>, expected: &str) {
    let error = result.err().unwrap_or_default();
    assert!(error.contains(expected), "{error:?} lacks {expected:?}");
}

fn record(name: &str, fields: impl IntoIterator<Item = (impl ToString, Json)>) -> Json {
    let fields = fields
        .into_iter()
        .map(|(name, of)| json!({"name": name.to_string(), "type": of}));
    json!({"type": "record", "name": name, "fields": fields.collect::<Json>()})
}

/// Encodes with apache-avro.
fn write_avro(schema: &Json, value: impl Into<Avro>) -> Vec<u8> {
    let schema = apache_avro::Schema::parse(schema.clone()).unwrap();
    let writer = GenericDatumWriter::builder(&schema).build().unwrap();
    writer
        .write_value_to_vec(value.into().resolve(&schema).unwrap())
        .unwrap()
}

/// Decodes with apache-avro.
fn read_avro(schema: &Json, mut payload: &[u8]) -> Avro {
    let parsed =
        apache_avro::Schema::parse(schema.clone()).unwrap_or_else(|e| panic!("{e}: {schema}"));
    let value = GenericDatumReader::builder(&parsed)
        .build()
        .unwrap()
        .read_value(&mut payload)
        .unwrap();
    assert!(payload.is_empty(), "{schema}");
    value
}

/// The encoder's schema and bytes, after checking that apache-avro reads them.
fn encode(data: &SchemaAndValue, keys: &str) -> (Json, Vec<u8>) {
    let encoder = Encoder::new(data.schema.as_ref(), &options(keys)).unwrap();
    let mut out = Vec::new();
    encoder.encode(&data.value, &mut out).unwrap();
    ottla_schema::avro::AvroSchema::parse(encoder.schema(), &[])
        .unwrap()
        .check_defaults()
        .unwrap();
    let schema = serde_json::from_str(encoder.schema()).unwrap();
    read_avro(&schema, &out);
    (schema, out)
}

fn through_avro(data: &SchemaAndValue, keys: &str) -> SchemaAndValue {
    let (schema, payload) = encode(data, keys);
    decode(&decoder(Format::Avro, schema, keys), &payload).unwrap()
}

fn zigzag(value: i64) -> Vec<u8> {
    let mut out = Vec::new();
    prost::encoding::encode_varint(((value << 1) ^ (value >> 63)) as u64, &mut out);
    out
}

fn seeds(count: u64) -> impl Iterator<Item = StdRng> {
    let is_full = std::env::var_os("OTTLA_TEST_FULL").is_some_and(|value| value == "1");
    (0..if is_full { count * 20 } else { count }).map(StdRng::seed_from_u64)
}

fn pick<'a, T>(rng: &mut StdRng, choices: &'a [T]) -> &'a T {
    &choices[rng.random_range(0..choices.len())]
}

/// An integer of any encoded length, often an extreme one.
fn integer(rng: &mut StdRng) -> i64 {
    let random = rng.random::<i64>() >> rng.random_range(0..64u32);
    *pick(
        rng,
        &[
            random,
            random,
            random,
            0,
            i64::MIN,
            i64::MAX,
            i32::MIN.into(),
        ],
    )
}

fn word(rng: &mut StdRng) -> String {
    (0..rng.random_range(0..4))
        .map(|_| *pick(rng, &['a', '"', '\0', 'é', '🦀']))
        .collect()
}
