//! Values that a Connect converter has produced.

use ottla_connect::data::{Schema, Semantic, Typed, Unit, Value};

use super::writer::write_string;
use super::{DataError, Datum, Decimal, ObjectWriter, ShortText, Type, json};

/// A value with its schema, if it has one.
#[derive(Clone, Copy)]
pub(super) struct Described<'a>(pub Option<&'a Schema>, pub &'a Value);

impl Datum {
    /// [`Datum::from_described`] without a schema. The fields of a struct still have theirs.
    pub fn from_connect(value: &Value) -> Result<Datum, DataError> {
        Datum::from_described(None, value)
    }

    /// Maps and structs become JSON objects. Bytes become text, in hexadecimal unless they are UTF-8. A time that is
    /// finer than a millisecond becomes ISO 8601 text, which keeps its digits and converts to a time where it is used.
    pub fn from_described(schema: Option<&Schema>, value: &Value) -> Result<Datum, DataError> {
        Described(schema, value).read(Type::Any)
    }

    /// The text of a field of bytes.
    pub fn from_bytes_field(bytes: &[u8]) -> Datum {
        match std::str::from_utf8(bytes) {
            Ok(text) => Datum::text(text),
            Err(_) => ottla_connect::audit::hex(bytes).into(),
        }
    }
}

impl<'a> Described<'a> {
    fn semantic(self) -> Semantic {
        self.0.map_or(Semantic::Plain, Schema::semantic)
    }

    /// A value that is invalid for its logical type is read as what carries it. So is text, which SQL converts where
    /// it is used; only a date has a notation, `2026-01-31Z`, that would not compare as text.
    fn typed(self) -> Typed<'a> {
        match (self.1, self.semantic()) {
            (Value::String(_), semantic) if semantic != Semantic::Date => Typed::Plain(self.1),
            (value, semantic) => semantic.read(value).unwrap_or(Typed::Plain(value)),
        }
    }

    /// The value for a column of this type, before its conversion.
    pub fn read(self, ty: Type) -> Result<Datum, DataError> {
        let value = match self.typed() {
            Typed::Plain(value) => value,
            // A column that is declared as a number counts in the producer's unit.
            _ if ty.is_numeric() && self.1.as_i64().is_some() => self.1,
            typed => return self.logical(&typed, ty),
        };
        Ok(match value {
            Value::Boolean(value) => Datum::Boolean(*value),
            // By its shortest text, so that 0.1 does not become 0.10000000149011612.
            Value::Float32(value) => {
                let text = ShortText::of(format_args!("{value:e}"));
                Datum::Double(text.as_str().parse().unwrap_or(f64::NAN))
            }
            Value::Float64(value) => Datum::Double(*value),
            Value::String(text) => Datum::text(text),
            Value::Bytes(bytes) => Datum::from_bytes_field(bytes),
            Value::Array(_) | Value::Map(_) | Value::Pairs(_) | Value::Struct(_) => {
                let mut out = Vec::new();
                self.write(&mut out, 0)?;
                Datum::Json(String::from_utf8_lossy(&out).as_ref().into())
            }
            other => other.as_i64().map_or(Datum::Null, Datum::Integer),
        })
    }

    fn logical(self, typed: &Typed<'_>, ty: Type) -> Result<Datum, DataError> {
        // A struct has the unit of its value, and a column must not change its type from row to row.
        let millis = |nanos: i128| {
            let count = Unit::Millis.count(nanos);
            count.filter(|_| !matches!(self.1, Value::Struct(_)))
        };
        let datum = match *typed {
            Typed::Decimal(ref value) => {
                let parts = i128::try_from(value.unscaled())
                    .ok()
                    .zip(u8::try_from(value.scale()).ok());
                match parts.and_then(|(unscaled, scale)| Decimal::new(unscaled, scale)) {
                    Some(decimal) => Some(Datum::Decimal(decimal)),
                    None => return json::read(&value.to_string(), ty),
                }
            }
            Typed::Date(days) => Some(Datum::Date(days)),
            Typed::Time(nanos, Unit::Millis) => millis(nanos).map(Datum::Interval),
            Typed::Timestamp(nanos, Unit::Millis) | Typed::LocalTimestamp(nanos, Unit::Millis) => {
                millis(nanos).map(Datum::Timestamp)
            }
            // All times of a rule are in UTC.
            Typed::LocalTimestamp(nanos, unit) => {
                Some(Typed::Timestamp(nanos, unit).to_string().into())
            }
            _ => None,
        };
        Ok(datum.unwrap_or_else(|| typed.to_string().into()))
    }

    /// The nested field at `path`, if it is a number that JSON would not show: one that a column of this type counts
    /// in the producer's unit, or a part of a struct with a logical type.
    pub fn carried(mut self, path: &[String], ty: Type) -> Option<Described<'a>> {
        let mut is_part = false;
        for name in path {
            is_part = self.semantic() != Semantic::Plain;
            self = match self.1 {
                Value::Struct(fields) => {
                    let (index, _, schema) = fields.schema().fields.get_full(name.as_str())?;
                    Described(Some(schema), &fields.values()[index])
                }
                Value::Map(map) => self.element(map.get(name.as_str())?),
                _ => return None,
            };
        }
        (is_part || ty.is_numeric() && self.1.as_i64().is_some()).then_some(self)
    }

    fn element(self, value: &'a Value) -> Described<'a> {
        Described(self.0.and_then(|schema| schema.value.as_deref()), value)
    }

    /// Calls `visit` with each field of a map or a struct. Returns false for any other value.
    pub fn for_each_field(
        self,
        mut visit: impl FnMut(&str, Described<'a>) -> Result<(), DataError>,
    ) -> Result<bool, DataError> {
        match self.1 {
            Value::Map(map) => map
                .iter()
                .try_for_each(|(name, value)| visit(name, self.element(value)))?,
            Value::Struct(fields) => fields.iter().try_for_each(|(name, schema, value)| {
                visit(name, Described(Some(schema), value))
            })?,
            Value::Pairs(pairs) => pairs.iter().try_for_each(|(key, value)| {
                let key = Described(self.0.and_then(|schema| schema.key.as_deref()), key);
                visit(&key.typed().to_string(), self.element(value))
            })?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Appends the value as JSON.
    pub fn write(self, out: &mut Vec<u8>, depth: usize) -> Result<(), DataError> {
        match self.typed() {
            Typed::Plain(Value::Array(_) | Value::Map(_) | Value::Pairs(_) | Value::Struct(_))
                if depth == json::MAX_DEPTH =>
            {
                return Err(json::too_deep());
            }
            Typed::Plain(Value::Array(elements)) => {
                out.push(b'[');
                for (i, element) in elements.iter().enumerate() {
                    if i > 0 {
                        out.push(b',');
                    }
                    self.element(element).write(out, depth + 1)?;
                }
                out.push(b']');
            }
            Typed::Plain(Value::Map(_) | Value::Pairs(_) | Value::Struct(_)) => {
                let mut object = ObjectWriter::new(out);
                self.for_each_field(|name, field| field.write(object.name(name), depth + 1))?;
                object.finish();
            }
            Typed::Plain(Value::String(text)) => write_string(out, text),
            Typed::Plain(_) => self.read(Type::Any)?.write_json(out),
            Typed::Decimal(value) => out.extend_from_slice(value.to_string().as_bytes()),
            typed => self.logical(&typed, Type::Any)?.write_json(out),
        }
        Ok(())
    }
}
