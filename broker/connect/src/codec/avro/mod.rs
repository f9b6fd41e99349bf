//! Avro's binary encoding, in both directions.

mod anything;
mod decode;
mod defaults;
mod encode;
mod from_connect;
mod names;
pub mod to_connect;

pub use decode::Decoder;
pub use encode::{Encoder, long};

use super::mapping::GENERALIZED_UNION;
use crate::data::{AVRO_LOGICAL_TYPE as LOGICAL_TYPE, Schema, Type};

// Schema names.
const UNION: &str = "io.confluent.connect.avro.Union";
const MAP_ENTRY: &str = "io.confluent.connect.avro.MapEntry";
const UNNAMED: &str = "io.confluent.connect.avro.ConnectDefault";

// Schema parameters.
const ENUM: &str = "io.confluent.connect.avro.Enum";
const ENUM_DEFAULT: &str = "io.ottla.connect.avro.enumDefault";
const FIXED_SIZE: &str = "connect.fixed.size";

/// The precision of a Decimal that declares none.
const DEFAULT_PRECISION: u32 = 64;

fn is_union(schema: &Schema) -> bool {
    schema.kind == Type::Struct
        && (schema.name.as_deref() == Some(UNION)
            || schema.parameters.contains_key(GENERALIZED_UNION))
}
