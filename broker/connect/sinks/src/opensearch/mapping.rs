//! Mappings from schemas.

use ottla_connect::data::{Logical, Schema, Semantic, Type};
use serde_json::{Map, Value, json};

pub const TEMPLATES: &str = "dynamic_templates";

/// How deep schemas may lie in each other.
const DEPTH_MAX: usize = 50;

pub fn is_mapped(document: &Schema) -> bool {
    document.kind == Type::Struct
}

/// The mapping of a document's schema, or `None` if it is no struct.
pub fn of_document(schema: &Schema, compact_maps: bool) -> Option<Value> {
    let mut mapping = is_mapped(schema).then(|| of(schema, compact_maps, DEPTH_MAX))?;
    let mut templates = Vec::new();
    if compact_maps {
        map_templates(schema, "", false, &mut templates);
    }
    if !templates.is_empty() {
        mapping[TEMPLATES] = templates.into();
    }
    Some(mapping)
}

/// The types that the server may detect for a value, and the mapping that it needs.
fn detection(schema: &Schema) -> (&'static [&'static str], Value) {
    let mapping = of(schema, true, 1);
    let detected: &[&str] = match mapping["type"].as_str() {
        _ if matches!(schema.kind, Type::Float32 | Type::Float64) => {
            return (&["double"], json!({"type": "double"}));
        }
        _ if matches!(
            schema.logical_type(),
            Some(Logical::Time | Logical::Timestamp)
        ) =>
        {
            &["double", "long"]
        }
        Some("double") => &["double", "long"],
        Some("text") => &["date"],
        Some("binary" | "date" | "keyword") => &["string", "date"],
        _ => &[],
    };
    (detected, mapping)
}

/// Each key of a map is a field, whose type the server would guess from its first value. `prefix` is the schema's path
/// with a final dot, and with `*` for a key.
fn map_templates(schema: &Schema, prefix: &str, is_in_map: bool, templates: &mut Vec<Value>) {
    let has_text_keys = schema.key.as_ref().is_none_or(|k| k.kind == Type::String);
    match (schema.kind, &schema.value) {
        (Type::Map, Some(value)) if has_text_keys => {
            map_templates(value, &format!("{prefix}*."), true, templates)
        }
        (Type::Map, Some(value)) => {
            map_templates(value, &format!("{prefix}value."), is_in_map, templates)
        }
        (_, Some(element)) => map_templates(element, prefix, is_in_map, templates),
        (Type::Struct, _) if logical(schema).is_none() => {
            for (name, field) in &schema.fields {
                map_templates(field, &format!("{prefix}{name}."), is_in_map, templates);
            }
        }
        _ if is_in_map => {
            let name = prefix.strip_suffix("*.").unwrap_or(prefix);
            let (detected, mapping) = detection(schema);
            for detected in detected {
                templates.push(json!({format!("ottla:{name}{detected}"): {
                    "path_match": prefix.strip_suffix('.'),
                    "match_mapping_type": detected,
                    "mapping": mapping,
                }}));
            }
        }
        _ => {}
    }
}

/// Such a field may hold scalars or objects, so it is left to dynamic mapping.
fn is_untyped(schema: &Schema) -> bool {
    schema.is_open() || schema.value.as_deref().is_some_and(is_untyped)
}

/// `None` if the field has the type that carries its values.
pub fn logical(schema: &Schema) -> Option<&'static str> {
    Some(match (schema.semantic(), schema.kind) {
        (Semantic::Decimal { .. }, _) => "double",
        // Not date_nanos, which has only the years 1970 to 2262.
        (Semantic::Date | Semantic::Timestamp(_) | Semantic::LocalTimestamp(_), _) => "date",
        // Documents have Connect's time of day as a time on the first day of 1970.
        (Semantic::Time(_), _) if schema.logical_type().is_some() => "date",
        (Semantic::Uuid | Semantic::Interval | Semantic::Bits(_), Type::Bytes) => "keyword",
        _ => return None,
    })
}

fn of(schema: &Schema, compact: bool, depth: usize) -> Value {
    let Some(depth) = depth.checked_sub(1) else {
        return json!({"type": "object"});
    };
    if let Some(kind) = logical(schema) {
        return json!({"type": kind});
    }
    let kind = match schema.kind {
        Type::Boolean => "boolean",
        Type::Int8 => "byte",
        Type::Int16 => "short",
        Type::Int32 => "integer",
        Type::Int64 => "long",
        Type::Float32 => "float",
        Type::Float64 => "double",
        Type::Bytes => "binary",
        Type::String => {
            let keyword = json!({"type": "keyword", "ignore_above": 256});
            return json!({"type": "text", "fields": {"keyword": keyword}});
        }
        // A field may have many values of its type.
        Type::Array => match &schema.value {
            Some(element) => return of(element, compact, depth),
            None => "object",
        },
        Type::Map => {
            let text = schema.key.as_ref().is_none_or(|k| k.kind == Type::String);
            match (&schema.key, &schema.value) {
                (Some(key), Some(value)) if !(compact && text) => {
                    let (key, value) = (of(key, compact, depth), of(value, compact, depth));
                    return json!({"properties": {"key": key, "value": value}});
                }
                _ => "object",
            }
        }
        Type::Struct => {
            let fields = schema.fields.iter().filter(|(_, field)| !is_untyped(field));
            let fields: Map<String, Value> = fields
                .map(|(name, field)| (name.clone(), of(field, compact, depth)))
                .collect();
            return json!({"properties": fields});
        }
    };
    json!({"type": kind})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debeziums_types_are_mapped_by_their_meaning() {
        let named = |kind, name: &str| Schema::new(kind).named(format!("io.debezium.{name}"));
        let amount = named(Type::Struct, "data.VariableScaleDecimal")
            .field("scale", Schema::new(Type::Int32))
            .field("value", Schema::new(Type::Bytes));
        for (schema, expected) in [
            (named(Type::Int32, "time.Date"), "date"),
            (named(Type::Int64, "time.NanoTimestamp"), "date"),
            (named(Type::String, "time.ZonedTimestamp"), "date"),
            (named(Type::Int64, "time.MicroTime"), "long"),
            (named(Type::Bytes, "data.Bits"), "keyword"),
            (amount, "double"),
        ] {
            assert_eq!(of(&schema, true, 1), json!({"type": expected}));
        }
    }

    #[test]
    fn the_numbers_in_maps_are_doubles() {
        let map = |value| Schema::map(Schema::new(Type::String), value);
        let inner = Schema::new(Type::Struct).field("prices", map(Schema::decimal(0)));
        let schema = Schema::new(Type::Struct)
            .field("rates", map(Schema::new(Type::Float64)))
            .field("counts", map(Schema::new(Type::Int64)))
            .field("in", Schema::array(inner));
        let rule = |path, detected| json!({"path_match": path, "match_mapping_type": detected, "mapping": {"type": "double"}});
        let expected = json!([
            {"ottla:rates.double": rule("rates.*", "double")},
            {"ottla:in.prices.double": rule("in.prices.*", "double")},
            {"ottla:in.prices.long": rule("in.prices.*", "long")},
        ]);
        assert_eq!(of_document(&schema, true).unwrap()[TEMPLATES], expected);
        assert!(of_document(&schema, false).unwrap()[TEMPLATES].is_null());
    }

    #[test]
    fn untyped_fields_are_left_to_dynamic_mapping() {
        let schema = Schema::new(Type::Struct)
            .field("any", Schema::open())
            .field("list", Schema::array(Schema::open()));
        assert_eq!(of_document(&schema, true), Some(json!({"properties": {}})));
    }

    #[test]
    fn every_type_has_its_field() {
        let schema = Schema::new(Type::Struct)
            .field("id", Schema::new(Type::Int64))
            .field("name", Schema::new(Type::String))
            .field("price", Schema::decimal(2))
            .field("at", Schema::logical(Logical::Timestamp))
            .field("tags", Schema::array(Schema::new(Type::Int16)))
            .field(
                "by",
                Schema::map(Schema::new(Type::String), Schema::new(Type::Int32)),
            )
            .field(
                "in",
                Schema::new(Type::Struct).field("ok", Schema::new(Type::Boolean)),
            );
        let keyword = json!({"type": "keyword", "ignore_above": 256});
        let text = json!({"type": "text", "fields": {"keyword": keyword}});
        let mut expected = json!({"properties": {
            "id": {"type": "long"}, "name": text, "price": {"type": "double"}, "at": {"type": "date"},
            "tags": {"type": "short"}, "by": {"type": "object"},
            "in": {"properties": {"ok": {"type": "boolean"}}}}});
        assert_eq!(of_document(&schema, true), Some(expected.clone()));
        expected["properties"]["by"] =
            json!({"properties": {"key": text, "value": {"type": "integer"}}});
        assert_eq!(of_document(&schema, false), Some(expected));
        assert_eq!(of_document(&Schema::new(Type::Int8), true), None);
    }
}
