//! Schemas that would exhaust the stack or take exponential time in a plain recursive comparison.

use ottla_schema::{Format, Schema};
use serde_json::{Value, json};

use super::{parse, refusals};

/// Each link of a chain uses the one before it twice, so there are 2^LINKS paths to the first.
const LINKS: usize = 2000;

/// The reasons for narrowing the first link, after checking that widening it is accepted. Uses a small stack.
fn narrowing(narrow: Schema, wide: Schema) -> Vec<String> {
    let compare = move || {
        assert_eq!(refusals(&narrow, &wide), [""; 0]);
        refusals(&wide, &narrow)
    };
    std::thread::Builder::new()
        .stack_size(512 << 10)
        .spawn(compare)
        .unwrap()
        .join()
        .unwrap()
}

#[test]
fn branches_under_unevaluated_properties_cannot_multiply() {
    let next = |index: usize, name: &str| json!({"properties": {format!("{name}{index}"): {}}, "anyOf": [{"$ref": format!("#/$defs/{}", index + 1)}]});
    let mut levels: serde_json::Value = (0..40)
        .map(|index| {
            (
                index.to_string(),
                json!({"anyOf": [next(index, "a"), next(index, "b")]}),
            )
        })
        .collect();
    levels["40"] = json!({"type": "object"});
    let schema = json!({"$schema": "https://json-schema.org/draft/2020-12/schema", "$ref": "#/$defs/0", "$defs": levels,
        "unevaluatedProperties": false});
    let schema = parse(Format::Json, schema);
    assert_eq!(refusals(&schema, &schema), ["COMPARISON_TOO_COMPLEX #/"]);
}

#[test]
fn a_long_chain_of_shared_avro_records() {
    // The field that defines the records has a different name in each schema, so the comparison starts at the last link.
    let chain = |leaf: &str| {
        let link = |index: usize| {
            let previous = index
                .checked_sub(1)
                .map_or(leaf.to_owned(), |index| format!("R{index}"));
            json!({"type": "record", "name": format!("R{index}"), "fields": [{"name": "l", "type": previous}, {"name": "r", "type": previous}]})
        };
        let links: Value = [json!("null")]
            .into_iter()
            .chain((0..=LINKS).map(link))
            .collect();
        let fields = json!([{"name": leaf, "type": links, "default": null}, {"name": "last", "type": format!("R{LINKS}")}]);
        parse(
            Format::Avro,
            json!({"type": "record", "name": "Chain", "fields": fields}),
        )
    };
    let found = narrowing(chain("int"), chain("long"));
    assert!(
        found[0].starts_with("TYPE_MISMATCH /fields/1/type/fields/0") && found[0].len() < 1100,
        "{found:?}"
    );
}

#[test]
fn a_long_cycle_of_shared_protobuf_messages() {
    let chain = |extra: &str| {
        let links: String = (1..=LINKS)
            .rev()
            .map(|index| {
                format!(
                    "message M{index} {{ M{0} l = 1; M{0} r = 2; }}\n",
                    index - 1
                )
            })
            .collect();
        parse(
            Format::Protobuf,
            format!(
                "syntax = 'proto3'; {links} message M0 {{ oneof o {{ M{LINKS} last = 1; {extra} }} }}"
            ),
        )
    };
    assert_eq!(
        narrowing(chain(""), chain("bool end = 2;")),
        ["ONEOF_FIELD_REMOVED #/M0/o/2"]
    );
}

#[test]
fn a_long_cycle_of_shared_json_definitions() {
    let reference = |index: usize| json!({"$ref": format!("#/definitions/{index}")});
    let chain = |leaf: &str| {
        let link =
            |index| json!({"properties": {"l": reference(index - 1), "r": reference(index - 1)}});
        let mut links: Value = (1..=LINKS)
            .map(|index| (index.to_string(), link(index)))
            .collect();
        links["0"] = json!({"properties": {"last": reference(LINKS), "leaf": {"type": leaf}}});
        parse(
            Format::Json,
            json!({"items": reference(LINKS), "definitions": links}),
        )
    };
    let found = narrowing(chain("integer"), chain("number"));
    assert!(
        found.len() == 1 && found[0].ends_with("/properties/l/properties/leaf"),
        "{found:?}"
    );
}

fn alternatives(tags: impl Iterator<Item = usize>) -> Schema {
    parse(
        Format::Json,
        json!({"oneOf": tags.map(|tag| json!({"const": tag})).collect::<Value>()}),
    )
}

#[test]
fn a_wide_union_can_grow_and_be_reordered() {
    assert!(refusals(&alternatives(1..2000), &alternatives(0..2001)).is_empty());
    assert!(refusals(&alternatives(0..200), &alternatives((0..200).rev())).is_empty());
}

#[test]
fn exceeding_the_step_limit_is_a_refusal() {
    let patterns: Value = (0..500)
        .map(|index| (format!("^p{index}$"), json!({})))
        .collect();
    let old = parse(Format::Json, json!({"properties": {"name": {}}}));
    let new = parse(Format::Json, json!({"patternProperties": patterns}));
    assert_eq!(refusals(&old, &new), ["COMPARISON_TOO_COMPLEX #/"]);
}

#[test]
fn a_truncated_list_of_reasons_says_so() {
    let names: Value = (0..150).map(|index| index.to_string()).collect();
    let [old, new] =
        [json!([]), names].map(|names| parse(Format::Json, json!({"required": names})));
    assert_eq!(refusals(&old, &new)[100..], ["MORE_DIFFERENCES #/"]);
}
