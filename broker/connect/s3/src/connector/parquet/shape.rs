//! What columns a schema makes, and what Athena calls their types.

use arrow_schema::{DataType, TimeUnit};
use ottla_connect::codec::describe::avro_logical_type;
use ottla_connect::data::{Logical, Schema, SchemaRef, Type, Value};
use ottla_connect::error::ConnectError;

/// Digits of a decimal column: what Parquet's readers take at most.
pub const DECIMAL_DIGITS: u8 = 38;

/// A column, or what is in one.
#[derive(Clone, Debug, PartialEq)]
pub struct Shape {
    pub kind: Kind,
    pub optional: bool,
    /// Replaces a null, unless the column is optional.
    pub default: Option<Value>,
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
    Time,
    Timestamp,
    /// An Avro time or timestamp that Connect carries as an int64.
    AvroTime(DataType),
    /// JSON text, for values without columns: untyped JSON, the inner levels of a recursive type, an empty struct.
    Json,
    List(Box<Shape>),
    Map(Box<Shape>, Box<Shape>),
    /// Has at least one field.
    Struct(Vec<(String, Shape)>),
}

impl Shape {
    pub fn of(schema: &Schema) -> Result<Shape, ConnectError> {
        Ok(Shape {
            kind: kind(schema)?,
            optional: schema.optional,
            default: schema.default.clone(),
        })
    }

    pub fn required(kind: Kind) -> Shape {
        Shape {
            kind,
            optional: false,
            default: None,
        }
    }

    pub fn optional(kind: Kind) -> Shape {
        Shape {
            optional: true,
            ..Shape::required(kind)
        }
    }

    /// What the same values are in JSON: numbers, and bytes in base64.
    pub fn in_json(&self) -> Shape {
        let boxed = |shape: &Shape| Box::new(shape.in_json());
        let kind = match &self.kind {
            Kind::Date | Kind::Time => Kind::Int32,
            Kind::Timestamp | Kind::AvroTime(_) => Kind::Int64,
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
            // There is no type for a time of day: it is milliseconds.
            Kind::Int32 | Kind::Time => "int".into(),
            Kind::Int64 | Kind::AvroTime(DataType::Time64(_)) => "bigint".into(),
            Kind::Float32 => "float".into(),
            Kind::Float64 => "double".into(),
            Kind::String | Kind::Json => "string".into(),
            Kind::Bytes => "binary".into(),
            Kind::Decimal(scale) => format!("decimal({DECIMAL_DIGITS},{scale})"),
            Kind::Date => "date".into(),
            Kind::Timestamp | Kind::AvroTime(_) => "timestamp".into(),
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

fn avro_time(schema: &Schema) -> Option<DataType> {
    let (kind, unit) = avro_logical_type(schema)?.rsplit_once('-')?;
    let unit = match unit {
        "millis" => TimeUnit::Millisecond,
        "micros" => TimeUnit::Microsecond,
        "nanos" => TimeUnit::Nanosecond,
        _ => return None,
    };
    match kind {
        "time" if unit != TimeUnit::Millisecond => Some(DataType::Time64(unit)),
        "timestamp" => Some(DataType::Timestamp(unit, Some("UTC".into()))),
        "local-timestamp" => Some(DataType::Timestamp(unit, None)),
        _ => None,
    }
}

fn kind(schema: &Schema) -> Result<Kind, ConnectError> {
    let inner = |schema: &Option<SchemaRef>| match schema {
        Some(schema) => Shape::of(schema).map(Box::new),
        None => Err(ConnectError::data(
            "An array or map schema has no element schema",
        )),
    };
    Ok(match (schema.logical_type(), schema.kind) {
        (Some(Logical::Decimal), _) => {
            // A negative scale becomes trailing zeros.
            let scale = schema.scale().and_then(|s| u8::try_from(s.max(0)).ok());
            match scale.filter(|s| *s <= DECIMAL_DIGITS) {
                Some(scale) => Kind::Decimal(scale as i8),
                None => {
                    return Err(ConnectError::data(format!(
                        "Parquet supports only decimals with a scale of at most {DECIMAL_DIGITS}"
                    )));
                }
            }
        }
        (Some(Logical::Date), _) => Kind::Date,
        (Some(Logical::Time), _) => Kind::Time,
        (Some(Logical::Timestamp), _) => Kind::Timestamp,
        (None, Type::Boolean) => Kind::Boolean,
        (None, Type::Int8) => Kind::Int8,
        (None, Type::Int16) => Kind::Int16,
        (None, Type::Int32) => Kind::Int32,
        (None, Type::Int64) => avro_time(schema).map_or(Kind::Int64, Kind::AvroTime),
        (None, Type::Float32) => Kind::Float32,
        (None, Type::Float64) => Kind::Float64,
        (None, Type::String) => Kind::String,
        (None, Type::Bytes) => Kind::Bytes,
        (None, Type::Array) => Kind::List(inner(&schema.value)?),
        (None, Type::Map) => {
            let mut key = inner(&schema.key)?;
            key.optional = false;
            Kind::Map(key, inner(&schema.value)?)
        }
        (None, Type::Struct) if schema.fields.is_empty() => Kind::Json,
        (None, Type::Struct) => {
            let fields = schema.fields.iter();
            let fields = fields.map(|(name, field)| Ok((name.clone(), Shape::of(field)?)));
            Kind::Struct(fields.collect::<Result<_, ConnectError>>()?)
        }
    })
}
