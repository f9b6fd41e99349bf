//! Writes a value as the database's input text for a column, unless the column would change it.
//!
//! Databases round and cut without an error, so these checks cannot be left to them.

use std::borrow::Cow;
use std::fmt::{Display, LowerExp, Write};
use std::str::FromStr;

use ottla_connect::data::{Typed, Value};

use super::config::Config;
use super::number::Number;
use super::row::Field;
use super::sql::Dialect;
use super::table::ColumnType;
use super::{nested, time};

/// Why a column cannot hold a value. It never quotes the value.
pub type Unfit = Cow<'static, str>;

pub fn push(out: &mut String, value: impl Display) {
    write!(out, "{value}").expect("writing to a String succeeds");
}

/// An element of an array or of an hstore.
pub fn push_quoted(out: &mut String, text: &str) {
    let escaped = text.replace('\\', "\\\\").replace('"', "\\\"");
    push(out, format_args!("\"{escaped}\""));
}

/// For a value that is more precise than its column.
pub fn check_rounding(field: &Field<'_>, config: &Config) -> Result<(), Unfit> {
    let remedy = match (field.identifies_row, config.rounds) {
        (false, true) => return Ok(()),
        (false, false) => "Set ottla.allow.rounding=true to round it",
        (true, _) => {
            "ottla.allow.rounding does not apply to a key, because two rows could become one"
        }
    };
    Err(format!("the value is more precise than the column. {remedy}").into())
}

pub fn mismatch(field: &Field<'_>) -> Unfit {
    format!("it cannot hold this {} value", field.value.type_name()).into()
}

/// Appends the text, without COPY's escapes. Returns false for NULL.
pub fn write(
    field: &Field<'_>,
    column: &ColumnType,
    config: &Config,
    out: &mut String,
) -> Result<bool, Unfit> {
    let typed = field.typed()?;
    if matches!(typed, Typed::Plain(Value::Null)) {
        return Ok(false);
    }
    let start = out.len();
    match column {
        ColumnType::Boolean => out.push(if boolean(field.value).ok_or_else(|| mismatch(field))? {
            't'
        } else {
            'f'
        }),
        ColumnType::Integer(bits) => integer(field, &typed, *bits, config, out)?,
        ColumnType::Numeric(size) => numeric(field, &typed, *size, config, out)?,
        ColumnType::Money { scale, point } => {
            let mut amount = String::new();
            numeric(field, &typed, Some((19, *scale)), config, &mut amount)?;
            out.extend(amount.chars().map(|c| if c == '.' { *point } else { c }));
        }
        ColumnType::Real | ColumnType::Double => {
            float(field, &typed, *column == ColumnType::Real, config, out)?
        }
        ColumnType::Text {
            length,
            in_bytes,
            is_padded,
        } => {
            text(field, &typed, out)?;
            if let Some(length) = *length {
                check_length(&out[start..], length, *in_bytes, *is_padded)?;
            }
        }
        ColumnType::Bytes => bytes(field, config, out)?,
        ColumnType::Date => time::date(field, &typed, config, out)?,
        ColumnType::Time { step, has_zone } => {
            time::time(field, &typed, *step, *has_zone, config, out)?
        }
        ColumnType::Timestamp { step, has_zone } => {
            time::timestamp(field, &typed, *step, *has_zone, config, out)?
        }
        ColumnType::Interval(modifier) => time::interval(field, &typed, *modifier, config, out)?,
        ColumnType::TimeRange { has_zone } => time::range(field, *has_zone, config, out)?,
        ColumnType::Json => nested::document(field, &typed, config, out)?,
        ColumnType::Hstore => nested::hstore(field, out)?,
        ColumnType::Point => nested::point(field, config, out)?,
        ColumnType::Bits => match field.value {
            Value::Boolean(bit) => push(out, u8::from(*bit)),
            _ => text(field, &typed, out)?,
        },
        ColumnType::Array(element) => array(field, element, config, out)?,
        ColumnType::Composite => return Err("composite types are not supported".into()),
        ColumnType::Other => text(field, &typed, out)?,
    }
    Ok(true)
}

fn boolean(value: &Value) -> Option<bool> {
    match value {
        Value::Boolean(flag) => Some(*flag),
        Value::String(text) => text.parse().ok(),
        other => other
            .as_i64()
            .filter(|number| matches!(number, 0 | 1))
            .map(|number| number == 1),
    }
}

/// The text of a number, or of a string. A time that is carried as an integer counts, because Confluent's connector
/// creates integer columns for Debezium's times.
pub fn numeral<'a>(field: &Field<'a>, typed: &Typed<'_>) -> Result<Cow<'a, str>, Unfit> {
    Ok(match (typed, field.value) {
        (Typed::Decimal(decimal), _) => decimal.to_string().into(),
        (_, Value::String(text)) => text.into(),
        (_, Value::Float32(float)) => format!("{float:?}").into(),
        (_, Value::Float64(float)) => format!("{float:?}").into(),
        (_, other) => other
            .as_i64()
            .ok_or_else(|| mismatch(field))?
            .to_string()
            .into(),
    })
}

fn not_finite(numeral: &str) -> Option<&'static str> {
    match numeral {
        "NaN" | "NAN" => Some("NaN"),
        "inf" | "Infinity" | "POSITIVE_INFINITY" => Some("Infinity"),
        "-inf" | "-Infinity" | "NEGATIVE_INFINITY" => Some("-Infinity"),
        _ => None,
    }
}

fn parsed(numeral: &str) -> Result<Number, Unfit> {
    Number::parse(numeral).ok_or("the value is not a finite number".into())
}

/// The number with at most so many digits after the point.
pub fn with_scale(
    mut number: Number,
    scale: i64,
    field: &Field<'_>,
    config: &Config,
) -> Result<Number, Unfit> {
    if number.exceeds(scale) {
        check_rounding(field, config)?;
        number.round(scale);
    }
    Ok(number)
}

fn integer(
    field: &Field<'_>,
    typed: &Typed<'_>,
    bits: u32,
    config: &Config,
    out: &mut String,
) -> Result<(), Unfit> {
    let number = match field.value.as_i64() {
        Some(number) => Some(number),
        None => with_scale(parsed(&numeral(field, typed)?)?, 0, field, config)?
            .scaled(0)
            .and_then(|number| number.try_into().ok()),
    };
    let number = number.filter(|number| matches!(number >> (bits - 1), 0 | -1));
    push(
        out,
        number.ok_or_else(|| format!("the value is not an integer of {bits} bits"))?,
    );
    Ok(())
}

fn numeric(
    field: &Field<'_>,
    typed: &Typed<'_>,
    size: Option<(i64, i64)>,
    config: &Config,
    out: &mut String,
) -> Result<(), Unfit> {
    let numeral = numeral(field, typed)?;
    if let Some(name) = not_finite(&numeral).filter(|_| config.dialect == Dialect::Postgres) {
        out.push_str(name);
        return Ok(());
    }
    let number = parsed(&numeral)?;
    let Some((precision, scale)) = size else {
        // Such a column keeps trailing zeros.
        out.push_str(&numeral);
        return Ok(());
    };
    let number = with_scale(number, scale, field, config)?;
    if !number.fits(precision, scale) {
        return Err(
            format!("the value is too large for precision {precision} and scale {scale}").into(),
        );
    }
    push(out, number);
    Ok(())
}

fn float(
    field: &Field<'_>,
    typed: &Typed<'_>,
    is_single: bool,
    config: &Config,
    out: &mut String,
) -> Result<(), Unfit> {
    let numeral = numeral(field, typed)?;
    if let Some(name) = not_finite(&numeral) {
        out.push_str(name);
        return Ok(());
    }
    match (field.value, is_single) {
        (Value::Float32(_), _) | (Value::Float64(_), false) => out.push_str(&numeral),
        (_, true) => nearest_float::<f32>(field, &numeral, config, out)?,
        (_, false) => nearest_float::<f64>(field, &numeral, config, out)?,
    }
    Ok(())
}

fn nearest_float<F: FromStr + LowerExp + Into<f64> + Copy>(
    field: &Field<'_>,
    numeral: &str,
    config: &Config,
    out: &mut String,
) -> Result<(), Unfit> {
    let number = parsed(numeral)?;
    let float = numeral
        .parse::<F>()
        .ok()
        .filter(|float| f64::is_finite((*float).into()));
    let float = float.ok_or("the value is too large for the column")?;
    if number.is_kept_by(float) {
        out.push_str(numeral);
    } else {
        check_rounding(field, config)?;
        push(out, format_args!("{float:e}"));
    }
    Ok(())
}

pub fn text(field: &Field<'_>, typed: &Typed<'_>, out: &mut String) -> Result<(), Unfit> {
    match (field.value, typed) {
        (Value::String(text), _) => out.push_str(text),
        (_, Typed::Plain(Value::Bytes(bytes))) => {
            out.push_str(std::str::from_utf8(bytes).map_err(|_| "the bytes are not UTF-8")?);
        }
        (_, Typed::Plain(Value::Array(_) | Value::Map(_) | Value::Pairs(_) | Value::Struct(_))) => {
            nested::json(field, out)?
        }
        _ => push(out, typed),
    }
    Ok(())
}

fn check_length(text: &str, most: usize, in_bytes: bool, is_padded: bool) -> Result<(), Unfit> {
    if text.len() <= most && !is_padded {
        return Ok(());
    }
    let (length, unit) = match in_bytes {
        true => (text.len(), "bytes"),
        false => (text.chars().count(), "characters"),
    };
    if length > most {
        Err(format!("the value has {length} {unit}, and the column holds {most}").into())
    } else if is_padded && length < most && text.ends_with(' ') {
        Err("the value's trailing spaces would be lost in the column's padding".into())
    } else if is_padded && in_bytes && !text.is_ascii() {
        Err("it holds only ASCII".into())
    } else {
        Ok(())
    }
}

fn bytes(field: &Field<'_>, config: &Config, out: &mut String) -> Result<(), Unfit> {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    let bytes: &[u8] = match field.value {
        Value::Bytes(bytes) => bytes,
        Value::String(text) => text.as_bytes(),
        _ => return Err(mismatch(field)),
    };
    if config.dialect == Dialect::Postgres {
        out.push_str("\\x");
    } else if bytes.is_empty() && config.staging.is_some() {
        return Err("COPY would load the empty value as NULL".into());
    }
    let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    out.extend(nibbles.map(|nibble| char::from(HEX[usize::from(nibble)])));
    Ok(())
}

fn array(
    field: &Field<'_>,
    element: &ColumnType,
    config: &Config,
    out: &mut String,
) -> Result<(), Unfit> {
    let Value::Array(items) = field.value else {
        return Err(mismatch(field));
    };
    let schema = field.schema.and_then(|array| array.value.as_ref());
    out.push('{');
    for (index, value) in items.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        let (item, mut text) = (
            Field {
                schema,
                value,
                ..*field
            },
            String::new(),
        );
        match value {
            Value::Array(inner) if *element != ColumnType::Json => {
                // PostgreSQL would read {{}} as {}.
                if inner.is_empty() {
                    return Err("an array cannot contain an empty array".into());
                }
                array(&item, element, config, out)?;
            }
            _ if write(&item, element, config, &mut text)? => push_quoted(out, &text),
            _ => out.push_str("NULL"),
        }
    }
    out.push('}');
    Ok(())
}
