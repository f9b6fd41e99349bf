//! Debezium's change events: their envelope, and the placeholders for values that they lack.

use ottla_connect::converter::read_json;
use ottla_connect::data::{SchemaAndValue, SinkRecord, Value};

/// What Debezium sends for a large value that an update has not changed.
const UNCHANGED: &str = "__debezium_unavailable_value";
/// Its bytes in JSON without a schema.
const UNCHANGED_BASE64: &str = "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==";
/// Its name-based UUID, which stands for an array of UUIDs.
const UNCHANGED_UUID: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";
/// An update of the primary key becomes a delete, and an insert with this header.
const OLD_KEY: &str = "__debezium.oldkey";

/// Whether the value is the placeholder, in the form for any column type.
pub fn is_unchanged(value: &Value) -> bool {
    match value {
        // An hstore as JSON has it twice, with some punctuation.
        Value::String(text) if text.starts_with('{') => {
            text.len() < 3 * UNCHANGED.len()
                && text.contains(UNCHANGED)
                && read_json(text.as_bytes()).is_ok_and(|map| is_unchanged(&map))
        }
        Value::String(text) => text == UNCHANGED || text == UNCHANGED_BASE64,
        Value::Bytes(bytes) => bytes == UNCHANGED.as_bytes(),
        Value::Map(entries) => {
            entries.len() == 1 && entries.get(UNCHANGED).and_then(Value::as_str) == Some(UNCHANGED)
        }
        Value::Array(items) => match &items[..] {
            [item] => is_unchanged(item) || item.as_str() == Some(UNCHANGED_UUID),
            _ => {
                let bytes = UNCHANGED.bytes().map(|byte| Some(i64::from(byte)));
                items.iter().map(Value::as_i64).eq(bytes)
            }
        },
        _ => false,
    }
}

/// A field of a struct, or of an object without a schema.
pub fn member<'a>(value: &'a Value, name: &str) -> Option<&'a Value> {
    match value {
        Value::Struct(fields) => fields.get(name),
        Value::Map(entries) => entries.get(name),
        _ => None,
    }
}

pub fn has_new_key(record: &SinkRecord) -> bool {
    record.original.headers.iter().any(|h| h.key == OLD_KEY)
}

pub enum Event<'a> {
    /// The value is a row already, or null.
    Unwrapped,
    /// With the row after it.
    Insert(&'a Value),
    Update(&'a Value),
    Delete,
    Truncate,
}

impl<'a> Event<'a> {
    pub fn of(data: &'a SchemaAndValue) -> Result<Event<'a>, &'static str> {
        let get = |name: &str| member(&data.value, name);
        let is_envelope = match data.schema.as_ref().and_then(|s| s.name.as_deref()) {
            Some(name) if name.contains("SchemaChangeValue") => {
                return Err(
                    "the record is a schema change event; leave its topic out of topics or topics.regex",
                );
            }
            Some(name) if name.ends_with("CloudEvents.Envelope") => {
                return Err(
                    "CloudEvents are not supported; take the field data out with ExtractField",
                );
            }
            Some(name) if name.ends_with("Envelope") => true,
            _ => ["before", "after", "source"]
                .into_iter()
                .all(|name| get(name).is_some()),
        };
        let Some(operation) = get("op").filter(|_| is_envelope) else {
            return Ok(Event::Unwrapped);
        };
        let after = get("after").filter(|row| matches!(row, Value::Struct(_) | Value::Map(_)));
        let after = after.ok_or("the change event has no struct in its field after");
        match operation.as_str() {
            Some("c") => after.map(Event::Insert),
            // A snapshot can read a row that the table has.
            Some("u" | "r") => after.map(Event::Update),
            Some("d") => Ok(Event::Delete),
            Some("t") => Ok(Event::Truncate),
            _ => Err("the op of the change event is not c, r, u, d or t"),
        }
    }
}
