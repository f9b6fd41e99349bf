//! Records on their way into a Parquet file: rows, as they are gathered in memory and in spool files until the
//! object is closed. Columns need many records at once; rows take any number of open objects.
//!
//! A value that may be missing has a byte before it: 1 if it is there. Numbers are little endian; texts, lists and
//! maps begin with their length (u32). A row says nothing of its own shape.

use std::borrow::Cow;
use std::io::{self, Read};

use ottla_connect::converter::write_json;
use ottla_connect::data::{Decimal, Semantic, Typed, Unit, Value};
use ottla_connect::error::ConnectError;

use super::shape::{Kind, Shape};
use crate::connector::format::JSON;
use crate::connector::typing::{DECIMAL_DIGITS, ROUNDING_KEY};

const DAY_NANOS: i128 = 86_400_000_000_000;
/// Spark converts milliseconds to microseconds, and fails the query if that overflows.
const PORTABLE_MILLIS_MAX: u64 = i64::MAX as u64 / 1000;

/// Writes a value of this shape. Hot path: a typed value costs no allocation. `name` is the column, for messages.
pub fn write(
    value: &Value,
    shape: &Shape,
    name: &str,
    rounds: bool,
    out: &mut Vec<u8>,
) -> Result<(), ConnectError> {
    let value = match (value, &shape.default) {
        (Value::Null, Some(default)) if !shape.optional => default,
        _ => value,
    };
    if shape.optional {
        out.push(u8::from(!value.is_null()));
        if value.is_null() {
            return Ok(());
        }
    }
    match (&shape.kind, value) {
        (Kind::Boolean, Value::Boolean(v)) => out.push(u8::from(*v)),
        (Kind::Int8, Value::Int8(v)) => out.extend_from_slice(&v.to_le_bytes()),
        (Kind::Int16, Value::Int16(v)) => out.extend_from_slice(&v.to_le_bytes()),
        (Kind::Int32, Value::Int32(v)) | (Kind::Date, Value::Date(v)) => {
            out.extend_from_slice(&v.to_le_bytes());
        }
        (Kind::Int64, Value::Int64(v)) => out.extend_from_slice(&v.to_le_bytes()),
        (Kind::Timestamp(Unit::Millis), Value::Timestamp(v))
            if v.unsigned_abs() <= PORTABLE_MILLIS_MAX =>
        {
            out.extend_from_slice(&v.to_le_bytes());
        }
        (Kind::Date | Kind::Time(_) | Kind::Timestamp(_) | Kind::LocalTimestamp(_), _)
            if !value.is_null() =>
        {
            time(value, shape, name, rounds, out)?;
        }
        (Kind::Text, _) if !value.is_null() => {
            bytes(read(value, shape, name)?.to_string().as_bytes(), name, out)?;
        }
        (Kind::Float32, Value::Float32(v)) => out.extend_from_slice(&v.to_le_bytes()),
        (Kind::Float64, Value::Float64(v)) => out.extend_from_slice(&v.to_le_bytes()),
        (Kind::String, Value::String(v)) => bytes(v.as_bytes(), name, out)?,
        (Kind::Json, _) => {
            let mut text = Vec::new();
            write_json(None, value, JSON, &mut text)?;
            bytes(&text, name, out)?;
        }
        (Kind::Bytes, Value::Bytes(v)) => bytes(v, name, out)?,
        (Kind::Decimal(scale), Value::Decimal(v)) => {
            let digits = match v.rescale(i32::from(*scale)) {
                None if rounds => rounded(v, i32::from(*scale)),
                None if v.scale() > i32::from(*scale) => {
                    return Err(ConnectError::data(format!(
                        "Column {name}: the value does not fit decimal({DECIMAL_DIGITS},{scale}). Set \
                         {ROUNDING_KEY}=true to round it"
                    )));
                }
                exact => exact,
            };
            let digits = digits.and_then(|v| i128::try_from(v.unscaled()).ok());
            let most = 10_i128.pow(u32::from(DECIMAL_DIGITS));
            let fits = digits.filter(|d| -most < *d && *d < most);
            let digits = fits.ok_or_else(|| {
                ConnectError::data(format!(
                    "Column {name}: the value does not fit decimal({DECIMAL_DIGITS},{scale})"
                ))
            })?;
            out.extend_from_slice(&digits.to_le_bytes());
        }
        (Kind::List(element), Value::Array(items)) => {
            length(items.len(), name, out)?;
            items
                .iter()
                .try_for_each(|v| write(v, element, name, rounds, out))?;
        }
        (Kind::Map(key, element), Value::Map(map)) if key.kind == Kind::String => {
            length(map.len(), name, out)?;
            for (key, value) in map {
                bytes(key.as_bytes(), name, out)?;
                write(value, element, name, rounds, out)?;
            }
        }
        (Kind::Map(key, element), Value::Pairs(pairs)) => {
            length(pairs.len(), name, out)?;
            for (k, v) in pairs {
                write(k, key, name, rounds, out)?;
                write(v, element, name, rounds, out)?;
            }
        }
        (Kind::Struct(fields), Value::Struct(v)) if fields.len() == v.values().len() => {
            for ((name, shape), value) in fields.iter().zip(v.values()) {
                write(value, shape, name, rounds, out)?;
            }
        }
        (_, other) => {
            return Err(ConnectError::data(format!(
                "Column {name} of type {} cannot take a value of type {}",
                shape.athena_type(),
                other.type_name()
            )));
        }
    }
    Ok(())
}

/// The nearest number of this scale. Halves round away from zero.
fn rounded(number: &Decimal, scale: i32) -> Option<Decimal> {
    let step = Decimal::new(1, scale).ok()?.rescale(number.scale())?;
    let (digits, step) = (number.unscaled(), step.unscaled());
    Decimal::new(digits / step + digits % step * 2_u8 / step, scale).ok()
}

fn read<'a>(value: &'a Value, shape: &Shape, name: &str) -> Result<Typed<'a>, ConnectError> {
    let typed = shape.semantic.read(value);
    typed.map_err(|error| ConnectError::data(format!("Column {name}: {}", error.message)))
}

/// Writes a date, a time or a timestamp. Infinity is the largest number of the column, as DuckDB reads it.
fn time(
    value: &Value,
    shape: &Shape,
    name: &str,
    rounds: bool,
    out: &mut Vec<u8>,
) -> Result<(), ConnectError> {
    let is_short = matches!(shape.kind, Kind::Date | Kind::Time(Unit::Millis));
    let most = if is_short { i32::MAX.into() } else { i64::MAX };
    let is_checked = shape.semantic != Semantic::Plain && !shape.is_portable;
    let count = match (&shape.kind, read(value, shape, name)?) {
        (_, Typed::Plain(number)) => number.as_i64(),
        (_, Typed::Infinity { negative }) => Some(if negative { -most } else { most }),
        // Only with `Typing::Carried`.
        (_, millis @ Typed::Decimal(_)) => millis.epoch_millis(),
        (Kind::Date, Typed::Date(days)) => Some(days.into()),
        (Kind::Time(_), Typed::Time(nanos, _))
            if is_checked && !(0..DAY_NANOS).contains(&nanos) =>
        {
            None
        }
        (Kind::Time(unit), Typed::Time(nanos, _))
        | (Kind::Timestamp(unit), Typed::Timestamp(nanos, _))
        | (Kind::LocalTimestamp(unit), Typed::LocalTimestamp(nanos, _)) => {
            match unit.count(nanos) {
                // Rounding down keeps a row in the hour or day of its directory.
                None if rounds => i64::try_from(nanos.div_euclid(unit.nanos())).ok(),
                None if nanos % unit.nanos() != 0 => return Err(too_precise(value, shape, name)),
                count => count,
            }
        }
        _ => None,
    };
    let is_millis = matches!(
        shape.kind,
        Kind::Timestamp(Unit::Millis) | Kind::LocalTimestamp(Unit::Millis)
    );
    let count = count
        .filter(|n| !(shape.is_portable && is_millis) || n.unsigned_abs() <= PORTABLE_MILLIS_MAX);
    match (count, count.and_then(|count| i32::try_from(count).ok())) {
        (_, Some(count)) if is_short => out.extend_from_slice(&count.to_le_bytes()),
        (Some(count), _) if !is_short => out.extend_from_slice(&count.to_le_bytes()),
        _ => {
            return Err(ConnectError::data(format!(
                "Column {name}: the {} is outside the range of its Parquet type. With \
                 ottla.column.types=carried it is stored as it was sent. A Protobuf time needs the converter's \
                 struct.for.times=true instead",
                shape.semantic.name()
            )));
        }
    }
    Ok(())
}

fn too_precise(value: &Value, shape: &Shape, name: &str) -> ConnectError {
    let exact = match value {
        Value::String(_) => "carried to store it as text",
        _ => "logical for a column in nanoseconds, which Spark cannot read",
    };
    ConnectError::data(format!(
        "Column {name}: the {} has digits below a microsecond. Set {ROUNDING_KEY}=true to round it down, or \
         ottla.column.types={exact}",
        shape.semantic.name()
    ))
}

/// Writes a list of structs of a string and an optional string.
pub fn write_pairs<'a>(
    pairs: impl ExactSizeIterator<Item = (&'a str, Option<Cow<'a, str>>)>,
    name: &str,
    out: &mut Vec<u8>,
) -> Result<(), ConnectError> {
    length(pairs.len(), name, out)?;
    for (key, value) in pairs {
        bytes(key.as_bytes(), name, out)?;
        out.push(u8::from(value.is_some()));
        if let Some(value) = value {
            bytes(value.as_bytes(), name, out)?;
        }
    }
    Ok(())
}

fn length(length: usize, name: &str, out: &mut Vec<u8>) -> Result<(), ConnectError> {
    let length = u32::try_from(length);
    let length =
        length.map_err(|_| ConnectError::data(format!("Column {name}: a value is too long")))?;
    out.extend_from_slice(&length.to_le_bytes());
    Ok(())
}

fn bytes(bytes: &[u8], name: &str, out: &mut Vec<u8>) -> Result<(), ConnectError> {
    length(bytes.len(), name, out)?;
    out.extend_from_slice(bytes);
    Ok(())
}

/// Reads rows back, and counts their bytes.
pub struct Rows<R> {
    from: io::BufReader<R>,
    pub read: u64,
    text: Vec<u8>,
}

impl<R: Read> Rows<R> {
    pub fn new(from: R) -> Rows<R> {
        Rows {
            from: io::BufReader::with_capacity(256 << 10, from),
            read: 0,
            text: Vec::new(),
        }
    }

    pub fn is_empty(&mut self) -> io::Result<bool> {
        io::BufRead::fill_buf(&mut self.from).map(<[u8]>::is_empty)
    }

    pub fn take<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.from.read_exact(&mut bytes)?;
        self.read += N as u64;
        Ok(bytes)
    }

    /// Whether the next value is there.
    pub fn is_there(&mut self, shape: &Shape) -> io::Result<bool> {
        Ok(!shape.optional || self.take::<1>()? != [0])
    }

    pub fn length(&mut self) -> io::Result<usize> {
        Ok(u32::from_le_bytes(self.take()?) as usize)
    }

    pub fn bytes(&mut self) -> io::Result<&[u8]> {
        let length = self.length()?;
        self.text.clear();
        // Grows with what is there, not with what a damaged file announces.
        let read = (&mut self.from)
            .take(length as u64)
            .read_to_end(&mut self.text)?;
        if read < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.read += length as u64;
        Ok(&self.text)
    }
}
