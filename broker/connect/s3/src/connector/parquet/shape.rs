//! What columns a schema makes, and what Athena calls their types.

use ottla_connect::data::{Logical, Schema, SchemaRef, Semantic, Type, Unit, Value};
use ottla_connect::error::ConnectError;

use crate::connector::typing::{DECIMAL_DIGITS, Typing};

/// A column, or what is in one.
#[derive(Clone, Debug, PartialEq)]
pub struct Shape {
    pub kind: Kind,
    pub optional: bool,
    /// Replaces a null, unless the column is optional.
    pub default: Option<Value>,
    /// How its values are read. With `Plain` they are stored as they are.
    pub semantic: Semantic,
    /// With [`Typing::Portable`]: a time of day is a plain integer, and a timestamp must fit 64 bits of microseconds.
    pub is_portable: bool,
    /// The type of the values in records, if it is known.
    carrier: Option<Type>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    Boolean,
    Int8,
    Int16,
    Int32,
    Int64,
    Float32,
    Float64,
    String,
    Bytes,
    /// With so many digits after the point.
    Decimal(i8),
    Date,
    Time(Unit),
    Timestamp(Unit),
    LocalTimestamp(Unit),
    /// The text of a logical type that has no column type.
    Text,
    /// JSON text, for values without columns: untyped JSON, the inner levels of a recursive type, an empty struct.
    Json,
    List(Box<Shape>),
    Map(Box<Shape>, Box<Shape>),
    /// Has at least one field.
    Struct(Vec<(String, Shape)>),
}

impl Shape {
    pub fn of(schema: &Schema, typing: Typing) -> Result<Shape, ConnectError> {
        Ok(Shape {
            kind: kind(schema, typing)?,
            semantic: match typing {
                Typing::Portable | Typing::Logical => schema.semantic(),
                Typing::Carried => Semantic::Plain,
            },
            carrier: Some(match schema.has_fraction() {
                true => Type::Float64,
                false => schema.kind,
            }),
            is_portable: typing == Typing::Portable,
            optional: schema.optional,
            default: schema.default.clone(),
        })
    }

    pub fn required(kind: Kind) -> Shape {
        Shape {
            kind,
            optional: false,
            default: None,
            semantic: Semantic::Plain,
            is_portable: false,
            carrier: None,
        }
    }

    pub fn optional(kind: Kind) -> Shape {
        Shape {
            optional: true,
            ..Shape::required(kind)
        }
    }

    /// Optional, and without a default.
    pub fn nullable(self) -> Shape {
        Shape {
            optional: true,
            default: None,
            ..self
        }
    }

    /// What the same values are in JSON: numbers, and bytes in base64.
    pub fn in_json(&self) -> Shape {
        let boxed = |shape: &Shape| Box::new(shape.in_json());
        let kind = match &self.kind {
            Kind::Date
            | Kind::Time(_)
            | Kind::Timestamp(_)
            | Kind::LocalTimestamp(_)
            | Kind::Text => match self.carrier {
                Some(Type::Int32) => Kind::Int32,
                Some(Type::Int64) | None => Kind::Int64,
                // Milliseconds with a fraction.
                Some(Type::Float64) => Kind::Decimal(6),
                // A query gets any other JSON value as its text.
                Some(_) => Kind::String,
            },
            Kind::Bytes => Kind::String,
            Kind::List(element) => Kind::List(boxed(element)),
            // A list of pairs.
            Kind::Map(key, _) if key.kind != Kind::String => {
                let pair = Kind::List(Shape::optional(Kind::String).into());
                Kind::List(Shape::required(pair).into())
            }
            Kind::Map(key, value) => Kind::Map(boxed(key), boxed(value)),
            Kind::Struct(fields) => {
                let fields = fields.iter();
                Kind::Struct(
                    fields
                        .map(|(name, shape)| (name.clone(), shape.in_json()))
                        .collect(),
                )
            }
            kind => kind.clone(),
        };
        Shape {
            kind,
            ..self.clone()
        }
    }

    /// The number of Parquet columns.
    pub fn leaves(&self) -> usize {
        match &self.kind {
            Kind::List(element) => element.leaves(),
            Kind::Map(key, value) => key.leaves() + value.leaves(),
            Kind::Struct(fields) => fields.iter().map(|(_, shape)| shape.leaves()).sum(),
            _ => 1,
        }
    }

    /// The names of all struct fields in it, at any depth.
    pub fn nested_names(&self) -> Vec<&str> {
        match &self.kind {
            Kind::List(element) | Kind::Map(_, element) => element.nested_names(),
            Kind::Struct(fields) => {
                let names = fields.iter().map(|(name, _)| name.as_str());
                names
                    .chain(fields.iter().flat_map(|(_, shape)| shape.nested_names()))
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    /// As columns are declared in Athena and Glue.
    pub fn athena_type(&self) -> String {
        match &self.kind {
            Kind::Boolean => "boolean".into(),
            Kind::Int8 => "tinyint".into(),
            Kind::Int16 => "smallint".into(),
            // There is no type for a time of day: it is a number of its unit.
            Kind::Int32 | Kind::Time(Unit::Millis) => "int".into(),
            Kind::Int64 | Kind::Time(_) => "bigint".into(),
            Kind::Float32 => "float".into(),
            Kind::Float64 => "double".into(),
            Kind::String | Kind::Text | Kind::Json => "string".into(),
            Kind::Bytes => "binary".into(),
            Kind::Decimal(scale) => format!("decimal({DECIMAL_DIGITS},{scale})"),
            Kind::Date => "date".into(),
            Kind::Timestamp(_) | Kind::LocalTimestamp(_) => "timestamp".into(),
            Kind::List(element) => format!("array<{}>", element.athena_type()),
            Kind::Map(key, value) => {
                format!("map<{},{}>", key.athena_type(), value.athena_type())
            }
            Kind::Struct(fields) => {
                let fields = fields.iter();
                let fields = fields.map(|(name, shape)| {
                    format!("`{}`:{}", name.replace('`', "``"), shape.athena_type())
                });
                format!("struct<{}>", fields.collect::<Vec<_>>().join(","))
            }
        }
    }
}

/// Whether the schema has an empty struct or a negative scale. In a plan of the first release, such records are bad.
pub fn first_release_rejects(schema: &SchemaRef) -> bool {
    let mut nested = schema
        .fields
        .values()
        .chain(&schema.key)
        .chain(&schema.value);
    match schema.logical_type() {
        Some(Logical::Decimal) => schema.scale() < Some(0),
        _ => {
            schema.kind == Type::Struct && schema.fields.is_empty()
                || nested.any(first_release_rejects)
        }
    }
}

fn kind(schema: &Schema, typing: Typing) -> Result<Kind, ConnectError> {
    let inner = |schema: &Option<SchemaRef>| match schema {
        Some(schema) => Shape::of(schema, typing).map(Box::new),
        None => Err(ConnectError::data(
            "An array or map schema has no element schema",
        )),
    };
    Ok(match (typing.semantic(schema), schema.kind) {
        _ if typing.is_wide(schema) => Kind::Text,
        (Semantic::Decimal { scale, .. }, _) => {
            // A negative scale becomes trailing zeros.
            let scale = scale.and_then(|s| u8::try_from(s.max(0)).ok());
            match scale.filter(|s| *s <= DECIMAL_DIGITS) {
                Some(scale) => Kind::Decimal(scale as i8),
                None => {
                    return Err(ConnectError::data(format!(
                        "Parquet supports only decimals with a scale of at most {DECIMAL_DIGITS}"
                    )));
                }
            }
        }
        (Semantic::Date, _) => Kind::Date,
        (Semantic::Time(unit), _) => Kind::Time(unit),
        (Semantic::Timestamp(unit), _) => Kind::Timestamp(typing.timestamp_unit(schema, unit)),
        (Semantic::LocalTimestamp(unit), _) => {
            Kind::LocalTimestamp(typing.timestamp_unit(schema, unit))
        }
        (Semantic::Plain, Type::Bytes) => Kind::Bytes,
        (_, Type::Bytes) => Kind::Text,
        (_, Type::Boolean) => Kind::Boolean,
        (_, Type::Int8) => Kind::Int8,
        (_, Type::Int16) => Kind::Int16,
        (_, Type::Int32) => Kind::Int32,
        (_, Type::Int64) => Kind::Int64,
        (_, Type::Float32) => Kind::Float32,
        (_, Type::Float64) => Kind::Float64,
        (_, Type::String) => Kind::String,
        (_, Type::Array) => Kind::List(inner(&schema.value)?),
        (_, Type::Map) => {
            let mut key = inner(&schema.key)?;
            key.optional = false;
            if key.carrier == Some(Type::String) {
                key.kind = Kind::String;
            }
            Kind::Map(key, inner(&schema.value)?)
        }
        (_, Type::Struct) if schema.fields.is_empty() => Kind::Json,
        (_, Type::Struct) => {
            let fields = schema.fields.iter();
            let fields = fields.map(|(name, field)| Ok((name.clone(), Shape::of(field, typing)?)));
            Kind::Struct(fields.collect::<Result<_, ConnectError>>()?)
        }
    })
}
