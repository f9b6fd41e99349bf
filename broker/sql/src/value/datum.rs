//! One value.

use std::fmt;

use super::{Decimal, Text, Type, shorten, time};

/// A value. Cloning never copies more than its 32 bytes.
///
/// `==` compares representations, so `1.0` differs from `1.00`. SQL comparison is an expression, and
/// grouping uses [`Datum::write_key`].
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Datum {
    #[default]
    Null,
    Boolean(bool),
    Integer(i64),
    Decimal(Decimal),
    /// Can be infinite, and in the result of an expression also NaN.
    Double(f64),
    Text(Text),
    /// Milliseconds since 1970-01-01T00:00:00Z.
    Timestamp(i64),
    /// Days since 1970-01-01.
    Date(i32),
    /// Milliseconds.
    Interval(i64),
    /// The text of a valid JSON object or array. Build it with [`Datum::from_json`].
    Json(Text),
}

const _: () = assert!(size_of::<Datum>() <= 32);

impl Datum {
    pub fn text(text: &str) -> Datum {
        Datum::Text(text.into())
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Datum::Null)
    }

    pub fn as_str(&self) -> Option<&str> {
        match self {
            Datum::Text(text) => Some(text.as_str()),
            _ => None,
        }
    }

    /// The type that this value has as a literal.
    pub fn ty(&self) -> Type {
        match self {
            Datum::Null => Type::Null,
            Datum::Boolean(_) => Type::Boolean,
            Datum::Integer(_) => Type::Integer,
            Datum::Decimal(value) => Type::Decimal {
                precision: value.digits().max(value.scale()),
                scale: value.scale(),
            },
            Datum::Double(_) => Type::Double,
            Datum::Text(_) => Type::Text,
            Datum::Timestamp(_) => Type::Timestamp,
            Datum::Date(_) => Type::Date,
            Datum::Interval(_) => Type::Interval,
            Datum::Json(_) => Type::Json,
        }
    }

    /// The bytes that this value holds on the heap.
    pub fn heap_size(&self) -> usize {
        match self {
            Datum::Text(text) | Datum::Json(text) => text.heap_size(),
            _ => 0,
        }
    }

    /// The value for a message: shortened, with text quoted and control characters escaped.
    pub fn excerpt(&self) -> String {
        const CHARACTERS: usize = 48;
        match self {
            Datum::Text(text) => format!("{:?}", shorten(text, CHARACTERS)),
            Datum::Json(text) => shorten(text, CHARACTERS).replace(char::is_control, " "),
            other => other.to_string(),
        }
    }
}

/// The text of `CAST(value AS STRING)`.
impl fmt::Display for Datum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Datum::Null => f.write_str("NULL"),
            Datum::Boolean(value) => f.write_str(if *value { "TRUE" } else { "FALSE" }),
            Datum::Integer(value) => write!(f, "{value}"),
            Datum::Decimal(value) => write!(f, "{value}"),
            Datum::Double(value) => f.write_str(&ottla_connect::data::java_f64(*value)),
            Datum::Text(text) | Datum::Json(text) => f.write_str(text),
            Datum::Timestamp(millis) => time::write_timestamp(f, *millis),
            Datum::Date(days) => write!(f, "{}", ottla_connect::data::Typed::Date(*days)),
            Datum::Interval(millis) => time::write_interval(f, *millis),
        }
    }
}

impl From<&str> for Datum {
    fn from(text: &str) -> Datum {
        Datum::text(text)
    }
}

impl From<String> for Datum {
    fn from(text: String) -> Datum {
        Datum::text(&text)
    }
}

impl From<i64> for Datum {
    fn from(value: i64) -> Datum {
        Datum::Integer(value)
    }
}

impl From<bool> for Datum {
    fn from(value: bool) -> Datum {
        Datum::Boolean(value)
    }
}
