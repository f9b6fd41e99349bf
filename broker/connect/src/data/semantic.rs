//! What the values of a schema stand for, whichever format or source declared it.

use super::{Logical, Schema, Type};

/// The parameter with an Avro logical type that Connect does not have.
pub(crate) const AVRO_LOGICAL_TYPE: &str = "io.ottla.connect.avro.logicalType";
pub(crate) const PRECISION: &str = "connect.decimal.precision";

/// The resolution of a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Unit {
    Millis,
    Micros,
    Nanos,
}

impl Unit {
    /// The nanoseconds in one.
    pub const fn nanos(self) -> i128 {
        match self {
            Unit::Millis => 1_000_000,
            Unit::Micros => 1000,
            Unit::Nanos => 1,
        }
    }

    /// The digits after the second.
    pub const fn digits(self) -> usize {
        match self {
            Unit::Millis => 3,
            Unit::Micros => 6,
            Unit::Nanos => 9,
        }
    }

    /// The coarsest unit that loses no digit.
    pub fn of(nanos: i128) -> Unit {
        let mut coarse = [Unit::Millis, Unit::Micros].into_iter();
        let exact = coarse.find(|unit| nanos % unit.nanos() == 0);
        exact.unwrap_or(Unit::Nanos)
    }

    /// The time in this unit, if that is a whole number that fits.
    pub fn count(self, nanos: i128) -> Option<i64> {
        let count = i64::try_from(nanos / self.nanos()).ok();
        count.filter(|_| nanos % self.nanos() == 0)
    }
}

/// The logical type of a schema. [`Semantic::read`] reads a value of it.
///
/// [`Schema::kind`] remains the type in which the value is carried. A timestamp can be an integer in its unit, ISO 8601
/// text, a Protobuf struct or milliseconds with a fraction; the last three have the unit `Nanos`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Semantic {
    /// The values are what [`Schema::kind`] says. This includes enums, years, XML, geometries and vectors.
    Plain,
    Date,
    /// A time of day.
    Time(Unit),
    /// A time of day with an offset from UTC.
    ZonedTime,
    /// An instant.
    Timestamp(Unit),
    /// A date and time without a zone.
    LocalTimestamp(Unit),
    /// A fixed length of time.
    Duration(Unit),
    /// Months, days and a fixed length of time.
    Interval,
    /// Without a `scale`, each value has its own.
    Decimal {
        precision: Option<u32>,
        scale: Option<i32>,
    },
    Uuid,
    /// A string that holds a JSON document.
    Json,
    /// A bit string, with its declared length.
    Bits(Option<u16>),
}

const ANY_DECIMAL: Semantic = Semantic::Decimal {
    precision: None,
    scale: None,
};

impl Schema {
    /// The logical type, from Connect's or Debezium's schema name, Avro's `logicalType` or a well-known Protobuf
    /// message. A name over the wrong base type means nothing.
    pub fn semantic(&self) -> Semantic {
        let named = || match self.kind {
            Type::Struct => message(self),
            _ => connect(self).or_else(|| debezium(self)),
        };
        avro(self).or_else(named).unwrap_or(Semantic::Plain)
    }
}

fn connect(schema: &Schema) -> Option<Semantic> {
    let unit = || match schema.has_fraction() {
        true => Unit::Nanos,
        false => Unit::Millis,
    };
    Some(match schema.logical_type()? {
        Logical::Date => Semantic::Date,
        Logical::Time => Semantic::Time(unit()),
        Logical::Timestamp => Semantic::Timestamp(unit()),
        Logical::Decimal => {
            let precision = schema.parameters.get(PRECISION);
            Semantic::Decimal {
                precision: precision.and_then(|digits| digits.parse().ok()),
                scale: schema.scale(),
            }
        }
    })
}

fn avro(schema: &Schema) -> Option<Semantic> {
    use Type::{Bytes, Int64, String};
    use Unit::{Micros, Millis, Nanos};
    let name = schema.parameters.get(AVRO_LOGICAL_TYPE)?;
    Some(match (name.as_str(), schema.kind) {
        ("time-micros", Int64) => Semantic::Time(Micros),
        ("timestamp-micros", Int64) => Semantic::Timestamp(Micros),
        ("timestamp-nanos", Int64) => Semantic::Timestamp(Nanos),
        ("local-timestamp-millis", Int64) => Semantic::LocalTimestamp(Millis),
        ("local-timestamp-micros", Int64) => Semantic::LocalTimestamp(Micros),
        ("local-timestamp-nanos", Int64) => Semantic::LocalTimestamp(Nanos),
        ("duration", Bytes) => Semantic::Interval,
        ("big-decimal", Bytes) => ANY_DECIMAL,
        ("uuid", String | Bytes) => Semantic::Uuid,
        _ => return None,
    })
}

fn debezium(schema: &Schema) -> Option<Semantic> {
    use Type::{Bytes, Int32, Int64, String};
    use Unit::{Micros, Millis, Nanos};
    let name = schema.name.as_deref()?.strip_prefix("io.debezium.")?;
    Some(match (name, schema.kind) {
        ("time.Date", Int32 | Int64) | ("time.IsoDate", String) => Semantic::Date,
        ("time.Time", Int32 | Int64) => Semantic::Time(Millis),
        ("time.MicroTime", Int64) => Semantic::Time(Micros),
        ("time.NanoTime", Int64) | ("time.IsoTime", String) => Semantic::Time(Nanos),
        ("time.ZonedTime", String) => Semantic::ZonedTime,
        ("time.Timestamp", Int64) => Semantic::LocalTimestamp(Millis),
        ("time.MicroTimestamp", Int64) => Semantic::LocalTimestamp(Micros),
        ("time.NanoTimestamp", Int64) | ("time.IsoTimestamp", String) => {
            Semantic::LocalTimestamp(Nanos)
        }
        ("time.ZonedTimestamp", String) => Semantic::Timestamp(Nanos),
        ("time.MicroDuration", Int64) => Semantic::Duration(Micros),
        ("time.NanoDuration", Int64) => Semantic::Duration(Nanos),
        ("time.Interval", String) => Semantic::Interval,
        ("data.Uuid", String) => Semantic::Uuid,
        ("data.Json", String) => Semantic::Json,
        // An unlimited bit string declares 2^31 - 1.
        ("data.Bits", Bytes) => {
            let length = schema.parameters.get("length");
            Semantic::Bits(length.and_then(|length| length.parse().ok()))
        }
        _ => return None,
    })
}

/// A Protobuf message has no package in its schema's name by default, so its fields must match too.
fn message(schema: &Schema) -> Option<Semantic> {
    use Type::{Bytes, Int32, Int64};
    const SECONDS: &[(&str, Type)] = &[("seconds", Int64), ("nanos", Int32)];
    let (semantic, fields): (_, &[(&str, Type)]) = match schema.name.as_deref()? {
        "google.protobuf.Timestamp" | "Timestamp" => (Semantic::Timestamp(Unit::Nanos), SECONDS),
        "google.protobuf.Duration" | "Duration" => (Semantic::Duration(Unit::Nanos), SECONDS),
        "google.type.Date" | "Date" => (
            Semantic::Date,
            &[("year", Int32), ("month", Int32), ("day", Int32)],
        ),
        "google.type.TimeOfDay" | "TimeOfDay" => (
            Semantic::Time(Unit::Nanos),
            &[
                ("hours", Int32),
                ("minutes", Int32),
                ("seconds", Int32),
                ("nanos", Int32),
            ],
        ),
        "io.debezium.data.VariableScaleDecimal" | "VariableScaleDecimal" => {
            (ANY_DECIMAL, &[("scale", Int32), ("value", Bytes)])
        }
        _ => return None,
    };
    let declared = schema.fields.iter();
    let declared = declared.map(|(name, field)| (name.as_str(), field.kind));
    declared.eq(fields.iter().copied()).then_some(semantic)
}
