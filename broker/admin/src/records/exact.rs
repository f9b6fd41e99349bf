//! Converts the text and JSON that a user gave to binary types. It refuses a value instead of rounding it.

use std::fmt::LowerExp;
use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ottla_connect::data::{Decimal, Value};

type Result<T> = std::result::Result<T, String>;

const NOT_FINITE: [&str; 3] = ["NaN", "Infinity", "-Infinity"];

pub fn expected(what: &str, found: &Value) -> String {
    let found = match found {
        Value::Null => "null",
        Value::Boolean(_) => "a boolean",
        Value::String(_) => "a string",
        Value::Array(_) => "an array",
        Value::Map(_) => "an object",
        _ => "a number",
    };
    format!("expected {what}, found {found}")
}

fn number_text(value: &Value) -> Result<String> {
    match value {
        Value::Int64(number) => Ok(number.to_string()),
        Value::Float64(number) => Ok(format!("{number:?}")),
        Value::Decimal(number) => Ok(number.to_string()),
        other => Err(expected("a number", other)),
    }
}

/// Also takes a string, because many programs cannot write a long number as a JSON number.
pub fn decimal(value: &Value) -> Result<Decimal> {
    let text = match value {
        Value::String(text) => text.clone(),
        other => number_text(other)?,
    };
    text.parse().map_err(|_| expected("a number", value))
}

pub fn integer<T: TryFrom<i128>>(value: &Value) -> Result<T> {
    let number = decimal(value)?;
    let whole = number.rescale(0);
    let whole = whole.ok_or_else(|| format!("{number} is not a whole number"))?;
    let small = i128::try_from(whole.unscaled()).ok();
    small
        .and_then(|small| T::try_from(small).ok())
        .ok_or_else(|| {
            format!(
                "{number} is out of range for the field's {} bits",
                8 * size_of::<T>()
            )
        })
}

pub fn json_float<T: FromStr + LowerExp>(value: &Value) -> Result<T> {
    match value {
        Value::String(text) if NOT_FINITE.contains(&text.as_str()) => float(text),
        other => float(&number_text(other)?),
    }
}

/// The nearest float, if it prints as the same number. So 0.1 fits 32 bits, and 16777217 does not.
pub fn float<T: FromStr + LowerExp>(text: &str) -> Result<T> {
    let invalid = || "expected a number".to_owned();
    let nearest: T = text.parse().map_err(|_| invalid())?;
    if NOT_FINITE.contains(&text) {
        return Ok(nearest);
    }
    let given: Decimal = text.parse().map_err(|_| invalid())?;
    let digits = given.unscaled().to_string().trim_matches(['-', '0']).len();
    let is_given = |printed: &String| {
        let printed = printed.parse::<Decimal>().ok();
        printed
            .and_then(|printed| printed.rescale(given.scale()))
            .as_ref()
            == Some(&given)
    };
    let precision = digits.saturating_sub(1);
    let printed = [format!("{nearest:e}"), format!("{nearest:.precision$e}")];
    if printed.iter().any(is_given) {
        return Ok(nearest);
    }
    Err(format!(
        "a float of {} bits would round {text} to {nearest:e}",
        8 * size_of::<T>()
    ))
}

pub fn base64(text: &str) -> Result<Vec<u8>> {
    BASE64_STANDARD
        .decode(text)
        .map_err(|error| format!("it is not Base64: {error}"))
}

pub fn bytes(value: &Value) -> Result<Vec<u8>> {
    match value {
        Value::String(text) => base64(text),
        Value::Bytes(bytes) => Ok(bytes.to_vec()),
        other => Err(expected("a Base64 string", other)),
    }
}
