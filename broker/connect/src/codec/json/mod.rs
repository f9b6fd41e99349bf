//! Decodes JSON under a JSON Schema.
//!
//! The branch of a union depends on the whole value. So the payload is parsed first, and its values are then moved
//! into their Connect types.

mod convert;
mod declared;
mod keywords;
pub mod plan;

use ottla_schema::json::JsonSchema;

use super::Options;
use super::fault::{Fault, Result};
use super::limits::{Budget, Depth};
use crate::converter::read_json;
use crate::data::{SchemaAndValue, SchemaRef};
use convert::{Conversion, Node};

pub struct Decoder {
    schema: SchemaRef,
    node: Node,
    keep_nulls: bool,
}

impl Decoder {
    pub fn new(source: &JsonSchema, version: Option<i32>, options: &Options) -> Result<Decoder> {
        let (mut schema, node) = plan::compile(source, options)?;
        schema.version = schema.version.or(version);
        Ok(Decoder {
            schema: schema.into(),
            node,
            keep_nulls: options.ignore_default_for_nullables,
        })
    }

    pub fn decode(&self, payload: &[u8]) -> Result<SchemaAndValue> {
        let text = payload
            .strip_prefix("\u{feff}".as_bytes())
            .unwrap_or(payload);
        let value = read_json(text)
            .map_err(|e| Fault::new(e.cause.map_or(e.message, |cause| cause.message)))?;
        if self.schema.is_open() {
            return Ok(SchemaAndValue::schemaless(value));
        }
        let mut conversion = Conversion {
            budget: &mut Budget::for_payload(payload),
            keep_nulls: self.keep_nulls,
        };
        let value = conversion.value(&self.node, &self.schema, value, Depth::VALUE)?;
        Ok(SchemaAndValue::new(self.schema.clone(), value))
    }
}
