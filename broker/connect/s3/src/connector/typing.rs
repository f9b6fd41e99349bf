//! `ottla.column.types`: which logical types decide the type of a Parquet or Avro column.

use ottla_connect::config::Settings;
use ottla_connect::data::{Schema, SchemaAndValue, Semantic, SinkRecord, Type, Unit};

/// The most digits that Athena, Spark and Trino accept in a decimal column.
pub const DECIMAL_DIGITS: u8 = 38;

pub const TYPES_KEY: &str = "ottla.column.types";
pub const ROUNDING_KEY: &str = "ottla.allow.rounding";

/// The keys that decide Parquet's columns and what fits them.
#[derive(Clone, Copy, Debug)]
pub struct Types {
    pub typing: Typing,
    /// Whether [`TYPES_KEY`] is not set.
    pub is_default: bool,
    pub rounds: bool,
}

impl Types {
    pub fn of(settings: &Settings) -> Types {
        Types {
            typing: Typing::of(settings),
            is_default: settings.text(TYPES_KEY).is_none(),
            rounds: settings.boolean(ROUNDING_KEY),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Typing {
    /// As `Logical`, without the Parquet types that Spark rejects: nanoseconds and times of day.
    Portable,
    Logical,
    /// Debezium's types stay what carries them, no decimal is text, and Protobuf's times are cut to
    /// milliseconds. The plans of earlier releases need this.
    Carried,
}

impl Typing {
    pub fn of(settings: &Settings) -> Typing {
        match settings.text(TYPES_KEY) {
            Some("carried") => Typing::Carried,
            Some("logical") => Typing::Logical,
            _ => Typing::Portable,
        }
    }

    /// The logical type that a Parquet column has for the schema.
    pub fn semantic(self, schema: &Schema) -> Semantic {
        if self == Typing::Carried && schema.has_fraction() {
            return schema.in_millis().semantic();
        }
        let semantic = schema.semantic();
        let applies = match (self, semantic) {
            // No Parquet type has both the range and the resolution of Protobuf's times.
            (Typing::Portable | Typing::Logical, _) => {
                schema.kind != Type::Struct || matches!(semantic, Semantic::Decimal { .. })
            }
            (Typing::Carried, _) if schema.logical_type().is_some() => true,
            (Typing::Carried, _) => {
                let name = schema.name.as_deref().unwrap_or_default();
                schema.kind == Type::Int64 && !name.starts_with("io.debezium.")
            }
        };
        if applies { semantic } else { Semantic::Plain }
    }

    /// Whether the schema is a decimal that no decimal column can hold, so that it is written as text.
    pub fn is_wide(self, schema: &Schema) -> bool {
        let Semantic::Decimal { precision, scale } = schema.semantic() else {
            return false;
        };
        let most = i64::from(DECIMAL_DIGITS);
        // A negative scale becomes trailing zeros.
        let fits =
            |scale: i64| scale <= most && precision.map_or(1, i64::from) - scale.min(0) <= most;
        self != Typing::Carried && !scale.is_some_and(|scale| fits(scale.into()))
    }

    /// The unit of a timestamp column.
    pub fn timestamp_unit(self, schema: &Schema, unit: Unit) -> Unit {
        match (self, schema.name.as_deref()) {
            // Text can have any year, and 64 bits of nanoseconds end in 2262.
            _ if schema.kind == Type::String => Unit::Micros,
            // It can be infinite, and the largest number of milliseconds overflows in Spark.
            (Typing::Portable, Some("io.debezium.time.Timestamp")) => Unit::Micros,
            (Typing::Portable, _) => unit.min(Unit::Micros),
            _ => unit,
        }
    }
}

/// The record with Protobuf's times in whole milliseconds, if it has such fields. Sets `is_cut` if that drops a digit.
pub fn in_millis(record: &SinkRecord, is_cut: &mut bool) -> Option<SinkRecord> {
    let parts = [&record.key, &record.value];
    let mut schemas = parts.iter().filter_map(|part| part.schema.as_ref());
    schemas.any(|schema| schema.contains_fraction()).then(|| {
        let [key, value] = parts.map(|part| SchemaAndValue {
            schema: part.schema.as_ref().map(|schema| schema.in_millis()),
            value: part.value.in_millis(part.schema.as_deref(), is_cut),
        });
        SinkRecord {
            key,
            value,
            ..record.clone()
        }
    })
}
