//! Messages that map to a single Connect value.

use prost_reflect::{FieldDescriptor, MapKey, MessageDescriptor};

use crate::codec::Options;
use crate::codec::fault::{Fault, Result};
use crate::codec::mapping::PRECISION;
use crate::data::{Decimal, Logical, Schema, Semantic, Typed, Unit, Value, fractional_millis};

const WRAPPED: [&str; 9] = [
    "Double", "Float", "Int64", "UInt64", "Int32", "UInt32", "Bool", "String", "Bytes",
];

#[derive(Clone, Copy, Debug)]
pub enum WellKnown {
    Timestamp(Digits),
    Date,
    TimeOfDay(Digits),
    Decimal,
    Wrapper,
}

/// Those of a time that are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Digits {
    Millis,
    All,
}

pub fn is_wrapper(message: &MessageDescriptor) -> bool {
    let name = message
        .full_name()
        .strip_prefix("google.protobuf.")
        .and_then(|name| name.strip_suffix("Value"));
    name.is_some_and(|name| WRAPPED.contains(&name))
        && message
            .fields()
            .map(|field| field.kind().as_message().is_none())
            .eq([true])
}

/// A parameter in the field's `confluent.field_meta` option.
pub fn parameter(field: &FieldDescriptor, name: &str) -> Option<String> {
    let options = field.options();
    let (_, meta) = options
        .extensions()
        .find(|(extension, _)| extension.full_name() == "confluent.field_meta")?;
    let parameters = meta.as_message()?.get_field_by_name("params")?;
    Some(
        parameters
            .as_map()?
            .get(&MapKey::String(name.into()))?
            .as_str()?
            .to_owned(),
    )
}

impl WellKnown {
    pub fn of(message: &MessageDescriptor, options: &Options) -> Option<WellKnown> {
        let digits = if options.cuts_times {
            Digits::Millis
        } else {
            Digits::All
        };
        match message.full_name() {
            "confluent.type.Decimal" => Some(WellKnown::Decimal),
            _ if options.wrapper_for_nullables && is_wrapper(message) => Some(WellKnown::Wrapper),
            _ if options.struct_for_times => None,
            "google.protobuf.Timestamp" => Some(WellKnown::Timestamp(digits)),
            "google.type.Date" => Some(WellKnown::Date),
            "google.type.TimeOfDay" => Some(WellKnown::TimeOfDay(digits)),
            _ => None,
        }
    }

    /// The schema of `field`, whose message would otherwise be the struct `message`.
    pub fn schema(self, field: &FieldDescriptor, message: &Schema) -> Schema {
        let time = |logical, digits| match digits {
            Digits::Millis => Schema::logical(logical),
            Digits::All => Schema::logical(logical).with_fraction(),
        };
        match self {
            WellKnown::Timestamp(digits) => time(Logical::Timestamp, digits),
            WellKnown::Date => Schema::logical(Logical::Date),
            WellKnown::TimeOfDay(digits) => time(Logical::Time, digits),
            WellKnown::Wrapper => message.fields[0].as_ref().clone(),
            WellKnown::Decimal => {
                let scale = parameter(field, "scale").and_then(|scale| scale.parse().ok());
                let mut schema = Schema::decimal(scale.unwrap_or(0));
                schema
                    .parameters
                    .extend(parameter(field, "precision").map(|digits| (PRECISION.into(), digits)));
                schema
            }
        }
    }

    pub fn value(self, mut fields: Vec<Value>) -> Result<Value> {
        use Value::{Bytes, Int32};
        let value = match (self, &fields[..]) {
            (WellKnown::Wrapper, _) => fields.pop(),
            (WellKnown::Timestamp(digits), _) => {
                in_millis(Semantic::Timestamp(Unit::Nanos), &fields, digits)
            }
            (WellKnown::Date, _) => in_millis(Semantic::Date, &fields, Digits::All),
            (WellKnown::TimeOfDay(digits), _) => {
                in_millis(Semantic::Time(Unit::Nanos), &fields, digits)
            }
            (WellKnown::Decimal, [Bytes(digits), _, Int32(scale)]) => {
                let digits: &[u8] = if digits.is_empty() { &[0] } else { digits };
                Decimal::from_bytes(digits, *scale).ok().map(Value::Decimal)
            }
            _ => None,
        };
        value.ok_or_else(|| {
            let variant = format!("{self:?}");
            let name = variant.split('(').next().unwrap_or_default();
            Fault::new(format!("the {name} is incomplete or out of range"))
        })
    }
}

/// Connect's Date, Time or Timestamp.
fn in_millis(semantic: Semantic, fields: &[Value], digits: Digits) -> Option<Value> {
    let millis = |nanos: i128| nanos.div_euclid(Unit::Millis.nanos());
    let exact = |nanos, whole| {
        let fraction = (digits == Digits::All).then(|| fractional_millis(nanos));
        Some(fraction.flatten().unwrap_or(whole))
    };
    match semantic.fields(fields)? {
        Typed::Timestamp(nanos, _) => {
            exact(nanos, Value::Timestamp(millis(nanos).try_into().ok()?))
        }
        Typed::Time(nanos, _) => exact(nanos, Value::Time(millis(nanos).try_into().ok()?)),
        Typed::Date(days) => Some(Value::Date(days)),
        Typed::Plain(null) => Some(null.clone()),
        _ => None,
    }
}
