//! Replaces the decimals that query engines cannot read, and the times that no Avro type holds, with their text.

use ottla_connect::data::{Schema, SchemaRef, Struct, Type, Value};
use ottla_connect::error::ConnectError;

use crate::connector::typing::Typing;

fn is_text(schema: &Schema) -> bool {
    Typing::Logical.is_wide(schema) || schema.has_fraction()
}

pub fn occurs(schema: &Schema) -> bool {
    let mut nested = schema
        .fields
        .values()
        .chain(&schema.key)
        .chain(&schema.value);
    is_text(schema) || nested.any(|schema| occurs(schema))
}

pub fn text_schema(schema: &SchemaRef) -> Result<SchemaRef, ConnectError> {
    let mut changed = match is_text(schema) {
        true => Schema::new(Type::String).with_optional(schema.optional),
        false => Schema::clone(schema),
    };
    let nested = changed.fields.values_mut();
    for nested in nested.chain(&mut changed.key).chain(&mut changed.value) {
        *nested = text_schema(nested)?;
    }
    let default = schema.default.as_ref();
    changed.default = default.map(|v| text_value(Some(schema), v)).transpose()?;
    changed.doc.clone_from(&schema.doc);
    Ok(changed.into())
}

/// Only for the encoder, which goes by position: structs keep their schemas.
pub fn text_value(schema: Option<&SchemaRef>, value: &Value) -> Result<Value, ConnectError> {
    let key = |value| text_value(schema.and_then(|s| s.key.as_ref()), value);
    let element = |value| text_value(schema.and_then(|s| s.value.as_ref()), value);
    let wide = schema.filter(|s| !value.is_null() && is_text(s));
    Ok(match (wide, value) {
        (Some(schema), _) => Value::String(schema.semantic().read(value)?.to_string()),
        (_, Value::Struct(fields)) => {
            let values = fields
                .iter()
                .map(|(_, s, value)| text_value(Some(s), value));
            let values = values.collect::<Result<_, _>>()?;
            Value::Struct(Struct::of(fields.schema().clone(), values))
        }
        (_, Value::Array(items)) => {
            Value::Array(items.iter().map(element).collect::<Result<_, _>>()?)
        }
        (_, Value::Map(map)) => {
            let entries = map.iter().map(|(k, v)| Ok((k.clone(), element(v)?)));
            Value::Map(entries.collect::<Result<_, ConnectError>>()?)
        }
        (_, Value::Pairs(pairs)) => {
            let entries = pairs.iter().map(|(k, v)| Ok((key(k)?, element(v)?)));
            Value::Pairs(entries.collect::<Result<_, ConnectError>>()?)
        }
        (_, other) => other.clone(),
    })
}
