//! The parts of the mapping to Connect data that the formats share.

use serde_json::Value as Json;

use super::fault::{Fault, Result, fail};
use super::limits::Budget;
pub(crate) use crate::data::PRECISION;
use crate::data::{Decimal, Logical, Schema, SchemaRef, Struct, Type, Value};

pub const GENERALIZED_ENUM: &str = "org.apache.kafka.connect.data.Enum";
pub const GENERALIZED_UNION: &str = "org.apache.kafka.connect.data.Union";
/// The parameter of an open schema that lists the fields of the enclosing struct that it repeats.
const REPEATS: &str = "io.ottla.connect.Repeats";

/// The schema for the place where a struct contains itself.
pub fn recursion<'a>(fields: impl Iterator<Item = &'a str>) -> Schema {
    let mut schema = Schema::open();
    schema
        .parameters
        .insert(REPEATS.into(), fields.collect::<Vec<_>>().join(","));
    schema
}

/// Whether `open` repeats `outer`. It no longer does if a transform has changed the fields of `outer`.
pub fn repeats(open: &Schema, outer: &Schema) -> bool {
    let fields = open.parameters.get(REPEATS);
    open.name == outer.name
        && fields.is_some_and(|fields| fields.split(',').eq(outer.fields.keys()))
}

/// An enum's schema. Its name is in the parameter `key`, and each symbol has a parameter under that.
pub fn enumeration(
    kind: Type,
    key: &str,
    name: &str,
    symbols: impl Iterator<Item = (String, String)>,
) -> Schema {
    let mut schema = Schema::new(kind);
    schema.parameters.insert(key.into(), name.into());
    schema
        .parameters
        .extend(symbols.map(|(symbol, value)| (format!("{key}.{symbol}"), value)));
    schema
}

/// The schema of a union under `generalized.sum.type.support`, without its members.
pub fn generalized_union(name: String) -> Schema {
    let mut schema = Schema::new(Type::Struct).named(&name);
    schema.parameters.insert(GENERALIZED_UNION.into(), name);
    schema
}

pub fn add_field(schema: &mut Schema, name: &str, field: impl Into<SchemaRef>) -> Result<()> {
    match schema.fields.insert(name.into(), field.into()) {
        None => Ok(()),
        Some(_) => Err(Fault::new("two fields map to this name").in_field(name)),
    }
}

/// Applies the attributes that a Connect source adds to Avro and JSON schemas.
pub fn annotate<'a>(schema: &mut Schema, attribute: impl Fn(&str) -> Option<&'a Json>) {
    if let Some(version) = attribute("connect.version").and_then(Json::as_i64) {
        schema.version = version.try_into().ok();
    }
    for (key, value) in attribute("connect.parameters")
        .and_then(Json::as_object)
        .into_iter()
        .flatten()
    {
        let value = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        schema.parameters.entry(key.clone()).or_insert(value);
    }
}

pub fn element(schema: &Schema) -> &SchemaRef {
    schema
        .value
        .as_ref()
        .expect("an array or map schema has an element schema")
}

pub fn key(schema: &Schema) -> &SchemaRef {
    schema.key.as_ref().expect("a map schema has a key schema")
}

pub fn scale(schema: &Schema) -> Result<i32> {
    schema
        .scale()
        .ok_or_else(|| Fault::new("the Decimal schema has no valid scale"))
}

pub fn decimal(bytes: &[u8], scale: i32) -> Result<Value> {
    Decimal::from_bytes(bytes, scale)
        .map(Value::Decimal)
        .map_err(|e| Fault::new(e.to_string()))
}

/// The struct of a union in which one member is set.
pub fn union_value(
    schema: &SchemaRef,
    member: usize,
    value: Value,
    budget: &mut Budget,
) -> Result<Value> {
    budget.values(schema.fields.len())?;
    let mut values = vec![Value::Null; schema.fields.len()];
    values[member] = value;
    Ok(Value::Struct(Struct::of(schema.clone(), values)))
}

/// A map from structs of a key and a value.
pub fn map_value(key: Type, entries: Vec<Value>) -> Result<Value> {
    let pairs = entries.into_iter().map(|entry| match entry {
        Value::Struct(entry) => <[Value; 2]>::try_from(entry.into_values())
            .ok()
            .map(Into::into),
        _ => None,
    });
    let Some(pairs) = pairs.collect::<Option<Vec<(Value, Value)>>>() else {
        return fail("a map entry is not a key and a value");
    };
    Ok(if key == Type::String {
        text_keyed(pairs)
    } else {
        Value::Pairs(pairs)
    })
}

/// A map with text keys, unless a key is something else.
pub fn text_keyed(pairs: Vec<(Value, Value)>) -> Value {
    if pairs.iter().any(|(key, _)| key.as_str().is_none()) {
        return Value::Pairs(pairs);
    }
    Value::Map(
        pairs
            .into_iter()
            .map(|(key, value)| (key.java_string(), value))
            .collect(),
    )
}

/// A Connect type that holds an integer, with its logical type looked up in advance.
#[derive(Clone, Copy)]
pub struct Integer(Type, Option<Logical>);

impl Integer {
    pub fn of(schema: &Schema) -> Integer {
        Integer(schema.kind, schema.logical_type())
    }

    #[inline]
    pub fn value(self, number: i64) -> Result<Value> {
        let value = match self {
            Integer(Type::Int8, _) => number.try_into().map(Value::Int8),
            Integer(Type::Int16, _) => number.try_into().map(Value::Int16),
            Integer(_, Some(Logical::Date)) => number.try_into().map(Value::Date),
            Integer(_, Some(Logical::Time)) => number.try_into().map(Value::Time),
            Integer(Type::Int32, _) => number.try_into().map(Value::Int32),
            Integer(_, Some(Logical::Timestamp)) => Ok(Value::Timestamp(number)),
            _ => Ok(Value::Int64(number)),
        };
        value.map_err(|_| Fault::new(format!("{number} is out of range for {}", self.0)))
    }
}

/// The type of a 32-bit integer with this `connect.type`.
pub fn narrowed(connect_type: Option<&str>) -> Type {
    match connect_type {
        Some("int8") => Type::Int8,
        Some("int16") => Type::Int16,
        _ => Type::Int32,
    }
}
