//! The parts of a record that a Parquet or Avro file stores.

use std::borrow::Cow;

use ottla_connect::data::{SchemaAndValue, SinkRecord, Value};
use ottla_connect::error::ConnectError;

use super::format::{Field, header_text};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Value,
    /// Confluent's file of keys.
    Key,
    /// Confluent's file of headers: a list of their names and values.
    HeaderList,
    /// Aiven's envelope.
    Fields(Vec<Field>),
}

impl Source {
    pub fn of_aiven(fields: &[Field], envelope: bool) -> Source {
        match (fields, envelope) {
            ([Field::Value], false) => Source::Value,
            _ => Source::Fields(fields.to_vec()),
        }
    }

    pub fn has(&self, field: Field) -> bool {
        match self {
            Source::Value => field == Field::Value,
            Source::Key => field == Field::Key,
            Source::HeaderList => field == Field::Headers,
            Source::Fields(fields) => fields.contains(&field),
        }
    }

    /// The source for records with the schemas of this one. A null without a schema has no type, so the envelope
    /// omits it: query engines read a missing column as null, but fail on one whose type differs between files.
    pub fn typed(&self, record: &SinkRecord) -> Source {
        let is_typed = |field: &Field| match field {
            Field::Key => record.key != SchemaAndValue::NULL,
            Field::Value => record.value != SchemaAndValue::NULL,
            _ => true,
        };
        match self {
            Source::Fields(fields) if fields.iter().any(is_typed) => {
                Source::Fields(fields.iter().copied().filter(is_typed).collect())
            }
            other => other.clone(),
        }
    }
}

/// The value of one field of the envelope.
pub fn field_value(field: Field, record: &SinkRecord) -> Cow<'_, Value> {
    Cow::Owned(match field {
        Field::Key => return Cow::Borrowed(&record.key.value),
        Field::Value => return Cow::Borrowed(&record.value.value),
        Field::Offset => Value::Int64(record.offset),
        Field::Timestamp => record.timestamp.map_or(Value::Null, Value::Timestamp),
        Field::Headers => {
            let text = |value: &Value| match value {
                Value::Bytes(bytes) if str::from_utf8(bytes).is_ok() => {
                    Value::String(value.java_string())
                }
                value => header_value(value),
            };
            let headers = record.headers.iter();
            Value::Map(
                headers
                    .map(|h| (h.key.clone(), text(&h.value.value)))
                    .collect(),
            )
        }
    })
}

/// A header's value as an optional string.
pub fn header_value(value: &Value) -> Value {
    header_text(value).map_or(Value::Null, |text| Value::String(text.into()))
}

pub fn no_row(format: &str) -> ConnectError {
    ConnectError::data(format!(
        "A tombstone has no row in {format} without an envelope: set format.output.envelope=true and \
         format.output.fields=key,value, or filter tombstones out"
    ))
}

pub fn no_schema(format: &str, part: &str) -> ConnectError {
    ConnectError::data(format!(
        "{format} needs records with a schema, and this one's {part} has none: with JsonConverter, set \
         {part}.converter.schema.content, or schemas.enable=true if the records carry their schema"
    ))
}
