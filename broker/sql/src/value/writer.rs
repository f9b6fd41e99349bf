//! Writes values and rows as JSON.

use std::io::Write;

use super::{Datum, json, time};

// Writing to a `Vec` cannot fail, so this file discards the results of writes.

pub(super) fn write_string(out: &mut Vec<u8>, text: &str) {
    let _ = serde_json::to_writer(out, text);
}

impl Datum {
    /// Appends the value as JSON. A decimal keeps all its digits, a timestamp is ISO 8601 text in UTC, and
    /// an interval is a number of milliseconds.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        ottla_budget::expect(self.heap_size());
        let _ = match self {
            Datum::Null => out.write_all(b"null"),
            Datum::Boolean(value) => write!(out, "{value}"),
            Datum::Integer(value) | Datum::Interval(value) => {
                serde_json::to_writer(out, value).map_err(Into::into)
            }
            Datum::Decimal(value) => write!(out, "{value}"),
            // JSON has no such numbers. Flink writes them as text too.
            Datum::Double(value) if !value.is_finite() => write!(out, "\"{self}\""),
            Datum::Double(value) => serde_json::to_writer(out, value).map_err(Into::into),
            Datum::Text(text) => return write_string(out, text),
            Datum::Timestamp(millis) => write!(out, "\"{}\"", time::iso(*millis)),
            Datum::Date(_) => write!(out, "\"{self}\""),
            Datum::Json(text) => out.write_all(text.as_bytes()),
        };
    }
}

/// Appends one JSON object to a buffer.
pub struct ObjectWriter<'a> {
    out: &'a mut Vec<u8>,
    is_empty: bool,
}

impl<'a> ObjectWriter<'a> {
    pub fn new(out: &'a mut Vec<u8>) -> ObjectWriter<'a> {
        out.push(b'{');
        ObjectWriter {
            out,
            is_empty: true,
        }
    }

    pub fn field(&mut self, name: &str, value: &Datum) {
        value.write_json(self.name(name));
    }

    /// Copies the fields of a whole record (the last value of a decoder with `keep_all`), except those
    /// whose name `skip` accepts. Any value other than an object has no fields.
    pub fn spread(&mut self, record: &Datum, skip: impl Fn(&str) -> bool) {
        if let Datum::Json(text) = record
            && text.starts_with('{')
        {
            // The decoder has validated the record.
            let _ = json::for_each_child(text, |name, raw| {
                if !skip(name) {
                    self.name(name).extend_from_slice(raw.as_bytes());
                }
            });
        }
    }

    pub fn finish(self) {
        self.out.push(b'}');
    }

    /// Starts a field. The caller appends its value to the returned buffer.
    pub(super) fn name(&mut self, name: &str) -> &mut Vec<u8> {
        if !std::mem::take(&mut self.is_empty) {
            self.out.push(b',');
        }
        write_string(self.out, name);
        self.out.push(b':');
        self.out
    }
}
