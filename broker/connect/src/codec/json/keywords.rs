//! Reads the keywords of a JSON Schema together with those that it includes by `$ref` and `allOf`.

use std::collections::HashSet;

use ottla_schema::json::JsonSchema;
use serde_json::Value as Json;

use crate::codec::fault::Result;
use crate::codec::limits::Budget;

const NESTING: [&str; 5] = [
    "properties",
    "additionalProperties",
    "items",
    "oneOf",
    "anyOf",
];

/// The schemas that all apply to one value, outermost first.
pub struct Keywords<'a>(Vec<&'a Json>);

impl<'a> Keywords<'a> {
    pub fn of(
        source: &'a JsonSchema,
        schemas: &[&'a Json],
        budget: &mut Budget,
    ) -> Result<Keywords<'a>> {
        let mut pending: Vec<_> = schemas.iter().rev().copied().collect();
        let (mut parts, mut seen) = (Vec::new(), HashSet::new());
        while let Some(part) = pending.pop() {
            budget.values(1)?;
            if seen.insert(std::ptr::from_ref(part)) {
                parts.push(part);
                pending.extend(items(&part["allOf"]).iter().rev());
                pending.extend(source.resolve(part));
            }
        }
        Ok(Keywords(parts))
    }

    /// Identifies the parts that contain other schemas. If the same parts occur inside them, the schema is recursive.
    pub fn identity(&self) -> Vec<*const Json> {
        let nesting = self
            .0
            .iter()
            .filter(|part| NESTING.iter().any(|keyword| part.get(keyword).is_some()));
        nesting.map(|part| std::ptr::from_ref(*part)).collect()
    }

    pub fn parts(&self) -> impl Iterator<Item = &'a Json> {
        self.0.iter().copied()
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&'a Json) -> bool) {
        self.0.retain(|part| keep(part));
    }

    pub fn all(&self, keyword: &str) -> impl Iterator<Item = &'a Json> {
        self.0.iter().filter_map(move |part| part.get(keyword))
    }

    pub fn get(&self, keyword: &str) -> Option<&'a Json> {
        self.all(keyword).next()
    }

    pub fn text(&self, keyword: &str) -> Option<&'a str> {
        self.get(keyword)?.as_str()
    }

    pub fn properties(&self) -> impl Iterator<Item = (&'a String, &'a Json)> {
        self.all("properties").filter_map(Json::as_object).flatten()
    }

    pub fn branches(&self) -> &'a [Json] {
        self.get("oneOf").or(self.get("anyOf")).map_or(&[], items)
    }

    /// The schemas that apply only to some values.
    pub fn conditionals(&self) -> Vec<&'a Json> {
        let branches = self.all("oneOf").chain(self.all("anyOf")).flat_map(items);
        let dependent = self.all("dependencies").chain(self.all("dependentSchemas"));
        let dependent = dependent
            .filter_map(Json::as_object)
            .flat_map(|schemas| schemas.values());
        branches
            .chain(self.all("then"))
            .chain(self.all("else"))
            .chain(dependent)
            .collect()
    }

    /// The values of `const` or `enum`.
    pub fn constants(&self) -> &'a [Json] {
        self.get("const")
            .map(std::slice::from_ref)
            .or(self.get("enum").map(items))
            .unwrap_or_default()
    }

    /// The declared types, or else those that other keywords imply.
    pub fn types(&self) -> Vec<&'a str> {
        match self.get("type") {
            Some(Json::String(only)) => vec![only],
            Some(several) => items(several).iter().filter_map(Json::as_str).collect(),
            None if self.get("properties").is_some() => vec!["object"],
            None if self.get("items").is_some() => vec!["array"],
            None => {
                let mut types: Vec<_> = self.constants().iter().map(type_of).collect();
                types.sort_unstable();
                types.dedup();
                types
            }
        }
    }
}

pub fn items(json: &Json) -> &[Json] {
    json.as_array().map_or(&[], Vec::as_slice)
}

fn type_of(json: &Json) -> &'static str {
    match json {
        Json::Null => "null",
        Json::Bool(_) => "boolean",
        Json::Number(number) if number.is_i64() => "integer",
        Json::Number(_) => "number",
        Json::String(_) => "string",
        Json::Array(_) => "array",
        Json::Object(_) => "object",
    }
}
