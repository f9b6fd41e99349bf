//! Gives parsed JSON values their Connect types.

use std::collections::HashSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::codec::fault::{Fault, Result, fail};
use crate::codec::limits::{Budget, Depth};
use crate::codec::mapping::{self, Integer, element};
use crate::data::{Decimal, Map, Schema, SchemaRef, Struct, Type, Value};

/// How to convert one value. The conversion walks the nodes and the Connect schema together.
pub enum Node {
    Any,
    /// With the values of `const` or `enum`, which distinguish the branches of a union.
    Scalar(Vec<Value>),
    Array(Box<Node>),
    Map(Box<Node>),
    /// A map that is written as an array of objects with this schema.
    Entries(Box<Node>, SchemaRef),
    /// If it keeps the other properties too, they are a map in the last field, and the node is that of its values.
    Object(Vec<Property>, Option<Box<Node>>),
    Union(Vec<Node>),
}

pub struct Property {
    pub node: Node,
    pub required: bool,
    /// Only another branch of the union declares it, so it has no part in the choice of the branch.
    pub borrowed: bool,
}

/// The addresses of the non-null values in a payload that a conversion keeps.
type Kept = HashSet<*const Value>;

pub struct Conversion<'a> {
    pub budget: &'a mut Budget,
    /// Whether a nullable value stays null although it has a default.
    pub keep_nulls: bool,
}

impl Conversion<'_> {
    pub fn value(
        &mut self,
        node: &Node,
        schema: &SchemaRef,
        value: Value,
        depth: Depth,
    ) -> Result<Value> {
        let depth = depth.descend()?;
        match (node, value) {
            (_, Value::Null) if schema.optional && self.keep_nulls => Ok(Value::Null),
            (_, Value::Null) => self.missing(schema),
            (Node::Any, value) => Ok(value),
            (Node::Scalar(_), text @ Value::String(_)) if schema.kind == Type::String => Ok(text),
            (Node::Scalar(_), value) => scalar(schema, &value),
            (Node::Array(item), Value::Array(items)) => self
                .items(item, element(schema), items, depth)
                .map(Value::Array),
            (Node::Entries(item, entry), Value::Array(items)) => {
                mapping::map_value(entry.fields[0].kind, self.items(item, entry, items, depth)?)
            }
            (Node::Map(item), Value::Map(map)) => self.map(item, schema, map, depth),
            (Node::Object(properties, others), Value::Map(map)) => {
                self.object(properties, others.as_deref(), schema, map, depth)
            }
            (Node::Union(members), value) => {
                let Some(index) = self.choose(members, schema, &value)? else {
                    return fail(format!(
                        "the {} matches no branch of the union",
                        json_type(&value)
                    ));
                };
                let value = self.value(&members[index], &schema.fields[index], value, depth)?;
                mapping::union_value(schema, index, value, self.budget)
            }
            (_, value) => Err(mismatch(schema, &value)),
        }
    }

    fn missing(&mut self, schema: &Schema) -> Result<Value> {
        match &schema.default {
            Some(default) => self.budget.copy(default),
            None if schema.optional => Ok(Value::Null),
            None => fail("the required value is missing or null"),
        }
    }

    fn items(
        &mut self,
        node: &Node,
        schema: &SchemaRef,
        mut items: Vec<Value>,
        depth: Depth,
    ) -> Result<Vec<Value>> {
        for (index, item) in items.iter_mut().enumerate() {
            *item = self
                .value(node, schema, take(item), depth)
                .map_err(|e| e.in_item(index))?;
        }
        Ok(items)
    }

    fn map(&mut self, node: &Node, schema: &Schema, mut map: Map, depth: Depth) -> Result<Value> {
        for (key, value) in &mut map {
            *value = self
                .value(node, element(schema), take(value), depth)
                .map_err(|e| e.in_field(key))?;
        }
        Ok(Value::Map(map))
    }

    fn object(
        &mut self,
        properties: &[Property],
        others: Option<&Node>,
        schema: &SchemaRef,
        mut map: Map,
        depth: Depth,
    ) -> Result<Value> {
        self.budget.values(properties.len())?;
        let mut values = Vec::with_capacity(properties.len());
        for (property, (name, field)) in properties.iter().zip(&schema.fields) {
            let value = match map.get_mut(name) {
                Some(value) => self.value(&property.node, field, take(value), depth),
                None => self.missing(field),
            };
            values.push(value.map_err(|e| e.in_field(name))?);
        }
        if let Some(others) = others {
            let last = properties.len();
            map.retain(|name, _| schema.fields.get_index_of(name).is_none_or(|at| at == last));
            values.push(match map.is_empty() {
                true => Value::Null,
                false => self.map(others, &schema.fields[last], map, depth)?,
            });
        }
        Ok(Value::Struct(Struct::of(schema.clone(), values)))
    }

    /// The index of the best branch that keeps everything that a matching branch declares.
    fn choose(
        &mut self,
        members: &[Node],
        schema: &Schema,
        value: &Value,
    ) -> Result<Option<usize>> {
        if !matches!(value, Value::Map(_) | Value::Array(_)) {
            return Ok(self.best(members, schema, value)?.map(|(index, _)| index));
        }
        let mut matching = self.matching(members, schema, value)?;
        if matching.len() <= 1 {
            return Ok(matching.pop().map(|(index, _)| index));
        }
        matching.sort_by_key(|(_, score)| std::cmp::Reverse(*score));
        let (mut declared, mut counts) = (Kept::new(), Vec::new());
        for (index, _) in matching {
            let mut kept = Kept::new();
            self.kept(&members[index], &schema.fields[index], value, &mut kept)?;
            counts.push((index, kept.len()));
            declared.extend(kept);
        }
        match counts.iter().find(|(_, count)| *count == declared.len()) {
            Some((index, _)) => Ok(Some(*index)),
            None => fail(
                "the value matches several branches of the union, and none has all of its declared properties",
            ),
        }
    }

    /// The index and score of each branch that matches.
    fn matching(
        &mut self,
        members: &[Node],
        schema: &Schema,
        value: &Value,
    ) -> Result<Vec<(usize, usize)>> {
        let mut matching = Vec::new();
        for (index, (node, member)) in members.iter().zip(schema.fields.values()).enumerate() {
            matching.extend(self.score(node, member, value)?.map(|score| (index, score)));
        }
        Ok(matching)
    }

    fn kept(&mut self, node: &Node, schema: &Schema, value: &Value, kept: &mut Kept) -> Result<()> {
        if value.is_null() {
            return Ok(());
        }
        self.budget.bytes(size_of::<usize>())?;
        kept.insert(std::ptr::from_ref(value));
        let (inner, inner_schema): (&Node, &Schema) = match (node, value) {
            (Node::Any, _) => (node, schema),
            (Node::Array(item), Value::Array(_)) | (Node::Map(item), Value::Map(_)) => {
                (item, element(schema))
            }
            (Node::Entries(item, entry), Value::Array(_)) => (item, entry),
            (Node::Object(properties, others), Value::Map(map)) => {
                for (name, value) in map {
                    let at = schema.fields.get_index_of(name);
                    match (at.filter(|at| *at < properties.len()), others) {
                        (Some(at), _) => {
                            self.kept(&properties[at].node, &schema.fields[at], value, kept)?;
                        }
                        (None, Some(others)) => {
                            let values = element(&schema.fields[properties.len()]);
                            self.kept(others, values, value, kept)?;
                        }
                        (None, None) => {}
                    }
                }
                return Ok(());
            }
            (Node::Union(members), _) => {
                for (index, _) in self.matching(members, schema, value)? {
                    self.kept(&members[index], &schema.fields[index], value, kept)?;
                }
                return Ok(());
            }
            _ => return Ok(()),
        };
        let mut keep = |value: &Value| self.kept(inner, inner_schema, value, kept);
        match value {
            Value::Array(items) => items.iter().try_for_each(&mut keep),
            Value::Map(map) => map.values().try_for_each(&mut keep),
            _ => Ok(()),
        }
    }

    /// The index and score of the first branch with the highest score.
    fn best(
        &mut self,
        members: &[Node],
        schema: &Schema,
        value: &Value,
    ) -> Result<Option<(usize, usize)>> {
        let mut best = None;
        for (index, (node, member)) in members.iter().zip(schema.fields.values()).enumerate() {
            let score = self.score(node, member, value)?;
            if score > best.map(|(_, score)| score) {
                best = score.map(|score| (index, score));
            }
        }
        Ok(best)
    }

    /// How many of the nested values the schema describes, or `None` if the value does not match it.
    fn score(&mut self, node: &Node, schema: &Schema, value: &Value) -> Result<Option<usize>> {
        // This allocates little, but the budget also limits its time.
        self.budget
            .bytes(size_of::<usize>() + schema.fields.len())?;
        match (node, value) {
            (_, Value::Null) => Ok((schema.optional || schema.default.is_some()).then_some(1)),
            (Node::Any, _) => Ok(Some(0)),
            (Node::Scalar(constants), _) => {
                self.budget
                    .bytes(constants.len() + value.as_str().map_or(0, str::len))?;
                let equals = |constant| {
                    constant == value
                        || exact(constant)
                            .zip(exact(value))
                            .is_some_and(|(a, b)| a.compare(&b).is_eq())
                };
                let is_allowed = constants.is_empty() || constants.iter().any(equals);
                Ok((is_allowed && scalar(schema, value).is_ok()).then_some(1))
            }
            (Node::Array(item), Value::Array(items)) => {
                self.total(items.iter().map(|v| (&**item, element(schema), v)))
            }
            (Node::Entries(item, entry), Value::Array(items)) => {
                self.total(items.iter().map(|v| (&**item, entry, v)))
            }
            (Node::Map(item), Value::Map(map)) => {
                self.total(map.values().map(|v| (&**item, element(schema), v)))
            }
            (Node::Object(properties, _), Value::Map(map)) => {
                let fields = properties.iter().zip(&schema.fields);
                let fields = fields.filter(|(property, _)| !property.borrowed);
                if fields
                    .clone()
                    .any(|(property, (name, _))| property.required && !map.contains_key(name))
                {
                    return Ok(None);
                }
                self.total(fields.filter_map(|(property, (name, field))| {
                    Some((&property.node, field, map.get(name)?))
                }))
            }
            (Node::Union(members), _) => {
                Ok(self.best(members, schema, value)?.map(|(_, score)| score))
            }
            _ => Ok(None),
        }
    }

    fn total<'v>(
        &mut self,
        nested: impl Iterator<Item = (&'v Node, &'v SchemaRef, &'v Value)>,
    ) -> Result<Option<usize>> {
        let mut total = 1;
        for (node, schema, value) in nested {
            match self.score(node, schema, value)? {
                Some(score) => total += score.max(1),
                None => return Ok(None),
            }
        }
        Ok(Some(total))
    }
}

fn take(value: &mut Value) -> Value {
    std::mem::replace(value, Value::Null)
}

fn scalar(schema: &Schema, value: &Value) -> Result<Value> {
    let is_decimal = || schema.logical_type().is_some();
    let converted = match (schema.kind, value) {
        (Type::Boolean, Value::Boolean(_)) | (Type::String, Value::String(_)) => {
            Some(value.clone())
        }
        (Type::Int8 | Type::Int16 | Type::Int32 | Type::Int64, _) => {
            let number = value.as_i64().or_else(|| exact(value)?.to_i64());
            number
                .map(|number| Integer::of(schema).value(number))
                .transpose()?
        }
        (Type::Float64, _) => float(value).map(Value::Float64),
        (Type::Float32, _) => float(value)
            .filter(|v| v.is_finite() == (*v as f32).is_finite())
            .map(|v| Value::Float32(v as f32)),
        (Type::Bytes, Value::String(text)) => {
            let bytes = STANDARD
                .decode(text)
                .map_err(|_| Fault::new("the string is not valid base64"))?;
            if is_decimal() {
                return mapping::decimal(&bytes, mapping::scale(schema)?);
            }
            Some(Value::Bytes(bytes.into()))
        }
        (Type::Bytes, _) if is_decimal() => exact(value).map(|number| {
            let scaled = schema.scale().and_then(|scale| number.rescale(scale));
            Value::Decimal(scaled.unwrap_or(number))
        }),
        _ => None,
    };
    converted.ok_or_else(|| mismatch(schema, value))
}

/// A JSON number with all its digits.
fn exact(value: &Value) -> Option<Decimal> {
    match value {
        Value::Int64(_) | Value::Float64(_) | Value::Decimal(_) => value.to_text()?.parse().ok(),
        _ => None,
    }
}

fn float(value: &Value) -> Option<f64> {
    // JavaScript writes a large double as its shortest digits and zeros.
    let unrounded = |float: f64, integer: String| {
        (format!("{float:.0}") == integer || float.to_string() == integer).then_some(float)
    };
    match value {
        Value::Int64(number) if number.unsigned_abs() <= 1 << 53 => Some(*number as f64),
        Value::Int64(number) => unrounded(*number as f64, number.to_string()),
        Value::Decimal(number) if number.scale() == 0 && !number.is_float_literal() => {
            unrounded(number.to_f64(), number.to_string())
        }
        Value::Float64(number) => Some(*number),
        Value::Decimal(number) => Some(number.to_f64()).filter(|number| number.is_finite()),
        // Java producers write these as strings.
        Value::String(text) if ["NaN", "Infinity", "-Infinity"].contains(&text.as_str()) => {
            text.parse().ok()
        }
        _ => None,
    }
}

fn json_type(value: &Value) -> &'static str {
    match value {
        Value::Int64(_) | Value::Float64(_) | Value::Decimal(_) => "number",
        Value::Map(_) => "object",
        other => other.type_name(),
    }
}

fn mismatch(schema: &Schema, value: &Value) -> Fault {
    Fault::new(format!(
        "the {} is not a valid {}",
        json_type(value),
        schema.kind
    ))
}
