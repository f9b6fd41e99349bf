//! What `unevaluatedProperties` and `unevaluatedItems` leave alone: whatever the schema, or a subschema that applies to
//! the same value, declares (JSON Schema 2020-12, section 11).

use std::{
    collections::{BTreeMap, HashSet},
    ptr,
};

use ottla_schema::json::JsonSchema;
use serde_json::Value;

/// The pattern that stands for `additionalProperties`.
pub const EVERY_NAME: &str = "";

#[derive(Clone, Default)]
pub struct Evaluated<'a> {
    /// Each with the places that declare it, sorted. A place is a hash of the conditional keywords that lead to it.
    pub names: BTreeMap<&'a str, Vec<u64>>,
    pub patterns: BTreeMap<&'a str, Vec<u64>>,
    /// For each subschema: the number of leading items, or `usize::MAX` for all.
    pub items: Vec<usize>,
}

impl<'a> Evaluated<'a> {
    /// Adds what `root` evaluates in every valid value, or with `branches`, in any. Returns the work done.
    /// The `unevaluated*` keywords of `asker` do not count.
    pub fn add(
        &mut self,
        schema: &'a JsonSchema,
        root: &'a Value,
        asker: &Value,
        branches: bool,
    ) -> usize {
        let (mut pending, mut seen, mut work) = (vec![(root, 0_u64)], HashSet::new(), 0);
        while let Some((value, place)) = pending.pop() {
            ottla_budget::check();
            work += 1;
            if !seen.insert(ptr::from_ref(value)) {
                continue;
            }
            let has = |keyword: &str| value.get(keyword).is_some();
            let keys = |keyword: &str| value[keyword].as_object().into_iter().flatten();
            let list = |keyword: &str| value[keyword].as_array().into_iter().flatten();
            for (set, keyword) in [
                (&mut self.names, "properties"),
                (&mut self.patterns, "patternProperties"),
            ] {
                for (key, _) in keys(keyword) {
                    set.entry(key.as_str()).or_default().push(place);
                    work += 1;
                }
            }
            let is_nested = !ptr::eq(value, asker);
            if has("additionalProperties") || (is_nested && has("unevaluatedProperties")) {
                self.patterns.entry(EVERY_NAME).or_default().push(place);
            }
            let has_rest = match value["items"] {
                Value::Array(_) => has("additionalItems"),
                _ => has("items"),
            };
            let tuple = list("prefixItems").count().max(list("items").count());

            if has_rest || (is_nested && has("unevaluatedItems")) || (branches && has("contains")) {
                self.items.push(usize::MAX);
            } else {
                self.items.push(tuple);
            }
            let certain = schema.resolve(value).into_iter().chain(list("allOf"));
            pending.extend(certain.map(|member| (member, place)));
            if branches {
                let alternatives = list("anyOf").chain(list("oneOf")).map(|member| (member, 1));
                let dependent = keys("dependentSchemas").map(|(_, member)| (member, 2));
                let conditions = ["if", "then", "else"].into_iter().zip(3..);
                let conditions = conditions.filter_map(|(k, step)| Some((value.get(k)?, step)));
                for (member, step) in alternatives.chain(dependent).chain(conditions) {
                    pending.push((member, place.wrapping_mul(7).wrapping_add(step)));
                }
            }
        }
        let places = self.names.values_mut().chain(self.patterns.values_mut());
        places.for_each(|places| places.sort_unstable());
        work + self.items.len()
    }

    /// The names and patterns that `other` lacks.
    pub fn without(&self, other: &Evaluated<'a>) -> Evaluated<'a> {
        let (mut names, mut patterns) = (self.names.clone(), self.patterns.clone());
        names.retain(|name, _| !other.names.contains_key(name));
        patterns.retain(|pattern, _| !other.patterns.contains_key(pattern));
        Evaluated {
            names,
            patterns,
            items: Vec::new(),
        }
    }

    pub fn size(&self) -> usize {
        self.names.len() + self.patterns.len()
    }
}
