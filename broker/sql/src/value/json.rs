//! Reads JSON without building a tree. A *raw* value is the text of one valid JSON value.

use std::borrow::Cow;
use std::fmt;

use serde::Deserializer as _;
use serde::de::{DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::cast::too_many_digits;
use super::{DataError, Datum, Type};

/// The deepest nesting of objects and arrays in a value that a statement uses.
pub(super) const MAX_DEPTH: usize = 100;

#[cold]
fn invalid(error: serde_json::Error) -> DataError {
    DataError::new(format!("invalid JSON: {error}"))
}

#[cold]
pub(super) fn too_deep() -> DataError {
    DataError::new(format!(
        "the value is nested more than {MAX_DEPTH} levels deep"
    ))
}

/// Reads a string, and borrows it if it has no escapes.
struct Name;

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Cow<'de, str>;

    fn deserialize<D: serde::Deserializer<'de>>(
        self,
        deserializer: D,
    ) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'de> Visitor<'de> for Name {
    type Value = Cow<'de, str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(Cow::Borrowed(text))
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Cow::Owned(text.to_owned()))
    }
}

/// Passes each member of an object, or each element of an array with an empty name, to a function.
struct Children<F>(F);

impl<'de, F: FnMut(&str, &'de str)> Visitor<'de> for Children<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some(name) = map.next_key_seed(Name)? {
            self.0(&name, map.next_value::<&RawValue>()?.get());
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<(), A::Error> {
        while let Some(element) = elements.next_element::<&RawValue>()? {
            self.0("", element.get());
        }
        Ok(())
    }
}

/// Validates an object or an array, and calls `visit` with the name and the raw value of each child.
pub(crate) fn for_each_child<'a>(
    json: &'a str,
    visit: impl FnMut(&str, &'a str),
) -> Result<(), DataError> {
    let mut reader = serde_json::Deserializer::from_str(json);
    reader
        .deserialize_any(Children(visit))
        .and_then(|()| reader.end())
        .map_err(invalid)
}

/// Validates a text and returns it without surrounding white space.
pub(crate) fn raw(json: &str) -> Result<&str, DataError> {
    serde_json::from_str::<&RawValue>(json)
        .map(RawValue::get)
        .map_err(invalid)
}

/// A member of a raw object; the last one if the name repeats. JSON null has no members.
pub(crate) fn member<'a>(raw: &'a str, name: &str) -> Result<Option<&'a str>, DataError> {
    let mut found = None;
    if raw.starts_with('{') {
        for_each_child(raw, |key, value| {
            if key == name {
                found = Some(value);
            }
        })?;
    } else if raw != "null" {
        return Err(wrong_shape(&read(raw, Type::Any)?, "an object"));
    }
    Ok(found)
}

/// An element of a raw array, counted from 0.
pub(crate) fn element(raw: &str, index: usize) -> Result<Option<&str>, DataError> {
    if !raw.starts_with('[') {
        return Err(wrong_shape(&read(raw, Type::Any)?, "an array"));
    }
    let (mut found, mut position) = (None, 0);
    for_each_child(raw, |_, value| {
        if position == index {
            found = Some(value);
        }
        position += 1;
    })?;
    Ok(found)
}

#[cold]
pub(crate) fn wrong_shape(value: &Datum, expected: &str) -> DataError {
    let advice = match value.as_str() {
        Some(text) if text.starts_with(['{', '[']) => {
            "; use JSON_VALUE to read JSON inside a string"
        }
        _ => "",
    };
    DataError::new(format!("{} is not {expected}{advice}", value.excerpt()))
}

/// Converts a raw value to a column's type.
#[inline]
pub(crate) fn read(raw: &str, ty: Type) -> Result<Datum, DataError> {
    let value = match raw.as_bytes() {
        [b'"', inner @ .., b'"'] if !inner.contains(&b'\\') => Datum::text(&raw[1..raw.len() - 1]),
        [b'"', ..] => serde_json::from_str::<String>(raw).map_err(invalid)?.into(),
        [b'{' | b'[', ..] => nested(raw)?,
        b"null" => Datum::Null,
        b"true" => Datum::Boolean(true),
        b"false" => Datum::Boolean(false),
        _ if ty == Type::Text => Datum::text(raw),
        _ => match Datum::parse_number(raw) {
            Some(number) => number,
            // These types round, so they can hold a number with any count of digits.
            None if matches!(ty, Type::Double | Type::Decimal { .. }) => Datum::text(raw),
            None => return Err(too_many_digits(raw)),
        },
    };
    if ty == Type::Any {
        Ok(value)
    } else {
        value.convert(ty)
    }
}

/// A raw object or array without white space between its tokens, so that an output row is one line.
pub(super) fn nested(raw: &str) -> Result<Datum, DataError> {
    let mut compact = String::new();
    let (mut copied, mut depth) = (0, 0usize);
    let (mut in_string, mut escaped) = (false, false);
    for (i, byte) in raw.bytes().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'{' | b'[' if depth == MAX_DEPTH => return Err(too_deep()),
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            b' ' | b'\t' | b'\r' | b'\n' => {
                compact.reserve(raw.len() - copied);
                compact.push_str(&raw[copied..i]);
                copied = i + 1;
            }
            _ => {}
        }
    }
    if copied == 0 {
        return Ok(Datum::Json(raw.into()));
    }
    compact.push_str(&raw[copied..]);
    Ok(Datum::Json(compact.into()))
}

impl Datum {
    /// Reads any JSON value as an undeclared column does.
    pub fn from_json(json: &str) -> Result<Datum, DataError> {
        read(raw(json)?, Type::Any)
    }
}
