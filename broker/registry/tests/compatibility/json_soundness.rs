//! If a change is accepted, every value that is valid for the writer is valid for the reader.
//!
//! The generator avoids the exceptions in docs/reference/schema-compatibility.md, which `json.txt` covers.

use ottla_schema::{Format, Schema};
use serde_json::{Value, json};

use super::{
    choice::{Choice, seeds},
    parse, refusals,
};

const NAMES: [&str; 3] = ["a", "b", "x1"];
const TYPES: [&str; 8] = [
    "null", "boolean", "string", "integer", "number", "array", "object", "object",
];

fn schema(choice: Choice, depth: usize) -> Value {
    let inner = |label: &str| schema(choice.at(label), depth + 1);
    let kind = choice.pick(
        "type",
        match depth {
            0 => &TYPES[2..],
            1 => &TYPES[..],
            _ => &TYPES[..5],
        },
    );
    let mut plain = typed(choice, kind, depth);
    match choice.below("form", 16) {
        0 if depth < 2 => json!({"anyOf": [plain, inner("second")]}),
        1 if depth < 2 => json!({"anyOf": [inner("second"), inner("third"), plain]}),
        2 => json!({"allOf": [plain, typed(choice.at("second"), kind, depth)]}),
        3 => json!({choice.pick("single", &["allOf", "anyOf", "oneOf"]): [plain]}),
        4 if kind != "null" => json!({"oneOf": [{"type": "null"}, plain]}),
        5 => json!({"not": plain}),
        6 => json!({"const": scalar(choice.at("constant"), kind)}),
        7 if kind != "null" => {
            plain["type"] = json!([kind, "null"]);
            plain
        }
        8 => {
            plain["enum"] = choice
                .subset("enum", &NAMES)
                .into_iter()
                .map(Value::from)
                .chain([json!(2)])
                .collect();
            plain
        }
        9 if depth < 2 => json!({"if": plain, "then": inner("second"), "else": inner("third")}),
        _ => plain,
    }
}

/// The schema of a property or an item.
fn member(choice: Choice, depth: usize) -> Value {
    match choice.below("member", 8) {
        0 => json!({"$ref": "#"}),
        1 => json!(true),
        2 | 3 => json!(false),
        _ => schema(choice, depth + 1),
    }
}

fn typed(choice: Choice, kind: &str, depth: usize) -> Value {
    let mut schema = json!({"type": kind});
    let mut maybe = |keyword: &str, period, value: &dyn Fn(Choice) -> Value| {
        if choice.one_in(("has", keyword), period) {
            schema[keyword] = value(choice.at(keyword));
        }
    };
    let bounds: &[&str] = match kind {
        "string" => {
            maybe("pattern", 3, &|choice| {
                json!(choice.pick("value", &["^a", "1$"]))
            });
            &["minLength", "maxLength"]
        }
        "integer" | "number" => {
            maybe("multipleOf", 3, &|choice| {
                json!(choice.pick("value", &[0.5, 1.0, 2.0, 4.0]))
            });
            &["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum"]
        }
        "array" => {
            maybe("items", 1, &|choice| match choice.below("tuple", 3) {
                0 => member(choice.at(0usize), depth),
                length => (0..length)
                    .map(|index| member(choice.at(index), depth))
                    .collect(),
            });
            maybe("additionalItems", 2, &|choice| member(choice, depth));
            maybe("contains", 6, &|choice| member(choice, depth));
            maybe("uniqueItems", 3, &|choice| json!(choice.one_in("value", 2)));
            &["minItems", "maxItems"]
        }
        "object" => {
            maybe("properties", 1, &|choice| {
                choice
                    .subset("names", &NAMES)
                    .into_iter()
                    .map(|name| (name, member(choice.at(name), depth)))
                    .collect()
            });
            maybe("additionalProperties", 2, &|choice| member(choice, depth));
            maybe(
                "patternProperties",
                4,
                &|choice| json!({choice.pick("pattern", &["^x", "^[ax]"]): member(choice, depth)}),
            );
            maybe(
                "propertyNames",
                6,
                &|choice| json!({"maxLength": choice.below("value", 3)}),
            );
            maybe("required", 3, &|choice| {
                json!(choice.subset("names", &NAMES))
            });
            maybe("dependencies", 4, &|choice| {
                let names = choice.subset("names", &NAMES);
                json!({"a": choice.pick("form", &[json!(names), json!({"type": "object", "required": names})])})
            });
            &["minProperties", "maxProperties"]
        }
        _ => &[],
    };
    for keyword in bounds {
        maybe(keyword, 4, &|choice| json!(choice.below("value", 4)));
    }
    schema
}

/// Draft 2020-12: an object or a tuple that subschemas declare, and that `unevaluated*` may close.
fn composed(choice: Choice, kind: &str, depth: usize) -> Value {
    let leaf = |choice: Choice| choice.pick("leaf", &[json!(true), json!({"type": "number"})]);
    let mut schema = json!({"type": kind});
    let rest = if kind == "object" {
        let names = choice.subset("names", &NAMES).into_iter();
        schema["properties"] = names.map(|name| (name, leaf(choice.at(name)))).collect();
        if choice.one_in("required", 3) {
            schema["required"] = json!([choice.pick("name", &NAMES)]);
        }
        "unevaluatedProperties"
    } else {
        let items = 0..1 + choice.below("length", 3);
        schema["prefixItems"] = items.map(|index| leaf(choice.at(index))).collect();
        "unevaluatedItems"
    };
    if !choice.one_in("open", 4) && (depth == 0 || choice.one_in("nested", 8)) {
        schema[rest] = choice.pick("rest", &[json!(false), json!({"type": "string"})]);
    }
    let inner = |label: &str| composed(choice.at(label), kind, depth + 1);
    match choice.below("form", 4 + 4 * depth) {
        _ if depth == 2 => {}
        0 => schema["allOf"] = json!([inner("first"), inner("second")]),
        1 => schema["anyOf"] = json!([inner("first"), inner("second")]),
        2 => {
            schema["if"] = json!({"type": kind, "required": ["a"], "minItems": 2});
            (schema["then"], schema["else"]) = (inner("first"), inner("second"));
        }
        _ => {}
    }
    schema
}

fn scalar(choice: Choice, kind: &str) -> Value {
    match kind {
        "boolean" => json!(choice.one_in("value", 2)),
        "string" => json!(choice.pick("value", &["", "a", "b", "x1", "ab1", "abcd"])),
        "integer" => json!(choice.pick("value", &[-4, 0, 1, 2, 3, 4])),
        "number" => json!(choice.pick("value", &[-0.5, 0.25, 1.5, 2.5, 3.5])),
        _ => Value::Null,
    }
}

fn value(choice: Choice, depth: usize) -> Value {
    match choice.pick("type", if depth < 3 { &TYPES[..] } else { &TYPES[..5] }) {
        "array" => (0..choice.below("length", 5))
            .map(|index| value(choice.at(index), depth + 1))
            .collect(),
        "object" => choice
            .subset("names", &["a", "b", "x1", "other"])
            .into_iter()
            .map(|name| (name, value(choice.at(name), depth + 1)))
            .collect(),
        kind => scalar(choice, kind),
    }
}

fn accepts(schema: &Schema, value: &Value) -> bool {
    matches!(schema, Schema::Json(schema) if schema.validate(value).is_ok())
}

#[test]
fn a_compatible_reader_accepts_the_writers_values() {
    check(|choice| schema(choice, 0));
}

#[test]
fn the_same_holds_with_unevaluated_properties_and_items() {
    check(|choice| {
        let kind = choice.pick("type", &["object", "object", "array"]);
        let mut schema = composed(choice, kind, 0);
        schema["$schema"] = json!("https://json-schema.org/draft/2020-12/schema");
        schema
    });
}

fn check(generate: fn(Choice) -> Value) {
    let mut values: Vec<_> = (0..400)
        .map(|seed| value(Choice::original_and_mutant(seed)[0], 0))
        .collect();
    values.sort_by_cached_key(Value::to_string);
    values.dedup();
    let (mut total, mut compatible, mut checked) = (0, 0, 0);
    for seed in seeds() {
        let texts = Choice::original_and_mutant(seed).map(generate);
        if texts[0] == texts[1] {
            continue;
        }
        let [a, b] = texts.map(|text| parse(Format::Json, text));
        for (writer, reader) in [(&a, &b), (&b, &a)] {
            assert!(
                refusals(writer, writer).is_empty(),
                "seed {seed}: {} cannot read itself",
                writer.canonical()
            );
            total += 1;
            if refusals(writer, reader).is_empty() {
                compatible += 1;
                for value in values.iter().filter(|value| accepts(writer, value)) {
                    assert!(
                        accepts(reader, value),
                        "seed {seed}\nwriter {}\nreader {}\nvalue {value}",
                        writer.canonical(),
                        reader.canonical()
                    );
                    checked += 1;
                }
            }
        }
    }
    println!("{total} pairs, {compatible} compatible, {checked} values");
    assert!((total / 10..total / 2).contains(&compatible) && checked > 5 * compatible);
}
