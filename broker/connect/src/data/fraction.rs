//! Connect's Time and Timestamp with digits below a millisecond, which Protobuf's times have.
//!
//! The schema is Connect's, with one more parameter. A whole millisecond is [`Value::Time`] or [`Value::Timestamp`] as
//! usual, and any other value is a [`Value::Decimal`] of milliseconds.

use super::{Decimal, Logical, Schema, SchemaRef, Struct, Typed, Unit, Value};

const PARAMETER: &str = "io.ottla.connect.fraction";

/// The milliseconds with three or six decimals. `None` for a whole millisecond.
pub(crate) fn fractional_millis(nanos: i128) -> Option<Value> {
    let unit = Some(Unit::of(nanos)).filter(|unit| *unit != Unit::Millis)?;
    let scale = unit.digits() - Unit::Millis.digits();
    let millis = Decimal::new(nanos / unit.nanos(), scale as i32);
    millis.ok().map(Value::Decimal)
}

impl Schema {
    pub(crate) fn with_fraction(mut self) -> Schema {
        self.parameters.insert(PARAMETER.into(), "true".into());
        self
    }

    /// Whether this is a Time or a Timestamp whose values can be decimals of milliseconds.
    pub fn has_fraction(&self) -> bool {
        self.parameters.contains_key(PARAMETER)
            && matches!(
                self.logical_type(),
                Some(Logical::Time | Logical::Timestamp)
            )
    }

    /// [`Schema::has_fraction`] at any depth.
    pub fn contains_fraction(&self) -> bool {
        let mut nested = self.fields.values().chain(&self.key).chain(&self.value);
        self.has_fraction() || nested.any(|schema| schema.contains_fraction())
    }

    /// The schema of the result of [`Value::in_millis`].
    pub fn in_millis(&self) -> SchemaRef {
        let mut changed = self.clone();
        changed.parameters.retain(|name, _| name != PARAMETER);
        let nested = changed.fields.values_mut();
        for nested in nested.chain(&mut changed.key).chain(&mut changed.value) {
            *nested = nested.in_millis();
        }
        changed.into()
    }
}

impl Value {
    /// The value with those times cut to milliseconds, at any depth. Sets `is_cut` if that drops a digit.
    pub fn in_millis(&self, schema: Option<&Schema>, is_cut: &mut bool) -> Value {
        let element = schema.and_then(|schema| schema.value.as_deref());
        match self {
            Value::Decimal(_) if schema.is_some_and(Schema::has_fraction) => {
                *is_cut = true;
                let millis = Typed::of(None, self).ok().and_then(|ms| ms.epoch_millis());
                let whole = millis.and_then(|ms| match schema?.logical_type()? {
                    Logical::Time => ms.try_into().ok().map(Value::Time),
                    _ => Some(Value::Timestamp(ms)),
                });
                whole.unwrap_or_else(|| self.clone())
            }
            Value::Struct(fields) => {
                let values = fields
                    .iter()
                    .map(|(_, of, v)| v.in_millis(Some(of), is_cut));
                Value::Struct(Struct::of(fields.schema().in_millis(), values.collect()))
            }
            Value::Array(items) => {
                Value::Array(items.iter().map(|v| v.in_millis(element, is_cut)).collect())
            }
            Value::Map(map) => {
                let entries = map
                    .iter()
                    .map(|(k, v)| (k.clone(), v.in_millis(element, is_cut)));
                Value::Map(entries.collect())
            }
            Value::Pairs(pairs) => {
                let entries = pairs
                    .iter()
                    .map(|(k, v)| (k.clone(), v.in_millis(element, is_cut)));
                Value::Pairs(entries.collect())
            }
            other => other.clone(),
        }
    }
}
