//! The text of values that have parts: JSON documents, `hstore` and `point`.

use ottla_connect::converter::{read_json, write_plain_json};
use ottla_connect::data::{Notation, Typed, Value};
use serde::de::IgnoredAny;

use super::config::{Config, JsonStrings};
use super::event::member;
use super::row::Field;
use super::sql::Dialect;
use super::table::ColumnType;
use super::value::{self, Unfit, mismatch, push_quoted};

/// Redshift's limits for `super`.
const SUPER_BYTES_MAX: usize = 16_000_000;
const SUPER_DEPTH_MAX: usize = 1000;
const STRING_BYTES_MAX: usize = 65_535;
const LARGE_STRINGS: &str =
    "set ottla.redshift.large.strings=true if Redshift has enable_large_strings_opt_in";
const NOT_JSON: &str = "the text is not JSON";

pub fn json(field: &Field<'_>, out: &mut String) -> Result<(), Unfit> {
    let mut document = Vec::new();
    write_plain_json(field.schema, field.value, Notation::Text, &mut document)
        .map_err(|error| error.message)?;
    out.push_str(&String::from_utf8_lossy(&document));
    Ok(())
}

/// Whether a string without a logical type is the text of a document.
fn is_document(field: &Field<'_>, text: &str, config: &Config) -> bool {
    match config.json_strings {
        JsonStrings::Parse => true,
        JsonStrings::Keep => false,
        JsonStrings::Auto if field.schema.is_some_and(|schema| schema.is_open()) => false,
        JsonStrings::Auto => {
            field.is_whole_value || text.trim_ascii_start().starts_with(['{', '['])
        }
    }
}

pub fn document(
    field: &Field<'_>,
    typed: &Typed<'_>,
    config: &Config,
    out: &mut String,
) -> Result<(), Unfit> {
    let start = out.len();
    match typed {
        Typed::Json(text) => out.push_str(text),
        Typed::Plain(Value::String(text)) if is_document(field, text, config) => out.push_str(text),
        _ => json(field, out)?,
    }
    match config.dialect {
        Dialect::Postgres => Ok(()),
        Dialect::Redshift => check_super(&out[start..], config),
    }
}

/// Redshift reports these as internal errors, which do not say that a row is at fault.
fn check_super(text: &str, config: &Config) -> Result<(), Unfit> {
    let is_long = |bytes: usize| bytes > STRING_BYTES_MAX && !config.has_large_strings;
    if text.len() > SUPER_BYTES_MAX {
        return Err(format!("the document has more than {SUPER_BYTES_MAX} bytes").into());
    }
    if config.staging.is_none() && is_long(text.len()) {
        return Err(format!(
            "INSERT takes a document of at most {STRING_BYTES_MAX} bytes; load it through ottla.redshift.s3.bucket, or {LARGE_STRINGS}"
        )
        .into());
    }
    serde_json::from_str::<IgnoredAny>(text).map_err(|_| NOT_JSON)?;
    let (mut rest, mut depth) = (text, 0);
    while let Some(index) = rest.find(['"', '[', '{', ']', '}']) {
        let mut length = 1;
        match rest.as_bytes()[index] {
            b'[' | b'{' if depth == SUPER_DEPTH_MAX => {
                return Err(format!("the document has more than {SUPER_DEPTH_MAX} levels").into());
            }
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {
                let mut strings =
                    serde_json::Deserializer::from_str(&rest[index..]).into_iter::<String>();
                let string = strings.next().and_then(Result::ok).ok_or(NOT_JSON)?;
                if is_long(string.len()) {
                    return Err(format!("a string in the document has more than {STRING_BYTES_MAX} bytes; {LARGE_STRINGS}").into());
                }
                length = strings.byte_offset();
            }
        }
        rest = &rest[index + length..];
    }
    Ok(())
}

/// Debezium sends a map, or by default the text of a JSON object.
pub fn hstore(field: &Field<'_>, out: &mut String) -> Result<(), Unfit> {
    if let Value::String(text) = field.value {
        match read_json(text.as_bytes()) {
            Ok(object @ Value::Map(_)) => hstore(&Field::new(field.name, None, &object), out)?,
            _ => out.push_str(text),
        }
        return Ok(());
    }
    let entries = field.fields().ok_or_else(|| mismatch(field))?;
    for (index, entry) in entries.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        push_quoted(out, entry.name);
        out.push_str("=>");
        match entry.typed()? {
            Typed::Plain(Value::Null) => out.push_str("NULL"),
            typed => {
                let mut text = String::new();
                value::text(entry, &typed, &mut text)?;
                push_quoted(out, &text);
            }
        }
    }
    Ok(())
}

/// Debezium sends `x` and `y`, the same again in `wkb`, and an optional `srid`.
pub fn point(field: &Field<'_>, config: &Config, out: &mut String) -> Result<(), Unfit> {
    if let Value::String(text) = field.value {
        out.push_str(text);
        return Ok(());
    }
    let is_kept = |part: &Field<'_>| match part.name {
        "x" | "y" | "wkb" => true,
        "srid" if part.value.as_i64() == Some(0) => true,
        _ => part.value.is_null(),
    };
    if !field
        .fields()
        .ok_or_else(|| mismatch(field))?
        .iter()
        .all(is_kept)
    {
        return Err(
            "it holds only x and y, and the value has a further field, such as an srid".into(),
        );
    }
    for (before, name) in [('(', "x"), (',', "y")] {
        out.push(before);
        let value = member(field.value, name).unwrap_or(&Value::Null);
        let coordinate = Field {
            schema: None,
            value,
            ..*field
        };
        if !value::write(&coordinate, &ColumnType::Double, config, out)? {
            return Err(format!("the point has no {name}").into());
        }
    }
    out.push(')');
    Ok(())
}
