//! `ottla.column.types`: which logical types decide the type of a Parquet or Avro column.

use ottla_connect::config::Settings;
use ottla_connect::data::{Schema, Semantic, Type, Unit};

/// The most digits that Athena, Spark and Trino accept in a decimal column.
pub const DECIMAL_DIGITS: u8 = 38;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Typing {
    Logical,
    /// Debezium's types stay what carries them, and no decimal is text. The plans of earlier releases need this.
    Carried,
}

impl Typing {
    pub fn of(settings: &Settings) -> Typing {
        match settings.required_text("ottla.column.types") {
            "carried" => Typing::Carried,
            _ => Typing::Logical,
        }
    }

    /// The logical type that a Parquet column has for the schema.
    pub fn semantic(self, schema: &Schema) -> Semantic {
        let semantic = schema.semantic();
        let applies = match (self, semantic) {
            // No Parquet type has both the range and the resolution of Protobuf's times.
            (Typing::Logical, _) => {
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
        self == Typing::Logical && !scale.is_some_and(|scale| fits(scale.into()))
    }
}

/// The unit of a timestamp column. Text can have any year, and 64 bits of nanoseconds end in 2262.
pub fn timestamp_unit(schema: &Schema, unit: Unit) -> Unit {
    match schema.kind {
        Type::String => Unit::Micros,
        _ => unit,
    }
}
