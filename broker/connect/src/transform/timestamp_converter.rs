//! `TimestampConverter`: times between text, Unix epoch, and Connect's Date, Time and Timestamp. All in UTC.

use super::operand::{Operation, SchemaCache, rebuilt, require_map, require_struct};
use super::{REPLACE_NULL, REPLACE_NULL_DEF};
use crate::config::tables::{REQUIRED, high, low, medium, text};
use crate::config::{Definition, Kind, Settings};
use crate::data::{
    Logical, Schema, SchemaAndValue, SchemaRef, Semantic, SinkRecord, Type, Typed, Value,
};
use crate::error::ConnectError;
use crate::time::{Dialect, Locale, NANOS_PER_MS, Pattern, Zone};

pub(super) const TABLE: &[Definition] = &[
    high(
        "field",
        Kind::String,
        text(""),
        "The field that has the time; if empty, the whole key or value is one.",
    ),
    high(
        "target.type",
        Kind::String,
        REQUIRED,
        "What the time becomes.",
    )
    .one_of(&["string", "unix", "Date", "Time", "Timestamp"]),
    medium(
        "format",
        Kind::String,
        text(""),
        "A SimpleDateFormat pattern for texts, read or written.",
    ),
    low(
        "unix.precision",
        Kind::String,
        text("milliseconds"),
        "The unit of Unix times that are written, or read from a field whose schema declares no unit.",
    )
    .one_of(&["nanoseconds", "microseconds", "milliseconds", "seconds"]),
    REPLACE_NULL_DEF,
];

const PURPOSE: &str = "converting timestamp formats";
const DAY_MS: i64 = 86_400_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Text,
    Unix,
    Date,
    Time,
    Timestamp,
}

pub(super) struct TimestampConverter {
    field: String,
    target: Format,
    pattern: Option<Pattern>,
    /// Nanoseconds in a unit of Unix time.
    unit: i128,
    replace_null: bool,
    schemas: SchemaCache,
}

pub(super) fn build(settings: &Settings) -> Result<TimestampConverter, ConnectError> {
    let target = match settings.required_text("target.type") {
        "string" => Format::Text,
        "unix" => Format::Unix,
        "Date" => Format::Date,
        "Time" => Format::Time,
        _ => Format::Timestamp,
    };
    let format = settings.required_text("format");
    if target == Format::Text && format.is_empty() {
        return Err(ConnectError::config(
            "TimestampConverter requires format option to be specified when using string timestamps",
        ));
    }
    let pattern = (!format.is_empty())
        .then(|| Pattern::parse(format, Dialect::SimpleDateFormat, &Locale::english()))
        .transpose()
        .map_err(|e| {
            ConnectError::config(format!(
                "TimestampConverter requires a SimpleDateFormat-compatible pattern for string timestamps: \
                 {format}: {e}"
            ))
        })?;
    Ok(TimestampConverter {
        field: settings.required_text("field").to_owned(),
        target,
        pattern,
        unit: match settings.required_text("unix.precision") {
            "nanoseconds" => 1,
            "microseconds" => 1000,
            "seconds" => 1000 * NANOS_PER_MS,
            _ => NANOS_PER_MS,
        },
        replace_null: settings.boolean(REPLACE_NULL),
        schemas: SchemaCache::default(),
    })
}

fn schema_of(target: Format, optional: bool) -> Schema {
    let schema = match target {
        Format::Text => Schema::new(Type::String),
        Format::Unix => Schema::new(Type::Int64),
        Format::Date => Schema::logical(Logical::Date),
        Format::Time => Schema::logical(Logical::Time),
        Format::Timestamp => Schema::logical(Logical::Timestamp),
    };
    schema.with_optional(optional)
}

fn is_time(semantic: Semantic) -> bool {
    matches!(
        semantic,
        Semantic::Date | Semantic::Time(_) | Semantic::Timestamp(_) | Semantic::LocalTimestamp(_)
    )
}

/// That a value under this schema can be a time.
fn check_source(schema: &Schema) -> Result<(), ConnectError> {
    match schema.kind {
        _ if is_time(schema.semantic()) => Ok(()),
        Type::String | Type::Int64 => Ok(()),
        _ => Err(ConnectError::new(
            crate::error::ErrorKind::Connect,
            format!(
                "Schema {} does not correspond to a known timestamp type format",
                schema.name.as_deref().unwrap_or(schema.kind.name())
            ),
        )),
    }
}

impl TimestampConverter {
    fn convert(&self, schema: Option<&Schema>, value: &Value) -> Result<Value, ConnectError> {
        let nanos = match Typed::of(schema.filter(|of| is_time(of.semantic())), value)? {
            Typed::Plain(Value::Null) => return Ok(Value::Null),
            Typed::Plain(_) | Typed::Decimal(_) => self.read(value)?,
            Typed::Time(nanos, _) => nanos,
            time => time
                .epoch_nanos()
                .ok_or_else(|| ConnectError::data("TimestampConverter cannot convert infinity"))?,
        };
        let ms = nanos.div_euclid(NANOS_PER_MS);
        let overflow = || ConnectError::data(format!("The time {ms} ms is out of range"));
        let ms = i64::try_from(ms).map_err(|_| overflow())?;
        Ok(match self.target {
            Format::Text => {
                let pattern = self.pattern.as_ref().expect("text needs a pattern");
                let text = pattern.format_nanos(nanos, Zone::UTC);
                Value::String(text.ok_or_else(overflow)?)
            }
            // Towards zero, as Java's TimeUnit.
            Format::Unix => Value::Int64(i64::try_from(nanos / self.unit).map_err(|_| overflow())?),
            Format::Date => {
                let days = i32::try_from(ms.div_euclid(DAY_MS));
                Value::Date(days.map_err(|_| overflow())?)
            }
            Format::Time => Value::Time(ms.rem_euclid(DAY_MS) as i32),
            Format::Timestamp => Value::Timestamp(ms),
        })
    }

    /// Nanoseconds since 1970 from a value without a logical type.
    fn read(&self, value: &Value) -> Result<i128, ConnectError> {
        match value {
            Value::Int64(time) => Ok(i128::from(*time) * self.unit),
            Value::String(text) => {
                let Some(pattern) = &self.pattern else {
                    let message = "TimestampConverter needs format to read string timestamps";
                    return Err(ConnectError::data(message));
                };
                pattern.read_nanos(text, Zone::UTC).ok_or_else(|| {
                    ConnectError::data(format!(
                        "Could not parse timestamp: value ({text}) does not match pattern ({})",
                        pattern.as_str()
                    ))
                })
            }
            other => Err(ConnectError::data(format!(
                "TimestampConverter does not support {} objects as timestamps",
                other.type_name()
            ))),
        }
    }

    fn field_with_schema(
        &mut self,
        schema: SchemaRef,
        value: Value,
    ) -> Result<SchemaAndValue, ConnectError> {
        let (field, target) = (&self.field, self.target);
        let updated = self.schemas.get(&schema, |schema| {
            let mut updated = schema.clone();
            updated.default = None;
            if let Some(source) = schema.field_schema(field) {
                check_source(source)?;
                updated
                    .fields
                    .insert(field.clone(), schema_of(target, source.optional).into());
            }
            Ok(updated)
        })?;
        if value.is_null() {
            return Ok(SchemaAndValue::new(updated, Value::Null));
        }
        let value = require_struct(value, PURPOSE)?;
        let values = value.schema().fields.iter().map(|(name, schema)| {
            let old = value
                .get_as(name, self.replace_null)
                .unwrap_or(&Value::Null);
            if *name == self.field {
                self.convert(Some(schema), old)
            } else {
                Ok(old.clone())
            }
        });
        let values = values.collect::<Result<_, _>>()?;
        Ok(rebuilt(updated, values))
    }
}

impl Operation for TimestampConverter {
    fn change(
        &mut self,
        operand: SchemaAndValue,
        _: &SinkRecord,
    ) -> Result<SchemaAndValue, ConnectError> {
        match operand.schema {
            Some(schema) if self.field.is_empty() => {
                check_source(&schema)?;
                let updated = schema_of(self.target, schema.optional);
                let value = self.convert(Some(&schema), &operand.value)?;
                Ok(SchemaAndValue::new(updated, value))
            }
            Some(schema) => self.field_with_schema(schema, operand.value),
            None if operand.value.is_null() || self.field.is_empty() => Ok(
                SchemaAndValue::schemaless(self.convert(None, &operand.value)?),
            ),
            None => {
                let mut map = require_map(operand.value, PURPOSE)?;
                let converted = self.convert(None, map.get(&self.field).unwrap_or(&Value::Null))?;
                map.insert(self.field.clone(), converted);
                Ok(SchemaAndValue::schemaless(Value::Map(map)))
            }
        }
    }
}
