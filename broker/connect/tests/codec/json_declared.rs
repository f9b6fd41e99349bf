//! No property that a JSON Schema declares is lost, however it is declared.

use super::*;

/// An object with these string properties.
fn object(names: &[&str]) -> Json {
    let properties = names.iter().map(|name| (*name, json!({"type": "string"})));
    json!({"type": "object", "properties": Json::from_iter(properties)})
}

fn with(mut schema: Json, keywords: Json) -> Json {
    for (keyword, value) in keywords.as_object().unwrap() {
        schema[keyword] = value.clone();
    }
    schema
}

/// Keywords that apply `inner` to a value with the property `id`. `definitions` gets what they refer to.
fn applying(way: usize, inner: Json, definitions: &mut Vec<Json>) -> Json {
    let never = json!({"required": ["absent"]});
    match way {
        0 => json!({"allOf": [true, inner]}),
        1 => json!({"anyOf": [object(&["id"]), inner]}),
        2 => json!({"oneOf": [with(object(&["absent"]), never), inner]}),
        3 => json!({"if": {"required": ["id"]}, "then": inner}),
        4 => json!({"if": never, "else": inner}),
        5 => json!({"if": inner}),
        6 => json!({"dependentSchemas": {"id": inner}}),
        7 => json!({"dependencies": {"id": inner}}),
        _ => {
            definitions.push(inner);
            json!({"$ref": format!("#/$defs/d{}", definitions.len() - 1)})
        }
    }
}

const WAYS: usize = 9;

/// A schema that declares `inner` for a value at some place, and a value that has `value` there.
fn placing(place: usize, inner: Json, value: Json) -> (Json, Json) {
    let data = json!({"id": "1", "data": value});
    let list = json!({"id": "1", "data": [value]});
    match place {
        0 => (inner, value),
        1 => (json!({"properties": {"data": inner}}), data),
        2 => (json!({"patternProperties": {"^d": inner}}), data),
        3 => (
            json!({"properties": {"id": true}, "additionalProperties": inner}),
            data,
        ),
        4 => (json!({"properties": {"data": {"items": inner}}}), list),
        5 => (json!({"properties": {"data": {"contains": inner}}}), list),
        _ => (
            json!({"properties": {"data": {"additionalProperties": inner}}}),
            json!({"id": "1", "data": {"key": value}}),
        ),
    }
}

fn converted(schema: &Json, value: &Json) -> String {
    let decoder = decoder(Format::Json, schema, "");
    let data = decode(&decoder, value.to_string().as_bytes());
    let data = data.unwrap_or_else(|error| panic!("{value} under {schema}: {error}"));
    encode(&data, "");
    text(&data)
}

#[test]
fn every_pair_of_applicators_keeps_a_property_at_every_place() {
    for (place, outer, inner) in (0..7 * WAYS * WAYS).map(|n| (n % 7, n / 7 % WAYS, n / 7 / WAYS)) {
        let value = json!({"id": "1", "base": "BASE", "kept": "KEPT"});
        // The base declares the place with other properties, as a struct or as the branches of a union.
        let (base, payload) = placing(place, object(&["id", "base"]), value.clone());
        let mut definitions = Vec::new();
        let declaration = applying(inner, object(&["kept"]), &mut definitions);
        let (declaration, _) = placing(place, declaration, value);
        let declaration = applying(outer, declaration, &mut definitions);
        let definitions = definitions.into_iter().enumerate();
        let definitions = Json::from_iter(definitions.map(|(n, schema)| (format!("d{n}"), schema)));
        let union = json!({"anyOf": [base, {"type": "boolean"}], "allOf": [declaration]});
        for schema in [with(base, declaration), union] {
            let schema = with(schema, json!({"$defs": definitions}));
            let text = converted(&schema, &payload);
            assert!(
                text.contains("BASE") && text.contains("KEPT"),
                "{text} under {schema}"
            );
        }
    }
}

#[test]
fn properties_without_a_name_in_the_schema_are_a_map() {
    let value = json!({"id": "1", "x-a": 2});
    for (keywords, expected) in [
        (
            json!({"patternProperties": {"^x-": {"type": "integer"}}}),
            r#","additionalProperties":{"x-a":2}"#,
        ),
        (
            json!({"additionalProperties": {"type": "number"}}),
            r#","additionalProperties":{"x-a":2.0}"#,
        ),
        (
            json!({"unevaluatedProperties": {"type": "integer"}}),
            r#","additionalProperties":{"x-a":2}"#,
        ),
        (json!({"required": ["x-a"]}), r#","x-a":2"#),
        (json!({"additionalProperties": true}), ""),
    ] {
        let text = converted(&with(object(&["id"]), keywords), &value);
        assert_eq!(text, format!(r#"{{"id":"1"{expected}}}"#));
    }
}

#[test]
fn a_value_of_several_branches_is_kept_or_reported() {
    let branches = json!([object(&["email"]), object(&["phone"])]);
    let value = json!({"email": "e", "phone": "p"});
    let text = converted(&json!({ "anyOf": branches }), &value);
    assert!(
        text.contains(r#"field.0":{"email":"e","phone":"p"}"#),
        "{text}"
    );
    let decoder = decoder(Format::Json, json!({ "oneOf": branches }), "");
    let decoded = decode(&decoder, value.to_string().as_bytes());
    assert_fails(decoded, "matches several branches");
}

#[test]
fn branches_with_different_tags_keep_their_own_fields() {
    let tagged =
        |tag: &str| json!({"properties": {"kind": {"const": tag}, tag: {"type": "string"}}});
    let schema = json!({"anyOf": [tagged("a"), tagged("b")]});
    let text = converted(&schema, &json!({"kind": "b", "b": "x"}));
    assert!(
        text.ends_with(r#"field.1":{"kind":"b","b":"x"}}"#),
        "{text}"
    );
}
