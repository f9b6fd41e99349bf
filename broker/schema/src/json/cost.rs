//! Bounds the work of `boon`, which has no limits of its own, before it runs.

use regex::RegexBuilder;
use serde_json::Value;

use super::{
    documents::Documents,
    keywords::{children, items, members},
};
use crate::{
    SchemaError,
    limits::{self, Budget},
};

/// Compilation takes quadratic time.
const MAX_SUBSCHEMAS: usize = 20_000;
const MAX_PATTERN_MEMORY: usize = 256 << 20;
/// Subschemas applied inside one another.
const MAX_DEPTH: usize = 256;

pub(super) fn check_schema(subschemas: &[&Value]) -> Result<(), SchemaError> {
    limits::check("the number of subschemas", subschemas.len(), MAX_SUBSCHEMAS)?;
    let mut memory = Budget::new(
        "the size in bytes of the compiled patterns",
        MAX_PATTERN_MEMORY,
    );
    for node in subschemas {
        for pattern in members(&node["patternProperties"])
            .map(|(key, _)| key.as_str())
            .chain(node["pattern"].as_str())
        {
            // boon copies and parses the pattern again for each escape that it translates.
            memory.spend(
                pattern
                    .len()
                    .saturating_mul(pattern.matches('\\').count() + 1)
                    .saturating_mul(64),
            )?;
            // These classes are ASCII in JSON Schema, and far larger in `regex`.
            let ascii = pattern.replace("\\w", "\\s").replace("\\d", "\\s");
            let fits = |size: &usize| {
                ottla_budget::compile_regex(&ascii, || {
                    RegexBuilder::new(&ascii).size_limit(*size).build()
                })
                .is_ok()
            };
            memory.spend(
                [16 << 10, 128 << 10, 1 << 20]
                    .into_iter()
                    .find(fits)
                    .unwrap_or(10 << 20),
            )?;
        }
    }
    ottla_budget::expect(memory.used);
    Ok(())
}

/// Visits every pair of a subschema and a part of `value` that validation might visit.
pub(super) fn check_value(documents: &Documents, value: &Value) -> Result<(), SchemaError> {
    visit(
        documents,
        documents.root(),
        value,
        1,
        &mut Budget::validation_steps(),
    )
}

fn visit(
    documents: &Documents,
    node: &Value,
    value: &Value,
    depth: usize,
    steps: &mut Budget,
) -> Result<(), SchemaError> {
    limits::check("the validation depth", depth, MAX_DEPTH)?;
    let scanned = width(value)
        + members(node)
            .map(|(_, argument)| 1 + width(argument))
            .sum::<usize>();
    // Each error that boon collects holds its whole path, so deep steps cost more.
    steps.spend(1 + depth / 16 + scanned / 32)?;
    let mut apply = |node: &Value, value: &Value| visit(documents, node, value, depth + 1, steps);
    if let Some(target) = documents.resolve(node) {
        apply(target, value)?;
    }
    for (keyword, argument) in members(node) {
        if keyword == "properties" {
            members(value).try_for_each(|(name, member)| {
                argument
                    .get(name)
                    .map_or(Ok(()), |child| apply(child, member))
            })?;
            continue;
        }
        for (position, child) in children(keyword, argument).into_iter().enumerate() {
            match keyword.as_str() {
                "items" | "prefixItems" if argument.is_array() => value
                    .get(position)
                    .map_or(Ok(()), |item| apply(child, item)),
                "items" | "additionalItems" | "unevaluatedItems" | "contains" => {
                    items(value).iter().try_for_each(|item| apply(child, item))
                }
                "additionalProperties" | "unevaluatedProperties" => members(value)
                    .filter(|(name, _)| node["properties"].get(name).is_none())
                    .try_for_each(|(_, member)| apply(child, member)),
                "patternProperties" => {
                    members(value).try_for_each(|(_, member)| apply(child, member))
                }
                "propertyNames" => {
                    members(value).try_for_each(|(name, _)| apply(child, &name.as_str().into()))
                }
                _ => apply(child, value),
            }?;
        }
    }
    Ok(())
}

/// The relative cost of scanning a value without descending into it.
fn width(value: &Value) -> usize {
    match value {
        Value::Array(items) => items.len(),
        Value::Object(members) => members.len(),
        Value::String(text) => text.len() / 32,
        _ => 0,
    }
}
