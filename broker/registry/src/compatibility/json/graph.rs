//! Splits JSON schemas into nodes that each make one kind of assertion.
//!
//! `{"type": "string", "enum": [..]}` becomes an `allOf` of two nodes, and a list of types becomes an `anyOf`.
//! `unevaluatedProperties` closes the object in each subschema that applies to the same value.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ptr,
    rc::Rc,
};

use ottla_schema::json::JsonSchema;
use serde_json::Value;

use super::evaluated::{EVERY_NAME, Evaluated};

pub type Id = usize;
/// The schemas `true` and `false`.
pub const ANY: Id = 0;
pub const NEVER: Id = 1;

/// The subschemas and names that are visited or copied for the `unevaluated*` keywords of one schema.
const MAX_WORK: usize = 1_000_000;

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
            "unevaluatedProperties",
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
            "unevaluatedItems",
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
    /// `if`, `then` and `else`.
    Conditional([Id; 3]),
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
    /// What only some branches declare. `additional` applies to it unless such a branch matches.
    pub conditional: Evaluated<'a>,
    pub names: Id,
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
    /// The numbers of leading items that subschemas may evaluate, and so exempt from `rest`.
    pub conditional: Vec<usize>,
    pub contains: Option<Id>,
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
            Self::Conditional(_) => "if",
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
/// `None` if that takes too much work.
pub fn build<'a>(schemas: [&'a JsonSchema; 2]) -> Option<(Vec<Node<'a>>, [Id; 2])> {
    let mut nodes = vec![Node::Any, Node::Never];
    let [first, second] = schemas.map(|schema| {
        let mut builder = Builder {
            schema,
            nodes: &mut nodes,
            ids: HashMap::new(),
            pending: Vec::new(),
            draft: Draft::UpTo7,
            closures: Vec::new(),
            closure: None,
            work: 0,
        };
        let root = builder.id(schema.document());
        while let Some((id, value, inherited, closure)) = builder.pending.pop() {
            builder.draft = match value["$schema"].as_str() {
                None => inherited,
                Some(url) if url.contains("2020-12") => Draft::Of2020,
                Some(url) if url.contains("2019-09") => Draft::Of2019,
                Some(_) => Draft::UpTo7,
            };
            builder.closure = builder.own_closure(value).or(closure);
            builder.nodes[id] = builder.node(value);
            if builder.work > MAX_WORK {
                return None;
            }
        }
        Some(root)
    });
    Some((nodes, [first?, second?]))
}

/// An `unevaluatedProperties`, as it applies to the schema that has it or to one of its branches.
#[derive(Clone)]
struct Closure<'a> {
    owner: &'a Value,
    rest: Id,
    certain: Evaluated<'a>,
    possible: Rc<Evaluated<'a>>,
}

struct Builder<'a, 'b> {
    schema: &'a JsonSchema,
    nodes: &'b mut Vec<Node<'a>>,
    ids: HashMap<(*const Value, Option<usize>), Id>,
    pending: Vec<(Id, &'a Value, Draft, Option<usize>)>,
    draft: Draft,
    closures: Vec<Closure<'a>>,
    /// The position of the one that applies to the node being built.
    closure: Option<usize>,
    work: usize,
}

impl<'a> Builder<'a, '_> {
    /// Reserves an id for a subschema, whose node is built later. An absent subschema allows everything.
    fn id(&mut self, value: &'a Value) -> Id {
        self.id_within(value, None)
    }

    fn id_within(&mut self, value: &'a Value, closure: Option<usize>) -> Id {
        match value {
            Value::Bool(false) => NEVER,
            Value::Object(keywords) if !keywords.is_empty() => {
                self.work += usize::from(closure.is_some());
                let key = (ptr::from_ref(value), closure);
                *self.ids.entry(key).or_insert_with(|| {
                    (self.pending).push((self.nodes.len(), value, self.draft, closure));
                    self.nodes.push(Node::Any);
                    self.nodes.len() - 1
                })
            }
            _ => ANY,
        }
    }

    /// What a schema evaluates for certain, and what it may evaluate.
    fn evaluated(&mut self, value: &'a Value) -> [Evaluated<'a>; 2] {
        [false, true].map(|branches| {
            let mut evaluated = Evaluated::default();
            self.work += evaluated.add(self.schema, value, value, branches);
            evaluated
        })
    }

    fn own_closure(&mut self, owner: &'a Value) -> Option<usize> {
        let rest = owner.get("unevaluatedProperties");
        let rest = rest.filter(|_| self.draft != Draft::UpTo7)?;
        let (rest, [certain, possible]) = (self.id(rest), self.evaluated(owner));
        self.close(Closure {
            owner,
            rest,
            certain,
            possible: Rc::new(possible),
        })
    }

    /// `None` if it has no effect.
    fn close(&mut self, closure: Closure<'a>) -> Option<usize> {
        if closure.rest == ANY || closure.certain.patterns.contains_key(EVERY_NAME) {
            return None;
        }
        self.closures.push(closure);
        Some(self.closures.len() - 1)
    }

    /// The id of a subschema that applies to only some values, in which it evaluates more properties.
    fn branch(&mut self, value: &'a Value) -> Id {
        let Some(outer) = self.closure.filter(|_| self.work <= MAX_WORK) else {
            return self.id(value);
        };
        let mut inner = self.closures[outer].clone();
        let before = inner.certain.size();
        self.work += before + inner.certain.add(self.schema, value, inner.owner, false);
        let closure = match inner.certain.size() == before {
            true => Some(outer),
            false => self.close(inner),
        };
        self.id_within(value, closure)
    }

    fn node(&mut self, value: &'a Value) -> Node<'a> {
        ottla_budget::check();
        let mut parts = Vec::new();
        if let Some(target) = self.schema.resolve(value) {
            let reference = Node::Reference(self.id_within(target, self.closure));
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
                    let mut present = keywords
                        .iter()
                        .filter(|keyword| value.get(keyword).is_some());
                    let is_old = self.draft == Draft::UpTo7;
                    if present.any(|keyword| !is_old || !keyword.starts_with("unevaluated")) {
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
        if let Some(condition) = value.get("if") {
            let [then, otherwise] = ["then", "else"].map(|keyword| self.branch(&value[keyword]));
            parts.push(Node::Conditional([self.id(condition), then, otherwise]));
        }
        for combinator in [Combinator::All, Combinator::Any, Combinator::One] {
            if let Some(members) = value[combinator.keyword()].as_array() {
                let id = |member| match combinator {
                    Combinator::All => self.id_within(member, self.closure),
                    _ => self.branch(member),
                };
                let members = members.iter().map(id).collect();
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
        let mut array = Array {
            keywords,
            tuple: tuple.iter().map(|item| self.id(item)).collect(),
            rest: self.id(rest),
            conditional: Vec::new(),
            contains: keywords.get("contains").map(|item| self.id(item)),
        };
        let unevaluated = keywords.get("unevaluatedItems");
        if let Some(rest) = unevaluated.filter(|_| self.draft != Draft::UpTo7) {
            let [certain, possible] = self.evaluated(keywords);
            let length = certain.items.into_iter().max().unwrap_or_default();
            if length != usize::MAX {
                self.work += length;
                array.tuple.resize(length, ANY);
                array.rest = self.id(rest);
                array.conditional = possible.items;
            }
        }
        array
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
        let dependent_schemas = schemas
            .into_iter()
            .map(|(name, schema)| (name, self.branch(schema)))
            .collect();
        let mut object = Object {
            keywords,
            properties: self.named_ids(entries(properties)),
            patterns: self.named_ids(entries(&keywords["patternProperties"])),
            additional: self.id(&keywords["additionalProperties"]),
            conditional: Evaluated::default(),
            names: self.id(&keywords["propertyNames"]),
            required: strings(&keywords["required"])
                .into_iter()
                .map(|name| (name, properties[name].get("default").is_some()))
                .collect(),
            dependent_names: names
                .into_iter()
                .map(|(name, list)| (name, strings(list)))
                .collect(),
            dependent_schemas,
        };
        if let Some(position) = self.closure {
            let Closure {
                rest,
                certain,
                possible,
                ..
            } = &self.closures[position];
            self.work += possible.size();
            object.additional = *rest;
            for name in certain.names.keys() {
                object.properties.entry(name).or_insert(ANY);
            }
            let own = &keywords["patternProperties"];
            let others = certain.patterns.keys().filter(|p| own.get(p).is_none());
            (object.patterns).extend(others.map(|pattern| (*pattern, ANY)));
            object.conditional = possible.without(certain);
        }
        object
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
