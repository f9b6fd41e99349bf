//! Avro schemas as a graph of types: `schema[schema.root()].kind`.
//!
//! `apache_avro::Schema` cannot serve as the model. It drops the attributes of primitive and logical types,
//! such as Debezium's `connect.name`, and rejects names and defaults that Java producers register.

mod defaults;
mod logical;
mod names;
mod parse;
mod print;

use std::{collections::HashMap, ops::Index};

use serde_json::{Map, Value};

pub use logical::{Logical, TimeUnit};

/// A schema with the types of all its references.
#[derive(Clone, Debug)]
pub struct AvroSchema {
    types: Vec<Type>,
    names: HashMap<String, TypeId>,
    root: TypeId,
    /// The types before this one come from references.
    first_own: TypeId,
}

/// A position in [`AvroSchema::types`]. All uses of a named type have the same id.
pub type TypeId = usize;

#[derive(Clone, Debug)]
pub struct Type {
    pub kind: Kind,
    /// The attributes that `kind` does not hold, such as `logicalType`, `scale` and `connect.name`.
    pub attributes: Map<String, Value>,
}

#[derive(Clone, Debug)]
pub enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record(Record),
    Enum(Enum),
    Fixed(Fixed),
}

/// What records, enums and fixed types have in common.
#[derive(Clone, Debug)]
pub struct Name {
    /// The name with its namespace.
    pub full: String,
    /// Full names.
    pub aliases: Vec<String>,
    pub doc: Option<String>,
}

#[derive(Clone, Debug)]
pub struct Record {
    pub name: Name,
    pub fields: Vec<Field>,
    is_error: bool,
}

#[derive(Clone, Debug)]
pub struct Field {
    pub name: String,
    pub type_id: TypeId,
    pub doc: Option<String>,
    /// As written: it may not match the type. See [`AvroSchema::check_defaults`].
    pub default: Option<Value>,
    pub aliases: Vec<String>,
    pub attributes: Map<String, Value>,
    order: Option<&'static str>,
}

#[derive(Clone, Debug)]
pub struct Enum {
    pub name: Name,
    pub symbols: Vec<String>,
    pub default: Option<String>,
}

#[derive(Clone, Debug)]
pub struct Fixed {
    pub name: Name,
    /// At most `i32::MAX`.
    pub size: usize,
}

impl AvroSchema {
    pub fn root(&self) -> TypeId {
        self.root
    }

    pub fn types(&self) -> &[Type] {
        &self.types
    }

    /// Finds a type by its full name, in this schema or its references.
    pub fn lookup(&self, name: &str) -> Option<TypeId> {
        self.names.get(name).copied()
    }
}

impl Index<TypeId> for AvroSchema {
    type Output = Type;

    fn index(&self, id: TypeId) -> &Type {
        &self.types[id]
    }
}

impl Kind {
    pub fn name(&self) -> Option<&Name> {
        match self {
            Self::Record(Record { name, .. })
            | Self::Enum(Enum { name, .. })
            | Self::Fixed(Fixed { name, .. }) => Some(name),
            _ => None,
        }
    }

    /// The specification's word for the kind, such as `int` or `record`.
    pub fn keyword(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes => "bytes",
            Self::String => "string",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Record(_) => "record",
            Self::Enum(_) => "enum",
            Self::Fixed(_) => "fixed",
        }
    }

    /// The full name of a named type, otherwise the keyword. It is unique within a union.
    pub fn full_name(&self) -> &str {
        self.name().map_or(self.keyword(), |name| &name.full)
    }

    fn primitive(keyword: &str) -> Option<Self> {
        [
            Self::Null,
            Self::Boolean,
            Self::Int,
            Self::Long,
            Self::Float,
            Self::Double,
            Self::Bytes,
            Self::String,
        ]
        .into_iter()
        .find(|kind| kind.keyword() == keyword)
    }
}

impl Name {
    /// The name without its namespace.
    pub fn simple(&self) -> &str {
        split(&self.full).1
    }

    /// Empty for the null namespace.
    pub fn namespace(&self) -> &str {
        split(&self.full).0
    }
}

fn split(full_name: &str) -> (&str, &str) {
    full_name.rsplit_once('.').unwrap_or(("", full_name))
}
