//! Compiles a JSON Schema into a Connect schema and a conversion plan.

use std::collections::HashSet;

use indexmap::IndexMap;
use ottla_schema::json::JsonSchema;
use serde_json::Value as Json;

use super::convert::{Conversion, Node, Property};
use super::keywords::{Keywords, items};
use crate::codec::Options;
use crate::codec::fault::{Fault, Result, fail};
use crate::codec::limits::{Budget, Depth};
use crate::codec::mapping::{self, GENERALIZED_ENUM};
use crate::converter::read_json;
use crate::data::{Logical, Schema, Type, Value};

const ENUM: &str = "io.confluent.connect.json.Enum";
const ONE_OF: &str = "io.confluent.connect.json.OneOf";

/// The schema is boxed to keep the frames of the recursion small.
type Compiled = (Box<Schema>, Node);
/// For each property, the schemas that apply to it.
type Properties<'a> = IndexMap<&'a str, Vec<&'a Json>>;

pub fn compile(source: &JsonSchema, options: &Options) -> Result<Compiled> {
    let mut compiler = Compiler {
        source,
        options,
        enclosing: Vec::new(),
        unions: 0,
        budget: Budget::for_schema(),
    };
    compiler.schema(&[source.document()], Depth::SCHEMA)
}

struct Compiler<'a> {
    source: &'a JsonSchema,
    options: &'a Options,
    /// The identities of the schemas that are being compiled.
    enclosing: Vec<Vec<*const Json>>,
    unions: usize,
    budget: Budget,
}

fn untyped() -> Compiled {
    (Schema::open().optional().into(), Node::Any)
}

impl<'a> Compiler<'a> {
    fn keywords(&mut self, schemas: &[&'a Json]) -> Result<Keywords<'a>> {
        Keywords::of(self.source, schemas, &mut self.budget)
    }

    fn schema(&mut self, schemas: &[&'a Json], depth: Depth) -> Result<Compiled> {
        ottla_budget::check();
        let keywords = self.keywords(schemas)?;
        let identity = keywords.identity();
        let (mut schema, node) = if !identity.is_empty() && self.enclosing.contains(&identity) {
            untyped()
        } else {
            self.enclosing.push(identity);
            let members = self.members(&keywords, depth.descend()?)?;
            self.enclosing.pop();
            self.union(members, !keywords.branches().is_empty())
        };
        self.annotate(&mut schema, &node, &keywords)?;
        self.budget.schema(&schema)?;
        Ok((schema, node))
    }

    fn annotate(
        &mut self,
        schema: &mut Schema,
        node: &Node,
        keywords: &Keywords<'a>,
    ) -> Result<()> {
        if schema.name.is_none() {
            schema.name = keywords.text("title").map(str::to_owned);
        }
        if let Some(description) = keywords.text("description") {
            schema.doc = Some(description.into());
        }
        mapping::annotate(schema, |keyword| keywords.get(keyword));
        if let Some(default) = keywords.get("default").filter(|default| !default.is_null()) {
            let default = self.literal(default)?;
            let mut conversion = Conversion {
                budget: &mut self.budget,
                keep_nulls: true,
            };
            // A default need not be valid under its schema.
            schema.default = conversion
                .value(node, &schema.clone().into(), default, Depth::SCHEMA)
                .ok();
        }
        Ok(())
    }

    fn literal(&mut self, json: &Json) -> Result<Value> {
        let text = json.to_string();
        self.budget.bytes(size_of::<Value>() + text.len())?;
        read_json(text.as_bytes()).map_err(|e| Fault::new(e.to_string()))
    }

    /// The types that a value may have. `None` is null.
    fn members(&mut self, keywords: &Keywords<'a>, depth: Depth) -> Result<Vec<Option<Compiled>>> {
        self.budget.values(keywords.constants().len())?;
        let types = keywords.types();
        // Branches beside a complete type only constrain it.
        let is_complete = types.iter().any(|name| match *name {
            "object" => keywords.properties().next().is_some(),
            "array" => keywords.get("items").is_some(),
            name => name != "null",
        });
        let mut members = Vec::new();
        if is_complete || keywords.branches().is_empty() {
            for name in types {
                let member = match name {
                    "null" => None,
                    "object" => Some(self.object(keywords, depth)),
                    "array" => Some(self.array(keywords, depth)),
                    _ => Some(self.scalar(name, keywords)),
                };
                members.push(member.transpose()?);
            }
            return Ok(members);
        }
        for branch in keywords.branches() {
            let is_null = self.keywords(&[branch])?.types() == ["null"];
            members.push(
                (!is_null)
                    .then(|| self.schema(&[branch], depth))
                    .transpose()?,
            );
        }
        members.extend(types.contains(&"null").then_some(None));
        Ok(members)
    }

    fn union(&mut self, members: Vec<Option<Compiled>>, has_branches: bool) -> Compiled {
        let nullable = members
            .iter()
            .any(|member| member.as_ref().is_none_or(|(schema, _)| schema.optional));
        let mut members: Vec<_> = members.into_iter().flatten().collect();
        if members.iter().all(|(schema, _)| schema.is_open()) {
            return untyped();
        }
        if members.len() == 1
            && (nullable || !has_branches || self.options.flatten_singleton_unions)
        {
            members[0].0.optional = nullable;
            return members.remove(0);
        }
        let (mut schema, prefix) = if self.options.generalized_sum_types {
            (
                mapping::generalized_union(format!("connect_union_{}", self.unions)),
                "connect_union_field_".into(),
            )
        } else {
            (
                Schema::new(Type::Struct).named(ONE_OF),
                format!("{ONE_OF}.field."),
            )
        };
        self.unions += 1;
        let mut nodes = Vec::new();
        for (index, (mut member, node)) in members.into_iter().enumerate() {
            // A default would make an unset member look set.
            member.default = None;
            schema = schema.field(format!("{prefix}{index}"), member.optional());
            nodes.push(node);
        }
        (schema.with_optional(nullable).into(), Node::Union(nodes))
    }

    fn scalar(&mut self, name: &str, keywords: &Keywords<'a>) -> Result<Compiled> {
        let logical = Logical::ALL
            .into_iter()
            .find(|logical| keywords.text("title") == Some(logical.schema_name()));
        let declared = keywords
            .text("connect.type")
            .and_then(Type::from_name)
            .filter(|kind| kind.is_primitive());
        let constants = keywords.constants();
        let schema = match (logical, declared, name) {
            (Some(logical), ..) => Schema::logical(logical),
            (_, Some(kind), _) => Schema::new(kind),
            (.., "boolean") => Schema::new(Type::Boolean),
            (.., "integer") => Schema::new(Type::Int64),
            (.., "number") => Schema::new(Type::Float64),
            _ if constants.is_empty() => Schema::new(Type::String),
            _ => {
                let key = if self.options.generalized_sum_types {
                    GENERALIZED_ENUM
                } else {
                    ENUM
                };
                let symbols = constants.iter().filter_map(Json::as_str);
                mapping::enumeration(
                    Type::String,
                    key,
                    "",
                    symbols.map(|symbol| (symbol.into(), symbol.into())),
                )
            }
        };
        let constants = constants.iter().map(|constant| self.literal(constant));
        Ok((
            schema.into(),
            Node::Scalar(constants.collect::<Result<_>>()?),
        ))
    }

    fn array(&mut self, keywords: &Keywords<'a>, depth: Depth) -> Result<Compiled> {
        // The items of a tuple have no common type.
        let is_tuple = keywords.get("prefixItems").is_some();
        let schemas: Vec<_> = keywords
            .all("items")
            .filter(|items| items.is_object() && !is_tuple)
            .collect();
        let (item, node) = self.schema(&schemas, depth)?;
        if keywords.text("connect.type") != Some("map") {
            return Ok((Schema::array(item).into(), Node::Array(node.into())));
        }
        if !item.fields.keys().eq(["key", "value"]) {
            return fail("the entries of a map need the properties key and value, in that order");
        }
        let schema = Schema::map(item.fields[0].clone(), item.fields[1].clone());
        Ok((schema.into(), Node::Entries(node.into(), item.into())))
    }

    fn object(&mut self, keywords: &Keywords<'a>, depth: Depth) -> Result<Compiled> {
        if keywords.properties().next().is_none() {
            return self.map(keywords, depth);
        }
        let required: HashSet<_> = keywords
            .all("required")
            .flat_map(items)
            .filter_map(Json::as_str)
            .collect();
        self.budget.values(required.len())?;
        let mut schema = Box::new(Schema::new(Type::Struct));
        let mut properties = Vec::new();
        for (name, schemas) in self.properties(keywords)? {
            let (mut field, node) = self.schema(&schemas, depth).map_err(|e| e.in_field(name))?;
            let required = required.contains(name);
            field.optional |=
                !required && (field.default.is_none() || self.options.optional_for_nonrequired);
            schema.fields.insert(name.into(), field.into());
            properties.push(Property { node, required });
        }
        Ok((schema, Node::Object(properties)))
    }

    fn map(&mut self, keywords: &Keywords<'a>, depth: Depth) -> Result<Compiled> {
        let schemas: Vec<_> = keywords.all("additionalProperties").collect();
        let (value, node) = self.schema(&schemas, depth)?;
        if value.is_open() || keywords.get("patternProperties").is_some() {
            return Ok(untyped());
        }
        Ok((
            Schema::map(Schema::new(Type::String), value).into(),
            Node::Map(node.into()),
        ))
    }

    /// Includes the properties that only some objects have. One that they define differently is untyped.
    fn properties(&mut self, keywords: &Keywords<'a>) -> Result<Properties<'a>> {
        let mut properties = Properties::new();
        for (name, schema) in keywords.properties() {
            properties.entry(name).or_default().push(schema);
        }
        properties.sort_by_cached_key(|_, schemas| {
            schemas[0]["connect.index"].as_u64().unwrap_or(u64::MAX)
        });
        let unconditional = properties.len();
        for (name, schema) in self.keywords(&keywords.conditionals())?.properties() {
            self.budget.values(1)?;
            let entry = properties.entry(name);
            let is_conditional = entry.index() >= unconditional;
            entry
                .or_insert(vec![schema])
                .retain(|other| !is_conditional || *other == schema);
        }
        Ok(properties)
    }
}
