//! Compiles an Avro schema into a Connect schema and a decoding plan.

use std::collections::HashSet;

use ottla_schema::avro::{self, AvroSchema, Kind, TypeId};
use serde_json::Value as Json;

use super::decode::Node;
use super::{
    DEFAULT_PRECISION, ENUM, ENUM_DEFAULT, FIXED_SIZE, LOGICAL_TYPE, MAP_ENTRY, UNION, UNNAMED,
    defaults,
};
use crate::codec::Options;
use crate::codec::fault::Result;
use crate::codec::limits::{Budget, Depth};
use crate::codec::mapping::{self, GENERALIZED_ENUM, Integer, PRECISION};
use crate::data::{Logical, Schema, Type};

/// The Connect schema of the root, and a node for each type id.
pub fn compile(avro: &AvroSchema, options: &Options) -> Result<(Schema, Vec<Node>)> {
    compile_type(avro, avro.root(), options)
}

pub fn compile_type(
    avro: &AvroSchema,
    id: TypeId,
    options: &Options,
) -> Result<(Schema, Vec<Node>)> {
    let mut compiler = Compiler {
        avro,
        options,
        nodes: avro.types().iter().map(|_| Node::Null).collect(),
        enclosing: Vec::new(),
        unions: 0,
        budget: Budget::for_schema(),
    };
    let schema = compiler.schema(id, None, Depth::SCHEMA)?;
    Ok((schema, compiler.nodes))
}

struct Compiler<'a> {
    avro: &'a AvroSchema,
    options: &'a Options,
    nodes: Vec<Node>,
    /// The records that are being compiled.
    enclosing: Vec<TypeId>,
    unions: usize,
    budget: Budget,
}

impl Compiler<'_> {
    fn schema(&mut self, id: TypeId, field: Option<&avro::Field>, depth: Depth) -> Result<Schema> {
        ottla_budget::check();
        let depth = depth.descend()?;
        let of = &self.avro[id];
        let mut schema = match &of.kind {
            Kind::Record(record) if self.enclosing.contains(&id) => {
                let fields = record.fields.iter().map(|field| field.name.as_str());
                Ok(self.annotated(mapping::recursion(fields), of))
            }
            Kind::Record(record) => self.record(id, record, depth),
            Kind::Union(branches) => self.union(id, branches, depth),
            Kind::Array(item) | Kind::Map(item) => self.collection(id, *item, depth),
            _ => self.leaf(id),
        }?;
        let default = field.and_then(|field| field.default.as_ref());
        if let Some(default) = default.or(of.attributes.get("connect.default")) {
            schema.default = defaults::read(&schema, default, &mut self.budget)?;
        }
        if let Some(field) =
            field.filter(|field| field.doc.is_some() && self.options.connect_meta_data)
        {
            schema.doc.clone_from(&field.doc);
        }
        self.budget.schema(&schema)?;
        Ok(schema)
    }

    fn annotated(&self, mut schema: Schema, of: &avro::Type) -> Schema {
        let named = of.kind.name();
        if schema.name.is_none() {
            let name = text(of, "connect.name").or(named.map(|name| name.full.as_str()));
            schema.name = name
                .filter(|name| !name.starts_with(UNNAMED))
                .map(str::to_owned);
        }
        if self.options.connect_meta_data {
            let doc = text(of, "connect.doc").or(named.and_then(|name| name.doc.as_deref()));
            schema.doc = doc.map(str::to_owned);
        }
        mapping::annotate(&mut schema, |key| of.attributes.get(key));
        schema
    }

    fn record(&mut self, id: TypeId, record: &avro::Record, depth: Depth) -> Result<Schema> {
        let mut schema = self.annotated(Schema::new(Type::Struct), &self.avro[id]);
        self.enclosing.push(id);
        for field in &record.fields {
            let inner = self.schema(field.type_id, Some(field), depth);
            mapping::add_field(
                &mut schema,
                &field.name,
                inner.map_err(|e| e.in_field(&field.name))?,
            )?;
        }
        self.enclosing.pop();
        self.nodes[id] = Node::Record {
            fields: record.fields.iter().map(|field| field.type_id).collect(),
            definition: schema.clone().into(),
        };
        Ok(schema)
    }

    fn collection(&mut self, id: TypeId, item: TypeId, depth: Depth) -> Result<Schema> {
        let of = &self.avro[id];
        let (node, schema) = if matches!(of.kind, Kind::Map(_)) {
            (
                Node::Map(item),
                Schema::map(Schema::new(Type::String), self.schema(item, None, depth)?),
            )
        } else if let Some(entry) = map_entry(&self.avro[item]) {
            let entry = self.record(item, entry, depth)?;
            let schema = Schema::map(entry.fields[0].clone(), entry.fields[1].clone());
            (Node::Entries(item, entry.into()), schema)
        } else {
            (
                Node::Array(item),
                Schema::array(self.schema(item, None, depth)?),
            )
        };
        self.nodes[id] = node;
        Ok(self.annotated(schema, of))
    }

    fn union(&mut self, id: TypeId, branches: &[TypeId], depth: Depth) -> Result<Schema> {
        let is_null = |branch: &TypeId| matches!(self.avro[*branch].kind, Kind::Null);
        let only = match branches {
            [only] if is_null(only) || self.options.flatten_singleton_unions => *only,
            [null, only] | [only, null] if is_null(null) => *only,
            _ => return self.union_struct(id, branches, depth),
        };
        self.nodes[id] = Node::Nullable(branches.to_vec());
        let mut schema = self.schema(only, None, depth)?;
        schema.optional |= branches.len() > 1;
        Ok(schema)
    }

    fn union_struct(&mut self, id: TypeId, branches: &[TypeId], depth: Depth) -> Result<Schema> {
        let generalized = self.options.generalized_sum_types;
        let mut schema = if generalized {
            mapping::generalized_union(format!("connect_union_{}", self.unions))
        } else {
            Schema::new(Type::Struct).named(UNION)
        };
        self.unions += 1;
        let distinct: HashSet<_> = branches
            .iter()
            .map(|id| simple_name(&self.avro[*id].kind))
            .collect();
        let qualified = self.options.enhanced_avro || distinct.len() < branches.len();
        let mut members = Vec::new();
        for (index, &branch) in branches.iter().enumerate() {
            let name = match &self.avro[branch].kind {
                Kind::Null => {
                    schema.optional = true;
                    members.push(None);
                    continue;
                }
                _ if generalized => format!("connect_union_field_{index}"),
                kind if qualified => kind.full_name().to_owned(),
                kind => simple_name(kind).to_owned(),
            };
            members.push(Some((branch, schema.fields.len())));
            let mut member = self
                .schema(branch, None, depth)
                .map_err(|e| e.in_field(&name))?;
            // A default would make an unset member look set.
            member.default = None;
            mapping::add_field(&mut schema, &name, member.optional())?;
        }
        self.nodes[id] = Node::Union(members);
        Ok(schema)
    }

    fn leaf(&mut self, id: TypeId) -> Result<Schema> {
        let of = &self.avro[id];
        let mut schema = match (&of.kind, text(of, "logicalType")) {
            (Kind::Null, _) => Schema::new(Type::String).optional(),
            (Kind::Boolean, _) => Schema::new(Type::Boolean),
            (Kind::Int, Some("date")) => Schema::logical(Logical::Date),
            (Kind::Int, Some("time-millis")) => Schema::logical(Logical::Time),
            (Kind::Int, _) => Schema::new(mapping::narrowed(text(of, "connect.type"))),
            (Kind::Long, Some("timestamp-millis")) => Schema::logical(Logical::Timestamp),
            (Kind::Long, _) => Schema::new(Type::Int64),
            (Kind::Float, _) => Schema::new(Type::Float32),
            (Kind::Double, _) => Schema::new(Type::Float64),
            (Kind::Bytes | Kind::Fixed(_), _) => decimal(of).unwrap_or(Schema::new(Type::Bytes)),
            (Kind::Enum(symbols), _) => self.enumeration(symbols),
            _ => Schema::new(Type::String),
        };
        let mut size = None;
        if let Kind::Fixed(fixed) = &of.kind {
            size = Some(fixed.size);
            schema
                .parameters
                .insert(FIXED_SIZE.into(), fixed.size.to_string());
        }
        if let (Some(logical), None, Some(_)) =
            (text(of, "logicalType"), &schema.name, of.logical())
        {
            schema
                .parameters
                .insert(LOGICAL_TYPE.into(), logical.into());
        }
        let schema = self.annotated(schema, of);
        self.nodes[id] = match &of.kind {
            Kind::Null => Node::Null,
            Kind::Boolean => Node::Boolean,
            Kind::Int | Kind::Long => Node::Integer(Integer::of(&schema)),
            Kind::Float => Node::Float,
            Kind::Double => Node::Double,
            Kind::String => Node::String,
            Kind::Enum(of) => Node::Enum(of.symbols.clone()),
            _ => Node::Bytes {
                size,
                scale: schema
                    .logical_type()
                    .map(|_| mapping::scale(&schema))
                    .transpose()?,
            },
        };
        Ok(schema)
    }

    fn enumeration(&self, of: &avro::Enum) -> Schema {
        let generalized = self.options.generalized_sum_types;
        let symbols = of.symbols.iter().enumerate().map(|(index, symbol)| {
            (
                symbol.clone(),
                if generalized {
                    index.to_string()
                } else {
                    symbol.clone()
                },
            )
        });
        let key = if generalized { GENERALIZED_ENUM } else { ENUM };
        let mut schema = mapping::enumeration(Type::String, key, &of.name.full, symbols);
        schema.parameters.extend(
            of.default
                .clone()
                .map(|symbol| (ENUM_DEFAULT.into(), symbol)),
        );
        schema
    }
}

fn text<'a>(of: &'a avro::Type, attribute: &str) -> Option<&'a str> {
    of.attributes.get(attribute)?.as_str()
}

fn simple_name(kind: &Kind) -> &str {
    kind.name().map_or(kind.keyword(), avro::Name::simple)
}

/// More lenient than the specification: Connect sources write negative scales and omit the precision.
fn decimal(of: &avro::Type) -> Option<Schema> {
    text(of, "logicalType").filter(|logical| *logical == "decimal")?;
    let scale = of.attributes.get("scale").map_or(Some(0), Json::as_i64)?;
    let mut schema = Schema::decimal(scale.try_into().ok()?);
    let precision = of.attributes.get("precision").and_then(Json::as_u64);
    // A Connect source writes the default where its schema has no precision.
    let is_declared = |digits: &u64| {
        *digits != u64::from(DEFAULT_PRECISION) || text(of, "connect.name").is_none()
    };
    if let Some(precision) = precision.filter(is_declared) {
        schema
            .parameters
            .insert(PRECISION.into(), precision.to_string());
    }
    Some(schema)
}

/// Connect sources write a map whose keys are not strings as an array of these records.
fn map_entry(of: &avro::Type) -> Option<&avro::Record> {
    let Kind::Record(record) = &of.kind else {
        return None;
    };
    let marked =
        record.name.full == MAP_ENTRY || text(of, "connect.internal.type") == Some("MapEntry");
    (marked
        && record
            .fields
            .iter()
            .map(|field| &field.name)
            .eq(["key", "value"]))
    .then_some(record)
}
