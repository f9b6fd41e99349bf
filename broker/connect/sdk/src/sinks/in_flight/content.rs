//! What messages are made of: a record's value, its fields, and IDs.

use std::borrow::Cow;

use ottla_connect::converter::{read_json, write_plain_json};
use ottla_connect::data::{Notation, Schema, SchemaAndValue, SinkRecord, Value};
use ottla_connect::error::ConnectError;
use ottla_connect::partition::{Nulls, described_field};
use sha2::{Digest, Sha256};

/// The JSON of a key or a value in a message.
pub fn json(data: &SchemaAndValue, out: &mut Vec<u8>) -> Result<(), ConnectError> {
    write_plain_json(data.schema.as_ref(), &data.value, Notation::Payload, out)
}

/// Text and bytes as they are, all else as JSON.
pub fn value(data: &SchemaAndValue, out: &mut Vec<u8>) -> Result<(), ConnectError> {
    match &data.value {
        Value::Null => return Err(ConnectError::data("the value is null: there is no body")),
        Value::String(text) => out.extend_from_slice(text.as_bytes()),
        Value::Bytes(bytes) => out.extend_from_slice(bytes),
        _ => json(data, out)?,
    }
    Ok(())
}

/// `topic+partition+offset`, with the topic that the record came from.
pub fn place(record: &SinkRecord) -> String {
    format!("{}+{}+{}", record.source, record.partition, record.offset)
}

/// A primitive value as text, and any other as JSON.
pub fn text_of(value: &Value) -> Result<String, ConnectError> {
    match value.to_text() {
        Some(text) => Ok(text),
        None => json_of(value),
    }
}

pub fn json_of(value: &Value) -> Result<String, ConnectError> {
    let mut json = Vec::new();
    write_plain_json(None, value, Notation::Payload, &mut json)?;
    Ok(String::from_utf8_lossy(&json).into_owned())
}

/// The fields of a record's value. A value that is text or bytes is parsed as JSON when a field is first needed.
pub struct Fields<'a> {
    value: Cow<'a, Value>,
}

impl<'a> Fields<'a> {
    pub fn of(record: &'a SinkRecord) -> Fields<'a> {
        Fields {
            value: Cow::Borrowed(&record.value.value),
        }
    }

    /// The field as the message's JSON has it. `None` if it is missing or null. Dots separate the names of nested
    /// fields.
    pub fn get(&mut self, path: &str) -> Option<Cow<'_, Value>> {
        self.described(path).map(in_payload)
    }

    /// The field that the configuration key `key` names.
    pub fn required(&mut self, key: &str, path: &str) -> Result<Cow<'_, Value>, ConnectError> {
        self.required_described(key, path).map(in_payload)
    }

    fn described(&mut self, path: &str) -> Option<(Option<&Schema>, &Value)> {
        let json = match &self.value {
            Cow::Borrowed(Value::String(text)) => Some(text.as_bytes()),
            Cow::Borrowed(Value::Bytes(bytes)) => Some(&bytes[..]),
            _ => None,
        };
        if let Some(json) = json {
            self.value = Cow::Owned(read_json(json).unwrap_or(Value::Null));
        }
        let found = described_field(&self.value, path, Nulls::Keep).ok();
        found.filter(|(_, value)| !value.is_null())
    }

    /// [`Fields::required`] as it is carried, with its schema.
    pub fn required_described(
        &mut self,
        key: &str,
        path: &str,
    ) -> Result<(Option<&Schema>, &Value), ConnectError> {
        self.described(path).ok_or_else(|| {
            ConnectError::data(format!(
                "{key}: the value has no field {path}, or it is null"
            ))
        })
    }
}

fn in_payload<'a>((schema, value): (Option<&Schema>, &'a Value)) -> Cow<'a, Value> {
    let converted = Notation::Payload.convert(schema, value);
    converted.map_or(Cow::Borrowed(value), Cow::Owned)
}

/// A UUID (version 8) of the records' places: the same whenever the same records are posted.
pub fn uuid(places: &[&str]) -> String {
    let mut hash = Sha256::new();
    for place in places {
        hash.update(place.as_bytes());
        hash.update([0]);
    }
    let mut bytes: [u8; 16] = hash.finalize()[..16].try_into().expect("a hash has 32");
    bytes[6] = bytes[6] & 0x0f | 0x80;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    let hex = ottla_connect::audit::hex(&bytes);
    let parts = [
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..],
    ];
    parts.join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_of_its_records_alone() {
        let one = uuid(&["t+0+1"]);
        assert_eq!(one, uuid(&["t+0+1"]));
        assert_eq!((one.len(), &one[14..15]), (36, "8"));
        let others = [&["t+0+2"][..], &["t+0+1", "t+0+2"], &["t+0+1t+0+2"]];
        let others = others.map(uuid);
        assert!(others.iter().all(|id| *id != one));
        assert_ne!(others[1], others[2]);
    }
}
