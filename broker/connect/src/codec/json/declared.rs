//! Finds the properties and items that a JSON Schema declares, including those that only some values have.

use std::collections::{HashSet, VecDeque};

use indexmap::IndexMap;
use ottla_schema::json::JsonSchema;
use regex::{Regex, RegexBuilder};
use serde_json::Value as Json;

use super::keywords::{Keywords, items};
use crate::codec::fault::Result;
use crate::codec::limits::Budget;

/// The limit of a compiled `patternProperties` expression.
const PATTERN_BYTES: usize = 64 << 10;
/// A longer `enum` is not used to tell branches apart.
const TAG_VALUES_MAX: usize = 32;
const OTHER_PROPERTIES: [&str; 2] = ["additionalProperties", "unevaluatedProperties"];
const ITEMS: [&str; 5] = [
    "items",
    "prefixItems",
    "additionalItems",
    "unevaluatedItems",
    "contains",
];

/// A schema that applies to only some of the values in its place.
#[derive(Clone, Copy)]
struct Possible<'a> {
    schema: &'a Json,
    /// False if it is normal for a value to contradict it, as with `if`.
    gives_types: bool,
    /// Whether it belongs to another branch of an `anyOf`.
    borrowed: bool,
}

impl<'a> Possible<'a> {
    fn new(schema: &'a Json) -> Possible<'a> {
        Possible {
            schema,
            gives_types: true,
            borrowed: false,
        }
    }

    fn borrowed(schema: &'a Json) -> Possible<'a> {
        Possible {
            borrowed: true,
            ..Possible::new(schema)
        }
    }

    fn inner(self, schema: &'a Json) -> Possible<'a> {
        Possible { schema, ..self }
    }

    fn untyped(self, schema: &'a Json) -> Possible<'a> {
        Possible {
            gives_types: false,
            ..self.inner(schema)
        }
    }

    /// Its subschemas that apply to only some values.
    fn conditionals(self, keywords: &Keywords<'a>) -> Vec<Possible<'a>> {
        let typed = keywords.conditionals().into_iter().map(|s| self.inner(s));
        let tests = keywords.all("if").map(|s| self.untyped(s));
        typed.chain(tests).collect()
    }
}

/// The schemas of a property, an item or a branch.
#[derive(Default)]
pub struct Declared<'a> {
    certain: Vec<&'a Json>,
    possible: Vec<Possible<'a>>,
}

impl<'a> Declared<'a> {
    pub fn certain(schema: &'a Json) -> Declared<'a> {
        Declared {
            certain: vec![schema],
            possible: Vec::new(),
        }
    }

    pub fn is_borrowed(&self) -> bool {
        self.certain.is_empty()
            && !self.possible.is_empty()
            && self.possible.iter().all(|p| p.borrowed)
    }

    /// Without a certain schema, the type is that of the possible ones if they agree.
    pub fn place(mut self, source: &'a JsonSchema, budget: &mut Budget) -> Result<Place<'a>> {
        if self.certain.is_empty() {
            let borrowed = self.is_borrowed();
            let typed = self.possible.iter();
            let mut typed = typed.filter(|p| p.gives_types && p.borrowed == borrowed);
            if let Some(first) = typed.next()
                && typed.all(|other| other.schema == first.schema)
            {
                self.certain.push(first.schema);
            }
        }
        self.possible.retain(|p| !self.certain.contains(&p.schema));
        let keywords = Keywords::of(source, &self.certain, budget)?;
        let inherited = expand(source, &keywords, self.possible, budget)?;
        Ok(Place {
            source,
            keywords,
            inherited,
        })
    }
}

/// The schemas with all that they include, conditionally or not, except for the `known` ones.
fn expand<'a>(
    source: &'a JsonSchema,
    known: &Keywords<'a>,
    schemas: Vec<Possible<'a>>,
    budget: &mut Budget,
) -> Result<Vec<Possible<'a>>> {
    if schemas.is_empty() {
        return Ok(schemas);
    }
    let known: HashSet<_> = known.parts().map(std::ptr::from_ref).collect();
    let (mut pending, mut found, mut seen) = (VecDeque::from(schemas), Vec::new(), HashSet::new());
    while let Some(next) = pending.pop_front() {
        let mut keywords = Keywords::of(source, &[next.schema], budget)?;
        keywords.retain(|part| {
            let address = std::ptr::from_ref(part);
            !known.contains(&address) && seen.insert((address, next.gives_types, next.borrowed))
        });
        found.extend(keywords.parts().map(|part| next.inner(part)));
        pending.extend(next.conditionals(&keywords));
    }
    Ok(found)
}

/// Everything that describes the values in one place.
pub struct Place<'a> {
    source: &'a JsonSchema,
    pub keywords: Keywords<'a>,
    /// From the conditional parts of enclosing schemas.
    inherited: Vec<Possible<'a>>,
}

/// The members of an object.
pub struct Properties<'a> {
    pub named: IndexMap<&'a str, Declared<'a>>,
    /// Those that only `patternProperties`, `additionalProperties` or `unevaluatedProperties` declare.
    pub others: Option<Declared<'a>>,
}

impl<'a> Place<'a> {
    /// The certain parts come first. The `branches` are left out.
    fn parts(&self, branches: &[Json], budget: &mut Budget) -> Result<Vec<Possible<'a>>> {
        let mut conditionals = Possible::new(&Json::Null).conditionals(&self.keywords);
        let branches = branches.as_ptr_range();
        conditionals.retain(|p| !branches.contains(&std::ptr::from_ref(p.schema)));
        let mut parts: Vec<_> = self.keywords.parts().map(Possible::new).collect();
        parts.extend(expand(self.source, &self.keywords, conditionals, budget)?);
        parts.extend(&self.inherited);
        budget.values(parts.len())?;
        Ok(parts)
    }

    pub fn properties(&self, budget: &mut Budget) -> Result<Properties<'a>> {
        let mut named = IndexMap::<&str, Declared<'a>>::new();
        for (name, schema) in self.keywords.properties() {
            named.entry(name).or_default().certain.push(schema);
        }
        named.sort_by_cached_key(|_, declared| {
            let index = declared.certain[0]["connect.index"].as_u64();
            index.unwrap_or(u64::MAX)
        });
        let parts = self.parts(&[], budget)?;
        for part in &parts[self.keywords.parts().count()..] {
            for (name, schema) in entries(&part.schema["properties"]) {
                budget.values(1)?;
                let declared = named.entry(name).or_default();
                declared.possible.push(part.inner(schema));
            }
        }
        for part in &parts {
            let required = items(&part.schema["required"]);
            budget.values(required.len())?;
            for name in required.iter().filter_map(Json::as_str) {
                named.entry(name).or_default();
            }
        }
        let mut others = Declared::default();
        for part in &parts {
            for (pattern, schema) in unnamed(part.schema) {
                budget.values(named.len())?;
                let regex = pattern.map(|text| compile(text, budget)).transpose()?;
                let applies = |name: &str| match &regex {
                    Some(regex) => regex.as_ref().is_none_or(|regex| regex.is_match(name)),
                    None => part.schema["properties"].get(name).is_none(),
                };
                for (_, declared) in named.iter_mut().filter(|(name, _)| applies(name)) {
                    declared.possible.push(part.untyped(schema));
                }
                others.possible.push(part.untyped(schema));
            }
        }
        if self.keywords.get("patternProperties").is_none() {
            others.certain = self.keywords.all("additionalProperties").collect();
        }
        let others = Some(others).filter(|others| !others.possible.is_empty());
        Ok(Properties { named, others })
    }

    /// The values of an object without `properties`.
    pub fn values(&self, budget: &mut Budget) -> Result<Declared<'a>> {
        let mut possible = Vec::new();
        for part in self.parts(&[], budget)? {
            let named = entries(&part.schema["properties"]).map(|(_, schema)| schema);
            let all = named.chain(unnamed(part.schema).map(|(_, schema)| schema));
            possible.extend(all.map(|schema| part.inner(schema)));
        }
        let certain = self.keywords.all("additionalProperties").collect();
        budget.values(possible.len())?;
        Ok(refined(certain, possible))
    }

    pub fn items(&self, budget: &mut Budget) -> Result<Declared<'a>> {
        let mut possible = Vec::new();
        for part in self.parts(&[], budget)? {
            for schemas in ITEMS.iter().filter_map(|keyword| part.schema.get(keyword)) {
                let one = std::slice::from_ref(schemas);
                let schemas = schemas.as_array().map_or(one, Vec::as_slice);
                possible.extend(schemas.iter().map(|schema| part.inner(schema)));
            }
        }
        // The items of a tuple have no common type.
        let is_tuple = self.keywords.get("prefixItems").is_some();
        let certain = self.keywords.all("items");
        let certain = certain.filter(|items| items.is_object() && !is_tuple);
        budget.values(possible.len())?;
        Ok(refined(certain.collect(), possible))
    }

    /// A branch of an `anyOf` also has the properties of the branches that can match the same object. That is limited
    /// to `shared_max` branches, because the number of fields grows with its square.
    pub fn branches(&self, shared_max: usize, budget: &mut Budget) -> Result<Vec<Place<'a>>> {
        let branches = self.keywords.branches();
        let common = self.parts(branches, budget)?;
        let shares = self.keywords.get("oneOf").is_none() && branches.len() <= shared_max;
        let tags = branches.iter().filter(|_| shares);
        let tags = tags.map(|branch| Tags::of(self.source, branch, budget));
        let tags = tags.collect::<Result<Vec<_>>>()?;
        let mut places = Vec::new();
        for (index, branch) in branches.iter().enumerate() {
            let others = branches.iter().zip(&tags);
            let overlapping = others.filter(|(_, other)| tags[index].overlaps(other));
            let declared = Declared {
                certain: vec![branch],
                possible: overlapping.map(|(s, _)| Possible::borrowed(s)).collect(),
            };
            let mut place = declared.place(self.source, budget)?;
            budget.values(common.len())?;
            place.inherited.extend(&common);
            places.push(place);
        }
        Ok(places)
    }
}

/// Items and map values have a type only if it is certain, since each schema may apply to just some of them.
fn refined<'a>(certain: Vec<&'a Json>, mut possible: Vec<Possible<'a>>) -> Declared<'a> {
    if certain.is_empty() {
        possible.clear();
    }
    Declared { certain, possible }
}

fn entries(json: &Json) -> impl Iterator<Item = (&String, &Json)> {
    json.as_object().into_iter().flatten()
}

/// The schemas of properties that are not named, with their patterns. `true` and `{}` declare nothing.
fn unnamed(schema: &Json) -> impl Iterator<Item = (Option<&str>, &Json)> {
    let patterns = entries(&schema["patternProperties"]);
    let patterns = patterns.filter(|(_, schema)| **schema != Json::Bool(false));
    let others = OTHER_PROPERTIES.into_iter().map(|keyword| &schema[keyword]);
    let others = others.filter(|schema| entries(schema).next().is_some());
    patterns
        .map(|(pattern, schema)| (Some(pattern.as_str()), schema))
        .chain(others.map(|schema| (None, schema)))
}

/// `None` if the expression is too large or uses look-around. It may then match any name.
fn compile(pattern: &str, budget: &mut Budget) -> Result<Option<Regex>> {
    budget.bytes(PATTERN_BYTES / 16 + pattern.len())?;
    let regex = RegexBuilder::new(pattern).size_limit(PATTERN_BYTES).build();
    Ok(regex.ok())
}

/// What tells the objects of a branch from those of others.
struct Tags<'a> {
    /// The properties that have a `const` or `enum`.
    constants: IndexMap<&'a str, &'a [Json]>,
    /// Whether it forbids other properties.
    is_closed: bool,
}

impl<'a> Tags<'a> {
    fn of(source: &'a JsonSchema, branch: &'a Json, budget: &mut Budget) -> Result<Tags<'a>> {
        let keywords = Keywords::of(source, &[branch], budget)?;
        let mut constants = IndexMap::new();
        for (name, schema) in keywords.properties() {
            let values = Keywords::of(source, &[schema], budget)?.constants();
            if (1..=TAG_VALUES_MAX).contains(&values.len()) {
                constants.insert(name.as_str(), values);
            }
        }
        let forbids = |keyword: &&str| keywords.all(keyword).any(|s| *s == Json::Bool(false));
        Ok(Tags {
            constants,
            is_closed: OTHER_PROPERTIES.iter().any(forbids),
        })
    }

    fn overlaps(&self, other: &Tags<'a>) -> bool {
        let agrees = |(name, own): (&&str, &&[Json])| {
            let others = other.constants.get(*name);
            others.is_none_or(|others| own.iter().any(|value| others.contains(value)))
        };
        !self.is_closed && !other.is_closed && self.constants.iter().all(agrees)
    }
}
