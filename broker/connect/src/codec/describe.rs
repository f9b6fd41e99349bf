//! What sinks and their tools need to know about the mapping without decoding a payload.

use std::sync::LazyLock;

use ottla_schema::Schema::{Avro, Json, Protobuf};
use ottla_schema::avro::{AvroSchema, TypeId};
use prost_reflect::MessageDescriptor;

use super::fault::Fault;
use super::mapping::GENERALIZED_UNION;
use super::{Options, avro, json, protobuf};
use crate::data::{AVRO_LOGICAL_TYPE, Schema, SchemaRef};
use crate::error::{ConnectError, ErrorKind};

static DEFAULTS: LazyLock<Options> = LazyLock::new(Options::default);

/// The schema that a decoder gives its values. `message` is the full name of a Protobuf message, by default the
/// first of the file. `None` if the file has no such message.
pub fn connect_schema(
    schema: &ottla_schema::Schema,
    message: Option<&str>,
    options: &Options,
) -> Result<Option<SchemaRef>, ConnectError> {
    let converted = match schema {
        Avro(schema) => avro::to_connect::compile(schema, options).map(|(root, _)| root.into()),
        Json(schema) => json::plan::compile(schema, options).map(|(root, _)| root.into()),
        Protobuf(schema) => {
            let found = match message {
                Some(name) => schema.file().parent_pool().get_message_by_name(name),
                None => schema.file().messages().next(),
            };
            let Some(found) = found else {
                return Ok(None);
            };
            protobuf::plan::Plan::new(&found, None, options).map(|plan| plan.schema)
        }
    };
    let error = |fault: Fault| fault.error(ErrorKind::Data, "Cannot convert the schema");
    converted.map(Some).map_err(error)
}

/// The schema of one type within an Avro schema, with the default options.
pub fn avro_type(schema: &AvroSchema, id: TypeId) -> Option<Schema> {
    let compiled = avro::to_connect::compile_type(schema, id, &DEFAULTS);
    compiled.ok().map(|(schema, _)| schema)
}

/// The struct of a Protobuf message, with the default options.
pub fn protobuf_message(message: &MessageDescriptor) -> Option<SchemaRef> {
    let plan = protobuf::plan::Plan::new(message, None, &DEFAULTS);
    plan.ok().map(|plan| plan.schema)
}

/// Whether the struct stands for an Avro union, a Protobuf `oneof` or a JSON Schema `oneOf`.
pub fn is_union(schema: &Schema) -> bool {
    let name = schema
        .name
        .as_deref()
        .and_then(|name| name.strip_prefix("io.confluent.connect."));
    name.is_some_and(|name| {
        matches!(name, "avro.Union" | "json.OneOf") || name.starts_with("protobuf.Union.")
    }) || schema.parameters.contains_key(GENERALIZED_UNION)
}

/// An Avro logical type that Connect does not have, such as `timestamp-micros`.
pub fn avro_logical_type(schema: &Schema) -> Option<&str> {
    schema.parameters.get(AVRO_LOGICAL_TYPE).map(String::as_str)
}
