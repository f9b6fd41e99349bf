//! The types of columns and expressions.

use std::fmt;

use super::Decimal;

/// Every type includes NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Type {
    /// The type of the literal `NULL`.
    Null,
    /// An undeclared column: each value is converted where it is used.
    Any,
    Boolean,
    /// TINYINT, SMALLINT, INT and BIGINT: all have 64 bits.
    Integer,
    Decimal {
        precision: u8,
        scale: u8,
    },
    /// FLOAT and DOUBLE.
    Double,
    Text,
    /// TIMESTAMP and TIMESTAMP_LTZ, in UTC with millisecond precision.
    Timestamp,
    Date,
    /// A day-time interval.
    Interval,
    /// A nested object or array: ROW, MAP and ARRAY. Its elements have the type `Any`.
    Json,
}

impl Type {
    /// `DECIMAL(precision, scale)`, if the precision is 1 to 38 and the scale does not exceed it.
    pub fn decimal(precision: u64, scale: u64) -> Option<Type> {
        let valid = (1..=u64::from(Decimal::MAX_DIGITS)).contains(&precision) && scale <= precision;
        valid.then_some(Type::Decimal {
            precision: precision as u8,
            scale: scale as u8,
        })
    }

    pub fn is_numeric(self) -> bool {
        matches!(self, Type::Integer | Type::Decimal { .. } | Type::Double)
    }

    /// TIMESTAMP or DATE.
    pub fn is_temporal(self) -> bool {
        matches!(self, Type::Timestamp | Type::Date)
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Type::Null => "NULL",
            Type::Any => "ANY",
            Type::Boolean => "BOOLEAN",
            Type::Integer => "BIGINT",
            Type::Decimal { precision, scale } => {
                return write!(f, "DECIMAL({precision}, {scale})");
            }
            Type::Double => "DOUBLE",
            Type::Text => "STRING",
            Type::Timestamp => "TIMESTAMP(3)",
            Type::Date => "DATE",
            Type::Interval => "INTERVAL",
            Type::Json => "JSON",
        })
    }
}
