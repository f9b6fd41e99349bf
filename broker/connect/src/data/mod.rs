//! Connect's data model: what converters make of bytes, what transforms change and sinks write.

mod decimal;
mod fraction;
mod notation;
mod number;
mod record;
mod schema;
mod semantic;
mod structure;
mod typed;
mod value;

pub use decimal::Decimal;
pub(crate) use fraction::fractional_millis;
pub use notation::Notation;
pub use number::{java_f32, java_f64};
pub use record::{Header, RawHeader, RawRecord, SchemaAndValue, SinkRecord, TimestampType};
pub use schema::{Logical, Schema, SchemaRef, Type};
pub(crate) use semantic::{AVRO_LOGICAL_TYPE, PRECISION};
pub use semantic::{Semantic, Unit};
pub use structure::Struct;
pub use typed::Typed;
pub use value::{Map, Value};
