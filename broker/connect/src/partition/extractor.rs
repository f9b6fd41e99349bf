//! The time of a record that decides about its path.

use crate::data::{Schema, SinkRecord, Typed, Value};
use crate::error::ConnectError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimestampExtractor {
    /// When the record is processed. What is processed again gets another time: a plan must keep it.
    Wallclock,
    /// The record's own time.
    Record,
    /// A field of the value, with dots for fields in fields: see [`Typed::epoch_nanos`].
    RecordField(String),
}

impl TimestampExtractor {
    /// Whether the same record always has the same time.
    pub fn is_stable(&self) -> bool {
        *self != TimestampExtractor::Wallclock
    }

    pub fn extract(&self, record: &SinkRecord, now_ms: i64) -> Result<i64, ConnectError> {
        match self {
            TimestampExtractor::Wallclock => Ok(now_ms),
            TimestampExtractor::Record => record
                .timestamp
                .ok_or_else(|| ConnectError::data("The record has no timestamp")),
            TimestampExtractor::RecordField(path) => {
                let (schema, value) =
                    described_field(&record.value.value, path, Nulls::UseDefault)?;
                let time = Typed::of(schema, value).ok();
                time.and_then(|time| time.epoch_millis()).ok_or_else(|| {
                    let kind = value.type_name();
                    ConnectError::data(format!(
                        "Error extracting timestamp from record field: {path} of type {kind}"
                    ))
                })
            }
        }
    }
}

/// How a null field is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nulls {
    /// As null, and so is every field nested in it.
    Keep,
    /// As the default of its schema.
    UseDefault,
}

/// A field of a struct or map, by its path. A name with dots of its own is found too.
pub fn field<'a>(value: &'a Value, path: &str, nulls: Nulls) -> Result<&'a Value, ConnectError> {
    described_field(value, path, nulls).map(|(_, value)| value)
}

/// [`field`] with its schema, for [`Typed::of`].
pub fn described_field<'a>(
    value: &'a Value,
    path: &str,
    nulls: Nulls,
) -> Result<(Option<&'a Schema>, &'a Value), ConnectError> {
    let missing = || ConnectError::data(format!("The field named '{path}' does not exist."));
    let get = |(schema, value): (Option<&'a Schema>, &'a Value), name: &str| match value {
        Value::Struct(value) => {
            let (index, _, schema) = value.schema().fields.get_full(name)?;
            let found = match nulls {
                Nulls::Keep => &value.values()[index],
                Nulls::UseDefault => value.values()[index].or_default(schema),
            };
            Some((Some(&**schema), found))
        }
        Value::Map(map) => Some((schema.and_then(|of| of.value.as_deref()), map.get(name)?)),
        _ => None,
    };
    let mut found = (None, value);
    if let Some(found) = get(found, path) {
        return Ok(found);
    }
    for name in path.split('.') {
        found = get(found, name).ok_or_else(missing)?;
        if found.1.is_null() && nulls == Nulls::Keep {
            break;
        }
    }
    Ok(found)
}

/// [`Typed::epoch_millis`] of a value without its schema, and so without the unit that a schema declares.
pub fn time_ms(value: &Value) -> Option<i64> {
    Typed::of(None, value).ok()?.epoch_millis()
}
