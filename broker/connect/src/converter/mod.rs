//! Converters: between the bytes of records and Connect's data.

mod json;
mod primitive;
pub mod registry;
mod simple_header;
mod text;

use bytes::Bytes;

use crate::config::tables::connector::CONVERTER;
use crate::config::{Definition, Props, Settings, classes};
use crate::data::{Header, RawRecord, SchemaAndValue, SchemaRef, SinkRecord, Value};
use crate::error::{ConnectError, ErrorKind};
use std::sync::Arc;

pub use json::read_json;
pub use json::{
    DecimalFormat, JsonConverter, JsonOptions, given_schema, pieces as json_pieces, write_json,
    write_plain_json,
};
pub(crate) use simple_header::parse_lossless;
pub use simple_header::parse_string;

/// Reads and writes keys, values or headers. A converter remembers schemas, hence `&mut`.
pub trait Converter: Send {
    /// The class name that dead letters carry.
    fn class_name(&self) -> &'static str;

    /// Data of the bytes; `None` is Kafka's null.
    fn to_connect(&mut self, bytes: Option<&Bytes>) -> Result<SchemaAndValue, ConnectError>;

    /// As `to_connect`, for the key or value of this record. A retriable error means that the converter waits for a
    /// schema: the record is not bad, and the caller must repeat the call.
    fn to_connect_in(
        &mut self,
        _record: &RawRecord,
        bytes: Option<&Bytes>,
    ) -> Result<SchemaAndValue, ConnectError> {
        self.to_connect(bytes)
    }

    /// Bytes of the data; `None` is Kafka's null. The name is Kafka Connect's.
    #[allow(clippy::wrong_self_convention)]
    fn from_connect(
        &mut self,
        schema: Option<&SchemaRef>,
        value: &Value,
    ) -> Result<Option<Bytes>, ConnectError>;
}

/// What is converted. Kafka Connect's converters that do both have one class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    String,
    ByteArray,
    Json,
    SimpleHeader,
    Registry,
    Number(primitive::Number),
}

fn class(name: &str, header: bool) -> Result<Class, ConnectError> {
    let refuse = |why: &str| Err(ConnectError::new(ErrorKind::Config, why));
    let name = name.trim();
    // Kafka Connect also accepts the simple name without its suffix.
    let simple = classes::simple_name(name);
    let class = match format!("{}Converter", simple.trim_end_matches("Converter")).as_str() {
        "StringConverter" => Class::String,
        "ByteArrayConverter" => Class::ByteArray,
        "JsonConverter" => Class::Json,
        "SimpleHeaderConverter" if header => Class::SimpleHeader,
        _ if uses_registry(name) && header => {
            return refuse(&format!("Converter {name} cannot convert headers"));
        }
        _ if uses_registry(name) => Class::Registry,
        simple => match primitive::Number::of_class(simple) {
            Some(number) => Class::Number(number),
            None => {
                return refuse(&format!(
                    "Converter {name} is not known. {}",
                    classes::JAVA_PLUGINS
                ));
            }
        },
    };
    Ok(class)
}

/// Whether every key or value of this class, except null, has a schema from a registry. Its `version` is that of the
/// record's subject, or `None` if the subject does not have the schema. [`build`] cannot create such a converter.
pub fn uses_registry(class: &str) -> bool {
    registry::RegistryClass::named(class).is_some()
}

/// That there is such a converter.
pub fn check_class(name: &str, header: bool) -> Result<(), ConnectError> {
    class(name, header).map(|_| ())
}

/// The keys of the common table that this class reads, if there is such a converter.
pub fn keys(name: &str) -> Option<Vec<&'static Definition>> {
    let class = class(name, false).or_else(|_| class(name, true)).ok()?;
    let is_read = |def: &&Definition| match def.name {
        "converter.type" => true,
        "converter.encoding" => class == Class::String,
        "schema.registry.url" => class == Class::Registry,
        _ => class == Class::Json,
    };
    Some(CONVERTER.iter().filter(is_read).collect())
}

/// The converter of this class. `props` are its keys without their prefix.
pub fn build(name: &str, props: &Props, header: bool) -> Result<Box<dyn Converter>, ConnectError> {
    let class = class(name, header)?;
    let settings = Settings::read(CONVERTER, props)?;
    Ok(match class {
        Class::String => Box::new(text::StringConverter::new(&settings)?),
        Class::ByteArray => Box::new(primitive::ByteArrayConverter::new()),
        Class::Json => Box::new(JsonConverter::new(&settings)?),
        Class::SimpleHeader => Box::new(simple_header::SimpleHeaderConverter),
        Class::Registry => {
            return Err(ConnectError::config(format!(
                "Converter {name} needs a schema registry client"
            )));
        }
        Class::Number(number) => Box::new(primitive::NumberConverter::new(number)),
    })
}

/// Where in a record a conversion failed: the stages of dead letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Key,
    Value,
    Header,
}

/// The three converters of a task.
pub struct Converters {
    pub key: Box<dyn Converter>,
    pub value: Box<dyn Converter>,
    pub header: Box<dyn Converter>,
}

impl Converters {
    /// Converts key, value and headers, in Kafka Connect's order: the first failure counts.
    pub fn convert(&mut self, raw: Arc<RawRecord>) -> Result<SinkRecord, (Part, ConnectError)> {
        let key = self.key.to_connect_in(&raw, raw.key.as_ref());
        let key = key.map_err(|e| (Part::Key, e))?;
        let value = self.value.to_connect_in(&raw, raw.value.as_ref());
        let value = value.map_err(|e| (Part::Value, e))?;
        let mut headers = Vec::with_capacity(raw.headers.len());
        for header in &raw.headers {
            let value = self.header.to_connect(header.value.as_ref());
            headers.push(Header {
                key: header.key.clone(),
                value: value.map_err(|e| (Part::Header, e))?,
            });
        }
        Ok(SinkRecord::new(raw, key, value, headers))
    }
}
