//! Expands the JSON payload of an outbox event into a struct, with the schema that Debezium infers.

use crate::converter::read_json;
use crate::data::{Decimal, Schema, SchemaRef, Struct, Type, Value};

/// Debezium leaves out nulls and empty arrays by default, because they have no type.
#[derive(Clone, Copy)]
pub(super) struct Expansion {
    /// As optional bytes.
    pub keeps_nulls: bool,
    /// As arrays of optional strings.
    pub keeps_empty_arrays: bool,
}

/// An array has elements of different types, or of none.
struct Untypable;

impl Expansion {
    /// The schema and the parsed JSON for [`typed`]. `None` unless the text is an object that a schema can describe.
    pub fn infer(self, name: &str, text: &str) -> Option<(Schema, Value)> {
        let json = read_json(text.as_bytes()).ok()?;
        let schema = self.schema(Some(name), &json).ok()??;
        (schema.kind == Type::Struct).then(|| (completed(schema), json))
    }

    /// `None` for a value that is left out.
    fn schema(self, name: Option<&str>, json: &Value) -> Result<Option<Schema>, Untypable> {
        let schema = match json {
            Value::Null if self.keeps_nulls => Schema::new(Type::Bytes),
            Value::Null => return Ok(None),
            Value::Int64(n) if i32::try_from(*n).is_ok() => Schema::new(Type::Int32),
            Value::Decimal(number) if fits_double(number) => Schema::new(Type::Float64),
            Value::Array(items) if items.is_empty() => {
                return Ok(self
                    .keeps_empty_arrays
                    .then(|| Schema::new(Type::Array).optional()));
            }
            Value::Array(items) => {
                let mut element = None;
                for item in items {
                    let name = name.filter(|_| matches!(item, Value::Map(_)));
                    element = match (element, self.schema(name, item)?) {
                        (Some(a), Some(b)) => Some(merged(a, &b)?),
                        (a, b) => a.or(b),
                    };
                }
                Schema::array(element.ok_or(Untypable)?)
            }
            Value::Map(entries) => {
                let mut schema = Schema::new(Type::Struct);
                schema.name = name.map(str::to_owned);
                for (key, value) in entries {
                    let name = name.map_or_else(|| key.clone(), |name| format!("{name}.{key}"));
                    if let Some(field) = self.schema(Some(&name), value)? {
                        schema.fields.insert(key.clone(), field.into());
                    }
                }
                schema
            }
            other => other.infer_schema().ok_or(Untypable)?,
        };
        Ok(Some(schema.optional()))
    }
}

/// Whether the nearest double prints as the same number. Debezium would round the others; they stay decimals.
fn fits_double(number: &Decimal) -> bool {
    let printed = format!("{:e}", number.to_f64()).parse::<Decimal>();
    printed.is_ok_and(|printed| printed.compare(number).is_eq())
}

/// The schema of two elements of one array.
fn merged(mut a: Schema, b: &Schema) -> Result<Schema, Untypable> {
    let is_null = |schema: &Schema| schema.kind == Type::Bytes && schema.name.is_none();
    let is_empty_array = |schema: &Schema| schema.kind == Type::Array && schema.value.is_none();
    if is_null(&a) || is_empty_array(&a) && b.kind == Type::Array {
        return Ok(b.clone());
    }
    if is_null(b) || a == *b {
        return Ok(a);
    }
    match (a.kind, b.kind) {
        (Type::Array, Type::Array) => {
            if let (Some(own), Some(other)) = (&mut a.value, &b.value) {
                *own = merged(Schema::clone(own), other)?.into();
            }
        }
        (Type::Struct, Type::Struct) => {
            for (name, other) in &b.fields {
                let own = a
                    .fields
                    .entry(name.clone())
                    .or_insert_with(|| other.clone());
                *own = merged(Schema::clone(own), other)?.into();
            }
        }
        _ => return Err(Untypable),
    }
    Ok(a)
}

/// Gives arrays that were always empty their element type.
fn completed(mut schema: Schema) -> Schema {
    let complete = |inner: &SchemaRef| SchemaRef::new(completed(Schema::clone(inner)));
    if schema.kind == Type::Array {
        let text = || Schema::new(Type::String).optional().into();
        schema.value = Some(schema.value.as_ref().map_or_else(text, complete));
    }
    for field in schema.fields.values_mut() {
        *field = complete(field);
    }
    schema
}

/// The parsed JSON as a value of the schema that was inferred from it.
pub(super) fn typed(json: Value, schema: &SchemaRef) -> Value {
    match (json, schema.kind, &schema.value) {
        (Value::Map(mut entries), Type::Struct, _) => {
            let values = schema.fields.iter().map(|(name, field)| {
                let json = entries.swap_remove(name);
                json.map_or(Value::Null, |json| typed(json, field))
            });
            Value::Struct(Struct::of(schema.clone(), values.collect()))
        }
        (Value::Array(items), _, Some(element)) => {
            Value::Array(items.into_iter().map(|item| typed(item, element)).collect())
        }
        // An empty array that is left out, where other elements have another type.
        (Value::Array(_), _, None) => Value::Null,
        (Value::Int64(n), Type::Int32, _) => i32::try_from(n).map_or(Value::Int64(n), Value::Int32),
        (Value::Decimal(number), Type::Float64, _) => Value::Float64(number.to_f64()),
        (other, ..) => other,
    }
}
