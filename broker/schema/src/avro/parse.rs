//! Builds the type graph from JSON.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

use super::{AvroSchema, Enum, Field, Fixed, Kind, Name, Record, Type, TypeId, split};
use crate::{
    Dependency, SchemaError,
    limits::{self, Budget},
    text::parse_json,
};

type Object = Map<String, Value>;

const TYPE_KEYS: [&str; 10] = [
    "type",
    "name",
    "namespace",
    "doc",
    "aliases",
    "fields",
    "symbols",
    "size",
    "items",
    "values",
];
const FIELD_KEYS: [&str; 6] = ["type", "name", "doc", "aliases", "default", "order"];

impl AvroSchema {
    pub fn parse(text: &str, dependencies: &[Dependency<'_>]) -> Result<Self, SchemaError> {
        limits::check_size(text, dependencies)?;
        let mut parser = Parser {
            schema: Self {
                types: Vec::new(),
                names: HashMap::new(),
                root: 0,
                first_own: 0,
            },
            defined: HashSet::new(),
            elements: Budget::elements(),
        };
        let mut seen = HashSet::new();
        for dependency in dependencies
            .iter()
            .filter(|dependency| seen.insert(dependency.name))
        {
            parser
                .document(dependency.text)
                .map_err(|error| error.in_reference(dependency.name))?;
        }
        parser.document(text)?;
        Ok(parser.schema)
    }
}

struct Parser {
    schema: AvroSchema,
    /// The names that the current document defines.
    defined: HashSet<String>,
    elements: Budget,
}

impl Parser {
    fn document(&mut self, text: &str) -> Result<(), SchemaError> {
        self.defined.clear();
        self.schema.first_own = self.schema.types.len();
        self.schema.root = self.parse(&parse_json(text)?, "")?;
        Ok(())
    }

    fn add(&mut self, kind: Kind, attributes: Object) -> TypeId {
        self.schema.types.push(Type { kind, attributes });
        self.schema.types.len() - 1
    }

    fn parse(&mut self, json: &Value, namespace: &str) -> Result<TypeId, SchemaError> {
        self.elements.spend(1)?;
        let object = match json {
            Value::String(name) => return self.by_name(name, namespace, Object::new()),
            Value::Array(branches) => return self.union(branches, namespace),
            Value::Object(object) => object,
            _ => bail!("a type must be a name, an object or an array, not {json}"),
        };
        let attributes = other_keys(object, &TYPE_KEYS);
        let kind = match string(object, "type")? {
            "array" => Kind::Array(self.parse(required(object, "items")?, namespace)?),
            "map" => Kind::Map(self.parse(required(object, "values")?, namespace)?),
            "record" | "error" | "enum" | "fixed" => {
                return self.define(object, namespace, attributes);
            }
            name => return self.by_name(name, namespace, attributes),
        };
        Ok(self.add(kind, attributes))
    }

    fn by_name(
        &mut self,
        name: &str,
        namespace: &str,
        attributes: Object,
    ) -> Result<TypeId, SchemaError> {
        if let Some(kind) = Kind::primitive(name) {
            return Ok(self.add(kind, attributes));
        }
        let full = qualify(name, namespace)?;
        match self
            .schema
            .lookup(&full)
            .or_else(|| self.schema.lookup(name))
        {
            Some(id) => Ok(id),
            None => {
                bail!("the type {full:?} is not defined earlier in the schema or in a reference")
            }
        }
    }

    fn union(&mut self, branches: &[Value], namespace: &str) -> Result<TypeId, SchemaError> {
        let mut ids = Vec::new();
        for branch in branches {
            if branch.is_array() {
                bail!("a union cannot directly contain a union");
            }
            ids.push(self.parse(branch, namespace)?);
        }
        check_unique(
            "union branch",
            ids.iter().map(|&id| self.schema[id].kind.full_name()),
        )?;
        Ok(self.add(Kind::Union(ids), Object::new()))
    }

    fn define(
        &mut self,
        object: &Object,
        namespace: &str,
        mut attributes: Object,
    ) -> Result<TypeId, SchemaError> {
        let name = self.name(object, namespace)?;
        let full = name.full.clone();
        if Kind::primitive(&full).is_some() || !self.defined.insert(full.clone()) {
            bail!("the type {full:?} is already defined");
        }
        let kind = match string(object, "type")? {
            "enum" => {
                attributes.shift_remove("default");
                Kind::Enum(enumeration(object, name)?)
            }
            "fixed" => match required(object, "size")?.as_u64() {
                Some(size) if size <= i32::MAX as u64 => Kind::Fixed(Fixed {
                    name,
                    size: size as usize,
                }),
                _ => bail!(
                    "the size of {full:?} must be an integer from 0 to {}",
                    i32::MAX
                ),
            },
            keyword => Kind::Record(Record {
                name,
                fields: Vec::new(),
                is_error: keyword == "error",
            }),
        };
        let id = self.add(kind, attributes);
        let first = *self.schema.names.entry(full.clone()).or_insert(id);
        // A record is added before its fields, which may refer to it.
        if let Kind::Record(mut record) = self.schema[id].kind.clone() {
            record.fields = self.fields(object, record.name.namespace())?;
            self.schema.types[id].kind = Kind::Record(record);
        }
        // Two references may each embed the same type.
        if first != id && self.schema.outline(first)? != self.schema.outline(id)? {
            bail!("the type {full:?} is already defined differently in a reference");
        }
        Ok(first)
    }

    fn name(&mut self, object: &Object, enclosing: &str) -> Result<Name, SchemaError> {
        let namespace = object
            .get("namespace")
            .and_then(Value::as_str)
            .unwrap_or(enclosing);
        let full = qualify(string(object, "name")?, namespace)?;
        let (namespace, _) = split(&full);
        let aliases = strings(object, "aliases")?;
        self.elements.spend(aliases.len())?;
        let aliases = aliases
            .iter()
            .map(|alias| qualify(alias, namespace))
            .collect::<Result<_, _>>()?;
        Ok(Name {
            full,
            aliases,
            doc: optional_string(object, "doc"),
        })
    }

    fn fields(&mut self, record: &Object, namespace: &str) -> Result<Vec<Field>, SchemaError> {
        let Value::Array(items) = required(record, "fields")? else {
            bail!("\"fields\" must be an array");
        };
        let mut fields = Vec::new();
        for item in items {
            let Value::Object(object) = item else {
                bail!("a field must be an object, not {item}");
            };
            let name = string(object, "name")?;
            limits::check_name(name)?;
            let field = self.field(name, object, namespace);
            fields
                .push(field.map_err(|error| SchemaError::new(format!("field {name:?}: {error}")))?);
        }
        check_unique("field", fields.iter().map(|field| field.name.as_str()))?;
        Ok(fields)
    }

    fn field(
        &mut self,
        name: &str,
        object: &Object,
        namespace: &str,
    ) -> Result<Field, SchemaError> {
        Ok(Field {
            name: name.to_owned(),
            type_id: self.parse(required(object, "type")?, namespace)?,
            doc: optional_string(object, "doc"),
            default: object.get("default").cloned(),
            aliases: strings(object, "aliases")?,
            attributes: other_keys(object, &FIELD_KEYS),
            order: match optional_string(object, "order")
                .map(|order| order.to_ascii_lowercase())
                .as_deref()
            {
                None | Some("ascending") => None,
                Some("descending") => Some("descending"),
                Some("ignore") => Some("ignore"),
                Some(other) => bail!("unknown sort order {other:?}"),
            },
        })
    }
}

fn enumeration(object: &Object, name: Name) -> Result<Enum, SchemaError> {
    required(object, "symbols")?;
    let symbols = strings(object, "symbols")?;
    symbols
        .iter()
        .try_for_each(|symbol| limits::check_name(symbol))?;
    check_unique("enum symbol", symbols.iter().map(String::as_str))?;
    match optional_string(object, "default") {
        Some(default) if !symbols.contains(&default) => {
            bail!("the default {default:?} is not a symbol of {:?}", name.full)
        }
        default => Ok(Enum {
            name,
            symbols,
            default,
        }),
    }
}

fn qualify(name: &str, namespace: &str) -> Result<String, SchemaError> {
    let full = match name.rsplit_once('.').unwrap_or((namespace, name)) {
        ("", simple) => simple.to_owned(),
        (namespace, simple) => format!("{namespace}.{simple}"),
    };
    limits::check_name(&full)?;
    Ok(full)
}

fn check_unique<'a>(
    what: &str,
    mut names: impl Iterator<Item = &'a str>,
) -> Result<(), SchemaError> {
    let mut seen = HashSet::new();
    match names.find(|name| !seen.insert(*name)) {
        Some(name) => bail!("duplicate {what} {name:?}"),
        None => Ok(()),
    }
}

fn required<'a>(object: &'a Object, key: &str) -> Result<&'a Value, SchemaError> {
    object
        .get(key)
        .ok_or_else(|| SchemaError::new(format!("{key:?} is missing")))
}

fn string<'a>(object: &'a Object, key: &str) -> Result<&'a str, SchemaError> {
    required(object, key)?
        .as_str()
        .ok_or_else(|| SchemaError::new(format!("{key:?} must be a string")))
}

fn optional_string(object: &Object, key: &str) -> Option<String> {
    object.get(key)?.as_str().map(str::to_owned)
}

fn strings(object: &Object, key: &str) -> Result<Vec<String>, SchemaError> {
    let Some(value) = object.get(key) else {
        return Ok(Vec::new());
    };
    value
        .as_array()
        .and_then(|items| {
            items
                .iter()
                .map(|item| item.as_str().map(str::to_owned))
                .collect()
        })
        .ok_or_else(|| SchemaError::new(format!("{key:?} must be an array of strings")))
}

fn other_keys(object: &Object, known: &[&str]) -> Object {
    object
        .iter()
        .filter(|(key, _)| !known.contains(&key.as_str()))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}
