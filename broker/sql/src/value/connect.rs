//! Values that a Connect converter has produced.

use ottla_connect::codec::describe::avro_logical_type;
use ottla_connect::data::{Schema, Value};

use super::writer::write_string;
use super::{DataError, Datum, Decimal, ObjectWriter, ShortText, json, time};

impl Datum {
    /// Maps and structs become JSON objects. Bytes become text, in hexadecimal unless they are UTF-8.
    pub fn from_connect(value: &Value) -> Result<Datum, DataError> {
        Ok(match value {
            Value::Null => Datum::Null,
            Value::Boolean(value) => Datum::Boolean(*value),
            Value::Int8(_) | Value::Int16(_) | Value::Int32(_) | Value::Int64(_) => {
                value.as_i64().map_or(Datum::Null, Datum::Integer)
            }
            // By its shortest text, so that 0.1 does not become 0.10000000149011612.
            Value::Float32(value) => {
                let text = ShortText::of(format_args!("{value:e}"));
                Datum::Double(text.as_str().parse().unwrap_or(f64::NAN))
            }
            Value::Float64(value) => Datum::Double(*value),
            Value::String(text) => Datum::text(text),
            Value::Bytes(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => Datum::text(text),
                Err(_) => bytes
                    .iter()
                    .map(|byte| format!("{byte:02x}"))
                    .collect::<String>()
                    .into(),
            },
            Value::Decimal(value) => {
                let parts = i128::try_from(value.unscaled())
                    .ok()
                    .zip(u8::try_from(value.scale()).ok());
                match parts.and_then(|(unscaled, scale)| Decimal::new(unscaled, scale)) {
                    Some(decimal) => Datum::Decimal(decimal),
                    None => Datum::from(value.to_string()).to_number()?,
                }
            }
            Value::Date(days) => Datum::Date(*days),
            Value::Time(millis) => Datum::Interval((*millis).into()),
            Value::Timestamp(millis) => Datum::Timestamp(*millis),
            Value::Array(_) | Value::Map(_) | Value::Pairs(_) | Value::Struct(_) => {
                let mut out = Vec::new();
                write(value, &mut out, 0)?;
                Datum::Json(String::from_utf8_lossy(&out).as_ref().into())
            }
        })
    }
}

/// A timestamp that Connect has as a number, as ISO 8601 text. That keeps its digits, and converts to a timestamp.
fn precise_time(schema: &Schema, value: &Value) -> Option<Value> {
    if !matches!(value, Value::Int64(_) | Value::Array(_) | Value::Map(_)) {
        return None;
    }
    let element = std::iter::successors(Some(schema), |of| of.value.as_deref()).last()?;
    let name = avro_logical_type(element).or(element.name.as_deref())?;
    match name.trim_start_matches("local-") {
        "timestamp-micros" | "io.debezium.time.MicroTimestamp" => time_text(value, 3),
        "timestamp-nanos" | "io.debezium.time.NanoTimestamp" => time_text(value, 6),
        _ => None,
    }
}

/// Also converts the elements of arrays and maps. `digits` are those below a millisecond.
fn time_text(value: &Value, digits: usize) -> Option<Value> {
    let element = |value: &Value| time_text(value, digits).unwrap_or_else(|| value.clone());
    let count = match value {
        Value::Int64(count) => count,
        Value::Array(items) => return Some(Value::Array(items.iter().map(element).collect())),
        Value::Map(map) => {
            let entries = map.iter().map(|(key, value)| (key.clone(), element(value)));
            return Some(Value::Map(entries.collect()));
        }
        _ => return None,
    };
    let per_milli = 10_i64.pow(digits as u32);
    let millis = Some(count.div_euclid(per_milli)).filter(|millis| time::RANGE.contains(millis))?;
    let (iso, rest) = (time::Iso(millis).to_string(), count.rem_euclid(per_milli));
    Some(Value::String(format!(
        "{}{rest:0digits$}Z",
        iso.trim_end_matches('Z')
    )))
}

/// Calls `visit` with each field of a map or a struct. Returns false for any other value.
pub(super) fn for_each_field(
    value: &Value,
    mut visit: impl FnMut(&str, &Value) -> Result<(), DataError>,
) -> Result<bool, DataError> {
    match value {
        Value::Map(map) => map
            .iter()
            .try_for_each(|(name, value)| visit(name, value))?,
        Value::Struct(fields) => fields.iter().try_for_each(|(name, schema, value)| {
            visit(name, precise_time(schema, value).as_ref().unwrap_or(value))
        })?,
        Value::Pairs(pairs) => pairs
            .iter()
            .try_for_each(|(key, value)| visit(&key.java_string(), value))?,
        _ => return Ok(false),
    }
    Ok(true)
}

fn write(value: &Value, out: &mut Vec<u8>, depth: usize) -> Result<(), DataError> {
    match value {
        Value::Array(_) | Value::Map(_) | Value::Pairs(_) | Value::Struct(_)
            if depth == json::MAX_DEPTH =>
        {
            return Err(json::too_deep());
        }
        Value::Array(elements) => {
            out.push(b'[');
            for (i, element) in elements.iter().enumerate() {
                if i > 0 {
                    out.push(b',');
                }
                write(element, out, depth + 1)?;
            }
            out.push(b']');
        }
        Value::Map(_) | Value::Pairs(_) | Value::Struct(_) => {
            let mut object = ObjectWriter::new(out);
            for_each_field(value, |name, value| {
                write(value, object.name(name), depth + 1)
            })?;
            object.finish();
        }
        Value::String(text) => write_string(out, text),
        Value::Decimal(value) => out.extend_from_slice(value.to_string().as_bytes()),
        _ => match Datum::from_connect(value)? {
            Datum::Double(value) if !value.is_finite() => Datum::Null.write_json(out),
            value => value.write_json(out),
        },
    }
    Ok(())
}
