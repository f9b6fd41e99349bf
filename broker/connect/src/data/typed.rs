//! Values read by their logical type. Everything that interprets a date, a time, a decimal or a UUID starts here.

use std::borrow::Cow;
use std::fmt;

use super::{Decimal, Schema, Semantic, Unit, Value};
use crate::error::ConnectError;
use crate::time::iso::{self, DAY, HOUR, MINUTE, SECOND};

/// What Debezium sends for PostgreSQL's `infinity` and `-infinity`, whatever the unit of the timestamp.
pub(super) const INFINITE_TIMESTAMPS: [i64; 2] =
    [9_223_372_036_825_200_000, -9_223_372_036_832_400_000];
pub(super) const INFINITE_DATES: [i64; 2] = [-2_147_472_692, -2_147_472_691];

/// A value with its logical type. Times are in nanoseconds, and their [`Unit`] is the resolution that they came in.
///
/// `Display` writes it without loss: ISO 8601 for times, plain notation for a decimal, `0101` for bits.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Typed<'a> {
    /// Null, or a value without a logical type. The elements and fields of a container are read one by one.
    Plain(&'a Value),
    /// Days since 1970-01-01.
    Date(i32),
    /// Since midnight. It can be 24:00, and from MySQL anything within 839 hours of zero.
    Time(i128, Unit),
    /// Since local midnight, and the offset in seconds east of UTC.
    ZonedTime(i128, i32),
    /// Since 1970-01-01T00:00:00Z.
    Timestamp(i128, Unit),
    /// Since 1970-01-01T00:00:00 on a clock whose zone is unknown.
    LocalTimestamp(i128, Unit),
    /// PostgreSQL's `infinity` or `-infinity` in place of a date or a timestamp.
    Infinity {
        negative: bool,
    },
    /// An interval, or with no months and days a duration.
    Interval {
        months: i64,
        days: i64,
        nanos: i128,
    },
    Decimal(Cow<'a, Decimal>),
    Uuid(u128),
    /// The text of a JSON document. It has not been validated.
    Json(&'a str),
    /// The least significant byte first, and the declared number of bits.
    Bits(&'a [u8], Option<u16>),
}

impl Semantic {
    /// Reads a value of a schema with this logical type. The error does not contain the value.
    pub fn read(self, value: &Value) -> Result<Typed<'_>, ConnectError> {
        let typed = match (self, value) {
            (Semantic::Time(_) | Semantic::Timestamp(_), Value::Decimal(ms)) => {
                let nanos = Typed::Decimal(Cow::Borrowed(ms)).epoch_nanos();
                nanos.map(|nanos| match self {
                    Semantic::Time(_) => Typed::Time(nanos, Unit::of(nanos)),
                    _ => Typed::Timestamp(nanos, Unit::of(nanos)),
                })
            }
            (_, Value::Decimal(decimal)) => Some(Typed::Decimal(Cow::Borrowed(decimal))),
            (_, Value::Date(days)) => Some(Typed::Date(*days)),
            (_, Value::Time(ms)) => Some(Typed::Time(nanos(*ms, Unit::Millis), Unit::Millis)),
            (_, Value::Timestamp(ms)) => {
                Some(Typed::Timestamp(nanos(*ms, Unit::Millis), Unit::Millis))
            }
            (Semantic::Plain, _) | (_, Value::Null) => Some(Typed::Plain(value)),
            (_, Value::String(text)) => self.text(text),
            (_, Value::Bytes(bytes)) => self.bytes(bytes),
            (_, Value::Struct(fields)) => self.fields(fields.values()),
            _ => value.as_i64().and_then(|count| self.integer(count)),
        };
        typed.ok_or_else(|| {
            let (kind, name) = (value.type_name(), self.name());
            ConnectError::data(format!("the {kind} value is not a valid {name}"))
        })
    }

    /// What to call the type in a message.
    pub fn name(self) -> &'static str {
        match self {
            Semantic::Plain => "value",
            Semantic::Date => "date",
            Semantic::Time(_) | Semantic::ZonedTime => "time of day",
            Semantic::Timestamp(_) | Semantic::LocalTimestamp(_) => "timestamp",
            Semantic::Duration(_) => "duration",
            Semantic::Interval => "interval",
            Semantic::Decimal { .. } => "decimal",
            Semantic::Uuid => "UUID",
            Semantic::Json => "JSON document",
            Semantic::Bits(_) => "bit string",
        }
    }

    fn integer(self, count: i64) -> Option<Typed<'static>> {
        let infinity = |[_, negative]: [i64; 2]| Typed::Infinity {
            negative: count == negative,
        };
        Some(match self {
            Semantic::Date if INFINITE_DATES.contains(&count) => infinity(INFINITE_DATES),
            Semantic::LocalTimestamp(_) if INFINITE_TIMESTAMPS.contains(&count) => {
                infinity(INFINITE_TIMESTAMPS)
            }
            Semantic::Date => Typed::Date(count.try_into().ok()?),
            Semantic::Time(unit) => Typed::Time(nanos(count, unit), unit),
            Semantic::Timestamp(unit) => Typed::Timestamp(nanos(count, unit), unit),
            Semantic::LocalTimestamp(unit) => Typed::LocalTimestamp(nanos(count, unit), unit),
            Semantic::Duration(unit) => interval((0, 0, nanos(count, unit))),
            _ => return None,
        })
    }

    pub(super) fn text(self, text: &str) -> Option<Typed<'_>> {
        Some(match self {
            Semantic::Date | Semantic::Timestamp(_) | Semantic::LocalTimestamp(_)
                if matches!(text, "infinity" | "-infinity") =>
            {
                Typed::Infinity {
                    negative: text.starts_with('-'),
                }
            }
            Semantic::Date => {
                let nanos = iso::parse_nanos(text).filter(|nanos| nanos % DAY == 0)?;
                return self.integer((nanos / DAY).try_into().ok()?);
            }
            Semantic::Time(_) => {
                let time = iso::read_time(text);
                let (nanos, _) = time.filter(|(_, offset)| offset.unwrap_or(0) == 0)?;
                Typed::Time(nanos, Unit::of(nanos))
            }
            Semantic::ZonedTime => {
                let (nanos, offset) = iso::read_time(text)?;
                Typed::ZonedTime(nanos, offset?)
            }
            Semantic::Timestamp(_) => {
                let nanos = iso::parse_nanos(text)?;
                Typed::Timestamp(nanos, Unit::of(nanos))
            }
            Semantic::LocalTimestamp(_) => {
                let nanos = iso::parse_nanos(text)?;
                Typed::LocalTimestamp(nanos, Unit::of(nanos))
            }
            Semantic::Interval | Semantic::Duration(_) => interval(iso::read_duration(text)?),
            Semantic::Uuid => Typed::Uuid(uuid(text)?),
            Semantic::Json => Typed::Json(text),
            _ => return None,
        })
    }

    fn bytes(self, bytes: &[u8]) -> Option<Typed<'_>> {
        Some(match self {
            Semantic::Uuid => Typed::Uuid(u128::from_be_bytes(bytes.try_into().ok()?)),
            Semantic::Bits(length) => Typed::Bits(bytes, length),
            Semantic::Decimal { scale: None, .. } => {
                Typed::Decimal(Cow::Owned(crate::codec::big_decimal(bytes)?))
            }
            // Avro's duration.
            Semantic::Interval => {
                let (&[months, days, ms], &[]) = bytes.as_chunks::<4>() else {
                    return None;
                };
                let [months, days, ms] = [months, days, ms].map(u32::from_le_bytes);
                interval((months.into(), days.into(), nanos(ms, Unit::Millis)))
            }
            _ => return None,
        })
    }

    /// The fields of a well-known Protobuf message or of Debezium's VariableScaleDecimal.
    pub(crate) fn fields(self, fields: &[Value]) -> Option<Typed<'static>> {
        use Value::{Bytes, Int32, Int64};
        const MAX: i32 = 999_999_999;
        let sum = |seconds: i64, rest: i32| i128::from(seconds) * SECOND + i128::from(rest);
        Some(match (self, fields) {
            (Semantic::Timestamp(_), &[Int64(seconds), Int32(rest @ 0..=MAX)]) => {
                Typed::Timestamp(sum(seconds, rest), Unit::of(rest.into()))
            }
            (Semantic::Duration(_), &[Int64(seconds), Int32(rest)])
                if (-MAX..=MAX).contains(&rest) =>
            {
                interval((0, 0, sum(seconds, rest)))
            }
            (Semantic::Date, &[Int32(year @ 1..), Int32(month), Int32(day)]) => {
                let days = iso::days_of(year.into(), month.into(), day.into())?;
                Typed::Date(days.try_into().ok()?)
            }
            // The default instance is no date.
            (Semantic::Date, [Int32(0), Int32(0), Int32(0)]) => Typed::Plain(&Value::Null),
            (
                Semantic::Time(_),
                &[
                    Int32(hours @ 0..=24),
                    Int32(minutes @ 0..60),
                    Int32(seconds @ 0..=60),
                    Int32(rest @ 0..=MAX),
                ],
            ) => {
                let whole = i128::from(hours) * HOUR + i128::from(minutes) * MINUTE;
                Typed::Time(whole + sum(seconds.into(), rest), Unit::of(rest.into()))
            }
            (Semantic::Decimal { .. }, [Int32(scale), Bytes(digits)]) => {
                Typed::Decimal(Cow::Owned(Decimal::from_bytes(digits, *scale).ok()?))
            }
            _ => return None,
        })
    }
}

fn nanos(count: impl Into<i128>, unit: Unit) -> i128 {
    count.into() * unit.nanos()
}

fn interval((months, days, nanos): (i64, i64, i128)) -> Typed<'static> {
    Typed::Interval {
        months,
        days,
        nanos,
    }
}

fn uuid(text: &str) -> Option<u128> {
    let is_grouped = text.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    let mut digits = text.chars().filter(|c| *c != '-');
    is_grouped.then(|| {
        digits.try_fold(0, |sum: u128, c| {
            Some(sum << 4 | u128::from(c.to_digit(16)?))
        })
    })?
}

impl<'a> Typed<'a> {
    /// Reads a value by its schema. For many values of one schema, keep its [`Schema::semantic`].
    pub fn of(schema: Option<&Schema>, value: &'a Value) -> Result<Typed<'a>, ConnectError> {
        schema.map_or(Semantic::Plain, Schema::semantic).read(value)
    }

    /// The point in time, in nanoseconds since 1970.
    ///
    /// A date or a local timestamp is in UTC. Without a logical type, a number is in milliseconds, and a string is
    /// such a number or ISO 8601.
    pub fn epoch_nanos(&self) -> Option<i128> {
        let of_millis = |ms: &Decimal| {
            // Digits below a nanosecond are dropped.
            let nanos = Decimal::new(ms.unscaled().clone(), ms.scale().checked_sub(6)?).ok()?;
            nanos.to_string().split('.').next()?.parse::<i128>().ok()
        };
        match self {
            Typed::Timestamp(nanos, _) | Typed::LocalTimestamp(nanos, _) => Some(*nanos),
            Typed::Date(days) => Some(i128::from(*days) * DAY),
            Typed::Decimal(ms) => of_millis(ms),
            Typed::Plain(Value::String(text)) => {
                iso::parse_nanos(text).or_else(|| of_millis(&text.trim_ascii().parse().ok()?))
            }
            Typed::Plain(float @ (Value::Float32(_) | Value::Float64(_))) => {
                of_millis(&float.to_text()?.parse().ok()?)
            }
            Typed::Plain(other) => other.as_i64().map(|ms| nanos(ms, Unit::Millis)),
            _ => None,
        }
    }

    /// The millisecond that contains [`Typed::epoch_nanos`].
    pub fn epoch_millis(&self) -> Option<i64> {
        let millis = self.epoch_nanos()?.div_euclid(Unit::Millis.nanos());
        millis.try_into().ok()
    }
}

impl fmt::Display for Typed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Typed::Plain(value) => f.write_str(&value.java_string()),
            Typed::Date(days) => iso::write_date(f, days.into()),
            Typed::Time(nanos, unit) => iso::write_time(f, nanos, unit.digits()),
            Typed::ZonedTime(nanos, offset) => {
                iso::write_time(f, nanos, Unit::of(nanos).digits())?;
                iso::write_offset(f, offset)
            }
            Typed::Timestamp(nanos, unit) => write!(f, "{}Z", Typed::LocalTimestamp(nanos, unit)),
            Typed::LocalTimestamp(nanos, unit) => {
                iso::write_date(f, nanos.div_euclid(DAY) as i64)?;
                f.write_str("T")?;
                iso::write_time(f, nanos.rem_euclid(DAY), unit.digits())
            }
            Typed::Infinity { negative: false } => f.write_str("infinity"),
            Typed::Infinity { negative: true } => f.write_str("-infinity"),
            Typed::Interval {
                months,
                days,
                nanos,
            } => iso::write_duration(f, months, days, nanos),
            Typed::Decimal(ref decimal) => write!(f, "{decimal}"),
            Typed::Uuid(bits) => {
                let hex = format!("{bits:032x}");
                let groups = [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &hex[range]);
                f.write_str(&groups.join("-"))
            }
            Typed::Json(text) => f.write_str(text),
            Typed::Bits(bytes, length) => {
                let bits: String = bytes.iter().rev().map(|b| format!("{b:08b}")).collect();
                let width = usize::from(length.unwrap_or(1));
                write!(f, "{:0>width$}", bits.trim_start_matches('0'))
            }
        }
    }
}
