//! A record as the sink gets it: a value of each schema version goes through the connector's transforms.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use ottla_connect::config::{Props, with_prefix};
use ottla_connect::converter;
use ottla_connect::data::{
    Decimal, Logical, Map, RawRecord, SchemaAndValue, SchemaRef, SinkRecord, Struct, TimestampType,
    Type, Value,
};
use ottla_connect::error::ConnectError;
use ottla_connect::transform::Chain;

use super::merge::merge;
use super::{Question, inputs};

/// The schema of its value covers all versions.
pub fn sample(
    question: &Question<'_>,
    topic: &str,
    notes: &mut BTreeSet<String>,
) -> Result<SinkRecord, ConnectError> {
    let mut versions = inputs::values(question, topic)?;
    let key = match inputs::key(question, topic)? {
        Some(schema) => SchemaAndValue::new(schema.clone(), some(&schema)?),
        None => key(question.props),
    };
    let newest = versions.pop().expect("there is at least one version");
    let mut record = transformed(question, topic, &key, &newest)?;
    for version in versions.iter().rev() {
        match transformed(question, topic, &key, version) {
            Ok(older) => {
                if let (Some(old), Some(new)) = (&older.value.schema, &mut record.value.schema) {
                    *new = merge(old, new, "", notes);
                }
            }
            Err(error) => {
                notes.insert(format!("an older schema version is left out: {error}"));
            }
        }
    }
    Ok(record)
}

fn transformed(
    question: &Question<'_>,
    topic: &str,
    key: &SchemaAndValue,
    schema: &SchemaRef,
) -> Result<SinkRecord, ConnectError> {
    let raw = RawRecord {
        topic: topic.into(),
        partition: 0,
        offset: 0,
        timestamp: Some(question.since_ms),
        timestamp_type: TimestampType::CreateTime,
        key: None,
        value: None,
        headers: Vec::new(),
    };
    let value = SchemaAndValue::new(schema.clone(), some(schema)?);
    let record = SinkRecord::new(Arc::new(raw), key.clone(), value, Vec::new());
    if question.schema.is_some() {
        return Ok(record);
    }
    let mut chain = Chain::build(question.props).map_err(|problems| {
        let problems = problems.into_iter().map(|p| p.message);
        ConnectError::config(problems.collect::<Vec<_>>().join("; "))
    })?;
    let untold = |why: String| {
        let why = format!(
            "{why}: cannot infer the output schema of the transforms; give it with --schema"
        );
        ConnectError::config(why)
    };
    match chain.apply(record) {
        Ok(Some(record)) => Ok(record),
        Ok(None) => Err(untold("the sample record was filtered out".into())),
        Err(failed) => Err(untold(failed.error.to_string())),
    }
}

/// A key as its converter makes it; of JSON nobody knows.
fn key(props: &Props) -> SchemaAndValue {
    let class = props
        .get("key.converter")
        .map_or("StringConverter", String::as_str);
    let converter = converter::build(class, &with_prefix(props, "key.converter."), false);
    let key = converter.and_then(|mut c| c.to_connect(Some(&Bytes::from_static(b"0"))));
    key.unwrap_or_else(|_| SchemaAndValue::schemaless(Value::Int64(0)))
}

/// Some value of a schema.
fn some(schema: &SchemaRef) -> Result<Value, ConnectError> {
    Ok(match (schema.logical_type(), schema.kind) {
        (Some(Logical::Decimal), _) => {
            let zero = Decimal::new(0, schema.scale().unwrap_or(0));
            Value::Decimal(zero.map_err(|e| ConnectError::config(e.to_string()))?)
        }
        (Some(Logical::Date), _) => Value::Date(0),
        (Some(Logical::Time), _) => Value::Time(0),
        (Some(Logical::Timestamp), _) => Value::Timestamp(0),
        (None, Type::Int8) => Value::Int8(0),
        (None, Type::Int16) => Value::Int16(0),
        (None, Type::Int32) => Value::Int32(0),
        (None, Type::Int64) => Value::Int64(0),
        (None, Type::Float32) => Value::Float32(0.0),
        (None, Type::Float64) => Value::Float64(0.0),
        (None, Type::Boolean) => Value::Boolean(false),
        (None, Type::String) => Value::String(String::new()),
        (None, Type::Bytes) => Value::Bytes(Bytes::new()),
        (None, Type::Array) => Value::Array(Vec::new()),
        (None, Type::Map) => Value::Map(Map::default()),
        (None, Type::Struct) => {
            let values = schema.fields.values().map(some).collect::<Result<_, _>>()?;
            Value::Struct(Struct::of(schema.clone(), values))
        }
    })
}
