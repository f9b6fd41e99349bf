//! JSON Schema (json-schema.org) as Connect's schema, for `schema.content`.
//!
//! Objects are structs, or maps where they have `additionalProperties` alone. What is not in `required`, or may
//! be `null`, is optional. Fields that the schema does not name are left out of records, as JsonConverter does
//! with every schema. Confluent's `title`, `connect.type`, `connect.version` and `connect.parameters` say what JSON
//! Schema has no word for: `{"type":"integer","title":"org.apache.kafka.connect.data.Timestamp"}`.

use std::sync::Arc;

use ottla_schema::Format;
use serde_json::Value as Json;

use crate::codec::Options;
use crate::codec::describe::{connect_schema, is_union};
use crate::data::{Logical, Schema, SchemaRef, Type};
use crate::error::ConnectError;

/// References and schemas within each other at most: one that contains itself ends here.
const MAX_DEPTH: usize = 50;
/// Schemas in all. References let a short text stand for very many.
const MAX_SCHEMAS: usize = 10_000;

pub(super) fn is_json_schema(json: &Json) -> bool {
    let words = ["$schema", "$ref", "properties", "allOf", "anyOf", "oneOf"];
    words.iter().any(|word| json.get(word).is_some())
        || json.get("type").and_then(Json::as_str) == Some("object")
}

pub(super) fn read(root: &Json) -> Result<Schema, ConnectError> {
    let mut reader = Reader { root, schemas: 0 };
    let mut schema = reader.schema(root, "", 0)?;
    if has_indirect_properties(root) {
        add_declared(&mut schema, &*decoded(root)?, "")?;
    }
    Ok(schema)
}

/// Whether the schema may declare properties that [`Reader`] does not see.
fn has_indirect_properties(json: &Json) -> bool {
    let Json::Object(keywords) = json else {
        return json
            .as_array()
            .is_some_and(|all| all.iter().any(has_indirect_properties));
    };
    let has = |words: &[&str]| words.iter().any(|word| keywords.contains_key(*word));
    has(&[
        "allOf",
        "if",
        "dependencies",
        "dependentSchemas",
        "patternProperties",
        "prefixItems",
        "contains",
    ]) || has(&["properties"]) && has(&["$ref", "oneOf", "anyOf"])
        || has(&["properties"])
            && ["additionalProperties", "unevaluatedProperties"]
                .iter()
                .any(|word| json[*word].is_object())
        || keywords.values().any(has_indirect_properties)
}

/// The schema as JsonSchemaConverter reads it.
fn decoded(root: &Json) -> Result<SchemaRef, ConnectError> {
    let parsed = ottla_schema::Schema::parse(Format::Json, &root.to_string(), &[]);
    let parsed = parsed.or_else(|error| fail("", &error.to_string()))?;
    let schema = connect_schema(&parsed, None, &Options::default())?;
    schema.map_or_else(|| fail("", "it has no type"), Ok)
}

/// Adds the fields that only `all` has.
fn add_declared(schema: &mut Schema, all: &Schema, path: &str) -> Result<(), ConnectError> {
    if is_union(all) {
        return all
            .fields
            .values()
            .try_for_each(|member| add_declared(schema, member, path));
    }
    if let (Some(element), Some(all)) = (&mut schema.value, &all.value) {
        add_declared(Arc::make_mut(element), all, &format!("{path}/items"))?;
    }
    if schema.kind != Type::Struct {
        return Ok(());
    }
    for (name, field) in &all.fields {
        let path = format!("{path}/properties/{name}");
        if let Some(known) = schema.fields.get_mut(name) {
            add_declared(Arc::make_mut(known), field, &path)?;
        } else if is_column(field) && !name.starts_with("additionalProperties") {
            let field = Schema {
                default: None,
                ..Schema::clone(field).optional()
            };
            schema.fields.insert(name.clone(), field.into());
        } else {
            return fail(
                &path,
                "a declared property has no single name and type, so it would be dropped. List it in properties \
                 with one type, or remove its declaration",
            );
        }
    }
    Ok(())
}

fn is_column(schema: &Schema) -> bool {
    let mut nested = schema.fields.values().chain(&schema.value);
    let has_others = schema.fields.contains_key("additionalProperties");
    !schema.is_open() && !is_union(schema) && !has_others && nested.all(|inner| is_column(inner))
}

struct Reader<'a> {
    root: &'a Json,
    schemas: usize,
}

fn fail<T>(path: &str, why: &str) -> Result<T, ConnectError> {
    let at = if path.is_empty() { "/" } else { path };
    Err(ConnectError::config(format!("JSON Schema at {at}: {why}")))
}

impl<'a> Reader<'a> {
    fn schema(&mut self, json: &'a Json, path: &str, depth: usize) -> Result<Schema, ConnectError> {
        self.schemas += 1;
        if depth > MAX_DEPTH || self.schemas > MAX_SCHEMAS {
            return fail(path, "it is too deep or too large, or contains itself");
        }
        if let Some(reference) = json.get("$ref") {
            let target = reference.as_str().and_then(|r| r.strip_prefix('#'));
            let Some(found) = target.and_then(|t| self.root.pointer(t)) else {
                return fail(
                    path,
                    "$ref must name a part of the same schema, as in #/$defs/x",
                );
            };
            return self.schema(found, path, depth + 1);
        }
        for word in ["oneOf", "anyOf"] {
            if let Some(choices) = json.get(word).and_then(Json::as_array) {
                return self.choice(choices, path, depth);
            }
        }
        let (kind, optional) = kind(json, path)?;
        let mut schema = match kind {
            "object" => self.object(json, path, depth)?,
            "array" => match json.get("items") {
                Some(items) => {
                    Schema::array(self.schema(items, &format!("{path}/items"), depth + 1)?)
                }
                None => return fail(path, "an array needs items"),
            },
            "string" => Schema::new(Type::String),
            "boolean" => Schema::new(Type::Boolean),
            "integer" => Schema::new(Type::Int64),
            "number" => Schema::new(Type::Float64),
            other => {
                return fail(
                    path,
                    &format!("{other} is not a JSON Schema type that a column can have"),
                );
            }
        };
        self.connect_words(json, &mut schema, path)?;
        schema.optional = optional;
        schema.doc = text(json, "description");
        Ok(schema)
    }

    /// One schema, and perhaps null.
    fn choice(
        &mut self,
        choices: &'a [Json],
        path: &str,
        depth: usize,
    ) -> Result<Schema, ConnectError> {
        let is_null = |c: &&Json| c.get("type").and_then(Json::as_str) == Some("null");
        let mut others = choices.iter().filter(|c| !is_null(c));
        match (others.next(), others.next()) {
            (Some(only), None) => {
                let schema = self.schema(only, path, depth + 1)?;
                let optional = schema.optional || choices.len() > 1;
                Ok(schema.with_optional(optional))
            }
            _ => fail(
                path,
                "a choice of several types cannot be a column; use one type, optionally with null",
            ),
        }
    }

    fn object(&mut self, json: &'a Json, path: &str, depth: usize) -> Result<Schema, ConnectError> {
        let properties = json.get("properties").and_then(Json::as_object);
        let Some(properties) = properties.filter(|p| !p.is_empty()) else {
            return match json.get("additionalProperties") {
                Some(values @ Json::Object(_)) => {
                    let inner = format!("{path}/additionalProperties");
                    let values = self.schema(values, &inner, depth + 1)?;
                    Ok(Schema::map(Schema::new(Type::String), values))
                }
                _ => fail(
                    path,
                    "an object needs properties, or a schema as additionalProperties",
                ),
            };
        };
        let required = json.get("required").and_then(Json::as_array);
        let is_required = |name: &str| required.is_some_and(|r| r.iter().any(|n| n == name));
        let mut schema = Schema::new(Type::Struct);
        for (name, property) in properties {
            let field = self.schema(property, &format!("{path}/properties/{name}"), depth + 1)?;
            let optional = field.optional || !is_required(name);
            schema = schema.field(name, field.with_optional(optional));
        }
        Ok(schema)
    }

    fn connect_words(
        &self,
        json: &Json,
        schema: &mut Schema,
        path: &str,
    ) -> Result<(), ConnectError> {
        if let Some(name) = text(json, "connect.type")
            && schema.kind.is_primitive()
        {
            let Some(kind) = Type::from_name(&name).filter(|k| k.is_primitive()) else {
                return fail(path, &format!("connect.type {name} is not known"));
            };
            schema.kind = kind;
        }
        let title = text(json, "title");
        let logical = Logical::ALL
            .into_iter()
            .find(|l| title.as_deref() == Some(l.schema_name()));
        if let Some(logical) = logical {
            // It says its base type, too.
            schema.kind = logical.base();
            schema.version = Some(1);
        }
        schema.name = title;
        if let Some(version) = json.get("connect.version").and_then(Json::as_i64) {
            schema.version = i32::try_from(version).ok();
        }
        let parameters = json.get("connect.parameters").and_then(Json::as_object);
        for (key, value) in parameters.into_iter().flatten() {
            let value = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            schema.parameters.insert(key.clone(), value);
        }
        if logical == Some(Logical::Decimal) && schema.scale().is_none() {
            return fail(path, "a Decimal needs connect.parameters with a scale");
        }
        Ok(())
    }
}

/// The type, and whether null may stand in its place. An `enum` of texts needs no type.
fn kind<'a>(json: &'a Json, path: &str) -> Result<(&'a str, bool), ConnectError> {
    match json.get("type") {
        Some(Json::String(kind)) => Ok((kind, false)),
        Some(Json::Array(kinds)) => {
            let named = || kinds.iter().filter_map(Json::as_str);
            let mut others = named().filter(|k| *k != "null");
            match (others.next(), others.next()) {
                (Some(only), None) => Ok((only, named().any(|k| k == "null"))),
                _ => fail(
                    path,
                    "several types cannot be a column; use one type, optionally with null",
                ),
            }
        }
        _ if json.get("properties").is_some() => Ok(("object", false)),
        _ => {
            let values = json.get("enum").and_then(Json::as_array);
            if values.is_some_and(|v| v.iter().all(Json::is_string)) {
                return Ok(("string", false));
            }
            fail(path, "it has no type")
        }
    }
}

fn text(json: &Json, key: &str) -> Option<String> {
    json.get(key).and_then(Json::as_str).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Schema, String> {
        let json = serde_json::from_str(text).unwrap();
        assert!(is_json_schema(&json), "{text}");
        read(&json).map_err(|e| e.to_string())
    }

    #[test]
    fn objects_are_structs() {
        let text = r##"{"$schema":"http://json-schema.org/draft-07/schema#","type":"object","required":["id","at"],
            "properties":{"id":{"type":"integer"},"amount":{"type":["number","null"]},
            "at":{"type":"integer","title":"org.apache.kafka.connect.data.Timestamp"},
            "price":{"type":"number","title":"org.apache.kafka.connect.data.Decimal","connect.parameters":{"scale":"2"}},
            "small":{"type":"integer","connect.type":"int16"},
            "card":{"$ref":"#/$defs/card"},"tags":{"type":"array","items":{"type":"string"}},
            "more":{"type":"object","additionalProperties":{"type":"boolean"}},
            "kind":{"enum":["a","b"]},"maybe":{"oneOf":[{"type":"null"},{"type":"string"}]}},
            "$defs":{"card":{"type":"object","properties":{"last4":{"type":"string"}}}}}"##;
        let schema = parse(text).unwrap();
        let field = |name: &str| schema.fields[name].clone();
        assert_eq!(
            (field("id").kind, field("id").optional),
            (Type::Int64, false)
        );
        assert!(field("amount").optional && field("card").optional);
        assert_eq!(field("at").logical_type(), Some(Logical::Timestamp));
        assert_eq!(field("price").logical_type(), Some(Logical::Decimal));
        assert_eq!(field("price").scale(), Some(2));
        assert_eq!(field("small").kind, Type::Int16);
        assert_eq!(field("card").fields["last4"].kind, Type::String);
        assert_eq!(field("tags").value.as_ref().unwrap().kind, Type::String);
        assert_eq!(field("more").value.as_ref().unwrap().kind, Type::Boolean);
        assert_eq!(
            (field("kind").kind, field("maybe").kind),
            (Type::String, Type::String)
        );
        let names: Vec<_> = schema.fields.keys().take(3).collect();
        assert_eq!(names, ["id", "amount", "at"]);
    }

    #[test]
    fn conditional_and_included_properties_are_fields() {
        let text = r#"{"properties":{"kind":{"type":"string"},"data":{"properties":{"id":{"type":"string"}}}},
            "allOf":[{"properties":{"n":{"type":"integer"}}}],"if":{"properties":{"kind":{"const":"card"}}},
            "then":{"properties":{"data":{"properties":{"pan":{"type":"string"}}}}}}"#;
        let schema = parse(text).unwrap();
        assert!(schema.fields.keys().eq(["kind", "data", "n"]));
        assert!(schema.fields["data"].fields.keys().eq(["id", "pan"]));
    }

    #[test]
    fn what_has_no_columns_is_named() {
        for (text, said) in [
            (
                r#"{"properties":{"a":{"type":"string"}},"patternProperties":{"^x-":{"type":"string"}}}"#,
                "it would be dropped",
            ),
            (r#"{"type":"object"}"#, "at /: an object needs properties"),
            (
                r#"{"properties":{"a":{"type":["string","number"]}}}"#,
                "/properties/a: several types",
            ),
            (
                r#"{"properties":{"a":{"type":"array"}}}"#,
                "an array needs items",
            ),
            (r#"{"properties":{"a":{}}}"#, "it has no type"),
            (r##"{"properties":{"a":{"$ref":"#"}}}"##, "contains itself"),
            (
                r##"{"properties":{"a":{"$ref":"other.json"}}}"##,
                "the same schema",
            ),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(said), "{text}: {error}");
        }
    }
}
