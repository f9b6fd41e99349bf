//! Writes the logical types in a JSON payload as text, so that a condition reads them as a rule does.

use std::sync::Mutex;

use bytes::Bytes;
use ottla_connect::config::Props;
use ottla_connect::converter::{self, Converter, read_json, write_plain_json};
use ottla_connect::data::{Notation, Schema, SchemaAndValue, Semantic, Typed, Value};
use ottla_connect::error::ConnectError;
use serde::Deserialize;
use serde::de::IgnoredAny;

const UNION: &str = "io.confluent.connect.json.OneOf";

/// Whether the text of a schema may declare a logical type.
pub(super) fn is_declared(schema: &str) -> bool {
    schema.contains("io.debezium.") || schema.contains("org.apache.kafka.connect.data.")
}

/// `described` is what a converter has made of `json`. Properties that its schema lacks are kept.
pub(super) fn of_payload(json: &[u8], described: &SchemaAndValue) -> Result<Bytes, ConnectError> {
    let mut stored = read_json(json)?;
    replace(&mut stored, described.schema.as_deref(), &described.value);
    write(&stored)
}

/// Reads the envelopes of Connect's JsonConverter. The mutex only keeps the public decoders `Sync`.
#[derive(Default)]
pub(super) struct Envelopes(Mutex<Option<Box<dyn Converter>>>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope {
    #[serde(rename = "schema")]
    _schema: Described,
    #[serde(rename = "payload")]
    _payload: IgnoredAny,
}

#[derive(Deserialize)]
struct Described {
    #[serde(rename = "type")]
    _type: IgnoredAny,
}

impl Envelopes {
    /// `None` for anything but an envelope. The fields of its payload are also added at the top, where a rule has them.
    pub fn read(&mut self, json: &Bytes) -> Result<Option<Bytes>, ConnectError> {
        if serde_json::from_slice::<Envelope>(json).is_err() {
            return Ok(None);
        }
        let Value::Map(mut envelope) = read_json(json)? else {
            return Ok(None);
        };
        let mut payload = envelope.get("payload").cloned().unwrap_or(Value::Null);
        if str::from_utf8(json).is_ok_and(is_declared) {
            let converter = match self.0.get_mut().expect("never locked") {
                Some(converter) => converter,
                none => none.insert(converter::build("JsonConverter", &Props::new(), false)?),
            };
            let described = converter.to_connect(Some(json))?;
            replace(&mut payload, described.schema.as_deref(), &described.value);
        }
        envelope.insert("payload".into(), payload.clone());
        if let Value::Map(fields) = payload {
            for (name, value) in fields {
                envelope.entry(name).or_insert(value);
            }
        }
        write(&Value::Map(envelope)).map(Some)
    }
}

fn write(value: &Value) -> Result<Bytes, ConnectError> {
    let mut json = Vec::new();
    write_plain_json(None, value, Notation::Carried, &mut json)?;
    Ok(json.into())
}

fn replace(stored: &mut Value, schema: Option<&Schema>, value: &Value) {
    let Some(schema) = schema.filter(|_| !stored.is_null()) else {
        return;
    };
    if schema.semantic() != Semantic::Plain {
        match schema.semantic().read(value) {
            Ok(Typed::Decimal(decimal)) => *stored = Value::Decimal(decimal.into_owned()),
            Ok(date @ Typed::Date(_)) => *stored = Value::String(date.to_string()),
            _ => {
                if let Some(text) = Notation::Text.convert(Some(schema), value) {
                    *stored = text;
                }
            }
        }
        return;
    }
    let (key, element) = (schema.key.as_deref(), schema.value.as_deref());
    match (stored, value) {
        (stored, Value::Struct(branches)) if schema.name.as_deref() == Some(UNION) => {
            if let Some((_, of, value)) = branches.iter().find(|(.., value)| !value.is_null()) {
                replace(stored, Some(of), value);
            }
        }
        (Value::Map(stored), Value::Struct(fields)) => {
            for (name, of, value) in fields.iter() {
                match (stored.get_mut(name), value) {
                    (Some(stored), _) => replace(stored, Some(of), value),
                    (None, Value::Map(others)) if name == "additionalProperties" => {
                        for (name, stored) in stored.iter_mut() {
                            if let Some(value) = others.get(name) {
                                replace(stored, of.value.as_deref(), value);
                            }
                        }
                    }
                    _ => {}
                }
            }
        }
        (Value::Map(stored), Value::Map(map)) => {
            for (name, stored) in stored {
                if let Some(value) = map.get(name) {
                    replace(stored, element, value);
                }
            }
        }
        (Value::Array(stored), Value::Array(items)) => {
            for (stored, item) in stored.iter_mut().zip(items) {
                replace(stored, element, item);
            }
        }
        (Value::Array(stored), Value::Pairs(pairs)) => {
            for (stored, (k, v)) in stored.iter_mut().zip(pairs) {
                if let Value::Array(pair) = stored
                    && let [stored_key, stored_value] = &mut pair[..]
                {
                    replace(stored_key, key, k);
                    replace(stored_value, element, v);
                }
            }
        }
        _ => {}
    }
}
