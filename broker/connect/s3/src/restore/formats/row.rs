//! Turns the decoded fields of any format into the bytes of a Kafka record.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ottla_connect::codec::Encoder;
use ottla_connect::converter::write_json;
use ottla_connect::data::{Schema, Value};
use ottla_connect::time::{Zone, parse_iso};

use super::found::{Found, Loss};
use crate::connector::decode::avro;
use crate::connector::format::{Field, JSON};
use crate::restore::options::Reading;
use crate::restore::{Result, text};

/// A record. Temporary files have it in Protobuf's encoding.
#[derive(PartialEq, prost::Message)]
pub struct Row {
    #[prost(int64, optional, tag = "1")]
    pub offset: Option<i64>,
    #[prost(int64, optional, tag = "2")]
    pub timestamp: Option<i64>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub key: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub value: Option<Bytes>,
    #[prost(message, repeated, tag = "5")]
    pub headers: Vec<Header>,
}

#[derive(PartialEq, prost::Message)]
pub struct Header {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub value: Option<Bytes>,
}

impl Row {
    pub fn size_bytes(&self) -> usize {
        let length = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|h| h.name.len() + length(&h.value));
        length(&self.key) + length(&self.value) + headers.sum::<usize>()
    }
}

/// Builds the rows of one object.
pub struct Builder<'a> {
    pub reading: &'a Reading,
    pub found: Found,
    row: Row,
    /// Of keys and values. An Avro object has one schema for each.
    encoders: [Option<Encoder>; 2],
}

pub fn base64(encoded: &[u8]) -> Result<Bytes> {
    let decoded = STANDARD.decode(encoded);
    decoded
        .map(Bytes::from)
        .map_err(|error| format!("invalid base64: {error}"))
}

impl<'a> Builder<'a> {
    pub fn new(reading: &'a Reading) -> Self {
        Builder {
            reading,
            found: Found::default(),
            row: Row::default(),
            encoders: [None, None],
        }
    }

    pub fn take(&mut self) -> Row {
        std::mem::take(&mut self.row)
    }

    pub fn set(&mut self, field: Field, value: Value) -> Result<()> {
        self.found.keep(field);
        match (field, value) {
            (_, Value::Null) => {}
            (Field::Key, value) => self.row.key = self.bytes(field, value)?,
            (Field::Value, value) => self.row.value = self.bytes(field, value)?,
            (Field::Offset, Value::Int64(offset @ 0..)) => self.row.offset = Some(offset),
            (Field::Timestamp, Value::Int64(ms) | Value::Timestamp(ms)) => {
                self.row.timestamp = Some(ms)
            }
            (Field::Timestamp, Value::String(time)) => {
                self.row.timestamp = Some(parse_iso(&time, Zone::UTC).ok_or("invalid timestamp")?);
            }
            (Field::Headers, Value::Map(headers)) => {
                self.found.lose(Loss::RepeatedHeaders);
                for (name, value) in headers {
                    self.header(name, value)?;
                }
            }
            (Field::Headers, Value::Array(headers)) => {
                for header in headers {
                    let get = |name: &str| match &header {
                        Value::Struct(header) => header.get(name).cloned(),
                        Value::Map(header) => header.get(name).cloned(),
                        _ => None,
                    };
                    let (Some(Value::String(name)), Some(value)) = (get("key"), get("value"))
                    else {
                        return Err("a header lacks its key or value".into());
                    };
                    self.header(name, value)?;
                }
            }
            _ => {
                return Err(format!(
                    "invalid {}. If that is a field of the value, pass --no-envelope",
                    field.name()
                ));
            }
        }
        Ok(())
    }

    pub fn header(&mut self, name: String, value: Value) -> Result<()> {
        let value = self.bytes(Field::Headers, value)?;
        self.row.headers.push(Header { name, value });
        Ok(())
    }

    fn bytes(&mut self, part: Field, value: Value) -> Result<Option<Bytes>> {
        let mut out = Vec::new();
        match value {
            Value::Null => return Ok(None),
            Value::Bytes(bytes) => return Ok(Some(bytes)),
            Value::String(string) if self.reading.base64.contains(&part) => {
                return base64(string.as_bytes()).map(Some);
            }
            Value::String(string) if !self.reading.quoted.contains(&part) => {
                self.found.lose(match part {
                    Field::Headers => Loss::BinaryHeaders,
                    _ => Loss::Strings(part),
                });
                out = string.into_bytes();
            }
            // Only Avro objects yield structs.
            Value::Struct(ref record)
                if self.reading.registry_url.is_some() && part != Field::Headers =>
            {
                self.encoder(part, record.schema())?
                    .encode(&value, &mut out)
                    .map_err(text)?;
            }
            value => {
                if part != Field::Headers {
                    self.found.lose(Loss::Json(part));
                }
                write_json(None, &value, JSON, &mut out).map_err(text)?;
            }
        }
        Ok(Some(out.into()))
    }

    fn encoder(&mut self, part: Field, schema: &Schema) -> Result<&Encoder> {
        let index = usize::from(part == Field::Value);
        Ok(match &mut self.encoders[index] {
            Some(encoder) => encoder,
            empty => {
                let schema = Arc::new(schema.clone().with_optional(false));
                let encoder = Encoder::new(Some(&schema), &avro::options()).map_err(text)?;
                self.found.schemas[index] = Some(encoder.schema().to_owned());
                self.found.lose(Loss::Avro(part));
                empty.insert(encoder)
            }
        })
    }
}
