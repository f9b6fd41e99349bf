//! Compiles a JSON Schema into a Connect schema and a conversion plan.

use std::collections::HashSet;

use ottla_schema::json::JsonSchema;
use serde_json::Value as Json;

use super::convert::{Conversion, Node, Property};
use super::declared::{Declared, Place};
use super::keywords::{Keywords, items};
use crate::codec::Options;
use crate::codec::fault::{Fault, Result, fail};
use crate::codec::limits::{Budget, Depth};
use crate::codec::mapping::{self, GENERALIZED_ENUM};
use crate::converter::read_json;
use crate::data::{Logical, Schema, Type, Value};

const ENUM: &str = "io.confluent.connect.json.Enum";
const ONE_OF: &str = "io.confluent.connect.json.OneOf";
/// The field for the declared properties that have no name in the schema.
const OTHERS: &str = "additionalProperties";
/// The branches of a larger `anyOf` do not get each other's properties.
const SHARING_BRANCHES_MAX: usize = 16;

/// The schema is boxed to keep the frames of the recursion small.
type Compiled = (Box<Schema>, Node);

pub fn compile(source: &JsonSchema, options: &Options) -> Result<Compiled> {
    let mut compiler = Compiler {
        source,
        options,
        enclosing: Vec::new(),
        unions: 0,
        budget: Budget::for_schema(),
    };
    compiler.declared(Declared::certain(source.document()), Depth::SCHEMA)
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
    fn declared(&mut self, declared: Declared<'a>, depth: Depth) -> Result<Compiled> {
        let place = declared.place(self.source, &mut self.budget)?;
        self.schema(&place, depth)
    }

    fn schema(&mut self, place: &Place<'a>, depth: Depth) -> Result<Compiled> {
        ottla_budget::check();
        let keywords = &place.keywords;
        let identity = keywords.identity();
        let (mut schema, node) = if !identity.is_empty() && self.enclosing.contains(&identity) {
            untyped()
        } else {
            self.enclosing.push(identity);
            let members = self.members(place, depth.descend()?)?;
            self.enclosing.pop();
            self.union(members, !keywords.branches().is_empty())
        };
        self.annotate(&mut schema, &node, keywords)?;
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
    fn members(&mut self, place: &Place<'a>, depth: Depth) -> Result<Vec<Option<Compiled>>> {
        let keywords = &place.keywords;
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
                    "object" => Some(self.object(place, depth)),
                    "array" => Some(self.array(place, depth)),
                    _ => Some(self.scalar(name, keywords)),
                };
                members.push(member.transpose()?);
            }
            return Ok(members);
        }
        for branch in place.branches(SHARING_BRANCHES_MAX, &mut self.budget)? {
            let is_null = branch.keywords.types() == ["null"];
            members.push(
                (!is_null)
                    .then(|| self.schema(&branch, depth))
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

    fn array(&mut self, place: &Place<'a>, depth: Depth) -> Result<Compiled> {
        let declared = place.items(&mut self.budget)?;
        let (item, node) = self.declared(declared, depth)?;
        if place.keywords.text("connect.type") != Some("map") {
            return Ok((Schema::array(item).into(), Node::Array(node.into())));
        }
        if !item.fields.keys().eq(["key", "value"]) {
            return fail("the entries of a map need the properties key and value, in that order");
        }
        let schema = Schema::map(item.fields[0].clone(), item.fields[1].clone());
        Ok((schema.into(), Node::Entries(node.into(), item.into())))
    }

    fn object(&mut self, place: &Place<'a>, depth: Depth) -> Result<Compiled> {
        let keywords = &place.keywords;
        if keywords.properties().next().is_none() {
            return self.map(place, depth);
        }
        let required: HashSet<_> = keywords
            .all("required")
            .flat_map(items)
            .filter_map(Json::as_str)
            .collect();
        let all = place.properties(&mut self.budget)?;
        let mut schema = Box::new(Schema::new(Type::Struct));
        let mut properties = Vec::new();
        for (name, declared) in all.named {
            let (required, borrowed) = (required.contains(name), declared.is_borrowed());
            let (mut field, node) = self
                .declared(declared, depth)
                .map_err(|e| e.in_field(name))?;
            field.default.take_if(|_| borrowed);
            field.optional |=
                !required && (field.default.is_none() || self.options.optional_for_nonrequired);
            schema.fields.insert(name.into(), field.into());
            properties.push(Property {
                node,
                required,
                borrowed,
            });
        }
        let Some(others) = all.others else {
            return Ok((schema, Node::Object(properties, None)));
        };
        let (mut value, node) = self.declared(others, depth)?;
        value.optional = true;
        add_others(&mut schema, value);
        Ok((schema, Node::Object(properties, Some(node.into()))))
    }

    fn map(&mut self, place: &Place<'a>, depth: Depth) -> Result<Compiled> {
        let declared = place.values(&mut self.budget)?;
        let (value, node) = self.declared(declared, depth)?;
        if value.is_open() || place.keywords.get("patternProperties").is_some() {
            return Ok(untyped());
        }
        Ok((
            Schema::map(Schema::new(Type::String), value).into(),
            Node::Map(node.into()),
        ))
    }
}

fn add_others(schema: &mut Schema, value: Box<Schema>) {
    let mut name = OTHERS.to_owned();
    while schema.fields.contains_key(&name) {
        name.push('_');
    }
    let map = Schema::map(Schema::new(Type::String), value).optional();
    schema.fields.insert(name, map.into());
}
