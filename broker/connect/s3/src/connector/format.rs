//! How records are written into objects. The same records always give the same bytes.

use std::borrow::Cow;
use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ottla_connect::converter::{DecimalFormat, JsonOptions, write_json};
use ottla_connect::data::{SchemaAndValue, SinkRecord, Value};
use ottla_connect::error::ConnectError;
use ottla_connect::time::iso_timestamp;

/// Defaults are the converter's business: a null that reaches the sink is written as null.
pub const JSON: JsonOptions = JsonOptions {
    decimals: DecimalFormat::Numeric,
    replace_null: false,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    Key,
    Value,
    Offset,
    Timestamp,
    Headers,
}

impl Field {
    pub fn of(name: &str) -> Option<Field> {
        Some(match name {
            "key" => Field::Key,
            "value" => Field::Value,
            "offset" => Field::Offset,
            "timestamp" => Field::Timestamp,
            "headers" => Field::Headers,
            _ => return None,
        })
    }

    pub fn name(self) -> &'static str {
        match self {
            Field::Key => "key",
            Field::Value => "value",
            Field::Offset => "offset",
            Field::Timestamp => "timestamp",
            Field::Headers => "headers",
        }
    }
}

#[derive(Clone, Debug)]
pub enum Format {
    /// A line of JSON with the key or the value.
    Json {
        part: Field,
        decimals: DecimalFormat,
    },
    /// The bytes of the key or the value, and the separator after each.
    Bytes { part: Field, separator: Vec<u8> },
    /// A line of JSON with the list of headers, their values as text.
    HeaderList,
    /// Aiven's jsonl, or its json: one array of all records.
    Records {
        fields: Vec<Field>,
        envelope: bool,
        array: bool,
    },
    /// Aiven's csv.
    Csv { fields: Vec<Field>, base64: bool },
}

impl Format {
    pub fn write(&self, record: &SinkRecord, out: &mut Vec<u8>) -> Result<(), ConnectError> {
        let key_or_value = |part: &Field| match part {
            Field::Key => &record.key,
            _ => &record.value,
        };
        match self {
            Format::Json { part, decimals } => {
                let SchemaAndValue { schema, value } = key_or_value(part);
                let options = JsonOptions {
                    decimals: *decimals,
                    ..JSON
                };
                write_json(schema.as_ref(), value, options, out)?;
            }
            Format::Bytes { part, separator } => {
                match (&key_or_value(part).value, part) {
                    (Value::Bytes(bytes), _) => out.extend_from_slice(bytes),
                    (Value::String(text), Field::Key) => out.extend_from_slice(text.as_bytes()),
                    (Value::Null, Field::Key) => {}
                    (other, _) => {
                        return Err(ConnectError::data(format!(
                            "ByteArrayFormat needs bytes, not {}: set {}.converter to ByteArrayConverter",
                            other.type_name(),
                            part.name()
                        )));
                    }
                }
                out.extend_from_slice(separator);
                return Ok(());
            }
            Format::HeaderList => {
                json_headers(record, out, |value, out| match header_text(&value.value) {
                    Some(text) => json_string(&text, out),
                    None => json(&SchemaAndValue::NULL, out),
                })?
            }
            Format::Records {
                fields,
                envelope,
                array: true,
            } => {
                out.extend_from_slice(b",\n");
                return json_record(fields, *envelope, record, out);
            }
            Format::Records {
                fields, envelope, ..
            } => json_record(fields, *envelope, record, out)?,
            Format::Csv { fields, base64 } => {
                for (i, field) in fields.iter().enumerate() {
                    if i > 0 {
                        out.push(b',');
                    }
                    csv_field(*field, record, *base64, out)?;
                }
            }
        }
        out.push(b'\n');
        Ok(())
    }

    /// Completes a file from its records.
    pub fn finish(&self, mut pieces: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        if matches!(self, Format::Records { array: true, .. })
            && let Some(first_comma) = pieces.iter_mut().flatten().next()
        {
            *first_comma = b'[';
            pieces.push(b"\n]".to_vec());
        }
        pieces
    }
}

/// A header's value as text: bytes in base64, lists and maps in JSON. `None` for null.
pub fn header_text(value: &Value) -> Option<Cow<'_, str>> {
    Some(match value {
        Value::Null => return None,
        Value::String(text) => text.into(),
        Value::Bytes(bytes) => STANDARD.encode(bytes).into(),
        other => match other.to_text() {
            Some(text) => text.into(),
            None => {
                let mut text = Vec::new();
                write_json(None, other, JSON, &mut text).ok()?;
                String::from_utf8(text).ok()?.into()
            }
        },
    })
}

fn json(data: &SchemaAndValue, out: &mut Vec<u8>) -> Result<(), ConnectError> {
    write_json(data.schema.as_ref(), &data.value, JSON, out)
}

fn json_string(text: &str, out: &mut Vec<u8>) -> Result<(), ConnectError> {
    serde_json::to_writer(out, text).map_err(|e| ConnectError::data(e.to_string()))
}

fn json_record(
    fields: &[Field],
    envelope: bool,
    record: &SinkRecord,
    out: &mut Vec<u8>,
) -> Result<(), ConnectError> {
    if let ([field], false) = (fields, envelope) {
        return json_field(*field, record, out);
    }
    out.push(b'{');
    for (i, field) in fields.iter().enumerate() {
        let comma = if i > 0 { "," } else { "" };
        write!(out, "{comma}\"{}\":", field.name()).expect("a Vec takes all");
        json_field(*field, record, out)?;
    }
    out.push(b'}');
    Ok(())
}

fn json_field(field: Field, record: &SinkRecord, out: &mut Vec<u8>) -> Result<(), ConnectError> {
    match field {
        Field::Key => json(&record.key, out),
        Field::Value => json(&record.value, out),
        Field::Offset => write_json(None, &Value::Int64(record.offset), JSON, out),
        Field::Timestamp => {
            // As Java's ISO_INSTANT, which omits a zero fraction.
            let text = record
                .timestamp
                .map(|ms| iso_timestamp(ms).replace(".000Z", "Z"));
            write_json(None, &text.map_or(Value::Null, Value::String), JSON, out)
        }
        Field::Headers => json_headers(record, out, json),
    }
}

/// `[{"key":"name","value":...}]`, in order and with repeated names.
fn json_headers(
    record: &SinkRecord,
    out: &mut Vec<u8>,
    write_value: impl Fn(&SchemaAndValue, &mut Vec<u8>) -> Result<(), ConnectError>,
) -> Result<(), ConnectError> {
    out.push(b'[');
    for (i, header) in record.headers.iter().enumerate() {
        if i > 0 {
            out.push(b',');
        }
        out.extend_from_slice(b"{\"key\":");
        json_string(&header.key, out)?;
        out.extend_from_slice(b",\"value\":");
        write_value(&header.value, out)?;
        out.push(b'}');
    }
    out.push(b']');
    Ok(())
}

fn csv_field(
    field: Field,
    record: &SinkRecord,
    base64: bool,
    out: &mut Vec<u8>,
) -> Result<(), ConnectError> {
    let encoded = |bytes: &[u8], out: &mut Vec<u8>| {
        out.extend_from_slice(STANDARD.encode(bytes).as_bytes());
    };
    match field {
        Field::Key => encoded(csv_bytes(&record.key.value)?, out),
        Field::Value if base64 => encoded(csv_bytes(&record.value.value)?, out),
        Field::Value => out.extend_from_slice(csv_bytes(&record.value.value)?),
        Field::Offset => write!(out, "{}", record.offset).expect("a Vec takes all"),
        Field::Timestamp => {
            if let Some(ms) = record.timestamp {
                write!(out, "{ms}").expect("a Vec takes all");
            }
        }
        Field::Headers => {
            for header in &record.headers {
                encoded(header.key.as_bytes(), out);
                out.push(b':');
                match &header.value.value {
                    Value::Bytes(bytes) => encoded(bytes, out),
                    other => encoded(header_text(other).unwrap_or_default().as_bytes(), out),
                }
                out.push(b';');
            }
        }
    }
    Ok(())
}

fn csv_bytes(value: &Value) -> Result<&[u8], ConnectError> {
    match value {
        Value::Null => Ok(&[]),
        Value::Bytes(bytes) => Ok(bytes),
        Value::String(text) => Ok(text.as_bytes()),
        other => Err(ConnectError::data(format!(
            "csv needs bytes or text, not {}: use ByteArrayConverter or StringConverter",
            other.type_name()
        ))),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    None,
    /// Level 0 to 9, or the usual one.
    Gzip(Option<u32>),
    Zstd,
}

impl Compression {
    pub fn of(name: &str, level: Option<u32>) -> Compression {
        match name {
            "gzip" => Compression::Gzip(level),
            "zstd" => Compression::Zstd,
            _ => Compression::None,
        }
    }

    pub fn extension(self) -> &'static str {
        match self {
            Compression::None => "",
            Compression::Gzip(_) => ".gz",
            Compression::Zstd => ".zst",
        }
    }

    /// The pieces as they are stored. The gzip header has no time in it.
    pub fn compress(self, pieces: Vec<Vec<u8>>) -> std::io::Result<Vec<Vec<u8>>> {
        let compressed = match self {
            Compression::None => return Ok(pieces),
            Compression::Gzip(level) => {
                let level = level.map_or(flate2::Compression::default(), flate2::Compression::new);
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level);
                encoder.write_all(&whole(pieces))?;
                encoder.finish()?
            }
            Compression::Zstd => zstd::bulk::compress(&whole(pieces), 3)?,
        };
        Ok(vec![compressed])
    }
}

/// Where pieces end depends on what was spooled, and what comes of compression must not.
fn whole(pieces: Vec<Vec<u8>>) -> Vec<u8> {
    let mut whole = Vec::with_capacity(pieces.iter().map(Vec::len).sum());
    pieces.into_iter().for_each(|piece| whole.extend(piece));
    whole
}
