//! How values with a logical type are written for a reader that does not have their schema.

use super::typed::{INFINITE_DATES, INFINITE_TIMESTAMPS};
use super::{Decimal, Schema, Semantic, Type, Typed, Unit, Value};
use crate::time::iso::{self, HOUR, MINUTE, SECOND};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notation {
    /// Each value in the type that carries it, as Connect's JsonConverter writes it.
    Carried,
    /// Times as they are carried, which is what programs expect from Connect. Other values as in `Text`, because
    /// their bytes are of no use without the schema.
    Payload,
    /// A decimal as a number, and any other logical type as the text of its [`Typed`].
    Text,
}

impl Notation {
    /// What to write instead of the value. `None` keeps it, also if it is not valid for its logical type.
    #[inline]
    pub fn convert(self, schema: Option<&Schema>, value: &Value) -> Option<Value> {
        let typed = match (self, value) {
            (Notation::Text, Value::Decimal(_)) if schema?.has_fraction() => {
                Typed::of(schema, value)
            }
            (Notation::Carried, _) | (_, Value::String(_) | Value::Decimal(_)) => return None,
            (Notation::Payload, Value::Struct(_)) => match schema?.semantic() {
                decimal @ Semantic::Decimal { .. } => decimal.read(value),
                _ => return None,
            },
            (Notation::Payload, Value::Bytes(_)) | (Notation::Text, _) => Typed::of(schema, value),
            (Notation::Payload, _) => return None,
        };
        match typed.ok()? {
            Typed::Plain(_) => None,
            Typed::Decimal(decimal) => Some(Value::Decimal(decimal.into_owned())),
            other => Some(Value::String(other.to_string())),
        }
    }
}

impl Schema {
    /// Reverses [`Notation::Text`]: the integer, the bytes, or the struct's fields as a map, that carry the value.
    /// `None` if the value is not in that notation, or has more digits than the type.
    pub fn carry(&self, written: &Value) -> Option<Value> {
        let semantic = self.semantic();
        match (semantic, self.kind) {
            (_, Type::String) => None,
            (Semantic::Decimal { scale: None, .. }, kind) => {
                let decimal: Decimal = written.to_text()?.parse().ok()?;
                let scale = Value::Int64(decimal.scale().into());
                Some(match kind {
                    Type::Struct => self.members([scale, Value::Bytes(decimal.to_bytes().into())]),
                    _ => Value::Bytes(crate::codec::big_decimal_bytes(&decimal).into()),
                })
            }
            (Semantic::Bits(_), _) => {
                let digits = written.as_str()?.as_bytes().rchunks(8);
                let byte = |digits: &[u8]| {
                    let mut bits = digits.iter().map(|digit| char::from(*digit).to_digit(2));
                    bits.try_fold(0, |byte, bit| Some(byte << 1 | bit? as u8))
                };
                digits.map(byte).collect::<Option<_>>().map(Value::Bytes)
            }
            (_, Type::Struct) => self.message(&semantic.text(written.as_str()?)?),
            _ => scalar(semantic, &semantic.text(written.as_str()?)?),
        }
    }

    fn members(&self, values: impl IntoIterator<Item = Value>) -> Value {
        Value::Map(self.fields.keys().cloned().zip(values).collect())
    }

    fn message(&self, typed: &Typed<'_>) -> Option<Value> {
        let parts = match *typed {
            Typed::Timestamp(nanos, _) => vec![nanos.div_euclid(SECOND), nanos.rem_euclid(SECOND)],
            Typed::Interval {
                months: 0,
                days: 0,
                nanos,
            } => vec![nanos / SECOND, nanos % SECOND],
            Typed::Date(days) => {
                let (year, month, day) = iso::date_of(days.into());
                vec![year.into(), month.into(), day.into()]
            }
            Typed::Time(nanos @ 0.., _) => {
                let (minutes, seconds) = (nanos / MINUTE % 60, nanos / SECOND % 60);
                vec![nanos / HOUR, minutes, seconds, nanos % SECOND]
            }
            _ => return None,
        };
        let parts = parts
            .into_iter()
            .map(|part| part.try_into().ok().map(Value::Int64));
        Some(self.members(parts.collect::<Option<Vec<_>>>()?))
    }
}

fn scalar(semantic: Semantic, typed: &Typed<'_>) -> Option<Value> {
    let count = match (semantic, typed) {
        (Semantic::Date, &Typed::Infinity { negative }) => INFINITE_DATES[usize::from(negative)],
        (Semantic::LocalTimestamp(_), &Typed::Infinity { negative }) => {
            INFINITE_TIMESTAMPS[usize::from(negative)]
        }
        (_, &Typed::Date(days)) => days.into(),
        (Semantic::Time(unit), &Typed::Time(nanos, _))
        | (Semantic::Timestamp(unit), &Typed::Timestamp(nanos, _))
        | (Semantic::LocalTimestamp(unit), &Typed::LocalTimestamp(nanos, _))
        | (
            Semantic::Duration(unit),
            &Typed::Interval {
                months: 0,
                days: 0,
                nanos,
            },
        ) => unit.count(nanos)?,
        (_, Typed::Uuid(bits)) => return Some(Value::Bytes(bits.to_be_bytes().to_vec().into())),
        (
            Semantic::Interval,
            &Typed::Interval {
                months,
                days,
                nanos,
            },
        ) => {
            let parts = [months, days, Unit::Millis.count(nanos)?].into_iter();
            let parts = parts.map(|part| u32::try_from(part).ok().map(u32::to_le_bytes));
            return Some(Value::Bytes(
                parts.collect::<Option<Vec<_>>>()?.concat().into(),
            ));
        }
        _ => return None,
    };
    Some(Value::Int64(count))
}
