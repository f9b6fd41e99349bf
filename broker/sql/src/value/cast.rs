//! Conversions between types.

use super::number::Numeral;
use super::{DataError, Datum, Decimal, Rounding, ShortText, Type, time};

impl Datum {
    /// `CAST(self AS ty)`. A number loses its fraction when it becomes an integer, and is read as epoch
    /// milliseconds when it becomes a timestamp.
    pub fn cast(&self, ty: Type) -> Result<Datum, DataError> {
        let value = match (self, ty) {
            (Datum::Null, _) | (_, Type::Any) => Some(self.clone()),
            (_, Type::Null) => None,
            (_, Type::Boolean) => self.boolean().map(Datum::Boolean),
            (_, Type::Integer) => self.integer().map(Datum::Integer),
            (_, Type::Decimal { precision, scale }) => self
                .decimal(scale)
                .filter(|value| value.fits(precision))
                .map(Datum::Decimal),
            (_, Type::Double) => self.double().map(Datum::Double),
            (Datum::Text(text) | Datum::Json(text), Type::Text) => Some(Datum::Text(text.clone())),
            (_, Type::Text) => Some(Datum::text(ShortText::of(format_args!("{self}")).as_str())),
            (_, Type::Timestamp) => self.timestamp().map(Datum::Timestamp),
            (_, Type::Date) => self
                .timestamp()
                .map(|millis| Datum::Date(millis.div_euclid(time::DAY) as i32)),
            (Datum::Interval(_), Type::Interval) | (Datum::Json(_), Type::Json) => {
                Some(self.clone())
            }
            (Datum::Text(text), Type::Interval) => time::parse_interval(text).map(Datum::Interval),
            (Datum::Text(text), Type::Json) => Datum::from_json(text)
                .ok()
                .filter(|value| matches!(value, Datum::Json(_))),
            (_, Type::Interval | Type::Json) => None,
        };
        value.ok_or_else(|| self.not_convertible(ty))
    }

    /// The conversion for a declared column or an operand. Unlike [`Datum::cast`], it does not drop the
    /// fraction of a number, does not mix booleans with numbers other than 0 and 1, and makes the doubles
    /// of an undeclared column decimals.
    pub fn convert(self, ty: Type) -> Result<Datum, DataError> {
        let refused = match (&self, ty) {
            (Datum::Double(value), Type::Any) => {
                return Ok(Decimal::from_f64(*value).map_or(self, Datum::exact));
            }
            (Datum::Null, _)
            | (_, Type::Any)
            | (Datum::Text(_), Type::Text)
            | (Datum::Integer(_), Type::Integer) => {
                return Ok(self);
            }
            (Datum::Boolean(value), Type::Text) => {
                return Ok(Datum::text(if *value { "true" } else { "false" }));
            }
            (Datum::Boolean(_), _) => ty.is_numeric(),
            (_, Type::Integer) => self.unrounded().and_then(Decimal::to_i64).is_none(),
            (_, Type::Boolean) => self
                .as_f64()
                .is_some_and(|value| value != 0.0 && value != 1.0),
            (_, Type::Date) => self.is_number(),
            _ => false,
        };
        if refused {
            Err(self.not_convertible(ty))
        } else {
            self.cast(ty)
        }
    }

    /// A number as it is, the number that a text contains, or the milliseconds of a timestamp or an interval.
    pub fn to_number(&self) -> Result<Datum, DataError> {
        if let Datum::Timestamp(millis) | Datum::Interval(millis) = self {
            return Ok(Datum::Integer(*millis));
        }
        let number = self.number().or_else(|| fractional_millis(self.as_str()?));
        number.ok_or_else(|| match self {
            Datum::Text(text) if Numeral::parse(text).is_some() => too_many_digits(text),
            _ => DataError::new(format!("{} is not a number", self.excerpt())),
        })
    }

    /// Epoch milliseconds from a timestamp, a date, a number or text. NULL is an error.
    pub fn to_timestamp(&self) -> Result<i64, DataError> {
        self.timestamp()
            .ok_or_else(|| self.not_convertible(Type::Timestamp))
    }

    pub(crate) fn number(&self) -> Option<Datum> {
        match self {
            Datum::Text(text) => {
                Datum::parse_number(text).or_else(|| infinity(text).map(Datum::Double))
            }
            _ => self.is_number().then(|| self.clone()),
        }
    }

    #[cold]
    pub(super) fn not_convertible(&self, ty: Type) -> DataError {
        let advice = match ty {
            Type::Timestamp => {
                ": expected epoch milliseconds or a time such as 2026-01-31T10:00:00Z, in the years 0000 to 9999"
            }
            Type::Date => ": expected a date such as 2026-01-31",
            Type::Decimal { .. } if self.double().is_some_and(f64::is_finite) => {
                ": it has too many digits before the decimal point"
            }
            _ => "",
        };
        DataError::new(format!("cannot convert {} to {ty}{advice}", self.excerpt()))
    }

    fn boolean(&self) -> Option<bool> {
        match self {
            Datum::Boolean(value) => Some(*value),
            Datum::Text(text) => {
                let is = |word: &&str| word.eq_ignore_ascii_case(text.trim_ascii());
                if ["true", "t", "yes", "y", "1"].iter().any(is) {
                    return Some(true);
                }
                ["false", "f", "no", "n", "0"]
                    .iter()
                    .any(is)
                    .then_some(false)
            }
            _ => self.as_f64().map(|value| value != 0.0),
        }
    }

    fn unrounded(&self) -> Option<Decimal> {
        match self {
            Datum::Text(text) => Decimal::parse(text),
            Datum::Double(value) => Decimal::from_f64(*value),
            _ => self.as_decimal(),
        }
    }

    fn integer(&self) -> Option<i64> {
        const LIMIT: f64 = -(i64::MIN as f64);
        match self {
            Datum::Integer(value) => Some(*value),
            Datum::Boolean(value) => Some((*value).into()),
            // As in Flink, an infinity becomes the nearest integer and NaN becomes 0.
            Datum::Double(value) if !value.is_finite() => Some(*value as i64),
            Datum::Double(value) => (-LIMIT..LIMIT).contains(value).then_some(*value as i64),
            _ => self.unrounded()?.rescale(0, Rounding::TowardZero)?.to_i64(),
        }
    }

    fn decimal(&self, scale: u8) -> Option<Decimal> {
        match self {
            Datum::Text(text) => Numeral::parse(text)?.rounded(scale),
            Datum::Double(value) => {
                Numeral::parse(ShortText::of(format_args!("{value:e}")).as_str())?.rounded(scale)
            }
            Datum::Boolean(value) => {
                Decimal::from(i64::from(*value)).rescale(scale, Rounding::HalfUp)
            }
            _ => self.as_decimal()?.rescale(scale, Rounding::HalfUp),
        }
    }

    fn double(&self) -> Option<f64> {
        match self {
            Datum::Text(text) => {
                let value = text.trim_ascii().parse::<f64>().ok();
                value
                    .filter(|value| value.is_finite())
                    .or_else(|| infinity(text))
            }
            Datum::Boolean(value) => Some(u8::from(*value).into()),
            _ => self.as_f64(),
        }
    }

    fn timestamp(&self) -> Option<i64> {
        let epoch = || self.unrounded()?.rescale(0, Rounding::Floor)?.to_i64();
        let millis = match self {
            Datum::Timestamp(millis) | Datum::Integer(millis) => Some(*millis),
            Datum::Date(days) => Some(i64::from(*days) * time::DAY),
            Datum::Text(text) => time::parse_timestamp(text).or_else(epoch),
            _ => epoch(),
        };
        millis.filter(|millis| time::RANGE.contains(millis))
    }
}

/// The milliseconds of a time that has become text to keep its six or nine decimals.
#[cold]
fn fractional_millis(text: &str) -> Option<Datum> {
    use ottla_connect::data::{Semantic, Typed, Unit, Value};
    let (_, decimals) = text.trim_end_matches('Z').rsplit_once('.')?;
    if !matches!(decimals.len(), 6 | 9) {
        return None;
    }
    let semantic = match text.ends_with('Z') {
        true => Semantic::Timestamp(Unit::Nanos),
        false => Semantic::Time(Unit::Nanos),
    };
    match semantic.read(&Value::from(text)).ok()? {
        Typed::Timestamp(nanos, _) | Typed::Time(nanos, _) => {
            Decimal::new(nanos, 6).map(|millis| Datum::exact(millis.normalize()))
        }
        _ => None,
    }
}

/// Reads an infinity as a rule writes it. "NaN" is not read: in input it usually stands for a missing value.
fn infinity(text: &str) -> Option<f64> {
    match text {
        "Infinity" => Some(f64::INFINITY),
        "-Infinity" => Some(f64::NEG_INFINITY),
        _ => None,
    }
}

#[cold]
pub(super) fn too_many_digits(number: &str) -> DataError {
    DataError::new(format!(
        "the number {} does not fit 38 digits; declare the column as DOUBLE or STRING",
        super::shorten(number.trim_ascii(), 48)
    ))
}
