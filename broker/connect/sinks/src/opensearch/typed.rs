//! Writes logical types in the notation that the index's mapping expects.
//!
//! A document starts with its values as they are carried, such as microseconds in a number. That is right for a field
//! of the type `long`, but a `date` would read milliseconds. Only the server knows which of the two an index has.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ottla_connect::converter::{read_json, write_plain_json};
use ottla_connect::data::{Notation, Schema, SchemaRef, Semantic, Struct, Type, Value};
use ottla_connect::error::ConnectError;
use serde_json::{Value as Json, json};

use super::{fields, mapping};

/// Whether the notation of the schema's values can depend on the mapping.
pub fn is_rewritten(schema: &Schema) -> bool {
    match schema.semantic() {
        Semantic::Plain => {
            let inner = schema.fields.values().chain(&schema.key);
            inner.chain(&schema.value).any(|inner| is_rewritten(inner))
        }
        Semantic::Date if schema.kind == Type::String => true,
        _ => schema.kind != Type::String && schema.logical_type().is_none(),
    }
}

/// Whether a field with this mapping takes the text of the logical type.
fn takes_text(schema: &Schema, mapping: &Json) -> bool {
    let is_iso = |format: &str| format.contains("date_optional_time");
    match (schema.semantic(), mapping["type"].as_str()) {
        (_, None | Some("object" | "nested" | "binary")) => false,
        (
            Semantic::Date | Semantic::Timestamp(_) | Semantic::LocalTimestamp(_),
            Some("date" | "date_nanos"),
        ) => mapping["format"].as_str().is_none_or(is_iso),
        _ => matches!(schema.kind, Type::Bytes | Type::Struct),
    }
}

/// The value that a document has as `written`.
fn carried(schema: &SchemaRef, written: &Value) -> Option<Value> {
    Some(match (schema.kind, written) {
        (Type::Int32, _) => Value::Int32(written.as_i64()?.try_into().ok()?),
        (Type::Int64, Value::Int64(_)) | (Type::String, _) => written.clone(),
        (Type::Bytes, Value::String(text)) => {
            Value::Bytes(BASE64_STANDARD.decode(text).ok()?.into())
        }
        (Type::Struct, Value::Map(map)) => {
            let fields = schema.fields.iter();
            let values = fields.map(|(name, field)| carried(field, map.get(name)?));
            Value::Struct(Struct::of(schema.clone(), values.collect::<Option<_>>()?))
        }
        _ => return None,
    })
}

/// A place in an index's mapping.
#[derive(Clone, Copy)]
struct Field<'a> {
    index: &'a Json,
    mapping: &'a Json,
    parent: Option<(&'a Field<'a>, &'a str)>,
}

impl<'a> Field<'a> {
    fn root(index: &'a Json) -> Field<'a> {
        Field {
            index,
            mapping: index,
            parent: None,
        }
    }

    fn property(&'a self, name: &'a str) -> Field<'a> {
        Field {
            index: self.index,
            mapping: fields::property(self.mapping, name),
            parent: Some((self, name)),
        }
    }

    fn path(&self) -> String {
        match self.parent {
            Some((parent, name)) if parent.parent.is_some() => format!("{}.{name}", parent.path()),
            Some((_, name)) => name.to_owned(),
            None => String::new(),
        }
    }

    /// Also if it is not mapped yet, as the new key of a map.
    fn takes_text(&self, schema: &Schema) -> bool {
        if !self.mapping.is_null() || self.index[mapping::TEMPLATES].is_null() {
            return takes_text(schema, self.mapping);
        }
        let wanted = json!({"type": mapping::logical(schema)});
        fields::predicted(self.index, &self.path(), &wanted)
            .is_some_and(|mapping| takes_text(schema, &mapping))
    }
}

fn rewrite(schema: &SchemaRef, mapping: Field<'_>, value: &mut Value) {
    if schema.semantic() != Semantic::Plain {
        if is_rewritten(schema)
            && mapping.takes_text(schema)
            && let Some(carried) = carried(schema, value)
        {
            // Debezium's IsoDate ends with a Z.
            let date = || Some(carried.as_str()?.trim_end_matches('Z').into());
            if let Some(text) = Notation::Text.convert(Some(schema), &carried).or_else(date) {
                *value = text;
            }
        }
        return;
    }
    let field = |name: &str, schema: &SchemaRef, parent: &mut Value| {
        if let Value::Map(map) = parent
            && let Some(value) = map.get_mut(name)
        {
            rewrite(schema, mapping.property(name), value);
        }
    };
    match (&schema.key, &schema.value, value) {
        (Some(key), Some(element), Value::Array(entries)) => {
            for entry in entries {
                field("key", key, entry);
                field("value", element, entry);
            }
        }
        (_, Some(element), Value::Array(items)) => {
            for item in items {
                rewrite(element, mapping, item);
            }
        }
        (_, Some(element), Value::Map(map)) => {
            for (name, value) in map {
                rewrite(element, mapping.property(name), value);
            }
        }
        (.., value) => {
            for (name, schema) in &schema.fields {
                field(name, schema, value);
            }
        }
    }
}

/// Writes a document's line of a bulk request as this mapping expects it.
pub fn write(
    schema: &SchemaRef,
    mapping: &Json,
    line: &[u8],
    is_upsert: bool,
    out: &mut Vec<u8>,
) -> Result<(), ConnectError> {
    let Ok(mut parsed) = read_json(line) else {
        out.extend_from_slice(line);
        return Ok(());
    };
    let document = match &mut parsed {
        Value::Map(update) if is_upsert => update.get_mut("doc"),
        document => Some(document),
    };
    if let Some(document) = document {
        rewrite(schema, Field::root(mapping), document);
    }
    write_plain_json(None, &parsed, Notation::Carried, out)?;
    out.push(b'\n');
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_key_of_a_map_follows_its_dynamic_template() {
        let micros = Schema::new(Type::Int64).named("io.debezium.time.MicroTimestamp");
        let schema =
            Schema::new(Type::Struct).field("at", Schema::map(Schema::new(Type::String), micros));
        let mut index = mapping::of_document(&schema, true).unwrap();
        index["properties"]["at"] = json!({"properties": {"old": {"type": "long"}}});
        let mut out = Vec::new();
        write(
            &schema.into(),
            &index,
            br#"{"at":{"old":1,"new":1}}"#,
            false,
            &mut out,
        )
        .unwrap();
        assert_eq!(
            out.trim_ascii(),
            br#"{"at":{"old":1,"new":"1970-01-01T00:00:00.000001"}}"#
        );
    }

    #[test]
    fn the_mapping_decides_the_notation() {
        let named = |kind, name: &str| Schema::new(kind).named(format!("io.debezium.{name}"));
        let micros = || named(Type::Int64, "time.MicroTimestamp");
        let amount = named(Type::Struct, "data.VariableScaleDecimal")
            .field("scale", Schema::new(Type::Int32))
            .field("value", Schema::new(Type::Bytes));
        let schema = Schema::new(Type::Struct)
            .field("at", Schema::array(micros()))
            .field("own", micros())
            .field("amount", amount);
        let schema = SchemaRef::from(schema);
        let carried = r#"{"at":[1,null],"own":2,"amount":{"scale":2,"value":"AJw="}}"#;
        let rewritten = |document: &str, mapping: Json| {
            let (mut value, mut out) = (read_json(document.as_bytes()).unwrap(), Vec::new());
            rewrite(
                &schema,
                Field::root(&json!({"properties": mapping})),
                &mut value,
            );
            write_plain_json(None, &value, Notation::Carried, &mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        let numbers = json!({"at": {"type": "long"}, "amount": {"properties": {}}});
        assert_eq!(rewritten(carried, numbers), carried);
        let own = json!({"type": "date", "format": "epoch_micros"});
        let dates = json!({"at": {"type": "date"}, "own": own, "amount": {"type": "double"}});
        let text = r#"{"at":["1970-01-01T00:00:00.000001",null],"own":2,"amount":1.56}"#;
        assert_eq!(rewritten(carried, dates), text);
    }
}
