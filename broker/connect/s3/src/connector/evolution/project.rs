//! Projects a value to another version of its schema. Fields are matched by name.

use ottla_connect::codec::describe::is_union;
use ottla_connect::data::{Schema, SchemaAndValue, SchemaRef, Semantic, Struct, Type, Value};

/// Each type is promoted to those after it.
const NUMBERS: [Type; 6] = [
    Type::Int8,
    Type::Int16,
    Type::Int32,
    Type::Int64,
    Type::Float32,
    Type::Float64,
];

/// Whether values of `from` keep their meaning under `to`. Nested schemas are not compared.
pub fn is_promotable(from: &Schema, to: &Schema) -> bool {
    let rank = |schema: &Schema| NUMBERS.iter().position(|kind| *kind == schema.kind);
    let widens = || rank(from).zip(rank(to)).is_some_and(|(from, to)| from < to);
    (from.kind == to.kind || widens())
        && from.name == to.name
        && from.scale() == to.scale()
        && from.is_open() == to.is_open()
        && meaning(from) == meaning(to)
}

/// The logical type, whatever the precision of a decimal.
fn meaning(schema: &Schema) -> Semantic {
    match schema.semantic() {
        Semantic::Decimal { scale, .. } => Semantic::Decimal {
            precision: None,
            scale,
        },
        other => other,
    }
}

/// Whether the projection lacks something that the record says.
pub fn loses_values(record: &SchemaAndValue, projected: &SchemaAndValue) -> bool {
    loses(&record.value, projected.schema.as_ref())
}

fn loses(value: &Value, to: Option<&SchemaRef>) -> bool {
    let Some(to) = to.filter(|to| !to.is_open()) else {
        return false;
    };
    let element = |value: &Value| loses(value, to.value.as_ref());
    match value {
        Value::Struct(fields) => {
            // A field that is gone may have been renamed to one that now gets a default in place of its null.
            let is_defaulted = |(name, field): (&String, &SchemaRef)| {
                field.default.is_some() && !fields.schema().fields.contains_key(name)
            };
            fields
                .iter()
                .any(|(name, _, value)| match to.fields.get(name) {
                    None => !value.is_null() || to.fields.iter().any(is_defaulted),
                    field => loses(value, field),
                })
        }
        Value::Array(items) => items.iter().any(element),
        Value::Map(map) => map.values().any(element),
        Value::Pairs(pairs) => pairs
            .iter()
            .any(|(k, v)| loses(k, to.key.as_ref()) || element(v)),
        Value::Decimal(decimal) => match to.semantic() {
            Semantic::Decimal {
                precision: Some(digits),
                ..
            } => decimal.unscaled().magnitude().to_string().len() > digits as usize,
            _ => false,
        },
        _ => false,
    }
}

/// `None` if `to` cannot represent the value.
pub fn project(value: &Value, from: &Schema, to: &SchemaRef) -> Option<Value> {
    let element = |value| project(value, from.value.as_ref()?, to.value.as_ref()?);
    Some(match value {
        Value::Null => to.optional.then_some(Value::Null)?,
        _ if !is_promotable(from, to) => return None,
        // The inner levels of a recursive type have no schema to project to.
        Value::Struct(_) if to.is_open() => return None,
        _ if to.is_open() => value.clone(),
        Value::Struct(fields) => Value::Struct(project_struct(fields, to)?),
        Value::Array(items) => Value::Array(items.iter().map(element).collect::<Option<_>>()?),
        Value::Map(map) => {
            let entries = map
                .iter()
                .map(|(key, value)| Some((key.clone(), element(value)?)));
            Value::Map(entries.collect::<Option<_>>()?)
        }
        Value::Pairs(pairs) => {
            let (from_key, to_key) = (from.key.as_ref()?, to.key.as_ref()?);
            let entries = pairs
                .iter()
                .map(|(key, value)| Some((project(key, from_key, to_key)?, element(value)?)));
            Value::Pairs(entries.collect::<Option<_>>()?)
        }
        _ if from.kind == to.kind => value.clone(),
        Value::Float32(number) => Value::Float64((*number).into()),
        _ => promote(value.as_i64()?, to.kind)?,
    })
}

fn project_struct(value: &Struct, to: &SchemaRef) -> Option<Struct> {
    let mut set = value.iter().filter(|(.., value)| !value.is_null());
    if is_union(to) && set.any(|(member, ..)| !to.fields.contains_key(member)) {
        return None;
    }
    let values = to
        .fields
        .iter()
        .map(|(name, to)| match value.schema().fields.get_full(name) {
            Some((index, _, from)) => project(&value.values()[index], from, to),
            None => to.default.clone().or(to.optional.then_some(Value::Null)),
        });
    Some(Struct::of(to.clone(), values.collect::<Option<_>>()?))
}

/// `None` if the number would be rounded.
fn promote(number: i64, to: Type) -> Option<Value> {
    let is_exact = |float: f64| float as i128 == i128::from(number);
    match to {
        Type::Int16 => number.try_into().ok().map(Value::Int16),
        Type::Int32 => number.try_into().ok().map(Value::Int32),
        Type::Float32 => is_exact((number as f32).into()).then_some(Value::Float32(number as f32)),
        Type::Float64 => is_exact(number as f64).then_some(Value::Float64(number as f64)),
        _ => Some(Value::Int64(number)),
    }
}
