//! Converts Avro, Protobuf and JSON Schema payloads to Connect data, and Connect data to Avro.
//!
//! Framing and registries belong to the converters. `docs/reference/types.md` describes the mapping.
//!
//! Recursive types and untyped JSON give [open](crate::data::Schema::open) schemas. Parquet must store their values
//! as JSON text, schema projection must pass them on whole, and OpenSearch mappings must leave them out.

mod avro;
pub mod describe;
mod fault;
mod json;
mod limits;
mod mapping;
mod options;
mod protobuf;
mod reader;

use bytes::Bytes;

use crate::data::{Decimal, SchemaAndValue, SchemaRef, Value};
use crate::error::{ConnectError, ErrorKind};
use fault::Fault;

pub use options::{KEYS, Options};

/// Decodes the payloads of one schema. Build it once and share it: it is `Send` and `Sync`.
pub struct Decoder(Plan);

enum Plan {
    Avro(avro::Decoder),
    Protobuf(protobuf::Decoder),
    Json(json::Decoder),
}

impl Decoder {
    /// `version` is the schema's version in the registry. It becomes the version of the Connect schema, unless
    /// the schema has a `connect.version`.
    pub fn new(
        schema: &ottla_schema::Schema,
        version: Option<i32>,
        options: &Options,
    ) -> Result<Decoder, ConnectError> {
        use ottla_schema::Schema::{Avro, Json, Protobuf};
        let plan = match schema {
            Avro(schema) => avro::Decoder::new(schema, version, options).map(Plan::Avro),
            Json(schema) => json::Decoder::new(schema, version, options).map(Plan::Json),
            Protobuf(schema) => Ok(Plan::Protobuf(protobuf::Decoder::new(
                schema, version, options,
            ))),
        };
        let error = |fault: Fault| fault.error(ErrorKind::Data, "Cannot convert the schema");
        plan.map(Decoder).map_err(error)
    }

    /// Decodes what follows the schema id in a record. For Protobuf that begins with the message indexes.
    pub fn decode(&self, payload: &Bytes) -> Result<SchemaAndValue, ConnectError> {
        let (result, what) = match &self.0 {
            Plan::Avro(decoder) => (decoder.decode(payload), "Cannot decode the Avro payload"),
            Plan::Protobuf(decoder) => (
                decoder.decode(payload),
                "Cannot decode the Protobuf payload",
            ),
            Plan::Json(decoder) => (decoder.decode(payload), "Cannot decode the JSON payload"),
        };
        result.map_err(|fault| fault.error(ErrorKind::Serialization, what))
    }
}

/// Encodes the values of one Connect schema as Avro binary. Equal inputs always give equal bytes.
pub struct Encoder(avro::Encoder);

impl Encoder {
    /// Without a schema it encodes any value, as the record `io.confluent.connect.avro.Anything`.
    pub fn new(schema: Option<&SchemaRef>, options: &Options) -> Result<Encoder, ConnectError> {
        let error =
            |fault: Fault| fault.error(ErrorKind::Data, "Cannot convert the schema to Avro");
        avro::Encoder::new(schema, options)
            .map(Encoder)
            .map_err(error)
    }

    /// The Avro schema, as self-contained JSON. An optional Connect schema gives a union with null.
    pub fn schema(&self) -> &str {
        self.0.schema()
    }

    /// Appends one datum. On an error `out` is unchanged.
    pub fn encode(&self, value: &Value, out: &mut Vec<u8>) -> Result<(), ConnectError> {
        let start = out.len();
        self.0.encode(value, out).map_err(|fault| {
            out.truncate(start);
            fault.error(ErrorKind::Data, "Cannot encode the value as Avro")
        })
    }
}

/// Reads Avro's `big-decimal`, whose bytes hold the unscaled value as Avro bytes and then the scale as an Avro int.
pub(crate) fn big_decimal(bytes: &[u8]) -> Option<Decimal> {
    let mut input = reader::Reader(bytes);
    let digits = input.size().and_then(|length| input.take(length)).ok()?;
    let scale = input.zigzag().ok()?.try_into().ok()?;
    let decimal = Decimal::from_bytes(digits, scale).ok();
    decimal.filter(|_| input.0.is_empty())
}

pub(crate) fn big_decimal_bytes(decimal: &Decimal) -> Vec<u8> {
    let (digits, mut out) = (decimal.to_bytes(), Vec::new());
    avro::long(digits.len() as i64, &mut out);
    out.extend(digits);
    avro::long(decimal.scale(), &mut out);
    out
}
