//! Splits JSON schemas into nodes that each make one kind of assertion.
//!
//! `{"type": "string", "enum": [..]}` becomes an `allOf` of two nodes, and a list of types becomes an `anyOf`.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ptr,
};

use ottla_schema::json::JsonSchema;
use serde_json::Value;

pub type Id = usize;
/// The schemas `true` and `false`.
pub const ANY: Id = 0;
pub const NEVER: Id = 1;

/// Without `type`, these keywords imply one.
const IMPLIED_TYPES: [(&str, &[&str]); 4] = [
    (
        "object",
        &[
            "properties",
            "required",
            "additionalProperties",
            "patternProperties",
            "minProperties",
            "maxProperties",
            "dependencies",
            "dependentRequired",
            "dependentSchemas",
            "propertyNames",
        ],
    ),
    (
        "array",
        &[
            "items",
            "prefixItems",
            "additionalItems",
            "minItems",
            "maxItems",
            "uniqueItems",
            "contains",
        ],
    ),
    (
        "number",
        &[
            "minimum",
            "maximum",
            "exclusiveMinimum",
            "exclusiveMaximum",
            "multipleOf",
        ],
    ),
    ("string", &["minLength", "maxLength", "pattern", "format"]),
];

pub enum Node<'a> {
    Any,
    Never,
    Reference(Id),
    /// The JSON texts of the values of `enum` or `const`.
    Enum(BTreeSet<String>),
    Not(Id),
    Conditional,
    Combined(Combined),
    /// A type name and the schema that holds its constraints.
    Scalar(&'a str, &'a Value),
    Object(Box<Object<'a>>),
    Array(Array<'a>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Combinator {
    All,
    Any,
    One,
}

pub struct Combined {
    pub combinator: Combinator,
    pub members: Vec<Id>,
    /// Whether the schema has the keyword, so that it belongs in a path.
    pub explicit: bool,
}

pub struct Object<'a> {
    pub keywords: &'a Value,
    pub properties: BTreeMap<&'a str, Id>,
    pub patterns: Vec<(&'a str, Id)>,
    pub additional: Id,
    /// For each required property, whether it has a default.
    pub required: BTreeMap<&'a str, bool>,
    pub dependent_names: BTreeMap<&'a str, BTreeSet<&'a str>>,
    pub dependent_schemas: BTreeMap<&'a str, Id>,
}

pub struct Array<'a> {
    pub keywords: &'a Value,
    pub tuple: Vec<Id>,
    /// The schema of the items after the tuple.
    pub rest: Id,
}

impl Combinator {
    pub fn keyword(self) -> &'static str {
        match self {
            Self::All => "allOf",
            Self::Any => "anyOf",
            Self::One => "oneOf",
        }
    }
}

impl Node<'_> {
    pub fn describe(&self) -> &str {
        match self {
            Self::Any => "any value",
            Self::Never => "no value",
            Self::Reference(_) => "$ref",
            Self::Enum(_) => "enum",
            Self::Not(_) => "not",
            Self::Conditional => "if",
            Self::Combined(combined) if combined.explicit => combined.combinator.keyword(),
            Self::Combined(Combined {
                combinator: Combinator::All,
                ..
            }) => "several constraints, such as type with enum",
            Self::Combined(_) => "a list of types",
            Self::Scalar(name, _) => name,
            Self::Object(_) => "object",
            Self::Array(_) => "array",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Draft {
    UpTo7,
    Of2019,
    Of2020,
}

/// The nodes of both schemas, and the ids of their roots. They share one list because `not` swaps their roles.
pub fn build<'a>(schemas: [&'a JsonSchema; 2]) -> (Vec<Node<'a>>, [Id; 2]) {
    let mut nodes = vec![Node::Any, Node::Never];
    let roots = schemas.map(|schema| {
        let mut builder = Builder {
            schema,
            nodes: &mut nodes,
            ids: HashMap::new(),
            pending: Vec::new(),
            draft: Draft::UpTo7,
        };
        let root = builder.id(schema.document());
        while let Some((id, value, inherited)) = builder.pending.pop() {
            builder.draft = match value["$schema"].as_str() {
                None => inherited,
                Some(url) if url.contains("2020-12") => Draft::Of2020,
                Some(url) if url.contains("2019-09") => Draft::Of2019,
                Some(_) => Draft::UpTo7,
            };
            builder.nodes[id] = builder.node(value);
        }
        root
    });
    (nodes, roots)
}

struct Builder<'a, 'b> {
    schema: &'a JsonSchema,
    nodes: &'b mut Vec<Node<'a>>,
    ids: HashMap<*const Value, Id>,
    pending: Vec<(Id, &'a Value, Draft)>,
    draft: Draft,
}

impl<'a> Builder<'a, '_> {
    /// Reserves an id for a subschema, whose node is built later. An absent subschema allows everything.
    fn id(&mut self, value: &'a Value) -> Id {
        match value {
            Value::Bool(false) => NEVER,
            Value::Object(keywords) if !keywords.is_empty() => {
                *self.ids.entry(ptr::from_ref(value)).or_insert_with(|| {
                    self.pending.push((self.nodes.len(), value, self.draft));
                    self.nodes.push(Node::Any);
                    self.nodes.len() - 1
                })
            }
            _ => ANY,
        }
    }

    fn node(&mut self, value: &'a Value) -> Node<'a> {
        ottla_budget::check();
        let mut parts = Vec::new();
        if let Some(target) = self.schema.resolve(value) {
            let reference = Node::Reference(self.id(target));
            if self.draft == Draft::UpTo7 {
                return reference;
            }
            parts.push(reference);
        }
        match &value["type"] {
            Value::String(name) => parts.push(self.typed(name, value)),
            names @ Value::Array(_) => {
                let types = strings(names)
                    .into_iter()
                    .map(|name| self.typed(name, value))
                    .collect();
                parts.push(self.combine(Combinator::Any, types));
            }
            _ => {
                for (name, keywords) in IMPLIED_TYPES {
                    if keywords.iter().any(|keyword| value.get(keyword).is_some()) {
                        parts.push(self.typed(name, value));
                    }
                }
            }
        }
        parts.extend(
            value["enum"]
                .as_array()
                .map(|values| Node::Enum(values.iter().map(comparable).collect())),
        );
        parts.extend(
            value
                .get("const")
                .map(|value| Node::Enum([comparable(value)].into())),
        );
        parts.extend(value.get("not").map(|inner| Node::Not(self.id(inner))));
        parts.extend(value.get("if").map(|_| Node::Conditional));
        for combinator in [Combinator::All, Combinator::Any, Combinator::One] {
            if let Some(members) = value[combinator.keyword()].as_array() {
                let members = members.iter().map(|member| self.id(member)).collect();
                parts.push(Node::Combined(Combined {
                    combinator,
                    members,
                    explicit: true,
                }));
            }
        }
        self.combine(Combinator::All, parts)
    }

    fn combine(&mut self, combinator: Combinator, mut parts: Vec<Node<'a>>) -> Node<'a> {
        if parts.len() < 2 {
            return parts.pop().unwrap_or(Node::Any);
        }
        let first = self.nodes.len();
        self.nodes.extend(parts);
        Node::Combined(Combined {
            combinator,
            members: (first..self.nodes.len()).collect(),
            explicit: false,
        })
    }

    fn typed(&mut self, name: &'a str, keywords: &'a Value) -> Node<'a> {
        match name {
            "object" => Node::Object(Box::new(self.object(keywords))),
            "array" => Node::Array(self.array(keywords)),
            _ => Node::Scalar(name, keywords),
        }
    }

    fn array(&mut self, keywords: &'a Value) -> Array<'a> {
        let (tuple, rest) = match (&keywords["prefixItems"], &keywords["items"]) {
            (_, Value::Array(tuple)) => (&tuple[..], &keywords["additionalItems"]),
            (Value::Array(tuple), rest) if self.draft == Draft::Of2020 => (&tuple[..], rest),
            (_, rest) => (&[][..], rest),
        };
        Array {
            keywords,
            tuple: tuple.iter().map(|item| self.id(item)).collect(),
            rest: self.id(rest),
        }
    }

    fn object(&mut self, keywords: &'a Value) -> Object<'a> {
        let mut dependencies: Vec<_> = entries(&keywords["dependencies"]).collect();
        if self.draft != Draft::UpTo7 {
            dependencies.extend(
                entries(&keywords["dependentRequired"])
                    .chain(entries(&keywords["dependentSchemas"])),
            );
        }
        let (names, schemas): (Vec<_>, Vec<_>) = dependencies
            .into_iter()
            .partition(|(_, value)| value.is_array());
        let properties = &keywords["properties"];
        Object {
            keywords,
            properties: self.named_ids(entries(properties)),
            patterns: self.named_ids(entries(&keywords["patternProperties"])),
            additional: self.id(&keywords["additionalProperties"]),
            required: strings(&keywords["required"])
                .into_iter()
                .map(|name| (name, properties[name].get("default").is_some()))
                .collect(),
            dependent_names: names
                .into_iter()
                .map(|(name, list)| (name, strings(list)))
                .collect(),
            dependent_schemas: self.named_ids(schemas),
        }
    }

    fn named_ids<C: FromIterator<(&'a str, Id)>>(
        &mut self,
        schemas: impl IntoIterator<Item = (&'a str, &'a Value)>,
    ) -> C {
        schemas
            .into_iter()
            .map(|(name, schema)| (name, self.id(schema)))
            .collect()
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    object
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, value)| (name.as_str(), value))
}

fn strings(list: &Value) -> BTreeSet<&str> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect()
}

/// A text that does not depend on the order of keys, or on whether a whole number is written as `1` or `1.0`.
fn comparable(value: &Value) -> String {
    ottla_budget::check();
    if let Some(number) = value
        .as_f64()
        .filter(|number| value.is_f64() && number.fract() == 0.0 && number.abs() < 1e20)
    {
        return (number as i128).to_string();
    }
    let mut value = value.clone();
    value.sort_all_objects();
    value.to_string()
}
